//! The lists of packets, shares, chats and members, their pages, and a user's yearly totals.

use std::collections::BTreeSet;

use redpacket_packets::limits::{DEFAULT_LIFETIME_MS, MAX_PAGE_ITEMS};
use redpacket_packets::lists::{self, ListCursor, ListPage};
use redpacket_packets::read;
use redpacket_packets::{Change, ChatId, Command, Fen, PacketId, Reply, UserId};
use tercet_machine::MemoryStore;

use crate::shard::{CHAT, HOME, SENDER, TestShard, direct, lucky, name, order};

/// Reads a whole list in pages of `limit` items.
fn read_all<T>(
    limit: usize,
    page: impl Fn(Option<ListCursor>, usize) -> ListPage<T>,
) -> Vec<PacketId> {
    let (mut packets, mut after) = (Vec::new(), None);
    loop {
        let page = page(after, limit);
        assert!(page.items.len() <= limit);
        packets.extend(page.items.iter().map(|(cursor, _)| cursor.packet));
        after = page.next;
        if after.is_none() {
            return packets;
        }
    }
}

#[test]
fn pages_contain_each_item_once_and_newest_first() {
    let mut shard = TestShard::with_users(2);
    let mut packets = Vec::new();
    for number in 1..=7 {
        packets.insert(0, shard.send(lucky(number, 100, 2)));
        shard.open(packets[0], 2).expect("a share is left");
        shard.advance(1);
    }
    let store = &shard.store;
    for limit in [1, 2, 3, 7, 8] {
        let sent =
            read_all(limit, |after, limit| lists::sent(store, SENDER, after, limit).expect("rows"));
        let in_chat = read_all(limit, |after, limit| {
            lists::of_chat(store, HOME, CHAT, after, limit).expect("rows")
        });
        let received = read_all(limit, |after, limit| {
            lists::received(store, UserId(2), after, limit).expect("rows")
        });
        assert_eq!([&sent, &in_chat, &received], [&packets; 3], "pages of {limit}");
    }
    let page = lists::sent(store, SENDER, None, MAX_PAGE_ITEMS + 1).expect("rows");
    assert_eq!((page.items.len(), page.next), (7, None));
}

#[test]
fn a_direct_packet_is_listed_for_its_recipient() {
    let mut shard = TestShard::with_users(2);
    let packet = shard.send(direct(1, 2, 88));
    let direct_packets = lists::direct_to(&shard.store, UserId(2), None, 9).expect("rows");
    assert_eq!(direct_packets.items.iter().map(|(at, _)| at.packet).collect::<Vec<_>>(), [packet]);
    shard.open(packet, 2).expect("user 2 is the recipient");
    let page = lists::received(&shard.store, UserId(2), None, 9).expect("rows");
    assert_eq!(page.items.iter().map(|(_, item)| item.claim.fen).collect::<Vec<_>>(), [Fen(88)]);
    shard.check();
}

#[test]
fn yearly_totals_use_the_time_zone_of_china() {
    let mut shard = TestShard::with_users(2);
    shard.advance(365 * 86_400_000 - 1);
    let packet = shard.send(lucky(1, 300, 2));
    let first = shard.open(packet, 2).expect("a share is left");
    shard.advance(1);
    let second = shard.open(packet, 1).expect("a share is left");
    let year = |user, year| read::year(&shard.store, UserId(user), year).expect("rows");
    assert_eq!((year(1, 2026).totals.sent, year(1, 2026).totals.sent_fen), (1, Fen(300)));
    assert_eq!((year(2, 2026).totals.received, year(2, 2026).totals.received_fen), (1, first.fen));
    assert_eq!((year(1, 2027).totals.received, year(1, 2027).totals.received_fen), (1, second.fen));
    let luckiest = if second.fen > first.fen { 1 } else { 2 };
    assert_eq!((year(luckiest, 2027).luckiest, year(3 - luckiest, 2027).luckiest), (1, 0));
    assert_eq!(year(9, 2027), read::YearView::default());
}

#[test]
fn members_and_chats_are_listed_by_id() {
    let mut shard = TestShard::with_users(5);
    let other = ChatId(0xc1);
    shard.run(&Command::CreateChat {
        chat: other,
        owner: UserId(3),
        owner_name: name(),
        name: "family".to_owned(),
        id: None,
    });
    let ids = |users: &[(UserId, _)]| users.iter().map(|(user, _)| user.0).collect::<Vec<_>>();
    let first = lists::members(&shard.store, CHAT, None, 3).expect("rows");
    assert_eq!(ids(&first), [1, 2, 3]);
    let rest =
        lists::members(&shard.store, CHAT, first.last().map(|(user, _)| *user), 3).expect("rows");
    assert_eq!(ids(&rest), [4, 5]);
    let chats = lists::chats_of(&shard.store, UserId(3), None, 9).expect("rows");
    assert_eq!(chats, [(CHAT, 4), (other, 8)]);
    assert_eq!(
        lists::chats_of(&shard.store, UserId(3), Some(CHAT), 9).expect("rows"),
        [(other, 8)]
    );
    assert_eq!(
        read::chat_in(&shard.store, HOME, CHAT).expect("rows").map(|chat| chat.members),
        Some(5)
    );
    assert_eq!(first[1].1.name, name());
    shard.check();
}

/// Returns what a phone shows of a user's lists as debug text, and a set of ids: the user's own and
/// those in the lists.
fn lists_of(store: &MemoryStore, user: UserId) -> (String, BTreeSet<u128>) {
    let sent = lists::sent(store, user, None, 9).expect("rows");
    let direct_packets = lists::direct_to(store, user, None, 9).expect("rows");
    let received = lists::received(store, user, None, 9).expect("rows");
    let chats = lists::chats_of(store, user, None, 9).expect("rows");
    let newest = chats
        .iter()
        .map(|(chat, _)| lists::of_chat(store, HOME, *chat, None, 1).expect("rows"))
        .collect::<Vec<_>>();
    let chat_rows = chats
        .iter()
        .map(|(chat, _)| read::chat_in(store, HOME, *chat).expect("rows"))
        .collect::<Vec<_>>();

    let shown: Vec<_> = [&sent, &direct_packets]
        .into_iter()
        .chain(&newest)
        .flat_map(|page| &page.items)
        .map(|(_, item)| (&item.packet, item.progress.map(|it| (it.phase, it.taken))))
        .collect();

    let packets = [&sent, &direct_packets]
        .into_iter()
        .chain(&newest)
        .flat_map(|page| page.items.iter().map(|(cursor, _)| cursor));
    let packets = packets
        .chain(received.items.iter().map(|(cursor, _)| cursor))
        .map(|cursor| cursor.packet.bits());
    let ids = packets.chain(chats.iter().map(|(chat, _)| chat.0)).chain([user.0]).collect();
    (format!("{shown:?} {received:?} {chat_rows:?}"), ids)
}

/// The ids in the changes of all rows that differ.
fn changed_row_ids(before: &MemoryStore, after: &MemoryStore) -> BTreeSet<u128> {
    let rows_of = |store: &MemoryStore| {
        store.rows().map(|(key, value)| (key.clone(), value.clone())).collect::<BTreeSet<_>>()
    };
    rows_of(before)
        .symmetric_difference(&rows_of(after))
        .filter_map(|(key, _)| Change::of_row(key))
        .flat_map(|change| match change {
            Change::Login(user) | Change::Memberships(user) => vec![user.0],
            Change::Chat(chat) => vec![chat.0],
            Change::Claim(packet, user) => vec![packet.bits(), user.0],
            Change::Packet(packet) => vec![packet.bits()],
        })
        .collect()
}

#[test]
fn every_change_of_a_list_is_reported() {
    let mut shard = TestShard::with_users(3);
    let (direct_packet, chat_packet) =
        (PacketId::of_order(SENDER, order(1)), PacketId::of_order(SENDER, order(2)));
    let steps: [&dyn Fn(&mut TestShard); 9] = [
        &|shard| assert_eq!(shard.send(direct(1, 2, 88)), direct_packet),
        &|shard| assert_eq!(shard.send(lucky(2, 300, 3)), chat_packet),
        &|shard| assert!(shard.open(direct_packet, 2).is_ok()),
        &|shard| {
            assert_eq!(
                shard.run(&Command::MarkQueued { packet: direct_packet, share: 1 }),
                Reply::Done
            );
        },
        &|shard| {
            assert_eq!(
                shard.run(&Command::MarkCredited { packet: direct_packet, share: 1 }),
                Reply::Done
            );
        },
        &|shard| assert!(shard.open(chat_packet, 3).is_ok()),
        &|shard| {
            let chat = Command::CreateChat {
                chat: ChatId(0xc1),
                owner: UserId(3),
                owner_name: name(),
                name: "two".to_owned(),
                id: None,
            };
            assert_eq!(shard.run(&chat), Reply::Done);
        },
        &|shard| {
            assert_eq!(
                shard.run(&Command::JoinChat {
                    chat: ChatId(0xc1),
                    user: UserId(1),
                    invitation: 5,
                    name: name(),
                    id: None
                }),
                Reply::Done
            );
        },
        &|shard| {
            shard.advance(DEFAULT_LIFETIME_MS);
            assert!(matches!(
                shard.run(&Command::Tick { packets: vec![direct_packet, chat_packet] }),
                Reply::Closed(_)
            ));
        },
    ];
    let mut changes = 0;
    for (number, step) in steps.iter().enumerate() {
        let before = shard.store.clone();
        step(&mut shard);
        let changed_ids = changed_row_ids(&before, &shard.store);
        for user in [1, 2, 3].map(UserId) {
            let (before_text, ids) = lists_of(&before, user);
            let (after_text, later_ids) = lists_of(&shard.store, user);
            if after_text != before_text {
                changes += 1;
                assert!(
                    !changed_ids.is_disjoint(&(&ids | &later_ids)),
                    "step {number} changes the lists of user {}, but no row with an id from them",
                    user.0
                );
            }
        }
    }
    assert!(changes > steps.len(), "the steps change enough lists");
}

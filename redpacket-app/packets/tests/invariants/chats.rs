//! Invitations, leaving and removal, and which packets a member can open.

use redpacket_packets::limits::{INVITATION_LIFETIME_MS, MAX_CHAT_CHANGE_IDS};
use redpacket_packets::{
    Chat, ChatChangeId, Command, OpenPacket, PacketId, Refusal, Reply, UserId, read,
};

use crate::shard::{CHAT, HOME, SENDER, TestShard, lucky, name, register};

const GUEST: UserId = UserId(9);
const INVALID: Reply = Reply::Refused(Refusal::InvitationInvalid);

/// Users 1 to 3 are in the chat, and [`GUEST`] is not.
fn shard() -> TestShard {
    let mut shard = TestShard::with_users(3);
    shard.run(&register(GUEST));
    shard
}

fn chat(shard: &TestShard) -> Chat {
    read::chat_in(&shard.store, HOME, CHAT).expect("rows").expect("the chat exists")
}

fn join(shard: &mut TestShard, user: UserId, invitation: u64) -> Reply {
    shard.run(&Command::JoinChat { chat: CHAT, user, invitation, name: name(), id: None })
}

fn leave(shard: &mut TestShard, user: UserId) {
    let successor = read::successor(&shard.store, CHAT, user).expect("rows");
    assert_eq!(
        shard.run(&Command::LeaveChat { chat: CHAT, user, successor, id: None }),
        Reply::Done
    );
    shard.check();
}

/// Opens a packet with the user's present membership, as a server does.
fn can_open(shard: &mut TestShard, packet: PacketId, user: UserId) -> bool {
    let membership = read::membership(&shard.store, CHAT, user).expect("rows");
    let open = OpenPacket { packet, user, membership, name: name(), passphrase: None };
    matches!(shard.run(&Command::OpenPacket(open)), Reply::Opened(_))
}

#[test]
fn an_invitation_expires_and_only_its_replacement_is_valid() {
    let mut shard = shard();
    let first = chat(&shard).invitation;
    shard.advance(INVITATION_LIFETIME_MS);
    assert_eq!(join(&mut shard, GUEST, first), INVALID);
    assert_eq!(join(&mut shard, UserId(2), first), Reply::Done, "a repeat");
    shard.run(&Command::ReplaceInvitation { chat: CHAT, owner: SENDER, id: None });
    shard.advance(INVITATION_LIFETIME_MS - 1);
    assert_eq!(join(&mut shard, GUEST, first), INVALID);
    let second = chat(&shard).invitation;
    assert_eq!(join(&mut shard, GUEST, second), Reply::Done);
}

#[test]
fn a_removed_member_cannot_open_or_return_even_after_leaving_first() {
    for leaves_first in [false, true] {
        let (mut shard, user) = (shard(), UserId(2));
        let (before, packet) = (chat(&shard), shard.send(lucky(1, 100, 3)));
        if leaves_first {
            leave(&mut shard, user);
        }
        shard.advance(1);
        let removal = Command::RemoveFromChat { chat: CHAT, owner: SENDER, user, id: None };
        assert_eq!(shard.run(&removal), Reply::Done);
        assert_eq!(join(&mut shard, user, before.invitation), INVALID);
        assert!(!can_open(&mut shard, packet, user));
        let after = chat(&shard);
        assert_eq!((after.members, after.invitation_expires), (2, before.invitation_expires));
        shard.check();
    }
}

#[test]
fn a_member_opens_only_packets_sent_after_joining_even_within_one_millisecond() {
    let mut shard = shard();
    let earlier = shard.send(lucky(1, 100, 3));
    leave(&mut shard, UserId(2));
    for user in [GUEST, UserId(2)] {
        assert_eq!(join(&mut shard, user, 1), Reply::Done);
    }
    let later = shard.send(lucky(2, 100, 3));
    for (user, expected) in
        [(GUEST, [false, true]), (UserId(2), [false, true]), (UserId(3), [true; 2])]
    {
        assert_eq!([earlier, later].map(|packet| can_open(&mut shard, packet, user)), expected);
    }
}

#[test]
fn the_oldest_member_succeeds_the_owner_and_the_last_one_leaves_no_row() {
    let mut shard = shard();
    let packet = shard.send(lucky(1, 100, 3));
    leave(&mut shard, UserId(2));
    join(&mut shard, UserId(2), 1);
    for (user, successor) in [(SENDER, UserId(3)), (UserId(3), UserId(2))] {
        leave(&mut shard, user);
        assert_eq!(chat(&shard).owner, successor);
    }
    leave(&mut shard, UserId(2));
    leave(&mut shard, UserId(2));
    assert!(shard.store.rows().all(|(key, _)| !matches!(key.first(), Some(0x11..=0x13))));

    // Anybody can use the id again, and gets nothing of the old chat.
    shard.run(&Command::CreateChat {
        chat: CHAT,
        owner: GUEST,
        owner_name: name(),
        name: "mine".to_owned(),
        id: None,
    });
    assert!(!can_open(&mut shard, packet, GUEST));
    assert_eq!(join(&mut shard, SENDER, 1), INVALID);
}

#[test]
fn a_packet_that_is_created_late_is_for_the_members_at_its_payment() {
    let mut shard = shard();
    let (paid, before) = (chat(&shard).created, chat(&shard).last_membership);
    shard.advance(1);
    assert_eq!(join(&mut shard, GUEST, 1), Reply::Done);
    let last_at = |time| read::audience_at(&shard.store, CHAT, time).expect("rows").last_membership;
    assert_eq!((last_at(paid), last_at(paid.plus(1))), (before, before + 1));
}

#[test]
fn a_late_copy_of_a_change_undoes_no_later_change() {
    let mut shard = shard();
    let id = |number| Some(ChatChangeId(number));
    let joining = |invitation, number| Command::JoinChat {
        chat: CHAT,
        user: GUEST,
        invitation,
        name: name(),
        id: id(number),
    };

    // Each invitation and membership takes a number, and the three members have those up to 4.
    let changes = [
        joining(1, 1),
        Command::LeaveChat { chat: CHAT, user: GUEST, successor: None, id: id(2) },
        Command::RemoveFromChat { chat: CHAT, owner: SENDER, user: GUEST, id: id(3) },
        Command::ReplaceInvitation { chat: CHAT, owner: SENDER, id: id(4) },
        joining(7, 5),
    ];
    for (position, change) in changes.iter().enumerate() {
        assert_eq!(shard.run(change), Reply::Done, "{change:?}");

        let expected = chat(&shard);
        for copy in &changes[..=position] {
            let has_left = matches!(copy, Command::JoinChat { .. }) && expected.members == 3;
            let reply = if has_left { Reply::Refused(Refusal::NotMember) } else { Reply::Done };
            assert_eq!(shard.run(copy), reply, "{copy:?} after {change:?}");
            assert_eq!(chat(&shard), expected, "{copy:?} after {change:?}");
        }
    }
    shard.check();
}

#[test]
fn only_the_latest_changes_of_a_user_are_remembered() {
    let mut shard = shard();
    let mut is_applied = |number| {
        let before = chat(&shard).invitation;
        let id = Some(ChatChangeId(number));
        shard.run(&Command::ReplaceInvitation { chat: CHAT, owner: SENDER, id });
        chat(&shard).invitation != before
    };

    assert!((0..=MAX_CHAT_CHANGE_IDS as u128).all(&mut is_applied));
    assert!(!is_applied(1));
    assert!(is_applied(0));
}

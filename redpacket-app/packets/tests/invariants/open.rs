//! Opening packets, and the periodic scans (sweeps) for credits that are not booked. A credit is
//! the transfer of a claimed share to its user's account. The luckiest user of a packet is the one
//! with the largest random share.

use redpacket_packets::limits::CREDIT_RETRY_MS;
use redpacket_packets::read::{self, GrabResult};
use redpacket_packets::{
    Command, Credit, CreditState, Fen, PacketPhase, PacketTerms, PacketType, Reply, UserId, sweep,
};

use crate::group::{CHAT, SENDER, TestGroup, account, exclusive, lucky, open, terms};

#[test]
fn exactly_one_hundred_of_fifty_thousand_opens_get_a_share() {
    let mut group = TestGroup::with_users(500);
    let packet = group.send(lucky(1, 1_000_000, 100));
    let (mut opened, mut sum) = (0, Fen::ZERO);
    for attempt in 0..50_000_u128 {
        let user = attempt % 500 + 1;
        match group.open(packet, user) {
            Ok(credit) if credit.claimed == group.now && u128::from(credit.share) == opened + 1 => {
                opened += 1;
                sum = sum.plus(credit.fen);
                assert_eq!(credit.user, UserId(user));
            }
            Ok(credit) => {
                assert!(
                    u128::from(credit.share) <= opened,
                    "a repeated open returns the same share"
                );
            }
            Err(refusal) => {
                assert_eq!((refusal, opened), (redpacket_packets::Refusal::SoldOut, 100));
            }
        }
    }
    assert_eq!((opened, sum), (100, Fen(1_000_000)));
    group.check();
}

#[test]
fn a_repeated_open_always_returns_the_same_share() {
    let mut group = TestGroup::with_users(3);
    let packet = group.send(lucky(1, 300, 2));
    let first = group.run(&open(packet, 2));
    group.advance(10);
    assert_eq!(group.run(&open(packet, 2)), first);
    assert!(group.open(packet, 3).is_ok());
    assert_eq!(group.run(&open(packet, 2)), first, "the share is kept after the packet sold out");
    assert_eq!(group.run(&Command::MarkCredited { packet, share: 1 }), Reply::Done);
    group.advance(2 * redpacket_packets::limits::MAX_LIFETIME_MS);
    assert_eq!(group.run(&open(packet, 2)), first, "the share is kept after the expiry");
    group.check();
}

#[test]
fn the_sender_can_open_a_group_packet() {
    let mut group = TestGroup::with_users(1);
    let packet = group.send(lucky(1, 5, 1));
    let credit = group.open(packet, SENDER.0).expect("members can open it");
    assert_eq!(
        (credit.fen, credit.payer, credit.payee),
        (Fen(5), account(SENDER), account(SENDER))
    );
}

#[test]
fn a_packet_with_equal_shares_has_no_luckiest_user() {
    let mut group = TestGroup::with_users(4);
    let packet = group.send(terms(1, PacketType::GroupEqual { chat: CHAT }, 400, 4));
    for user in 1..=4 {
        assert_eq!(group.open(packet, user).map(|credit| credit.fen), Ok(Fen(100)));
    }
    let view = read::packet(&group.store, packet).expect("rows").expect("the packet");
    assert_eq!((view.luckiest(), view.progress.phase), (None, PacketPhase::SoldOut));
    group.check();
}

#[test]
fn a_packet_with_a_single_share_has_no_luckiest_user() {
    let mut group = TestGroup::with_users(2);
    let packet = group.send(lucky(1, 300, 1));
    group.open(packet, 2).expect("a share is left");
    let view = read::packet(&group.store, packet).expect("rows").expect("the packet");
    assert_eq!((view.luckiest(), view.progress.phase), (None, PacketPhase::SoldOut));
    group.check();
}

#[test]
fn only_named_users_can_open_an_exclusive_packet() {
    let mut group = TestGroup::with_users(4);
    let packet = group.send(exclusive(1, &[2, 3], 200));
    assert_eq!(group.open(packet, 4), Err(redpacket_packets::Refusal::NotRecipient));
    assert_eq!(group.open(packet, 1), Err(redpacket_packets::Refusal::NotRecipient));
    assert_eq!(group.open(packet, 3).map(|credit| credit.fen), Ok(Fen(100)));
    assert_eq!(group.open(packet, 2).map(|credit| credit.fen), Ok(Fen(100)));
    group.check();
}

#[test]
fn a_packet_that_expired_with_shares_left_has_no_luckiest_user() {
    let mut group = TestGroup::with_users(2);
    let packet = group.send(PacketTerms { lifetime_ms: 1, ..lucky(1, 300, 3) });
    group.open(packet, 2).expect("a share is left");
    group.advance(1);
    group.run(&Command::Tick { packets: vec![packet] });
    let view = read::packet(&group.store, packet).expect("rows").expect("it exists");
    assert_eq!((view.luckiest(), view.progress.phase), (None, PacketPhase::RefundPending));
    group.check();
}

#[test]
fn the_luckiest_user_has_the_first_of_the_largest_shares() {
    for number in 1..40 {
        let mut group = TestGroup::with_users(4);
        let packet = group.send(lucky(number, 9, 4));
        let mut largest: Option<(Fen, UserId)> = None;
        for user in 1..=4 {
            let view = read::packet(&group.store, packet).expect("rows").expect("the packet");
            assert_eq!(view.luckiest(), None, "there is no luckiest user while shares are left");
            let credit = group.open(packet, user).expect("a share is left");
            if largest.is_none_or(|(fen, _)| credit.fen > fen) {
                largest = Some((credit.fen, UserId(user)));
            }
        }
        let view = read::packet(&group.store, packet).expect("rows").expect("the packet");
        let luckiest = view.luckiest().expect("the packet is sold out");
        assert_eq!(Some(luckiest), largest.map(|(_, user)| user));
        assert_eq!(read::year(&group.store, luckiest, 2026).expect("rows").luckiest, 1);
        group.check();
    }
}

#[test]
fn a_grab_predicts_the_result_of_an_open_and_changes_nothing() {
    let mut group = TestGroup::with_users(3);
    let packet = group.send(lucky(1, 100, 1));
    let rows_before = group.store.clone();
    let grab = |group: &TestGroup, user| {
        read::grab(&group.store, packet, UserId(user), group.now).expect("rows")
    };
    let available = GrabResult::Available { chat: Some(CHAT), shares: 1, needs_passphrase: false };
    assert_eq!((grab(&group, 2), grab(&group, 3)), (available, available));
    assert_eq!(group.store, rows_before);
    let credit = group.open(packet, 2).expect("a share is left");
    assert_eq!(grab(&group, 2), GrabResult::Claimed(credit));
    assert_eq!(grab(&group, 3), GrabResult::Refused(redpacket_packets::Refusal::SoldOut));
    assert_eq!(grab(&group, 9), GrabResult::Refused(redpacket_packets::Refusal::UserUnknown));
}

#[test]
fn a_sweep_reads_queued_credits_once_and_skips_them() {
    let mut group = TestGroup::with_users(4);
    let packet = group.send(lucky(1, 100, 3));
    let credits: Vec<Credit> =
        (2..=4).map(|user| group.open(packet, user).expect("a share is left")).collect();
    assert_eq!(group.run(&Command::MarkQueued { packet, share: 2 }), Reply::Done);
    group.advance(CREDIT_RETRY_MS);
    let unqueued = |group: &TestGroup, after, limit| {
        sweep::unqueued(&group.store, after, group.now.minus(CREDIT_RETRY_MS), limit).expect("rows")
    };
    let (mut pages, mut last_cursor) = (Vec::new(), None);
    while let (page, Some(cursor)) = unqueued(&group, last_cursor, 1) {
        pages.push(page);
        last_cursor = Some(cursor);
    }
    assert_eq!(pages, [vec![credits[0]], vec![], vec![credits[2]]]);
    // A queued claim moves to the end of the index, and is read again after the retry time.
    assert_eq!(group.run(&Command::MarkQueued { packet, share: 1 }), Reply::Done);
    assert_eq!(unqueued(&group, last_cursor, 9), (vec![], None));
    group.advance(CREDIT_RETRY_MS);
    let (page, cursor) = unqueued(&group, last_cursor, 9);
    assert!(page.is_empty() && cursor.is_some() && cursor != last_cursor);
    assert_eq!(unqueued(&group, cursor, 9), (vec![], None));
    assert_eq!(
        unqueued(&group, None, 9).0,
        [credits[2]],
        "a new leader reads all unqueued credits"
    );
}

#[test]
fn a_sweep_returns_a_credit_until_it_is_booked() {
    let mut group = TestGroup::with_users(3);
    let packet = group.send(lucky(1, 100, 2));
    let first = group.open(packet, 2).expect("a share is left");
    group.advance(1_000);
    let second = group.open(packet, 3).expect("a share is left");
    let uncredited = |group: &TestGroup| {
        sweep::uncredited(&group.store, group.now.minus(CREDIT_RETRY_MS), 10).expect("rows")
    };
    assert_eq!(uncredited(&group), []);
    group.advance(CREDIT_RETRY_MS);
    assert_eq!(uncredited(&group), [first, second]);
    // A queued credit is returned again after the retry time. A booked credit is never returned.
    assert_eq!(group.run(&Command::MarkQueued { packet, share: 1 }), Reply::Done);
    assert_eq!(uncredited(&group), [second]);
    assert_eq!(group.run(&Command::MarkCredited { packet, share: 2 }), Reply::Done);
    assert_eq!(uncredited(&group), []);
    group.check();
    group.advance(CREDIT_RETRY_MS);
    assert_eq!(uncredited(&group), [first]);
    for _ in 0..2 {
        assert_eq!(group.run(&Command::MarkCredited { packet, share: 1 }), Reply::Done);
        // A late `MarkQueued` from a retrying worker does not change the state.
        assert_eq!(group.run(&Command::MarkQueued { packet, share: 1 }), Reply::Done);
        group.check();
    }
    let view = read::packet(&group.store, packet).expect("rows").expect("the packet");
    let states: Vec<CreditState> = view.shares.iter().map(|share| share.state).collect();
    assert_eq!(
        states,
        [CreditState::CreditedFromQueue, CreditState::Credited],
        "the state shows which credits were queued"
    );
    assert_eq!(sweep::uncredited(&group.store, group.now, 10).expect("rows"), []);
}

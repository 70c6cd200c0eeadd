//! Opening packets, and the periodic scans (sweeps) for credits that are not booked. A credit is
//! the transfer of a claimed share to its user's account. The luckiest user of a packet is the one
//! with the largest random share.

use redpacket_packets::limits::CREDIT_RETRY_MS;
use redpacket_packets::read::{self, GrabResult};
use redpacket_packets::{
    Command, Credit, CreditState, Fen, PacketPhase, PacketTerms, PacketType, Reply, UserId, sweep,
};

use crate::shard::{CHAT, SENDER, TestShard, account, exclusive, lucky, open, terms};

#[cfg(feature = "slow")]
#[test]
fn exactly_one_hundred_of_fifty_thousand_opens_get_a_share() {
    let mut shard = TestShard::with_users(500);
    let packet = shard.send(lucky(1, 1_000_000, 100));
    let (mut opened, mut sum) = (0, Fen::ZERO);
    for attempt in 0..50_000_u128 {
        let user = attempt % 500 + 1;
        match shard.open(packet, user) {
            Ok(credit) if credit.claimed == shard.now && u128::from(credit.share) == opened + 1 => {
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
    shard.check();
}

#[test]
fn a_repeated_open_always_returns_the_same_share() {
    let mut shard = TestShard::with_users(3);
    let packet = shard.send(lucky(1, 300, 2));
    let first = shard.run(&open(packet, 2));
    shard.advance(10);
    assert_eq!(shard.run(&open(packet, 2)), first);
    assert!(shard.open(packet, 3).is_ok());
    assert_eq!(shard.run(&open(packet, 2)), first, "the share is kept after the packet sold out");
    assert_eq!(shard.run(&Command::MarkCredited { packet, share: 1 }), Reply::Done);
    shard.advance(2 * redpacket_packets::limits::MAX_LIFETIME_MS);
    assert_eq!(shard.run(&open(packet, 2)), first, "the share is kept after the expiry");
    shard.check();
}

#[test]
fn the_sender_can_open_a_group_packet() {
    let mut shard = TestShard::with_users(1);
    let packet = shard.send(lucky(1, 5, 1));
    let credit = shard.open(packet, SENDER.0).expect("members can open it");
    assert_eq!((credit.fen, credit.payer, credit.user), (Fen(5), account(SENDER), SENDER));
}

#[test]
fn a_packet_with_equal_shares_has_no_luckiest_user() {
    let mut shard = TestShard::with_users(4);
    let packet = shard.send(terms(1, PacketType::GroupEqual { chat: CHAT }, 400, 4));
    for user in 1..=4 {
        assert_eq!(shard.open(packet, user).map(|credit| credit.fen), Ok(Fen(100)));
    }
    let view = read::packet(&shard.store, packet).expect("rows").expect("the packet");
    assert_eq!((view.luckiest(), view.progress.phase), (None, PacketPhase::SoldOut));
    shard.check();
}

#[test]
fn a_packet_with_a_single_share_has_no_luckiest_user() {
    let mut shard = TestShard::with_users(2);
    let packet = shard.send(lucky(1, 300, 1));
    shard.open(packet, 2).expect("a share is left");
    let view = read::packet(&shard.store, packet).expect("rows").expect("the packet");
    assert_eq!((view.luckiest(), view.progress.phase), (None, PacketPhase::SoldOut));
    shard.check();
}

#[test]
fn only_named_users_can_open_an_exclusive_packet() {
    let mut shard = TestShard::with_users(4);
    let packet = shard.send(exclusive(1, &[2, 3], 200));
    assert_eq!(shard.open(packet, 4), Err(redpacket_packets::Refusal::NotRecipient));
    assert_eq!(shard.open(packet, 1), Err(redpacket_packets::Refusal::NotRecipient));
    assert_eq!(shard.open(packet, 3).map(|credit| credit.fen), Ok(Fen(100)));
    assert_eq!(shard.open(packet, 2).map(|credit| credit.fen), Ok(Fen(100)));
    shard.check();
}

#[test]
fn a_packet_that_expired_with_shares_left_has_no_luckiest_user() {
    let mut shard = TestShard::with_users(2);
    let packet = shard.send(PacketTerms { lifetime_ms: 1, ..lucky(1, 300, 3) });
    shard.open(packet, 2).expect("a share is left");
    shard.advance(1);
    shard.run(&Command::Tick { packets: vec![packet] });
    let view = read::packet(&shard.store, packet).expect("rows").expect("it exists");
    assert_eq!((view.luckiest(), view.progress.phase), (None, PacketPhase::RefundPending));
    shard.check();
}

#[test]
fn the_luckiest_user_has_the_first_of_the_largest_shares() {
    for number in 1..40 {
        let mut shard = TestShard::with_users(4);
        let packet = shard.send(lucky(number, 9, 4));
        let mut largest: Option<(Fen, UserId)> = None;
        for user in 1..=4 {
            let view = read::packet(&shard.store, packet).expect("rows").expect("the packet");
            assert_eq!(view.luckiest(), None, "there is no luckiest user while shares are left");
            let credit = shard.open(packet, user).expect("a share is left");
            if largest.is_none_or(|(fen, _)| credit.fen > fen) {
                largest = Some((credit.fen, UserId(user)));
            }
        }
        let view = read::packet(&shard.store, packet).expect("rows").expect("the packet");
        let luckiest = view.luckiest().expect("the packet is sold out");
        assert_eq!(Some(luckiest), largest.map(|(_, user)| user));
        assert_eq!(read::year(&shard.store, luckiest, 2026).expect("rows").luckiest, 1);
        shard.check();
    }
}

#[test]
fn a_grab_predicts_the_result_of_an_open_and_changes_nothing() {
    let mut shard = TestShard::with_users(3);
    let packet = shard.send(lucky(1, 100, 1));
    let rows_before = shard.store.clone();
    let grab = |shard: &TestShard, user| {
        read::grab(&shard.store, packet, UserId(user), Some(0), shard.now).expect("rows")
    };
    let available = GrabResult::Available { shares: 1, needs_passphrase: false };
    assert_eq!((grab(&shard, 2), grab(&shard, 3)), (available, available));
    assert_eq!(shard.store, rows_before);
    let credit = shard.open(packet, 2).expect("a share is left");
    assert_eq!(grab(&shard, 2), GrabResult::Claimed(credit));
    assert_eq!(grab(&shard, 3), GrabResult::Refused(redpacket_packets::Refusal::SoldOut));
    let stranger = read::grab(&shard.store, packet, UserId(9), None, shard.now);
    assert_eq!(stranger, Ok(GrabResult::Refused(redpacket_packets::Refusal::NotRecipient)));
}

#[test]
fn a_sweep_reads_queued_credits_once_and_skips_them() {
    let mut shard = TestShard::with_users(4);
    let packet = shard.send(lucky(1, 100, 3));
    let credits: Vec<Credit> =
        (2..=4).map(|user| shard.open(packet, user).expect("a share is left")).collect();
    assert_eq!(shard.run(&Command::MarkQueued { packet, share: 2 }), Reply::Done);
    shard.advance(CREDIT_RETRY_MS);
    let unqueued = |shard: &TestShard, after, limit| {
        sweep::unqueued(&shard.store, after, shard.now.minus(CREDIT_RETRY_MS), limit).expect("rows")
    };
    let (mut pages, mut last_cursor) = (Vec::new(), None);
    while let (page, Some(cursor)) = unqueued(&shard, last_cursor, 1) {
        pages.push(page);
        last_cursor = Some(cursor);
    }
    assert_eq!(pages, [vec![credits[0]], vec![], vec![credits[2]]]);
    // A queued claim moves to the end of the index, and is read again after the retry time.
    assert_eq!(shard.run(&Command::MarkQueued { packet, share: 1 }), Reply::Done);
    assert_eq!(unqueued(&shard, last_cursor, 9), (vec![], None));
    shard.advance(CREDIT_RETRY_MS);
    let (page, cursor) = unqueued(&shard, last_cursor, 9);
    assert!(page.is_empty() && cursor.is_some() && cursor != last_cursor);
    assert_eq!(unqueued(&shard, cursor, 9), (vec![], None));
    assert_eq!(
        unqueued(&shard, None, 9).0,
        [credits[2]],
        "a new leader reads all unqueued credits"
    );
}

#[test]
fn a_sweep_returns_a_credit_until_it_is_booked() {
    let mut shard = TestShard::with_users(3);
    let packet = shard.send(lucky(1, 100, 2));
    let first = shard.open(packet, 2).expect("a share is left");
    shard.advance(1_000);
    let second = shard.open(packet, 3).expect("a share is left");
    let uncredited = |shard: &TestShard| {
        sweep::uncredited(&shard.store, shard.now.minus(CREDIT_RETRY_MS), 10).expect("rows")
    };
    assert_eq!(uncredited(&shard), []);
    shard.advance(CREDIT_RETRY_MS);
    assert_eq!(uncredited(&shard), [first, second]);
    // A queued credit is returned again after the retry time. A booked credit is never returned.
    assert_eq!(shard.run(&Command::MarkQueued { packet, share: 1 }), Reply::Done);
    assert_eq!(uncredited(&shard), [second]);
    assert_eq!(shard.run(&Command::MarkCredited { packet, share: 2 }), Reply::Done);
    assert_eq!(uncredited(&shard), []);
    shard.check();
    shard.advance(CREDIT_RETRY_MS);
    assert_eq!(uncredited(&shard), [first]);
    for _ in 0..2 {
        assert_eq!(shard.run(&Command::MarkCredited { packet, share: 1 }), Reply::Done);
        // A late `MarkQueued` from a retrying worker does not change the state.
        assert_eq!(shard.run(&Command::MarkQueued { packet, share: 1 }), Reply::Done);
        shard.check();
    }
    let view = read::packet(&shard.store, packet).expect("rows").expect("the packet");
    let states: Vec<CreditState> = view.shares.iter().map(|share| share.state).collect();
    assert_eq!(
        states,
        [CreditState::CreditedFromQueue, CreditState::Credited],
        "the state shows which credits were queued"
    );
    assert_eq!(sweep::uncredited(&shard.store, shard.now, 10).expect("rows"), []);
}

//! The command `Settle`, which acks a message or changes its lease: what a receipt can still do
//! after its lease has ended, and leases of zero length.

use tercet_queue_core::SettleAction::{Ack, AckLate, SetLease};
use tercet_queue_core::limits::{MAX_LEASE_MS, MIN_LAST_LEASE_MS};
use tercet_queue_core::{
    Attributes, Command, DeadLetterCount, LeasedMessage, MessageId, MigrationPhase, QueueId, Rate,
    Refusal, Reply, SettleAction, Settlement,
};

use crate::migrations::{self, REMOTE, start_migration};
use crate::test_shard::{TestShard, in_lane, with_dead_letter_queue};

pub(crate) fn settle(
    test: &mut TestShard,
    queue: QueueId,
    delivery: LeasedMessage,
    action: SettleAction,
) -> Option<Refusal> {
    let settlements =
        vec![Settlement { receipt: delivery.receipt, message: Some(delivery.id), action }];
    match test.run(&Command::Settle { queue, settlements }) {
        Reply::Settled { results } => results[0],
        other => panic!("unexpected reply {other:?}"),
    }
}

fn with_leased_message(
    attributes: Attributes,
    lease_ms: u64,
) -> (TestShard, QueueId, LeasedMessage) {
    let (mut test, queue) = TestShard::with_queue(attributes);
    test.send(queue, &[("a", 0)]);
    let delivery = test.receive(queue, 1, lease_ms)[0];
    (test, queue, delivery)
}

fn expire_lease(test: &mut TestShard) {
    test.advance_ms(1_000);
    test.tick();
}

#[test]
fn a_late_return_takes_back_the_attempt_and_the_rate_of_a_message_that_is_leased_again() {
    let max_rate = Rate { count: 2, period_s: 3_600 };
    let attributes = Attributes { max_rate, ..Attributes::default() };
    let (mut test, queue, undelivered) = with_leased_message(attributes, 0);
    let second = test.receive(queue, 1, 1_000)[0];

    assert_eq!(settle(&mut test, queue, undelivered, SettleAction::Return), None);
    assert_eq!(test.receive(queue, 1, 1_000), [], "the message stays with its consumer");
    let repeated = settle(&mut test, queue, undelivered, SettleAction::Return);
    assert_eq!(repeated, Some(Refusal::MessageMissing), "the present attempt counts");

    assert_eq!(settle(&mut test, queue, second, SetLease(0)), None);
    let third = test.receive(queue, 1, 1_000)[0];
    assert_eq!((third.attempts.received, third.attempts.failed), (2, 0));
}

#[test]
fn result_depends_on_what_happened_since_the_receive() {
    type History = fn(&mut TestShard, QueueId, LeasedMessage);
    let [expired, again, missing] =
        [Refusal::LeaseExpired, Refusal::ReceivedAgain, Refusal::MessageMissing].map(Some);
    // The results of `Ack`, `AckLate` and `SetLease`.
    let table: [(&str, History, [Option<Refusal>; 3]); 8] = [
        ("leased", |test, _, _| test.advance_ms(999), [None; 3]),
        ("expired, no tick", |test, _, _| test.advance_ms(1_000), [expired, None, expired]),
        ("expired", |test, _, _| expire_lease(test), [expired, None, expired]),
        (
            "released",
            |test, queue, delivery| drop(test.release(queue, delivery.receipt, 5)),
            [expired, None, expired],
        ),
        (
            "received again",
            |test, queue, _| {
                expire_lease(test);
                test.receive(queue, 1, 1_000);
            },
            [again; 3],
        ),
        (
            "expired twice",
            |test, queue, _| {
                expire_lease(test);
                test.receive(queue, 1, 1_000);
                expire_lease(test);
            },
            [expired, None, expired],
        ),
        ("acked", |test, queue, delivery| drop(test.ack(queue, &[delivery.receipt])), [missing; 3]),
        (
            "purged",
            |test, queue, _| {
                expire_lease(test);
                test.run(&Command::Purge { queue });
            },
            [missing; 3],
        ),
    ];
    for (name, history, results) in table {
        for (action, expected) in [Ack, AckLate, SetLease(5)].into_iter().zip(results) {
            let (mut test, queue, delivery) = with_leased_message(Attributes::default(), 1_000);
            history(&mut test, queue, delivery);
            let before = test.machine().clone();
            assert_eq!(settle(&mut test, queue, delivery, action), expected, "{name}: {action:?}");
            if expected.is_some() {
                assert_eq!(test.machine(), &before, "{name}: {action:?}");
            } else if action != SetLease(5) {
                assert_eq!(
                    (test.leftover_rows(), test.status(queue).totals.acked),
                    (0, 1),
                    "{name}"
                );
            }
        }
    }
}

#[test]
fn settlement_does_not_touch_another_message() {
    let (mut test, queue, delivery) = with_leased_message(Attributes::default(), 1_000);
    let waiting = test.send(queue, &[("b", 0)])[0];
    for id in [waiting, MessageId(0)] {
        let result = settle(&mut test, queue, LeasedMessage { id, ..delivery }, AckLate);
        assert_eq!((result, test.counts(queue)), (Some(Refusal::MessageMissing), (1, 1, 0)));
    }
}

#[test]
fn lease_ends_at_most_twelve_hours_after_the_receive() {
    let (mut test, queue, delivery) = with_leased_message(Attributes::default(), 1_000);
    test.advance_ms(500);
    test.run(&Command::settle_each(queue, [delivery.receipt], SettleAction::Extend(5_000)));
    test.advance_ms(2_500);
    for (lease_ms, expected) in [
        (MAX_LEASE_MS + 1, Some(Refusal::LeaseOutOfRange)),
        (MAX_LEASE_MS - 2_999, Some(Refusal::LeaseTooLong)),
        (MAX_LEASE_MS - 3_000, None),
        (10, None),
        (MAX_LEASE_MS - 2_999, Some(Refusal::LeaseTooLong)),
        (0, None),
    ] {
        assert_eq!(settle(&mut test, queue, delivery, SetLease(lease_ms)), expected, "{lease_ms}");
    }
    let again = test.receive(queue, 1, 1_000)[0];
    assert_eq!((again.attempts.received, again.attempts.failed), (2, 0));
    assert_eq!(
        settle(&mut test, queue, again, SetLease(MAX_LEASE_MS)),
        None,
        "the limit counts from the latest receive"
    );
}

#[test]
fn zero_length_lease_counts_as_a_receive_and_leaves_the_message_visible() {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes::default());
    let attributes = with_dead_letter_queue("dead", DeadLetterCount::Received, 2);
    let queue = test.create("orders", Attributes { visibility_timeout_s: 0, ..attributes });
    test.send(queue, &[("a", 0), ("b", 0)]);
    let reply = test.run(&Command::Receive { queue, count: 9, lease_ms: None });
    let Reply::Received { deliveries, .. } = reply else { panic!("unexpected reply {reply:?}") };
    assert_eq!((deliveries.len(), test.counts(queue)), (2, (2, 0, 0)), "each is returned once");
    let read = test.machine().delivered(&test.store, queue, &deliveries).expect("rows can be read");
    assert!(read.iter().all(Option::is_some));
    assert_eq!(settle(&mut test, queue, deliveries[0], AckLate), None);
    let last = test.receive(queue, 9, 0);
    assert_eq!(last[0].attempts.received, 2);
    test.tick();
    let read = test.machine().delivered(&test.store, queue, &last).expect("rows can be read");
    assert!(read[0].is_some(), "a tick may come before the reply is read");
    assert_eq!(test.receive(queue, 9, 0), []);
    test.tick();
    assert_eq!(test.receive_bodies(dead, 9, 1_000), ["b"]);
}

#[test]
fn late_ack_finds_its_message_after_a_migration() {
    let (mut local, _, delivery) = with_leased_message(Attributes::default(), 1_000);
    let mut remote = TestShard::with_id(REMOTE);
    expire_lease(&mut local);
    start_migration(&mut local, REMOTE);
    migrations::run_until_idle(&mut local, &mut remote);
    let queue = remote.machine().queue_id("orders").expect("it has migrated");
    assert_eq!(settle(&mut remote, queue, delivery, AckLate), None);
    assert_eq!(remote.counts(queue), (0, 0, 0));
}

#[test]
fn last_zero_length_lease_keeps_its_message_until_the_reply_is_read() {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes::default());
    let queue = test.create("orders", with_dead_letter_queue("dead", DeadLetterCount::Failed, 1));
    test.send(queue, &[("a", 0)]);
    test.receive(queue, 1, 0);
    for (wait_ms, letters) in [(0, 0), (MIN_LAST_LEASE_MS, 1)] {
        test.advance_ms(wait_ms);
        test.tick();
        assert_eq!(test.counts(dead), (letters, 0, 0));
    }
}

#[test]
fn late_ack_finds_its_message_as_soon_as_a_migrated_queue_is_open() {
    for group in ["", "g"] {
        let attributes = Attributes { group_batches: true, ..Attributes::default() };
        let (mut local, queue) = TestShard::with_queue(attributes);
        let mut remote = TestShard::with_id(REMOTE);
        for _ in 0..8 {
            local.send_messages(queue, vec![in_lane("backlog", (4, "", "")); 128]);
        }
        let urgent = ["a", "b", "c", "d"].map(|body| in_lane(body, (9, "", group)));
        local.send_messages(queue, urgent.into());
        let deliveries = local.receive(queue, 3, 1_000);
        // This one has no attempts, but precedes those that have.
        assert_eq!(settle(&mut local, queue, deliveries[0], SettleAction::Return), None);
        expire_lease(&mut local);
        start_migration(&mut local, REMOTE);
        migrations::run_until_phase(&mut local, &mut remote, MigrationPhase::Backlog);
        migrations::deliver_outbox(&mut local, &mut remote);
        let queue = remote.machine().queue_id("orders").expect("it is open");
        assert_eq!(settle(&mut remote, queue, deliveries[1], AckLate), None, "{group:?}");
        migrations::run_until_idle(&mut local, &mut remote);
        let expected = if group.is_empty() { ["c", "a", "d"] } else { ["a", "c", "d"] };
        assert_eq!(remote.receive_bodies(queue, 3, 1_000), expected);
    }
}

#[test]
fn purge_takes_leased_messages_and_frees_their_groups() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send_messages(queue, vec![in_lane("old", (4, "", "g")); 2]);
    let delivery = test.receive(queue, 1, 60_000)[0];
    assert_eq!(test.run(&Command::Purge { queue }), Reply::Purged { messages: 2 });
    assert_eq!((test.counts(queue), test.status(queue).totals.purged), ((0, 0, 0), 2));
    for action in [Ack, AckLate, SetLease(0)] {
        assert_eq!(settle(&mut test, queue, delivery, action), Some(Refusal::MessageMissing));
    }
    test.send_messages(queue, vec![in_lane("new", (4, "", "g"))]);
    assert_eq!(test.receive_bodies(queue, 9, 1_000), ["new"]);
}

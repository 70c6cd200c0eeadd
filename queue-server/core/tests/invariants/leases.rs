//! Leases: which receipt can ack a message until when, and what happens otherwise. Receipts expire
//! without a tick.

use tercet_machine::{Machine as _, TimestampMs};
use tercet_queue_core::{Attributes, Command, DueWork, Refusal, Reply, SettleAction};

use crate::test_shard::{START, TestShard, settled_ok};

const STALE: Option<Refusal> = Some(Refusal::StaleReceipt);

#[test]
fn messages_are_received_in_the_order_sent() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0), ("b", 0)]);
    test.send(queue, &[("c", 0)]);
    assert_eq!(test.receive_bodies(queue, 2, 1_000), ["a", "b"]);
    assert_eq!(test.receive_bodies(queue, 2, 1_000), ["c"]);
    assert_eq!(test.run(&Command::Receive { queue, count: 1, lease_ms: None }), Reply::Empty);
}

#[test]
fn leased_message_is_not_received_again() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0)]);
    assert_eq!(test.receive_bodies(queue, 1, 1_000), ["a"]);
    test.advance_ms(999);
    assert_eq!(test.tick(), 0);
    assert_eq!(test.receive_bodies(queue, 1, 1_000), [""; 0]);
}

#[test]
fn expired_lease_makes_the_message_visible() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0), ("b", 0)]);
    let first = test.receive(queue, 1, 1_000);
    test.advance_ms(1_000);
    assert_eq!(test.tick(), 1);
    let second = test.receive(queue, 2, 1_000);
    assert_eq!(second.len(), 2);
    assert_eq!((second[0].seq, second[0].id), (first[0].seq, first[0].id), "it keeps its position");
    assert!(second[0].receipt > first[0].receipt);
    assert_eq!(
        (second[0].attempts.received, second[0].attempts.failed),
        (2, 1),
        "an expired lease is a failure"
    );
    assert_eq!(second[0].attempts.first_received, START);
    assert_eq!(test.ack(queue, &[first[0].receipt, second[0].receipt]), [STALE, None]);
    assert_eq!(test.status(queue).totals.redelivered, 1);
}

#[test]
fn receipt_expires_at_its_deadline_without_a_tick() {
    let table = [(999, None), (1_000, STALE), (5_000, STALE)];
    for (ms, expected) in table {
        let (mut test, queue) = TestShard::with_queue(Attributes::default());
        test.send(queue, &[("a", 0)]);
        let receipt = test.receive(queue, 1, 1_000)[0].receipt;
        test.advance_ms(ms);
        assert_eq!(test.ack(queue, &[receipt]), [expected], "{ms} ms after the receive");
    }
}

#[test]
fn default_lease_is_the_visibility_timeout() {
    let (mut test, queue) =
        TestShard::with_queue(Attributes { visibility_timeout_s: 7, ..Attributes::default() });
    test.send(queue, &[("a", 0)]);
    let reply = test.run(&Command::Receive { queue, count: 1, lease_ms: None });
    let Reply::Received { deliveries, .. } = reply else { panic!("unexpected reply {reply:?}") };
    assert_eq!(deliveries[0].deadline, START.plus(7_000));
    assert_eq!(test.machine().next_due(), Some(START.plus(7_000)));
}

#[test]
fn ack_deletes_all_rows_of_the_message() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0)]);
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    assert_eq!(test.ack(queue, &[receipt, receipt]), [None, STALE]);
    test.advance_ms(10_000);
    assert_eq!(test.tick(), 0);
    assert_eq!((test.counts(queue), test.leftover_rows()), ((0, 0, 0), 0));
}

#[test]
fn extended_lease_counts_from_now() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0)]);
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    test.advance_ms(900);
    let deadline = START.plus(900 + 5_000);
    let extend = Command::settle_each(queue, [receipt], SettleAction::Extend(5_000));
    assert_eq!(test.run(&extend), Reply::Extended { deadline, results: vec![None] });
    test.advance_ms(4_999);
    assert_eq!(test.tick(), 0);
    assert_eq!(test.ack(queue, &[receipt]), [None]);
}

#[test]
fn tick_does_not_end_an_extended_lease() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0)]);
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    let later = test.now.plus(1_000);
    let tick = test
        .machine()
        .due(&test.store, later)
        .expect("rows can be read")
        .expect("the lease is due then");
    test.advance_ms(999);
    test.run(&Command::settle_each(queue, [receipt], SettleAction::Extend(10_000)));
    test.advance_ms(1);
    assert_eq!(test.run(&tick), Reply::Ticked { applied: 0, readied: vec![] });
    assert_eq!(test.counts(queue), (0, 1, 0));
}

#[test]
fn released_message_is_visible_after_its_delay() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0), ("b", 0)]);
    let deliveries = test.receive(queue, 2, 60_000);
    assert_eq!(test.release(queue, deliveries[0].receipt, 0), settled_ok());
    assert_eq!(test.release_failed(queue, deliveries[1].receipt, 5_000), settled_ok());
    assert_eq!(test.counts(queue), (1, 0, 1));
    let again = test.receive(queue, 2, 60_000);
    assert_eq!(
        (again[0].attempts.received, again[0].attempts.failed),
        (2, 0),
        "a release is not always a failure"
    );
    assert_eq!(test.ack(queue, &[deliveries[1].receipt]), [STALE], "a released receipt is stale");
    test.advance_ms(5_000);
    assert_eq!(test.tick(), 1);
    let later = test.receive(queue, 2, 60_000);
    assert_eq!((later[0].attempts.received, later[0].attempts.failed), (2, 1));
}

#[test]
fn undelivered_message_does_not_count_as_received() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0)]);
    let snapshot =
        |test: &TestShard| (test.counts(queue), test.leftover_rows(), test.status(queue).memory);
    let before = snapshot(&test);
    let return_undelivered = Command::settle_each(
        queue,
        [test.receive(queue, 1, 60_000)[0].receipt],
        SettleAction::Return,
    );
    assert_eq!(test.run(&return_undelivered), settled_ok());
    assert_eq!(snapshot(&test), before, "no further rows");
    assert_eq!(
        test.run(&return_undelivered),
        Reply::Settled { results: vec![STALE] },
        "a message can be returned only once"
    );
    test.advance_ms(5);
    let first = test.receive(queue, 1, 60_000)[0];
    assert_eq!((first.attempts.received, first.attempts.first_received), (1, START.plus(5)));
    test.release_failed(queue, first.receipt, 0);
    let second = test.receive(queue, 1, 60_000)[0];
    test.run(&Command::settle_each(queue, [second.receipt], SettleAction::Return));
    let third = test.receive(queue, 1, 60_000)[0];
    assert_eq!(
        (third.attempts, third.attempts.received),
        (second.attempts, 2),
        "earlier receives still count"
    );
    assert!(third.receipt > second.receipt, "receipts are unique");
}

#[test]
fn receipts_of_other_queues_are_stale() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let other = test.create("other", Attributes::default());
    test.send(queue, &[("a", 0)]);
    test.send(other, &[("b", 0)]);
    let receipt = test.receive(queue, 1, 60_000)[0].receipt;
    test.receive(other, 1, 60_000);
    assert_eq!(test.ack(other, &[receipt]), [STALE]);
    assert_eq!(test.run(&Command::DeleteQueue { name: "orders".to_owned() }), Reply::Done);
    let again = test.create("orders", Attributes::default());
    test.send(again, &[("c", 0)]);
    let new = test.receive(again, 1, 60_000)[0].receipt;
    assert_eq!(test.ack(again, &[receipt]), [STALE]);
    assert!(new > receipt, "delivery numbers of a recreated queue continue");
}

#[test]
fn next_due_time_is_the_earliest_deadline() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    assert_eq!(test.machine().next_due(), None);
    test.send(queue, &[("a", 0), ("b", 0)]);
    test.receive(queue, 1, 9_000);
    test.receive(queue, 1, 4_000);
    assert_eq!(test.machine().next_due(), Some(TimestampMs(START.0 + 4_000)));
}

#[test]
fn tick_with_a_wrong_position_does_nothing() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0), ("b", 0)]);
    let delivery = test.receive(queue, 1, 1_000)[0];
    test.advance_ms(1_000);
    let items = vec![DueWork::Lease { queue, delivery: delivery.receipt, seq: delivery.seq + 1 }];
    assert_eq!(test.run(&Command::Tick { items }), Reply::Ticked { applied: 0, readied: vec![] });
}

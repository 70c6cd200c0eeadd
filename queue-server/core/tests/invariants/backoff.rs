//! Backoff: after a failed delivery, a message waits twice as long as before, with jitter.

use std::collections::BTreeSet;

use tercet_queue_core::{Attributes, Backoff, DeadLetterCount, PeekState, QueueId, SettleAction};

use crate::settlements::settle;
use crate::test_shard::{TestShard, in_lane, message, with_dead_letter_queue};

pub(crate) const BACKOFF: Backoff = Backoff { min_ms: 1_000, max_ms: 8_000 };

fn with_backoff() -> Attributes {
    Attributes { backoff: BACKOFF, ..Attributes::default() }
}

/// Lets time pass, and applies the ticks.
fn wait(test: &mut TestShard, ms: u64) {
    test.advance_ms(ms);
    test.tick();
}

/// How long the delayed messages still wait. Units: milliseconds.
fn waits(test: &TestShard, queue: QueueId) -> BTreeSet<u64> {
    let delayed = test.peek(queue, PeekState::Delayed);
    delayed.iter().filter_map(|view| Some(view.until?.since(test.now))).collect()
}

#[test]
fn wait_doubles_up_to_the_longest_and_has_jitter() {
    let (mut test, queue) = TestShard::with_queue(with_backoff());
    test.send_messages(queue, vec![message("x", 0); 32]);
    let table = [1_000..=1_250, 2_000..=2_500, 4_000..=5_000, 6_400..=8_000, 6_400..=8_000];
    for (failed, bounds) in (0..).zip(table) {
        let deliveries = test.receive(queue, 32, 100);
        assert!(deliveries.iter().all(|delivery| delivery.attempts.failed == failed));
        wait(&mut test, 100);
        let waits = waits(&test, queue);
        assert!(waits.len() > 16 && waits.iter().all(|ms| bounds.contains(ms)), "{waits:?}");
        wait(&mut test, bounds.start() - 1);
        assert_eq!(test.counts(queue), (0, 0, 32));
        wait(&mut test, bounds.end() - bounds.start() + 1);
        assert_eq!(test.counts(queue), (32, 0, 0));
    }
}

#[test]
fn only_a_failure_without_a_delay_of_its_own_backs_off() {
    let backoff = Backoff { min_ms: 5_000, max_ms: 5_000 };
    let release = |delay_ms, failed| Some(SettleAction::Nack { delay_ms, failed });
    let table = [
        (release(0, true), Some(5_000)),
        (release(7, true), Some(7)),
        (release(0, false), None),
        (Some(SettleAction::SetLease(0)), None),
        (Some(SettleAction::Return), None),
        // A lease of zero duration.
        (None, Some(5_000)),
    ];
    for (action, expected) in table {
        let (mut test, queue) = TestShard::with_queue(Attributes { backoff, ..with_backoff() });
        test.send(queue, &[("x", 0)]);
        let delivery = test.receive(queue, 1, action.map_or(0, |_| 100))[0];
        assert_eq!(action.and_then(|action| settle(&mut test, queue, delivery, action)), None);
        assert_eq!(waits(&test, queue).pop_first(), expected, "{action:?}");
    }
}

#[test]
fn a_timeout_of_zero_backs_off_from_the_second_time_on() {
    let fixed = Backoff { min_ms: 5_000, max_ms: 5_000 };
    for (backoff, later) in [(fixed, Some(5_000)), (Backoff::default(), None)] {
        let (mut test, queue) = TestShard::with_queue(Attributes { backoff, ..with_backoff() });
        test.send(queue, &[("x", 0)]);
        // An expired lease is no release.
        test.receive(queue, 1, 100);
        wait(&mut test, 100);
        for expected in [None, later, later] {
            wait(&mut test, 5_000);
            let delivery = test.receive(queue, 1, 100)[0];
            settle(&mut test, queue, delivery, SettleAction::SetLease(0));
            assert_eq!(waits(&test, queue).pop_first(), expected);
        }
    }
}

#[test]
fn message_in_backoff_is_not_in_flight_and_can_be_acked_late() {
    let (mut test, queue) =
        TestShard::with_queue(Attributes { max_in_flight: 1, ..with_backoff() });
    test.send(queue, &[("slow", 0), ("next", 0)]);
    let slow = test.receive(queue, 9, 100)[0];
    wait(&mut test, 100);
    assert!(!test.machine().is_in_flight(queue, slow.receipt));
    assert_eq!(test.receive_bodies(queue, 9, 100), ["next"]);
    assert_eq!(settle(&mut test, queue, slow, SettleAction::AckLate), None);
    assert_eq!(test.counts(queue), (0, 1, 0));
    assert_eq!(test.receive(queue, 9, 100), []);
}

#[test]
fn message_group_keeps_its_order() {
    for group_batches in [false, true] {
        let (mut test, queue) =
            TestShard::with_queue(Attributes { group_batches, ..with_backoff() });
        let bodies = ["1", "2", "3", "4", "5", "6"];
        test.send_messages(queue, bodies.map(|body| in_lane(body, (4, "", "g"))).into());
        test.receive(queue, 5, 100);
        let mut received = Vec::new();
        for _ in 0..70 {
            wait(&mut test, 20);
            while let [delivery] = test.receive(queue, 1, 100)[..] {
                received.push(test.body(delivery.id));
                test.ack(queue, &[delivery.receipt]);
            }
        }
        assert_eq!(received, bodies);
    }
}

#[test]
fn dead_letter_does_not_back_off() {
    for count in [DeadLetterCount::Failed, DeadLetterCount::Received] {
        let mut test = TestShard::new();
        let dead = test.create("dead", Attributes::default());
        let attributes =
            Attributes { backoff: BACKOFF, ..with_dead_letter_queue("dead", count, 2) };
        let queue = test.create("orders", attributes);
        test.send(queue, &[("poison", 0)]);
        test.receive(queue, 1, 100);
        wait(&mut test, 100);
        assert_eq!(test.counts(queue), (0, 0, 1));
        wait(&mut test, 1_250);
        assert_eq!(test.receive(queue, 1, 100).len(), 1);
        wait(&mut test, 100);
        assert_eq!(test.receive(queue, 1, 100), []);
        test.tick();
        assert_eq!((test.counts(queue), test.counts(dead)), ((0, 0, 0), (1, 0, 0)), "{count:?}");
    }
}

#[test]
fn backoff_ends_with_the_retention() {
    let backoff = Backoff { min_ms: 3_600_000, max_ms: 3_600_000 };
    let release = |delay_ms| Some(SettleAction::Nack { delay_ms, failed: true });
    for (lease_ms, action) in [(100, None), (0, None), (100, release(0)), (100, release(90_000))] {
        let (mut test, queue) =
            TestShard::with_queue(Attributes { backoff, retention_s: 60, ..Attributes::default() });
        test.send(queue, &[("x", 0)]);
        let delivery = test.receive(queue, 1, lease_ms)[0];
        assert_eq!(action.and_then(|action| settle(&mut test, queue, delivery, action)), None);
        wait(&mut test, 100);
        wait(&mut test, 59_900);
        let left = (test.status(queue).totals.expired, test.leftover_rows());
        assert_eq!(left, (1, 0), "{lease_ms} {action:?}");
    }
}

#[test]
fn inspection_names_the_tenant_whose_messages_are_in_backoff() {
    let (mut test, queue) = TestShard::with_queue(with_backoff());
    test.send_messages(queue, vec![in_lane("x", (4, "acme", "")); 3]);
    test.receive(queue, 3, 0);
    let tenants = test.machine().inspect(&test.store, queue).expect("the rows are intact").tenants;
    let loads: Vec<_> = tenants.iter().map(|load| (load.name.as_str(), load.retrying)).collect();
    assert_eq!(loads, [("acme", 3)]);
}

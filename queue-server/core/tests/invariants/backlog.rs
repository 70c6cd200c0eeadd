//! A large backlog: memory use depends on the gaps in it, not on its length. Memory holds *ranges*
//! of consecutive positions and *runs* of consecutive message ids. Rows are grouped into *pages* of
//! 4096 positions, and 32 plain messages share one row, a *pack*.

use tercet_queue_core::limits::MAX_BATCH;
use tercet_queue_core::{Attributes, Command, LeasedMessage};

use crate::test_shard::{TestShard, message};

#[cfg(feature = "slow")]
#[test]
fn million_ready_messages_are_one_range_and_one_run() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let other = test.create("other", Attributes::default());
    let batch = vec![message("x", 0); MAX_BATCH];
    let sends = 1_000_000_usize.div_ceil(MAX_BATCH);
    for send in 0..sends {
        test.run_without_reload(&Command::Send { queue, messages: batch.clone() });
        if send % 100 == 0 {
            test.run_without_reload(&Command::Send {
                queue: other,
                messages: vec![message("y", 0)],
            });
        }
    }
    let status = test.status(queue);
    assert_eq!(status.counts.visible, (sends * MAX_BATCH) as u64);
    assert_eq!(
        (status.memory.ranges, status.memory.runs),
        (1, 1),
        "sends to other queues do not split the run"
    );
    test.check_reload();
    assert_eq!(test.receive_bodies(queue, 3, 1_000), ["x", "x", "x"]);
    assert_eq!(test.status(queue).memory.ranges, 1);
}

#[cfg(feature = "slow")]
#[test]
fn acks_in_any_order_leave_no_rows_behind() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for _ in 0..80 {
        test.run_without_reload(&Command::Send {
            queue,
            messages: vec![message("x", 0); MAX_BATCH],
        });
    }
    let mut deliveries = Vec::new();
    for _ in 0..80 {
        deliveries.extend(test.receive(queue, 128, 60_000));
    }
    let (even, odd): (Vec<LeasedMessage>, Vec<LeasedMessage>) =
        deliveries.into_iter().partition(|delivery| delivery.seq % 2 == 0);
    for half in [even, odd] {
        for receipts in half.chunks(MAX_BATCH) {
            let receipts: Vec<_> = receipts.iter().map(|delivery| delivery.receipt).collect();
            assert!(test.ack(queue, &receipts).iter().all(Option::is_none));
        }
    }
    assert_eq!(test.leftover_rows(), 0, "no row or body is left");
    let memory = test.status(queue).memory;
    assert_eq!((memory.ranges, memory.runs, memory.unsettled), (0, 0, 0));
}

#[test]
fn remaining_message_keeps_only_the_rows_of_its_page() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for _ in 0..40 {
        test.run_without_reload(&Command::Send {
            queue,
            messages: vec![message("x", 0); MAX_BATCH],
        });
    }
    let mut unacked = None;
    for _ in 0..40 {
        let mut deliveries = test.receive(queue, 128, 60_000);
        if unacked.is_none() {
            unacked = deliveries.pop();
        }
        let receipts: Vec<_> = deliveries.iter().map(|delivery| delivery.receipt).collect();
        assert!(test.ack(queue, &receipts).iter().all(Option::is_none));
    }
    // The unacked message keeps its body, its lease, the ids of its page, and the 128 packs of the
    // page.
    assert_eq!(test.leftover_rows(), 131);
    test.ack(queue, &[unacked.expect("one message is left").receipt]);
    assert_eq!(test.leftover_rows(), 0);
}

#[test]
fn purge_takes_effect_at_once_and_erases_in_steps() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for _ in 0..80 {
        test.run_without_reload(&Command::Send {
            queue,
            messages: vec![message("x", 0); MAX_BATCH],
        });
    }
    test.run(&Command::Purge { queue });
    assert_eq!(test.counts(queue), (0, 0, 0));
    assert!(!test.machine().has_ready(queue));
    test.send(queue, &[("new", 0)]);
    assert_eq!(test.tick(), 10, "each item erases 1024 messages");
    assert_eq!(test.receive_bodies(queue, 10, 1_000), ["new"]);
    assert_eq!(test.status(queue).counts.stale, 0);
}

//! Rewinds: acked messages become visible again in their order, as long as they are retained.

use tercet_queue_core::limits::{MAX_BATCH, PAGE};
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, NewMessage, PeekState, QueueId, Refusal, Reply,
};

use crate::test_shard::{START, TestShard, message};
use tercet_machine::TimestampMs;

fn queue_with_rewind(rewind_s: u32) -> (TestShard, QueueId) {
    TestShard::with_queue(Attributes { rewind_s, ..Attributes::default() })
}

/// Sends a message every second.
fn send_each_second(test: &mut TestShard, queue: QueueId, bodies: &[&'static str]) {
    for body in bodies {
        test.send(queue, &[(body, 0)]);
        test.advance_ms(1_000);
    }
}

fn receive_and_ack(test: &mut TestShard, queue: QueueId, count: u32) -> Vec<String> {
    let deliveries = test.receive(queue, count, 60_000);
    let receipts: Vec<_> = deliveries.iter().map(|delivery| delivery.receipt).collect();
    if !receipts.is_empty() {
        test.ack(queue, &receipts);
    }
    deliveries.iter().map(|delivery| test.body(delivery.id)).collect()
}

fn rewind_command(test: &TestShard, queue: QueueId, to: TimestampMs) -> Command {
    let positions = test
        .machine()
        .rewind_positions(&test.store, queue, to, None)
        .expect("rows can be read")
        .positions;
    Command::Rewind { queue, to, positions }
}

fn rewind(test: &mut TestShard, queue: QueueId, to: TimestampMs) -> u64 {
    let command = rewind_command(test, queue, to);
    match test.run(&command) {
        Reply::Rewound { messages } => messages,
        other => panic!("unexpected reply {other:?}"),
    }
}

fn rewindable(test: &TestShard, queue: QueueId) -> u64 {
    test.status(queue).counts.rewindable
}

fn set_rewind_s(test: &mut TestShard, rewind_s: u32) {
    let changes = AttributeChanges { rewind_s: Some(rewind_s), ..AttributeChanges::default() };
    assert_eq!(
        test.run(&Command::SetQueueAttributes { name: "orders".to_owned(), changes }),
        Reply::Done
    );
}

#[test]
fn rewind_restores_acked_messages_in_order() {
    for (ago_ms, expected) in [
        (6_000, vec!["a", "b", "c", "d", "e", "f"]),
        (60_000, vec!["a", "b", "c", "d", "e", "f"]),
        (3_001, vec!["d", "e", "f"]),
        (3_000, vec!["d", "e", "f"]),
        (2_999, vec!["e", "f"]),
        (0, vec!["f"]),
    ] {
        let (mut test, queue) = queue_with_rewind(3_600);
        send_each_second(&mut test, queue, &["a", "b", "c", "d", "e", "f"]);
        assert_eq!(receive_and_ack(&mut test, queue, 5), ["a", "b", "c", "d", "e"]);
        assert_eq!((test.counts(queue), rewindable(&test, queue)), ((1, 0, 0), 5));
        let to = test.now.minus(ago_ms);
        assert_eq!(rewind(&mut test, queue, to), expected.len() as u64 - 1, "{ago_ms} ms ago");
        assert_eq!(receive_and_ack(&mut test, queue, 9), expected, "{ago_ms} ms ago");
        assert_eq!(test.status(queue).totals.rewound, expected.len() as u64 - 1);
    }
}

#[test]
fn rewound_message_starts_again_and_can_be_rewound_again() {
    let (mut test, queue) = queue_with_rewind(3_600);
    test.send(queue, &[("a", 0)]);
    let first = test.receive(queue, 1, 1_000)[0];
    test.release_failed(queue, first.receipt, 0);
    let second = test.receive(queue, 1, 1_000)[0];
    assert_eq!(test.ack(queue, &[second.receipt]), [None]);
    for _ in 0..3 {
        assert_eq!(rewind(&mut test, queue, START), 1);
        assert_eq!(rewind(&mut test, queue, START), 0, "it is visible already");
        let again = test.receive(queue, 1, 1_000)[0];
        assert!(again.receipt > second.receipt, "delivery numbers continue");
        assert_eq!(
            (again.id, again.seq, again.attempts.received, again.attempts.failed),
            (first.id, first.seq, 1, 0)
        );
        assert_eq!(test.ack(queue, &[second.receipt]), [Some(Refusal::StaleReceipt)]);
        assert_eq!(test.ack(queue, &[again.receipt]), [None]);
    }
}

#[test]
fn rewind_does_not_change_leased_and_delayed_messages() {
    let (mut test, queue) = queue_with_rewind(3_600);
    test.send(
        queue,
        &[("acked", 0), ("leased", 0), ("parked", 0), ("unread", 0), ("late", 90_000)],
    );
    let deliveries = test.receive(queue, 3, 30_000);
    test.ack(queue, &[deliveries[0].receipt]);
    test.release(queue, deliveries[2].receipt, 60_000);
    assert_eq!(rewind(&mut test, queue, START), 1);
    assert_eq!(test.counts(queue), (2, 1, 2));
    assert_eq!(test.ack(queue, &[deliveries[1].receipt]), [None], "its lease is still valid");
    assert_eq!(receive_and_ack(&mut test, queue, 9), ["acked", "unread"]);
}

#[test]
fn ack_after_the_lookup_is_rewound_too() {
    let (mut test, queue) = queue_with_rewind(3_600);
    send_each_second(&mut test, queue, &["a", "b"]);
    let deliveries = test.receive(queue, 2, 60_000);
    test.ack(queue, &[deliveries[1].receipt]);
    let command = rewind_command(&test, queue, START);
    test.ack(queue, &[deliveries[0].receipt]);
    assert_eq!(test.run(&command), Reply::Rewound { messages: 2 });
    assert_eq!(receive_and_ack(&mut test, queue, 9), ["a", "b"]);
}

#[test]
fn lookup_of_rewind_positions_starts_at_a_given_lane() {
    let (mut test, queue) = queue_with_rewind(3_600);
    let of_tenant = |tenant: &str| NewMessage { tenant: tenant.to_owned(), ..message("x", 0) };
    test.run(&Command::Send {
        queue,
        messages: vec![of_tenant("a"), of_tenant("b"), of_tenant("c")],
    });
    receive_and_ack(&mut test, queue, 9);
    let positions = |test: &TestShard, from| {
        let positions = test.machine().rewind_positions(&test.store, queue, START, from);
        positions.expect("rows can be read").positions
    };
    let all_positions = positions(&test, None);
    let first_two_lanes =
        Command::Rewind { queue, to: START, positions: all_positions[..2].to_vec() };
    assert_eq!(test.run(&first_two_lanes), Reply::Rewound { messages: 2 });
    receive_and_ack(&mut test, queue, 9);
    assert_eq!(positions(&test, None), all_positions, "it can be rewound again");
    assert_eq!(positions(&test, Some(all_positions[2])), all_positions[2..]);
}

#[test]
fn rewind_with_outdated_positions_is_refused() {
    let (mut test, queue) = queue_with_rewind(3_600);
    send_each_second(&mut test, queue, &["a", "b"]);
    receive_and_ack(&mut test, queue, 2);
    let Command::Rewind { positions, .. } = rewind_command(&test, queue, START) else {
        panic!("it is a rewind")
    };
    let before = test.machine().clone();
    let refused = Reply::Refused(Refusal::RewindPositionChanged);
    for (to, positions) in
        [(START.plus(1), positions.clone()), (START, vec![99]), (START, vec![positions[0], 99])]
    {
        assert_eq!(test.run(&Command::Rewind { queue, to, positions }), refused);
        assert_eq!(test.machine(), &before);
    }
    let command = rewind_command(&test, queue, START);
    set_rewind_s(&mut test, 0);
    test.tick();
    set_rewind_s(&mut test, 60);
    assert_eq!(test.run(&command), refused, "the messages are erased");
}

#[test]
fn acked_messages_are_retained_and_then_erased() {
    let (mut test, queue) = queue_with_rewind(60);
    send_each_second(&mut test, queue, &["a", "b", "c", "d"]);
    receive_and_ack(&mut test, queue, 3);
    test.tick();
    assert_eq!(
        test.machine().next_due(),
        Some(START.plus(60_000)),
        "the oldest retained message expires next"
    );
    test.now = START.plus(59_999);
    assert_eq!((test.tick(), rewindable(&test, queue)), (0, 3));
    test.now = START.plus(61_000);
    test.tick();
    assert_eq!((rewindable(&test, queue), test.store.bodies().count()), (1, 2));
    assert_eq!(rewind(&mut test, queue, START), 1);
    assert_eq!(receive_and_ack(&mut test, queue, 9), ["c", "d"]);
    test.now = START.plus(70_000);
    test.tick();
    assert_eq!((rewindable(&test, queue), test.leftover_rows()), (0, 0), "nothing is left");
}

#[test]
fn switching_rewinds_off_drops_all_retained_messages() {
    let (mut test, queue) = queue_with_rewind(3_600);
    let batches = usize::try_from(3 * PAGE).expect("a page is small") / MAX_BATCH;
    for _ in 0..batches {
        test.run_without_reload(&Command::Send {
            queue,
            messages: vec![message("x", 0); MAX_BATCH],
        });
        let receipts: Vec<_> =
            test.receive(queue, 128, 60_000).iter().map(|delivery| delivery.receipt).collect();
        test.ack(queue, &receipts);
    }
    let memory = test.status(queue).memory;
    assert_eq!((rewindable(&test, queue), memory.retained_ranges, memory.runs), (3 * PAGE, 1, 1));
    test.send(queue, &[("unread", 0), ("leased", 0)]);
    let leased = test.receive(queue, 2, 60_000);
    test.release(queue, leased[0].receipt, 0);
    set_rewind_s(&mut test, 0);
    assert_eq!((rewindable(&test, queue), test.status(queue).counts.stale), (0, 3 * PAGE));
    assert_eq!(test.run(&rewind_command(&test, queue, START)), Reply::Refused(Refusal::RewindOff));
    assert_eq!(test.tick(), 12, "each item erases 1024 messages");
    assert_eq!(test.store.bodies().count(), 2);
    set_rewind_s(&mut test, 3_600);
    test.ack(queue, &[leased[1].receipt]);
    assert_eq!(rewindable(&test, queue), 1, "later acks are retained again");
}

#[test]
fn rewind_of_a_long_queue_changes_few_rows() {
    let (mut test, queue) = queue_with_rewind(3_600);
    for _ in 0..80 {
        test.run_without_reload(&Command::Send {
            queue,
            messages: vec![message("x", 0); MAX_BATCH],
        });
        let receipts: Vec<_> =
            test.receive(queue, 128, 60_000).iter().map(|delivery| delivery.receipt).collect();
        test.ack(queue, &receipts);
        test.advance_ms(1_000);
    }
    assert_eq!(rewind(&mut test, queue, START.plus(40_000)), 40 * MAX_BATCH as u64);
    let status = test.status(queue);
    assert_eq!(
        (status.counts.visible, status.counts.rewindable),
        (40 * MAX_BATCH as u64, 40 * MAX_BATCH as u64)
    );
    assert_eq!((status.memory.ranges, status.memory.retained_ranges), (1, 1));
}

#[test]
fn purge_drops_retained_messages() {
    let (mut test, queue) = queue_with_rewind(3_600);
    send_each_second(&mut test, queue, &["a", "b", "c"]);
    receive_and_ack(&mut test, queue, 2);
    assert_eq!(test.run(&Command::Purge { queue }), Reply::Purged { messages: 1 });
    assert_eq!((rewindable(&test, queue), rewind(&mut test, queue, START)), (0, 0));
    test.tick();
    assert_eq!(test.leftover_rows(), 0);
}

#[test]
fn rewound_message_expires_as_before() {
    let (mut test, queue) = TestShard::with_queue(Attributes {
        rewind_s: 60,
        retention_s: 60,
        ..Attributes::default()
    });
    send_each_second(&mut test, queue, &["a", "b"]);
    receive_and_ack(&mut test, queue, 1);
    test.now = START.plus(59_000);
    assert_eq!(rewind(&mut test, queue, START), 1);
    test.now = START.plus(60_000);
    test.tick();
    assert_eq!((test.counts(queue), test.status(queue).totals.expired), ((1, 0, 0), 1));
}

#[test]
fn rewound_older_message_expires_in_time() {
    let (mut test, queue) = TestShard::with_queue(Attributes {
        rewind_s: 60,
        retention_s: 60,
        ..Attributes::default()
    });
    for (body, pause_ms) in [("zero", 10_000), ("one", 30_000), ("two", 20_000)] {
        test.send(queue, &[(body, 0)]);
        test.advance_ms(pause_ms);
    }
    receive_and_ack(&mut test, queue, 2);
    // This tick records "two" as the oldest visible message. The rewind then restores "one", which
    // is older and must expire first.
    test.tick();
    assert_eq!(rewind(&mut test, queue, START), 1);
    test.advance_ms(10_000);
    test.tick();
    assert_eq!((test.counts(queue), test.status(queue).totals.expired), ((1, 0, 0), 1));
    assert_eq!(receive_and_ack(&mut test, queue, 9), ["two"]);
}

#[test]
fn deleted_queue_leaves_no_rows() {
    let (mut test, queue) = queue_with_rewind(3_600);
    send_each_second(&mut test, queue, &["a", "b", "c"]);
    receive_and_ack(&mut test, queue, 2);
    test.run(&Command::DeleteQueue { name: "orders".to_owned() });
    test.tick();
    assert_eq!(test.leftover_rows(), 0);
}

#[test]
fn retained_messages_do_not_count_and_can_be_peeked() {
    let (mut test, queue) = TestShard::with_queue(Attributes {
        max_messages: 2,
        rewind_s: 60,
        ..Attributes::default()
    });
    test.send(queue, &[("a", 0), ("b", 0)]);
    receive_and_ack(&mut test, queue, 2);
    test.send(queue, &[("c", 0), ("d", 0)]);
    let peeked = test.peek(queue, PeekState::Rewindable)[1..].to_vec();
    let bodies: Vec<_> = peeked.iter().map(|peeked| test.body(peeked.message.id)).collect();
    assert_eq!(bodies, ["b"]);
    assert_eq!(rewind(&mut test, queue, START), 2, "a rewind may exceed max_messages");
    assert_eq!(receive_and_ack(&mut test, queue, 9), ["a", "b", "c", "d"]);
}

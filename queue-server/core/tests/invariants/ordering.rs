//! The order of messages: strict priorities, fair sharing between tenants, and message groups that
//! are delivered one by one. The messages with the same priority, tenant and message group form a
//! *lane*, which the tests give as a tuple of these three.

use tercet_queue_core::limits::{MAX_BATCH, MAX_MESSAGE_GROUP_BYTES, MAX_TENANT_BYTES};
use tercet_queue_core::{
    Attributes, Command, DeadLetterCount, NewMessage, PeekState, QueueId, Refusal, Reply,
    SettleAction,
};

use crate::test_shard::{START, TestShard, in_lane, message, with_dead_letter_queue};

fn queue_with(messages: &[(&'static str, (u8, &str, &str))]) -> (TestShard, QueueId) {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send_messages(
        queue,
        messages.iter().map(|(body, lane_key)| in_lane(body, *lane_key)).collect(),
    );
    (test, queue)
}

#[test]
fn higher_priority_is_received_first() {
    let (mut test, queue) =
        queue_with(&[("low", (0, "", "")), ("plain", (4, "", "")), ("high", (9, "", ""))]);
    assert_eq!(test.receive_bodies(queue, 1, 1_000), ["high"]);
    test.send_messages(queue, vec![in_lane("higher", (9, "t", "g"))]);
    assert_eq!(test.receive_bodies(queue, 9, 1_000), ["higher", "plain", "low"]);
}

#[test]
fn tenant_with_a_backlog_does_not_delay_others() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for _ in 0..8 {
        test.send_messages(queue, vec![in_lane("many", (4, "big", "")); MAX_BATCH]);
    }
    test.receive_bodies(queue, 5, 60_000);
    test.send_messages(
        queue,
        vec![in_lane("b1", (4, "b", "")), in_lane("b2", (4, "b", "")), in_lane("c", (4, "c", ""))],
    );
    let taken = test.receive_bodies(queue, 6, 60_000);
    let count = |wanted: &str, among_first: usize| {
        taken.iter().take(among_first).filter(|body| *body == wanted).count()
    };
    assert_eq!((count("b1", 3), count("c", 3)), (1, 1), "served in turn: {taken:?}");
    assert_eq!(count("b2", 5), 1, "{taken:?}");
}

#[test]
fn changing_tenants_do_not_starve_others() {
    let (mut test, queue) =
        queue_with(&[("old", (4, "old", "")), ("old", (4, "old", "")), ("old", (4, "old", ""))]);
    let mut old_received = 0;
    for round in 0..6 {
        let tenant = format!("new{round}");
        test.send_messages(
            queue,
            vec![in_lane("new", (4, &tenant, "")), in_lane("new", (4, &tenant, "x"))],
        );
        for delivery in test.receive(queue, 2, 60_000) {
            old_received += usize::from(test.body(delivery.id) == "old");
            test.ack(queue, &[delivery.receipt]);
        }
    }
    assert_eq!(old_received, 3, "existing tenants are served before new ones");
}

#[test]
fn message_group_waits_for_its_leased_message() {
    let (mut test, queue) = queue_with(&[
        ("g1", (4, "", "g")),
        ("g2", (4, "", "g")),
        ("g3", (4, "", "g")),
        ("h1", (4, "", "h")),
    ]);
    assert_eq!(
        test.machine().ready(queue),
        Some(2),
        "four are visible, and one of each group can be received"
    );
    let deliveries = test.receive(queue, 9, 60_000);
    assert_eq!(
        deliveries.iter().map(|delivery| test.body(delivery.id)).collect::<Vec<_>>(),
        ["g1", "h1"],
        "one of each group"
    );
    assert!(!test.machine().has_ready(queue));
    assert_eq!(test.machine().ready(queue), Some(0));
    assert!(test.counts(queue).0 > 0, "the next messages are visible, and wait for an ack");
    assert_eq!(test.run(&Command::Receive { queue, count: 9, lease_ms: None }), Reply::Empty);
    test.release_failed(queue, deliveries[0].receipt, 10_000);
    assert_eq!(test.receive_bodies(queue, 9, 1_000), [""; 0], "it waits for its delay");
    test.advance_ms(10_000);
    test.tick();
    let again = test.receive(queue, 9, 1_000);
    assert_eq!(test.body(again[0].id), "g1", "it is the first again");
    test.advance_ms(1_000);
    test.tick();
    let again = test.receive(queue, 9, 60_000);
    assert_eq!(
        (again.len(), test.body(again[0].id)),
        (1, "g1".to_owned()),
        "its lease has expired"
    );
    test.ack(queue, &[again[0].receipt]);
    assert_eq!(test.receive_bodies(queue, 9, 1_000), ["g2"]);
    let (mut test, queue) = queue_with(&[("1", (4, "", "")), ("2", (4, "", ""))]);
    test.receive(queue, 1, 60_000);
    assert_eq!(test.machine().ready(queue), Some(1), "messages without a group do not wait");
}

#[test]
fn blocked_dead_letter_blocks_its_message_group() {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes { max_messages: 1, ..Attributes::default() });
    let queue = test.create("orders", with_dead_letter_queue("dead", DeadLetterCount::Failed, 1));
    test.send(dead, &[("full", 0)]);
    test.send_messages(queue, vec![in_lane("g1", (7, "t", "g")), in_lane("g2", (7, "t", "g"))]);
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    test.release_failed(queue, receipt, 0);
    test.tick();
    assert!(
        test.status(queue).dead_letter_blocked.is_some()
            && test.receive_bodies(queue, 9, 1_000).is_empty(),
        "g1 waits, and so does g2"
    );
    let receipt = test.receive(dead, 1, 1_000)[0].receipt;
    test.ack(dead, &[receipt]);
    test.advance_ms(30_000);
    test.tick();
    assert_eq!(test.receive_bodies(queue, 9, 1_000), ["g2"]);
    let moved = test.receive(dead, 9, 1_000);
    let row = test
        .machine()
        .message(&test.store, dead, moved[0].seq)
        .expect("rows can be read")
        .expect("it exists");
    assert_eq!((row.priority, row.tenant.as_str(), row.group.as_str()), (7, "t", "g"));
}

#[test]
fn delayed_message_is_ordered_by_the_end_of_its_delay() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let late = NewMessage { delay_ms: Some(5_000), ..in_lane("late", (4, "", "g")) };
    test.send_messages(queue, vec![late, in_lane("now", (4, "", "g"))]);
    test.advance_ms(5_000);
    test.tick();
    for expected in ["now", "late"] {
        let delivery = test.receive(queue, 9, 1_000)[0];
        assert_eq!(test.body(delivery.id), expected);
        test.ack(queue, &[delivery.receipt]);
    }
    assert_eq!((test.status(queue).memory.lanes, test.leftover_rows()), (0, 0));
}

#[test]
fn lane_is_removed_with_its_last_message_and_positions_are_not_reused() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let mut last = 0;
    for group in ["g", "h", "g"] {
        test.send_messages(queue, vec![in_lane("x", (4, "", group))]);
        assert_eq!(test.status(queue).memory.lanes, 1);
        let delivery = test.receive(queue, 1, 1_000)[0];
        assert!(delivery.seq > last, "{group}");
        last = delivery.seq;
        test.ack(queue, &[delivery.receipt]);
        assert_eq!((test.status(queue).memory.lanes, test.leftover_rows()), (0, 0));
    }
}

#[test]
fn purge_and_retention_apply_to_all_lanes() {
    let attributes = Attributes { retention_s: 60, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    let later = NewMessage { delay_ms: Some(90_000), ..in_lane("later", (2, "t", "")) };
    test.send_messages(
        queue,
        vec![
            in_lane("a", (9, "", "")),
            in_lane("b", (4, "t", "")),
            in_lane("c", (4, "t", "g")),
            later,
        ],
    );
    test.run(&Command::Purge { queue });
    test.tick();
    assert_eq!((test.counts(queue), test.leftover_rows()), ((0, 0, 0), 0));
    test.send_messages(queue, vec![in_lane("a", (9, "", "")), in_lane("b", (4, "t", ""))]);
    test.advance_ms(30_000);
    test.send_messages(queue, vec![in_lane("c", (9, "", "")), in_lane("d", (4, "u", ""))]);
    test.advance_ms(30_000);
    test.tick();
    assert_eq!(
        (test.receive_bodies(queue, 9, 1_000), test.status(queue).totals.expired),
        (vec!["c".to_owned(), "d".to_owned()], 2)
    );
}

#[test]
fn peek_lists_lanes_in_order_and_oldest_covers_all() {
    let (mut test, queue) = queue_with(&[("a", (2, "", "")), ("b", (4, "", ""))]);
    test.advance_ms(10);
    test.send_messages(queue, vec![in_lane("c", (9, "t", "")), in_lane("d", (4, "", ""))]);
    let peeked = test.peek(queue, PeekState::Visible);
    let bodies: Vec<_> = peeked.iter().map(|peeked| test.body(peeked.message.id)).collect();
    assert_eq!(bodies, ["b", "d", "a", "c"]);
    assert_eq!(test.machine().oldest_visible(&test.store, queue), Ok(Some(START)));
}

#[test]
fn ordering_attribute_refusals_are_checked_in_order() {
    let (mut test, queue) =
        TestShard::with_queue(Attributes { dedup_window_s: 1, ..Attributes::default() });
    let long = |bytes: usize| "x".repeat(bytes + 1);
    let all_invalid = NewMessage {
        dedup_id: long(128),
        ..in_lane("x", (10, &long(MAX_TENANT_BYTES), &long(MAX_MESSAGE_GROUP_BYTES)))
    };
    let tenant = NewMessage { priority: 9, ..all_invalid.clone() };
    let group = NewMessage { tenant: "t".to_owned(), ..tenant.clone() };
    let dedup = NewMessage { group: "g".to_owned(), ..group.clone() };
    let table = [
        (all_invalid, Refusal::PriorityOutOfRange),
        (tenant, Refusal::TenantOutOfRange),
        (group, Refusal::MessageGroupOutOfRange),
        (dedup, Refusal::DedupIdOutOfRange),
    ];
    for (message, refusal) in table {
        let reply = test.run(&Command::Send { queue, messages: vec![message] });
        assert_eq!(reply, Reply::Refused(refusal));
    }
}

#[test]
fn send_is_refused_only_if_it_needs_a_lane_above_the_limit() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.set_lane_limit(400);
    let groups: Vec<String> = (0..200).map(|number| format!("g{number}")).collect();
    for groups in groups.chunks(MAX_BATCH) {
        let messages = groups.iter().map(|group| in_lane("x", (4, "", group))).collect();
        test.run_without_reload(&Command::Send { queue, messages });
    }
    assert_eq!(test.status(queue).memory.lanes, 200);
    let one_more =
        |group: &str| Command::Send { queue, messages: vec![in_lane("x", (4, "", group))] };
    assert_eq!(test.run_without_reload(&one_more("new")), Reply::Refused(Refusal::TooManyLanes));
    assert!(matches!(test.run_without_reload(&one_more("g7")), Reply::Sent { .. }));
    let plain = Command::Send { queue, messages: vec![message("plain", 0)] };
    assert!(matches!(test.run_without_reload(&plain), Reply::Sent { .. }));
    for expected in ["plain", "x"] {
        let reply = test.run_without_reload(&Command::Receive { queue, count: 1, lease_ms: None });
        let Reply::Received { deliveries, .. } = reply else {
            panic!("unexpected reply {reply:?}")
        };
        assert_eq!(test.body(deliveries[0].id), expected);
        test.run_without_reload(&Command::settle_each(
            queue,
            [deliveries[0].receipt],
            SettleAction::Ack,
        ));
    }
    assert!(
        matches!(test.run_without_reload(&one_more("new")), Reply::Sent { .. }),
        "a lane is free again"
    );
}

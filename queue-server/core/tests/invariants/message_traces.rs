//! Reads for operators: the trace of a message (its recorded events), the lookup of a message by
//! id, the events of a queue, and the search.

use bytes::Bytes;
use tercet_machine::TimestampMs;
use tercet_queue_core::limits::{EVENT_RETENTION_MS, MAX_ERASED_EVENTS, MAX_SEARCH_ROWS};
use tercet_queue_core::{
    AttributeChanges, Attributes, Backoff, Command, DeadLetterCount, EventKind, Header, MessageId,
    NewMessage, PeekState, QueueId, RedriveOptions, Reply, SearchCursor, SearchFilter, SearchQuery,
    SettleAction, TopicCommand, TransactionPolicy,
};

use crate::settlements::settle;
use crate::test_shard::{SHARD, START, TestShard, message, with_dead_letter_queue};
use crate::topics::address;
use EventKind::{
    Acked, Arrived, Checked, Committed, DeadLetterBlocked, DeadLettered, Delayed, Expired,
    Extended, Failed, HalfSent, LeaseEnded, Nacked, Purged, Received, Rewound, RolledBack, Sent,
    Visible,
};

fn traced() -> Attributes {
    Attributes { trace: true, ..Attributes::default() }
}

fn kinds(test: &TestShard, id: MessageId) -> Vec<EventKind> {
    let trace = test.machine().message_trace(&test.store, id).expect("rows can be read");
    assert!(trace.is_complete);
    assert!(trace.events.iter().all(|event| event.message == Some(id)));
    assert!(trace.events.is_sorted_by_key(|event| event.time));
    trace.events.into_iter().map(|event| event.kind).collect()
}

fn rows_of_events(test: &TestShard) -> usize {
    test.store.rows().filter(|(key, _)| matches!(key.first(), Some(0x1f | 0x20))).count()
}

#[test]
fn trace_contains_every_event_in_order() {
    let mut test = TestShard::new();
    let dead = test.create("dead", traced());
    let queue = test.create(
        "orders",
        Attributes { trace: true, ..with_dead_letter_queue("dead", DeadLetterCount::Failed, 2) },
    );
    let id = test.send(queue, &[("a", 5_000)])[0];
    test.advance_ms(5_000);
    test.tick();
    let first = test.receive(queue, 1, 1_000)[0];
    test.run(&Command::settle_each(queue, [first.receipt], SettleAction::Extend(2_000)));
    test.release(queue, first.receipt, 1_000);
    test.advance_ms(1_000);
    test.tick();
    let second = test.receive(queue, 1, 1_000)[0];
    test.release_failed(queue, second.receipt, 0);
    test.receive(queue, 1, 1_000);
    test.advance_ms(1_000);
    test.tick();
    let last = test.receive(dead, 1, 1_000)[0];
    test.ack(dead, &[last.receipt]);
    let events = test.machine().message_trace(&test.store, id).expect("rows can be read").events;
    let steps: Vec<_> = events
        .iter()
        .map(|event| (event.queue, event.kind, event.other, event.time.since(START)))
        .collect();
    let (to, from) = (Some(dead), Some(queue));
    assert_eq!(
        steps,
        [
            (queue, Sent, None, 0),
            (queue, Delayed, None, 0),
            (queue, Visible, None, 5_000),
            (queue, Received, None, 5_000),
            (queue, Extended, None, 5_000),
            (queue, Nacked, None, 5_000),
            (queue, Visible, None, 6_000),
            (queue, Received, None, 6_000),
            (queue, Failed, None, 6_000),
            (queue, Visible, None, 6_000),
            (queue, Received, None, 6_000),
            (queue, LeaseEnded, None, 7_000),
            (queue, DeadLettered, to, 7_000),
            (dead, Arrived, from, 7_000),
            (dead, Received, None, 7_000),
            (dead, Acked, None, 7_000),
        ]
    );
    assert_eq!((events[1].detail, events[3].detail), (START.0 + 5_000, first.receipt.0));
    assert_eq!(
        test.machine().find_message(&test.store, id).expect("rows can be read").found,
        None,
        "it is gone"
    );
}

#[test]
fn events_of_a_queue_appear_in_the_traces_of_its_messages() {
    let attributes = Attributes { retention_s: 60, rewind_s: 60, ..traced() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    let ids = test.send(queue, &[("acked", 0), ("leased", 0), ("old", 0), ("late", 70_000)]);
    let deliveries = test.receive(queue, 2, 100_000);
    test.ack(queue, &[deliveries[0].receipt]);
    let positions = test
        .machine()
        .rewind_positions(&test.store, queue, START, None)
        .expect("rows can be read")
        .positions;
    test.run(&Command::Rewind { queue, to: START, positions });
    let before = rows_of_events(&test);
    test.advance_ms(60_000);
    test.tick();
    assert_eq!(rows_of_events(&test), before + 2, "one event (two rows) for all expired messages");
    test.run(&Command::Purge { queue });
    test.advance_ms(40_000);
    test.tick();
    let traces: Vec<_> = ids.iter().map(|id| kinds(&test, *id)).collect();
    assert_eq!(
        traces,
        [
            vec![Sent, Received, Acked, Rewound, Expired],
            vec![Sent, Received, Purged],
            vec![Sent, Expired],
            vec![Sent, Delayed, Purged],
        ]
    );
}

#[test]
fn rewind_after_a_late_ack_is_traced() {
    for delay_ms in [0, 5_000] {
        let (mut test, queue) = TestShard::with_queue(Attributes { rewind_s: 60, ..traced() });
        test.send(queue, &[("late", 0)]);
        let delivery = test.receive(queue, 1, 1_000)[0];
        test.release(queue, delivery.receipt, delay_ms);
        assert_eq!(
            settle(&mut test, queue, delivery, tercet_queue_core::SettleAction::AckLate),
            None
        );
        let positions = test.machine().rewind_positions(&test.store, queue, START, None);
        let positions = positions.expect("rows can be read").positions;
        test.run(&Command::Rewind { queue, to: START, positions });
        assert!(kinds(&test, delivery.id).ends_with(&[Acked, Rewound]), "delay {delay_ms} ms");
    }
}

#[test]
fn purge_is_traced_for_a_message_that_waits_after_its_lease() {
    let backoff = Backoff { min_ms: 60_000, max_ms: 60_000 };
    let (mut test, queue) = TestShard::with_queue(Attributes { backoff, ..traced() });
    let id = test.send(queue, &[("a", 0)])[0];
    test.receive(queue, 1, 1_000);
    test.advance_ms(1_000);
    test.tick();

    test.run(&Command::Purge { queue });
    assert_eq!(kinds(&test, id), [Sent, Received, LeaseEnded, Purged]);
}

#[test]
fn half_messages_and_blocked_dead_letters_are_traced() {
    let transaction = Some(TransactionPolicy { first_check_s: 1, max_checks: 9 });
    let (mut test, queue) = TestShard::with_queue(Attributes { transaction, ..traced() });
    let half_messages = vec![NewMessage { is_half: true, ..message("x", 0) }; 2];
    let Reply::Sent { ids, .. } = test.run(&Command::Send { queue, messages: half_messages })
    else {
        panic!("it is sent")
    };
    test.advance_ms(1_000);
    test.run(&Command::TakeTransactionChecks { queue, count: 9 });
    test.run(&Command::Confirm { queue, ids: ids[..1].to_vec(), is_commit: true });
    test.run(&Command::Confirm { queue, ids: ids[1..].to_vec(), is_commit: false });
    assert_eq!(kinds(&test, ids[0]), [HalfSent, Checked, Committed]);
    assert_eq!(kinds(&test, ids[1]), [HalfSent, Checked, RolledBack]);

    let mut test = TestShard::new();
    test.create("dead", Attributes { max_messages: 1, ..Attributes::default() });
    let queue = test.create(
        "orders",
        Attributes { trace: true, ..with_dead_letter_queue("dead", DeadLetterCount::Failed, 1) },
    );
    test.run(&Command::DeleteQueue { name: "dead".to_owned() });
    let id = test.send(queue, &[("a", 0)])[0];
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    test.release_failed(queue, receipt, 0);
    test.tick();
    assert_eq!(kinds(&test, id), [Sent, Received, Failed, DeadLetterBlocked]);
}

#[test]
fn queue_without_tracing_has_no_events() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let id = test.send(queue, &[("a", 0)])[0];
    assert_eq!((rows_of_events(&test), kinds(&test, id)), (0, vec![]));
    let set = |trace| Command::SetQueueAttributes {
        name: "orders".to_owned(),
        changes: AttributeChanges { trace: Some(trace), ..AttributeChanges::default() },
    };
    test.run(&set(true));
    let receipt = test.receive(queue, 1, 60_000)[0].receipt;
    test.run(&set(false));
    test.ack(queue, &[receipt]);
    assert_eq!(kinds(&test, id), [Received], "existing events stay");
}

#[test]
fn events_expire_and_are_deleted_with_their_queue() {
    let (mut test, queue) = TestShard::with_queue(Attributes { rewind_s: 0, ..traced() });
    let old = test.send(queue, &[("old", 0)])[0];
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    test.ack(queue, &[receipt]);
    test.advance_ms(60_000);
    let new = test.send(queue, &[("new", 0)])[0];
    test.now = START.plus(EVENT_RETENTION_MS - 1);
    assert_eq!((test.tick(), rows_of_events(&test)), (0, 8));
    test.advance_ms(1);
    test.tick();
    assert_eq!(
        (kinds(&test, old), kinds(&test, new), rows_of_events(&test)),
        (vec![], vec![Sent], 2)
    );
    assert_eq!(
        test.machine().next_due(),
        Some(START.plus(60_000 + EVENT_RETENTION_MS)),
        "the oldest remaining event expires next"
    );
    test.run(&Command::DeleteQueue { name: "orders".to_owned() });
    test.tick();
    assert_eq!(test.leftover_rows(), 0);
}

#[test]
fn excess_events_are_erased_in_steps() {
    let (mut test, queue) = TestShard::with_queue(traced());
    let id = test.send(queue, &[("first", 0)])[0];
    for _ in 0..2 * MAX_ERASED_EVENTS / 128 {
        test.run_without_reload(&Command::Send { queue, messages: vec![message("x", 0); 128] });
    }
    // Raise the floor, the second field of the event log, so that all events but the last are
    // dropped.
    let next = std::cell::Cell::new(0);
    test.change_number(&[0x23], &[1], |number| {
        next.set(number);
        number
    });
    test.change_number(&[0x23], &[2], |_| next.get() - 1);
    assert_eq!(kinds(&test, id), [], "dropped events are not shown");
    assert_eq!(test.machine().next_due(), Some(TimestampMs(0)));
    assert_eq!((test.tick(), rows_of_events(&test)), (2, 2));
}

#[test]
fn events_of_a_queue_are_read_by_time_and_page() {
    let (mut test, queue) = TestShard::with_queue(traced());
    let mut ids = Vec::new();
    for _ in 0..10 {
        ids.push(test.send(queue, &[("a", 0)])[0]);
        test.advance_ms(1_000);
    }
    let page = |from, before, next, limit| {
        let range = START.plus(from)..START.plus(before);
        let page = test
            .machine()
            .events(&test.store, queue, range, next, limit)
            .expect("rows can be read");
        let index_of = |id: &MessageId| ids.iter().position(|sent_id| sent_id == id);
        (
            page.events.iter().filter_map(|event| index_of(&event.message?)).collect::<Vec<_>>(),
            page.next,
        )
    };
    assert_eq!(page(0, 99_000, None, 99), ((0..10).collect(), None));
    assert_eq!(page(2_000, 5_000, None, 99), (vec![2, 3, 4], None));
    let (first, next) = page(1_001, 99_000, None, 3);
    assert_eq!(first, [2, 3, 4]);
    assert_eq!(page(1_001, 99_000, next, 99), (vec![5, 6, 7, 8, 9], None));
    assert_eq!(page(50_000, 99_000, None, 9), (vec![], None));
}

#[test]
fn message_is_found_in_every_state() {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes::default());
    let queue = test.create(
        "orders",
        Attributes { rewind_s: 60, ..with_dead_letter_queue("dead", DeadLetterCount::Failed, 1) },
    );
    let ids = test.send(
        queue,
        &[("dead", 0), ("acked", 0), ("leased", 0), ("parked", 0), ("ready", 0), ("late", 9_000)],
    );
    let deliveries = test.receive(queue, 4, 60_000);
    test.release_failed(queue, deliveries[0].receipt, 0);
    test.tick();
    test.ack(queue, &[deliveries[1].receipt]);
    test.release(queue, deliveries[3].receipt, 5_000);
    let table = [
        (ids[0], Some((dead, PeekState::Visible, Some(1), None))),
        (ids[1], Some((queue, PeekState::Rewindable, Some(2), None))),
        (ids[2], Some((queue, PeekState::Leased, Some(3), Some(START.plus(60_000))))),
        (ids[3], Some((queue, PeekState::Delayed, Some(4), Some(START.plus(5_000))))),
        (ids[4], Some((queue, PeekState::Visible, Some(5), None))),
        (ids[5], Some((queue, PeekState::Delayed, None, Some(START.plus(9_000))))),
        (MessageId(ids[5].0 + 1), None),
        (MessageId(0), None),
    ];
    for (id, expected) in table {
        let lookup = test.machine().find_message(&test.store, id).expect("rows can be read");
        let found = lookup.found.map(|located| {
            (located.queue, located.state, located.message.position, located.message.until)
        });
        assert_eq!(found, expected, "{id:?}");
    }
}

#[test]
fn only_queues_that_had_the_message_are_involved() {
    let mut test = TestShard::new();
    let dead = test.create("dead", traced());
    let queue = test.create("orders", with_dead_letter_queue("dead", DeadLetterCount::Failed, 1));
    let other = test.create("bills", traced());
    let ids = test.send(queue, &[("dead", 0), ("gone", 0), ("ready", 0), ("late", 9_000)]);
    let deliveries = test.receive(queue, 2, 60_000);
    deliveries.iter().for_each(|delivery| drop(test.release_failed(queue, delivery.receipt, 0)));
    test.tick();
    let gone = test.receive(dead, 2, 60_000)[1];
    test.ack(dead, &[gone.receipt]);
    let unknown = MessageId(ids[3].0 + 1);
    // Message, and whether the dead-letter queue is involved.
    for (id, involves_dead) in
        [(ids[0], true), (ids[1], true), (ids[2], false), (ids[3], false), (unknown, false)]
    {
        let lookup = test.machine().find_message(&test.store, id).expect("rows can be read");
        let events =
            test.machine().message_trace(&test.store, id).expect("rows can be read").events;
        let involves_queue = |queue| lookup.involves(test.machine(), SHARD, queue, id, &events);
        assert_eq!(
            (involves_queue(queue), involves_queue(dead), involves_queue(other)),
            (true, involves_dead, false),
            "{id:?}"
        );
    }
}

fn with_header(body: &'static str, value: &str) -> NewMessage {
    NewMessage {
        headers: vec![Header { name: "k".to_owned(), value: value.to_owned() }],
        ..message(body, 0)
    }
}

fn search(
    test: &TestShard,
    queue: QueueId,
    state: PeekState,
    filter: &SearchFilter,
) -> Vec<String> {
    let (mut after, mut bodies) = (None, Vec::new());
    loop {
        let page = test
            .machine()
            .search(&test.store, queue, SearchQuery { state, filter }, after, 2)
            .expect("rows can be read");
        bodies.extend(page.messages.iter().map(|peeked| test.body(peeked.message.id)));
        after = page.next;
        if after.is_none() {
            return bodies;
        }
    }
}

#[test]
fn search_applies_the_whole_filter() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.run(&Command::Send {
        queue,
        messages: vec![with_header("red apple", "1"), with_header("green apple", "2")],
    });
    test.advance_ms(1_000);
    let ids = test.send(queue, &[("red rose", 0), ("late apple", 9_000), ("later apple", 10_000)]);
    let delivery = test.receive(queue, 1, 1_000)[0];
    test.release_failed(queue, delivery.receipt, 0);
    let any = SearchFilter::default;
    let table: [(PeekState, SearchFilter, &[&str]); 9] = [
        (PeekState::Visible, any(), &["red apple", "green apple", "red rose"]),
        (PeekState::Visible, SearchFilter { id: Some(ids[0]), ..any() }, &["red rose"]),
        (
            PeekState::Visible,
            SearchFilter { header: Some(Header { name: "k".into(), value: "2".into() }), ..any() },
            &["green apple"],
        ),
        (
            PeekState::Visible,
            SearchFilter { sent_from: Some(START.plus(1)), ..any() },
            &["red rose"],
        ),
        (
            PeekState::Visible,
            SearchFilter { sent_before: Some(START.plus(1_000)), ..any() },
            &["red apple", "green apple"],
        ),
        (PeekState::Visible, SearchFilter { min_failed: 1, ..any() }, &["red apple"]),
        (
            PeekState::Visible,
            SearchFilter { body_contains: Some(Bytes::from_static(b"red")), ..any() },
            &["red apple", "red rose"],
        ),
        (PeekState::Visible, SearchFilter { origin: Some("orders".into()), ..any() }, &[]),
        (
            PeekState::Delayed,
            SearchFilter { body_contains: Some(Bytes::from_static(b"apple")), ..any() },
            &["late apple", "later apple"],
        ),
    ];
    for (state, filter, expected) in table {
        assert_eq!(search(&test, queue, state, &filter), expected, "{filter:?}");
    }
}

#[test]
fn search_pages_through_every_state() {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes::default());
    let queue = test.create(
        "orders",
        Attributes { rewind_s: 60, ..with_dead_letter_queue("dead", DeadLetterCount::Failed, 1) },
    );
    for body in ["done 1", "done 2", "done 3", "held 1", "held 2", "held 3", "parked", "dead"] {
        test.send(queue, &[(body, 0)]);
    }
    test.send(queue, &[("late", 9_000)]);
    let deliveries = test.receive(queue, 8, 60_000);
    let receipts: Vec<_> = deliveries[..3].iter().map(|delivery| delivery.receipt).collect();
    test.ack(queue, &receipts);
    test.release(queue, deliveries[6].receipt, 5_000);
    test.release_failed(queue, deliveries[7].receipt, 0);
    test.tick();
    let no_filter = SearchFilter::default();
    assert_eq!(
        search(&test, queue, PeekState::Rewindable, &no_filter),
        ["done 1", "done 2", "done 3"]
    );
    assert_eq!(search(&test, queue, PeekState::Leased, &no_filter), ["held 1", "held 2", "held 3"]);
    assert_eq!(search(&test, queue, PeekState::Delayed, &no_filter), ["parked", "late"]);
    let from_orders = SearchFilter {
        origin: Some("orders".into()),
        reason: Some(DeadLetterCount::Failed),
        ..no_filter.clone()
    };
    assert_eq!(search(&test, dead, PeekState::Visible, &from_orders), ["dead"]);
    assert_eq!(search(&test, QueueId(99), PeekState::Visible, &no_filter), Vec::<String>::new());
}

#[test]
fn one_search_reads_a_limited_number_of_messages() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for _ in 0..=MAX_SEARCH_ROWS / 100 {
        test.run_without_reload(&Command::Send { queue, messages: vec![message("x", 0); 100] });
    }
    let rare = SearchFilter { min_failed: 1, ..SearchFilter::default() };
    let search_page = |after| {
        let found = test.machine().search(
            &test.store,
            queue,
            SearchQuery { state: PeekState::Visible, filter: &rare },
            after,
            9,
        );
        found.expect("rows can be read")
    };
    let first = search_page(None);
    assert_eq!(
        (first.messages.len(), first.next),
        (0, Some(SearchCursor::Position(MAX_SEARCH_ROWS as u64)))
    );
    assert_eq!(search_page(first.next).next, None);
}

#[test]
fn oldest_unconsumed_message_can_be_leased() {
    let (mut test, queue) =
        TestShard::with_queue(Attributes { rewind_s: 60, ..Attributes::default() });
    let oldest = |test: &TestShard| {
        test.machine().oldest_unconsumed(&test.store, queue).expect("rows can be read")
    };
    assert_eq!(oldest(&test), None);
    for _ in 0..3 {
        test.send(queue, &[("a", 0)]);
        test.advance_ms(1_000);
    }
    let deliveries = test.receive(queue, 2, 60_000);
    assert_eq!(oldest(&test), Some(START));
    test.ack(queue, &[deliveries[0].receipt]);
    assert_eq!(oldest(&test), Some(START.plus(1_000)));
    test.ack(queue, &[deliveries[1].receipt]);
    assert_eq!(oldest(&test), Some(START.plus(2_000)));
}

#[test]
fn two_arrivals_in_one_millisecond_are_traced_in_order() {
    let traced = || Attributes { trace: true, ..Attributes::default() };
    let (mut test, last) = TestShard::with_queue(traced());
    let dead = test.create("dead", traced());
    let untraced = test.create("first", with_dead_letter_queue("dead", DeadLetterCount::Failed, 1));
    let id = test.send(untraced, &[("a", 0)])[0];
    let receipt = test.receive(untraced, 1, 1_000)[0].receipt;
    test.release_failed(untraced, receipt, 0);
    test.tick();
    let options = RedriveOptions { to: Some(address("orders")), ..RedriveOptions::default() };
    test.run_topic(TopicCommand::Redrive { queue: dead, options });
    test.tick();
    let trace = test.machine().message_trace(&test.store, id).expect("rows can be read");
    let queues: Vec<_> = trace.events.iter().map(|event| event.queue).collect();
    assert_eq!(queues, [dead, dead, last]);
}

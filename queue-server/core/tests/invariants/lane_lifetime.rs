//! How lanes interact with half messages, rewinds, purges, redrives and deduplication. A *lane* is
//! the ordered list of the messages with the same priority, tenant and message group. It exists as
//! long as a message needs it.

use tercet_queue_core::limits::MAX_BATCH;
use tercet_queue_core::{
    Attributes, BlockedReason, Command, DeadLetterCount, EventKind, MessageId, NewMessage,
    PeekState, QueueId, RedriveFilter, RedriveOptions, RedriveState, Refusal, Reply, SearchFilter,
    SearchQuery, SettleAction, TopicCommand, TransactionPolicy,
};

use crate::test_shard::{TestShard, in_lane, message, with_dead_letter_queue};
use crate::topics::address;

/// The priority, the tenant and the message group of a lane.
type LaneKey = (u8, &'static str, &'static str);
/// A description of how half messages end, and the function that ends them that way.
type Ending = (&'static str, fn(&mut TestShard, QueueId, &[MessageId]));

/// Receives and acks all messages one by one.
fn consume(test: &mut TestShard, queue: QueueId) -> Vec<String> {
    let mut bodies = Vec::new();
    while let Some(delivery) = test.receive(queue, 1, 60_000).pop() {
        bodies.push(test.body(delivery.id));
        test.ack(queue, &[delivery.receipt]);
    }
    bodies
}

fn lanes(test: &TestShard, queue: QueueId) -> u64 {
    test.status(queue).memory.lanes
}

fn transactional_queue(attributes: Attributes) -> (TestShard, QueueId) {
    let transaction = Some(TransactionPolicy { first_check_s: 5, max_checks: 1 });
    TestShard::with_queue(Attributes { transaction, ..attributes })
}

fn half(body: &'static str, lane_key: LaneKey) -> NewMessage {
    NewMessage { is_half: true, ..in_lane(body, lane_key) }
}

fn decide(test: &mut TestShard, queue: QueueId, ids: &[MessageId], is_commit: bool) {
    let reply = test.run(&Command::Confirm { queue, ids: ids.to_vec(), is_commit });
    assert_eq!(reply, Reply::Settled { results: vec![None; ids.len()] });
}

fn rewind_all(test: &mut TestShard, queue: QueueId) -> u64 {
    let to = tercet_machine::TimestampMs(0);
    let positions = test
        .machine()
        .rewind_positions(&test.store, queue, to, None)
        .expect("rows can be read")
        .positions;
    let reply = test.run(&Command::Rewind { queue, to, positions });
    let Reply::Rewound { messages } = reply else { panic!("unexpected reply {reply:?}") };
    messages
}

#[test]
fn committed_message_is_ordered_by_its_commit() {
    let (mut test, queue) = transactional_queue(Attributes::default());
    let ids = test
        .send_messages(queue, vec![half("half", (9, "a", "g")), in_lane("first", (9, "a", "g"))]);
    test.send_messages(queue, vec![in_lane("plain", (4, "", ""))]);
    assert_eq!(test.receive_bodies(queue, 1, 60_000), ["first"]);
    decide(&mut test, queue, &ids[..1], true);
    assert_eq!(
        test.receive_bodies(queue, 9, 60_000),
        ["plain"],
        "the message group is blocked by a lease"
    );
    test.advance_ms(60_000);
    test.tick();
    assert_eq!(consume(&mut test, queue), ["first", "half", "plain"]);
    assert_eq!(lanes(&test, queue), 0);
}

#[test]
fn half_message_keeps_its_lane_until_it_is_decided() {
    let ends: [Ending; 3] = [
        ("rolled back", |test, queue, ids| decide(test, queue, ids, false)),
        ("committed", |test, queue, ids| {
            decide(test, queue, ids, true);
            assert_eq!(consume(test, queue).len(), 2);
        }),
        ("purged", |test, queue, _| {
            test.run(&Command::Purge { queue });
        }),
    ];
    for (what, end) in ends {
        let (mut test, queue) =
            transactional_queue(Attributes { retention_s: 60, ..Attributes::default() });
        let ids = test.send_messages(queue, vec![half("a", (4, "", "g")), half("b", (0, "t", ""))]);
        test.send_messages(queue, vec![in_lane("x", (4, "", "g"))]);
        assert_eq!(consume(&mut test, queue), ["x"]);
        assert_eq!(lanes(&test, queue), 2, "{what}: each half message keeps its lane");
        end(&mut test, queue, &ids);
        assert_eq!(lanes(&test, queue), 0, "{what}");
        test.send_messages(queue, vec![in_lane("after", (4, "", "g"))]);
        assert_eq!(
            consume(&mut test, queue),
            ["after"],
            "{what}: the message group can be used again"
        );
    }
}

#[test]
fn rewound_message_group_keeps_its_order() {
    let (mut test, queue) =
        TestShard::with_queue(Attributes { rewind_s: 60, ..Attributes::default() });
    let sent: Vec<_> =
        ["1", "2", "3", "4"].iter().map(|body| in_lane(body, (4, "", "g"))).collect();
    test.send_messages(
        queue,
        [sent, vec![in_lane("urgent", (9, "", "")), in_lane("tenant", (4, "t", ""))]].concat(),
    );
    let (first, second) = (test.receive(queue, 1, 60_000), test.receive(queue, 9, 60_000));
    assert_eq!((first.len(), second.len()), (1, 2), "one of the message group, all others");
    test.ack(queue, &[first[0].receipt, second[0].receipt, second[1].receipt]);
    let third = loop {
        let delivery = test.receive(queue, 1, 60_000).pop().expect("the message group continues");
        if test.body(delivery.id) == "3" {
            break delivery;
        }
        test.ack(queue, &[delivery.receipt]);
    };
    assert_eq!(lanes(&test, queue), 3, "a retained message keeps its lane");
    let retained = test.status(queue).counts.rewindable;
    assert_eq!((retained, rewind_all(&mut test, queue)), (4, 4));
    // 3 is leased, so no other message of its message group can be received.
    assert_eq!(consume(&mut test, queue), ["urgent", "tenant"]);
    test.release(queue, third.receipt, 0);
    assert_eq!(consume(&mut test, queue), ["1", "2", "3", "4"]);
    test.advance_ms(60_000);
    test.tick();
    assert_eq!((lanes(&test, queue), test.status(queue).counts.rewindable), (0, 0));
}

#[test]
fn purge_removes_lanes_without_messages() {
    let (mut test, queue) =
        transactional_queue(Attributes { rewind_s: 60, ..Attributes::default() });
    test.send_messages(
        queue,
        vec![
            in_lane("done", (9, "", "d")),
            half("half", (4, "", "h")),
            in_lane("seen", (4, "", "v")),
        ],
    );
    assert_eq!(test.receive_bodies(queue, 1, 1_000), ["done"]);
    test.advance_ms(1_000);
    test.tick();
    let receipt = test.receive(queue, 1, 60_000)[0].receipt;
    test.ack(queue, &[receipt]);
    assert_eq!(test.run(&Command::Purge { queue }), Reply::Purged { messages: 2 });
    assert_eq!(lanes(&test, queue), 2, "dropped messages keep their lane until they are erased");
    test.tick();
    assert_eq!((lanes(&test, queue), rewind_all(&mut test, queue)), (0, 0));
}

#[test]
fn rolled_back_message_still_counts_for_deduplication() {
    let (mut test, queue) =
        transactional_queue(Attributes { dedup_window_s: 10, ..Attributes::default() });
    let transaction = || vec![NewMessage { dedup_id: "once".to_owned(), ..half("a", (4, "", "")) }];
    let ids = test.send_messages(queue, transaction());
    decide(&mut test, queue, &ids, false);
    let again = test.run(&Command::Send { queue, messages: transaction() });
    assert_eq!(
        again,
        Reply::Sent {
            ids: ids.clone(),
            first_seq: 0,
            duplicates: vec![0],
            sequences: vec![],
            sent: vec![test.now]
        }
    );
    assert_eq!(test.status(queue).counts.half, 0, "a rolled back message does not return");
    let reply = test.run(&Command::Confirm { queue, ids: ids.clone(), is_commit: true });
    assert_eq!(reply, Reply::Settled { results: vec![Some(Refusal::AlreadyRolledBack)] });
    test.advance_ms(10_000);
    assert_ne!(test.send_messages(queue, transaction()), ids);
}

#[test]
fn redrive_covers_all_lanes_and_keeps_their_order() {
    let mut test = TestShard::new();
    let (dead, orders) =
        (test.create("dead", Attributes::default()), test.create("orders", Attributes::default()));
    let group: Vec<_> = ["1", "2", "3"].iter().map(|body| in_lane(body, (4, "t", "g"))).collect();
    test.send_messages(
        dead,
        [vec![in_lane("low", (0, "", "")), in_lane("high", (9, "", ""))], group].concat(),
    );
    let options = RedriveOptions {
        to: Some(address("orders")),
        filter: RedriveFilter::default(),
        max_messages: None,
        rate: None,
        ..RedriveOptions::default()
    };
    assert_eq!(test.run_topic(TopicCommand::Redrive { queue: dead, options }), Reply::Done);
    test.tick();
    let job = test.machine().redrives_of(dead).next().expect("a redrive exists");
    assert_eq!((job.state, job.scanned, job.matched, job.moved), (RedriveState::Done, 5, 5, 5));
    assert_eq!((lanes(&test, dead), lanes(&test, orders)), (0, 3));
    assert_eq!(consume(&mut test, orders), ["high", "1", "2", "3", "low"]);
}

#[test]
fn dead_letter_waits_for_a_free_lane() {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes::default());
    let queue = test.create("orders", with_dead_letter_queue("dead", DeadLetterCount::Failed, 1));
    // The dead-letter queue gets 200 of these lanes, also while the blocked message keeps one.
    test.set_lane_limit(401);
    let groups: Vec<String> = (0..200).map(|number| format!("g{number}")).collect();
    for groups in groups.chunks(MAX_BATCH) {
        let in_group = |group: &String| NewMessage { group: group.clone(), ..message("x", 0) };
        let messages = groups.iter().map(in_group).collect();
        test.run_without_reload(&Command::Send { queue: dead, messages });
    }
    let messages = vec![
        in_lane("new", (4, "", "new")),
        in_lane("known", (4, "", "g7")),
        in_lane("plain", (4, "", "")),
    ];
    test.run_without_reload(&Command::Send { queue, messages });
    let fail = |test: &mut TestShard| {
        let reply = test.run_without_reload(&Command::Receive { queue, count: 9, lease_ms: None });
        let Reply::Received { deliveries, .. } = reply else {
            panic!("unexpected reply {reply:?}")
        };
        let receipts = deliveries.iter().map(|delivery| delivery.receipt);
        test.run_without_reload(&Command::settle_each(
            queue,
            receipts,
            SettleAction::Nack { delay_ms: 0, failed: true },
        ));
    };
    let tick = |test: &mut TestShard| {
        while let Some(tick) = tercet_machine::Machine::due(test.machine(), &test.store, test.now)
            .expect("rows can be read")
        {
            test.run_without_reload(&tick);
        }
    };
    fail(&mut test);
    tick(&mut test);
    let status = test.status(queue);
    assert_eq!((status.totals.dead_lettered, status.counts.delayed), (1, 2));
    test.advance_ms(30_000);
    tick(&mut test);
    assert_eq!(
        test.status(queue).dead_letter_blocked,
        Some(BlockedReason::QueueFull),
        "the retry is blocked, too"
    );
    // Ack two messages. One may be in the default lane, which is never removed, but the other frees
    // a lane.
    for _ in 0..2 {
        let reply =
            test.run_without_reload(&Command::Receive { queue: dead, count: 1, lease_ms: None });
        let Reply::Received { deliveries, .. } = reply else {
            panic!("unexpected reply {reply:?}")
        };
        test.run_without_reload(&Command::settle_each(
            dead,
            [deliveries[0].receipt],
            SettleAction::Ack,
        ));
    }
    test.advance_ms(30_000);
    tick(&mut test);
    assert_eq!(
        (test.status(queue).totals.dead_lettered, test.status(queue).dead_letter_blocked),
        (3, None)
    );
    test.check_reload();
}

#[test]
fn search_filters_by_tenant_and_message_group() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let all =
        [("ag", (4, "a", "g")), ("a", (9, "a", "")), ("g", (4, "", "g")), ("plain", (4, "", ""))];
    test.send_messages(
        queue,
        all.iter().map(|(body, lane_key)| in_lane(body, *lane_key)).collect(),
    );
    let search = |tenant: Option<&str>, group: Option<&str>| {
        let filter = SearchFilter {
            tenant: tenant.map(str::to_owned),
            group: group.map(str::to_owned),
            ..SearchFilter::default()
        };
        let found = test.machine().search(
            &test.store,
            queue,
            SearchQuery { state: PeekState::Visible, filter: &filter },
            None,
            9,
        );
        let found = found.expect("rows can be read").messages;
        let mut bodies: Vec<String> =
            found.iter().map(|peeked| test.body(peeked.message.id)).collect();
        bodies.sort();
        bodies
    };
    for (tenant, group, expected) in [
        (None, None, &["a", "ag", "g", "plain"][..]),
        (Some("a"), None, &["a", "ag"]),
        (Some("A"), None, &[]),
        (None, Some("g"), &["ag", "g"]),
        (Some("a"), Some("g"), &["ag"]),
        (Some(""), Some(""), &["plain"]),
    ] {
        assert_eq!(search(tenant, group), expected, "{tenant:?} {group:?}");
    }
}

#[test]
fn duplicate_of_a_moved_message_is_in_its_trace() {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes { trace: true, ..Attributes::default() });
    let attributes = Attributes {
        trace: true,
        dedup_window_s: 60,
        ..with_dead_letter_queue("dead", DeadLetterCount::Failed, 1)
    };
    let queue = test.create("orders", attributes);
    let once = || vec![NewMessage { dedup_id: "once".to_owned(), ..message("a", 0) }];
    let ids = test.send_messages(queue, once());
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    test.release_failed(queue, receipt, 0);
    test.tick();
    test.advance_ms(1_000);
    assert_eq!(test.send_messages(queue, once()), ids);
    test.advance_ms(1_000);
    test.receive(dead, 1, 1_000);
    let events =
        test.machine().message_trace(&test.store, ids[0]).expect("rows can be read").events;
    let kinds: Vec<_> = events.iter().map(|event| event.kind).collect();
    use EventKind as Kind;
    let until_arrival =
        [Kind::Sent, Kind::Received, Kind::Failed, Kind::DeadLettered, Kind::Arrived];
    assert_eq!(kinds, [&until_arrival[..], &[Kind::Duplicate, Kind::Received]].concat());
}

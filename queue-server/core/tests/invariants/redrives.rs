//! Redrives: which messages move, how fast, and what interrupts a redrive. A *redrive* is a job
//! that moves messages out of a queue, normally dead letters back to where they came from.

use bytes::Bytes;
use tercet_machine::Layout as _;
use tercet_queue_core::limits::{MAX_BATCH, MAX_REDRIVE_SCAN, REDRIVE_RETRY_MS};
use tercet_queue_core::{
    Attributes, BlockedReason, Command, DeadLetterCount, DueWork, Header, NewMessage, PeekState,
    QueueAddress, QueueId, RedriveFilter, RedriveJob, RedriveOptions, RedriveState, Refusal, Reply,
    TopicCommand,
};

use crate::migrations::{REMOTE, run_until_idle};
use crate::test_shard::{START, TestShard, message, with_dead_letter_queue};

/// Options that move all messages to the queue `to`, or back to their origin if it is `None`.
fn options_to(to: Option<&str>) -> RedriveOptions {
    let to = to.map(|queue| QueueAddress { shard: None, queue: queue.to_owned() });
    RedriveOptions { to, ..RedriveOptions::default() }
}

fn start_redrive(test: &mut TestShard, queue: QueueId, options: RedriveOptions) {
    assert_eq!(test.run_topic(TopicCommand::Redrive { queue, options }), Reply::Done);
}

fn job(test: &TestShard, queue: QueueId) -> RedriveJob {
    test.machine().redrives_of(queue).next().expect("a redrive exists").clone()
}

/// Two queues and their dead-letter queue, which contains a and b from `orders` and c from `mails`.
fn dead_letter_queue() -> (TestShard, [QueueId; 3]) {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes::default());
    let orders = test.create("orders", with_dead_letter_queue("dead", DeadLetterCount::Failed, 1));
    let mails = test.create("mails", with_dead_letter_queue("dead", DeadLetterCount::Received, 1));
    for (queue, bodies) in [(orders, &["a", "b"][..]), (mails, &["c"])] {
        for body in bodies {
            let headers = vec![Header { name: "is".to_owned(), value: (*body).to_owned() }];
            let body = Bytes::from_static(body.as_bytes());
            test.run(&Command::Send {
                queue,
                messages: vec![NewMessage { body, headers, ..NewMessage::default() }],
            });
            let receipt = test.receive(queue, 1, 1_000)[0].receipt;
            test.release_failed(queue, receipt, 0);
            assert_eq!(test.receive(queue, 1, 1_000), []);
            test.advance_ms(10);
            test.tick();
        }
    }
    assert_eq!(test.counts(dead), (3, 0, 0));
    (test, [dead, orders, mails])
}

fn with_header(is: &str) -> RedriveFilter {
    let header = Some(Header { name: "is".to_owned(), value: is.to_owned() });
    RedriveFilter { header, ..RedriveFilter::default() }
}

fn bodies(test: &mut TestShard, queue: QueueId) -> Vec<String> {
    test.receive_bodies(queue, 128, 60_000)
}

#[test]
fn dead_letters_are_redriven_to_their_source() {
    let (mut test, [dead, orders, mails]) = dead_letter_queue();
    start_redrive(&mut test, dead, options_to(None));
    test.tick();
    let status = job(&test, dead);
    assert_eq!(
        (status.state, status.scanned, status.matched, status.moved),
        (RedriveState::Done, 3, 3, 3)
    );
    let delivery = test.receive(orders, 1, 1_000)[0];
    assert_eq!(
        (delivery.attempts.received, delivery.attempts.failed),
        (1, 0),
        "attempts start again"
    );
    let row = test.machine().message(&test.store, orders, delivery.seq).expect("rows can be read");
    let origin = row.and_then(|row| row.origin).expect("it has an origin");
    assert_eq!((origin.queue, origin.redriven), (orders, 1));
    test.release(orders, delivery.receipt, 0);
    assert_eq!(
        (bodies(&mut test, orders), bodies(&mut test, mails)),
        (vec!["a".into(), "b".into()], vec!["c".into()])
    );
    assert_eq!((test.status(dead).totals.redriven, test.status(orders).totals.arrived), (3, 2));
}

#[test]
fn redrive_moves_messages_that_match_the_whole_filter() {
    let no_filter = RedriveFilter::default();
    let table = [
        (no_filter.clone(), vec!["a", "b", "c"]),
        (
            RedriveFilter {
                header: Some(Header { name: "is".into(), value: "b".into() }),
                ..no_filter.clone()
            },
            vec!["b"],
        ),
        (
            RedriveFilter {
                header: Some(Header { name: "is".into(), value: "x".into() }),
                ..no_filter.clone()
            },
            vec![],
        ),
        (RedriveFilter { sent_before: Some(START.plus(10)), ..no_filter.clone() }, vec!["a"]),
        (RedriveFilter { sent_from: Some(START.plus(10)), ..no_filter.clone() }, vec!["b", "c"]),
        (RedriveFilter { reason: Some(DeadLetterCount::Received), ..no_filter.clone() }, vec!["c"]),
        (RedriveFilter { origin: Some("orders".into()), ..no_filter.clone() }, vec!["a", "b"]),
        (RedriveFilter { min_failed: 1, ..no_filter.clone() }, vec!["a", "b", "c"]),
        (RedriveFilter { min_received: 2, ..no_filter.clone() }, vec![]),
        (
            RedriveFilter {
                origin: Some("orders".into()),
                sent_from: Some(START.plus(10)),
                ..no_filter
            },
            vec!["b"],
        ),
    ];
    for (filter, expected) in table {
        for is_dry_run in [true, false] {
            let (mut test, [dead, _, _]) = dead_letter_queue();
            let target = test.create("target", Attributes::default());
            start_redrive(
                &mut test,
                dead,
                RedriveOptions { filter: filter.clone(), is_dry_run, ..options_to(Some("target")) },
            );
            test.tick();
            let status = job(&test, dead);
            let moved = if is_dry_run { 0 } else { expected.len() as u64 };
            assert_eq!(
                (status.state, status.scanned, status.matched, status.moved),
                (RedriveState::Done, 3, expected.len() as u64, moved)
            );
            assert_eq!(
                bodies(&mut test, target),
                if is_dry_run { vec![] } else { expected.clone() },
                "{filter:?}"
            );
            assert_eq!(test.counts(dead).0, 3 - moved);
        }
    }
}

#[test]
fn message_without_an_origin_is_not_redriven() {
    let (mut test, [dead, _, _]) = dead_letter_queue();
    test.send(dead, &[("own", 0)]);
    start_redrive(&mut test, dead, options_to(None));
    test.tick();
    let status = job(&test, dead);
    assert_eq!((status.scanned, status.matched, status.moved), (4, 3, 3));
    let remaining = bodies(&mut test, dead);
    assert_eq!(remaining, ["own"]);
}

#[test]
fn any_queue_can_be_redriven_to_another() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let other = test.create("other", Attributes::default());
    test.send(queue, &[("a", 0), ("leased", 0), ("delayed", 5_000)]);
    test.receive(queue, 1, 1_000);
    test.advance_ms(1_000);
    test.tick();
    test.receive(queue, 1, 60_000);
    test.send(queue, &[("late", 0)]);
    start_redrive(&mut test, queue, options_to(Some("other")));
    test.tick();
    let peeked = test.peek(other, PeekState::Visible);
    let origin = peeked[0].message.origin.clone().expect("a redriven message has an origin");
    assert_eq!(
        (origin.queue, origin.name.as_str(), origin.reason, origin.redriven),
        (queue, "orders", None, 1)
    );
    assert_eq!(bodies(&mut test, other), ["leased", "late"], "only visible messages are taken");
    assert_eq!(test.counts(queue), (0, 1, 1));
}

#[test]
fn redrive_keeps_its_rate_regardless_of_tick_timing() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let other = test.create("other", Attributes::default());
    test.run(&Command::Send { queue, messages: vec![message("x", 0); 100] });
    start_redrive(&mut test, queue, RedriveOptions { rate: Some(10), ..options_to(Some("other")) });
    let mut moved_counts = Vec::new();
    for _ in 0..40 {
        test.tick();
        moved_counts.push(test.counts(other).0);
        test.advance_ms(250);
        // A new leader has only the rows.
        test.insert_rows([]);
    }
    assert!(
        moved_counts.iter().zip(0..).all(|(moved, quarter)| *moved <= 10 + 10 * quarter / 4),
        "{moved_counts:?}"
    );
    assert_eq!(job(&test, queue).state, RedriveState::Done);
}

#[test]
fn redrive_ends_at_its_limit_and_skips_later_messages() {
    let (mut test, [dead, orders, _]) = dead_letter_queue();
    start_redrive(&mut test, dead, RedriveOptions { max_messages: Some(1), ..options_to(None) });
    test.tick();
    assert_eq!((job(&test, dead).state, job(&test, dead).moved), (RedriveState::Done, 1));
    start_redrive(&mut test, dead, RedriveOptions { rate: Some(1), ..options_to(None) });
    for _ in 0..10 {
        test.advance_ms(1_000);
        test.tick();
        if let Some(delivery) = test.receive(orders, 1, 1_000).pop() {
            test.release_failed(orders, delivery.receipt, 0);
        }
        test.tick();
    }
    let status = job(&test, dead);
    assert_eq!(
        (status.state, status.moved),
        (RedriveState::Done, 2),
        "a new dead letter is not redriven again"
    );
    assert_eq!(test.counts(dead), (2, 0, 0));
}

#[test]
fn redrives_of_a_message_are_counted() {
    let (mut test, [dead, orders, _]) = dead_letter_queue();
    for _ in 0..2 {
        start_redrive(
            &mut test,
            dead,
            RedriveOptions { max_messages: Some(1), ..options_to(None) },
        );
        test.tick();
        let delivery = test.receive(orders, 1, 1_000)[0];
        test.release_failed(orders, delivery.receipt, 0);
        test.advance_ms(1);
        test.tick();
    }
    let peeked = test.peek(dead, PeekState::Visible);
    let redrive_counts: Vec<u32> = peeked
        .iter()
        .filter_map(|peeked| peeked.message.origin.as_ref())
        .map(|origin| origin.redriven)
        .collect();
    assert_eq!(redrive_counts, [0, 1, 1], "two of the three were redriven twice");
    start_redrive(&mut test, dead, RedriveOptions { filter: with_header("a"), ..options_to(None) });
    test.tick();
    let delivery = test.receive(orders, 1, 1_000)[0];
    let row = test.machine().message(&test.store, orders, delivery.seq).expect("rows can be read");
    assert_eq!(row.and_then(|row| row.origin).map(|origin| origin.redriven), Some(2));
}

#[test]
fn stopped_redrive_moves_nothing_and_another_can_start() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.create("other", Attributes::default());
    test.run(&Command::Send { queue, messages: vec![message("x", 0); 10] });
    start_redrive(&mut test, queue, RedriveOptions { rate: Some(4), ..options_to(Some("other")) });
    let tick = tercet_machine::Machine::due(test.machine(), &test.store, test.now)
        .expect("rows can be read")
        .expect("it is due");
    test.run(&tick);
    let late = tercet_machine::Machine::due(test.machine(), &test.store, test.now.plus(1_000));
    let late = late.expect("rows can be read").expect("it is due again");
    assert_eq!(test.run_topic(TopicCommand::StopRedrive { queue, id: String::new() }), Reply::Done);
    test.advance_ms(1_000);
    assert_eq!(test.run(&late), Reply::Ticked { applied: 0, readied: vec![] });
    assert_eq!((job(&test, queue).state, job(&test, queue).moved), (RedriveState::Stopped, 4));
    start_redrive(&mut test, queue, options_to(Some("other")));
    test.tick();
    assert_eq!(job(&test, queue).moved, 6);
}

#[test]
fn missing_or_full_source_blocks_only_its_own_messages() {
    for is_full in [true, false] {
        let (mut test, [dead, orders, mails]) = dead_letter_queue();
        if is_full {
            let changes =
                tercet_queue_core::AttributeChanges { max_messages: Some(1), ..Default::default() };
            test.run(&Command::SetQueueAttributes { name: "orders".into(), changes });
            test.send(orders, &[("old", 0)]);
        } else {
            test.run(&Command::DeleteQueue { name: "orders".into() });
        }
        start_redrive(&mut test, dead, options_to(None));
        test.tick();
        let status = job(&test, dead);
        let blocked = if is_full { BlockedReason::QueueFull } else { BlockedReason::QueueMissing };
        assert_eq!(
            (
                status.state,
                status.blocked,
                status.blocked_messages,
                status.scanned,
                status.matched,
                status.moved
            ),
            (RedriveState::Running, Some(blocked), 2, 1, 1, 1),
            "the message of `mails` has moved, the two of `orders` are blocked"
        );
        assert_eq!(test.counts(mails).0, 1);
        test.advance_ms(REDRIVE_RETRY_MS - 1);
        assert_eq!(test.tick(), 0);
        if is_full {
            let changes =
                tercet_queue_core::AttributeChanges { max_messages: Some(9), ..Default::default() };
            test.run(&Command::SetQueueAttributes { name: "orders".into(), changes });
        } else {
            test.create("orders", Attributes::default());
        }
        test.advance_ms(1);
        test.tick();
        let status = job(&test, dead);
        assert_eq!(
            (
                status.state,
                status.blocked,
                status.blocked_messages,
                status.scanned,
                status.matched,
                status.moved
            ),
            (RedriveState::Done, None, 0, 3, 3, 3)
        );
        let orders = test.machine().queue_id("orders").expect("it exists");
        assert_eq!(
            test.counts(orders).0,
            if is_full { 3 } else { 2 },
            "the recreated queue receives the messages of the old one"
        );
    }
}

#[test]
fn full_target_blocks_the_redrive() {
    let (mut test, [dead, ..]) = dead_letter_queue();
    let other = test.create("other", Attributes { max_messages: 1, ..Attributes::default() });
    start_redrive(&mut test, dead, options_to(Some("other")));
    test.tick();
    let status = job(&test, dead);
    assert_eq!(
        (status.state, status.blocked, status.scanned, status.moved),
        (RedriveState::Running, Some(BlockedReason::QueueFull), 1, 1)
    );
    let first = test.receive(other, 1, 60_000)[0];
    assert_eq!(test.ack(other, &[first.receipt]), [None]);
    test.advance_ms(REDRIVE_RETRY_MS);
    test.tick();
    assert_eq!(
        (job(&test, dead).moved, test.receive_bodies(other, 1, 60_000)),
        (2, vec!["b".to_owned()]),
        "the order is kept"
    );
}

#[test]
fn long_queue_is_redriven_in_steps() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.create("other", Attributes::default());
    let sends = MAX_REDRIVE_SCAN.div_ceil(MAX_BATCH) + 1;
    for _ in 0..sends {
        test.run_without_reload(&Command::Send {
            queue,
            messages: vec![message("x", 0); MAX_BATCH],
        });
    }
    let filter = RedriveFilter { min_received: 1, ..RedriveFilter::default() };
    start_redrive(&mut test, queue, RedriveOptions { filter, ..options_to(Some("other")) });
    assert_eq!(test.tick(), 2);
    let status = job(&test, queue);
    assert_eq!(
        (status.state, status.scanned, status.matched),
        (RedriveState::Done, (sends * MAX_BATCH) as u64, 0)
    );
    start_redrive(&mut test, queue, options_to(Some("other")));
    test.tick();
    assert_eq!(job(&test, queue).moved, (sends * MAX_BATCH) as u64);
}

#[test]
fn redrive_is_deleted_with_its_queue() {
    let (mut test, [dead, _, _]) = dead_letter_queue();
    start_redrive(&mut test, dead, options_to(None));
    test.run(&Command::DeleteQueue { name: "dead".into() });
    test.tick();
    assert_eq!((test.machine().redrives_of(dead).next(), test.machine().next_due()), (None, None));
}

#[test]
fn redrive_checks_the_filter_again() {
    let (mut test, [dead, _, _]) = dead_letter_queue();
    let filter = RedriveFilter { origin: Some("nobody".into()), ..RedriveFilter::default() };
    start_redrive(&mut test, dead, RedriveOptions { filter, ..options_to(None) });
    let tick = tercet_machine::Machine::due(test.machine(), &test.store, test.now)
        .expect("rows can be read");
    let Some(Command::Tick { mut items }) = tick else { panic!("the job is due") };
    let Some(DueWork::Redrive { batch, .. }) = items.first_mut() else {
        panic!("the job is due: {items:?}")
    };
    batch.candidates =
        (1..4).map(|seq| tercet_queue_core::RedriveCandidate { seq, body: None }).collect();
    let command = Command::Tick { items };
    assert_eq!(Command::from_bytes(&command.to_bytes()).as_ref(), Ok(&command));
    test.run(&command);
    assert_eq!((job(&test, dead).moved, test.counts(dead)), (0, (3, 0, 0)));
}

#[test]
fn queue_remembers_ten_redrives_by_their_ids() {
    let (mut test, [dead, ..]) = dead_letter_queue();
    let named =
        |id: &str| RedriveOptions { id: id.to_owned(), is_dry_run: true, ..options_to(None) };
    let stop = |id: &str| TopicCommand::StopRedrive { queue: dead, id: id.to_owned() };
    let too_long = TopicCommand::Redrive { queue: dead, options: named(&"i".repeat(129)) };
    assert_eq!(test.run_topic(too_long), Reply::Refused(Refusal::RedriveIdOutOfRange));
    for id in 0..12 {
        start_redrive(&mut test, dead, named(&id.to_string()));
        start_redrive(&mut test, dead, named(&id.to_string()));
        assert_eq!(test.run_topic(stop("other")), Reply::Refused(Refusal::RedriveMissing));
        assert_eq!(test.run_topic(stop(&id.to_string())), Reply::Done);
    }
    start_redrive(&mut test, dead, named("2"));
    let jobs = test.machine().redrives_of(dead);
    let jobs: Vec<_> = jobs
        .map(|status| (status.options.id.clone(), status.state, status.visible_at_start))
        .collect();
    let expected = (2..12).rev().map(|id: u32| (id.to_string(), RedriveState::Stopped, 3));
    assert_eq!(jobs, expected.collect::<Vec<_>>());
    test.run(&Command::DeleteQueue { name: "dead".into() });
    assert_eq!(test.machine().redrives_of(dead).count(), 0);
}

#[test]
fn redrive_fails_if_its_target_is_missing_and_it_must_not_wait() {
    let remote = QueueAddress { shard: Some(REMOTE), queue: "orders".to_owned() };
    for to in [None, options_to(Some("orders")).to, Some(remote)] {
        let (mut test, [dead, ..]) = dead_letter_queue();
        let options = RedriveOptions { to, fail_if_target_missing: true, ..options_to(None) };
        start_redrive(&mut test, dead, options);
        test.run(&Command::DeleteQueue { name: "orders".into() });
        run_until_idle(&mut test, &mut TestShard::with_id(REMOTE));
        let status = job(&test, dead);
        let expected = (RedriveState::Failed, Some(BlockedReason::QueueMissing), 3);
        assert_eq!(
            (status.state, status.blocked, status.moved + test.counts(dead).0),
            expected,
            "{status:?}"
        );
    }
}

#[test]
fn origin_in_the_filter_is_limited() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for (bytes, expected) in [(338, Reply::Refused(Refusal::FilterUnusable)), (337, Reply::Done)] {
        let filter = RedriveFilter { origin: Some("a".repeat(bytes)), ..RedriveFilter::default() };
        let options = RedriveOptions { filter, ..RedriveOptions::default() };
        assert_eq!(test.run_topic(TopicCommand::Redrive { queue, options }), expected);
    }
}

/// A queue with `count` messages each of acme and of globex. The first one of acme is in backoff.
fn queue_of_two_tenants(count: usize, are_groups: bool) -> (TestShard, QueueId) {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for name in ["acme", "globex"] {
        let message = match are_groups {
            true => NewMessage { group: name.to_owned(), ..message("job", 0) },
            false => NewMessage { tenant: name.to_owned(), ..message("job", 0) },
        };
        test.run(&Command::Send { queue, messages: vec![message; count] });
        if name == "acme" {
            let receipt = test.receive(queue, 1, 1_000)[0].receipt;
            test.release_failed(queue, receipt, 60_000);
        }
    }
    (test, queue)
}

#[test]
fn all_messages_of_a_tenant_are_moved_or_deleted_also_those_in_backoff() {
    let of_tenant = RedriveFilter { tenant: Some("acme".into()), ..RedriveFilter::default() };
    let of_group = RedriveFilter { group: Some("acme".into()), ..RedriveFilter::default() };
    for (filter, are_groups) in [(&of_tenant, false), (&of_tenant, true), (&of_group, true)] {
        for (deletes, is_dry_run) in [(false, false), (true, false), (true, true)] {
            let (mut test, queue) = queue_of_two_tenants(100, are_groups);
            let aside = test.create("aside", Attributes::default());
            let options = RedriveOptions {
                filter: filter.clone(),
                deletes,
                is_dry_run,
                ..options_to((!deletes).then_some("aside"))
            };
            start_redrive(&mut test, queue, options);
            for _ in 0..3 {
                test.tick();
            }
            let RedriveJob { state, scanned, matched, moved, .. } = job(&test, queue);
            let expected = if is_dry_run { 0 } else { 100 };
            assert_eq!((state, scanned, matched, moved), (RedriveState::Done, 200, 100, expected));
            assert_eq!(test.counts(queue), if is_dry_run { (199, 0, 1) } else { (100, 0, 0) });
            assert_eq!(test.counts(aside).0, if deletes { 0 } else { 100 });
            assert_eq!(test.status(queue).totals.deleted, if deletes { expected } else { 0 });
        }
    }
}

#[test]
fn a_redrive_cannot_both_move_and_delete_nor_store_a_long_name() {
    let long = Some("a".repeat(1_000));
    let with = |filter| RedriveOptions { filter, ..options_to(None) };
    for options in [
        RedriveOptions { deletes: true, ..options_to(Some("orders")) },
        with(RedriveFilter { tenant: long.clone(), ..RedriveFilter::default() }),
        with(RedriveFilter { group: long, ..RedriveFilter::default() }),
    ] {
        let (mut test, [queue, ..]) = dead_letter_queue();
        let reply = test.run_topic(TopicCommand::Redrive { queue, options });
        assert_eq!(reply, Reply::Refused(Refusal::FilterUnusable));
    }
}

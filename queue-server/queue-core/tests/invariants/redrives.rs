//! Redrives: which messages move, how fast, and what interrupts a redrive.

use bytes::Bytes;
use machine::Layout as _;
use queue_core::limits::{MAX_BATCH, MAX_REDRIVE_SCAN, REDRIVE_RETRY_MS};
use queue_core::{
    Attributes, BlockedReason, Command, DeadLetterCount, DueWork, Header, NewMessage, PeekState,
    QueueAddress, QueueId, RedriveFilter, RedriveJob, RedriveOptions, RedriveState, Refusal, Reply,
    TopicCommand,
};

use crate::migrations::{FAR, settle};
use crate::test_group::{START, TestGroup, message, policy};

fn order(to: Option<&str>) -> RedriveOptions {
    let to = to.map(|queue| QueueAddress { group: None, queue: queue.to_owned() });
    RedriveOptions {
        to,
        filter: RedriveFilter::default(),
        max_messages: None,
        rate: None,
        ..RedriveOptions::default()
    }
}

fn start(test: &mut TestGroup, queue: QueueId, order: RedriveOptions) {
    assert_eq!(test.topic(TopicCommand::Redrive { queue, options: order }), Reply::Done);
}

fn job(test: &TestGroup, queue: QueueId) -> RedriveJob {
    test.machine().redrive_status(queue).expect("a redrive exists").clone()
}

/// Two queues and their dead-letter queue, which contains a and b from `orders` and c from `mails`.
fn dead_letter_queue() -> (TestGroup, [QueueId; 3]) {
    let mut test = TestGroup::new();
    let dead = test.create("dead", Attributes::default());
    let orders = test.create("orders", policy("dead", DeadLetterCount::Failed, 1));
    let mails = test.create("mails", policy("dead", DeadLetterCount::Received, 1));
    for (queue, bodies) in [(orders, &["a", "b"][..]), (mails, &["c"])] {
        for body in bodies {
            let headers = vec![Header { name: "is".to_owned(), value: (*body).to_owned() }];
            let body = Bytes::from_static(body.as_bytes());
            test.run(&Command::Send {
                queue,
                messages: vec![NewMessage { body, headers, ..NewMessage::default() }],
            });
            let receipt = test.receive(queue, 1, 1_000)[0].receipt;
            test.release(queue, receipt, 0, true);
            test.pass(10);
            test.tick();
        }
    }
    assert_eq!(test.counts(dead), (3, 0, 0));
    (test, [dead, orders, mails])
}

fn only(is: &str) -> RedriveFilter {
    let header = Some(Header { name: "is".to_owned(), value: is.to_owned() });
    RedriveFilter { header, ..RedriveFilter::default() }
}

fn bodies(test: &mut TestGroup, queue: QueueId) -> Vec<String> {
    test.take(queue, 128, 60_000)
}

#[test]
fn dead_letters_are_redriven_to_their_source() {
    let (mut test, [dead, orders, mails]) = dead_letter_queue();
    start(&mut test, dead, order(None));
    test.tick();
    let it = job(&test, dead);
    assert_eq!((it.state, it.scanned, it.matched, it.moved), (RedriveState::Done, 3, 3, 3));
    let delivery = test.receive(orders, 1, 1_000)[0];
    assert_eq!(
        (delivery.attempts.received, delivery.attempts.failed),
        (1, 0),
        "attempts start again"
    );
    let row = test.machine().message(&test.store, orders, delivery.seq).expect("rows can be read");
    let origin = row.and_then(|row| row.origin).expect("it has an origin");
    assert_eq!((origin.queue, origin.redriven), (orders, 1));
    test.release(orders, delivery.receipt, 0, false);
    assert_eq!(
        (bodies(&mut test, orders), bodies(&mut test, mails)),
        (vec!["a".into(), "b".into()], vec!["c".into()])
    );
    assert_eq!((test.status(dead).totals.redriven, test.status(orders).totals.arrived), (3, 2));
}

#[test]
fn redrive_moves_messages_that_match_the_whole_filter() {
    let all = RedriveFilter::default();
    let table = [
        (all.clone(), vec!["a", "b", "c"]),
        (
            RedriveFilter {
                header: Some(Header { name: "is".into(), value: "b".into() }),
                ..all.clone()
            },
            vec!["b"],
        ),
        (
            RedriveFilter {
                header: Some(Header { name: "is".into(), value: "x".into() }),
                ..all.clone()
            },
            vec![],
        ),
        (RedriveFilter { sent_before: Some(START.plus(10)), ..all.clone() }, vec!["a"]),
        (RedriveFilter { sent_from: Some(START.plus(10)), ..all.clone() }, vec!["b", "c"]),
        (RedriveFilter { reason: Some(DeadLetterCount::Received), ..all.clone() }, vec!["c"]),
        (RedriveFilter { origin: Some("orders".into()), ..all.clone() }, vec!["a", "b"]),
        (RedriveFilter { min_failed: 1, ..all.clone() }, vec!["a", "b", "c"]),
        (RedriveFilter { min_received: 2, ..all.clone() }, vec![]),
        (
            RedriveFilter { origin: Some("orders".into()), sent_from: Some(START.plus(10)), ..all },
            vec!["b"],
        ),
    ];
    for (filter, expected) in table {
        for is_dry_run in [true, false] {
            let (mut test, [dead, _, _]) = dead_letter_queue();
            let target = test.create("target", Attributes::default());
            start(
                &mut test,
                dead,
                RedriveOptions { filter: filter.clone(), is_dry_run, ..order(Some("target")) },
            );
            test.tick();
            let it = job(&test, dead);
            let moved = if is_dry_run { 0 } else { expected.len() as u64 };
            assert_eq!(
                (it.state, it.scanned, it.matched, it.moved),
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
    start(&mut test, dead, order(None));
    test.tick();
    let it = job(&test, dead);
    assert_eq!((it.scanned, it.matched, it.moved), (4, 3, 3));
    let tests = bodies(&mut test, dead);
    assert_eq!(tests, ["own"]);
}

#[test]
fn any_queue_can_be_redriven_to_another() {
    let (mut test, queue) = TestGroup::with_queue(Attributes::default());
    let other = test.create("other", Attributes::default());
    test.send(queue, &[("a", 0), ("leased", 0), ("delayed", 5_000)]);
    test.receive(queue, 1, 1_000);
    test.pass(1_000);
    test.tick();
    test.receive(queue, 1, 60_000);
    test.send(queue, &[("late", 0)]);
    start(&mut test, queue, order(Some("other")));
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
    let (mut test, queue) = TestGroup::with_queue(Attributes::default());
    let other = test.create("other", Attributes::default());
    test.run(&Command::Send { queue, messages: vec![message("x", 0); 100] });
    start(&mut test, queue, RedriveOptions { rate: Some(10), ..order(Some("other")) });
    let mut seen = Vec::new();
    for _ in 0..40 {
        test.tick();
        seen.push(test.counts(other).0);
        test.pass(250);
        // A new leader has only the rows.
        test.insert_rows([]);
    }
    assert!(
        seen.iter().zip(0..).all(|(moved, quarter)| *moved <= 10 + 10 * quarter / 4),
        "{seen:?}"
    );
    assert_eq!(job(&test, queue).state, RedriveState::Done);
}

#[test]
fn redrive_ends_at_its_limit_and_skips_later_messages() {
    let (mut test, [dead, orders, _]) = dead_letter_queue();
    start(&mut test, dead, RedriveOptions { max_messages: Some(1), ..order(None) });
    test.tick();
    assert_eq!((job(&test, dead).state, job(&test, dead).moved), (RedriveState::Done, 1));
    start(&mut test, dead, RedriveOptions { rate: Some(1), ..order(None) });
    for _ in 0..10 {
        test.pass(1_000);
        test.tick();
        if let Some(delivery) = test.receive(orders, 1, 1_000).pop() {
            test.release(orders, delivery.receipt, 0, true);
        }
        test.tick();
    }
    let it = job(&test, dead);
    assert_eq!(
        (it.state, it.moved),
        (RedriveState::Done, 2),
        "a new dead letter is not redriven again"
    );
    assert_eq!(test.counts(dead), (2, 0, 0));
}

#[test]
fn redrives_of_a_message_are_counted() {
    let (mut test, [dead, orders, _]) = dead_letter_queue();
    for _ in 0..2 {
        start(&mut test, dead, RedriveOptions { max_messages: Some(1), ..order(None) });
        test.tick();
        let delivery = test.receive(orders, 1, 1_000)[0];
        test.release(orders, delivery.receipt, 0, true);
        test.pass(1);
        test.tick();
    }
    let peeked = test.peek(dead, PeekState::Visible);
    let traced: Vec<u32> = peeked
        .iter()
        .filter_map(|peeked| peeked.message.origin.as_ref())
        .map(|origin| origin.redriven)
        .collect();
    assert_eq!(traced, [0, 1, 1], "two of the three were redriven twice");
    start(&mut test, dead, RedriveOptions { filter: only("a"), ..order(None) });
    test.tick();
    let delivery = test.receive(orders, 1, 1_000)[0];
    let row = test.machine().message(&test.store, orders, delivery.seq).expect("rows can be read");
    assert_eq!(row.and_then(|row| row.origin).map(|origin| origin.redriven), Some(2));
}

#[test]
fn stopped_redrive_moves_nothing_and_another_can_start() {
    let (mut test, queue) = TestGroup::with_queue(Attributes::default());
    test.create("other", Attributes::default());
    test.run(&Command::Send { queue, messages: vec![message("x", 0); 10] });
    start(&mut test, queue, RedriveOptions { rate: Some(4), ..order(Some("other")) });
    let tick = machine::Machine::due(test.machine(), &test.store, test.now)
        .expect("rows can be read")
        .expect("it is due");
    test.run(&tick);
    let late = machine::Machine::due(test.machine(), &test.store, test.now.plus(1_000));
    let late = late.expect("rows can be read").expect("it is due again");
    assert_eq!(test.topic(TopicCommand::StopRedrive { queue, id: String::new() }), Reply::Done);
    test.pass(1_000);
    assert_eq!(test.run(&late), Reply::Ticked { applied: 0, readied: vec![] });
    assert_eq!((job(&test, queue).state, job(&test, queue).moved), (RedriveState::Stopped, 4));
    start(&mut test, queue, order(Some("other")));
    test.tick();
    assert_eq!(job(&test, queue).moved, 6);
}

#[test]
fn missing_or_full_source_blocks_only_its_own_messages() {
    for is_full in [true, false] {
        let (mut test, [dead, orders, mails]) = dead_letter_queue();
        if is_full {
            let changes =
                queue_core::AttributeChanges { max_messages: Some(1), ..Default::default() };
            test.run(&Command::SetQueueAttributes { name: "orders".into(), changes });
            test.send(orders, &[("old", 0)]);
        } else {
            test.run(&Command::DeleteQueue { name: "orders".into() });
        }
        start(&mut test, dead, order(None));
        test.tick();
        let it = job(&test, dead);
        let blocked = if is_full { BlockedReason::QueueFull } else { BlockedReason::QueueMissing };
        assert_eq!(
            (it.state, it.blocked, it.blocked_messages, it.scanned, it.matched, it.moved),
            (RedriveState::Running, Some(blocked), 2, 1, 1, 1),
            "the message of `mails` has moved, the two of `orders` are blocked"
        );
        assert_eq!(test.counts(mails).0, 1);
        test.pass(REDRIVE_RETRY_MS - 1);
        assert_eq!(test.tick(), 0);
        if is_full {
            let changes =
                queue_core::AttributeChanges { max_messages: Some(9), ..Default::default() };
            test.run(&Command::SetQueueAttributes { name: "orders".into(), changes });
        } else {
            test.create("orders", Attributes::default());
        }
        test.pass(1);
        test.tick();
        let it = job(&test, dead);
        assert_eq!(
            (it.state, it.blocked, it.blocked_messages, it.scanned, it.matched, it.moved),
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
    start(&mut test, dead, order(Some("other")));
    test.tick();
    let it = job(&test, dead);
    assert_eq!(
        (it.state, it.blocked, it.scanned, it.moved),
        (RedriveState::Running, Some(BlockedReason::QueueFull), 1, 1)
    );
    let first = test.receive(other, 1, 60_000)[0];
    assert_eq!(test.ack(other, &[first.receipt]), [None]);
    test.pass(REDRIVE_RETRY_MS);
    test.tick();
    assert_eq!(
        (job(&test, dead).moved, test.take(other, 1, 60_000)),
        (2, vec!["b".to_owned()]),
        "in its order"
    );
}

#[test]
fn long_queue_is_redriven_in_steps() {
    let (mut test, queue) = TestGroup::with_queue(Attributes::default());
    test.create("other", Attributes::default());
    let sends = MAX_REDRIVE_SCAN.div_ceil(MAX_BATCH) + 1;
    for _ in 0..sends {
        test.run_fast(&Command::Send { queue, messages: vec![message("x", 0); MAX_BATCH] });
    }
    let filter = RedriveFilter { min_received: 1, ..RedriveFilter::default() };
    start(&mut test, queue, RedriveOptions { filter, ..order(Some("other")) });
    assert_eq!(test.tick(), 2);
    let it = job(&test, queue);
    assert_eq!(
        (it.state, it.scanned, it.matched),
        (RedriveState::Done, (sends * MAX_BATCH) as u64, 0)
    );
    start(&mut test, queue, order(Some("other")));
    test.tick();
    assert_eq!(job(&test, queue).moved, (sends * MAX_BATCH) as u64);
}

#[test]
fn redrive_is_deleted_with_its_queue() {
    let (mut test, [dead, _, _]) = dead_letter_queue();
    start(&mut test, dead, order(None));
    test.run(&Command::DeleteQueue { name: "dead".into() });
    test.tick();
    assert_eq!((test.machine().redrive_status(dead), test.machine().next_due()), (None, None));
}

#[test]
fn redrive_checks_the_filter_again() {
    let (mut test, [dead, _, _]) = dead_letter_queue();
    let filter = RedriveFilter { origin: Some("nobody".into()), ..RedriveFilter::default() };
    start(&mut test, dead, RedriveOptions { filter, ..order(None) });
    let tick =
        machine::Machine::due(test.machine(), &test.store, test.now).expect("rows can be read");
    let Some(Command::Tick { mut items }) = tick else { panic!("the job is due") };
    let Some(DueWork::Redrive { batch, .. }) = items.first_mut() else {
        panic!("the job is due: {items:?}")
    };
    batch.candidates = (1..4).map(|seq| queue_core::RedriveCandidate { seq, body: None }).collect();
    let command = Command::Tick { items };
    assert_eq!(Command::from_bytes(&command.to_bytes()).as_ref(), Ok(&command));
    test.run(&command);
    assert_eq!((job(&test, dead).moved, test.counts(dead)), (0, (3, 0, 0)));
}

#[test]
fn queue_remembers_ten_redrives_by_their_ids() {
    let (mut test, [dead, ..]) = dead_letter_queue();
    let named = |id: &str| RedriveOptions { id: id.to_owned(), is_dry_run: true, ..order(None) };
    let stop = |id: &str| TopicCommand::StopRedrive { queue: dead, id: id.to_owned() };
    let too_long = TopicCommand::Redrive { queue: dead, options: named(&"i".repeat(129)) };
    assert_eq!(test.topic(too_long), Reply::Refused(Refusal::RedriveIdOutOfRange));
    for id in 0..12 {
        start(&mut test, dead, named(&id.to_string()));
        start(&mut test, dead, named(&id.to_string()));
        assert_eq!(test.topic(stop("other")), Reply::Refused(Refusal::RedriveMissing));
        assert_eq!(test.topic(stop(&id.to_string())), Reply::Done);
    }
    start(&mut test, dead, named("2"));
    let jobs = test.machine().redrives_of(dead);
    let jobs: Vec<_> =
        jobs.map(|it| (it.options.id.clone(), it.state, it.visible_at_start)).collect();
    let expected = (2..12).rev().map(|id: u32| (id.to_string(), RedriveState::Stopped, 3));
    assert_eq!(jobs, expected.collect::<Vec<_>>());
    test.run(&Command::DeleteQueue { name: "dead".into() });
    assert_eq!(test.machine().redrives_of(dead).count(), 0);
}

#[test]
fn redrive_fails_if_its_target_is_missing_and_it_must_not_wait() {
    let remote = QueueAddress { group: Some(FAR), queue: "orders".to_owned() };
    for to in [None, order(Some("orders")).to, Some(remote)] {
        let (mut test, [dead, ..]) = dead_letter_queue();
        let options = RedriveOptions { to, fail_if_target_missing: true, ..order(None) };
        start(&mut test, dead, options);
        test.run(&Command::DeleteQueue { name: "orders".into() });
        settle(&mut test, &mut TestGroup::of(FAR));
        let it = job(&test, dead);
        let expected = (RedriveState::Failed, Some(BlockedReason::QueueMissing), 3);
        assert_eq!((it.state, it.blocked, it.moved + test.counts(dead).0), expected, "{it:?}");
    }
}

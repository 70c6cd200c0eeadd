//! What a producer sets for one message: a unique key, a time of delivery, and a priority. All work
//! through topics, too.

use tercet_machine::{SystemCommand, TimestampMs};
use tercet_queue_core::{
    Attributes, Command, DeadLetterCount, MessageAction, MessageId, MigrationPhase, NewMessage,
    PeekState, Publication, QueueId, RedriveOptions, Refusal, Reply, SettleAction,
    SubscriptionAttributes, SubscriptionEndpoint, TopicCommand, TopicId, TransactionPolicy,
    UniqueMode,
};

use crate::message_changes::{change, move_to, remote_address};
use crate::migrations::{
    REMOTE, deliver_outbox, migrate, run_until_idle, run_until_phase, start_migration,
};
use crate::settlements::settle;
use crate::test_shard::{START, TestShard, message, with_dead_letter_queue};
use crate::topics::{publication, publish_command, pushed, subscribe, to_queue, with_topic};

pub(crate) fn with_key(key: &str, message: NewMessage) -> NewMessage {
    NewMessage { unique_key: key.to_owned(), ..message }
}

pub(crate) fn with_mode(unique_mode: UniqueMode, message: NewMessage) -> NewMessage {
    NewMessage { unique_mode, ..with_key("k", message) }
}

/// Sends a message with the key `k`. Returns the message of which it is a duplicate, if any.
fn holder(test: &mut TestShard, queue: QueueId) -> Option<MessageId> {
    match test.run(&Command::Send { queue, messages: vec![with_key("k", message("again", 0))] }) {
        Reply::Sent { ids, duplicates, .. } => (!duplicates.is_empty()).then(|| ids[0]),
        other => panic!("unexpected reply {other:?}"),
    }
}

/// Something that happens to the only message of a queue.
type Fate = fn(&mut TestShard, QueueId, MessageId);

fn ack(test: &mut TestShard, queue: QueueId, _: MessageId) {
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    test.ack(queue, &[receipt]);
}

fn fail(test: &mut TestShard, queue: QueueId, _: MessageId) {
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    test.release_failed(queue, receipt, 0);
    test.tick();
}

#[test]
fn key_until_deleted_is_taken_until_its_message_leaves() {
    let plain = Attributes { retention_s: 60, ..Attributes::default() };
    let rewindable = Attributes { rewind_s: 60, ..plain.clone() };
    let failing = with_dead_letter_queue("dead", DeadLetterCount::Failed, 1);
    let transaction = Some(TransactionPolicy { first_check_s: 600, max_checks: 1 });
    let transactional = Attributes { transaction, ..plain.clone() };
    let (visible, delayed) = (message("x", 0), message("x", 5_000));
    let half = NewMessage { is_half: true, ..message("x", 0) };
    let purge: Fate = |test, queue, _| drop(test.run(&Command::Purge { queue }));
    let delete: Fate = |test, queue, id| drop(change(test, queue, id, &MessageAction::Delete));
    let moved: Fate = |test, queue, id| drop(change(test, queue, id, &move_to("dead")));
    let minute: Fate = |test, _, _| {
        test.advance_ms(60_000);
        test.tick();
    };
    let commit: Fate = |test, queue, id| {
        drop(test.run(&Command::Confirm { queue, ids: vec![id], is_commit: true }));
    };
    let roll_back: Fate = |test, queue, id| {
        drop(test.run(&Command::Confirm { queue, ids: vec![id], is_commit: false }));
    };
    let table: [(&Attributes, &NewMessage, Fate, bool); 18] = [
        (&plain, &visible, |test, queue, _| drop(test.receive(queue, 1, 1_000)), true),
        (&plain, &visible, fail, true),
        (&plain, &delayed, minute, true),
        (&transactional, &half, commit, true),
        (&plain, &visible, ack, false),
        (&rewindable, &visible, ack, false),
        (&failing, &visible, fail, false),
        (&plain, &visible, minute, false),
        (&transactional, &half, minute, true),
        (&transactional, &half, roll_back, false),
        (&plain, &visible, purge, false),
        (&plain, &delayed, purge, false),
        (&transactional, &half, purge, false),
        (&plain, &visible, delete, false),
        (&plain, &delayed, delete, false),
        (&transactional, &half, delete, false),
        (&plain, &visible, moved, false),
        (&plain, &delayed, moved, false),
    ];
    for (case, (attributes, first, fate, is_taken)) in table.into_iter().enumerate() {
        let mut test = TestShard::new();
        let dead = test.create("dead", Attributes::default());
        let queue = test.create("orders", attributes.clone());
        let id =
            test.send_messages(queue, vec![with_mode(UniqueMode::UntilDeleted, first.clone())])[0];
        assert_eq!(holder(&mut test, queue), Some(id), "case {case}");
        fate(&mut test, queue, id);
        assert_eq!(holder(&mut test, queue), is_taken.then_some(id), "case {case}");
        test.tick();
        assert!(holder(&mut test, queue).is_some(), "case {case}: erasing frees no later key");
        assert_eq!(holder(&mut test, dead), None, "case {case}: a dead letter has no key");
        for name in ["orders", "dead"] {
            test.run(&Command::DeleteQueue { name: name.to_owned() });
        }
        test.tick();
        assert_eq!(test.leftover_rows(), 0, "case {case}");
    }
}

#[test]
fn key_is_free_once_a_consumer_has_its_message() {
    let receive: Fate = |test, queue, _| drop(test.receive(queue, 1, 1_000));
    let undo_receive: Fate = |test, queue, _| {
        let delivery = test.receive(queue, 1, 1_000)[0];
        settle(test, queue, delivery, SettleAction::Return);
    };
    for (fate, is_taken) in [(receive, false), (fail, false), (undo_receive, true)] {
        let (mut test, queue) = TestShard::with_queue(Attributes::default());
        let id = test.send_messages(queue, vec![with_key("k", message("x", 0))])[0];
        fate(&mut test, queue, id);
        assert_eq!(holder(&mut test, queue), is_taken.then_some(id));
    }
}

#[test]
fn deleting_a_delivered_message_does_not_free_the_key_of_its_successor() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send_messages(queue, vec![with_key("k", message("first", 0))]);
    let receipt = test.receive(queue, 1, 1_000)[0].receipt;
    let second = test.send_messages(queue, vec![with_key("k", message("second", 0))])[0];
    test.ack(queue, &[receipt]);
    assert_eq!(holder(&mut test, queue), Some(second));
}

#[test]
fn replacing_removes_a_message_that_waits_and_keeps_one_that_a_consumer_has() {
    let nothing: Fate = |_, _, _| {};
    let become_due: Fate = |test, _, _| {
        test.advance_ms(5_000);
        test.tick();
    };
    let receive: Fate = |test, queue, _| drop(test.receive(queue, 1, 1_000));
    let back_off: Fate = |test, queue, _| {
        let receipt = test.receive(queue, 1, 1_000)[0].receipt;
        test.release_failed(queue, receipt, 2_000);
    };
    let purge: Fate = |test, queue, _| drop(test.run(&Command::Purge { queue }));
    let table: [(UniqueMode, u64, Fate, &[&str]); 8] = [
        (UniqueMode::Replace, 0, nothing, &["new"]),
        (UniqueMode::UntilDelivered, 5_000, nothing, &["new"]),
        (UniqueMode::Replace, 5_000, become_due, &["new"]),
        (UniqueMode::Replace, 5_000, purge, &["new"]),
        (UniqueMode::UntilDeleted, 0, back_off, &["new"]),
        (UniqueMode::Replace, 0, back_off, &["new", "old"]),
        (UniqueMode::Replace, 0, receive, &["new", "old"]),
        (UniqueMode::UntilDeleted, 0, receive, &["new", "old"]),
    ];
    for (case, (mode, delay_ms, fate, expected)) in table.into_iter().enumerate() {
        let (mut test, queue) = TestShard::with_queue(Attributes::default());
        let old = NewMessage { tenant: "acme".to_owned(), ..message("old", delay_ms) };
        let id = test.send_messages(queue, vec![with_mode(mode, old)])[0];
        fate(&mut test, queue, id);
        let batch = ["first", "new"].map(|body| with_mode(UniqueMode::Replace, message(body, 9)));
        let new = test.send_messages(queue, batch.into())[1];
        assert_eq!(holder(&mut test, queue), Some(new), "case {case}");
        become_due(&mut test, queue, id);
        let mut bodies = test.receive_bodies(queue, 9, 1_000);
        bodies.sort();
        assert_eq!(bodies, expected, "case {case}");
        test.run(&Command::DeleteQueue { name: "orders".to_owned() });
        test.tick();
        assert_eq!(test.leftover_rows(), 0, "case {case}");
    }
}

#[test]
fn duplicates_within_a_send_are_answered_with_the_first() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let messages = ["a", "", "b", "a", ""].map(|key| with_key(key, message("x", 0))).into();
    let Reply::Sent { ids, duplicates, .. } = test.run(&Command::Send { queue, messages }) else {
        panic!("the send is accepted")
    };
    assert_eq!((ids[3], duplicates, test.counts(queue)), (ids[0], vec![3], (4, 0, 0)));
}

#[test]
fn redriven_message_takes_its_key_if_that_is_free() {
    for has_successor in [false, true] {
        let mut test = TestShard::new();
        let dead = test.create("dead", Attributes::default());
        let queue =
            test.create("orders", with_dead_letter_queue("dead", DeadLetterCount::Failed, 1));
        let send = |test: &mut TestShard| {
            test.send_messages(queue, vec![with_key("k", message("x", 0))])[0]
        };
        let first = send(&mut test);
        fail(&mut test, queue, first);
        let expected = if has_successor { send(&mut test) } else { first };
        test.run_topic(TopicCommand::Redrive { queue: dead, options: RedriveOptions::default() });
        test.tick();
        assert_eq!(test.counts(queue).0, 1 + u64::from(has_successor), "no dead letter is dropped");
        assert_eq!(holder(&mut test, queue), Some(expected));
    }
}

#[test]
fn keys_migrate_and_are_refused_until_all_have_arrived() {
    for (delay_ms, is_leased) in [(0, false), (0, true), (5_000, false)] {
        let (mut local, queue) = TestShard::with_queue(Attributes::default());
        let id = local.send_messages(queue, vec![with_key("k", message("x", delay_ms))])[0];
        if is_leased {
            local.receive(queue, 1, 1_000);
        }
        let (mut remote, queue) = migrate(&mut local);
        assert_eq!(holder(&mut remote, queue), if is_leased { None } else { Some(id) });
        remote.send_messages(queue, vec![with_mode(UniqueMode::Replace, message("y", 0))]);
        assert_eq!(remote.counts(queue), (1, is_leased.into(), 0));
    }
    let (mut local, queue) = TestShard::with_queue(Attributes::default());
    let mut remote = TestShard::with_id(REMOTE);
    local.send(queue, &[("x", 0)]);
    start_migration(&mut local, REMOTE);
    run_until_phase(&mut local, &mut remote, MigrationPhase::Backlog);
    deliver_outbox(&mut local, &mut remote);
    let queue = remote.machine().queue_id("orders").expect("it is open");
    let send = Command::Send { queue, messages: vec![with_key("k", message("x", 0))] };
    assert_eq!(remote.run(&send), Reply::Refused(Refusal::QueueMigrating));
    run_until_idle(&mut local, &mut remote);
    assert_eq!(holder(&mut remote, queue), None);
}

#[test]
fn message_waits_for_the_later_of_its_time_and_its_delay() {
    let table = [
        (START.minus(1), 0, None),
        (START, 0, None),
        (START.plus(1), 0, Some(1)),
        (START.plus(9_000), 2_000, Some(9_000)),
        (START.plus(2_000), 9_000, Some(9_000)),
    ];
    for (deliver_at, delay_ms, expected) in table {
        let (mut test, queue) = TestShard::with_queue(Attributes::default());
        test.send_messages(queue, vec![NewMessage { deliver_at, ..message("x", delay_ms) }]);
        let until = test.peek(queue, PeekState::Delayed).pop().and_then(|view| view.until);
        assert_eq!(until, expected.map(|ms| START.plus(ms)));
    }
}

/// Two shards, a topic in the first, and the shard and the id of the queue in which its copies end.
fn subscribers() -> [([TestShard; 2], TopicId, usize, QueueId); 3] {
    let endpoint = SubscriptionEndpoint::Queue(remote_address("orders"));
    let remote = SubscriptionAttributes { endpoint, ..pushed() };
    [(pushed(), None), (to_queue("orders"), Some(0)), (remote, Some(1))].map(|(attributes, at)| {
        let (local, topic) = with_topic();
        let mut shards = [local, TestShard::with_id(REMOTE)];
        let queue = at.map(|at: usize| shards[at].create("orders", Attributes::default()));
        let copies = subscribe(&mut shards[0], "news", "all", attributes);
        (shards, topic, at.unwrap_or(0), queue.unwrap_or(copies))
    })
}

fn publish([local, remote]: &mut [TestShard; 2], topic: TopicId, messages: Vec<Publication>) {
    assert!(matches!(local.run_topic(publish_command(topic, messages)), Reply::Published { .. }));
    run_until_idle(local, remote);
}

#[test]
fn each_subscriber_checks_a_unique_key() {
    let keyed = || Publication { unique_key: "k".to_owned(), ..publication("x", &[]) };
    for (mut shards, topic, at, queue) in subscribers() {
        for _ in 0..2 {
            publish(&mut shards, topic, vec![keyed(), keyed()]);
            publish(&mut shards, topic, vec![keyed()]);
            assert_eq!(shards[at].counts(queue), (1, 0, 0));
            ack(&mut shards[at], queue, MessageId(0));
            assert_eq!(shards.each_ref().map(TestShard::leftover_rows), [0, 0]);
        }
    }
}

#[test]
fn a_publication_replaces_an_earlier_one_at_each_subscriber() {
    let keyed = |body| Publication {
        unique_key: "k".to_owned(),
        unique_mode: UniqueMode::Replace,
        ..publication(body, &[])
    };
    for (mut shards, topic, at, queue) in subscribers() {
        publish(&mut shards, topic, vec![keyed("1"), keyed("2")]);
        publish(&mut shards, topic, vec![keyed("3")]);
        assert_eq!(shards[at].receive_bodies(queue, 9, 1_000), ["3"]);
    }
}

#[test]
fn time_and_priority_of_a_publication_hold_at_each_subscriber() {
    let new =
        |body, priority, deliver_at| Publication { priority, deliver_at, ..publication(body, &[]) };
    let (none, later) = (TimestampMs(0), START.plus(5_000));
    for (mut shards, topic, at, queue) in subscribers() {
        let messages = vec![
            new("later", Some(9), later),
            new("low", Some(0), none),
            new("plain", None, none),
            new("high", Some(9), none),
        ];
        publish(&mut shards, topic, messages);
        let test = &mut shards[at];
        test.advance_ms(4_999);
        test.tick();
        assert_eq!(test.receive_bodies(queue, 9, 60_000), ["high", "plain", "low"]);
        test.advance_ms(1);
        test.tick();
        assert_eq!(test.receive_bodies(queue, 9, 60_000), ["later"]);
    }
}

#[test]
fn a_replacing_publication_is_not_taken_for_an_older_one_after_the_time_was_set_back() {
    let keyed = |body| Publication {
        unique_key: "k".to_owned(),
        unique_mode: UniqueMode::Replace,
        ..publication(body, &[])
    };
    for (mut shards, topic, at, queue) in subscribers() {
        shards.iter_mut().for_each(|shard| shard.advance_ms(3_600_000));
        publish(&mut shards, topic, vec![keyed("old")]);
        for shard in &mut shards {
            shard.now = START;
            shard.run_system(SystemCommand::AcceptTime { epoch: 1, set_back_to: Some(START) });
        }
        publish(&mut shards, topic, vec![keyed("new")]);
        assert_eq!(shards[at].receive_bodies(queue, 9, 1_000), ["new"]);
    }
}

#[test]
fn replacing_needs_no_room() {
    let (mut test, queue) =
        TestShard::with_queue(Attributes { max_messages: 1, ..Attributes::default() });
    for body in ["old", "new"] {
        test.send_messages(queue, vec![with_mode(UniqueMode::Replace, message(body, 0))]);
    }
    assert_eq!(test.receive_bodies(queue, 9, 1_000), ["new"]);
}

#[test]
fn a_message_without_attempts_keeps_no_work_out() {
    let mut test = TestShard::new();
    test.create("dead", Attributes::default());
    let queue = test.create("orders", with_dead_letter_queue("dead", DeadLetterCount::Received, 1));
    let id =
        test.send_messages(queue, vec![with_mode(UniqueMode::UntilDeleted, message("x", 0))])[0];
    test.receive(queue, 1, 1_000);
    assert_eq!(holder(&mut test, queue), Some(id));
    test.advance_ms(1_000);
    test.tick();
    assert_eq!(holder(&mut test, queue), None);
}

#[test]
fn a_migration_leaves_a_key_with_the_message_that_has_taken_it() {
    let (mut local, queue) = TestShard::with_queue(Attributes::default());
    local.send_messages(queue, vec![with_mode(UniqueMode::UntilDeleted, message("runs", 0))]);
    local.receive(queue, 1, 600_000);
    local.send_messages(queue, vec![with_mode(UniqueMode::Replace, message("old", 0))]);
    let (mut remote, queue) = migrate(&mut local);
    remote.send_messages(queue, vec![with_mode(UniqueMode::Replace, message("new", 0))]);
    assert_eq!(remote.receive_bodies(queue, 9, 1_000), ["new"]);
}

//! Idempotency keys: a repeated send, publish or receive gets the reply of the first one, even from
//! a client that has reconnected.

use tercet_machine::Machine as _;
use tercet_queue_core::AttributeChanges;
use tercet_queue_core::IdempotencyKey;
use tercet_queue_core::SettleAction::{Ack, SetLease};
use tercet_queue_core::{
    Attributes, Command, LeasedMessage, MigrationPhase, NewMessage, PublishOptions, QueueId,
    Refusal, Reply, TopicAttributes, TopicCommand,
};

use crate::migrations::{self, REMOTE, start_migration};
use crate::settlements::settle;
use crate::test_shard::{TestShard, message};
use crate::topics::{create_topic, publication, pushed, subscribe};

fn send(test: &mut TestShard, queue: QueueId, key: &str, messages: &[NewMessage]) -> Reply {
    test.run(&Command::SendWithKey {
        queue,
        key: IdempotencyKey::of(key),
        messages: messages.to_vec(),
    })
}

fn receive(test: &mut TestShard, queue: QueueId, key: &str) -> Vec<LeasedMessage> {
    let key = IdempotencyKey::of(key);
    match test.run(&Command::ReceiveWithKey { queue, key, count: 2, lease_ms: Some(1_000) }) {
        Reply::Received { deliveries, .. } => deliveries,
        Reply::Empty => Vec::new(),
        other => panic!("unexpected reply {other:?}"),
    }
}

#[test]
fn repeated_send_stores_nothing_for_five_minutes_even_after_a_purge() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let batch = [message("a", 0), message("b", 5)];
    let first = send(&mut test, queue, "k", &batch);
    assert!(matches!(first, Reply::Sent { .. }));
    test.run(&Command::Purge { queue });
    test.advance_ms(299_999);
    test.tick();
    assert_eq!((send(&mut test, queue, "k", &batch), test.counts(queue)), (first, (0, 0, 0)));
    let reused = send(&mut test, queue, "k", &batch[..1]);
    assert_eq!(reused, Reply::Refused(Refusal::IdempotencyKeyReused));
    test.advance_ms(1);
    test.tick();
    assert_eq!(test.leftover_rows(), 0, "the key is erased");
    send(&mut test, queue, "k", &batch);
    assert_eq!(test.counts(queue), (1, 0, 1));
}

#[test]
fn key_lasts_five_minutes_whatever_the_deduplication_window() {
    for dedup_window_s in [0, 60, 86_400] {
        let attributes = Attributes { dedup_window_s, ..Attributes::default() };
        let (mut test, queue) = TestShard::with_queue(attributes);
        let first = send(&mut test, queue, "k", &[message("a", 0)]);
        test.run(&Command::Purge { queue });
        test.advance_ms(299_999);
        test.tick();
        assert_eq!(send(&mut test, queue, "k", &[message("a", 0)]), first);
        test.advance_ms(1);
        test.tick();
        assert_eq!(test.leftover_rows(), 0, "window of {dedup_window_s} s");
    }
}

#[cfg(feature = "slow")]
#[test]
fn ten_ticks_delete_the_keys_of_a_second() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for number in 0..40_000 {
        test.advance_ms(u64::from(number % 40 == 0));
        let (key, messages) = (IdempotencyKey::of(&number.to_string()), vec![message("a", 0)]);
        test.run_without_reload(&Command::SendWithKey { queue, key, messages });
    }
    test.run(&Command::Purge { queue });
    test.tick();
    test.advance_ms(299_000);
    let mut ticks = 0;
    for _ in 0..1_000 {
        test.advance_ms(1);
        if let Some(tick) = test.machine().due(&test.store, test.now).expect("rows can be read") {
            test.run_without_reload(&tick);
            ticks += 1;
        }
    }
    assert_eq!((ticks, test.leftover_rows()), (10, 0));
}

#[test]
fn key_migrates_although_later_windows_were_sent_before_it() {
    let attributes = Attributes { dedup_window_s: 86_400, ..Attributes::default() };
    let (mut local, queue) = TestShard::with_queue(attributes);
    let mut remote = TestShard::with_id(REMOTE);
    // More ids than one step sends.
    for batch in 0..10 {
        let new = |index| NewMessage { dedup_id: format!("{batch}-{index}"), ..message("x", 0) };
        local.send_messages(queue, (0..128).map(new).collect());
    }
    start_migration(&mut local, REMOTE);
    migrations::deliver_outbox(&mut local, &mut remote);
    migrations::deliver_outbox(&mut remote, &mut local);
    let step = local.machine().due(&local.store, local.now).expect("rows can be read");
    local.run(&step.expect("the migration has ids to send"));
    assert_eq!(migrations::phase(&local), Some(MigrationPhase::DedupIds));
    let first = send(&mut local, queue, "k", &[message("a", 0)]);
    migrations::run_until_idle(&mut local, &mut remote);
    let queue = remote.machine().queue_id("orders").expect("it has migrated");
    assert_eq!(send(&mut remote, queue, "k", &[message("a", 0)]), first);
    remote.run(&Command::DeleteQueue { name: "orders".to_owned() });
    remote.tick();
    assert_eq!(remote.leftover_rows(), 0);
}

#[test]
fn repeated_publish_copies_nothing_for_five_minutes() {
    let mut test = TestShard::new();
    let topic = create_topic(&mut test, "news", TopicAttributes::default());
    let publish = |test: &mut TestShard, key: &str, count: usize| {
        let messages = vec![publication("a", &[]); count];
        let options = PublishOptions {
            key: IdempotencyKey::parse(key).expect("a short key"),
            ..PublishOptions::default()
        };
        let waiting =
            |test: &TestShard| test.machine().topic_status(topic).expect("exists").waiting;
        let before = waiting(test);
        match test.run_topic(TopicCommand::Publish { topic, messages, options }) {
            Reply::Published { ids, .. } => Ok((ids, waiting(test) - before)),
            Reply::Refused(refusal) => Err(refusal),
            other => panic!("unexpected reply {other:?}"),
        }
    };
    assert_eq!(publish(&mut test, "k", 1), Err(Refusal::NoSubscription));
    let old = subscribe(&mut test, "news", "old", pushed());
    let (ids, _) = publish(&mut test, "k", 1).expect("a refusal is not remembered");
    let new = subscribe(&mut test, "news", "new", pushed());
    test.advance_ms(299_999);
    test.tick();
    assert_eq!(publish(&mut test, "k", 1), Ok((ids, 0)));
    assert_eq!(publish(&mut test, "k", 2), Err(Refusal::IdempotencyKeyReused));
    assert_eq!(
        (test.receive_bodies(old, 9, 1_000).len(), test.receive_bodies(new, 9, 1_000).len()),
        (1, 0)
    );
    test.advance_ms(1);
    test.tick();
    assert_eq!(publish(&mut test, "k", 1).map(|(_, copies)| copies), Ok(2));

    for (name, queue) in [("old", old), ("new", new)] {
        test.run(&Command::Purge { queue });
        test.run_topic(TopicCommand::Unsubscribe {
            topic: "news".to_owned(),
            name: name.to_owned(),
        });
        test.advance_ms(149_000);
        test.tick();
        let copies = publish(&mut test, "k", 1).map(|(_, copies)| copies);
        assert_eq!(copies, Ok(0), "the key outlasts the subscription {name}");
    }
    test.advance_ms(2_000);
    test.tick();
    assert_eq!((test.leftover_rows(), test.machine().next_due()), (0, None));
}

#[test]
fn refused_send_is_not_remembered() {
    let attributes = Attributes { max_messages: 1, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    let one_message = [message("a", 0)];
    let first = send(&mut test, queue, &"k".repeat(128), &one_message);
    assert_eq!(send(&mut test, queue, "other", &one_message), Reply::Refused(Refusal::QueueFull));
    assert_eq!(
        send(&mut test, queue, &"k".repeat(128), &one_message),
        first,
        "a repeat succeeds although the queue is full"
    );
    test.run(&Command::Purge { queue });
    send(&mut test, queue, "other", &one_message);
    assert_eq!(test.counts(queue), (1, 0, 0));
}

#[test]
fn keys_and_purged_deduplication_ids_keep_their_meaning_through_a_migration() {
    for dedup_window_s in [60, 300, 86_400] {
        let attributes = Attributes { dedup_window_s, ..Attributes::default() };
        let (mut local, queue) = TestShard::with_queue(attributes);
        let fifo = |id: &str| {
            [NewMessage { group: "g".to_owned(), dedup_id: id.to_owned(), ..message("x", 0) }]
        };
        let purged = send(&mut local, queue, "purged", &fifo("purged"));
        local.run(&Command::Purge { queue });
        let kept = send(&mut local, queue, "kept", &fifo("kept"));
        let delivery = receive(&mut local, queue, "kept");
        let mut remote = TestShard::with_id(REMOTE);
        local.advance_ms(1);
        start_migration(&mut local, REMOTE);
        migrations::run_until_idle(&mut local, &mut remote);
        let queue = remote.machine().queue_id("orders").expect("it has migrated");
        assert_eq!(send(&mut remote, queue, "purged", &fifo("purged")), purged);
        assert_eq!(send(&mut remote, queue, "kept", &fifo("kept")), kept);
        assert_eq!(receive(&mut remote, queue, "kept")[0].receipt, delivery[0].receipt);
        for (id, expected) in [("kept", (vec![0], vec![2])), ("purged", (vec![], vec![3]))] {
            let reply = send(&mut remote, queue, &format!("new-{id}"), &fifo(id));
            let Reply::Sent { duplicates, sequences, .. } = reply else { panic!("{reply:?}") };
            assert_eq!((duplicates, sequences), expected, "{id}");
        }
        remote.run(&Command::DeleteQueue { name: "orders".to_owned() });
        remote.tick();
        assert_eq!(remote.leftover_rows(), 0);
    }
}

#[test]
fn repeated_receive_gets_the_same_receipts_and_starts_their_leases_again() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0), ("b", 0), ("c", 0)]);
    let first = receive(&mut test, queue, "k");
    for _ in 0..2 {
        test.advance_ms(999);
        test.tick();
        assert_eq!(
            test.machine().is_repeated_receive(&test.store, queue, IdempotencyKey::of("k")),
            Ok(true)
        );
        let restarted = |delivery: &LeasedMessage| LeasedMessage {
            deadline: test.now.plus(1_000),
            ..*delivery
        };
        let expected: Vec<_> = first.iter().map(restarted).collect();
        assert_eq!(receive(&mut test, queue, "k"), expected);
    }
    assert_eq!(
        test.machine().is_repeated_receive(&test.store, queue, IdempotencyKey::of("other")),
        Ok(false)
    );
    assert_eq!(receive(&mut test, queue, "other").len(), 1);
    assert_eq!(test.status(queue).totals.received, 3);
}

#[test]
fn repeat_of_a_receive_that_was_cut_short_gets_the_messages_of_its_reply() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0), ("b", 0), ("c", 0)]);
    let first = receive(&mut test, queue, "k");

    assert_eq!(settle(&mut test, queue, first[1], tercet_queue_core::SettleAction::Return), None);
    assert_eq!(receive(&mut test, queue, "k"), first[..1]);
}

#[test]
fn receive_is_new_if_its_first_lease_has_ended_or_was_changed() {
    for action in [Some(Ack), Some(SetLease(0)), Some(SetLease(5_000)), None] {
        let (mut test, queue) = TestShard::with_queue(Attributes::default());
        test.send(queue, &[("a", 0), ("b", 0), ("c", 0)]);
        let first = receive(&mut test, queue, "k");
        match action {
            Some(action) => assert_eq!(settle(&mut test, queue, first[0], action), None),
            None => test.advance_ms(1_000),
        }
        let second = receive(&mut test, queue, "k");
        assert!(second[0].receipt > first[1].receipt, "{action:?}");
    }
}

#[test]
fn keys_of_a_short_window_share_rows() {
    let attributes = Attributes { dedup_window_s: 300, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    let send = |number: u32| {
        let message = NewMessage { dedup_id: number.to_string(), ..message("a", 0) };
        Command::SendWithKey {
            queue,
            key: IdempotencyKey::of(&number.to_string()),
            messages: vec![message],
        }
    };
    let first: Vec<_> = (0..1_000).map(|number| test.run_without_reload(&send(number))).collect();
    test.run(&Command::Purge { queue });
    test.tick();
    assert!(test.leftover_rows() < 2_000 / 20, "{} rows", test.leftover_rows());
    let again: Vec<_> = (0..1_000).map(|number| test.run_without_reload(&send(number))).collect();
    assert_eq!(again, first);
}

#[test]
fn id_is_found_after_its_queue_changes_between_a_short_and_a_long_window() {
    for (first_s, second_s) in [(60, 3_600), (3_600, 60), (300, 60), (7_200, 3_600)] {
        let attributes = Attributes { dedup_window_s: first_s, ..Attributes::default() };
        let (mut test, queue) = TestShard::with_queue(attributes);
        let is_duplicate = |test: &mut TestShard, id: &str| {
            let messages = vec![NewMessage { dedup_id: id.to_owned(), ..message("a", 0) }];
            let reply = test.run(&Command::Send { queue, messages });
            matches!(reply, Reply::Sent { duplicates, .. } if duplicates == [0])
        };
        assert!(!is_duplicate(&mut test, "a"));
        let changes = AttributeChanges { dedup_window_s: Some(second_s), ..Default::default() };
        assert_eq!(
            test.run(&Command::SetQueueAttributes { name: "orders".to_owned(), changes }),
            Reply::Done
        );
        assert!(is_duplicate(&mut test, "a"));
        test.run(&Command::Purge { queue });
        assert!(!is_duplicate(&mut test, "a") && is_duplicate(&mut test, "a"));
        test.advance_ms(u64::from(second_s) * 1_000);
        test.tick();
        assert!(!is_duplicate(&mut test, "a"), "{first_s} s, then {second_s} s");
        test.run(&Command::Purge { queue });
        test.advance_ms(7_200_100);
        test.tick();
        assert_eq!(test.leftover_rows(), 0);
    }
}

#[test]
fn a_key_has_at_most_128_bytes() {
    let longest = "k".repeat(128);
    assert_eq!(IdempotencyKey::parse(""), Ok(None));
    assert_eq!(IdempotencyKey::parse(&longest), Ok(Some(IdempotencyKey::of(&longest))));
    assert_eq!(IdempotencyKey::parse(&"k".repeat(129)), Err(Refusal::DedupIdOutOfRange));
}

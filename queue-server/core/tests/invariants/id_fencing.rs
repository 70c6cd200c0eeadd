//! Restores from a copy that lacks the latest entries. Clients may still have ids and receipts from
//! these entries, so they must not be assigned again.

use tercet_queue_core::limits::DELIVERY_BITS;
use tercet_queue_core::limits::{ID_BLOCK_BITS, MAX_ASSIGNED_QUEUE_ID, MESSAGE_BITS};
use tercet_queue_core::{
    Attributes, Command, DeadLetterCount, DeliveryNumber, MessageId, MigrationPhase, QueueId,
    Refusal, Reply, TopicAttributes, TopicId,
};

use crate::migrations::{REMOTE, run_until_idle, run_until_phase, start_migration};
use crate::recovery::restore;
use crate::test_shard::{TestShard, with_dead_letter_queue};
use crate::topics::{create_topic, publish, pushed, subscribe};

/// Sends and receives three messages. Returns their ids and receipts.
fn send_and_receive(test: &mut TestShard, queue: QueueId) -> (Vec<MessageId>, Vec<DeliveryNumber>) {
    let ids = test.send(queue, &[("a", 0), ("b", 0), ("c", 0)]);
    let deliveries = test.receive(queue, 3, 60_000);
    (ids, deliveries.iter().map(|delivery| delivery.receipt).collect())
}

#[test]
fn ids_and_receipts_after_the_backup_are_not_reused() {
    let mut test = TestShard::new();
    let in_backup = ["orders", "mails"].map(|name| test.create(name, Attributes::default()));
    let copy = test.store.clone();
    let after_backup = test.create("late", Attributes::default());
    let lost =
        [in_backup[0], in_backup[1], after_backup].map(|queue| send_and_receive(&mut test, queue));

    restore(&mut test, copy);
    let after_backup = test.create("late", Attributes::default());
    for (queue, (ids, receipts)) in [in_backup[0], in_backup[1], after_backup].into_iter().zip(lost)
    {
        let (new_ids, new_receipts) = send_and_receive(&mut test, queue);
        assert!(new_ids.iter().all(|id| !ids.contains(id)), "{new_ids:?} after {ids:?}");
        assert!(new_receipts[0] > receipts[2], "new receipts are greater than the lost ones");
        assert_eq!(test.ack(queue, &receipts), [Some(Refusal::StaleReceipt); 3]);
    }
}

#[test]
fn repeated_restores_do_not_exhaust_the_ids() {
    let mut test = TestShard::new();
    let in_backup = test.create("orders", Attributes::default());
    for _ in 0..1_000 {
        let copy = test.store.clone();
        restore(&mut test, copy);
    }
    let after_backup = test.create("late", Attributes::default());
    for queue in [in_backup, after_backup] {
        let (ids, receipts) = send_and_receive(&mut test, queue);
        assert_eq!((ids.len(), receipts.len()), (3, 3));
        assert!(
            receipts.iter().all(|receipt| receipt.0 >> DELIVERY_BITS == u64::from(queue.0)),
            "the counts have not overflowed into the queue's id: {receipts:x?}"
        );
    }
}

/// Publishes two messages. Returns their ids.
fn publish_two(test: &mut TestShard, topic: TopicId) -> Vec<MessageId> {
    match publish(test, topic, &[("a", &[]), ("b", &[])]) {
        Reply::Published { ids, .. } => ids,
        other => panic!("unexpected reply {other:?}"),
    }
}

#[test]
fn ids_of_published_messages_are_not_reused_and_skipped_ones_are_not_counted() {
    let mut test = TestShard::new();
    let topic = create_topic(&mut test, "news", TopicAttributes::default());
    subscribe(&mut test, "news", "web", pushed());
    publish_two(&mut test, topic);
    let copy = test.store.clone();
    let lost = publish_two(&mut test, topic);

    restore(&mut test, copy);
    let ids = publish_two(&mut test, topic);
    assert!(ids[0] > lost[1], "{ids:?} after {lost:?}");
    for _ in 0..1_000 {
        let copy = test.store.clone();
        restore(&mut test, copy);
    }
    assert_eq!(publish_two(&mut test, topic).len(), 2, "ids are not exhausted");
    assert_eq!(test.machine().topic_status(topic).map(|status| status.published), Some(6));
}

/// Completes a migration and receives the three messages in the new shard. Returns their receipts.
fn received_after_migration(local: &mut TestShard, remote: &mut TestShard) -> Vec<DeliveryNumber> {
    run_until_idle(local, remote);
    let target = remote.machine().queue_id("orders").expect("it has arrived");
    remote.receive(target, 3, 60_000).iter().map(|delivery| delivery.receipt).collect()
}

#[test]
fn receipts_are_not_reused_after_a_restore_during_a_migration() {
    let (mut local, queue) = TestShard::with_queue(Attributes::default());
    let mut remote = TestShard::with_id(REMOTE);
    local.send(queue, &[("a", 0), ("b", 0), ("c", 0)]);
    start_migration(&mut local, REMOTE);
    // The record that opens the queue is on its way.
    run_until_phase(&mut local, &mut remote, MigrationPhase::Backlog);
    let copies = (local.store.clone(), remote.store.clone());
    let lost = received_after_migration(&mut local, &mut remote);

    restore(&mut local, copies.0);
    restore(&mut remote, copies.1);
    let receipts = received_after_migration(&mut local, &mut remote);
    assert!(receipts[0] > lost[2], "{receipts:x?} after {lost:x?}");
}

#[test]
fn queue_ids_wrap_around_and_message_ids_do_not_repeat() {
    let mut test = TestShard::new();
    let dead = test.create("dead", Attributes::default());
    let first = test.create("first", with_dead_letter_queue("dead", DeadLetterCount::Failed, 1));
    let old_id = test.send(first, &[("old", 0)])[0];
    test.receive(first, 1, 1);
    test.advance_ms(1);
    test.tick();
    test.run(&Command::DeleteQueue { name: "first".to_owned() });
    test.tick();
    test.change_number(&[0x10], &[1], |_| MAX_ASSIGNED_QUEUE_ID.into());

    let second = test.create("second", Attributes::default());
    assert_eq!(second, first, "the id of the dead-letter queue is in use");
    assert_ne!(test.send(second, &[("new", 0)]), [old_id]);
    let lookup = test.machine().find_message(&test.store, old_id).expect("rows can be read");
    assert!(!lookup.involves(test.machine(), test.shard, second, old_id, &[]));
    assert_eq!(test.receive_bodies(dead, 9, 1_000), ["old"]);
    assert_eq!(test.receive_bodies(second, 9, 1_000), ["new"]);
}

#[test]
fn queues_and_topics_continue_at_the_end_of_their_message_ids() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let topic = create_topic(&mut test, "news", TopicAttributes::default());
    subscribe(&mut test, "news", "web", pushed());
    let mut ids = std::collections::BTreeSet::new();
    // The end of the own range, and then the end of a block.
    for bits in [MESSAGE_BITS, ID_BLOCK_BITS] {
        let third_last = |count: u64| (count | ((1 << bits) - 1)) - 2;
        test.change_number(&[0x12], &[1, 1], third_last);
        for _ in 0..3 {
            ids.extend(send_and_receive(&mut test, queue).0);
            ids.extend(publish_two(&mut test, topic));
        }
    }
    assert_eq!(ids.len(), 2 * 3 * 5);
    let copy = test.store.clone();
    let lost = send_and_receive(&mut test, queue).0;
    restore(&mut test, copy);
    assert!(send_and_receive(&mut test, queue).0[0] > lost[2]);
}

#[test]
fn a_freed_id_is_not_the_next_one_to_be_assigned() {
    let (mut test, old) = TestShard::with_queue(Attributes::default());
    test.change_number(&[0x10], &[1], |_| MAX_ASSIGNED_QUEUE_ID.into());
    test.run(&Command::DeleteQueue { name: "orders".to_owned() });
    assert_ne!(test.create("other", Attributes::default()), old);
}

#[test]
fn a_queue_that_is_created_again_with_the_same_id_has_other_receipts() {
    let receipts = [0, 60_000].map(|later_ms| {
        let mut test = TestShard::new();
        let (name, token) = ("jobs".to_owned(), test.now.plus(later_ms).0);
        test.run(&Command::CreateQueue { name, attributes: Attributes::default(), token });
        let queue = test.machine().queue_id("jobs").expect("the queue was created");
        test.send(queue, &[("a", 0)]);
        test.receive(queue, 1, 1_000)[0].receipt
    });
    assert!(receipts[1].0 > receipts[0].0 + 60_000_000);
}

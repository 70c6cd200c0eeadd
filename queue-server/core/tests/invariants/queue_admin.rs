//! Queues are created, changed and deleted by name.

use tercet_queue_core::limits::{MAX_METADATA_BYTES, MAX_METADATA_BYTES_PER_QUEUE};
use tercet_queue_core::{AttributeChanges, Attributes, Command, Refusal, Reply};

use crate::migrations::{REMOTE, run_until_idle, start_migration};
use crate::test_shard::TestShard;

#[test]
fn deleted_queue_is_gone_at_once_and_erased_later() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(
        queue,
        &[("ready", 0), ("leased", 0), ("tried", 0), ("delayed", 9_000), ("parked", 0)],
    );
    let deliveries = test.receive(queue, 3, 60_000);
    test.release_failed(queue, deliveries[0].receipt, 0);
    test.release_failed(queue, deliveries[2].receipt, 70_000);
    assert_eq!(test.run(&Command::DeleteQueue { name: "orders".to_owned() }), Reply::Done);
    assert_eq!((test.machine().status(queue), test.machine().queue_id("orders")), (None, None));
    assert!(!test.machine().has_ready(queue));
    assert!(test.tick() > 0);
    assert_eq!(test.leftover_rows(), 0, "no row or body is left");
    let queue_rows =
        test.store.rows().filter(|(key, _)| key.first().is_some_and(|kind| *kind > 0x10)).count();
    assert_eq!((queue_rows, test.machine().next_due()), (0, None));
}

#[test]
fn recreated_queue_is_a_new_queue() {
    let (mut test, first) = TestShard::with_queue(Attributes::default());
    let old = test.send(first, &[("old", 0)])[0];
    test.run(&Command::DeleteQueue { name: "orders".to_owned() });
    let second = test.create("orders", Attributes::default());
    let new = test.send(second, &[("new", 0)])[0];
    assert!(second > first && new > old, "ids are not used twice");
    test.tick();
    assert_eq!(test.receive_bodies(second, 9, 1_000), ["new"]);
}

#[test]
fn empty_queue_is_erased_when_it_is_deleted() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.run(&Command::DeleteQueue { name: "orders".to_owned() });
    assert_eq!((test.machine().status(queue), test.machine().next_due()), (None, None));
    assert_eq!(test.leftover_rows(), 0);
}

#[test]
fn set_attributes_changes_only_the_given_ones() {
    let (mut test, queue) =
        TestShard::with_queue(Attributes { rewind_s: 60, ..Attributes::default() });
    test.advance_ms(5);
    let changes = AttributeChanges { visibility_timeout_s: Some(9), ..AttributeChanges::default() };
    assert_eq!(
        test.run(&Command::SetQueueAttributes { name: "orders".to_owned(), changes }),
        Reply::Done
    );
    let status = test.status(queue);
    assert_eq!(
        status.attributes,
        Attributes { rewind_s: 60, visibility_timeout_s: 9, ..Attributes::default() }
    );
    assert_eq!(status.modified.since(status.created), 5);
}

#[test]
fn purge_drops_leased_messages_too() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("a", 0), ("b", 0), ("c", 0)]);
    let deliveries = test.receive(queue, 2, 1_000);
    assert_eq!(test.run(&Command::Purge { queue }), Reply::Purged { messages: 3 });
    assert_eq!(test.ack(queue, &[deliveries[0].receipt]), [Some(Refusal::StaleReceipt)]);
    test.tick();
    assert_eq!(
        (test.counts(queue), test.status(queue).totals.purged, test.leftover_rows()),
        ((0, 0, 0), 3, 0)
    );
}

#[test]
fn names_are_case_sensitive() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let others = ["Orders", "orders.fifo", "Orders.fifo"];
    let others = others.map(|name| test.create(name, Attributes::default()));
    assert_eq!(test.machine().queue_id("ORDERS"), None);
    test.run(&Command::DeleteQueue { name: "Orders".to_owned() });
    let remaining: Vec<_> = test.machine().queue_names().map(|(id, _)| id).collect();
    assert_eq!(remaining, [others[2], queue, others[1]]);
}

fn metadata(entries: &[(&str, Option<&str>)]) -> AttributeChanges {
    let entries = entries.iter().map(|(key, value)| ((*key).to_owned(), value.map(str::to_owned)));
    AttributeChanges { metadata: entries.collect(), ..AttributeChanges::default() }
}

#[test]
fn metadata_changes_by_key_together_with_the_other_attributes() {
    let (mut test, _) = TestShard::with_queue(Attributes::default());
    test.set_attributes(metadata(&[("a", Some("1")), ("b", Some("2")), ("empty", Some(""))]));
    for (expected_a, delay_s, reply) in [
        ("", 5, Reply::Refused(Refusal::MetadataChanged)),
        ("1", 901, Reply::Refused(Refusal::DefaultDelayOutOfRange)),
        ("1", 7, Reply::Done),
        ("1", 9, Reply::Refused(Refusal::MetadataChanged)),
    ] {
        let expected = [("a", expected_a), ("missing", "")];
        let expected_metadata =
            expected.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let changes = metadata(&[("a", Some("3")), ("b", None), ("missing", None)]);
        let changes = AttributeChanges { delay_s: Some(delay_s), expected_metadata, ..changes };
        assert_eq!(test.set_attributes(changes), reply, "{delay_s}");
    }
    let mut remote = TestShard::with_id(REMOTE);
    start_migration(&mut test, REMOTE);
    run_until_idle(&mut test, &mut remote);
    let queue = remote.machine().queue_id("orders").expect("it has migrated");
    let expected = Attributes { delay_s: 7, ..Attributes::default() };
    let expected = expected.changed(metadata(&[("a", Some("3")), ("empty", Some(""))]));
    assert_eq!(remote.status(queue).attributes, expected);
}

#[test]
fn metadata_is_limited_for_a_queue_and_for_its_shard() {
    let (mut test, _) = TestShard::with_queue(Attributes::default());
    let value = "v".repeat(MAX_METADATA_BYTES_PER_QUEUE - 1);
    let many = (0..257).map(|key: u32| (key.to_string(), Some(String::new()))).collect();
    for changes in [
        metadata(&[("", Some("v"))]),
        metadata(&[(&"k".repeat(1_025), Some("v"))]),
        metadata(&[("kk", Some(&value))]),
        AttributeChanges { metadata: many, ..AttributeChanges::default() },
    ] {
        assert_eq!(test.set_attributes(changes), Reply::Refused(Refusal::MetadataOutOfRange));
    }
    let attributes = Attributes::default().changed(metadata(&[("k", Some(&value))]));
    for number in 0..MAX_METADATA_BYTES / MAX_METADATA_BYTES_PER_QUEUE {
        let create = Command::CreateQueue {
            name: number.to_string(),
            attributes: attributes.clone(),
            token: 0,
        };
        assert!(matches!(test.run_without_reload(&create), Reply::Created { .. }));
    }
    assert_eq!(
        test.set_attributes(metadata(&[("k", Some(""))])),
        Reply::Refused(Refusal::TooMuchMetadata)
    );
    test.run_without_reload(&Command::DeleteQueue { name: "0".to_owned() });
    assert_eq!(test.set_attributes(metadata(&[("k", Some(&value))])), Reply::Done);
}

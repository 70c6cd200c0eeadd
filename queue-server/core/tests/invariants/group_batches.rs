//! The attribute `group_batches`: one receive takes several messages of a message group. A message
//! is delivered if no earlier one of its message group is leased or delayed.

use tercet_queue_core::{AttributeChanges, Attributes, Command, NewMessage, QueueId, Reply};

use crate::migrations::{REMOTE, run_until_idle, start_migration};
use crate::test_shard::{TestShard, message};

/// Sends bodies. The first letter of each is its message group. Returns their FIFO sequence
/// numbers.
fn send(test: &mut TestShard, queue: QueueId, bodies: &[&'static str]) -> Vec<u64> {
    let new = |body: &&'static str| NewMessage { group: body[..1].to_owned(), ..message(body, 0) };
    match test.run(&Command::Send { queue, messages: bodies.iter().map(new).collect() }) {
        Reply::Sent { sequences, .. } => sequences,
        other => panic!("unexpected reply {other:?}"),
    }
}

fn queue_with(bodies: &[&'static str]) -> (TestShard, QueueId) {
    let attributes = Attributes { group_batches: true, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    send(&mut test, queue, bodies);
    (test, queue)
}

#[test]
fn receive_takes_a_batch_of_one_message_group_and_then_of_the_next() {
    let (mut test, queue) = queue_with(&["a1", "b1", "a2", "b2", "a3", "b3", "c1"]);
    assert_eq!(test.machine().ready(queue), Some(7));
    assert_eq!(test.receive_bodies(queue, 5, 1_000), ["a1", "a2", "a3", "b1", "b2"]);
    assert_eq!(test.receive_bodies(queue, 5, 1_000), ["c1"], "b3 waits for b1 and b2");
}

#[test]
fn only_messages_before_the_first_leased_one_are_delivered_again() {
    let (mut test, queue) = queue_with(&["a1", "a2", "a3", "a4"]);
    let first = test.receive(queue, 3, 60_000);
    test.release(queue, first[2].receipt, 0);
    assert_eq!(test.receive(queue, 9, 60_000), []);
    test.release(queue, first[0].receipt, 0);
    let again = test.receive(queue, 9, 60_000);
    assert_eq!((again.len(), again[0].id), (1, first[0].id));
    test.ack(queue, &[first[1].receipt]);
    assert!(!test.machine().has_ready(queue));
    test.ack(queue, &[again[0].receipt]);
    assert_eq!(test.receive_bodies(queue, 9, 60_000), ["a3", "a4"]);
}

#[test]
fn purged_message_does_not_block_its_message_group() {
    let (mut test, queue) = queue_with(&["a1", "a2"]);
    test.receive(queue, 1, 60_000);
    test.run(&Command::Purge { queue });
    send(&mut test, queue, &["a3"]);
    assert_eq!(test.receive_bodies(queue, 9, 60_000), ["a3"]);
}

#[test]
fn shorter_default_delay_keeps_the_order_of_a_message_group() {
    let (mut test, queue) = queue_with(&["c1"]);
    test.set_attributes(AttributeChanges { delay_s: Some(5), ..AttributeChanges::default() });
    send(&mut test, queue, &["a1"]);
    test.set_attributes(AttributeChanges { delay_s: Some(0), ..AttributeChanges::default() });
    send(&mut test, queue, &["a2", "b1"]);
    assert_eq!(test.receive_bodies(queue, 9, 60_000), ["c1", "b1"]);
    test.advance_ms(5_000);
    send(&mut test, queue, &["a3"]);
    test.tick();
    send(&mut test, queue, &["a4"]);
    assert_eq!(test.receive_bodies(queue, 9, 60_000), ["a1", "a2", "a3", "a4"]);
}

#[test]
fn partly_returned_batch_keeps_its_order_through_a_migration() {
    let (mut source, queue) = queue_with(&["a1", "a2", "a3", "a4", "a5"]);
    let first = source.receive(queue, 4, 1_000);
    // The lease of a1 becomes the newest, and a3 is visible between leased messages.
    source.release(queue, first[0].receipt, 0);
    source.release(queue, first[2].receipt, 0);
    assert_eq!(source.receive_bodies(queue, 9, 1_000), ["a1"]);
    let mut target = TestShard::with_id(REMOTE);
    start_migration(&mut source, REMOTE);
    run_until_idle(&mut source, &mut target);
    let queue = target.machine().queue_id("orders").expect("it has migrated");
    assert_eq!(send(&mut target, queue, &["a6"]), [6], "FIFO sequence numbers continue");
    assert_eq!(target.counts(queue), (3, 3, 0));
    target.advance_ms(1_000);
    target.tick();
    assert_eq!(target.receive_bodies(queue, 9, 1_000), ["a1", "a2", "a3", "a4", "a5", "a6"]);
}

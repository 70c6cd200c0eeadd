//! Queues with more lanes than one step visits. What concerns all lanes takes effect at once,
//! writes a limited number of rows, and is finished by ticks. The state is reloaded after each
//! step.

use std::collections::BTreeSet;
use std::ops::Range;

use tercet_machine::{Machine as _, MemoryStore};
use tercet_queue_core::limits::{MAX_BATCH, MAX_LANES_PER_STEP, MAX_REWIND_POSITIONS};
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, LeasedMessage, MigrationPhase, NewMessage, QueueId,
    Refusal, Reply, SettleAction,
};

use crate::migrations::{REMOTE, deliver_outbox, run_until_idle, run_until_phase, start_migration};
use crate::test_shard::{START, TestShard, in_lane, message};

const LANES: usize = 3 * MAX_LANES_PER_STEP;

/// Makes the message of the lane with this number.
type MessageOf = fn(usize) -> NewMessage;

fn in_group(number: usize) -> NewMessage {
    in_lane("x", (4, "", &format!("order-{number}")))
}

fn of_tenant(number: usize) -> NewMessage {
    in_lane("x", (4, &format!("user-{number}"), ""))
}

fn delayed_in_group(number: usize) -> NewMessage {
    NewMessage { delay_ms: Some(60_000), ..in_group(number) }
}

fn send_each(test: &mut TestShard, queue: QueueId, numbers: Range<usize>, make: MessageOf) {
    for numbers in numbers.collect::<Vec<_>>().chunks(MAX_BATCH) {
        let messages = numbers.iter().copied().map(make).collect();
        let reply = test.run_without_reload(&Command::Send { queue, messages });
        assert!(matches!(reply, Reply::Sent { .. }), "{reply:?}");
    }
    test.check_reload();
}

/// Receives until nothing is ready.
fn receive_all(test: &mut TestShard, queue: QueueId) -> Vec<LeasedMessage> {
    let (mut all, receive) = (Vec::new(), Command::Receive { queue, count: 128, lease_ms: None });
    while let Reply::Received { deliveries, .. } = test.run_without_reload(&receive) {
        all.extend(deliveries);
    }
    test.check_reload();
    all
}

fn ack_all(test: &mut TestShard, queue: QueueId, deliveries: &[LeasedMessage]) {
    for deliveries in deliveries.chunks(MAX_BATCH) {
        let receipts = deliveries.iter().map(|delivery| delivery.receipt);
        test.run_without_reload(&Command::settle_each(queue, receipts, SettleAction::Ack));
    }
    test.check_reload();
}

/// Runs a command, and checks that it changes the rows of no more lanes than a step may.
fn run_step(test: &mut TestShard, command: &Command) -> Reply {
    let lane_rows = |store: &MemoryStore| -> BTreeSet<_> {
        let rows = store.rows().filter(|(key, _)| [0x1a, 0x24].contains(&key[0]));
        rows.map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
    };
    let before = lane_rows(&test.store);
    let reply = test.run(command);
    let changed = before.difference(&lane_rows(&test.store)).count();
    // A lane has two such rows, and a removed lane may change the row of one other lane.
    assert!(changed <= 2 * MAX_LANES_PER_STEP + 1, "{changed} rows of lanes were changed");
    reply
}

fn tick_in_steps(test: &mut TestShard) {
    while let Some(tick) = test.machine().due(&test.store, test.now).expect("rows can be read") {
        run_step(test, &tick);
    }
}

#[cfg(feature = "slow")]
#[test]
fn purge_drops_all_lanes_at_once_and_spares_later_messages() {
    let table: [(MessageOf, MessageOf); 3] =
        [(in_group, in_group), (of_tenant, of_tenant), (delayed_in_group, in_group)];
    for (old, new) in table {
        let (mut test, queue) = TestShard::with_queue(Attributes::default());
        send_each(&mut test, queue, 0..LANES, old);
        let purge = Command::Purge { queue };
        assert_eq!(run_step(&mut test, &purge), Reply::Purged { messages: LANES as u64 });
        assert_eq!((test.counts(queue), receive_all(&mut test, queue)), ((0, 0, 0), vec![]));
        // No step has visited these lanes yet, and the second purge comes before one has.
        send_each(&mut test, queue, LANES - 5..LANES, new);
        assert_eq!(run_step(&mut test, &purge), Reply::Purged { messages: 5 });
        send_each(&mut test, queue, LANES - 9..LANES, new);
        tick_in_steps(&mut test);
        assert_eq!((test.counts(queue), test.status(queue).memory.lanes), ((9, 0, 0), 9));
        let deliveries = receive_all(&mut test, queue);
        ack_all(&mut test, queue, &deliveries);
        assert_eq!((deliveries.len(), test.leftover_rows()), (9, 0));
    }
}

#[cfg(feature = "slow")]
#[test]
fn deleted_queue_is_erased_in_steps() {
    for make in [in_group, of_tenant, delayed_in_group] {
        let (mut test, queue) = TestShard::with_queue(Attributes::default());
        send_each(&mut test, queue, 0..LANES, make);
        run_step(&mut test, &Command::DeleteQueue { name: "orders".to_owned() });
        tick_in_steps(&mut test);
        assert_eq!(test.leftover_rows(), 0);
    }
}

#[cfg(feature = "slow")]
#[test]
fn tenants_and_message_groups_take_turns_in_the_order_of_their_arrival() {
    for make in [in_group, of_tenant] {
        let (mut test, queue) = TestShard::with_queue(Attributes::default());
        send_each(&mut test, queue, 0..LANES, make);
        send_each(&mut test, queue, 0..LANES, make);
        let mut deliveries = receive_all(&mut test, queue);
        ack_all(&mut test, queue, &deliveries);
        deliveries.extend(receive_all(&mut test, queue));
        assert_eq!(deliveries.len(), 2 * LANES);
        assert!(deliveries.is_sorted_by_key(|delivery| delivery.id));
    }
}

#[cfg(feature = "slow")]
#[test]
fn rewind_takes_rounds_and_turning_it_off_takes_steps() {
    let (mut test, queue) =
        TestShard::with_queue(Attributes { rewind_s: 3_600, ..Attributes::default() });
    send_each(&mut test, queue, 0..LANES, in_group);
    let deliveries = receive_all(&mut test, queue);
    ack_all(&mut test, queue, &deliveries);
    // A round ends after a limited number of lanes, even if none of them has anything to restore.
    for (to, restored) in [(START.plus(1), 0), (START, LANES)] {
        let (mut rounds, mut from) = (0, Some(0));
        while from.is_some() {
            let round = test.machine().rewind_positions(&test.store, queue, to, from);
            let round = round.expect("rows can be read");
            test.run(&Command::Rewind { queue, to, positions: round.positions });
            (rounds, from) = (rounds + 1, round.next);
        }
        assert_eq!((rounds, test.counts(queue).0), (LANES / MAX_REWIND_POSITIONS, restored as u64));
    }
    let deliveries = receive_all(&mut test, queue);
    ack_all(&mut test, queue, &deliveries);
    for rewind_s in [Some(0), Some(3_600)] {
        let changes = AttributeChanges { rewind_s, ..AttributeChanges::default() };
        run_step(&mut test, &Command::SetQueueAttributes { name: "orders".to_owned(), changes });
        assert_eq!(test.status(queue).counts.rewindable, 0);
    }
    send_each(&mut test, queue, LANES - 1..LANES, in_group);
    let deliveries = receive_all(&mut test, queue);
    ack_all(&mut test, queue, &deliveries);
    tick_in_steps(&mut test);
    let status = test.status(queue);
    assert_eq!((status.counts.rewindable, status.counts.stale, status.memory.lanes), (1, 0, 1));
}

#[cfg(feature = "slow")]
#[test]
fn message_groups_resume_in_steps_after_a_migration() {
    let (mut local, queue) = TestShard::with_queue(Attributes::default());
    let mut remote = TestShard::with_id(REMOTE);
    let last = NewMessage { group: in_group(LANES - 1).group, ..message("old", 0) };
    local.send_messages(queue, vec![last]);
    start_migration(&mut local, REMOTE);
    run_until_phase(&mut local, &mut remote, MigrationPhase::Backlog);
    deliver_outbox(&mut local, &mut remote);
    let target = remote.machine().queue_id("orders").expect("the queue is open");
    send_each(&mut remote, target, 0..LANES, in_group);
    assert_eq!(remote.machine().ready(target), Some(0), "older messages may still arrive");
    run_until_phase(&mut local, &mut remote, MigrationPhase::Done);
    deliver_outbox(&mut local, &mut remote);
    assert_eq!(remote.machine().ready(target), Some(MAX_LANES_PER_STEP as u64 + 1));
    run_until_idle(&mut local, &mut remote);
    let deliveries = receive_all(&mut remote, target);
    let is_old = |delivery: &LeasedMessage| remote.body(delivery.id) == "old";
    assert_eq!((deliveries.len(), deliveries.iter().any(is_old)), (LANES, true));
    ack_all(&mut remote, target, &deliveries);
    assert_eq!(receive_all(&mut remote, target).len(), 1, "it has waited for the older message");
}

#[test]
fn one_queue_cannot_take_all_lanes_of_its_shard() {
    let mut test = TestShard::new();
    let queues = ["a", "b", "c"].map(|name| test.create(name, Attributes::default()));
    test.set_lane_limit(400);
    for (queue, lanes) in queues.into_iter().zip([200, 100, 50]) {
        send_each(&mut test, queue, 0..lanes, in_group);
        let one_more = Command::Send { queue, messages: vec![in_group(lanes)] };
        assert_eq!(test.run(&one_more), Reply::Refused(Refusal::TooManyLanes));
    }
}

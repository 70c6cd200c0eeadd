//! Shards that continue from a copy: the hold after a restore, and the traffic with other shards
//! after a recovery.

use tercet_machine::{Machine as _, MemoryStore, RecoveryState, Resumption, Rows, SystemCommand};
use tercet_queue_core::limits::DOUBTFUL_TRANSIT_MS;
use tercet_queue_core::{
    Attributes, Command, MigrationPhase, QueueId, Reply, Schedule, TopicAttributes,
};

use crate::migrations::{
    REMOTE, deliver_outbox, migrate, phase, run_until_idle, run_until_phase, start_migration,
    tick_once,
};
use crate::schedules::{put, schedule};
use crate::shard_transfers::{fail_one, remote_dead_letter_policy};
use crate::test_shard::{TestShard, in_lane};
use crate::topics::{create_topic, publish, pushed, subscribe};
use crate::transactions::{COMMIT, confirm, send_half_messages, transactional_queue};

const MONTH_MS: u64 = 30 * 86_400_000;

/// Replaces the rows by an earlier copy, and applies the first entry.
fn resume(test: &mut TestShard, copy: MemoryStore, is_restore: bool) {
    test.store = copy;
    let mut state = RecoveryState::load(&test.store).expect("rows are valid");
    let resumption =
        Resumption { is_restore, is_behind: !is_restore, shard_count: 9, ..Resumption::default() };
    state.begin(resumption, false);
    let mut changes = Rows::default();
    state.put(&mut changes);
    test.store.commit(&changes);
    test.host = test.store.host(test.shard).expect("rows are valid");
    test.advance_ms(1);
    test.run_system(SystemCommand::Unlock {});
}

pub(crate) fn restore(test: &mut TestShard, copy: MemoryStore) {
    resume(test, copy, true);
}

fn recover(test: &mut TestShard, copy: MemoryStore) {
    resume(test, copy, false);
}

#[test]
fn a_restored_shard_holds_expiry_and_schedules_until_it_is_released() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("old", 0), ("older", 0)]);
    put(&mut test, queue, schedule("nightly"));
    let copy = test.store.clone();
    test.advance_ms(MONTH_MS);
    restore(&mut test, copy);
    test.run_system(SystemCommand::SuspendExpiry { time: test.now });
    test.send(queue, &[("new", 0)]);
    let topic = create_topic(&mut test, "news", TopicAttributes::default());
    subscribe(&mut test, "news", "web", pushed());
    publish(&mut test, topic, &[("a", &[])]);
    // Accepting the time is no release.
    test.run_system(SystemCommand::AcceptTime { epoch: 1, set_back_to: None });
    test.tick();
    let state = |test: &TestShard| {
        let machine = test.machine();
        let due = machine.queues_with_due_schedules(test.now).count();
        (test.counts(queue).0, due)
    };
    assert_eq!(state(&test), (3, 0));
    assert_eq!(
        test.machine().describe_activation(&test.store, test.now).expect("rows can be read"),
        [
            "queue `orders`: 2 of 3 messages would expire",
            "queue `orders`: schedule `nightly` is overdue, and would send at once",
            "subscription `web` of topic `news`: 1 messages would be posted to its endpoint",
        ]
    );
    test.run_system(SystemCommand::Activate {});
    test.tick();
    assert_eq!((state(&test), test.machine().is_expiry_suspended()), ((1, 1), false));
}

fn send_to_group(test: &mut TestShard, queue: QueueId) -> (u64, u64) {
    match test.run(&Command::Send { queue, messages: vec![in_lane("a", (0, "", "group"))] }) {
        Reply::Sent { ids, sequences, .. } => (ids[0].0, sequences[0]),
        other => panic!("unexpected reply {other:?}"),
    }
}

#[test]
fn ids_and_sequence_numbers_grow_even_if_one_backup_is_restored_twice() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let backup = test.store.clone();
    let mut last = send_to_group(&mut test, queue);
    for _ in 0..3 {
        test.advance_ms(60_000);
        restore(&mut test, backup.clone());
        let next = send_to_group(&mut test, queue);
        assert!(next.0 > last.0 && next.1 > last.1, "{next:?} after {last:?}");
        last = next;
    }
}

/// A queue with one message, and its dead-letter queue in another shard.
fn with_remote_dead_letters() -> (TestShard, QueueId, TestShard, QueueId) {
    let (mut local, queue) = TestShard::with_queue(remote_dead_letter_policy(1));
    let mut remote = TestShard::with_id(REMOTE);
    let dead = remote.create("dead", Attributes::default());
    local.send(queue, &[("poison", 0)]);
    (local, queue, remote, dead)
}

#[test]
fn a_message_that_leaves_a_recovered_shard_again_has_a_body_of_its_own() {
    let (mut local, queue, mut remote, dead) = with_remote_dead_letters();
    let copy = local.store.clone();
    fail_one(&mut local, queue);
    run_until_idle(&mut local, &mut remote);
    recover(&mut local, copy);
    fail_one(&mut local, queue);
    run_until_idle(&mut local, &mut remote);
    let first = remote.receive(dead, 1, 1_000)[0].receipt;
    remote.ack(dead, &[first]);
    assert_eq!(remote.receive_bodies(dead, 9, 1_000), ["poison"]);
    assert_eq!(local.counts(queue), (0, 0, 0));
}

#[test]
fn a_transfer_whose_answer_is_lost_ends_and_the_gap_is_counted() {
    let (mut local, queue, mut remote, _) = with_remote_dead_letters();
    let copy = remote.store.clone();
    fail_one(&mut local, queue);
    deliver_outbox(&mut local, &mut remote);
    recover(&mut remote, copy);
    run_until_idle(&mut local, &mut remote);
    assert_eq!(local.counts(queue), (0, 0, 1));
    local.advance_ms(DOUBTFUL_TRANSIT_MS.into());
    local.tick();
    assert_eq!((local.counts(queue), local.status(queue).totals.lost), ((0, 0, 0), 1));

    local.send(queue, &[("next", 0)]);
    fail_one(&mut local, queue);
    run_until_idle(&mut local, &mut remote);
    let dead = remote.machine().queue_id("dead").expect("it is in the copy");
    assert_eq!(remote.receive_bodies(dead, 9, 1_000), ["next"]);
    assert_eq!(remote.host.recovery().lost_records, 1);
}

/// Either shard goes back from each step of a migration to each earlier one.
#[test]
fn a_migration_ends_whatever_a_recovery_has_lost_of_it() {
    let start = || {
        let (mut local, queue) = TestShard::with_queue(Attributes::default());
        local.send(queue, &[("a", 0), ("b", 0), ("c", 0)]);
        start_migration(&mut local, REMOTE);
        (local, TestShard::with_id(REMOTE))
    };
    let step = |local: &mut TestShard, remote: &mut TestShard| {
        deliver_outbox(local, remote) || deliver_outbox(remote, local) || tick_once(local)
    };
    let (mut local, mut remote) = start();
    let steps = (0..).take_while(|_| step(&mut local, &mut remote)).count();
    for (copied, lost, is_source) in (0..=steps)
        .flat_map(|copied| (copied..=steps).map(move |lost| (copied, lost)))
        .flat_map(|(copied, lost)| [(copied, lost, true), (copied, lost, false)])
    {
        let (mut local, mut remote) = start();
        (0..copied).for_each(|_| _ = step(&mut local, &mut remote));
        let copy = if is_source { local.store.clone() } else { remote.store.clone() };
        (copied..lost).for_each(|_| _ = step(&mut local, &mut remote));
        let forgotten =
            if is_source { 0 } else { remote.store.bodies().count() - copy.bodies().count() };
        recover(if is_source { &mut local } else { &mut remote }, copy);
        run_until_idle(&mut local, &mut remote);
        let case = format!("copied {copied}, lost {lost}, source {is_source}");
        assert!(!phase(&local).is_some_and(MigrationPhase::is_running), "{case}");
        assert_eq!(remote.machine().incoming_queue_id("orders"), None, "{case}");
        let mut bodies = Vec::new();
        for test in [&mut local, &mut remote] {
            if let Some(queue) = test.machine().queue_id("orders") {
                bodies.extend(test.receive_bodies(queue, 9, 1_000));
            }
        }
        // Only what the lost replicas of the target had taken is gone.
        let kept = ["a", "b", "c"].iter().filter(|it| bodies.iter().any(|body| body == *it));
        assert_eq!(kept.count(), 3 - forgotten, "{case}");
        let has_queue = |test: &TestShard| test.machine().queue_id("orders").is_some();
        assert!(has_queue(&local) || has_queue(&remote), "{case}");
    }
}

#[test]
fn a_source_that_has_lost_the_cutover_hands_its_queue_over_again() {
    let (mut local, queue) = TestShard::with_queue(Attributes::default());
    let mut remote = TestShard::with_id(REMOTE);
    local.send(queue, &[("a", 0)]);
    let copy = local.store.clone();
    start_migration(&mut local, REMOTE);
    run_until_phase(&mut local, &mut remote, MigrationPhase::Backlog);
    deliver_outbox(&mut local, &mut remote);
    recover(&mut local, copy);
    run_until_idle(&mut local, &mut remote);
    assert_eq!(local.machine().queue_id("orders"), None);
    let target = remote.machine().queue_id("orders").expect("it is open");
    assert_eq!(remote.receive_bodies(target, 9, 1_000), ["a"]);
}

#[test]
fn a_transfer_to_a_slow_shard_survives_the_recovery_of_a_third_one() {
    let (mut local, queue) = TestShard::with_queue(remote_dead_letter_policy(1));
    local.send(queue, &[("poison", 0)]);
    fail_one(&mut local, queue);
    let mut third = TestShard::with_id(tercet_machine::ShardId(2));
    recover(&mut third, MemoryStore::default());
    deliver_outbox(&mut third, &mut local);
    local.advance_ms(DOUBTFUL_TRANSIT_MS.into());
    local.tick();
    // The dead-letter queue does not exist, so the body comes back.
    let mut remote = TestShard::with_id(REMOTE);
    deliver_outbox(&mut local, &mut remote);
    deliver_outbox(&mut remote, &mut local);
    assert_eq!((local.status(queue).totals.lost, local.store.bodies().count()), (0, 1));
}

#[test]
fn a_target_that_has_lost_a_whole_queue_counts_the_gap_at_once() {
    let (mut local, queue) = TestShard::with_queue(Attributes::default());
    let mut remote = TestShard::with_id(REMOTE);
    local.send(queue, &[("a", 0)]);
    let copy = remote.store.clone();
    start_migration(&mut local, REMOTE);
    run_until_idle(&mut local, &mut remote);
    recover(&mut remote, copy);
    run_until_idle(&mut local, &mut remote);
    assert!(remote.host.recovery().lost_records > 0);
}

/// The source has sent everything, but the target was down and has taken none of it.
fn migrate_to_a_target_that_forgets(local: &mut TestShard) -> TestShard {
    let mut remote = TestShard::with_id(REMOTE);
    let copy = remote.store.clone();
    start_migration(local, REMOTE);
    run_until_phase(local, &mut remote, MigrationPhase::DedupIds);
    while tick_once(local) {}
    assert_eq!(phase(local), Some(MigrationPhase::Done));
    recover(&mut remote, copy);
    remote
}

#[test]
fn a_forgotten_queue_comes_back_with_all_that_was_still_on_its_way() {
    let (mut local, queue) = transactional_queue(60, 3);
    let before = send_to_group(&mut local, queue);
    let receipt = local.receive(queue, 1, 600_000)[0].receipt;
    local.send(queue, &[("waiting", 0)]);
    let half = send_half_messages(&mut local, queue, &["half"]);
    put(&mut local, queue, Schedule { next: None, ..schedule("nightly") });
    let attributes = local.status(queue).attributes;
    let mut remote = migrate_to_a_target_that_forgets(&mut local);
    run_until_idle(&mut local, &mut remote);

    let target = remote.machine().queue_id("orders").expect("it is created again");
    assert_eq!(remote.status(target).attributes, attributes);
    assert_eq!(remote.machine().schedules(target).count(), 1);
    remote.ack(target, &[receipt]);
    assert_eq!(confirm(&mut remote, target, &half, COMMIT), [None]);
    assert_eq!(remote.receive_bodies(target, 9, 1_000), ["waiting", "half"]);
    assert!(send_to_group(&mut remote, target).1 > before.1);
}

#[test]
fn a_forgotten_queue_is_merged_into_one_that_was_created_in_its_place() {
    let (mut local, queue) = TestShard::with_queue(Attributes::default());
    local.send(queue, &[("old", 0)]);
    let mut remote = migrate_to_a_target_that_forgets(&mut local);
    let target = remote.create("orders", Attributes::default());
    remote.send(target, &[("new", 0)]);
    run_until_idle(&mut local, &mut remote);
    assert_eq!(remote.receive_bodies(target, 9, 1_000), ["new", "old"]);
}

#[test]
fn a_migrated_queue_whose_deletion_is_remembered_stays_deleted() {
    let (mut local, _) = TestShard::with_queue(Attributes::default());
    let (mut remote, _) = migrate(&mut local);
    remote.run(&Command::DeleteQueue { name: "orders".to_owned() });
    let copy = remote.store.clone();
    recover(&mut remote, copy);
    run_until_idle(&mut local, &mut remote);
    assert_eq!(remote.machine().queue_id("orders"), None);
}

#[test]
fn a_lease_that_is_handed_over_twice_does_not_replace_the_first() {
    let (mut local, queue) = TestShard::with_queue(Attributes::default());
    let mut remote = TestShard::with_id(REMOTE);
    local.send(queue, &[("leased", 0), ("waiting", 0)]);
    let receipt = local.receive(queue, 1, 600_000)[0].receipt;
    let copy = local.store.clone();
    start_migration(&mut local, REMOTE);
    run_until_phase(&mut local, &mut remote, MigrationPhase::Backlog);
    deliver_outbox(&mut local, &mut remote);
    recover(&mut local, copy);
    run_until_idle(&mut local, &mut remote);
    let target = remote.machine().queue_id("orders").expect("it is open");
    remote.ack(target, &[receipt]);
    assert_eq!(remote.receive_bodies(target, 9, 1_000), ["leased", "waiting"]);
}

//! Tests of the simulation itself. Each test plants one bug in the queue's state machine or injects
//! a fault that no cluster survives, and the expected invariant must report it.

use std::time::Duration;

use rand::rngs::StdRng;

use crate::harness::MEMBERS;
use crate::nemesis;
use crate::queue_machine::{QueueBug, last_panic_index, plant};
use crate::run::{LIVENESS_TIMEOUT, QueueRun, in_simulated_time, run_seed};
use crate::seeds::env_number;

/// A planted bug can keep a queue from draining, so these runs give up early.
const SHORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Several seeds are tried, because a single one may not trigger the bug.
const SEEDS: std::ops::Range<u64> = 5..10;

fn assert_detected(name: &str, bug: QueueBug, expected_label: &str) {
    plant(bug);
    let run =
        |seed| in_simulated_time(seed, run_seed(seed, SHORT_TIMEOUT, nemesis::no_faults)).err();
    let violations = SEEDS.into_iter().find_map(run);
    plant(QueueBug::None);
    let Some(violations) = violations else { panic!("{name}: no invariant was violated") };
    assert!(
        violations.lines().any(|line| line.starts_with(expected_label)),
        "{name}: other violations:\n{violations}"
    );
}

macro_rules! detects {
    ($($name:ident: $bug:ident, $label:literal;)*) => {
        $(#[test]
        fn $name() {
            assert_detected(stringify!($name), QueueBug::$bug, $label);
        })*
    };
}

detects! {
    detects_lost_sends: LosesSends, "lost";
    detects_forgotten_acks: ForgetsAcks, "redelivered";
    detects_shortened_leases: ShortensLeases, "lease overlap";
    detects_reused_receipts: ReusesReceipts, "receipt order";
    detects_shortened_delays: ShortensDelays, "delay";
    detects_ignored_message_groups: IgnoresGroups, "group order";
    detects_duplicated_sends: DuplicatesSends, "duplicated";
    detects_diverging_replicas: Diverges, "the replicas differ";
    detects_dropped_dead_letters: DropsDeadLetters, "lost";
    detects_ignored_filters: IgnoresFilters, "topic filter";
    detects_lost_publishes: LosesPublishes, "topic loss";
    detects_duplicated_publishes: ForgetsPublishes, "topic duplicate";
    detects_reordered_publishes: ReversesPublishes, "topic order";
    detects_too_many_in_flight: RaisesMaxInFlight, "max in flight";
    detects_too_many_in_flight_for_a_tenant: RaisesTenantMaxInFlight, "tenant max in flight";
    detects_an_exceeded_rate: RaisesRate, "rate";
    detects_an_exceeded_rate_of_a_tenant: RaisesTenantRate, "tenant rate";
    detects_ignored_pauses: IgnoresPauses, "pause";
    detects_a_shortened_backoff: HalvesBackoff, "backoff";
    detects_repeated_due_times: RepeatsDueTimes, "schedule duplicate";
    detects_skipped_due_times: SkipsDueTimes, "schedule loss";
}

/// Checks that all invariants hold despite a bug that panics in `apply`. The shard recovers because
/// the simulated operator installs a fix, or because a snapshot replaces the entry.
/// `TERCET_FROM` and `TERCET_SEEDS` set the first seed and the number of seeds.
fn assert_survived(bug: QueueBug, nemesis: impl AsyncFn(&QueueRun, &mut StdRng) + Copy) {
    let mut has_panicked = false;
    let first = env_number("TERCET_FROM").unwrap_or(SEEDS.start);
    for seed in first..first + env_number("TERCET_SEEDS").unwrap_or(SEEDS.end - SEEDS.start) {
        plant(bug);
        let result = in_simulated_time(seed, run_seed(seed, LIVENESS_TIMEOUT, nemesis));
        if let Err(violations) = result {
            panic!("seed {seed}: {violations}");
        }
        has_panicked |= last_panic_index() != 0;
    }
    plant(QueueBug::None);
    assert!(has_panicked, "the bug was never triggered");
}

#[test]
fn invariants_hold_after_a_panic_on_all_replicas() {
    assert_survived(QueueBug::Panics, nemesis::random_faults);
}

#[test]
fn invariants_hold_after_a_panic_on_some_replicas() {
    assert_survived(QueueBug::PanicsOnSomeReplicas, nemesis::random_faults);
}

#[test]
fn invariants_hold_if_nodes_stop_on_a_corrupt_log_while_the_shard_is_halted() {
    for bug in [QueueBug::Panics, QueueBug::PanicsOnSomeReplicas] {
        assert_survived(bug, nemesis::corruption_while_halted);
    }
}

#[test]
fn detects_synced_writes_lost_on_all_disks() {
    let lose_entries = async |run: &QueueRun, _: &mut StdRng| {
        tokio::time::sleep(Duration::from_secs(4)).await;
        for node in 1..=MEMBERS {
            run.harness.cluster.kill(node).await;
        }
        for node in 1..=MEMBERS {
            run.harness.cluster.lose_synced_entries(node, 40);
        }
    };
    let violations = in_simulated_time(9, run_seed(9, SHORT_TIMEOUT, lose_entries))
        .expect_err("the checker missed the lost writes");
    assert!(violations.lines().any(|line| line.starts_with("lost")), "{violations}");
}

#[test]
fn detects_a_panic_of_a_node() {
    let panic_on_leader = async |run: &QueueRun, _: &mut StdRng| {
        tokio::time::sleep(Duration::from_secs(1)).await;
        run.harness.cluster.panic_on_next_write(run.harness.cluster.leader().unwrap_or(1));
        tokio::time::sleep(Duration::from_secs(2)).await;
    };
    let violations = in_simulated_time(9, run_seed(9, SHORT_TIMEOUT, panic_on_leader))
        .expect_err("the checker missed the panic");
    assert!(violations.lines().any(|line| line.starts_with("panic")), "{violations}");
}

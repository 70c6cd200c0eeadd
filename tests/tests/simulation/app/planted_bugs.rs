//! Tests of the app simulation itself. Each test plants one bug in a state machine or injects a
//! fault that no cluster survives, and the expected invariants must report it.

use std::time::Duration;

use rand::rngs::StdRng;
use tercet_queue_core::Command;
use tercet_queue_core::planted_bug::plant_bug;

use super::environment::{Environment, SET_COUNTS};
use super::harness::MEMBERS;
use super::machines::{AppBug, plant};
use super::run::{in_simulated_time, no_faults, run_seed};

/// A planted bug can keep work from finishing, so these runs give up early.
const SHORT_TIMEOUT: Duration = Duration::from_secs(8);

/// Several seeds are tried, because a single one may not trigger the bug. All have the fewest sets.
const SEEDS: [u64; 5] = [0, SET_COUNTS, 2 * SET_COUNTS, 3 * SET_COUNTS, 4 * SET_COUNTS];

fn assert_detected(name: &str, bug: AppBug, expected_labels: &[&str]) {
    let mut reports = Vec::new();
    for seed in SEEDS {
        plant(bug);
        let violations = in_simulated_time(seed, run_seed(seed, SHORT_TIMEOUT, no_faults)).err();
        plant(AppBug::None);
        let is_reported = |label: &&str| {
            violations
                .iter()
                .flat_map(|violations| violations.lines())
                .any(|line| line.starts_with(label))
        };
        if expected_labels.iter().all(is_reported) {
            return;
        }
        reports.extend(violations);
    }
    panic!("{name}: expected {expected_labels:?}, found:\n{}", reports.join("\n\n"));
}

macro_rules! detects {
    ($($name:ident: $bug:ident, [$($label:literal),+];)*) => {
        $(#[test]
        fn $name() {
            assert_detected(stringify!($name), AppBug::$bug, &[$($label),+]);
        })*
    };
}

detects! {
    detects_lost_transfers: LosesTransfers, ["lost"];
    detects_forgotten_idempotency_keys: ForgetsIds, ["duplicated", "retry"];
    detects_created_money: CreatesMoney, ["sum", "balance", "audit"];
    detects_wrong_amounts: BooksWrongAmounts, ["unrequested"];
    detects_dropped_incoming_payments: DropsIncomingPayments, ["cross-shard", "sum"];
    detects_overdrafts: Overdraws, ["overdraft"];
    detects_partial_chains: BooksPartialChains, ["refused", "chain"];
    detects_dropped_credits: DropsCredits, ["credit", "refund"];
    detects_second_shares: GivesSecondShares, ["packet"];
    detects_overstated_shares: OverstatesShares, ["open"];
    detects_dropped_notices: DropsNotices, ["copy", "receipt", "totals"];
    detects_diverging_replicas: Diverges, ["the replicas differ"];
}

#[test]
fn detects_lost_queue_messages() {
    // Each test has a thread of its own.
    plant_bug(|context, command, rows, apply| {
        let purge = match command {
            Command::Send { queue, .. } if context.index.0.is_multiple_of(3) => {
                Some(Command::Purge { queue })
            }
            _ => None,
        };
        let reply = apply(command, rows);
        if let Some(purge) = purge {
            apply(purge, rows);
        }
        reply
    });
    let run_with_bug =
        |seed| in_simulated_time(seed, run_seed(seed, SHORT_TIMEOUT, no_faults)).err();
    let violations =
        SEEDS.into_iter().find_map(run_with_bug).expect("the checker missed the lost messages");
    assert!(violations.lines().any(|line| line.starts_with("order")), "{violations}");
}

#[test]
fn detects_synced_writes_lost_on_all_disks() {
    let lose_entries = async |env: &Environment, _: &mut StdRng| {
        tokio::time::sleep(Duration::from_secs(4)).await;
        for shard in env.ledger_shards() {
            let cluster = &env.ledger(shard).cluster;
            for node in 1..=MEMBERS {
                cluster.kill(node).await;
            }
            (1..=MEMBERS).for_each(|node| cluster.lose_synced_entries(node, 40));
        }
    };
    let violations = in_simulated_time(SEEDS[0], run_seed(SEEDS[0], SHORT_TIMEOUT, lose_entries))
        .expect_err("the checker missed the lost writes");
    assert!(violations.lines().any(|line| line.starts_with("lost")), "{violations}");
}

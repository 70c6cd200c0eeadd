//! The nemesis, as in Jepsen: it injects random faults into a simulated cluster while the workload
//! runs. A correct cluster survives all of them.

use std::time::Duration;

use rand::Rng as _;
use rand::rngs::StdRng;
use tercet_machine::Machine;

use super::harness::{ClusterHarness, MEMBERS};

/// Duration of the fault phase, in simulated time.
pub(crate) const FAULT_PHASE: Duration = Duration::from_secs(12);
/// Duration of a run without faults.
pub(crate) const QUIET_PHASE: Duration = Duration::from_secs(5);
const HOUR_MS: i64 = 3_600_000;

/// Sum of the weights of all faults in [`inject_fault`].
const TOTAL_FAULT_WEIGHT: u32 = 22;
/// A corruption fault damages every nth committed entry.
const CORRUPT_INTERVAL: u64 = 3;

/// Injects or heals one random fault. Clock jumps affect only `skewed_node`. Returns an error if
/// the cluster violates an invariant meanwhile.
pub(crate) async fn inject_fault<M: Machine>(
    harness: &ClusterHarness<M>,
    rng: &mut StdRng,
    skewed_node: u64,
) -> Result<(), String> {
    harness.kill_failed_nodes().await;
    let (node, peer) = (harness.random_node(rng), harness.random_node(rng));
    let (cluster, network) = (&harness.cluster, harness.cluster.network());
    let event = match rng.random_range(0..TOTAL_FAULT_WEIGHT) {
        0 => {
            cluster.kill(node).await;
            format!("kill {node}")
        }
        1 => {
            cluster.kill_host(node).await;
            format!("kill the host of {node}")
        }
        2 => {
            let leader = cluster.leader().unwrap_or(node);
            cluster.kill(leader).await;
            format!("kill the leader {leader}")
        }
        3..=4 => {
            let (prefers_leader, written_percent) =
                (rng.random_range(0..2) == 0, rng.random_range(0..=100));
            let victim = cluster.leader().filter(|_| prefers_leader).unwrap_or(node);
            cluster.kill_during_write(victim, written_percent).await;
            format!("kill {victim} with {written_percent} % of a write on disk")
        }
        5..=8 => {
            harness.restart(node).await?;
            format!("start {node}")
        }
        9..=14 => inject_network_fault(harness, rng, (node, peer)),
        15 => {
            let latency_us = rng.random_range(200..250_000);
            if latency_us % 2 == 0 {
                network.slow_disk(node, Duration::from_micros(latency_us));
                format!("fsyncs of {node} take {latency_us} us longer")
            } else {
                network.set_fsync_latency(100..latency_us);
                format!("fsyncs take up to {latency_us} us")
            }
        }
        16 => {
            let by_ms = rng.random_range(-HOUR_MS..HOUR_MS);
            cluster.jump_clock(skewed_node, by_ms);
            format!("the clock of {skewed_node} jumps by {by_ms} ms")
        }
        17 => {
            let leaving = rng.random_range(1..=MEMBERS);
            harness.advance_replacement(leaving).await;
            format!("continue the member replacement, or start one for node {leaving}")
        }
        18 => {
            cluster.corrupt_entries(node, CORRUPT_INTERVAL);
            format!("corrupt entries on the disk of {node}")
        }
        _ => inject_disk_fault(harness, rng, node).await?,
    };
    harness.log(&event);
    Ok(())
}

/// Injects a network fault or heals the partitions. Returns a line for the fault log.
fn inject_network_fault<M: Machine>(
    harness: &ClusterHarness<M>,
    rng: &mut StdRng,
    (node, peer): (u64, u64),
) -> String {
    let network = harness.cluster.network();
    match rng.random_range(0..6) {
        0 => {
            network.block(node, peer);
            format!("block messages from {node} to {peer}")
        }
        1 => {
            network.block(node, peer);
            network.block(peer, node);
            format!("block messages between {node} and {peer}")
        }
        2 => {
            for from in 1..=MEMBERS {
                network.block(from, from % MEMBERS + 1);
            }
            "block one direction of the ring of members".to_owned()
        }
        3 => {
            network.pause(node);
            format!("pause {node}")
        }
        4 => {
            network.heal();
            "heal all partitions".to_owned()
        }
        _ => {
            let (delay_us, lost_per_mille) =
                (rng.random_range(100..50_000), rng.random_range(0..30));
            network.set_delay_and_loss(delay_us, lost_per_mille);
            format!("messages take up to {delay_us} us, {lost_per_mille} of 1000 are lost")
        }
    }
}

/// Injects a disk fault or transfers leadership. Returns a line for the fault log, or a violation.
async fn inject_disk_fault<M: Machine>(
    harness: &ClusterHarness<M>,
    rng: &mut StdRng,
    node: u64,
) -> Result<String, String> {
    Ok(match rng.random_range(0..8) {
        5 | 6 => {
            let victim = harness.cluster.leader().filter(|_| rng.random()).unwrap_or(node);
            harness.cluster.hang_disk(victim);
            format!("the disk of {victim} hangs")
        }
        0 => {
            harness.cluster.fail_log_writes(node);
            format!("fsyncs of {node} fail")
        }
        1 => {
            harness.cluster.fail_row_writes(node);
            format!("row writes of {node} fail")
        }
        2 => {
            harness.fill_disk(node);
            format!("fill the disk of {node}")
        }
        3 => {
            harness.free_disk(node);
            format!("free the disk of {node}")
        }
        4 => Box::pin(harness.roll_back_disk(node)).await?,
        _ => {
            // The transfer fails if the node is not the leader or the target is down.
            let result = harness.cluster.transfer_leader(node).await;
            format!("transfer leadership from {node}: {result:?}")
        }
    })
}

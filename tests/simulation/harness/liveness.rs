//! Progress during a fault, as the liveness mode of TigerBeetle's simulator demands it.
//!
//! The faults are frozen, and the cluster gets [`RECOVERY_TIME`]. Then each *unit*, a shard of
//! queues or a set of the app, is probed at each node directly, without retries:
//!
//! | label | demand |
//! |---|---|
//! | stall | a node that reaches a connected majority of a unit serves that unit |
//! | unready | such a node is ready |
//! | slow failure | any other call fails quickly |
//! | false readiness | a node that serves no unit is not ready |
//! | false health | if calls keep failing, health names their node or their shard |
//! | long log | a healthy leader purges its log, whatever its followers do |

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use tercet_machine::ShardId;
use tercet_replica::limits::{MAX_LOG_RETENTION_FACTOR, log_entries_kept};
use tokio::time::{sleep, timeout};

use super::admin::ClusterStatus;
use super::cluster::Cluster;
use super::connectivity::Connectivity;
use super::server::Server;

pub(crate) const RECOVERY_TIME: Duration = Duration::from_secs(5);
const ROUNDS: usize = 2;

/// Why a probe has failed. Each has the name of the call.
#[derive(Debug)]
pub(crate) enum Failure {
    /// It has not failed quickly.
    TooSlow(&'static str),
    Failed(&'static str, String),
}

/// The calls with which a server is probed.
pub(crate) trait Probe {
    /// Makes one call that writes to a unit.
    async fn write(&self, node: u64, unit: u32) -> Result<(), Failure>;

    /// Makes the calls that show that a node serves a unit.
    async fn exercise(&self, node: u64, unit: u32) -> Result<(), Failure>;
}

/// What the probes of one node have found.
struct NodeResult {
    node: u64,
    /// The failed rounds of each unit.
    failures: BTreeMap<u32, Vec<Failure>>,
    /// That before and after the probes, unless it is excused.
    readiness: Vec<Result<(), String>>,
}

/// What works under the frozen faults.
pub(crate) struct Progress {
    pub(crate) connectivity: Connectivity,
    results: Vec<NodeResult>,
}

impl Progress {
    /// A node that has to serve a unit, and does. Another one may serve only by chance.
    pub(crate) fn serving(&self, cluster: &Cluster, unit: u32) -> Option<u64> {
        let serves = |result: &&NodeResult| {
            result.failures[&unit].is_empty()
                && must_serve(cluster, &self.connectivity, result.node, unit)
        };
        self.results.iter().find(serves).map(|result| result.node)
    }
}

/// Reports what does not hold under the cluster's present faults.
pub(crate) async fn check_progress(cluster: &Cluster, probe: &impl Probe) -> Progress {
    let faults = cluster.faults();
    let mut nodes = cluster.members();
    nodes.retain(|node| faults.is_answering(*node));
    let log_ends = log_ends(cluster);
    let recover_and_probe = async || {
        if cluster.world.fault_count.get() > 0 || !cluster.plan.changes.is_empty() {
            // An election takes several round trips, which count between continents.
            let recovery_time = RECOVERY_TIME + cluster.plan.zone_latency * 50;
            let _ = timeout(recovery_time, keep_writing(cluster, probe, &nodes)).await;
        }
        let status = cluster.status().await;
        (status, join_all(nodes.iter().map(|node| probe_node(cluster, probe, *node))).await)
    };
    let (mut before, mut results) = recover_and_probe().await;
    // A payment is small. So the first large packet, with which that fault begins, may be a batch
    // of the probes.
    let has_failed = |result: &NodeResult| result.failures.values().any(|it| !it.is_empty());
    if cluster.plan.server == Server::App
        && faults.drop_large_packets()
        && results.iter().any(has_failed)
    {
        (before, results) = recover_and_probe().await;
    }
    let after = cluster.status().await;
    // SDKs cannot sign their calls for a cluster that has started with a wrong time. Its nodes stay
    // ready, because their refusal tells the client why, and a load balancer's would not.
    let can_sign = cluster.plan.server == Server::App
        || !cluster.may_have_time_jumps()
        || !faults.has_other_time_than_clients();
    let statuses = before.responding().chain(after.responding());
    let connectivity = Connectivity::new(&cluster.plan, faults, statuses);
    let reasons = [before.health().reason_lines(), after.health().reason_lines()].concat();
    for result in &results {
        check_honesty(cluster, result, &reasons);
        if can_sign {
            check_node(cluster, &connectivity, result);
        }
    }
    if cluster.world.has_had_faults() {
        check_log_lengths(cluster, &log_ends, &before);
    }
    Progress { connectivity, results }
}

/// Where the log of a replica ended when the faults were frozen.
struct LogEnd {
    node: u64,
    shard: u32,
    next_index: u64,
}

fn log_ends(cluster: &Cluster) -> Vec<LogEnd> {
    let mut ends = Vec::new();
    for node in cluster.nodes() {
        for shard in (1..=cluster.plan.units).flat_map(|unit| cluster.plan.shards_of(unit)) {
            if let Some(indexes) = node.disk.log_indexes(ShardId(shard)) {
                ends.push(LogEnd { node: node.id, shard, next_index: indexes.end });
            }
        }
    }
    ends
}

/// Only entries from before the recovery time count, because a purge takes some seconds.
fn check_log_lengths(cluster: &Cluster, log_ends: &[LogEnd], status: &ClusterStatus) {
    // A follower within the limit delays the whole purge, also of the entries that it has.
    let max_entries = log_entries_kept() * (MAX_LOG_RETENTION_FACTOR + 2);

    for &LogEnd { node, shard, next_index } in log_ends {
        let Some((leader, replica)) = status.leader(shard) else { continue };
        let has_sick_disk = cluster.faults().disk_fault(node).is_some();
        if leader != node || has_sick_disk || !replica.halted.is_empty() {
            continue;
        }

        let Some(indexes) = cluster.node(node).disk.log_indexes(ShardId(shard)) else { continue };
        let old_entries = next_index.min(replica.applied_index).saturating_sub(indexes.start);
        if old_entries > max_entries {
            cluster.world.report(format!(
                "long log: node {node} keeps {old_entries} old entries of shard {shard}"
            ));
        }
    }
}

/// A node learns of a broken link when it uses it. Never ends.
async fn keep_writing(cluster: &Cluster, probe: &impl Probe, nodes: &[u64]) {
    let calls = nodes.iter().flat_map(|node| {
        (1..=cluster.plan.units).map(async |unit| {
            loop {
                // During the recovery any call may fail.
                let _ = probe.write(*node, unit).await;
                sleep(Duration::from_secs(1)).await;
            }
        })
    });
    join(join_all(calls), std::future::pending::<()>()).await;
}

async fn probe_node(cluster: &Cluster, probe: &impl Probe, node: u64) -> NodeResult {
    let may_distrust_disk = cluster.node(node).may_distrust_disk();
    let mut readiness = vec![cluster.check_ready(node).await];
    let probes = (1..=cluster.plan.units).map(async |unit| {
        let mut failures = Vec::new();
        for _ in 0..ROUNDS {
            failures.extend(probe.exercise(node, unit).await.err());
            sleep(Duration::from_millis(500)).await;
        }
        (unit, failures)
    });
    let failures = join_all(probes).await.into_iter().collect();
    readiness.push(cluster.check_ready(node).await);
    readiness.retain(|it| !it.as_ref().is_err_and(|it| may_distrust_disk && it.contains("disk")));
    if cluster.world.has_had_faults() {
        // Several faults in a row look like congestion, which a node remembers for a while. It
        // gives this reason only if it has no other. After the faults, health must forget it.
        readiness.retain(|it| !it.as_ref().is_err_and(|it| it.contains("congested")));
    }
    NodeResult { node, failures, readiness }
}

/// `reasons` are those of health before and after the probes.
fn check_honesty(cluster: &Cluster, result: &NodeResult, reasons: &[String]) {
    let node = cluster.plan.server.name(result.node);
    for (unit, failures) in result.failures.iter().filter(|(_, failures)| failures.len() == ROUNDS)
    {
        let mut subjects = Vec::from([' ', ':', ';'].map(|end| format!("node {node}{end}")));
        for shard in cluster.plan.shards_of(*unit) {
            subjects.extend([format!("shard {shard}:"), format!("shard {shard} (")]);
        }
        // A shard that commits now and then has no problem of its own, and the cause is another
        // node.
        if cluster.faults().has_gray_failure() {
            subjects.push("node ".to_owned());
        }
        if !reasons.iter().any(|reason| subjects.iter().any(|it| reason.contains(it))) {
            cluster.world.report(format!(
                "false health: node {node} does not serve unit {unit}: {:?}; health says {reasons:?}",
                failures[0]
            ));
        }
    }
    if let [Err(_), Err(reason)] = &result.readiness[..]
        && reasons.is_empty()
    {
        cluster.world.report(format!("false health: node {node} is not ready: {reason}"));
    }
}

fn must_serve(cluster: &Cluster, connectivity: &Connectivity, node: u64, unit: u32) -> bool {
    let (first, last) = cluster.plan.shards_of(unit).into_inner();
    connectivity.reaches(node, first)
        && connectivity.reaches(node, last)
        && connectivity.are_joined(first, last)
}

fn is_interrupted_delete(failure: &Failure) -> bool {
    matches!(failure, Failure::Failed("DeleteMessage", error) if error.contains(" broke: "))
}

fn check_node(cluster: &Cluster, connectivity: &Connectivity, result: &NodeResult) {
    let NodeResult { node, failures, readiness } = result;
    let world = &cluster.world;
    let is_gray = cluster.faults().has_gray_failure();
    for (unit, failures) in failures {
        // A lossy link can change its route at any time, which ends the calls in flight. A node
        // repeats such a send or receive, but leaves a delete to the SDK. So deletes may fail in
        // each round, and the calls before them have then shown that the node serves.
        let lasting = failures.iter().filter(|it| !is_interrupted_delete(it));
        let is_chance = is_gray && lasting.count() < ROUNDS;
        match failures.first() {
            Some(failure) if !is_chance && must_serve(cluster, connectivity, *node, *unit) => {
                world.report(format!("stall: node {node} does not serve unit {unit}: {failure:?}"));
            }
            // A node retries a receive for 10 s. It is probed only after a send has succeeded, so
            // it fails only by chance, or if large packets reach the leader and its large replies
            // are dropped.
            Some(Failure::TooSlow("ReceiveMessage")) if cluster.faults().drop_large_packets() => {}
            Some(Failure::TooSlow(call)) if !is_gray => {
                world.report(format!("slow failure: {call} at node {node}, for unit {unit}"));
            }
            Some(Failure::Failed(call, error)) => {
                tracing::info!(node, unit, call, error, "a probe has failed, as it may");
            }
            Some(Failure::TooSlow(_)) | None => {}
        }
    }
    let must_be_ready = failures.keys().any(|unit| must_serve(cluster, connectivity, *node, *unit));
    // A shard without room for sends still serves its consumers.
    let lacks_space =
        |it: &Failure| matches!(it, Failure::Failed(_, error) if error.contains("nearly full"));
    let serves_nothing =
        failures.values().all(|it| it.len() == ROUNDS && !it.iter().any(lacks_space));
    match readiness.iter().find_map(|result| result.as_ref().err()) {
        Some(reason) if must_be_ready => {
            world.report(format!("unready: node {node} says: {reason}"));
        }
        None if readiness.len() == 2 && serves_nothing && !is_gray => {
            world.report(format!("false readiness: node {node} is ready, and serves nothing"));
        }
        _ => {}
    }
}

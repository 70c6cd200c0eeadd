//! The faults of a long run. Each strikes one node, a leader if possible, and is healed before the
//! next one.
//!
//! The last node of each kind is never stopped, so that a leak has the whole run to show.

use std::time::Duration;

use rustix::process::Signal;
use serde::Serialize;
use tercet_cli::admin;
use tercet_cli::cluster_dir::{ClusterDir, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::local;
use tokio::time::Instant;

use crate::faults::Fault;
use crate::limits::FIRST_SHARD;

/// A fault that has struck.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct FaultRecord {
    pub(crate) fault: Fault,
    pub(crate) node: String,
    /// The shards that the node led.
    pub(crate) led_shards: Vec<u32>,
    pub(crate) start_s: f64,
    /// When all nodes were running again.
    pub(crate) end_s: f64,
    /// Nodes that ended without cause or did not start again, and why the fault could not strike.
    pub(crate) errors: Vec<String>,
}

/// Strikes a node of this kind for `length`, then heals the cluster. `turn` selects among the
/// leaders. Times count from `start`.
pub(crate) async fn strike(
    fault: Fault,
    directory: &ClusterDir,
    (kind, turn): (NodeKind, usize),
    length: Duration,
    start: Instant,
) -> Result<FaultRecord, Error> {
    let (node, led_shards) = choose_node(fault, directory, kind, turn).await?;
    let start_s = start.elapsed().as_secs_f64();
    let mut errors = Vec::new();
    errors.extend(fault.hold(directory, &node, length).await.err().map(|error| error.to_string()));
    let stopped = fault.may_stop_node().then_some(node.as_str());
    errors.extend(start_stopped_nodes(directory, stopped).await?);
    let end_s = start.elapsed().as_secs_f64();
    Ok(FaultRecord { fault, node, led_shards, start_s, end_s, errors })
}

/// A leader if one can be struck, or else the first node. Returns it with the shards it leads.
async fn choose_node(
    fault: Fault,
    directory: &ClusterDir,
    kind: NodeKind,
    turn: usize,
) -> Result<(String, Vec<u32>), Error> {
    let cluster = directory.cluster()?;
    let nodes = cluster.of(kind);
    let views = admin::fetch_statuses(nodes).await;
    let status = views.iter().find_map(|view| view.reply.as_ref().ok());
    let shards = status.into_iter().flat_map(|status| &status.shards).map(|shard| shard.shard);
    let mut leaders: Vec<(u32, String)> =
        shards.filter_map(|shard| Some((shard, admin::leader_of(&views, shard)?))).collect();
    let spared = nodes.last().filter(|_| fault.may_stop_node()).map(|entry| &entry.node);
    let targets =
        leaders.iter().filter(|(shard, node)| *shard >= FIRST_SHARD && Some(node) != spared);
    let target = targets.cycle().nth(turn).map(|(_, node)| node);
    let node = target.or(nodes.first().map(|entry| &entry.node)).cloned().ok_or(Error::NoApp)?;
    leaders.retain(|(_, leader)| *leader == node);
    Ok((node, leaders.into_iter().map(|(shard, _)| shard).collect()))
}

/// Continues paused nodes and starts stopped ones. Returns an error text for each node that does
/// not start, and for each stopped node other than `expected`.
pub(crate) async fn start_stopped_nodes(
    directory: &ClusterDir,
    expected: Option<&str>,
) -> Result<Vec<String>, Error> {
    let mut errors = Vec::new();
    for (_, entry) in directory.cluster()?.nodes() {
        let node = entry.node.as_str();
        if local::kill_node(directory, node, Signal::CONT).await.is_err() {
            errors.extend((expected != Some(node)).then(|| format!("node {node} ended by itself")));
            errors.extend(
                local::start_killed(directory, node).await.err().map(|error| error.to_string()),
            );
        }
    }
    Ok(errors)
}

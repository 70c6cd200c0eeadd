//! The faults of a soak test. Each strikes one node, a leader if possible, and is healed before the
//! next one.
//!
//! The last node of each kind is never stopped, so that a leak has the whole run to show.

use std::time::Duration;

use clap::ValueEnum;
use rustix::process::Signal;
use serde::Serialize;
use tercet_cli::admin;
use tercet_cli::cluster_dir::{ClusterDir, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::local;
use tokio::time::{Instant, sleep};

use crate::limits::FIRST_SHARD;
use crate::volume::NodeVolume;

/// The free space of a nearly full disk.
const LOW_DISK_BYTES: u64 = 128 << 20;
/// A disk is filled again at this interval, to take the space that the node frees.
const REFILL_INTERVAL: Duration = Duration::from_millis(250);

/// A fault of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum NodeFault {
    /// SIGKILL, and a start on the same data.
    Kill,
    /// Every write to the node's disk hangs. Needs root.
    HangingDisk,
    /// SIGTERM, and a start on the same data.
    Restart,
    /// The node's disk has 128 MiB left. Needs root.
    LowDisk,
    /// SIGSTOP.
    Pause,
    /// The node's disk has no space left; the node may exit. Needs root.
    FullDisk,
}

/// A fault that has struck.
#[derive(Clone, Debug, Serialize)]
pub(super) struct FaultRecord {
    pub(super) fault: NodeFault,
    pub(super) node: String,
    /// The shards that the node led.
    pub(super) led_shards: Vec<u32>,
    pub(super) start_s: f64,
    /// When all nodes were running again.
    pub(super) end_s: f64,
    /// Nodes that ended without cause or did not start again, and why the fault could not strike.
    pub(super) errors: Vec<String>,
}

impl NodeFault {
    pub(super) const fn needs_volume(self) -> bool {
        matches!(self, Self::HangingDisk | Self::LowDisk | Self::FullDisk)
    }

    const fn may_stop_node(self) -> bool {
        matches!(self, Self::Kill | Self::Restart | Self::FullDisk)
    }

    /// The name on the command line.
    pub(super) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Strikes a node of this kind for `length`, then heals the cluster. `turn` selects among the
    /// leaders. Times count from `start`.
    pub(super) async fn strike(
        self,
        directory: &ClusterDir,
        (kind, turn): (NodeKind, usize),
        length: Duration,
        start: Instant,
    ) -> Result<FaultRecord, Error> {
        let (node, led_shards) = self.choose_node(directory, kind, turn).await?;
        let start_s = start.elapsed().as_secs_f64();
        let mut errors = Vec::new();
        errors
            .extend(self.hold(directory, &node, length).await.err().map(|error| error.to_string()));
        let stopped = self.may_stop_node().then_some(node.as_str());
        errors.extend(start_stopped_nodes(directory, stopped).await?);
        let end_s = start.elapsed().as_secs_f64();
        Ok(FaultRecord { fault: self, node, led_shards, start_s, end_s, errors })
    }

    /// A leader if one can be struck, or else the first node. Returns it with the shards it leads.
    async fn choose_node(
        self,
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
        let spared = nodes.last().filter(|_| self.may_stop_node()).map(|entry| &entry.node);
        let targets =
            leaders.iter().filter(|(shard, node)| *shard >= FIRST_SHARD && Some(node) != spared);
        let target = targets.cycle().nth(turn).map(|(_, node)| node);
        let node =
            target.or(nodes.first().map(|entry| &entry.node)).cloned().ok_or(Error::NoApp)?;
        leaders.retain(|(_, leader)| *leader == node);
        Ok((node, leaders.into_iter().map(|(shard, _)| shard).collect()))
    }

    async fn hold(self, directory: &ClusterDir, node: &str, length: Duration) -> Result<(), Error> {
        let volume = NodeVolume::of(directory, node);
        let signal = match self {
            Self::Kill => Signal::KILL,
            Self::Restart => Signal::TERM,
            Self::Pause => Signal::STOP,
            Self::HangingDisk => {
                let frozen = volume.freeze().await?;
                sleep(length).await;
                return frozen.thaw().await;
            }
            Self::LowDisk => return keep_full(volume, LOW_DISK_BYTES, length).await,
            Self::FullDisk => return keep_full(volume, 0, length).await,
        };
        match local::kill_node(directory, node, signal).await {
            // The disk may delay the end of the process. The start waits for it.
            Ok(()) | Err(Error::NodeStillExiting { .. }) => sleep(length).await,
            Err(error) => return Err(error),
        }
        if signal != Signal::STOP {
            local::start_killed(directory, node).await?;
        }
        Ok(())
    }
}

async fn keep_full(volume: NodeVolume, left_bytes: u64, length: Duration) -> Result<(), Error> {
    let (until, mut result) = (Instant::now() + length, Ok(()));
    while result.is_ok() && Instant::now() < until {
        let volume = volume.clone();
        let filled = tokio::task::spawn_blocking(move || volume.fill(left_bytes)).await;
        result = filled.map_err(Error::call("fill a disk")).flatten();
        sleep(REFILL_INTERVAL).await;
    }
    volume.free()?;
    // A node that has just run out of space needs a moment to exit.
    sleep(REFILL_INTERVAL * 4).await;
    result
}

/// Continues paused nodes and starts stopped ones. Returns an error text for each node that does
/// not start, and for each stopped node other than `expected`.
pub(super) async fn start_stopped_nodes(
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

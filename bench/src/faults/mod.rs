//! The fault injector. The soak test and the backlog test call it, and the scripts in
//! `cluster/chaos` reach it through `tercet-bench fault`.
//!
//! A fault is injected, lasts as long as its user wants, and is healed. The user chooses the node,
//! and checks what the cluster does meanwhile.

mod command;
mod strike;
mod volume;

use std::time::Duration;

use clap::ValueEnum;
use redpacket_demo::outage::stop_node;
use rustix::process::Signal;
use serde::Serialize;
use tercet_cli::cluster_dir::ClusterDir;
use tercet_cli::error::Error;
use tercet_cli::local;
use tokio::time::sleep;

pub(crate) use self::command::{FaultCommand, VolumeCommand};
pub(crate) use self::strike::{FaultRecord, start_stopped_nodes, strike};
pub(crate) use self::volume::{FILLER, NodeVolume};
use self::volume::{FrozenVolume, FullVolume};

/// The free space of a nearly full disk.
const LOW_DISK_BYTES: u64 = 128 << 20;

/// A fault of one node of a local cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Fault {
    /// The node ends by SIGKILL.
    Kill,
    /// Every write to the node's disk hangs. Needs root.
    HangingDisk,
    /// The node ends by SIGTERM.
    Restart,
    /// The node's disk has 128 MiB left. Needs root.
    LowDisk,
    /// The node is suspended by SIGSTOP.
    Pause,
    /// The node's disk has no space left; the node may exit. Needs root.
    FullDisk,
}

/// A fault that has struck, and lasts until it is healed.
#[derive(Debug)]
#[must_use = "a fault must be healed"]
enum ActiveFault {
    Stopped,
    Paused { node: String },
    Frozen(FrozenVolume),
    Full(FullVolume),
}

impl Fault {
    /// Whether the node's data must be on a [`NodeVolume`].
    pub(crate) const fn needs_volume(self) -> bool {
        matches!(self, Self::HangingDisk | Self::LowDisk | Self::FullDisk)
    }

    pub(crate) const fn may_stop_node(self) -> bool {
        matches!(self, Self::Kill | Self::Restart | Self::FullDisk)
    }

    /// The name on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Injects the fault, and heals it after `length`. A node that was told to end is then started
    /// on the same data.
    pub(crate) async fn hold(
        self,
        directory: &ClusterDir,
        node: &str,
        length: Duration,
    ) -> Result<(), Error> {
        let fault = self.inject(directory, node).await?;
        sleep(length).await;
        fault.heal(directory).await?;
        if matches!(self, Self::Kill | Self::Restart) {
            local::start_killed(directory, node).await?;
        }
        Ok(())
    }

    async fn inject(self, directory: &ClusterDir, node: &str) -> Result<ActiveFault, Error> {
        let volume = NodeVolume::of(directory, node);
        match self {
            Self::Kill => stop(directory, node, Signal::KILL).await,
            Self::Restart => stop(directory, node, Signal::TERM).await,
            Self::Pause => {
                local::kill_node(directory, node, Signal::STOP).await?;
                Ok(ActiveFault::Paused { node: node.to_owned() })
            }
            Self::HangingDisk => volume.freeze().await.map(ActiveFault::Frozen),
            Self::LowDisk => volume.keep_full(LOW_DISK_BYTES).map(ActiveFault::Full),
            Self::FullDisk => volume.keep_full(0).map(ActiveFault::Full),
        }
    }
}

async fn stop(directory: &ClusterDir, node: &str, signal: Signal) -> Result<ActiveFault, Error> {
    stop_node(directory, node, signal).await?;
    Ok(ActiveFault::Stopped)
}

impl ActiveFault {
    /// Ends the fault. A node that has ended is not started.
    async fn heal(self, directory: &ClusterDir) -> Result<(), Error> {
        match self {
            Self::Stopped => Ok(()),
            Self::Paused { node } => match local::kill_node(directory, &node, Signal::CONT).await {
                // Another fault may have killed it meanwhile.
                Err(Error::NodeNotRunning { .. }) => Ok(()),
                result => result,
            },
            Self::Frozen(volume) => volume.thaw().await,
            Self::Full(volume) => volume.free().await,
        }
    }
}

//! `tercet-bench fault` and `tercet-bench volume`: the injector for the scripts in `cluster/chaos`.

use std::io;

use clap::{ValueEnum, value_parser};
use tercet_cli::cluster_dir::{ClusterDir, DirOption};
use tercet_cli::error::Error;
use tercet_cli::interrupt::interruption;
use tercet_cli::output;
use tokio::sync::oneshot;

use super::{ActiveFault, Fault, NodeVolume};

/// Inject a fault into nodes of a local cluster, and heal it when stdin is closed.
///
/// Prints "injected" when the fault has struck all nodes. So the fault cannot outlast the program
/// that has asked for it. A node that has ended is not started again: use `tercet dev start`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  sleep 5 | tercet-bench fault pause 1 2
  cluster/chaos/pause --target leader       chooses the nodes, and checks the cluster's health")]
pub(crate) struct FaultCommand {
    #[command(flatten)]
    dir: DirOption,
    #[arg(value_enum)]
    fault: Fault,
    /// The names of the nodes.
    #[arg(required = true)]
    nodes: Vec<String>,
}

impl FaultCommand {
    /// Heals the nodes that were struck, also after an error or an interrupt.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        let directory = ClusterDir::open(&self.dir)?;
        let mut faults = Vec::new();
        let mut result = tokio::select! {
            // The signal handlers are installed before anything is injected.
            biased;
            interrupted = interruption() => Err(interrupted),
            result = self.inject_and_wait(&directory, &mut faults) => result,
        };
        for fault in faults {
            result = result.and(fault.heal(&directory).await);
        }
        result.map(|()| true)
    }

    async fn inject_and_wait(
        &self,
        directory: &ClusterDir,
        faults: &mut Vec<ActiveFault>,
    ) -> Result<(), Error> {
        for node in &self.nodes {
            directory.cluster()?.find(node)?;
            match self.fault.inject(directory, node).await {
                Ok(fault) => faults.push(fault),
                // A node may end by itself just before, as after a power failure of its disk.
                Err(Error::NodeNotRunning { .. }) if matches!(self.fault, Fault::Kill) => {}
                Err(error) => return Err(error),
            }
        }
        output::out("injected");
        end_of_stdin().await;
        Ok(())
    }
}

/// A thread reads, because a read of the runtime would delay its shutdown after an interrupt.
async fn end_of_stdin() {
    let (sender, ended) = oneshot::channel();
    std::thread::spawn(move || sender.send(io::copy(&mut io::stdin(), &mut io::sink())));
    // An error counts as the end.
    let _ = ended.await;
}

/// Manage the file system of its own that a node needs for disk faults. Needs root.
///
/// The node must not be running. `cluster/chaos/disk mount` also moves its data.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct VolumeCommand {
    #[command(flatten)]
    dir: DirOption,
    #[arg(value_enum)]
    action: VolumeAction,
    /// The name of the node.
    node: String,
    /// Size of a new file system.
    #[arg(long, default_value_t = 2048, value_parser = value_parser!(u64).range(1..=1 << 24))]
    mib: u64,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum VolumeAction {
    /// Make an empty file system, and mount it as the node's data directory, which must not exist.
    Create,
    /// Mount the file system again.
    Mount,
    /// Unmount the file system, and keep its image.
    Unmount,
}

impl VolumeCommand {
    pub(crate) fn run(&self) -> Result<bool, Error> {
        let directory = ClusterDir::open(&self.dir)?;
        directory.cluster()?.find(&self.node)?;
        let volume = NodeVolume::of(&directory, &self.node);
        match self.action {
            VolumeAction::Create => volume.create(self.mib)?,
            VolumeAction::Mount => volume.mount()?,
            VolumeAction::Unmount => volume.unmount()?,
        }
        Ok(true)
    }
}

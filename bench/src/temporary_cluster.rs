//! A local cluster that exists for one measurement, and what its nodes use of the machine.
//!
//! Invariant: however the measurement ends, no process is left, and nothing is frozen or mounted.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};

use futures::FutureExt as _;
use redpacket_demo::{clean_up, default_parent};
use tercet_cli::cluster_dir::ClusterDir;
use tercet_cli::error::Error;
use tercet_cli::interrupt::interruption;
use tercet_cli::limits::DEFAULT_NODES;
use tercet_cli::local::{self, LocalClusterOptions};
use tercet_cli::output;
use tercet_load::process::ProcessUsage;

use crate::faults::{FILLER, NodeVolume};

/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// Where and how a temporary cluster runs.
#[derive(Clone, Debug)]
pub(crate) struct TemporaryCluster {
    /// The cluster's directory is made in this one.
    pub(crate) parent: Option<PathBuf>,
    pub(crate) options: LocalClusterOptions,
    /// Gives each node a volume of this size.
    pub(crate) volume_mib: Option<u64>,
}

impl TemporaryCluster {
    /// Starts the cluster, runs `measure`, and removes the cluster. Its files are kept as evidence
    /// if `measure` fails, or if `is_good` rejects its result.
    pub(crate) async fn run<T>(
        &self,
        measure: impl AsyncFnOnce(&ClusterDir) -> Result<T, Error>,
        is_good: impl FnOnce(&T) -> bool,
    ) -> Result<T, Error> {
        let name = format!("tercet-bench-{}-{:08x}", std::process::id(), rand::random::<u32>());
        let directory =
            ClusterDir::create(self.parent.clone().unwrap_or_else(default_parent).join(name))?;
        let prefixes: &[&str] = if self.options.app { &["", "a"] } else { &[""] };
        let numbers = 1..=self.options.nodes.unwrap_or(DEFAULT_NODES);
        let names =
            numbers.flat_map(|node| prefixes.iter().map(move |kind| format!("{kind}{node}")));
        let volumes: Vec<_> = names.map(|node| NodeVolume::of(&directory, &node)).collect();
        let measured = Box::pin(async {
            if let Some(mib) = self.volume_mib {
                volumes.iter().try_for_each(|volume| volume.create(mib))?;
            }
            output::note(&format!("Starting a cluster in {}", directory.path().display()));
            local::up(&directory, &self.options).await?;
            measure(&directory).await
        });
        let result = tokio::select! {
            // The signal handlers are installed before anything is mounted.
            biased;
            interrupted = interruption() => Err(interrupted),
            result = AssertUnwindSafe(measured).catch_unwind() => {
                result.unwrap_or_else(|_| Err(Error::Other("the measurement panicked".to_owned())))
            }
        };
        volumes.iter().for_each(NodeVolume::thaw);
        clean_up(&directory, false).await;
        for error in volumes.iter().filter_map(|volume| volume.unmount().err()) {
            output::note(&format!("error: {error}"));
        }
        if result.as_ref().map_or_else(|error| matches!(error, Error::Interrupted), is_good) {
            clean_up(&directory, true).await;
        } else {
            let path = directory.path().display();
            output::note(&format!("The logs and data of the nodes are kept in {path}"));
        }
        result
    }
}

/// What a node uses at one moment.
#[derive(Clone, Debug)]
pub(crate) struct NodeUsage {
    pub(crate) node: String,
    pub(crate) pid: u32,
    /// Absent if the node is not running.
    pub(crate) process: Option<ProcessUsage>,
    /// The size of its data directory.
    pub(crate) disk_mib: u64,
}

impl NodeUsage {
    /// Reads the usage of all nodes that the cluster has now.
    pub(crate) async fn of_all(directory: &ClusterDir) -> Result<Vec<Self>, Error> {
        let directory = directory.clone();
        let read = move || {
            let cluster = directory.cluster()?;
            let usage = cluster.nodes().map(|(_, entry)| Self {
                node: entry.node.clone(),
                pid: entry.pid,
                process: ProcessUsage::of(&[entry.pid]),
                disk_mib: allocated_bytes(&directory.data(&entry.node)) >> 20,
            });
            Ok(usage.collect())
        };
        tokio::task::spawn_blocking(read).await.map_err(Error::call("measure the nodes"))?
    }

    /// The processor time of all nodes between two moments, in milliseconds. A node that was
    /// restarted counts from its start.
    pub(crate) fn cpu_ms_between(before: &[Self], after: &[Self]) -> u64 {
        let cpu_ms = |node: &Self| node.process.map_or(0, |process| process.cpu_ms());
        let since = |node: &Self| {
            let earlier = before.iter().find(|earlier| earlier.pid == node.pid);
            cpu_ms(node).saturating_sub(earlier.map_or(0, cpu_ms))
        };
        after.iter().map(since).sum()
    }
}

/// The processor time of this process so far, in milliseconds.
pub(crate) fn own_cpu_ms() -> u64 {
    ProcessUsage::of(&[std::process::id()]).map_or(0, |own| own.cpu_ms())
}

/// The space that the files under `path` take. Files that vanish meanwhile count as empty.
pub(crate) fn allocated_bytes(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(file) if file.is_dir() => allocated_bytes(&entry.path()),
        // A file with several names, as in a checkpoint of the row store, counts once.
        Ok(file) => file.blocks() * STAT_BLOCK_BYTES / file.nlink().max(1),
        Err(_) => 0,
    };
    entries.filter(|entry| entry.file_name() != FILLER).map(size).sum()
}

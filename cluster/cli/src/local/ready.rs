//! Waits until nodes pass their readiness probe, /readyz.

use futures::future::try_join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};

use super::launch::tail;
use super::process::Process;
use crate::admin;
use crate::cluster_dir::{ClusterDir, ClusterFile, NodeEntry, NodeKind};
use crate::connection;
use crate::error::Error;
use crate::limits::{HANG_TIMEOUT, POLL_INTERVAL, READY_TIMEOUT, STATUS_TIMEOUT};

/// A process that is missing in this many successive polls has ended.
const EXITED_AFTER_MISSED_POLLS: u32 = 3;

/// How a node shows that it is ready.
#[derive(Clone, Copy)]
pub(super) enum Probe {
    /// It passes /readyz.
    Readiness,
    /// It reports its status. A new node passes /readyz only when it is a member and has a leader.
    Status,
}

impl Probe {
    pub(super) async fn succeeds(self, entry: &NodeEntry) -> bool {
        match self {
            Self::Readiness => {
                timeout(STATUS_TIMEOUT, probe(&entry.http, "/readyz")).await.unwrap_or(false)
            }
            Self::Status => admin::fetch_status(entry).await.is_ok(),
        }
    }
}

/// Returns when a node no longer answers at all. One that only says that it is not ready still
/// completes its calls.
pub(super) async fn wait_until_hung(entry: &NodeEntry) {
    loop {
        sleep(HANG_TIMEOUT).await;
        if timeout(HANG_TIMEOUT, probe(&entry.http, "/readyz")).await.is_err() {
            return;
        }
    }
}

/// Waits until every node is ready. Fails if a node exits or the wait times out.
pub(super) async fn wait_until_all_ready(
    directory: &ClusterDir,
    cluster: &ClusterFile,
) -> Result<(), Error> {
    let waits = cluster
        .nodes()
        .map(|(kind, entry)| wait_until_ready(directory, kind, entry, Probe::Readiness));
    try_join_all(waits).await?;
    Ok(())
}

/// Waits until a node is ready. Fails if it exits or the wait times out.
pub(super) async fn wait_until_ready(
    directory: &ClusterDir,
    kind: NodeKind,
    entry: &NodeEntry,
    probe: Probe,
) -> Result<(), Error> {
    let process = Process::of(directory, kind, entry);
    let until = Instant::now() + READY_TIMEOUT;
    let mut missed_polls = 0;

    let what = loop {
        if probe.succeeds(entry).await {
            return Ok(());
        }

        // While its program is being loaded, a process can briefly appear to be missing.
        missed_polls = if process.is_alive() { 0 } else { missed_polls + 1 };
        if missed_polls >= EXITED_AFTER_MISSED_POLLS {
            break "has ended".to_owned();
        }
        if Instant::now() >= until {
            break format!("was not ready within {} s", READY_TIMEOUT.as_secs());
        }
        sleep(POLL_INTERVAL).await;
    };

    Err(Error::NotReady { node: entry.node.clone(), what, tail: tail(&directory.log(&entry.node)) })
}

/// Whether a node's HTTP address answers a GET of `path`, such as `/readyz`, with 200. It has no
/// timeout.
pub async fn probe(address: &str, path: &str) -> bool {
    let probe = async {
        let mut stream = connection::http(address).await?;
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;

        let mut status_line = [0; 12];
        stream.read_exact(&mut status_line).await?;
        Ok::<_, std::io::Error>(status_line)
    };
    probe.await.is_ok_and(|status_line| &status_line == b"HTTP/1.1 200")
}

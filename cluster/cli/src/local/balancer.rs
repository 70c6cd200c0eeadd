//! The endpoints of a local cluster for SQS and gRPC. A client knows only one address, so a process
//! stands in for the load balancer of a real cluster: it passes each connection on to a node that
//! is ready. When that node dies or hangs, the connection ends, and the client's retry gets another
//! one.
//!
//! It listens on loopback only. It ends with `dev down`, or by itself when no node runs any more.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use rustix::process::Signal;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::launch::{binary, spawn, tail};
use super::process::Process;
use super::ready::{Probe, wait_until_hung};
use crate::cluster_dir::{ClusterDir, ClusterFile, NodeEntry, NodeKind, binary_name};
use crate::error::Error;
use crate::limits::{POLL_INTERVAL, READY_TIMEOUT};
use crate::output::{note, out};

const NAME: &str = "balancer";
/// The balancer prints this when it has its port.
const LISTENING: &str = "listening";
/// How often the balancer looks for a running node.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// It ends after this many checks in a row without one. A node that is starting can be missed once.
const MAX_IDLE_CHECKS: u32 = 3;

/// Selects the address of a node to which an endpoint leads.
type Backend = fn(&NodeEntry) -> Option<&String>;

fn pid_file(directory: &ClusterDir) -> PathBuf {
    directory.path().join("balancer.pid")
}

fn process(directory: &ClusterDir) -> Option<Process> {
    let pid = fs::read_to_string(pid_file(directory)).ok()?.parse().ok()?;
    Some(Process::new(NAME, pid, binary_name(NodeKind::Queue), directory.path().to_owned()))
}

/// Starts the balancer unless it runs, and returns when it listens. The caller holds the
/// directory's lock.
pub(super) async fn start(directory: &ClusterDir, cluster: &ClusterFile) -> Result<(), Error> {
    if cluster.sqs_port.is_none() || process(directory).is_some_and(|it| it.is_running()) {
        return Ok(());
    }

    let log = directory.log(NAME);
    // The line of an earlier balancer must not be taken for that of the new one.
    fs::write(&log, "").map_err(Error::on(&log))?;
    let mut command = Command::new(binary(NodeKind::Queue)?);
    command.args(["dev", "balance", "--dir"]).arg(directory.path());
    let mut child = spawn(&mut command, directory, &log)?;
    let pid_file = pid_file(directory);
    fs::write(&pid_file, child.id().unwrap_or(0).to_string()).map_err(Error::on(&pid_file))?;

    let until = Instant::now() + READY_TIMEOUT;
    while matches!(child.try_wait(), Ok(None)) && Instant::now() < until {
        if fs::read_to_string(&log).is_ok_and(|text| text.lines().any(|line| line == LISTENING)) {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Error::Other(format!(
        "the endpoints have not started; choose other ports with: tercet dev up --sqs-port PORT --grpc-port PORT\n{}",
        tail(&log)
    )))
}

/// Stops the balancer if it runs.
pub(super) async fn stop(directory: &ClusterDir) {
    if let Some(process) = process(directory) {
        process.end(Signal::TERM).await;
        let _ = fs::remove_file(pid_file(directory));
    }
}

/// Runs the balancer, for as long as the cluster has a running node. Fails if a port is in use.
pub(crate) async fn serve(directory: &ClusterDir) -> Result<(), Error> {
    let cluster = directory.cluster()?;
    let endpoints: [(Option<u16>, Backend); 2] = [
        (cluster.sqs_port, |node| Some(&node.http)),
        (cluster.grpc_port, |node| node.public_grpc.as_ref()),
    ];
    for (port, backend) in endpoints {
        let Some(port) = port else { continue };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener.map_err(Error::on(Path::new(&format!("port {port}"))))?;
        tokio::spawn(accept(listener, directory.clone(), backend));
    }
    out(LISTENING);

    let mut idle_checks = 0;
    while idle_checks < MAX_IDLE_CHECKS {
        sleep(CHECK_INTERVAL).await;
        let is_in_use = directory.cluster().is_ok_and(|it| !super::is_stopped(directory, &it));
        idle_checks = if is_in_use { 0 } else { idle_checks + 1 };
    }
    Ok(())
}

async fn accept(listener: TcpListener, directory: ClusterDir, backend: Backend) {
    loop {
        match listener.accept().await {
            Ok((client, _)) => {
                tokio::spawn(forward(client, directory.clone(), backend));
            }
            Err(error) => {
                note(&format!("no connection can be accepted: {error}"));
                sleep(CHECK_INTERVAL).await;
            }
        }
    }
}

/// Passes a connection on to a node. Any failure closes the connection, and the client then
/// retries.
async fn forward(mut client: TcpStream, directory: ClusterDir, backend: Backend) {
    // The file is read each time, because nodes are added and removed.
    let Ok(cluster) = directory.cluster() else { return };
    let Some((entry, mut node)) = connect(&cluster, backend).await else { return };
    let _ = client.set_nodelay(true).and(node.set_nodelay(true));

    tokio::select! {
        _ = copy_bidirectional(&mut client, &mut node) => {}
        () = wait_until_hung(entry) => {}
    }
}

/// Connects to the first node that says that it is ready. A suspended one would accept the
/// connection and never answer. During an election none is ready; then any node takes the call, and
/// waits for a leader.
async fn connect(cluster: &ClusterFile, backend: Backend) -> Option<(&NodeEntry, TcpStream)> {
    let mut probes = FuturesUnordered::new();
    for node in &cluster.queue {
        let Some(address) = backend(node) else { continue };
        probes.push(async move { (node, address, Probe::Readiness.succeeds(node).await) });
    }

    let mut unready = Vec::new();
    while let Some((node, address, is_ready)) = probes.next().await {
        if is_ready && let Ok(stream) = TcpStream::connect(address).await {
            return Some((node, stream));
        }
        unready.push((node, address));
    }

    for (node, address) in unready {
        if let Ok(stream) = TcpStream::connect(address).await {
            return Some((node, stream));
        }
    }
    None
}

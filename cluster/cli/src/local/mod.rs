//! Starts and stops local clusters: clusters with nodes that are background processes on this
//! machine. Queue nodes run the queue server, and app nodes run the payment server. The cluster's
//! directory ([`ClusterDir`]) contains the list of nodes, their data and their logs.
//!
//! ```text
//!  up, start ──> launch ──> process ──> wait until /readyz succeeds
//!  kill, down ────────────> process ──> wait until it has ended
//! ```

mod balancer;
mod launch;
mod ports;
mod process;
mod process_table;
mod ready;
mod shop;

use std::fs;
use std::str::FromStr;

use futures::future::join_all;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

pub(crate) use self::balancer::serve as serve_balancer;
pub(crate) use self::launch::{check_format_version, tail as log_tail};
use self::process::Process;
pub(crate) use self::process::parse_signal;
use self::ready::Probe;
pub use self::ready::probe;
pub use self::shop::start_shop;
use crate::admin;
use crate::cluster_dir::{ClusterDir, ClusterFile, NodeEntry, NodeKind};
use crate::error::Error;
use crate::limits::{
    DEFAULT_NODES, FIRST_SHARD, KILL_TIMEOUT, MAJORITY_WAIT, MAX_NODES, POLL_INTERVAL,
    READY_TIMEOUT, SHARDS,
};

/// gRPC, HTTP, the TCP protocol of CMQ (Tencent's queue API), and public gRPC.
const PORTS_PER_QUEUE_NODE: usize = 4;
/// gRPC and HTTP.
const PORTS_PER_APP_NODE: usize = 2;

/// Size and addresses of a local cluster.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct LocalClusterOptions {
    /// Number of queue nodes, and of app nodes with --app [default: 3].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=MAX_NODES))]
    pub nodes: Option<u64>,
    /// First of consecutive ports. By default free ports are chosen.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub base_port: Option<u16>,
    /// Port of the endpoint for SQS and SNS, which leads to a node that is up. It is kept for later
    /// starts [default: a free port, or the one after those of the nodes].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub sqs_port: Option<u16>,
    /// Port of the endpoint for gRPC, which leads to a node that is up. It is kept for later starts
    /// [default: a free port, or the one after all others].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub grpc_port: Option<u16>,
    /// Start app nodes as well: wallets and red packets.
    #[arg(long)]
    pub app: bool,
    /// Number of shards that hold queues [default: 2].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub queue_shards: Option<u32>,
    /// Number of app nodes [default: as --nodes].
    #[arg(long, requires = "app", value_parser = clap::value_parser!(u64).range(1..=MAX_NODES))]
    pub app_nodes: Option<u64>,
    /// Number of sets of the payment server [default: 2].
    #[arg(long, requires = "app", value_parser = clap::value_parser!(u32).range(1..))]
    pub sets: Option<u32>,
    /// Spread the nodes in turn over this many zones, named z1, z2 and so on.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=MAX_NODES))]
    pub zones: Option<u64>,
    /// Further arguments of the servers.
    #[command(flatten)]
    pub flags: ServerFlags,
}

/// Further arguments of the servers of a local cluster. They are kept until others are given.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct ServerFlags {
    /// An argument for each queue node, as in --queue-flag=--linger-ms=2. Repeatable. In an
    /// existing cluster, these arguments replace all that were given before.
    #[arg(long = "queue-flag", value_name = "FLAG", allow_hyphen_values = true)]
    pub queue_flags: Vec<String>,
    /// An argument for each app node. Repeatable. In an existing cluster, these arguments replace
    /// all that were given before.
    #[arg(long = "app-flag", value_name = "FLAG", allow_hyphen_values = true)]
    pub app_flags: Vec<String>,
}

/// The node that gets a signal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeSelector {
    /// The node of this name.
    Node(String),
    /// The leader of the first queue shard.
    Leader,
    /// The leader of the first ledger shard.
    LedgerLeader,
}

impl FromStr for NodeSelector {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match text {
            "leader" => Self::Leader,
            "ledger-leader" => Self::LedgerLeader,
            node => Self::Node(node.to_owned()),
        })
    }
}

/// Starts a new cluster, or the stopped one in the directory. Returns when every node is ready.
/// Fails with `ClusterRunning` if a node runs already, and with `NotReady` if one does not become
/// ready; all nodes are then stopped again. It also fails if the options contradict the existing
/// cluster.
pub async fn up(
    directory: &ClusterDir,
    options: &LocalClusterOptions,
) -> Result<ClusterFile, Error> {
    let _lock = directory.lock()?;
    directory.use_credentials()?;
    let mut cluster = directory.read()?.unwrap_or_default();
    check_is_stopped(directory, &cluster)?;

    // The balancer outlives killed nodes for a few seconds.
    balancer::stop(directory).await;
    add_missing_nodes(&mut cluster, options)?;
    let ServerFlags { queue_flags, app_flags } = &options.flags;
    if !app_flags.is_empty() && cluster.app.is_empty() {
        return Err(Error::InvalidArgument("--app-flag needs a cluster with app nodes".to_owned()));
    }

    let former_flags = flags_of(&cluster);
    if !queue_flags.is_empty() {
        cluster.queue_flags.clone_from(queue_flags);
    }
    if !app_flags.is_empty() {
        cluster.app_flags.clone_from(app_flags);
    }

    if let Err(error) = start_all(directory, &mut cluster).await {
        balancer::stop(directory).await;
        stop_nodes(directory, &cluster, Signal::KILL).await;
        restore_flags(directory, former_flags)?;
        return Err(error);
    }
    Ok(cluster)
}

/// Fails with `ClusterRunning` if a node of the cluster runs.
pub(crate) fn check_is_stopped(directory: &ClusterDir, cluster: &ClusterFile) -> Result<(), Error> {
    match running_processes(directory, cluster, None).next() {
        Some((_, node)) => Err(Error::ClusterRunning {
            dir: directory.path().to_owned(),
            node: node.node.clone(),
            pid: node.pid,
        }),
        None => Ok(()),
    }
}

fn flags_of(cluster: &ClusterFile) -> ServerFlags {
    ServerFlags { queue_flags: cluster.queue_flags.clone(), app_flags: cluster.app_flags.clone() }
}

/// Takes back the flags that a failed start has saved. A mistyped one would make each later start
/// fail too.
fn restore_flags(directory: &ClusterDir, former: ServerFlags) -> Result<(), Error> {
    let Some(saved) = directory.read()? else { return Ok(()) };
    if flags_of(&saved) == former {
        return Ok(());
    }

    let ServerFlags { queue_flags, app_flags } = former;
    directory.write(&ClusterFile { queue_flags, app_flags, ..saved })
}

/// Adds the nodes that the cluster lacks. Fails if the options contradict the nodes that exist.
fn add_missing_nodes(
    cluster: &mut ClusterFile,
    options: &LocalClusterOptions,
) -> Result<(), Error> {
    check_layout(cluster, options)?;

    let is_new = cluster.queue.is_empty();
    let adds_app = options.app && cluster.app.is_empty();
    let nodes = if is_new {
        options.nodes.map_or(to_usize(DEFAULT_NODES), to_usize)
    } else {
        cluster.queue.len()
    };
    let app_nodes = options.app_nodes.map_or(nodes, to_usize);
    let queue_ports = if is_new { PORTS_PER_QUEUE_NODE * nodes } else { 0 };
    let app_ports = if adds_app { PORTS_PER_APP_NODE * app_nodes } else { 0 };
    let needs_sqs_port = is_new && options.sqs_port.is_none();
    let needs_grpc_port = is_new && options.grpc_port.is_none();
    let endpoint_ports = usize::from(needs_sqs_port) + usize::from(needs_grpc_port);
    let mut ports = ports::find(options.base_port, queue_ports + app_ports + endpoint_ports)?;

    cluster.grpc_port =
        if needs_grpc_port { ports.pop() } else { options.grpc_port.or(cluster.grpc_port) };
    cluster.sqs_port =
        if needs_sqs_port { ports.pop() } else { options.sqs_port.or(cluster.sqs_port) };
    let mut ports = ports.into_iter();

    if is_new {
        cluster.queue_shards = options.queue_shards;
        cluster.zones = options.zones;
        cluster.queue =
            (1..=nodes).map(|number| new_node(number.to_string(), &mut ports)).collect();
    }
    if adds_app {
        cluster.sets = options.sets;
        cluster.app =
            (1..=app_nodes).map(|number| new_node(format!("a{number}"), &mut ports)).collect();
    }
    Ok(())
}

/// Fails if the options contradict the nodes that exist.
pub(crate) fn check_layout(
    cluster: &ClusterFile,
    options: &LocalClusterOptions,
) -> Result<(), Error> {
    if cluster.queue.is_empty() {
        return Ok(());
    }

    let adds_app = options.app && cluster.app.is_empty();
    match changed_layout(cluster, options, adds_app) {
        Some(what) => Err(cannot_change(what)),
        None => Ok(()),
    }
}

/// The refusal of an option that applies only to a new cluster.
pub(crate) fn cannot_change(what: &str) -> Error {
    let advice = "for a new cluster, delete its directory or use another --dir";
    Error::Other(format!("the {what} of an existing cluster cannot change; {advice}"))
}

/// What the options would change of an existing cluster, in words.
fn changed_layout(
    cluster: &ClusterFile,
    options: &LocalClusterOptions,
    adds_app: bool,
) -> Option<&'static str> {
    let shards = cluster.queue_shards.unwrap_or(SHARDS);
    let sets = cluster.sets.unwrap_or(SHARDS);

    if !adds_app && options.app_nodes.is_some_and(|wanted| to_usize(wanted) != cluster.app.len()) {
        Some("number of app nodes")
    } else if !adds_app && options.sets.is_some_and(|wanted| wanted != sets) {
        Some("first number of sets")
    } else if options.zones.is_some() && options.zones != cluster.zones {
        Some("zones")
    } else if options.nodes.is_some_and(|wanted| to_usize(wanted) != cluster.queue.len()) {
        Some("number of nodes")
    } else if options.queue_shards.is_some_and(|wanted| wanted != shards) {
        Some("first number of shards")
    } else if !adds_app && options.base_port.is_some() {
        Some("ports")
    } else {
        None
    }
}

fn to_usize(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

/// A node that has not started yet. It takes as many of `ports` as its kind needs.
fn new_node(name: String, ports: impl Iterator<Item = u16>) -> NodeEntry {
    let mut addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    let is_queue = NodeEntry::kind_of(&name) == NodeKind::Queue;
    NodeEntry {
        node: name,
        pid: 0,
        grpc: addresses.next().unwrap_or_default(),
        http: addresses.next().unwrap_or_default(),
        tcp: if is_queue { addresses.next() } else { None },
        public_grpc: if is_queue { addresses.next() } else { None },
    }
}

async fn start_all(directory: &ClusterDir, cluster: &mut ClusterFile) -> Result<(), Error> {
    let nodes: Vec<(NodeKind, NodeEntry)> =
        cluster.nodes().map(|(kind, entry)| (kind, entry.clone())).collect();
    for (kind, entry) in nodes {
        let pid = launch::launch(directory, cluster, kind, &entry)?;
        cluster.set_pid(&entry.node, pid);
    }
    directory.write(cluster)?;

    balancer::start(directory, cluster).await?;
    ready::wait_until_all_ready(directory, cluster).await
}

/// Sends a signal to a node and returns its name. After SIGKILL it returns when the process has
/// ended.
pub(crate) async fn kill(
    directory: &ClusterDir,
    target: &NodeSelector,
    signal: Signal,
) -> Result<String, Error> {
    let node = resolve(directory, target).await?;
    kill_node(directory, &node, signal).await?;
    Ok(node)
}

/// As [`kill`], for a node given by name. Errors: `NodeNotFound`, `NodeNotRunning`,
/// `NodeStillExiting`.
pub async fn kill_node(directory: &ClusterDir, name: &str, signal: Signal) -> Result<(), Error> {
    let cluster = directory.cluster()?;
    let (kind, entry) = cluster.find(name)?;
    let process = Process::of(directory, kind, entry);

    process.signal(signal)?;
    if signal == Signal::KILL && !process.wait_for_exit(KILL_TIMEOUT).await {
        return Err(Error::NodeStillExiting { node: entry.node.clone(), pid: entry.pid });
    }
    Ok(())
}

/// The name of the node that the selector currently matches. Fails if its shard has no leader.
async fn resolve(directory: &ClusterDir, target: &NodeSelector) -> Result<String, Error> {
    let (kind, shard) = match target {
        NodeSelector::Node(name) => return Ok(name.clone()),
        NodeSelector::Leader => (NodeKind::Queue, "the first queue shard"),
        NodeSelector::LedgerLeader => (NodeKind::App, "the first ledger shard"),
    };
    let cluster = directory.cluster()?;
    if cluster.of(kind).is_empty() {
        return Err(Error::NoApp);
    }

    let views = admin::fetch_statuses(cluster.of(kind)).await;
    admin::leader_of(&views, FIRST_SHARD).ok_or(Error::NoLeader { shard })
}

/// The name of the node that the selector matches. Waits until the selected shard has a leader, and
/// fails with `NoLeader` after [`READY_TIMEOUT`].
pub async fn wait_for_leader(
    directory: &ClusterDir,
    target: &NodeSelector,
) -> Result<String, Error> {
    let until = Instant::now() + READY_TIMEOUT;
    loop {
        match resolve(directory, target).await {
            Err(Error::NoLeader { .. }) if Instant::now() < until => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Starts a stopped node with its data and addresses. Returns when it is ready.
///
/// Errors: `NodeNotFound`, `NodeRunning`, `NodeStillExiting`, `NotReady`.
pub(crate) async fn start(directory: &ClusterDir, name: &str) -> Result<NodeEntry, Error> {
    let (kind, entry) = {
        let _lock = directory.lock()?;
        let mut cluster = directory.cluster()?;
        let (kind, entry) = cluster.find(name).map(|(kind, entry)| (kind, entry.clone()))?;

        let process = Process::of(directory, kind, &entry);
        if process.is_running() {
            return Err(Error::NodeRunning { node: entry.node, pid: entry.pid });
        }
        // A process that was killed a moment ago can still have its files and ports open.
        if !process.wait_for_exit(KILL_TIMEOUT).await {
            return Err(Error::NodeStillExiting { node: entry.node, pid: entry.pid });
        }

        let pid = launch::launch(directory, &cluster, kind, &entry)?;
        cluster.set_pid(name, pid);
        directory.write(&cluster)?;
        balancer::start(directory, &cluster).await?;
        (kind, NodeEntry { pid, ..entry })
    };

    ready::wait_until_ready(directory, kind, &entry, Probe::Readiness).await?;
    Ok(entry)
}

/// Returns the pid of a node once it runs without any leader, and at most half of the nodes of its
/// kind run. It first gives the others time to start.
///
/// Errors: `NodeNotFound`, or the cluster's file cannot be read.
pub(crate) async fn wait_until_in_minority(
    directory: &ClusterDir,
    name: &str,
) -> Result<u32, Error> {
    loop {
        sleep(MAJORITY_WAIT).await;

        let cluster = directory.cluster()?;
        let (kind, entry) = cluster.find(name)?;
        let running = running_processes(directory, &cluster, Some(kind)).count();
        if running > cluster.of(kind).len() / 2 {
            continue;
        }

        // In a large cluster, the few nodes that run may be a majority of some shard.
        if let Ok(status) = admin::fetch_status(entry).await
            && status.shards.iter().all(|shard| shard.leader.is_empty() || shard.cut_off)
        {
            return Ok(entry.pid);
        }
    }
}

/// Starts a node that was killed, once its process has ended. Returns when the node is ready. Fails
/// with `NodeStillExiting` if the process does not end in time, and with `NodeNotFound` or
/// `NotReady`.
pub async fn start_killed(directory: &ClusterDir, name: &str) -> Result<NodeEntry, Error> {
    retry_until_exited(|| start(directory, name)).await
}

async fn retry_until_exited<T, S: Future<Output = Result<T, Error>>>(
    start: impl Fn() -> S,
) -> Result<T, Error> {
    let until = Instant::now() + READY_TIMEOUT;
    loop {
        match start().await {
            Err(Error::NodeRunning { .. } | Error::NodeStillExiting { .. })
                if Instant::now() < until =>
            {
                sleep(POLL_INTERVAL).await;
            }
            Err(Error::NodeRunning { node, pid }) => {
                return Err(Error::NodeStillExiting { node, pid });
            }
            result => return result,
        }
    }
}

/// Stops all nodes, the balancer and the example shop. Returns how many nodes were running. Fails
/// if the cluster's directory cannot be locked or read.
pub async fn stop_all(directory: &ClusterDir) -> Result<usize, Error> {
    let _lock = directory.lock()?;
    let cluster = directory.cluster()?;
    shop::stop_shop(directory).await;
    balancer::stop(directory).await;
    Ok(stop_nodes(directory, &cluster, Signal::TERM).await)
}

/// Ends all nodes, the app first because it uses the queue. Returns how many were running.
async fn stop_nodes(directory: &ClusterDir, cluster: &ClusterFile, signal: Signal) -> usize {
    let mut count = 0;
    for kind in [NodeKind::App, NodeKind::Queue] {
        let processes: Vec<Process> =
            running_processes(directory, cluster, Some(kind)).map(|(process, _)| process).collect();
        join_all(processes.iter().map(|process| process.end(signal))).await;
        count += processes.len();
    }
    count
}

/// Whether no node of a local cluster runs.
pub(crate) fn is_stopped(directory: &ClusterDir, cluster: &ClusterFile) -> bool {
    running_processes(directory, cluster, None).next().is_none()
}

/// The processes of the running nodes of one kind, or of all nodes if `kind` is `None`.
fn running_processes<'a>(
    directory: &'a ClusterDir,
    cluster: &'a ClusterFile,
    kind: Option<NodeKind>,
) -> impl Iterator<Item = (Process, &'a NodeEntry)> + 'a {
    let nodes =
        cluster.nodes().filter(move |(node_kind, _)| kind.is_none_or(|kind| kind == *node_kind));
    let processes = nodes.map(|(kind, entry)| (Process::of(directory, kind, entry), entry));
    processes.filter(|(process, _)| process.is_running())
}

/// Starts a new, empty node in a running cluster. Returns when it reports its status. It is not
/// a member yet. A node that does not start is removed again. It gets the zone of its
/// `predecessor`.
pub(crate) async fn start_new_node(
    directory: &ClusterDir,
    kind: NodeKind,
    predecessor: Option<&str>,
) -> Result<NodeEntry, Error> {
    let entry = {
        let _lock = directory.lock()?;
        let mut cluster = directory.cluster()?;
        let node = new_node_name(directory, &cluster, kind, predecessor)?;
        let mut entry = new_node(node, ports::find(None, PORTS_PER_QUEUE_NODE)?.into_iter());
        cluster.of_mut(kind).push(entry.clone());

        entry.pid = launch::launch(directory, &cluster, kind, &entry)?;
        cluster.set_pid(&entry.node, entry.pid);
        directory.write(&cluster)?;
        entry
    };

    if let Err(error) = ready::wait_until_ready(directory, kind, &entry, Probe::Status).await {
        remove_node(directory, &entry.node).await?;
        return Err(error);
    }
    Ok(entry)
}

/// A name that no node of the cluster has ever had, in the zone of `predecessor`.
fn new_node_name(
    directory: &ClusterDir,
    cluster: &ClusterFile,
    kind: NodeKind,
    predecessor: Option<&str>,
) -> Result<String, Error> {
    let prefix = if kind == NodeKind::App { "a" } else { "" };

    // The cluster may refuse the number of a former node, and its data may still exist.
    let files = fs::read_dir(directory.path()).map_err(Error::on(directory.path()))?;
    let files = files.filter_map(|file| file.ok()?.file_name().into_string().ok());
    let names = cluster.of(kind).iter().map(|node| node.node.clone());
    let names = names.chain(cluster.removed.iter().cloned()).chain(files);
    let numbers = names.filter_map(|name| name.strip_prefix(prefix)?.parse::<u64>().ok());
    let mut number = numbers.max().unwrap_or(0) + 1;

    // The numbers of the nodes go through the zones in turn.
    let former = predecessor.and_then(|name| name.strip_prefix(prefix)?.parse::<u64>().ok());
    if let Some(former) = former
        && let Some(zones) = cluster.zones
    {
        number = former + number.saturating_sub(former).next_multiple_of(zones);
    }
    Ok(format!("{prefix}{number}"))
}

/// Stops a node that was removed from all shards, and removes it from the cluster's file. Its data
/// stays.
pub(crate) async fn remove_node(directory: &ClusterDir, name: &str) -> Result<(), Error> {
    let _lock = directory.lock()?;
    let mut cluster = directory.cluster()?;
    let (kind, entry) = cluster.find(name)?;

    Process::of(directory, kind, entry).end(Signal::TERM).await;
    cluster.of_mut(kind).retain(|node| node.node != name);
    cluster.removed.push(name.to_owned());
    directory.write(&cluster)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::cluster_dir::tests::sample;

    #[tokio::test(start_paused = true)]
    async fn a_killed_node_starts_when_its_process_has_ended() {
        let table = [(Duration::ZERO, true), (READY_TIMEOUT / 2, true), (READY_TIMEOUT * 2, false)];
        for (delay, is_started) in table {
            let exit_at = Instant::now() + delay;
            let start = || async move {
                let is_alive = Instant::now() < exit_at;
                if is_alive {
                    Err(Error::NodeRunning { node: "1".to_owned(), pid: 7 })
                } else {
                    Ok(())
                }
            };
            match retry_until_exited(start).await {
                Ok(()) => assert!(is_started, "{delay:?}"),
                Err(error) => {
                    assert!(
                        !is_started && matches!(error, Error::NodeStillExiting { .. }),
                        "{error}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_new_cluster_gets_nodes_and_ports() {
        let mut cluster = ClusterFile::default();
        add_missing_nodes(
            &mut cluster,
            &LocalClusterOptions { app: true, ..LocalClusterOptions::default() },
        )
        .expect("free ports");
        let names: Vec<&str> = cluster.nodes().map(|(_, node)| node.node.as_str()).collect();
        assert_eq!(names, ["1", "2", "3", "a1", "a2", "a3"]);
        assert!(cluster.queue.iter().all(|node| node.tcp.is_some()));
        assert!(cluster.app.iter().all(|node| node.tcp.is_none() && !node.http.is_empty()));
    }

    #[test]
    fn an_existing_cluster_keeps_its_nodes_shards_and_ports() {
        let mut cluster = sample();
        add_missing_nodes(&mut cluster, &LocalClusterOptions::default())
            .expect("nothing is missing");
        assert_eq!(cluster, sample());
        for options in [
            LocalClusterOptions { nodes: Some(3), ..LocalClusterOptions::default() },
            LocalClusterOptions { queue_shards: Some(5), ..LocalClusterOptions::default() },
            LocalClusterOptions { base_port: Some(7000), ..LocalClusterOptions::default() },
        ] {
            assert!(add_missing_nodes(&mut cluster, &options).is_err(), "{options:?}");
        }
    }
}

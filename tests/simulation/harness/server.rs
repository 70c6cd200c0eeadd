//! How the two servers differ: their addresses, their names, and how a node starts.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use clap::Parser as _;
use futures::future::LocalBoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use tercet_machine::FeatureLevel;

use super::plan::{Change, ClusterPlan};

pub(crate) const GRPC_PORT: u16 = 7101;
const HTTP_PORT: u16 = 7201;
/// The machine of the clients, the load balancer, the subscriber and the operator.
pub(crate) const CLIENT_HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));
/// In the folder of a run. Without it, queue nodes have the published key.
pub(crate) const CLUSTER_KEY_FILE: &str = "cluster.key";
/// A node with the addresses of node 1.
pub(crate) const SUCCESSOR: u64 = 101;
/// The queue nodes that a payment node knows.
pub(crate) const QUEUE_NODES_OF_APP: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Server {
    Queue,
    App,
}

impl Server {
    /// Nodes without TLS accept each other only on loopback addresses.
    pub(crate) fn host(self, node: u64) -> IpAddr {
        let subnet = if self == Self::Queue { 0 } else { 2 };
        let host = if node == SUCCESSOR { 1 } else { node };
        Ipv4Addr::new(127, 0, subnet, u8::try_from(host).expect("a small id")).into()
    }

    pub(crate) fn grpc_address(self, node: u64) -> SocketAddr {
        SocketAddr::new(self.host(node), GRPC_PORT)
    }

    pub(crate) fn http_address(self, node: u64) -> SocketAddr {
        SocketAddr::new(self.host(node), HTTP_PORT)
    }

    /// What an operator calls a node.
    pub(crate) fn name(self, node: u64) -> String {
        if self == Self::Queue { node.to_string() } else { format!("a{node}") }
    }

    pub(crate) const fn shards_per_unit(self) -> u32 {
        match self {
            Self::Queue => 1,
            Self::App => 2,
        }
    }
}

/// The inverse of [`Server::name`].
pub(crate) fn node_id(name: &str) -> u64 {
    name.trim_start_matches('a').parse().expect("the name of a node")
}

/// Completes when a node's process would exit, with the reason if that is an error.
type RunningNode = LocalBoxFuture<'static, Result<(), String>>;

/// Starts a node of the release with this `level`. `terminated` stands for SIGTERM.
pub(crate) fn start_node(
    plan: &ClusterPlan,
    node: u64,
    level: FeatureLevel,
    data_dir: &Path,
    terminated: LocalBoxFuture<'static, ()>,
) -> RunningNode {
    let mut flags = common_flags(plan, node, data_dir);
    flags.extend((level > FeatureLevel::LATEST).then(|| "--imitate-next-release".to_owned()));
    match plan.server {
        Server::Queue => {
            flags.extend(["--keyless", "--local-key", "--push-allow=loopback"].map(String::from));
            flags.push(format!("--shards={}", plan.units));
            let cluster_key = data_dir.with_file_name(CLUSTER_KEY_FILE);
            if cluster_key.exists() {
                flags.push(format!("--cluster-key={}", cluster_key.display()));
            }
            if plan.has(Change::NodeReplacement) {
                flags.push("--replace-after-s=4".to_owned());
            }
            let config = tercet_queue_server::Config::try_parse_from(flags);
            let config = config.expect("the flags are valid");
            let node = tercet_queue_server::run_simulated(config, terminated);
            node.map_err(|error| error.to_string()).boxed_local()
        }
        Server::App => {
            let settings = ["--open-registration", "--session-days=400", "--resend-after-ms=1000"];
            flags.extend(settings.map(String::from));
            flags.push(format!("--sets={}", plan.units));
            for queue in 1..=QUEUE_NODES_OF_APP {
                flags.push(format!("--queue={}", Server::Queue.grpc_address(queue)));
            }
            let config = redpacket_app::Config::try_parse_from(flags);
            let node = redpacket_app::run(config.expect("the flags are valid"), terminated);
            node.map_err(|error| error.to_string()).boxed_local()
        }
    }
}

fn common_flags(plan: &ClusterPlan, node: u64, data_dir: &Path) -> Vec<String> {
    let server = plan.server;
    let mut flags = vec![
        "server".to_owned(),
        format!("--node={node}"),
        format!("--data={}", data_dir.display()),
        format!("--grpc={}", server.grpc_address(node)),
        format!("--http={}", server.http_address(node)),
        format!("--replicas={}", plan.replicas),
    ];
    for member in plan.node_ids().filter(|it| *it == node || plan.joining_node() != Some(*it)) {
        let member = if server.host(member) == server.host(node) { node } else { member };
        flags.push(format!("--member={member}={}", server.grpc_address(member)));
    }
    if plan.zones > 1 {
        flags.push(format!("--zone=zone-{}", plan.zone_of(node)));
    }
    flags
}

//! Reads the status of all nodes concurrently, through their `Admin` service. Most commands start
//! from the resulting [`NodeView`]s, for example to find the leader of a shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::join_all;
use tercet_admin::health;
use tercet_admin::placement::Placement;
use tercet_admin::recovery::MissingMajority;
use tercet_admin::replica_check::Nodes;
use tercet_proto::admin::v1::admin_client::AdminClient;
use tercet_proto::admin::v1::{StatusReply, StatusRequest};
use tercet_proto::credentials::Authorized;
use tercet_proto::outcome::{KEY_NEEDED, KEY_WRONG, OUTCOME, Outcome, outcome_of};
use tokio::time::{Instant, timeout};

use crate::cluster_dir::NodeEntry;
use crate::connection::{self, ConnectError};
use crate::error::Error;
use crate::limits::{DOWN_AFTER, STATUS_TIMEOUT};

/// The addresses of the nodes that this command has already timed out on, and that have not
/// responded since. Each has the time at which the last wait for it ended.
static SILENT_ADDRESSES: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

/// A node and its status.
#[derive(Clone, Debug)]
pub struct NodeView {
    /// Its name.
    pub node: String,
    /// Its status, or why there is none. The error is shared, because it cannot be cloned.
    pub reply: Result<StatusReply, Arc<StatusError>>,
}

/// Why a node has not given its status. The texts leave out the node, which the caller's message
/// names.
#[derive(Debug, thiserror::Error)]
pub enum StatusError {
    /// No connection could be made.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The node has not responded within [`STATUS_TIMEOUT`].
    #[error("no response within {} ms", STATUS_TIMEOUT.as_millis())]
    TimedOut,
    /// The call has failed, or the node has refused it.
    #[error("{}", .0.message())]
    Call(#[from] tonic::Status),
    /// The node with this name has responded instead.
    #[error("node {0} answers at its address")]
    OtherNode(String),
}

impl StatusError {
    /// Whether the node demands a key pair, and has got none or an invalid one.
    pub(crate) fn needs_valid_key(&self) -> bool {
        let Self::Call(status) = self else { return false };
        matches!(outcome_of(status), Outcome::Refused { number: KEY_NEEDED | KEY_WRONG })
    }

    /// Whether the node has declined the call for now, or this command has declined to send it.
    pub(crate) fn is_declined(&self) -> bool {
        let Self::Call(status) = self else { return false };
        // A call that finds no connection is not applied either, but it has no trailer.
        status.metadata().contains_key(OUTCOME)
            && matches!(outcome_of(status), Outcome::NotApplied(_))
    }
}

/// Fetches the status of every node, within [`STATUS_TIMEOUT`]. A stalled node looks like one that
/// is down, so use this only to show or poll the state. To decide something, use
/// [`wait_for_statuses`].
pub async fn fetch_statuses(nodes: &[NodeEntry]) -> Vec<NodeView> {
    views_of(nodes, join_all(nodes.iter().map(fetch_status)).await)
}

/// As [`fetch_statuses`], but after a wait for a silent node it asks the others again. They may
/// have elected a leader in its place meanwhile.
pub(crate) async fn fetch_fresh_statuses(nodes: &[NodeEntry]) -> Vec<NodeView> {
    let began = Instant::now();
    let replies = join_all(nodes.iter().map(fetch_status)).await;
    if began.elapsed() < STATUS_TIMEOUT {
        return views_of(nodes, replies);
    }

    let fresh = nodes.iter().zip(replies).map(async |(entry, reply)| {
        let first = reply?;
        Ok(fetch_status(entry).await.unwrap_or(first))
    });
    views_of(nodes, join_all(fresh).await)
}

/// Fetches the status of every node, and gives a silent one [`DOWN_AFTER`] to respond. An overload
/// stalls nodes for seconds, and that is when an operator needs the commands.
///
/// A command waits that long only once for a node that stays silent, and never for one that refuses
/// connections. After each wait it leaves that node out for [`STATUS_TIMEOUT`]. A change of members
/// takes many polls, and each would otherwise wait for a host that has lost its power.
pub async fn wait_for_statuses(nodes: &[NodeEntry]) -> Vec<NodeView> {
    views_of(nodes, join_all(nodes.iter().map(wait_for_status)).await)
}

fn views_of(nodes: &[NodeEntry], replies: Vec<Result<StatusReply, StatusError>>) -> Vec<NodeView> {
    let views = nodes.iter().zip(replies).map(|(entry, reply)| NodeView {
        node: entry.node.clone(),
        reply: reply.map_err(Arc::new),
    });
    views.collect()
}

/// As [`wait_for_statuses`], for one node.
pub(crate) async fn wait_for_status(entry: &NodeEntry) -> Result<StatusReply, StatusError> {
    let last_wait = silent_addresses().get(&entry.grpc).copied();
    let patience = match last_wait {
        Some(ended) if ended.elapsed() < STATUS_TIMEOUT => return Err(StatusError::TimedOut),
        Some(_) => STATUS_TIMEOUT,
        None => DOWN_AFTER,
    };

    let began = Instant::now();
    loop {
        let attempt_began = Instant::now();
        let reply = fetch_status(entry).await;
        if reply.is_ok() {
            silent_addresses().remove(&entry.grpc);
            return reply;
        }

        // The attempt to connect has a timeout of the same length, which may end first.
        let has_timed_out = attempt_began.elapsed() >= STATUS_TIMEOUT;
        if has_timed_out && began.elapsed() < patience {
            continue;
        }

        // The last attempt may have failed early, because the network has given up on the host.
        if began.elapsed() >= STATUS_TIMEOUT {
            silent_addresses().insert(entry.grpc.clone(), Instant::now());
        }
        return reply;
    }
}

fn silent_addresses() -> MutexGuard<'static, BTreeMap<String, Instant>> {
    SILENT_ADDRESSES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// As [`fetch_statuses`], for one node.
pub(crate) async fn fetch_status(entry: &NodeEntry) -> Result<StatusReply, StatusError> {
    let Ok(reply) = timeout(STATUS_TIMEOUT, status(&entry.grpc)).await else {
        return Err(StatusError::TimedOut);
    };
    let status = reply?;

    // An entry whose node is not known yet has its address as its name.
    if entry.node != status.node && entry.node != entry.grpc {
        return Err(StatusError::OtherNode(status.node));
    }
    Ok(status)
}

/// The status of whichever node is at `address`. Fails with `Connect` if no connection can be made,
/// and with `Call` if the node returns an error. It sets no short timeout of its own.
pub(crate) async fn status(address: &str) -> Result<StatusReply, StatusError> {
    let channel = connection::connect(address).await?;
    let reply = AdminClient::new(channel).status(StatusRequest {}).await?;
    Ok(reply.into_inner())
}

/// A client of a node's Admin service that connects when it is first used. Fails if the address is
/// invalid.
pub fn client(address: &str) -> Result<AdminClient<Authorized>, Error> {
    Ok(AdminClient::new(connection::authorized(address)?))
}

/// Connections to nodes, by name, that are made when they are first used. Fails if an address is
/// invalid.
pub fn connections(nodes: &[NodeEntry]) -> Result<Nodes, Error> {
    nodes
        .iter()
        .map(|entry| Ok((entry.node.clone(), connection::authorized(&entry.grpc)?)))
        .collect()
}

/// The name and the status of each node that responded.
pub(crate) fn responding(views: &[NodeView]) -> impl Iterator<Item = (&str, &StatusReply)> {
    views.iter().filter_map(|view| Some((view.node.as_str(), view.reply.as_ref().ok()?)))
}

/// Every shard that a responding node reports, even if all nodes of the shard are down.
pub(crate) fn known_shards(views: &[NodeView]) -> BTreeSet<u32> {
    health::known_shards(responding(views).map(|(_, status)| status))
}

/// The members of each shard but the directory, given the nodes of one kind of server.
pub(crate) fn placement(views: &[NodeView]) -> Placement {
    Placement::from_statuses(responding(views).map(|(_, status)| status))
}

/// The shards that have no majority, given the nodes of one kind of server.
pub(crate) fn missing_majority<'a>(
    views: impl IntoIterator<Item = &'a NodeView>,
) -> Option<MissingMajority> {
    let nodes: Vec<_> = views.into_iter().map(|view| (view.node.as_str(), &view.reply)).collect();
    MissingMajority::find(&nodes)
}

/// The name of the node that leads a shard, if that node responded.
pub fn leader_of(views: &[NodeView], shard: u32) -> Option<String> {
    let replicas = responding(views)
        .flat_map(|(node, status)| status.shards.iter().map(move |replica| (node, replica)));
    let leader = health::leader(replicas.filter(|(_, replica)| replica.shard == shard));
    leader.map(|(node, _)| node.to_owned())
}

#[cfg(test)]
pub(crate) mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use tercet_proto::outcome::{self, Hint};

    use super::*;
    use crate::limits::{ADMIN_CALL_TIMEOUT, STATUS_POLL_INTERVAL};

    /// The view of a node that cannot be reached.
    pub(crate) fn down(node: &str) -> NodeView {
        let error = StatusError::Call(tonic::Status::unavailable(health::UNREACHABLE));
        NodeView { node: node.to_owned(), reply: Err(Arc::new(error)) }
    }

    /// A node that accepts connections and never responds, as long as its listener exists.
    pub(crate) fn silent() -> (TcpListener, NodeEntry) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let grpc = listener.local_addr().expect("its address").to_string();
        (listener, NodeEntry { node: "silent".to_owned(), grpc, ..NodeEntry::default() })
    }

    #[test]
    fn only_a_refusal_of_the_key_pair_calls_for_another_one() {
        let refused = outcome::refused(tonic::Code::Unauthenticated, KEY_WRONG, "any text");
        assert!(StatusError::Call(refused).needs_valid_key());

        let starting = outcome::not_applied("not ready to check key pairs", Hint::default());
        assert!(!StatusError::Call(starting).needs_valid_key());
    }

    #[test]
    fn a_declined_call_is_told_from_a_node_that_does_not_respond() {
        let declined = outcome::not_applied("any text", Hint::default());
        assert!(StatusError::Call(declined).is_declined());

        assert!(!StatusError::Call(tonic::Status::unavailable("any text")).is_declined());
        assert!(!StatusError::TimedOut.is_declined());
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_waits_long_only_once_for_a_node_that_does_not_answer() {
        let (_listener, node) = silent();
        let nodes = [node];

        // The pause before a poll, and the time that the poll takes.
        for (pause, expected) in [
            (Duration::ZERO, DOWN_AFTER),
            (STATUS_POLL_INTERVAL, Duration::ZERO),
            (STATUS_TIMEOUT, STATUS_TIMEOUT),
            (STATUS_POLL_INTERVAL, Duration::ZERO),
        ] {
            tokio::time::sleep(pause).await;
            let began = Instant::now();
            let views = wait_for_statuses(&nodes).await;

            assert!(views.len() == 1 && views[0].reply.is_err(), "{views:?}");
            assert_eq!(began.elapsed().as_secs(), expected.as_secs(), "after {pause:?}");
        }
    }

    #[tokio::test]
    async fn an_admin_call_to_a_silent_node_times_out() {
        let (_listener, node) = silent();
        let channel = connection::connected(&node.grpc).await.expect("the node accepts it");
        tokio::time::pause();
        let mut client = AdminClient::new(channel);
        let result = timeout(2 * ADMIN_CALL_TIMEOUT, client.status(StatusRequest {})).await;
        let status = result.expect("the call ends by itself").expect_err("the node is silent");
        assert_eq!(status.code(), tonic::Code::Cancelled, "{status:?}");
    }
}

//! Finds the nodes of a cluster, and what they report of its shards.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use tercet_admin::{FORMAT_VERSION, NodeKind, health};
use tercet_proto::admin::v1::admin_client::AdminClient;
use tercet_proto::admin::v1::{Role, ShardStatus, StatusReply, StatusRequest};
use tercet_proto::credentials::{Authorized, CallCredentials, Credentials};
use tercet_tls::{CertName, Connector};
use tokio::time::timeout;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use crate::error::BackupError;
use crate::key::{BackupKey, BackupKeys, CREDENTIALS_ID};
use crate::limits::{KEEPALIVE, NODE_TIMEOUT};

/// How a node is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// Its server.
    pub kind: NodeKind,
    /// Its id, which its certificate must name. Without it, the certificate must name the host.
    pub node: Option<u64>,
    /// Its gRPC address.
    pub grpc: String,
}

/// The cluster of a backup.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Some nodes of each server that the backup covers. The others are found through them.
    pub nodes: Vec<NodeAddress>,
    /// Opens the connections.
    pub connector: Connector,
    /// Sent with each call.
    pub credentials: Option<Credentials>,
}

impl Cluster {
    /// Opens a new connection.
    pub(crate) async fn connect(&self, address: &NodeAddress) -> Result<Authorized, BackupError> {
        let NodeAddress { kind, node, grpc } = address;
        let endpoint = Endpoint::from_shared(format!("http://{grpc}"))
            .map_err(|error| {
                BackupError::Invalid(format!(
                    "{grpc} is not an address; write HOST:PORT ({})",
                    root_cause(&error)
                ))
            })?
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(KEEPALIVE);
        let connector = match node {
            Some(node) => self.connector.with_server_name(CertName::node(&kind.to_string(), *node)),
            None => self.connector.clone(),
        };

        let channel = match timeout(NODE_TIMEOUT, connector.connected(&endpoint)).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(error)) => {
                return Err(BackupError::Cluster(format!("{grpc}: {}", root_cause(&error))));
            }
            Err(_elapsed) => return Err(timed_out(grpc)),
        };

        // A payment node must not learn a key pair of the queue.
        let credentials = match &self.credentials {
            Some(credentials) if *kind == NodeKind::Queue || credentials.id() == CREDENTIALS_ID => {
                Some(credentials)
            }
            _ => None,
        };
        let credentials = CallCredentials::new(credentials, grpc, !connector.is_plain());
        Ok(InterceptedService::new(channel, credentials))
    }

    async fn status(&self, address: &NodeAddress) -> Result<StatusReply, BackupError> {
        let status = status_on(self.connect(address).await?, &address.grpc).await?;
        let is_app_node = status.node.starts_with('a');
        if is_app_node != (address.kind == NodeKind::App) {
            let NodeAddress { kind, grpc, .. } = address;
            return Err(BackupError::Invalid(format!("{grpc} is not a node of the {kind} server")));
        }
        Ok(status)
    }

    /// Asks all nodes for their status. Fails if none responds, or if one refuses the credentials.
    pub(crate) async fn survey(&self) -> Result<Survey, BackupError> {
        let mut survey = Survey::default();
        let mut asked = BTreeSet::new();
        let mut next = self.nodes.clone();

        while !next.is_empty() {
            next.retain(|address| asked.insert(address.grpc.clone()));
            let replies = join_all(next.iter().map(|address| self.status(address))).await;

            let mut members = Vec::new();
            for (address, reply) in next.into_iter().zip(replies) {
                match reply {
                    Ok(status) => {
                        members.extend(members_of(address.kind, &status));
                        survey.add(address, status);
                    }
                    Err(BackupError::Cluster(reason)) => {
                        survey.failures.insert(address.kind, reason);
                    }
                    Err(error) => return Err(error),
                }
            }

            // The next round asks the members that have not responded yet.
            members.retain(|member| {
                member.node.is_some_and(|node| !survey.nodes.contains_key(&(member.kind, node)))
            });
            next = members;
        }

        survey.drop_other_clusters();
        survey.check()?;
        Ok(survey)
    }
}

pub(crate) async fn status_on(channel: Authorized, grpc: &str) -> Result<StatusReply, BackupError> {
    let reply = timeout(NODE_TIMEOUT, AdminClient::new(channel).status(StatusRequest {})).await;
    let reply = reply.map_err(|_elapsed| timed_out(grpc))?;
    Ok(reply.map_err(|status| call_error(grpc, &status))?.into_inner())
}

/// The error of a call about `subject`.
pub(crate) fn call_error(subject: &str, status: &Status) -> BackupError {
    let text = format!("{subject}: {}", status.message());
    match status.code() {
        Code::PermissionDenied | Code::Unauthenticated => BackupError::Invalid(text),
        _ => BackupError::Cluster(text),
    }
}

/// The error of a call about `subject` that gets no answer.
pub(crate) fn timed_out(subject: &str) -> BackupError {
    BackupError::Cluster(format!("{subject}: no answer in time"))
}

fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(cause) = error.source() {
        error = cause;
    }
    error.to_string()
}

/// The id in the name of a node, such as `2` or `a2`.
fn node_id(name: &str) -> Option<u64> {
    name.trim_start_matches('a').parse().ok()
}

fn members_of(kind: NodeKind, status: &StatusReply) -> Vec<NodeAddress> {
    let members = status.shards.iter().flat_map(|shard| &shard.members);
    members
        .map(|member| NodeAddress { kind, node: node_id(&member.node), grpc: member.grpc.clone() })
        .collect()
}

/// A node that has responded.
#[derive(Debug)]
pub(crate) struct SurveyedNode {
    pub(crate) id: u64,
    pub(crate) address: NodeAddress,
    status: StatusReply,
}

/// Why a shard has no leader that could pause its writes.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum ShardUnavailable<'a> {
    /// No node of its server responds. It has the failure of one of them, if any was asked.
    #[error("{}", .0.unwrap_or("no node responds"))]
    NoNode(Option<&'a str>),
    #[error("it has no leader")]
    NoLeader,
    #[error("it has no majority")]
    NoMajority,
    #[error("its writes do not complete")]
    Stalled,
    #[error("it has halted")]
    Halted,
}

impl ShardUnavailable<'_> {
    /// Whether the shard often works again within seconds, without an operator.
    pub(crate) const fn is_transient(self) -> bool {
        matches!(self, Self::NoLeader | Self::NoMajority | Self::Stalled)
    }
}

/// The statuses of the nodes at about one moment.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    nodes: BTreeMap<(NodeKind, u64), SurveyedNode>,
    /// Why one of the nodes of a server has not responded.
    failures: BTreeMap<NodeKind, String>,
}

impl Survey {
    pub(crate) fn add(&mut self, address: NodeAddress, status: StatusReply) {
        if let Some(id) = node_id(&status.node) {
            self.nodes.insert((address.kind, id), SurveyedNode { id, address, status });
        }
    }

    fn of(&self, kind: NodeKind) -> impl Iterator<Item = &SurveyedNode> + Clone {
        self.nodes.values().filter(move |node| node.address.kind == kind)
    }

    /// Forgets the nodes that have another cluster id than most.
    fn drop_other_clusters(&mut self) {
        for kind in [NodeKind::Queue, NodeKind::App] {
            let ids: Vec<_> =
                self.of(kind).map(|node| node.status.cluster_id).filter(|id| *id != 0).collect();
            let common = ids
                .iter()
                .copied()
                .max_by_key(|id| ids.iter().filter(|other| *other == id).count());

            self.nodes.retain(|_, node| {
                node.address.kind != kind || Some(node.status.cluster_id) == common
            });
        }
    }

    /// Checks that enough nodes have responded, and that all have the format version of this build.
    /// The queue identifies the cluster, so a backup that covers it needs one of its nodes.
    fn check(&self) -> Result<(), BackupError> {
        let lacks_queue = self.failures.contains_key(&NodeKind::Queue)
            && self.of(NodeKind::Queue).next().is_none();
        if self.nodes.is_empty() || lacks_queue {
            let reason = self
                .failures
                .values()
                .next()
                .map_or("the cluster is still starting", String::as_str);
            return Err(BackupError::Cluster(format!("no node responds: {reason}")));
        }

        for node in self.nodes.values() {
            if let Some(found) = health::other_format_version(&node.status) {
                return Err(BackupError::Invalid(format!(
                    "node {} has format version {found}, but this build writes backups of version \
                     {FORMAT_VERSION}: use the tercet of the node's build",
                    node.status.node
                )));
            }
        }
        Ok(())
    }

    /// The id of the queue's cluster in hex, or that of the payment server in a backup of only
    /// that.
    pub(crate) fn cluster_id(&self) -> String {
        format!("{:016x}", self.nodes.values().next().map_or(0, |node| node.status.cluster_id))
    }

    /// The cluster time of the first node.
    pub(crate) fn time_ms(&self) -> u64 {
        self.nodes.values().next().map_or(0, |node| health::cluster_time_ms(&node.status))
    }

    /// The feature level of each server that responds.
    pub(crate) fn feature_levels(&self) -> BTreeMap<NodeKind, u32> {
        let mut levels = BTreeMap::new();
        for kind in [NodeKind::Queue, NodeKind::App] {
            let replicas = self.of(kind).flat_map(|node| &node.status.shards);
            if let Some(level) = replicas.map(|replica| replica.feature_level).max() {
                levels.insert(kind, level);
            }
        }
        levels
    }

    /// Whether the cluster waits for an operator, after a restore or a jump of its time. Users read
    /// "held".
    pub(crate) fn awaits_operator(&self) -> bool {
        self.nodes
            .values()
            .flat_map(|node| &node.status.shards)
            .any(|shard| shard.restored || shard.held)
    }

    /// The newest of `keys` that all nodes have, so that each can restore the backup.
    pub(crate) fn common_key<'a>(
        &self,
        keys: &'a BackupKeys,
    ) -> Result<&'a BackupKey, BackupError> {
        if let Some(key) = keys.newest_first().find(|key| self.node_without(key).is_none()) {
            return Ok(key);
        }

        let status =
            keys.newest_first().find_map(|key| self.node_without(key)).cloned().unwrap_or_default();
        Err(BackupError::Invalid(format!(
            "node {} has the backup key with the fingerprint {}, not this one; name the file of \
             that key with --backup-key. Unless the nodes have that flag, it is the cluster key",
            status.node,
            status.backup_keys.join(" or ")
        )))
    }

    /// The status of a node that has backup keys, but not this one.
    fn node_without(&self, key: &BackupKey) -> Option<&StatusReply> {
        let mut statuses = self.nodes.values().map(|node| &node.status);
        statuses.find(|status| {
            !status.backup_keys.is_empty() && !status.backup_keys.contains(&key.fingerprint)
        })
    }

    /// The shards of a server that its directory lists. A recovered directory may have forgotten
    /// one, and a backup with that shard could not be restored. Without a directory, all that any
    /// node knows of.
    pub(crate) fn shards(&self, kind: NodeKind) -> BTreeSet<u32> {
        match self.leader(kind, 0).map(|(node, _)| node.status.shard_count) {
            Ok(count @ 1..) => (0..=count).collect(),
            _ => health::known_shards(self.of(kind).map(|node| &node.status)),
        }
    }

    fn replicas(
        &self,
        kind: NodeKind,
        shard: u32,
    ) -> impl Iterator<Item = (&SurveyedNode, &ShardStatus)> {
        self.of(kind).filter_map(move |node| {
            Some((node, node.status.shards.iter().find(|replica| replica.shard == shard)?))
        })
    }

    /// The leader of a shard and its replica, or why the shard cannot be copied.
    pub(crate) fn leader(
        &self,
        kind: NodeKind,
        shard: u32,
    ) -> Result<(&SurveyedNode, &ShardStatus), ShardUnavailable<'_>> {
        if self.of(kind).next().is_none() {
            return Err(ShardUnavailable::NoNode(self.failures.get(&kind).map(String::as_str)));
        }

        let leaders =
            self.replicas(kind, shard).filter(|(_, replica)| replica.role() == Role::Leader);
        let (node, replica) =
            leaders.max_by_key(|(_, replica)| replica.term).ok_or(ShardUnavailable::NoLeader)?;
        if !replica.halted.is_empty() {
            return Err(ShardUnavailable::Halted);
        }
        if replica.cut_off {
            return Err(ShardUnavailable::NoMajority);
        }
        if replica.stalled {
            return Err(ShardUnavailable::Stalled);
        }
        Ok((node, replica))
    }

    /// The node that leads the lowest working shard of the queue server.
    pub(crate) fn first_leader(&self) -> Option<u64> {
        let mut shards = self.shards(NodeKind::Queue).into_iter();
        let (node, _) = shards.find_map(|shard| self.leader(NodeKind::Queue, shard).ok())?;
        Some(node.id)
    }

    /// The node to copy from. That of the previous backup is preferred, because most of its files
    /// are unchanged. Otherwise a follower, because a replica applies nothing while it takes its
    /// checkpoint.
    pub(crate) fn source(
        &self,
        kind: NodeKind,
        shard: u32,
        previous: Option<u64>,
    ) -> Option<&SurveyedNode> {
        let usable = self.replicas(kind, shard).filter(|(_, replica)| {
            matches!(replica.role(), Role::Follower | Role::Leader)
                && !replica.cut_off
                && replica.halted.is_empty()
        });

        let best = usable.min_by_key(|(node, replica)| {
            // A damaged replica comes last. It is still enough if an earlier backup has the damaged
            // file.
            let is_damaged = !replica.repairing.is_empty();
            let is_new_source = Some(node.id) != previous;
            (is_damaged, is_new_source, replica.role() == Role::Leader)
        });
        best.map(|(node, _)| node)
    }
}

//! Changes the members or the leader of one shard, by calls to its current leader.
//!
//! A leader may fail in the middle of a change, so the change is repeated until its outcome is
//! known. That is safe because changes are idempotent. A refused change is not repeated.

use std::time::Duration;

use tercet_admin::placement::{DIRECTORY, ShardMembers};
use tercet_proto::admin::v1::{
    AddMemberRequest, AddShardRequest, PromoteMemberRequest, RemoveMemberRequest, Role,
    TransferLeaderRequest,
};
use tercet_proto::outcome::{Hint, Outcome, not_applied, outcome_of};
use tercet_proto::rpc;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::plan;
use crate::admin::{self, NodeView};
use crate::cluster_dir::{ClusterFile, NodeEntry, NodeKind};
use crate::connection;
use crate::error::Error;
use crate::limits::{
    CATCH_UP_TIMEOUT, CHANGE_ATTEMPT_TIMEOUT, CHANGE_TIMEOUT, RESTART_TIMEOUT, STATUS_POLL_INTERVAL,
};
use crate::output::{Progress, host_name};

/// The wait after a leader transfer was requested. It is about as long as an election takes, so
/// that the transfer is not requested twice.
const TRANSFER_WAIT: Duration = Duration::from_millis(250);

/// A change of a shard.
#[derive(Clone, Copy, Debug)]
pub(super) enum ShardChange<'a> {
    /// Add a node that does not vote yet.
    Add { node: &'a str, grpc: &'a str },
    /// Make a node a voter.
    Promote { node: &'a str },
    /// Remove a node, or only its vote.
    Remove { node: &'a str, keep_as_learner: bool },
    /// Remove a node that has lost its data, although it has no successor yet.
    RemoveLost { node: &'a str },
    /// Add the shard itself, with these first members. The leader of the directory gets this call.
    Create { nodes: &'a [String] },
}

/// All nodes of one kind of server, the queue server or the payment server. The members of its
/// shards are among them.
pub(super) struct Members<'a> {
    nodes: &'a [NodeEntry],
}

impl<'a> Members<'a> {
    pub(super) fn of_kind(cluster: &'a ClusterFile, kind: NodeKind) -> Self {
        Self { nodes: cluster.of(kind) }
    }

    /// The nodes of the same kind as `node`, which must be one of them.
    pub(super) fn of_node(cluster: &'a ClusterFile, node: &str) -> Result<Self, Error> {
        let members = Self::of_kind(cluster, NodeEntry::kind_of(node));
        members.address(node)?;
        Ok(members)
    }

    /// Fetches the status of every node. It waits for those that are stalled.
    pub(super) async fn statuses(&self) -> Vec<NodeView> {
        admin::wait_for_statuses(self.nodes).await
    }

    /// The gRPC address of a node. Errors: `NodeNotFound`.
    pub(super) fn address(&self, node: &str) -> Result<&'a str, Error> {
        if let Some(entry) = self.nodes.iter().find(|entry| entry.node == node) {
            return Ok(&entry.grpc);
        }

        let known: Vec<String> = self.nodes.iter().map(|entry| host_name(&entry.node)).collect();
        Err(Error::NodeNotFound { node: node.to_owned(), known: known.join(", ") })
    }

    /// Makes a change. Fails if it is refused, or its outcome is not known in time.
    pub(super) async fn change(&self, shard: u32, change: ShardChange<'_>) -> Result<(), Error> {
        let until = Instant::now() + CHANGE_TIMEOUT;
        let deciding_shard =
            if matches!(change, ShardChange::Create { .. }) { DIRECTORY } else { shard };
        let mut may_be_made = false;

        loop {
            let reason = match admin::leader_of(&self.statuses().await, deciding_shard) {
                None => "it has no leader".to_owned(),
                Some(leader) => {
                    let Err(status) = self.try_change(&leader, shard, change).await else {
                        return Ok(());
                    };
                    let reason = status.message().to_owned();
                    let outcome = outcome_of(&status);
                    may_be_made |= matches!(outcome, Outcome::Unknown(_));

                    if matches!(outcome, Outcome::Refused { .. }) {
                        let removes_leader =
                            matches!(change, ShardChange::Remove { node, .. } if node == leader);
                        if !removes_leader {
                            return Err(Error::Other(format!("shard {shard}: {reason}")));
                        }
                        // The leadership can return to the node after it was transferred.
                        self.transfer_leader(shard, None).await?;
                    }
                    reason
                }
            };

            if Instant::now() > until {
                let remark = if may_be_made { "; the change may have been made" } else { "" };
                return Err(Error::Other(format!("shard {shard}: {reason}{remark}")));
            }
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    async fn try_change(
        &self,
        leader: &str,
        shard: u32,
        change: ShardChange<'_>,
    ) -> Result<(), Status> {
        let channel = self.address(leader).and_then(connection::authorized);
        let channel = channel.map_err(|error| not_applied(&error.to_string(), Hint::default()))?;

        let call = async {
            match change {
                ShardChange::Add { node, grpc } => {
                    let request =
                        AddMemberRequest { shard, node: node.to_owned(), grpc: grpc.to_owned() };
                    rpc::call(&channel, &request).await.map(drop)
                }
                ShardChange::Promote { node } => {
                    let request = PromoteMemberRequest { shard, node: node.to_owned() };
                    rpc::call(&channel, &request).await.map(drop)
                }
                ShardChange::Create { nodes } => {
                    let request = AddShardRequest { shard, nodes: nodes.to_vec() };
                    rpc::call(&channel, &request).await.map(drop)
                }
                ShardChange::Remove { node, keep_as_learner } => {
                    let request = RemoveMemberRequest {
                        shard,
                        node: node.to_owned(),
                        keep_as_learner,
                        lost: false,
                    };
                    rpc::call(&channel, &request).await.map(drop)
                }
                ShardChange::RemoveLost { node } => {
                    let request = RemoveMemberRequest {
                        shard,
                        node: node.to_owned(),
                        keep_as_learner: false,
                        lost: true,
                    };
                    rpc::call(&channel, &request).await.map(drop)
                }
            }
        };

        match timeout(CHANGE_ATTEMPT_TIMEOUT, call).await {
            Ok(result) => result,
            Err(_) => Err(Status::unknown("the call timed out")),
        }
    }

    /// The members of a shard, according to its leader. Fails if it has no leader for a long time.
    pub(super) async fn shard_members(&self, shard: u32) -> Result<ShardMembers, Error> {
        let until = Instant::now() + CHANGE_TIMEOUT;
        loop {
            if let Some(Some(leader)) = plan::shards(&self.statuses().await).remove(&shard) {
                return Ok(ShardMembers::from_status(leader.status));
            }
            if Instant::now() > until {
                return Err(Error::Other(format!("shard {shard} has no leader")));
            }
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    /// Waits until a node has applied the entries of a shard that were committed a moment ago.
    /// Fails if the node is down for longer than a restart takes.
    pub(super) async fn wait_for_catch_up(
        &self,
        shard: u32,
        node: &str,
        progress: &mut Progress,
    ) -> Result<(), Error> {
        let until = Instant::now() + CATCH_UP_TIMEOUT;
        let mut committed_before = u64::MAX;
        let mut last_seen = Instant::now();

        loop {
            let views = self.statuses().await;
            let shards = plan::shards(&views);
            let leader = shards.get(&shard).copied().flatten();
            let committed = leader.map_or(0, |leader| leader.status.committed_index);

            let node_view = views.iter().find(|view| view.node == node);
            if let Some(Err(reason)) = node_view.map(|view| &view.reply) {
                let text = format!("shard {shard}: node {node} is down: {reason}");
                if last_seen.elapsed() > RESTART_TIMEOUT {
                    return Err(Error::Other(format!("{text}; start it, and repeat the command")));
                }
                progress.show(&text);
                sleep(STATUS_POLL_INTERVAL).await;
                continue;
            }
            last_seen = Instant::now();

            let replica =
                node_view.and_then(|view| plan::replica(view.reply.as_ref().ok()?, shard));
            let applied = replica.map_or(0, |replica| replica.applied_index);
            // A busy shard keeps committing, so it is enough to reach the index of the previous
            // poll.
            if committed > 0 {
                if applied >= committed.min(committed_before) {
                    return Ok(());
                }
                committed_before = committed;
            }

            let text = match replica.map_or("", |replica| &replica.snapshot_error) {
                "" => format!(
                    "shard {shard}: node {node} has applied {applied} of {committed} entries"
                ),
                error => format!("shard {shard}: node {node} cannot receive its copy yet: {error}"),
            };
            if Instant::now() > until {
                return Err(Error::Other(text));
            }
            progress.show(&text);
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    /// Moves the leader of a shard to `to`, or to the node with the most entries. Returns the new
    /// leader.
    pub(super) async fn transfer_leader(
        &self,
        shard: u32,
        to: Option<&str>,
    ) -> Result<String, Error> {
        let until = Instant::now() + CHANGE_TIMEOUT;
        if let Some(reason) = plan::transfer_blocker(&self.statuses().await, shard, to) {
            return Err(Error::Other(reason));
        }

        let mut old_leader: Option<String> = None;
        let mut reason = format!("shard {shard} has no leader");
        loop {
            if let Some(leader) = admin::leader_of(&self.statuses().await, shard) {
                let is_done = match to {
                    Some(to) => leader == to,
                    None => old_leader.as_ref().is_some_and(|old_leader| *old_leader != leader),
                };
                if is_done {
                    return Ok(leader);
                }

                let to = to.unwrap_or_default().to_owned();
                let channel = connection::authorized(self.address(&leader)?)?;
                let request = TransferLeaderRequest { shard, to };
                if let Err(status) = rpc::call(&channel, &request).await {
                    reason = format!("shard {shard}: {}", status.message());
                }
                old_leader.get_or_insert(leader);
            }

            if Instant::now() > until {
                return Err(Error::Other(reason));
            }
            sleep(TRANSFER_WAIT).await;
        }
    }
}

/// The shards that a node leads, or `None` if it has not responded.
pub(super) fn led_by(views: &[NodeView], node: &str) -> Option<Vec<u32>> {
    let view = views.iter().find(|view| view.node == node)?;
    let status = view.reply.as_ref().ok()?;

    let led = status.shards.iter().filter(|replica| replica.role() == Role::Leader);
    Some(led.map(|replica| replica.shard).collect())
}

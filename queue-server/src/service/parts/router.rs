//! The router: which shard a queue or topic is in.
//!
//! The directory is the shard that maps names to shards. Every node has a copy of it, so
//! routing is a local lookup. The directory is updated last when a queue migrates; until then the
//! old shard redirects to the new one. A name that was freed may be assigned to another shard, so
//! only a fresh lookup can show that a queue does not exist.

use std::sync::Arc;
use std::time::Duration;

use tercet_machine::{Count as _, RequestId, ShardId};
use tercet_queue_core::{NameKind, QueueLocation, QueueMachine};
use tercet_queue_directory::{
    AssignLocation, Assignment, DirectoryCommand, DirectoryMachine, DirectoryRefusal,
    DirectoryReply, Quota,
};
use tercet_replica::RaftGroup;

use crate::node::Node;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};

/// Timeout of a linearizable read of the directory, or of a write to it.
pub(in crate::service) const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(3);
/// The most redirects that one lookup follows.
const MAX_REDIRECTS: usize = 8;

/// A shard of queues, whether or not this node is a member.
#[derive(Clone)]
pub(in crate::service) struct Shard {
    id: ShardId,
    pub(in crate::service) replica: Option<RaftGroup<QueueMachine>>,
}

impl Shard {
    pub(in crate::service) const fn id(&self) -> ShardId {
        self.id
    }

    /// The replica, if this node leads the shard.
    pub(in crate::service) fn led(&self) -> Option<&RaftGroup<QueueMachine>> {
        self.replica.as_ref().filter(|replica| replica.is_leader())
    }

    /// Reads this node's replica, which may be stale. Returns `None` without one that can be read.
    pub(in crate::service) fn with_machine<T>(
        &self,
        read: impl FnOnce(&QueueMachine) -> T,
    ) -> Option<T> {
        self.replica.as_ref()?.with_machine(read).ok()
    }
}

/// Where the calls about a queue or topic go.
#[derive(Clone)]
pub(in crate::service) struct Route {
    pub(in crate::service) shard: Shard,
    /// Grows with each migration of the queue.
    pub(in crate::service) revision: u64,
}

pub(in crate::service) struct Router(Arc<Node>);

impl Router {
    pub(in crate::service) const fn new(node: Arc<Node>) -> Self {
        Self(node)
    }

    pub(in crate::service) const fn node(&self) -> &Arc<Node> {
        &self.0
    }

    /// Looks up a name in the local directory. A name that is missing there is looked up again with
    /// a linearizable read. Refuses: `QueueNotFound`.
    pub(in crate::service) async fn resolve(
        &self,
        kind: NameKind,
        name: &str,
    ) -> ServiceResult<Route> {
        match self.resolve_locally(kind, name)? {
            Some(route) => Ok(route),
            None => Box::pin(self.resolve_fresh(kind, name)).await,
        }
    }

    /// Looks up a name in this node's replica of the directory, which may be stale.
    pub(in crate::service) fn resolve_locally(
        &self,
        kind: NameKind,
        name: &str,
    ) -> ServiceResult<Option<Route>> {
        let entry = self.directory()?.with_machine(|directory| directory.location_of(kind, name));
        let entry = entry.map_err(ServiceError::not_applied)?;
        entry.map(|entry| self.route(kind, name, entry)).transpose()
    }

    /// As [`Self::resolve`], with a linearizable read.
    pub(in crate::service) async fn resolve_fresh(
        &self,
        kind: NameKind,
        name: &str,
    ) -> ServiceResult<Route> {
        let directory = self.directory()?;
        let entry = directory
            .read_via_leader(DIRECTORY_TIMEOUT, |view| view.machine.location_of(kind, name))
            .await;

        match entry.map_err(ServiceError::not_applied)? {
            Some(entry) => self.route(kind, name, entry),
            None if kind == NameKind::Topic => Err(ServiceError::topic_not_found()),
            None => Err(ServiceRefusal::QueueNotFound.into()),
        }
    }

    /// Turns a directory entry into a route, following the redirects of migrated queues.
    fn route(
        &self,
        kind: NameKind,
        name: &str,
        mut location: QueueLocation,
    ) -> ServiceResult<Route> {
        for _ in 0..MAX_REDIRECTS {
            let shard = self.shard(location.shard);
            let redirect = shard.with_machine(|machine| {
                let revision = machine.outgoing_migration(name)?.revision;
                let target = machine.migrated_to(name)?;

                // A migration with an earlier revision is that of an earlier queue with this name.
                if kind != NameKind::Queue || revision < location.revision {
                    return None;
                }
                Some(QueueLocation { shard: target, revision: revision.plus(1) })
            });

            match redirect.flatten() {
                Some(next) => location = next,
                None => return Ok(Route { shard, revision: location.revision }),
            }
        }
        Err(ServiceError::Migrated { shard: None })
    }

    /// A shard that is known to exist.
    pub(in crate::service) fn shard(&self, id: ShardId) -> Shard {
        Shard { id, replica: self.0.shard(id) }
    }

    /// A shard that a caller names. Refuses: `ShardNotFound`, after a linearizable read.
    pub(in crate::service) async fn existing_shard(&self, id: ShardId) -> ServiceResult<Shard> {
        let replica = self.0.replica();
        let mut count = replica.shard_count();
        if id.0 > count {
            let current = Box::pin(replica.current_shard_count()).await;
            count = current.map_err(ServiceError::not_applied)?;
        }

        if count == 0 {
            return Err(ServiceError::not_applied("the node is starting"));
        }
        if !(1..=count).contains(&id.0) {
            return Err(ServiceRefusal::ShardNotFound.into());
        }
        Ok(self.shard(id))
    }

    /// All shards of queues. Fails while this node knows none.
    pub(in crate::service) fn shard_ids(&self) -> ServiceResult<Vec<ShardId>> {
        let ids = self.0.shard_ids();
        if ids.is_empty() {
            return Err(ServiceError::not_applied("the node is starting"));
        }
        Ok(ids)
    }

    /// The error that sends a client to the leader of a shard.
    pub(in crate::service) async fn redirect(&self, id: ShardId) -> ServiceError {
        let leader = Box::pin(self.0.replica().find_current_leader(id)).await;
        ServiceError::from(leader.ok())
    }

    pub(in crate::service) fn directory(&self) -> ServiceResult<&RaftGroup<DirectoryMachine>> {
        self.0.directory().ok_or_else(|| ServiceError::not_applied("the node is starting"))
    }

    /// Assigns a shard to a new queue or topic, or returns the shard that the name already has.
    /// If `colocate_with` names a queue, the shard of that queue is preferred.
    pub(in crate::service) async fn place(
        &self,
        kind: NameKind,
        name: &str,
        colocate_with: &str,
    ) -> ServiceResult<Assignment> {
        let command = AssignLocation {
            kind,
            name: name.to_owned(),
            shards: self.working_shards().await?,
            colocate_with: colocate_with.to_owned(),
        };

        match self.propose(DirectoryCommand::AssignLocation(command)).await? {
            DirectoryReply::Location(Err(DirectoryRefusal::QuotaExceeded)) => {
                Err(self.queue_quota_error(name).await)
            }
            DirectoryReply::Location(assignment) => Ok(assignment?),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// The shards that have a working leader, or all if none has.
    async fn working_shards(&self) -> ServiceResult<Vec<ShardId>> {
        let all = self.shard_ids()?;
        let checks = all.iter().map(|id| self.0.replica().has_working_leader(*id));
        let checks = futures::future::join_all(checks).await;

        let mut working = Vec::new();
        for (id, has_leader) in all.iter().zip(checks) {
            if has_leader {
                working.push(*id);
            }
        }
        Ok(if working.is_empty() { all } else { working })
    }

    /// The refusal for a queue `name` that a quota does not allow. It names that quota, if
    /// possible.
    async fn queue_quota_error(&self, name: &str) -> ServiceError {
        let refusal = ServiceRefusal::QueueQuotaExceeded;
        let Some(directory) = self.0.directory() else { return refusal.into() };

        let read = directory.read_via_leader(DIRECTORY_TIMEOUT, |view| {
            view.machine.exhausted_quota(name, view.now).cloned()
        });
        match read.await {
            Ok(Some(Quota { pattern, max_queues: Some(max), .. })) => refusal.because(format!(
                "the quota {pattern} allows {max} queues; delete one, or have it raised"
            )),
            _ => refusal.into(),
        }
    }

    /// Proposes a change to the directory. It needs no request id: a repeat does nothing, or is
    /// refused.
    pub(in crate::service) async fn propose(
        &self,
        command: DirectoryCommand,
    ) -> ServiceResult<DirectoryReply> {
        command.check_size()?;
        let directory = self.directory()?;
        Ok(directory.propose_via_leader(RequestId::NONE, &command, DIRECTORY_TIMEOUT).await?.reply)
    }
}

/// The error for a directory reply that does not match its command, which is a bug.
pub(in crate::service) fn unexpected_reply(reply: &DirectoryReply) -> ServiceError {
    tracing::error!(?reply, "the directory returned an unexpected reply");
    ServiceError::unknown("the directory returned an unexpected reply")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::test_node::TestNode;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_a_node_that_knows_the_shards_refuses_one() {
        let (starting, running) = (TestNode::starting().0, TestNode::start().await);
        let error = async |node: &TestNode, shard| {
            node.service.router().existing_shard(ShardId(shard)).await.err()
        };
        assert!(matches!(error(&starting, 1).await, Some(ServiceError::NotApplied { .. })));
        assert_eq!(error(&running, 1).await, None);
        for shard in [0, 2] {
            assert_eq!(error(&running, shard).await, Some(ServiceRefusal::ShardNotFound.into()));
        }
    }
}

//! The state of one server process: its Raft groups, and whether it is ready to serve.
//!
//! Group 0 is the directory, which maps names to groups. The other groups hold queues and topics. A
//! node has a handle for every group, even if it has no replica of it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::RwLock;
use tercet_machine::GroupId;
use tercet_net::Shutdown;
use tercet_queue_core::{DirectoryMachine, QueueMachine};
use tercet_replica::{Group, GroupStatus, RaftNode, Role, StartError};
use tokio::time::sleep;

use crate::config::Config;
use crate::service::metrics::request_counters::RequestCounters;
use crate::tls_listeners::TlsListeners;

/// Pause before the next attempt to reopen a group that this node has left.
const REOPEN_PAUSE: Duration = Duration::from_secs(5);
/// How often the request counters of deleted queues and topics are removed.
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

/// One node of the queue.
pub(crate) struct Node {
    name: String,
    replica: Arc<RaftNode>,
    group_count: u32,
    request_counters: Arc<RequestCounters>,
    tls_listeners: Arc<TlsListeners>,
    shutdown: Shutdown,
    directory: OnceLock<Group<DirectoryMachine>>,
    queue_groups: RwLock<BTreeMap<GroupId, Group<QueueMachine>>>,
    /// See [`Self::replacement_status`].
    replacement_status: RwLock<String>,
}

impl Node {
    pub(crate) fn new(
        config: &Config,
        replica: Arc<RaftNode>,
        tls_listeners: Arc<TlsListeners>,
    ) -> Self {
        Self {
            name: config.name(),
            replica,
            group_count: config.groups,
            request_counters: Arc::default(),
            tls_listeners,
            shutdown: Shutdown::default(),
            directory: OnceLock::new(),
            queue_groups: RwLock::default(),
            replacement_status: RwLock::default(),
        }
    }

    /// Opens the directory and every group of queues, whether this node is a member or not.
    pub(crate) async fn open_groups(&self, config: &Config) -> Result<(), StartError> {
        let directory = self.replica.add_group::<DirectoryMachine>(GroupId::DIRECTORY).await?;
        // `open_groups` is called once, so the directory is not set yet.
        let _ = self.directory.set(directory);
        for id in (1..=config.groups).map(GroupId) {
            let group = self
                .replica
                .add_group_with_members::<QueueMachine>(id, config.initial_members(id))
                .await?;
            self.queue_groups.write().insert(id, group);
        }
        self.replica.start_serving();
        self.replica.reclaim_leadership();
        Ok(())
    }

    /// Opens a group again whenever this node was removed from it, so that it can be added again.
    pub(crate) async fn reopen_after_removal(&self, id: GroupId) {
        while let Some(group) = self.group(id) {
            group.wait_removed().await;
            match self.replica.reopen_group(&group).await {
                Ok(reopened) => drop(self.queue_groups.write().insert(id, reopened)),
                Err(error) => {
                    tracing::warn!(group = id.0, %error, "cannot reopen the group; retrying");
                    sleep(REOPEN_PAUSE).await;
                }
            }
        }
    }

    /// Periodically removes the request counters of deleted queues and topics.
    pub(crate) async fn prune_request_counters(self: Arc<Self>) {
        loop {
            sleep(PRUNE_INTERVAL).await;
            self.request_counters.retain(|group, id| {
                let exists = |group: Group<QueueMachine>| {
                    group.with_machine(|machine| machine.has_id(id)).ok()
                };
                self.group(group).and_then(exists).unwrap_or(false)
            });
        }
    }

    pub(crate) fn replica(&self) -> &RaftNode {
        &self.replica
    }

    pub(crate) const fn shutdown(&self) -> &Shutdown {
        &self.shutdown
    }

    /// Requests to this node by queue and topic.
    pub(crate) const fn request_counters(&self) -> &Arc<RequestCounters> {
        &self.request_counters
    }

    pub(crate) fn tls_listeners(&self) -> &TlsListeners {
        &self.tls_listeners
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The nodes that are down and when they are replaced, as text for operators. Empty unless this
    /// node leads the directory.
    pub(crate) fn replacement_status(&self) -> String {
        self.replacement_status.read().clone()
    }

    pub(crate) fn set_replacement_status(&self, status: String) {
        *self.replacement_status.write() = status;
    }

    pub(crate) fn group(&self, id: GroupId) -> Option<Group<QueueMachine>> {
        self.queue_groups.read().get(&id).cloned()
    }

    /// Every group of queues.
    pub(crate) fn groups(&self) -> Vec<Group<QueueMachine>> {
        self.queue_groups.read().values().cloned().collect()
    }

    /// The groups in which a queue or topic may be created.
    pub(crate) fn group_ids(&self) -> Vec<GroupId> {
        (1..=self.group_count).map(GroupId).collect()
    }

    pub(crate) fn directory(&self) -> Option<&Group<DirectoryMachine>> {
        self.directory.get()
    }

    /// Why this node is not ready; see [`GroupStatus::not_ready_reason`].
    pub(crate) fn not_ready_reasons(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        let groups = self.replica.status();
        // `group_count` does not include the directory.
        if groups.len() <= self.group_count as usize {
            reasons.push(format!("{} of {} groups are open", groups.len(), self.group_count + 1));
        }
        reasons.extend(groups.iter().filter_map(GroupStatus::not_ready_reason));
        reasons
    }

    /// The groups that are halted on this node, as lines for `/readyz`.
    pub(crate) fn halted_groups(&self) -> Vec<String> {
        self.replica.status().iter().filter_map(halt_notice).collect()
    }
}

/// The line in `/readyz` for a halted group. It omits the reason, because `/readyz` is public, and
/// the message of a panic may contain any data.
fn halt_notice(group: &GroupStatus) -> Option<String> {
    let id = group.group.0;
    is_halted(group).then(|| format!("group {id} has halted; see: tercet cluster status"))
}

/// A group halts when applying a log entry panics. It then applies no further entries.
fn is_halted(group: &GroupStatus) -> bool {
    group.halted.is_some() && group.role != Role::Stopped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_public_notice_of_a_halt_omits_its_reason() {
        let halted = Some("the state machine panicked: queue payroll".to_owned());
        let group = GroupStatus { group: GroupId(1), halted, ..GroupStatus::default() };
        let notice = halt_notice(&group);
        assert_eq!(notice.as_deref(), Some("group 1 has halted; see: tercet cluster status"));
    }
}

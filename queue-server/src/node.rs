//! The state of one server process: its Raft groups, and whether it is ready to serve.
//!
//! Group 0 is the directory, which maps names to groups. The other groups hold queues and topics. A
//! node has a handle for every group, even if it has no replica of it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use machine::GroupId;
use parking_lot::RwLock;
use queue_core::{DirectoryMachine, QueueMachine};
use replica::{Group, GroupStatus, RaftNode, Role, StartError};
use tokio::time::sleep;

use crate::config::Config;
use crate::service::DiskGuard;
use crate::service::request_counters::RequestCounters;
use crate::tls_listeners::TlsListeners;

/// Pause before the next attempt to reopen a group that this node has left.
const REOPEN_PAUSE: Duration = Duration::from_secs(5);
/// A node that was ready stays ready while at most this many committed entries of a group are not
/// applied. Under load there are often a few.
const MAX_APPLY_LAG: u64 = 1000;

/// One node of the queue.
pub(crate) struct Node {
    name: String,
    started: Instant,
    replica: Arc<RaftNode>,
    group_count: u32,
    request_counters: Arc<RequestCounters>,
    disk: DiskGuard,
    tls_listeners: Arc<TlsListeners>,
    directory: OnceLock<Group<DirectoryMachine>>,
    queue_groups: RwLock<BTreeMap<GroupId, Group<QueueMachine>>>,
    /// See [`Self::replacement_status`].
    replacement_status: RwLock<String>,
    /// The node was found ready at least once since its start.
    was_ready: AtomicBool,
}

impl Node {
    pub(crate) fn new(
        config: &Config,
        replica: Arc<RaftNode>,
        tls_listeners: Arc<TlsListeners>,
    ) -> Self {
        Self {
            name: config.name(),
            started: Instant::now(),
            replica,
            group_count: config.groups,
            request_counters: Arc::default(),
            disk: DiskGuard::default(),
            tls_listeners,
            directory: OnceLock::new(),
            queue_groups: RwLock::default(),
            replacement_status: RwLock::default(),
            was_ready: AtomicBool::new(false),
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

    pub(crate) fn replica(&self) -> &RaftNode {
        &self.replica
    }

    /// Requests to this node by queue and topic.
    pub(crate) const fn request_counters(&self) -> &Arc<RequestCounters> {
        &self.request_counters
    }

    pub(crate) fn tls_listeners(&self) -> &TlsListeners {
        &self.tls_listeners
    }

    /// Fails if the disk is too full for new messages.
    pub(crate) fn check_disk_space(&self) -> Result<(), String> {
        self.disk.check(|| self.replica.volume_space())
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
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

    /// Why this node is not ready: each group needs a leader, and the replicas on this node must
    /// have applied all committed entries. After the first success, [`MAX_APPLY_LAG`] is allowed.
    pub(crate) fn not_ready_reasons(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        let groups = self.replica.status();
        // `group_count` does not include the directory.
        if groups.len() <= self.group_count as usize {
            reasons.push(format!("{} of {} groups are open", groups.len(), self.group_count + 1));
        }
        let max_lag = if self.was_ready.load(Ordering::Relaxed) { MAX_APPLY_LAG } else { 0 };
        reasons.extend(groups.iter().filter_map(|group| not_ready_reason(group, max_lag)));
        self.was_ready.fetch_or(reasons.is_empty(), Ordering::Relaxed);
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

/// Why this node is not ready because of a group. A halted group does not count: it may be halted
/// on every node while the other groups serve.
fn not_ready_reason(group: &GroupStatus, max_lag: u64) -> Option<String> {
    let id = group.group.0;
    if is_halted(group) {
        None
    } else if group.is_non_member && group.group == GroupId::DIRECTORY {
        Some("this node is not a member of the cluster".to_owned())
    } else if group.role == Role::Stopped || group.leader.is_none() {
        Some(format!("group {id} has no leader"))
    } else if !group.is_non_member && group.committed.saturating_sub(group.applied) > max_lag {
        Some(format!("group {id} has applied {} of {}", group.applied, group.committed))
    } else {
        None
    }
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

    #[test]
    fn a_node_stays_ready_while_a_group_is_repaired_or_halted() {
        let serving = || GroupStatus {
            group: GroupId(1),
            leader: Some(1),
            committed: 7,
            applied: 7,
            ..GroupStatus::default()
        };
        let reason = || Some("damage".to_owned());
        let table = [
            (serving(), None),
            (GroupStatus { repairing: reason(), ..serving() }, None),
            (GroupStatus { halted: reason(), applied: 6, ..serving() }, None),
            (GroupStatus { leader: None, ..serving() }, Some("group 1 has no leader")),
            (
                GroupStatus { halted: reason(), role: Role::Stopped, ..serving() },
                Some("group 1 has no leader"),
            ),
            (GroupStatus { applied: 6, ..serving() }, Some("group 1 has applied 6 of 7")),
            (GroupStatus { applied: 0, is_non_member: true, ..serving() }, None),
        ];
        for (group, expected) in table {
            assert_eq!(not_ready_reason(&group, 0).as_deref(), expected, "{group:?}");
        }
        let two_behind = GroupStatus { applied: 5, ..serving() };
        assert_eq!(not_ready_reason(&two_behind, 2), None);
        assert!(not_ready_reason(&two_behind, 1).is_some());
        let removed_from_cluster =
            GroupStatus { group: GroupId::DIRECTORY, is_non_member: true, ..serving() };
        assert_eq!(
            not_ready_reason(&removed_from_cluster, 0).as_deref(),
            Some("this node is not a member of the cluster")
        );
    }
}

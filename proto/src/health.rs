//! Summarizes the health of a cluster from the status of its nodes, for the command line and the
//! console.
//!
//! A cluster is *healthy* if every replica of every Raft group is running and up to date. It is
//! *unavailable* if some group has no leader. With any other problem it is *degraded*.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::admin::v1::{AuditReply, GroupStatus, Role, StatusReply};
use crate::limits::MAX_LAG_ENTRIES;

/// A node's name, and its status or the reason why that could not be read.
pub type NodeState<'a> = (&'a str, &'a Result<StatusReply, String>);

/// The name of a responding node, and its replica of one group if it has one.
type NodeReplica<'a> = (&'a str, Option<&'a GroupStatus>);

/// The health of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthReport {
    /// One line for each problem. Empty if the cluster is healthy.
    pub reasons: Vec<String>,
    /// Whether a group cannot serve clients.
    pub is_unavailable: bool,
}

impl HealthReport {
    /// Whether every member is running and up to date.
    #[must_use]
    pub const fn is_healthy(&self) -> bool {
        self.reasons.is_empty()
    }

    /// One word: healthy, degraded or unavailable.
    #[must_use]
    pub const fn summary(&self) -> &'static str {
        match (self.is_healthy(), self.is_unavailable) {
            (true, _) => "healthy",
            (false, false) => "degraded",
            (false, true) => "unavailable",
        }
    }

    /// Adds the nodes of one kind of server. `kind` is `"queue "` or empty. It is put before the
    /// words "group" and "node" in the reasons, as in "queue group 1: no leader".
    pub fn add_nodes(&mut self, kind: &str, nodes: &[NodeState]) {
        for (node, status) in nodes {
            match status {
                Err(reason) => self.reasons.push(format!("node {node} is down: {reason}")),
                Ok(status) if !status.quarantined.is_empty() => {
                    self.reasons
                        .push(format!("node {node} is quarantined: {}", status.quarantined));
                }
                Ok(_) => {}
            }
        }
        let responding: Vec<(&str, &StatusReply)> = nodes
            .iter()
            .filter_map(|(node, status)| Some((*node, status.as_ref().ok()?)))
            .collect();
        let groups = known_groups(responding.iter().map(|(_, status)| *status));
        if groups.is_empty() && !nodes.is_empty() {
            self.is_unavailable = true;
            self.reasons.push(format!("no {kind}node has a group"));
        }
        for group in groups {
            let replicas = responding.iter().map(|(node, status)| {
                (*node, status.groups.iter().find(|replica| replica.group == group))
            });
            let replicas: Vec<NodeReplica> = replicas.collect();
            self.add_group(&format!("{kind}group {group}"), &replicas);
        }
    }

    /// Adds the problems of one group. `group` is its name in the reasons, such as "queue group 1".
    fn add_group(&mut self, group: &str, replicas: &[NodeReplica]) {
        let existing = replicas.iter().filter_map(|(node, replica)| Some((*node, (*replica)?)));
        let leaders: Vec<(&str, &GroupStatus)> =
            existing.filter(|(_, replica)| replica.role() == Role::Leader).collect();
        let leader = leader(leaders.iter().copied()).map(|(_, replica)| replica);
        let members: Vec<&NodeReplica> =
            replicas.iter().filter(|member| is_member(member, leader)).collect();
        for (node, _) in members.iter().filter(|(_, replica)| replica.is_none()) {
            self.reasons.push(format!("{group}: node {node} has no replica"));
        }
        let mut leaders_by_term: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
        for (node, replica) in leaders {
            leaders_by_term.entry(replica.term).or_default().push(node);
        }
        for (term, nodes) in leaders_by_term.iter().filter(|(_, nodes)| nodes.len() > 1) {
            self.reasons
                .push(format!("{group}: two leaders in term {term}: nodes {}", nodes.join(", ")));
        }
        if leader.is_none() {
            self.is_unavailable = true;
            self.reasons.push(format!("{group}: no leader"));
        }
        for (node, replica) in
            members.iter().filter_map(|(node, replica)| Some((*node, (*replica)?)))
        {
            let problems = replica_problems(replica, leader);
            self.reasons
                .extend(problems.iter().map(|problem| format!("{group}: node {node} {problem}")));
        }
    }
}

/// The groups that the nodes report. A group with all its nodes down appears only among the remote
/// groups of other nodes.
#[must_use]
pub fn known_groups<'a>(statuses: impl Iterator<Item = &'a StatusReply>) -> BTreeSet<u32> {
    let mut groups = BTreeSet::new();
    for status in statuses {
        groups.extend(status.groups.iter().map(|replica| replica.group));
        groups.extend(&status.remote_groups);
    }
    groups
}

/// The leader of a group. If two replicas claim to lead, it is the one with the later term.
#[must_use]
pub fn leader<'a, N>(
    replicas: impl IntoIterator<Item = (N, &'a GroupStatus)>,
) -> Option<(N, &'a GroupStatus)> {
    let leaders = replicas.into_iter().filter(|(_, replica)| replica.role() == Role::Leader);
    leaders.min_by_key(|(_, replica)| Reverse(replica.term))
}

/// Whether a node is a member of the group, according to the leader. Without a leader, every node
/// with a replica counts as a member.
fn is_member((node, replica): &NodeReplica, leader: Option<&GroupStatus>) -> bool {
    match leader {
        Some(leader) => {
            leader.members.is_empty() || leader.members.iter().any(|member| member.node == *node)
        }
        None => replica.is_some(),
    }
}

/// The problems of a replica, each worded to follow the node's name.
fn replica_problems(replica: &GroupStatus, leader: Option<&GroupStatus>) -> Vec<String> {
    let mut problems = Vec::new();
    if !replica.halted.is_empty() {
        problems.push(format!("has halted: {}", replica.halted));
    }
    if !replica.repairing.is_empty() {
        problems.push(format!("is repairing its replica: {}", replica.repairing));
    }
    if replica.read_only {
        problems.push("is read-only after a recovery; run: tercet recover unlock".to_owned());
    }
    if matches!(replica.role(), Role::Stopped | Role::Unspecified) {
        problems.push("has stopped".to_owned());
    }
    let Some(leader) = leader else { return problems };
    if replica.leader != leader.leader {
        problems.push("does not follow the leader".to_owned());
    }
    let behind = leader.committed_index.saturating_sub(replica.applied_index);
    if behind > MAX_LAG_ENTRIES {
        problems.push(format!("is {behind} entries behind"));
    }
    problems
}

/// Whether an audit passed. An audit without items has checked nothing, so it has not passed.
#[must_use]
pub fn audit_passed(reply: &AuditReply) -> bool {
    reply.ok && !reply.items.is_empty() && reply.items.iter().all(|item| item.ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_with_all_its_nodes_down_is_unavailable() {
        let groups = vec![GroupStatus { role: Role::Leader.into(), ..GroupStatus::default() }];
        let up = Ok(StatusReply { groups, remote_groups: vec![2], ..StatusReply::default() });
        let down = Err("timeout".to_owned());
        let mut report = HealthReport::default();
        report.add_nodes("", &[("1", &up), ("2", &down)]);
        assert_eq!(report.reasons, ["node 2 is down: timeout", "group 2: no leader"]);
        assert_eq!(report.summary(), "unavailable");
    }
}

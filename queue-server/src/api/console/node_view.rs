//! Combines the status replies of all nodes for the console: the leader and the members of each
//! shard, and the cluster's health by the rules of `tercet cluster status`.

use std::collections::BTreeSet;
use std::time::Duration;

use tercet_admin::health::{self, HealthReport, Unreachable};
use tercet_proto::admin::v1::{ShardStatus, StatusReply};

use crate::service;
use crate::service::QueueService;

/// A node with its status, or the reason why there is none.
pub(super) struct NodeView {
    pub(super) node: u64,
    pub(super) grpc: String,
    pub(super) status: Result<StatusReply, Unreachable>,
}

impl NodeView {
    /// The node's replica of a shard.
    pub(super) fn replica(&self, shard: u32) -> Option<&ShardStatus> {
        self.status.as_ref().ok()?.shards.iter().find(|replica| replica.shard == shard)
    }
}

/// The status of every node.
pub(super) async fn poll_nodes(service: &QueueService, time_limit: Duration) -> Vec<NodeView> {
    let statuses = service::statuses(service, time_limit).await.into_iter();
    statuses
        .map(|(peer, status)| NodeView { node: peer.node, grpc: peer.address, status })
        .collect()
}

/// The shards of which at least one node has a replica.
pub(super) fn shards(views: &[NodeView]) -> BTreeSet<u32> {
    let statuses = views.iter().filter_map(|view| view.status.as_ref().ok());
    statuses.flat_map(|status| &status.shards).map(|replica| replica.shard).collect()
}

/// The leader of a shard.
pub(super) fn leader(views: &[NodeView], shard: u32) -> Option<(u64, &ShardStatus)> {
    health::leader(views.iter().filter_map(|view| Some((view.node, view.replica(shard)?))))
}

/// The best source for a shard's status: its leader, or else any node with a replica.
fn authoritative_node(views: &[NodeView], shard: u32) -> Option<&NodeView> {
    match leader(views, shard) {
        Some((leader, _)) => views.iter().find(|view| view.node == leader),
        None => views.iter().find(|view| view.replica(shard).is_some()),
    }
}

/// The members of a shard, whether they respond or not.
pub(super) fn members(views: &[NodeView], shard: u32) -> BTreeSet<u64> {
    let replica = authoritative_node(views, shard).and_then(|view| view.replica(shard));
    let members = replica.into_iter().flat_map(|replica| &replica.members);
    members.filter_map(|member| member.node.parse().ok()).collect()
}

/// The health of the cluster.
pub(super) fn health_report(views: &[NodeView]) -> HealthReport {
    let names: Vec<String> = views.iter().map(|view| view.node.to_string()).collect();
    let states: Vec<_> =
        names.iter().map(String::as_str).zip(views.iter().map(|view| &view.status)).collect();

    let mut report = HealthReport::default();
    report.add_nodes("", &states);
    report
}

#[cfg(test)]
mod tests {
    use super::*;
    use tercet_proto::admin::v1::{Member, Role};

    fn replica(role: Role, term: u64, leader: &str, index: u64) -> ShardStatus {
        let member =
            |node: &str| Member { node: node.to_owned(), is_voter: true, ..Member::default() };
        ShardStatus {
            shard: 1,
            role: role.into(),
            term,
            leader: leader.to_owned(),
            committed_index: index,
            applied_index: index,
            members: ["1", "2", "3"].map(member).to_vec(),
            ..ShardStatus::default()
        }
    }

    fn blank_status() -> StatusReply {
        let format_version = tercet_machine::FORMAT_VERSION.into();
        StatusReply { format_version, ..StatusReply::default() }
    }

    fn view(node: u64, status: Result<ShardStatus, Unreachable>) -> NodeView {
        let reply = |replica| StatusReply { shards: vec![replica], ..blank_status() };
        NodeView { node, grpc: String::new(), status: status.map(reply) }
    }

    fn check(views: &[NodeView], summary: &str, reasons: &[&str]) {
        let report = health_report(views);
        let causes: Vec<&str> = report.reasons.iter().map(|it| it.reason.as_str()).collect();
        assert_eq!((report.summary(), &causes[..]), (summary, reasons));
    }

    #[test]
    fn every_problem_of_a_cluster_is_reported() {
        let leader_view = || view(1, Ok(replica(Role::Leader, 3, "1", 1000)));
        let follower_view = |node| view(node, Ok(replica(Role::Follower, 3, "1", 1000)));
        let behind = ShardStatus { behind: true, ..replica(Role::Follower, 3, "1", 997) };
        check(&[leader_view(), follower_view(2), follower_view(3)], "healthy", &[]);
        check(
            &[leader_view(), follower_view(2), view(3, Err(Unreachable))],
            "degraded",
            &["node 3 is down: cannot be reached"],
        );
        check(
            &[leader_view(), follower_view(2), view(3, Ok(behind))],
            "degraded",
            &["shard 1: node 3 has fallen behind the leader"],
        );
        check(
            &[leader_view(), view(2, Ok(replica(Role::Candidate, 4, "", 1000)))],
            "degraded",
            &["shard 1: node 2 does not follow the leader"],
        );
        check(
            &[leader_view(), view(2, Ok(replica(Role::Leader, 3, "1", 1000)))],
            "degraded",
            &["shard 1: two leaders in term 3: nodes 1, 2"],
        );
        let halted =
            ShardStatus { halted: "entry 7".to_owned(), ..replica(Role::Stopped, 3, "1", 1000) };
        check(
            &[leader_view(), view(2, Ok(halted))],
            "degraded",
            &["shard 1: node 2 has halted: entry 7", "shard 1: node 2 has stopped"],
        );
        let empty = NodeView { node: 2, grpc: String::new(), status: Ok(blank_status()) };
        check(&[leader_view(), empty], "degraded", &["shard 1: node 2 has no replica"]);
        let spare = NodeView { node: 4, grpc: String::new(), status: Ok(blank_status()) };
        check(&[leader_view(), follower_view(2), spare], "healthy", &[]);
    }

    #[test]
    fn a_shard_without_a_leader_makes_the_cluster_unavailable() {
        check(
            &[view(1, Err(Unreachable)), view(2, Ok(replica(Role::Candidate, 4, "", 10)))],
            "unavailable",
            &["node 1 is down: cannot be reached", "shard 1: no leader"],
        );
        check(
            &[view(1, Err(Unreachable))],
            "unavailable",
            &["node 1 is down: cannot be reached", "no node reports a shard"],
        );
    }

    #[test]
    fn the_members_of_a_shard_come_from_its_leader_or_any_replica() {
        let leader_view = || view(1, Ok(replica(Role::Leader, 3, "1", 10)));
        let non_member = || NodeView { node: 4, grpc: String::new(), status: Ok(blank_status()) };
        let down = |node| view(node, Err(Unreachable));
        for views in [
            vec![leader_view(), down(2), down(3), non_member()],
            vec![down(1), view(2, Ok(replica(Role::Follower, 3, "", 10))), down(3), non_member()],
        ] {
            assert_eq!(members(&views, 1), BTreeSet::from([1, 2, 3]));
        }
        assert_eq!(members(&[non_member()], 1), BTreeSet::new());
    }

    #[test]
    fn the_leader_with_the_later_term_wins() {
        let old = view(1, Ok(replica(Role::Leader, 3, "1", 10)));
        let new = view(2, Ok(replica(Role::Leader, 4, "2", 11)));
        let views = [old, new];
        assert_eq!(leader(&views, 1).map(|(node, _)| node), Some(2));
        check(&views, "degraded", &["shard 1: node 1 does not follow the leader"]);
    }
}

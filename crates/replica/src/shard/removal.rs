//! Detects that this node is not a member of a shard for which it has a replica. Raft does not
//! notify a removed member.
//!
//! ```text
//!  the node hears from a leader   it is a member, and polls nothing
//!  its leader is silent           it polls that leader
//!  it has no leader               it polls the other members, and then all nodes
//!  the membership lacks the node  it serves nothing and starts no election
//! ```
//! Such a replica is then deleted (see `cluster::hosting`). Only that of the directory stays, and
//! goes on polling until the node is added.
//!
//! Invariant: a node becomes a non-member only through a committed membership that is at least as
//! new as its own, and that the leader confirms: while a learner catches up, neither its own log
//! nor a lagging follower may have the entry that added it.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use tercet_machine::Machine;
use tokio::time::sleep;

use super::handle::RaftGroup;
use super::outbox_relay::OutboxSink;
use super::peer_queries::membership_at;
use super::status::ShardControl;
use crate::net::MembershipInfo;
use crate::raft_types::{LogId, StoredMembership};
use crate::state::RowEngine;

/// How often a node without a leader polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often a node that has a leader checks its membership. Calls that need the replica of a
/// removed node wait until that node has noticed its removal.
const MEMBER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest pause between two polls, however many callers wait for a leader.
const MIN_PAUSE: Duration = Duration::from_millis(20);

/// Runs on every node. `seed_nodes` are the nodes that this one was started with. `sink` is used
/// only for the list of the cluster's current nodes.
pub(super) async fn run<M: Machine>(
    shard: RaftGroup<M>,
    seed_nodes: BTreeMap<u64, String>,
    sink: Arc<dyn OutboxSink>,
) {
    shard.until_closed(poll_membership(&shard, &seed_nodes, &*sink)).await;
}

async fn poll_membership<M: Machine>(
    shard: &RaftGroup<M>,
    seed_nodes: &BTreeMap<u64, String>,
    sink: &dyn OutboxSink,
) {
    let mut is_refresh_requested = true;
    loop {
        let leader = shard.leader().map(|leader| (leader.node, leader.address));
        let is_certainly_member = leader.as_ref().is_some_and(|(node, _)| {
            *node == shard.0.node
                || (!is_refresh_requested && shard.0.leadership.has_heard_leader())
        });
        if !is_certainly_member {
            let reported = collect_reports(shard, leader, seed_nodes, sink).await;
            update_membership(shard, &reported);
        }

        let pause = if shard.leader().is_some() { MEMBER_CHECK_INTERVAL } else { POLL_INTERVAL };
        let min_pause = sleep(MIN_PAUSE);
        is_refresh_requested = tokio::select! {
            () = shard.0.ticker.sleep(pause) => false,
            () = shard.0.leadership.refresh_requested() => true,
        };
        if is_refresh_requested {
            min_pause.await;
        }
    }
}

/// Asks `leader`, if there is one. While the answers are incomplete, asks the other members, and
/// then all other nodes. A report that would remove this node is returned only if the leader
/// confirms it.
async fn collect_reports<M: Machine>(
    shard: &RaftGroup<M>,
    leader: Option<(u64, String)>,
    seed_nodes: &BTreeMap<u64, String>,
    sink: &dyn OutboxSink,
) -> MembershipInfo {
    let mut reported = match leader {
        Some(leader) => query(shard, [leader].into()).await,
        None => MembershipInfo::default(),
    };

    if reported.membership.log_id().is_none() {
        reported = query(shard, known_members(shard)).await;
    }

    if reported.leader.is_none() {
        let known = known_members(shard);
        let mut others = seed_nodes.clone();
        others.extend(sink.nodes());
        others.retain(|node, _| !known.contains_key(node));
        reported.merge(query(shard, others).await);
    }

    if !shard.is_non_member() && !reported.has_member(shard.0.node) {
        let confirmed =
            confirm_with_leader(&reported, |node, address| query(shard, [(node, address)].into()));
        return confirmed.await.unwrap_or_default();
    }
    reported
}

/// The committed membership, as the present leader reports it.
pub(super) async fn membership_of_leader<M: Machine>(
    shard: &RaftGroup<M>,
) -> Option<StoredMembership> {
    let reported = query(shard, known_members(shard)).await;
    let confirmed =
        confirm_with_leader(&reported, |node, address| query(shard, [(node, address)].into()));
    Some(confirmed.await?.membership)
}

/// The members of this shard, as far as this node knows them.
fn known_members<M: Machine>(shard: &RaftGroup<M>) -> BTreeMap<u64, String> {
    let reported = shard.0.leadership.reported_membership.read().clone();
    let reported = reported.membership().nodes().map(|(node, member)| (*node, member.addr.clone()));
    shard.members().into_iter().chain(reported).collect()
}

/// Queries `nodes` for the membership and the leader, and merges their answers.
async fn query<M: Machine>(shard: &RaftGroup<M>, nodes: BTreeMap<u64, String>) -> MembershipInfo {
    let transport = &shard.0.transport;
    let others = nodes.iter().filter(|(node, _)| **node != shard.0.node);
    let answers = join_all(others.map(|(node, address)| async move {
        transport.register_peer(*node, address);
        membership_at(shard, address).await
    }));

    let mut reported = MembershipInfo::default();
    for info in answers.await.into_iter().flatten() {
        reported.merge(info);
    }
    reported
}

/// The report of the leader that `reported` names. Returns `None` unless that node answers and
/// still leads. `query_one` queries a node by its id and address.
async fn confirm_with_leader<F: Future<Output = MembershipInfo>>(
    reported: &MembershipInfo,
    query_one: impl FnOnce(u64, String) -> F,
) -> Option<MembershipInfo> {
    let (leader, address) = reported.leader_address()?;
    let answer = query_one(leader, address.to_owned()).await;
    if answer.leader == Some(leader) { Some(answer) } else { None }
}

fn lists_node(stored: &StoredMembership, node: u64) -> bool {
    stored.membership().get_node(&node).is_some()
}

/// Whether a membership was reported, and is at least as new as this node's own.
fn is_up_to_date(reported: Option<LogId>, own: Option<LogId>) -> bool {
    reported.is_some() && reported >= own
}

fn update_membership<M: Machine>(shard: &RaftGroup<M>, reported: &MembershipInfo) {
    let own_log_id = {
        let metrics = shard.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        *metrics.membership_config.log_id()
    };

    // No member answered, or the answers are older than this node's state. The last result is kept.
    if !is_up_to_date(*reported.membership.log_id(), own_log_id) {
        return;
    }

    shard.0.leadership.reported_membership.write().clone_from(&reported.membership);
    let is_non_member = !reported.has_member(shard.0.node);
    if shard.0.leadership.set_non_member(is_non_member) {
        tracing::info!(shard = shard.0.id.0, is_non_member, "this node's membership has changed");
        shard.0.state.notify_reset();
        shard.0.leadership.update_elections(&shard.0.raft);
    }
}

impl<M: Machine> RaftGroup<M> {
    /// The committed membership, if it includes this node. A leader reports none during a
    /// membership change, because a learner that is being added would take it for its removal.
    pub(super) fn membership_info(&self) -> Option<MembershipInfo> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = (*metrics.committed_membership_config).clone();

        // Raft remembers a leader until there is a new one.
        let leader = self.leader().map(|leader| leader.node);
        let leader =
            leader.filter(|node| *node == self.0.node || !self.0.leadership.is_leader_silent());
        if leader == Some(self.0.node) && membership.log_id() != metrics.membership_config.log_id()
        {
            return None;
        }

        let info = MembershipInfo {
            membership,
            term: metrics.current_term,
            leader,
            is_failing: self.0.health.is_unavailable(),
        };
        if info.has_member(self.0.node) { Some(info) } else { None }
    }

    /// Whether `node` is a member, by the newest membership that this node has or was told. A node
    /// that has missed a change thus accepts a leader that its own log does not list. Returns
    /// `None` without any membership.
    pub(super) fn has_member(&self, node: u64) -> Option<bool> {
        let reported = self.0.leadership.reported_membership.read();
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();

        if reported.log_id() > metrics.membership_config.log_id() {
            return Some(lists_node(&reported, node));
        }
        if metrics.membership_config.log_id().is_none() {
            return None;
        }

        // A leader commits its own removal, so the committed membership counts too.
        Some(
            lists_node(&metrics.membership_config, node)
                || lists_node(&metrics.committed_membership_config, node),
        )
    }

    /// Completes when this replica is closed.
    pub async fn wait_closed(&self) {
        let mut closed = self.0.closed.subscribe();
        // Cannot fail: `self` has the sender.
        let _ = closed.wait_for(|closed| *closed).await;
    }

    /// Closes the replica and deletes all its data except the vote. Returns the empty rows, which
    /// exist as long as any handle of this replica does.
    pub(crate) async fn close_and_clear(&self) -> io::Result<Weak<dyn RowEngine>> {
        ShardControl::shutdown(self).await;
        self.0.state.stop_applying();

        // The log is cleared first, in case of a crash in between. Rows without a log are a valid
        // state, as after a snapshot. A log without its rows would count as damage.
        self.0.log.clear().await?;
        self.0.state.rows.clear().map_err(io::Error::other)?;
        Ok(Arc::downgrade(&self.0.state.rows))
    }

    /// Completes when this node is known not to be a member.
    pub(crate) async fn wait_removed(&self) {
        self.0.leadership.wait_for_removal().await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::future::ready;

    use openraft::Membership;
    use openraft::impls::leader_id_adv::LeaderId;

    use super::{LogId, MembershipInfo, confirm_with_leader, is_up_to_date};
    use crate::raft_types::StoredMembership;

    fn report(learners: &[u64], leader: Option<u64>) -> MembershipInfo {
        let voters = vec![BTreeSet::from([1, 2, 3])];
        let membership = Membership::new_with_defaults(voters, learners.iter().copied());
        let membership = StoredMembership::new(None, membership);
        MembershipInfo { membership, leader, ..MembershipInfo::default() }
    }

    #[test]
    fn older_membership_is_ignored() {
        let id = |term: u64, index: u64| Some(LogId::new(LeaderId { term, node_id: 1 }, index));
        let table = [
            (None, None, false),
            (None, id(2, 5), false),
            (id(2, 4), id(2, 5), false),
            (id(1, 6), id(2, 5), false),
            (id(2, 5), id(2, 5), true),
            (id(2, 6), id(2, 5), true),
            (id(3, 4), id(2, 5), true),
            (id(2, 5), None, true),
        ];
        for (reported, own, expected) in table {
            assert_eq!(is_up_to_date(reported, own), expected, "{reported:?}, {own:?}");
        }
    }

    #[tokio::test]
    async fn only_the_leader_confirms_a_removal() {
        // The leader that a follower names, the answer of that node, and whether node 4 is removed.
        let table = [
            (Some(1), report(&[], Some(1)), Some(true)),
            (Some(1), report(&[4], Some(1)), Some(false)),
            (Some(1), report(&[], Some(2)), None),
            (Some(1), MembershipInfo::default(), None),
            (None, report(&[], Some(1)), None),
        ];
        for (leader, answer, expected) in table {
            let lagging = report(&[], leader);
            let confirmed = confirm_with_leader(&lagging, |_, _| ready(answer.clone())).await;
            assert_eq!(confirmed.map(|info| !info.has_member(4)), expected, "{answer:?}");
        }
    }
}

//! Membership changes. The leader makes them one at a time.
//!
//! ```text
//!  blank node ─add─> learner (catches up) ─promote─> voter ─remove─> non-member
//! ```
//! Raft allows every change that keeps the log safe. The checks here also keep the shard available
//! and its replicas complete: at least three voters remain, a majority of them is alive, and
//! neither is a learner promoted nor a live voter removed before the other members have caught up.
//!
//! *Caught up* is measured as in Ongaro's thesis (4.2.1): within one short round, the member has
//! stored all that the leader had at its beginning.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError};
use openraft::impls::BasicNode;
use openraft::{ChangeMembers, Instant as _, RaftMetrics, ServerState};
use tercet_machine::{FeatureLevel, Machine, ShardId};
use tokio::time::{Instant, sleep, timeout};

use super::errors::ShardError;
use super::handle::RaftGroup;
use super::peer_queries::{hello_at, membership_at};
use crate::limits::{MAX_MEMBERS, MAX_NODE_ADDRESS_BYTES, MIN_REPLICAS};
use crate::raft_types::Config;

/// A member counts as alive if it has answered the leader within this time.
const ALIVE_WITHIN: Duration = Duration::from_secs(2);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// After this time the outcome of a change is unknown. A change takes up to two log entries.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A change of a shard's members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a learner.
    Add {
        /// Its id, which must be new.
        node: u64,
        /// Its gRPC address, `host:port`.
        address: String,
    },
    /// Makes a learner that has caught up a voter.
    Promote {
        /// Its id.
        node: u64,
    },
    /// Makes a voter a learner.
    Demote {
        /// Its id.
        node: u64,
    },
    /// Removes a member.
    Remove {
        /// Its id.
        node: u64,
    },
    /// Removes a member that has lost its data, so that its replacement can be added under the same
    /// address. This may leave only two voters. Availability does not suffer from that, because
    /// each write already needed both of them.
    RemoveLost {
        /// Its id.
        node: u64,
    },
}

impl MemberChange {
    /// The change that removes `node` from the voters. It also loses its replica, unless
    /// `keep_as_learner`.
    #[must_use]
    pub const fn removal(node: u64, keep_as_learner: bool, is_lost: bool) -> Self {
        match (keep_as_learner, is_lost) {
            (true, _) => Self::Demote { node },
            (false, false) => Self::Remove { node },
            (false, true) => Self::RemoveLost { node },
        }
    }
}

/// Why a membership change failed. After `Unknown` the requested change may have happened. After
/// any other error it has not.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// Another node leads.
    #[error("this node does not lead the shard")]
    NotLeader,
    /// Only one change runs at a time.
    #[error("another membership change is in progress")]
    InProgress,
    /// The id is in use at another address.
    #[error("node {node} is already a member at {address}: node ids must not be reused")]
    AddressMismatch {
        /// The node.
        node: u64,
        /// Its address.
        address: String,
    },
    /// The change is not possible, for example because of an invalid address, too many members, or
    /// a node with an older release.
    #[error("{0}")]
    Invalid(String),
    /// The node is not a member.
    #[error("node {node} is not a member of the shard")]
    NotMember {
        /// The node.
        node: u64,
    },
    /// The node has not caught up. As a voter it could delay commits.
    #[error("node {node} is {behind} entries behind; wait until it has caught up")]
    Behind {
        /// The node.
        node: u64,
        /// Entries it lacks.
        behind: u64,
    },
    /// No route to the node works, at least not for large packets.
    #[error("the leader has no working link to node {node}; check that node and the network")]
    BrokenLink {
        /// The node.
        node: u64,
    },
    /// The node was a member before, and its old replica must not be used as a new one.
    #[error("node {node} has not yet deleted its old replica of the shard; try again")]
    StaleReplica {
        /// The node.
        node: u64,
    },
    /// An older release could not apply what the cluster has written.
    #[error("node {node} does not answer, so its release is unknown; start it, and try again")]
    UnknownRelease {
        /// The node.
        node: u64,
    },
    /// A leader does not remove itself.
    #[error("node {node} leads the shard: transfer the leadership first")]
    IsLeader {
        /// The node.
        node: u64,
    },
    /// A shard must keep at least three voters.
    #[error(
        "{left} voters would be left, and {MIN_REPLICAS} replicas are required: add a node first"
    )]
    TooFewVoters {
        /// Voters that would be left.
        left: usize,
    },
    /// The shard would be unavailable.
    #[error("only {alive} of the {voters} remaining voters answer, so there is no majority")]
    NoMajority {
        /// Voters that would be left.
        voters: usize,
        /// How many of those voters answer.
        alive: usize,
    },
    /// The change may or may not have happened.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
}

/// The leader's view of the members.
#[derive(Clone, Debug, Default)]
struct MemberProgress {
    /// The id of this node, the leader.
    node: u64,
    /// The last index of the leader's log.
    last_index: u64,
    addresses: BTreeMap<u64, String>,
    voters: BTreeSet<u64>,
    /// Members that answered recently, including this node.
    alive: BTreeSet<u64>,
    /// The last index that each member has acknowledged.
    matched: BTreeMap<u64, u64>,
    /// The new voters, if the shard is in a joint configuration.
    joint_voters: Option<BTreeSet<u64>>,
}

impl MemberProgress {
    fn of(node: u64, metrics: &RaftMetrics<Config>) -> Self {
        let membership = metrics.membership_config.membership();
        let heartbeat = metrics.heartbeat.iter().flatten();
        let answered =
            heartbeat.filter(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() < ALIVE_WITHIN));
        let matched = metrics.replication.iter().flatten();
        let matched = matched.filter_map(|(node, log_id)| Some((*node, log_id.as_ref()?.index)));

        Self {
            node,
            last_index: metrics.last_log_index.unwrap_or(0),
            addresses: membership
                .nodes()
                .map(|(node, member)| (*node, member.addr.clone()))
                .collect(),
            voters: membership.voter_ids().collect(),
            alive: answered.map(|(node, _)| *node).chain([node]).collect(),
            matched: matched.collect(),
            joint_voters: membership.get_joint_config().get(1).cloned(),
        }
    }

    /// Checks a change and translates it for Raft. Returns `None` if the membership is already as
    /// requested.
    fn plan(
        &self,
        change: &MemberChange,
    ) -> Result<Option<ChangeMembers<u64, BasicNode>>, MemberError> {
        match change {
            MemberChange::Add { node, address } => self.plan_add(*node, address),
            MemberChange::Promote { node } => self.plan_promote(*node),
            MemberChange::Demote { node } if !self.voters.contains(node) => Ok(None),
            MemberChange::Demote { node } | MemberChange::Remove { node } => {
                self.plan_remove(*node, MIN_REPLICAS)
            }
            MemberChange::RemoveLost { node } if self.alive.contains(node) => {
                Err(MemberError::Invalid(format!("node {node} still answers, so it is not lost")))
            }
            MemberChange::RemoveLost { node } => self.plan_remove(*node, MIN_REPLICAS - 1),
        }
    }

    fn plan_add(
        &self,
        node: u64,
        address: &str,
    ) -> Result<Option<ChangeMembers<u64, BasicNode>>, MemberError> {
        match self.addresses.get(&node) {
            Some(existing) if existing == address => return Ok(None),
            Some(existing) => {
                return Err(MemberError::AddressMismatch { node, address: existing.clone() });
            }
            None => {}
        }

        if address.is_empty() || address.len() > MAX_NODE_ADDRESS_BYTES {
            return Err(MemberError::Invalid(format!(
                "an address must have 1 to {MAX_NODE_ADDRESS_BYTES} bytes"
            )));
        }
        if let Some((other, _)) = self.addresses.iter().find(|(_, existing)| *existing == address) {
            return Err(MemberError::Invalid(format!(
                "node {other} already has the address {address}; if it has lost its disk, use `tercet node replace`"
            )));
        }
        if self.addresses.len() >= MAX_MEMBERS {
            return Err(MemberError::Invalid(format!("a shard has at most {MAX_MEMBERS} members")));
        }

        Ok(Some(ChangeMembers::AddNodes([(node, BasicNode { addr: address.to_owned() })].into())))
    }

    fn plan_promote(
        &self,
        node: u64,
    ) -> Result<Option<ChangeMembers<u64, BasicNode>>, MemberError> {
        if self.voters.contains(&node) {
            return Ok(None);
        }
        if !self.addresses.contains_key(&node) {
            return Err(MemberError::NotMember { node });
        }

        self.check_majority(&self.voters.iter().copied().chain([node]).collect())?;
        Ok(Some(ChangeMembers::AddVoterIds([node].into())))
    }

    /// Fails unless `node` has stored the entries up to `index`.
    fn check_stored(&self, node: u64, index: u64) -> Result<(), MemberError> {
        match self.matched.get(&node).copied() {
            Some(matched) if matched >= index => Ok(()),
            // A member that has acknowledged nothing has no copy, however short the log is.
            matched => {
                let behind = self.last_index.saturating_sub(matched.unwrap_or(0));
                Err(MemberError::Behind { node, behind })
            }
        }
    }

    /// The members that must have all entries before a change: a new voter, or the live voters that
    /// remain when a live one goes.
    fn must_be_caught_up(&self, change: &MemberChange) -> Vec<u64> {
        let live_voters = self.voters.intersection(&self.alive).copied();
        match *change {
            MemberChange::Promote { node } => vec![node],
            MemberChange::Demote { node } | MemberChange::Remove { node }
                if live_voters.clone().any(|voter| voter == node) =>
            {
                live_voters.filter(|voter| ![node, self.node].contains(voter)).collect()
            }
            _ => Vec::new(),
        }
    }

    fn plan_remove(
        &self,
        node: u64,
        min_voters: usize,
    ) -> Result<Option<ChangeMembers<u64, BasicNode>>, MemberError> {
        if !self.addresses.contains_key(&node) {
            return Ok(None);
        }
        if !self.voters.contains(&node) {
            return Ok(Some(ChangeMembers::RemoveNodes([node].into())));
        }
        if node == self.node {
            return Err(MemberError::IsLeader { node });
        }

        let remaining: BTreeSet<u64> =
            self.voters.iter().copied().filter(|voter| *voter != node).collect();
        if remaining.len() < min_voters {
            return Err(MemberError::TooFewVoters { left: remaining.len() });
        }
        self.check_majority(&remaining)?;
        Ok(Some(ChangeMembers::RemoveVoters([node].into())))
    }

    /// Whether a live member lacks an entry up to `index`.
    fn has_member_behind(&self, index: u64) -> bool {
        let mut others =
            self.addresses.keys().filter(|node| **node != self.node && self.alive.contains(*node));
        others.any(|node| self.matched.get(node).is_none_or(|matched| *matched < index))
    }

    /// The other voters, best candidate first: live ones before dead ones, then by log length. The
    /// length alone is not enough, because in an idle shard a dead voter's log is just as long.
    fn successors(&self) -> Vec<u64> {
        let mut others: Vec<u64> =
            self.voters.iter().copied().filter(|node| *node != self.node).collect();
        others.sort_by_key(|node| {
            Reverse((self.alive.contains(node), self.matched.get(node).copied(), *node))
        });
        others
    }

    fn check_majority(&self, voters: &BTreeSet<u64>) -> Result<(), MemberError> {
        let alive = voters.intersection(&self.alive).count();
        if alive > voters.len() / 2 {
            Ok(())
        } else {
            Err(MemberError::NoMajority { voters: voters.len(), alive })
        }
    }
}

/// Changes the members of a shard that this node leads, and waits for the commit.
///
/// If an earlier leader left a joint configuration behind, that change is finished first. Raft does
/// not do that by itself.
pub(super) async fn change<M: Machine>(
    shard: &RaftGroup<M>,
    change: MemberChange,
) -> Result<(), MemberError> {
    if let Some(voters) = member_progress(shard)?.joint_voters {
        tracing::info!(shard = shard.0.id.0, ?voters, "finishing an interrupted membership change");
        // The interrupted change may have been a demotion or a removal. The node is kept as a
        // learner, which is safe in both cases: it can still be removed later.
        let keep_as_learner = true;
        propose_change(shard, ChangeMembers::ReplaceAllVoters(voters), keep_as_learner).await?;
    }

    let Some(raft_change) = member_progress(shard)?.plan(&change)? else { return Ok(()) };
    wait_until_caught_up(shard, &change).await?;

    match &change {
        MemberChange::Add { node, address } => check_new_node(shard, *node, address).await?,
        MemberChange::Demote { node } | MemberChange::Remove { node } => {
            check_not_needed_after_halt(shard, *node).await?;
        }
        MemberChange::Promote { .. } | MemberChange::RemoveLost { .. } => {}
    }

    tracing::info!(shard = shard.0.id.0, ?change, "changing the membership");
    propose_change(shard, raft_change, matches!(change, MemberChange::Demote { .. })).await
}

/// Fails if a node that is to be added runs too old a release, or still has an old replica of the
/// shard.
async fn check_new_node<M: Machine>(
    shard: &RaftGroup<M>,
    node: u64,
    address: &str,
) -> Result<(), MemberError> {
    shard.0.transport.register_peer(node, address);
    let required = shard.0.state.metadata.level.current().0;
    let supported = hello_at(shard, address).await.map(|hello| hello.max_feature_level.0);

    // Every node joins the directory first, so the other shards rely on its check.
    if supported.is_none() && shard.0.id == ShardId::DIRECTORY && required > FeatureLevel::FIRST.0 {
        return Err(MemberError::UnknownRelease { node });
    }
    if let Some(supported) = supported
        && supported < required
    {
        return Err(MemberError::Invalid(format!(
            "the node at {address} runs an older release: it supports feature levels up to \
             {supported}, but the cluster has {required}"
        )));
    }

    if membership_at(shard, address).await.is_some() {
        return Err(MemberError::StaleReplica { node });
    }
    Ok(())
}

/// Fails if this leader is halted at an entry that `node` has applied. The halted replicas need its
/// snapshot.
async fn check_not_needed_after_halt<M: Machine>(
    shard: &RaftGroup<M>,
    node: u64,
) -> Result<(), MemberError> {
    let Some(halted) = shard.0.state.required_index() else { return Ok(()) };
    let progress = member_progress(shard)?;
    let Some(address) = progress.addresses.get(&node) else { return Ok(()) };

    let has_applied = hello_at(shard, address).await.is_some_and(|hello| hello.applied >= halted.0);
    if !has_applied {
        return Ok(());
    }

    // Only a leader sends snapshots, and only a voter can lead.
    let next_step = if shard.status().voters.contains(&node) {
        "the halted replicas will get its snapshot"
    } else {
        "it must be promoted to a voter to send its snapshot"
    };
    Err(MemberError::Invalid(format!(
        "node {node} has applied entry {}, at which the leader is halted, and {next_step}",
        halted.0
    )))
}

/// Waits for one round. Fails if a member that `change` relies on has not caught up in it.
async fn wait_until_caught_up<M: Machine>(
    shard: &RaftGroup<M>,
    change: &MemberChange,
) -> Result<(), MemberError> {
    let at_start = member_progress(shard)?;
    let nodes = at_start.must_be_caught_up(change);
    let end = Instant::now() + shard.0.health.timers().catch_up_round();

    loop {
        let progress = member_progress(shard)?;
        let result =
            nodes.iter().try_for_each(|node| progress.check_stored(*node, at_start.last_index));
        if result.is_ok() || Instant::now() >= end {
            return result;
        }
        sleep(CATCH_UP_POLL_INTERVAL).await;
    }
}

fn member_progress<M: Machine>(shard: &RaftGroup<M>) -> Result<MemberProgress, MemberError> {
    let metrics = shard.0.raft.metrics();
    let metrics = metrics.borrow_watched();
    if metrics.state != ServerState::Leader {
        return Err(MemberError::NotLeader);
    }
    Ok(MemberProgress::of(shard.0.node, &metrics))
}

impl<M: Machine> RaftGroup<M> {
    /// This leader, and the members that have answered its heartbeats recently. The set is empty if
    /// this node does not lead.
    #[must_use]
    pub fn alive_members(&self) -> BTreeSet<u64> {
        member_progress(self).map(|members| members.alive).unwrap_or_default()
    }
}

/// Asks the member `node` whether it is willing to lead. Returns `false` if it does not answer.
pub(super) async fn is_willing_to_lead<M: Machine>(shard: &RaftGroup<M>, node: u64) -> bool {
    let member = shard.members().into_iter().find(|(member, _)| *member == node);
    let Some((_, address)) = member else { return false };
    hello_at(shard, &address).await.is_some_and(|hello| hello.is_willing_to_lead())
}

/// Whether this node leads, and a live member needs a snapshot because it lacks purged entries.
pub(super) fn is_sending_snapshot<M: Machine>(shard: &RaftGroup<M>, purged: u64) -> bool {
    member_progress(shard).is_ok_and(|progress| progress.has_member_behind(purged))
}

/// The default target of a leader transfer: the first successor that answers and is willing to
/// lead. Sick ones come last. Returns `None` if there is none, or if this node does not lead.
pub(super) async fn best_successor<M: Machine>(shard: &RaftGroup<M>) -> Option<u64> {
    let progress = member_progress(shard).ok()?;
    let mut successors = progress.successors();
    successors.sort_by_cached_key(|node| shard.0.health.of_peer(*node));

    // A drained node is a better leader than one that the server cannot use. So such a leader does
    // not wait for a willing member that cannot take over yet.
    let is_unusable = shard.0.leadership.is_unusable();
    if is_unusable {
        successors.retain(|node| check_successor(shard, *node).is_ok());
    }

    let mut drained = None;
    for node in successors {
        let address = progress.addresses.get(&node)?;
        if shard.0.transport.is_link_broken(address) {
            continue;
        }

        let Some(hello) = hello_at(shard, address).await else { continue };
        if hello.is_willing_to_lead() {
            return Some(node);
        }
        if is_unusable && !hello.is_unfit_to_lead {
            drained.get_or_insert(node);
        }
    }
    drained
}

/// Fails unless the leadership may be transferred to `node` now: its disk is no worse than this
/// node's, and it has caught up. The shard takes no writes until the new leader has all entries.
pub(super) fn check_successor<M: Machine>(
    shard: &RaftGroup<M>,
    node: u64,
) -> Result<(), ShardError> {
    if shard.0.health.of_peer(node) > shard.0.health.own() {
        return Err(ShardError::SickDisk(node));
    }
    Ok(check_caught_up(shard, node)?)
}

/// Fails unless this node leads, and `node` is a live voter that has caught up and has a working
/// link to this node.
pub(super) fn check_caught_up<M: Machine>(
    shard: &RaftGroup<M>,
    node: u64,
) -> Result<(), MemberError> {
    let progress = member_progress(shard)?;
    if !progress.voters.contains(&node) {
        return Err(MemberError::NotMember { node });
    }

    // Such a member may answer heartbeats, and yet be unable to send entries as a leader.
    if let Some(address) = progress.addresses.get(&node)
        && shard.0.transport.is_link_broken(address)
    {
        return Err(MemberError::BrokenLink { node });
    }

    let matched = progress.matched.get(&node).copied().unwrap_or(0);
    let is_behind = shard.0.health.is_behind(matched) || !progress.alive.contains(&node);

    // No member has stored `u64::MAX`, and every member with a copy has stored index 0.
    let required_index = if is_behind { u64::MAX } else { 0 };
    progress.check_stored(node, required_index)
}

/// Proposes a change to Raft. With `keep_as_learner`, a removed voter stays in the shard as a
/// learner.
async fn propose_change<M: Machine>(
    shard: &RaftGroup<M>,
    raft_change: ChangeMembers<u64, BasicNode>,
    keep_as_learner: bool,
) -> Result<(), MemberError> {
    // Boxed: openraft's futures nest deeply.
    let changed = Box::pin(shard.0.raft.change_membership(raft_change, keep_as_learner));

    match timeout(CHANGE_TIMEOUT, changed).await {
        Err(_) => Err(MemberError::Unknown("no reply in time".to_owned())),
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(match error.api_error() {
            Some(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))) => {
                MemberError::InProgress
            }
            // A new leader changes nothing until it has committed an entry of its own.
            Some(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::UncommittedLeaderLog(_),
            )) => MemberError::NotLeader,
            _ => MemberError::Unknown(error.to_string()),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 1 leads. The members in `behind` have no entries, the others nearly all.
    fn progress(voters: &[u64], learners: &[u64], alive: &[u64], behind: &[u64]) -> MemberProgress {
        let members = || voters.iter().chain(learners).copied();
        MemberProgress {
            node: 1,
            last_index: 10_000,
            addresses: members().map(|node| (node, format!("node-{node}:1"))).collect(),
            voters: voters.iter().copied().collect(),
            alive: alive.iter().copied().collect(),
            matched: members()
                .filter(|node| !behind.contains(node))
                .map(|node| (node, 9_990))
                .collect(),
            joint_voters: None,
        }
    }

    fn check(progress: &MemberProgress, change: &MemberChange, expected: &str) {
        let mut relied_on = progress.must_be_caught_up(change).into_iter();
        let planned = progress.plan(change).and_then(|planned| {
            if matches!(change, MemberChange::Promote { .. }) {
                relied_on.try_for_each(|node| progress.check_stored(node, 9_990))?;
            }
            Ok(planned)
        });
        let result = match planned {
            Ok(None) => "nothing to do".to_owned(),
            Ok(Some(change)) => change.to_string(),
            Err(error) => error.to_string(),
        };
        assert!(result.contains(expected), "{change:?}: {result:?} does not contain {expected:?}");
    }

    fn add(node: u64, address: &str) -> MemberChange {
        MemberChange::Add { node, address: address.to_owned() }
    }

    #[test]
    fn node_ids_and_addresses_are_unique() {
        let three = progress(&[1, 2, 3], &[], &[1, 2, 3], &[]);
        check(&three, &add(4, "node-4:1"), "AddNodes");
        check(&three, &add(3, "node-3:1"), "nothing to do");
        check(&three, &add(3, "elsewhere:1"), "must not be reused");
        check(&three, &add(4, "node-3:1"), "node 3 already has the address node-3:1");
        check(&three, &add(4, ""), "an address must have");
        let many: Vec<u64> = (1..=512).collect();
        check(&progress(&many, &[], &many, &[]), &add(513, "node-513:1"), "at most 512 members");
    }

    #[test]
    fn learner_is_promoted_once_it_has_caught_up() {
        let promote = MemberChange::Promote { node: 4 };
        check(&progress(&[1, 2, 3], &[4], &[1, 2, 3, 4], &[]), &promote, "AddVoterIds");
        check(&progress(&[1, 2, 3], &[4], &[1, 2, 3, 4], &[4]), &promote, "10000 entries behind");
        let short =
            MemberProgress { last_index: 100, ..progress(&[1, 2, 3], &[4], &[1, 2, 3, 4], &[4]) };
        check(&short, &promote, "100 entries behind");
        check(&progress(&[1, 2, 3], &[], &[1, 2, 3], &[]), &promote, "not a member");
        check(&progress(&[1, 2, 3, 4], &[], &[1, 2, 3, 4], &[]), &promote, "nothing to do");
        // One of three voters is dead. With the new voter, three of four are alive, which is a
        // majority.
        check(&progress(&[1, 2, 3], &[4], &[1, 2, 4], &[]), &promote, "AddVoterIds");
        check(&progress(&[1, 2, 3], &[4], &[1, 2], &[]), &promote, "no majority");
    }

    #[test]
    fn a_live_voter_goes_only_when_the_others_have_caught_up() {
        let remove = MemberChange::Remove { node: 2 };
        assert_eq!(
            progress(&[1, 2, 3, 4], &[], &[1, 2, 3, 4], &[]).must_be_caught_up(&remove),
            [3, 4]
        );
        assert_eq!(
            progress(&[1, 2, 3, 4], &[], &[1, 3, 4], &[]).must_be_caught_up(&remove),
            [0; 0]
        );
    }

    #[test]
    fn log_is_kept_only_for_live_members_that_lack_entries() {
        let table: [(&[u64], &[u64], bool); 3] =
            [(&[1, 2, 3, 4], &[], false), (&[1, 2, 3, 4], &[4], true), (&[1, 2, 3], &[4], false)];
        for (alive, behind, expected) in table {
            let progress = progress(&[1, 2, 3], &[4], alive, behind);
            assert_eq!(
                progress.has_member_behind(9_000),
                expected,
                "{alive:?} answer, {behind:?} has nothing"
            );
        }
    }

    #[test]
    fn leadership_goes_to_a_live_voter_with_the_longest_log() {
        assert_eq!(progress(&[1, 2, 3], &[4], &[1, 2, 4], &[]).successors(), [2, 3]);
        assert_eq!(progress(&[1, 2, 3], &[], &[1, 2, 3], &[3]).successors(), [2, 3]);
        assert!(progress(&[1], &[2], &[1, 2], &[]).successors().is_empty());
    }

    #[test]
    fn needed_voters_are_not_removed() {
        let remove = |node| MemberChange::Remove { node };
        let four = progress(&[1, 2, 3, 4], &[], &[1, 2, 3, 4], &[]);
        check(&four, &remove(2), "RemoveVoters");
        check(&four, &remove(1), "transfer the leadership first");
        check(&four, &remove(9), "nothing to do");
        check(&progress(&[1, 2, 3], &[], &[1, 2, 3], &[]), &remove(2), "replicas are required");
        check(&progress(&[1, 2, 3, 4], &[], &[1, 2, 4], &[]), &remove(3), "RemoveVoters");
        check(&progress(&[1, 2, 3, 4], &[], &[1, 4], &[]), &remove(4), "no majority");
        check(&progress(&[1, 2, 3], &[4], &[1, 2, 3], &[4]), &remove(4), "RemoveNodes");
        let lost = MemberChange::RemoveLost { node: 2 };
        check(&progress(&[1, 2, 3], &[], &[1, 3], &[]), &lost, "RemoveVoters");
        check(&progress(&[1, 2, 3], &[], &[1, 2, 3], &[]), &lost, "still answers");
        check(&progress(&[1, 2, 3], &[], &[1], &[]), &lost, "no majority");
        check(&progress(&[1, 2], &[], &[1], &[]), &lost, "replicas are required");
        let demote = |node| MemberChange::Demote { node };
        check(&four, &demote(2), "RemoveVoters");
        check(&progress(&[1, 2, 3], &[4], &[1, 2, 3], &[4]), &demote(4), "nothing to do");
        check(&progress(&[1, 2, 3], &[4], &[1, 2, 3], &[]), &demote(2), "replicas are required");
    }
}

//! Makes one replica the only voter of a shard that has lost its majority, while its node runs.
//!
//! The replica receives two entries from a leader that does not exist, in a term above all that the
//! shard has had. The first has the new membership, and the second tells the state machine. Both
//! are committed, and with them every earlier entry, since any of these may have been acknowledged.
//! The replica then elects itself, and sends the entries to the other members as any leader does.
//!
//! Invariant: the replica has the most recent log of all members that are not lost, so none of them
//! has a committed entry that it lacks. The caller must check that.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::impls::BasicNode;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::AppendEntriesRequest;
use openraft::{EntryPayload, Membership};
use tercet_machine::{Command, EntryWriter, Machine, RequestId, SystemCommand, TimestampMs};

use super::handle::RaftGroup;
use super::membership::MemberError;
use crate::raft_types::{Config, Entry, LogId, Payload, Vote};

/// No node has this id.
const NO_NODE: u64 = 0;
/// A recovery raises the term by this much. That is more elections than the other members can have
/// had without this replica.
const SKIPPED_TERMS: u64 = 1_000_000;

/// What a node knows about a recovery.
#[derive(Clone, Debug)]
pub(crate) struct RecoveryPlan {
    /// The nodes that were given up, and the members that have no replica any more.
    pub gone: BTreeSet<u64>,
    /// The address of this node.
    pub address: String,
    /// The number of shards in the cluster.
    pub shard_count: u32,
}

/// Fails if the voters that are not `gone` are a majority, unless this node is the only voter.
pub(super) fn check<M: Machine>(
    shard: &RaftGroup<M>,
    gone: &BTreeSet<u64>,
) -> Result<(), MemberError> {
    let metrics = shard.0.raft.metrics();
    let metrics = metrics.borrow_watched();
    let voter_sets = metrics.membership_config.membership().get_joint_config();

    if keeps_majority(voter_sets, gone) && *voter_sets != [BTreeSet::from([shard.0.node])] {
        let text = "the voters that are not lost are a majority; start them";
        return Err(MemberError::Invalid(text.to_owned()));
    }
    Ok(())
}

/// Fails as [`check`] does. A repeated call is safe, but makes the state machine skip another range
/// of ids.
pub(super) async fn recover<M: Machine>(
    shard: &RaftGroup<M>,
    plan: RecoveryPlan,
) -> Result<(), MemberError> {
    check(shard, &plan.gone)?;

    let (former, former_term) = {
        let metrics = shard.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.membership_config.membership().clone(), metrics.current_term)
    };

    let voters = BTreeSet::from([shard.0.node]);
    let others = former.nodes().filter(|(node, _)| !plan.gone.contains(node));
    let mut nodes: BTreeMap<_, _> = others.map(|(node, member)| (*node, member.clone())).collect();
    nodes.entry(shard.0.node).or_insert(BasicNode { addr: plan.address });
    let membership = Membership::new(vec![voters], nodes);
    let membership = membership.map_err(|error| MemberError::Invalid(error.to_string()))?;

    // An empty replica does not know the terms of an earlier recovery. The current time in seconds
    // is used as a lower bound, so that a later recovery gets a higher term.
    let now_s = shard.0.clock.cluster_clock().now_ms() / 1_000;
    let term = former_term.max(now_s).saturating_add(SKIPPED_TERMS);
    let last = shard.0.log.state().last;
    let first_index = last.map_or(0, |id| id.index + 1);
    let leader_id = LeaderId { term, node_id: NO_NODE };
    let membership_id = LogId::new(leader_id, first_index);
    let commands_id = LogId::new(leader_id, first_index + 1);

    let mut commands = EntryWriter::default();
    let recovered = SystemCommand::Recovered { shard_count: plan.shard_count };
    commands.push(RequestId::NONE, &Command::System(recovered));
    // The entry has no timestamp. Only a leader that has compared its clock with the others may set
    // one.
    let commands = Payload::new(commands.finish(TimestampMs(0), 0));

    let request = AppendEntriesRequest {
        vote: Vote::new_committed(term, NO_NODE),
        prev_log_id: last,
        entries: vec![
            Entry { log_id: membership_id, payload: EntryPayload::Membership(membership) },
            Entry { log_id: commands_id, payload: EntryPayload::Normal(commands) },
        ],
        leader_commit: Some(commands_id),
    };

    tracing::warn!(shard = shard.0.id.0, ?last, gone = ?plan.gone, "recovering the shard from this replica");
    append(shard, request).await
}

/// Gives an empty replica its first membership, although it has voted for a candidate that has died
/// since. openraft initializes only a replica that has never voted.
///
/// The entry is not committed, and has term 0. So the entries of any real leader replace it.
pub(super) async fn initialize_after_vote<M: Machine>(
    shard: &RaftGroup<M>,
    members: BTreeMap<u64, BasicNode>,
) -> Result<(), MemberError> {
    let term = shard.0.raft.metrics().borrow_watched().current_term;
    let mut request = AppendEntriesRequest {
        vote: Vote::new_committed(term.saturating_add(1), NO_NODE),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };

    // From here on, an earlier leader appends nothing, and a later one makes the second request
    // fail.
    append(shard, request.clone()).await?;
    if shard.0.log.state().last.is_some() {
        return Ok(());
    }

    let log_id = LogId::new(LeaderId { term: 0, node_id: shard.0.node }, 0);
    request.entries.push(Entry { log_id, payload: EntryPayload::Membership(members.into()) });
    append(shard, request).await
}

async fn append<M: Machine>(
    shard: &RaftGroup<M>,
    request: AppendEntriesRequest<Config>,
) -> Result<(), MemberError> {
    let mut results = shard.0.raft.stream_append(futures::stream::iter([request]).boxed()).boxed();
    match results.next().await {
        Some(Ok(Ok(_))) => Ok(()),
        other => Err(MemberError::Unknown(format!("the replica has answered {other:?}"))),
    }
}

/// Whether each set of voters has a majority without the `lost` nodes.
fn keeps_majority(voter_sets: &[BTreeSet<u64>], lost: &BTreeSet<u64>) -> bool {
    !voter_sets.is_empty()
        && voter_sets.iter().all(|voters| voters.difference(lost).count() > voters.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joint_configuration_needs_both_majorities() {
        let set = |nodes: &[u64]| nodes.iter().copied().collect::<BTreeSet<u64>>();
        for (voter_sets, lost, expected) in [
            (vec![set(&[1, 2, 3])], set(&[1]), true),
            (vec![set(&[1, 2, 3])], set(&[1, 2]), false),
            (vec![set(&[1, 2, 3, 4])], set(&[1, 2]), false),
            (vec![set(&[1, 2, 3]), set(&[1, 2, 3, 4])], set(&[1, 4]), false),
            (vec![], set(&[]), false),
        ] {
            assert_eq!(keeps_majority(&voter_sets, &lost), expected, "{voter_sets:?} {lost:?}");
        }
    }
}

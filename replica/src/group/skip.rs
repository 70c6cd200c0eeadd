//! An operator's skip of the entry at which a group is halted.
//!
//! A skip must not undo an acknowledged write. Checking the members is not enough: a node that has
//! applied the entry may have been removed, or may fail to apply it again after a restart. So the
//! leader also checks the log. Each halted leader appends a [`SystemCommand::RecordHalt`], and a
//! term without one may have had a leader that applied the entry.
//!
//! A member that applies the entry after these checks halts at the skip and gets a snapshot, so
//! that the replicas do not diverge.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use machine::{Command, LogIndex, Machine, RequestId, SystemCommand};
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::RaftLogReader as _;
use tokio::time::timeout;

use super::errors::ProposeError;
use super::handle::Group;
use super::membership::MemberError;
use super::peer_queries::hello_members;
use crate::codec::system_commands;

/// How long the group may take to continue after a skip is committed.
const SKIP_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of a term, and its leader.
type Term = LeaderId<u64, u64>;

fn current_term<M: Machine>(group: &Group<M>) -> Term {
    group.0.raft.server_metrics().borrow_watched().vote.leader_id
}

/// Appends a [`SystemCommand::RecordHalt`] whenever this replica leads and is halted, once for each
/// term and entry. Returns when Raft has stopped.
pub(super) async fn record_halts<M: Machine>(group: &Group<M>) {
    let mut metrics = group.0.raft.server_metrics();
    let mut last_recorded = None;
    loop {
        let (term, halted_at) = (current_term(group), group.0.state.halted_at());
        if let Some(index) = halted_at
            && group.is_leader()
            && last_recorded != Some((term, index))
        {
            let command = Command::System(SystemCommand::RecordHalt { index });
            let result = group.submit(RequestId::NONE, command).await;
            // A halted replica sends no replies, so `Unknown` is the normal result. A leader
            // without a majority also returns `Unknown`, but may not have appended the command.
            if matches!(result, Ok(_) | Err(ProposeError::Unknown(_)))
                && !group.0.leadership.is_cut_off()
            {
                last_recorded = Some((term, index));
            }
        }
        tokio::select! {
            () = group.0.state.halt_to_record.notified() => {}
            () = group.0.ticker.tick(), if halted_at.is_some() => {}
            changed = metrics.changed() => if changed.is_err() { return },
        }
    }
}

/// What the log contains from the halted entry on.
#[derive(Default)]
struct LogSummary {
    /// For each term, the index at which its leader last recorded a halt.
    halts: BTreeMap<Term, Option<LogIndex>>,
    /// The term of the first `Skip` of each skipped entry.
    skips: BTreeMap<LogIndex, Term>,
    /// All nodes that have been members.
    members: BTreeSet<u64>,
}

impl LogSummary {
    async fn read<M: Machine>(group: &Group<M>, from: LogIndex) -> Result<Self, String> {
        let membership = group.0.state.position.lock().membership.clone();
        let members = membership.nodes().map(|(node, _)| *node).collect();
        let mut summary = Self { members, ..Self::default() };
        let mut log = group.0.log.clone();
        let (mut next, end) = (from.0, log.state().last.map_or(0, |last| last.index + 1));
        while next < end {
            let entries = log.limited_get_log_entries(next, end).await;
            let entries = entries.map_err(|error| error.to_string())?;
            let last = entries.last().ok_or_else(|| format!("entry {next} is missing"))?;
            next = last.log_id.index + 1;
            for entry in &entries {
                let term = entry.log_id.leader_id;
                let halt = summary.halts.entry(term).or_default();
                for command in system_commands(entry) {
                    if let SystemCommand::RecordHalt { index } = command {
                        *halt = Some(index);
                    } else if let SystemCommand::Skip { index } = command {
                        summary.skips.entry(index).or_insert(term);
                    }
                }
                if let EntryPayload::Membership(membership) = &entry.payload {
                    summary.members.extend(membership.nodes().map(|(node, _)| *node));
                }
            }
        }
        Ok(summary)
    }

    /// Whether the leader of `term` cannot have applied entry `index`: it was halted at that entry,
    /// or at an earlier one that was skipped only in a later term.
    fn was_halted_before(&self, term: Term, index: LogIndex) -> bool {
        let Some(&Some(halted)) = self.halts.get(&term) else { return false };
        halted == index
            || (halted < index && self.skips.get(&halted).is_some_and(|skip| *skip > term))
    }
}

/// Searches the log for an earlier leader or a removed member that may have applied entry `index`.
/// Returns the reason to refuse the skip.
async fn find_refusal_reason<M: Machine>(
    group: &Group<M>,
    own_term: Term,
    index: LogIndex,
) -> Result<Option<String>, String> {
    let log = LogSummary::read(group, index).await?;
    // This leader needs no `RecordHalt`. It is halted, and it has not restarted in its term,
    // because `enable_leader_restore` is off.
    let mut terms = log.halts.keys().filter(|term| **term != own_term);
    if let Some(term) = terms.find(|term| !log.was_halted_before(**term, index)) {
        return Ok(Some(format!("node {} led term {}", term.node_id, term.term)));
    }
    let members: BTreeSet<u64> = group.members().into_iter().map(|(node, _)| node).collect();
    Ok(log.members.difference(&members).next().map(|node| format!("node {node} was removed")))
}

impl<M: Machine> Group<M> {
    /// For error messages: how the halted replicas get the snapshot of `node`, which has applied
    /// the entry. Only a leader sends snapshots, and only a voter can lead.
    pub(super) fn snapshot_advice(&self, node: u64) -> &'static str {
        match self.status().voters.contains(&node) {
            true => "the halted replicas will get its snapshot",
            false => "it must be promoted to a voter to send its snapshot",
        }
    }

    /// Makes all members skip the entry at which the group is halted. Refuses if a member has
    /// applied it. Unless `is_forced`, also refuses if a node may have applied it.
    pub(super) async fn skip_entry(&self, index: u64, is_forced: bool) -> Result<(), MemberError> {
        let not_skipped = |reason: String| MemberError::NotSkipped { index, reason };
        let term = current_term(self);
        if !self.is_leader() {
            return Err(MemberError::NotLeader);
        }
        if self.with_host(|host, _| host.has_skipped(LogIndex(index))) {
            return Ok(());
        }
        match self.0.state.halted_at() {
            Some(LogIndex(at)) if at == index => {}
            Some(LogIndex(at)) => {
                return Err(not_skipped(format!("the group is halted at entry {at}")));
            }
            None => return Err(not_skipped("the leader is not halted".to_owned())),
        }
        for (node, hello) in hello_members(self).await {
            match hello {
                Some(hello) if hello.applied >= index => {
                    let next_step = self.snapshot_advice(node);
                    return Err(not_skipped(format!(
                        "node {node} has applied it, and {next_step}"
                    )));
                }
                None if !is_forced => {
                    return Err(not_skipped(format!(
                        "node {node} does not answer and may have applied it: start the node, or \
                         use --force, which can lose acknowledged writes"
                    )));
                }
                Some(_) | None => {}
            }
        }
        if !is_forced {
            let found = find_refusal_reason(self, term, LogIndex(index)).await;
            let found = found.map_err(|error| not_skipped(format!("cannot read the log: {error}")));
            if let Some(reason) = found? {
                return Err(not_skipped(format!(
                    "{reason} and may have applied it: start a release that can apply the entry, \
                     or use --force, which can lose acknowledged writes"
                )));
            }
        }
        // A leader of another term may have applied the entry during the checks.
        if current_term(self) != term {
            return Err(MemberError::NotLeader);
        }
        let mut applied = self.applied_index();
        let skip = Command::System(SystemCommand::Skip { index: LogIndex(index) });
        match self.submit(RequestId::NONE, skip).await {
            Err(ProposeError::NotApplied(reason)) => return Err(not_skipped(reason)),
            Err(ProposeError::NotLeader { .. }) => return Err(MemberError::NotLeader),
            // A halted replica sends no replies, so the result proves nothing. The replica resumes
            // when it finds the `Skip` command in its log, and that is awaited below.
            Ok(_) | Err(_) => {}
        }
        let is_past =
            |applied: &u64| *applied >= index && self.0.state.halted_at() != Some(LogIndex(index));
        match timeout(SKIP_TIMEOUT, applied.wait_for(is_past)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(MemberError::Unknown("the group did not resume in time".to_owned())),
        }
    }
}

//! Refuses appends and snapshots whose log ids no correct leader sends. Raft takes the order of the
//! ids for granted. It would panic, or store a log with which the replica cannot start again.
//!
//! Each request is checked by itself. `ShardLog::agrees_with_leader` compares it with the log.

use openraft::raft::AppendEntriesRequest;
use tercet_machine::DecodeError;

use crate::limits::MAX_LOG_INDEX;
use crate::raft_types::{Config, LogId, SnapshotMeta, Vote, can_share_log};

/// Fails unless the entries follow `prev_log_id` without a gap, and all ids can be in the log of the
/// sender.
pub(super) fn check_append(append: &AppendEntriesRequest<Config>) -> Result<(), DecodeError> {
    check_elected(&append.vote)?;

    let entry_ids = append.entries.iter().map(|entry| entry.log_id);
    for id in entry_ids.clone().chain(append.prev_log_id).chain(append.leader_commit) {
        check_in_log_of(&append.vote, id)?;
        if append.leader_commit.is_some_and(|committed| !can_share_log(id, committed)) {
            return Err(DecodeError::Invalid("id of the committed entry"));
        }
    }

    let mut previous = append.prev_log_id;
    for id in entry_ids {
        let expected_index = previous.map_or(0, |previous| previous.index + 1);
        if id.index != expected_index || Some(id) < previous {
            return Err(DecodeError::Invalid("order of the entries"));
        }
        previous = Some(id);
    }
    Ok(())
}

/// Fails unless the snapshot contains its membership, and can be that of the leader with `vote`.
pub(super) fn check_snapshot(vote: &Vote, meta: &SnapshotMeta) -> Result<(), DecodeError> {
    check_elected(vote)?;
    if let Some(last) = meta.last_log_id {
        check_in_log_of(vote, last)?;
    }

    let Some(membership) = *meta.last_membership.log_id() else { return Ok(()) };
    match meta.last_log_id {
        Some(last) if membership <= last && can_share_log(membership, last) => Ok(()),
        _ => Err(DecodeError::Invalid("id of the snapshot's membership")),
    }
}

const fn check_elected(vote: &Vote) -> Result<(), DecodeError> {
    if !vote.committed {
        return Err(DecodeError::Invalid("vote of a leader"));
    }
    Ok(())
}

/// Fails unless the log of the leader with `vote` can have the entry `id`.
fn check_in_log_of(vote: &Vote, id: LogId) -> Result<(), DecodeError> {
    if id.leader_id > vote.leader_id {
        return Err(DecodeError::Invalid("term of an entry"));
    }
    if id.index > MAX_LOG_INDEX {
        return Err(DecodeError::Invalid("index of an entry"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use openraft::EntryPayload;
    use openraft::impls::BasicNode;
    use openraft::impls::leader_id_adv::LeaderId;
    use tercet_machine::ShardId;

    use super::super::message::Request;
    use super::*;
    use crate::raft_types::{Entry, StoredMembership};

    /// Node 2 leads in term 3.
    const LEADER: Vote = Vote { leader_id: LeaderId { term: 3, node_id: 2 }, committed: true };

    fn id(term: u64, node_id: u64, index: u64) -> LogId {
        LogId::new(LeaderId { term, node_id }, index)
    }

    fn append(
        vote: Vote,
        prev_log_id: Option<LogId>,
        ids: &[LogId],
        leader_commit: Option<LogId>,
    ) -> Request {
        let entries = ids.iter().map(|id| Entry { log_id: *id, payload: EntryPayload::Blank });
        let entries = entries.collect();
        Request::Append(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
    }

    fn snapshot(vote: Vote, last_log_id: Option<LogId>, membership_id: Option<LogId>) -> Request {
        let membership = BTreeMap::from([(2, BasicNode::default())]).into();
        let last_membership = StoredMembership::new(membership_id, membership);
        Request::SnapshotInstall {
            id: 4,
            vote,
            meta: SnapshotMeta { last_log_id, last_membership },
        }
    }

    fn is_accepted(request: &Request) -> bool {
        Request::decode(request.encode(ShardId(1))).is_ok()
    }

    #[test]
    fn the_requests_of_a_correct_leader_are_accepted() {
        let previous = Some(id(2, 5, 8));
        let requests = [
            append(LEADER, previous, &[id(2, 5, 9), id(3, 2, 10)], Some(id(3, 2, 50))),
            append(LEADER, previous, &[id(3, 2, 9)], Some(id(1, 1, 4))),
            // The first entry of a shard, and one of a recovery.
            append(LEADER, None, &[id(0, 7, 0), id(2, 0, 1)], None),
            snapshot(LEADER, Some(id(3, 2, 9)), Some(id(1, 5, 4))),
            snapshot(LEADER, None, None),
        ];

        for request in requests {
            assert!(is_accepted(&request), "{request:?}");
        }
    }

    #[test]
    fn entries_that_no_leader_can_have_are_refused() {
        let previous = Some(id(2, 5, 8));
        let table = [
            (append(Vote::new(3, 2), previous, &[], None), "from a candidate"),
            (append(LEADER, previous, &[id(4, 1, 9)], None), "of a later term"),
            (append(LEADER, previous, &[id(3, 3, 9)], None), "of a later leader in this term"),
            (append(LEADER, previous, &[id(1, 5, 9)], None), "the term falls"),
            (append(LEADER, previous, &[id(3, 2, 10)], None), "a gap"),
            (append(LEADER, None, &[id(3, 2, 1)], None), "a gap at the beginning"),
            (append(LEADER, previous, &[id(3, 2, 9), id(3, 2, 9)], None), "an entry twice"),
            (append(LEADER, Some(id(4, 1, 8)), &[], None), "after a later term"),
            (append(LEADER, Some(id(3, 2, u64::MAX)), &[id(3, 2, 0)], None), "an overflow"),
            (append(LEADER, previous, &[], Some(id(4, 1, 9))), "a commit in a later term"),
            (append(LEADER, previous, &[id(3, 2, 9)], Some(id(2, 5, 99))), "another log's commit"),
        ];

        for (request, why) in table {
            assert!(!is_accepted(&request), "{why}");
        }
    }

    #[test]
    fn a_snapshot_that_no_leader_can_have_is_refused() {
        let last = Some(id(3, 2, 9));
        let table = [
            (snapshot(Vote::new(3, 2), None, None), "from a candidate"),
            (snapshot(LEADER, Some(id(4, 1, 9)), None), "of a later term"),
            (snapshot(LEADER, Some(id(3, 2, u64::MAX)), None), "an overflow"),
            (snapshot(LEADER, last, Some(id(4, 1, 4))), "a membership of a later term"),
            (snapshot(LEADER, last, Some(id(1, 5, 10))), "a membership at a later index"),
            (snapshot(LEADER, None, Some(id(1, 5, 4))), "a membership without entries"),
        ];

        for (request, why) in table {
            assert!(!is_accepted(&request), "{why}");
        }
    }
}

//! Records the answers to this leader's heartbeats, which confirm its leadership for linearizable
//! reads.
//!
//! openraft counts these answers too, but a prerelease mistook the response to an entry for the
//! response to a later request that only carried a commit index. A leader that was suspended then
//! found old responses in its socket, and served a stale read. So we do not rely on its count.
//!
//! Invariant: an answer confirms the leadership only as of the time its heartbeat was sent.

use std::collections::{BTreeMap, BTreeSet};

use openraft::impls::leader_id_adv::LeaderId;
use tokio::sync::watch;
use tokio::time::Instant;

/// A term and its leader.
pub(crate) type TermLeader = LeaderId<u64, u64>;

/// The heartbeat answers of this node's newest term as the leader.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatAcks(watch::Sender<TermAcks>);

#[derive(Debug, Default)]
struct TermAcks {
    leader_id: Option<TermLeader>,
    /// For each node, when the newest heartbeat that it answered was sent.
    sent_at: BTreeMap<u64, Instant>,
}

impl TermAcks {
    /// Whether `node` has answered a heartbeat of this leader and term that was sent at `since` or
    /// later. The leader itself always counts.
    fn has_acked(&self, node: u64, leader_id: TermLeader, since: Instant) -> bool {
        if node == leader_id.node_id {
            return true;
        }
        self.leader_id == Some(leader_id)
            && self.sent_at.get(&node).is_some_and(|sent_at| *sent_at >= since)
    }

    fn has_majority(&self, voters: &BTreeSet<u64>, leader_id: TermLeader, since: Instant) -> bool {
        let acked = voters.iter().filter(|node| self.has_acked(**node, leader_id, since));
        acked.count() > voters.len() / 2
    }
}

impl HeartbeatAcks {
    /// Records that `node` answered a heartbeat that was sent at `sent_at`.
    pub(crate) fn record_ack(&self, leader_id: TermLeader, node: u64, sent_at: Instant) {
        self.0.send_modify(|acks| {
            if acks.leader_id < Some(leader_id) {
                *acks = TermAcks { leader_id: Some(leader_id), sent_at: BTreeMap::new() };
            }

            if acks.leader_id == Some(leader_id) {
                let last = acks.sent_at.entry(node).or_insert(sent_at);
                *last = sent_at.max(*last);
            }
        });
    }

    /// Completes when a majority of each set of `voters` has answered a heartbeat that was sent at
    /// `since` or later. The leader counts itself.
    pub(crate) async fn majority(
        &self,
        leader_id: TermLeader,
        since: Instant,
        voters: &[BTreeSet<u64>],
    ) {
        let mut acks = self.0.subscribe();
        // Cannot fail: `self` has the sender.
        let _ = acks
            .wait_for(|acks| {
                voters.iter().all(|voters| acks.has_majority(voters, leader_id, since))
            })
            .await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_answers_to_later_heartbeats_confirm_the_leader() {
        let leader_id = |term| TermLeader { term, node_id: 1 };
        let (before, three_voters) = (Instant::now(), [BTreeSet::from([1, 2, 3])]);
        let since = before + Duration::from_millis(1);
        let heartbeat_acks = HeartbeatAcks::default();
        let is_confirmed = |voters: &[BTreeSet<u64>]| {
            heartbeat_acks.majority(leader_id(5), since, voters).now_or_never().is_some()
        };
        assert!(is_confirmed(&[BTreeSet::from([1])]), "a single voter is a majority");
        let table = [
            (4, 2, since, false, "an earlier term"),
            (5, 2, before, false, "an earlier heartbeat"),
            (5, 4, since, false, "not a voter"),
            (5, 2, since, true, "two of three"),
            (5, 2, before, true, "a late answer changes nothing"),
            (4, 3, since, true, "an answer of an earlier term changes nothing"),
        ];
        for (term, node, sent, expected, what) in table {
            heartbeat_acks.record_ack(leader_id(term), node, sent);
            assert_eq!(is_confirmed(&three_voters), expected, "{what}");
        }
        let joint_voters = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 5, 6])];
        assert!(!is_confirmed(&joint_voters), "a joint configuration needs both majorities");
        heartbeat_acks.record_ack(leader_id(5), 6, since);
        assert!(is_confirmed(&joint_voters));
        heartbeat_acks.record_ack(leader_id(7), 2, since);
        assert!(!is_confirmed(&three_voters), "a later term has begun");
    }
}

//! The answers to this leader's heartbeats, which confirm its leadership for linearizable reads.
//!
//! openraft counts them too, but it can mistake the response to an entry for the response to a
//! later commit notification. A leader that was suspended then finds old responses in its socket,
//! treats them as new, and serves a stale read.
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
    sent: BTreeMap<u64, Instant>,
}

impl TermAcks {
    fn has_acked(&self, node: u64, leader_id: TermLeader, since: Instant) -> bool {
        let sent = self.sent.get(&node).filter(|_| self.leader_id == Some(leader_id));
        node == leader_id.node_id || sent.is_some_and(|sent| *sent >= since)
    }
}

impl HeartbeatAcks {
    /// Records that `node` answered a heartbeat that was sent at `sent`.
    pub(crate) fn record_ack(&self, leader_id: TermLeader, node: u64, sent: Instant) {
        self.0.send_modify(|acks| {
            if acks.leader_id < Some(leader_id) {
                *acks = TermAcks { leader_id: Some(leader_id), sent: BTreeMap::new() };
            }
            if acks.leader_id == Some(leader_id) {
                let last = acks.sent.entry(node).or_insert(sent);
                *last = sent.max(*last);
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
        let is_majority = |acks: &TermAcks, voters: &BTreeSet<u64>| {
            voters.iter().filter(|node| acks.has_acked(**node, leader_id, since)).count()
                > voters.len() / 2
        };
        let mut acks = self.0.subscribe();
        // Cannot fail: `self` has the sender.
        let _ = acks.wait_for(|acks| voters.iter().all(|voters| is_majority(acks, voters))).await;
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
        let (before, three) = (Instant::now(), [BTreeSet::from([1, 2, 3])]);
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
            (4, 3, since, true, "nor does one of an earlier term"),
        ];
        for (term, node, sent, expected, what) in table {
            heartbeat_acks.record_ack(leader_id(term), node, sent);
            assert_eq!(is_confirmed(&three), expected, "{what}");
        }
        let between = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 5, 6])];
        assert!(!is_confirmed(&between), "a joint configuration needs both majorities");
        heartbeat_acks.record_ack(leader_id(5), 6, since);
        assert!(is_confirmed(&between));
        heartbeat_acks.record_ack(leader_id(7), 2, since);
        assert!(!is_confirmed(&three), "a later term has begun");
    }
}

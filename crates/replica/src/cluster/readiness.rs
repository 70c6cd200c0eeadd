//! Whether a load balancer should send requests to this node.
//!
//! A node is ready if it can serve some shard: it leads one, or reaches the leader of one. With
//! follower reads it must also receive that shard's entries. It is not ready while it starts, or
//! while another node would serve better because this one is sick or its links are congested. The
//! failure of one shard, or of the directory's majority, leaves the nodes ready for the others.
//!
//! The reasons are public, so they have no user data.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tercet_machine::ShardId;
use tokio::time::{Instant, sleep};

use crate::limits::REJOIN_CHECK_TIMEOUT;
use crate::node::RaftNode;
use crate::shard::{CongestionVerdict, Role, ShardStatus};

/// How long a check of readiness waits for lookups of leaders. A load balancer allows a second.
const LOOKUP_WAIT: Duration = Duration::from_millis(500);
const LOOKUP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Which lookups of leaders count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lookups {
    Any,
    Recent,
}

/// The nodes among which a load balancer chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Alternatives<'a> {
    AllNodes,
    VotersOf(&'a [ShardId]),
}

impl RaftNode {
    /// Waits briefly until this node has looked up the leaders of other shards. Call this before
    /// [`Self::not_ready_reasons`], unless that is polled. A node that votes in no working shard
    /// must ask other nodes for the leaders. Without the wait it would fail its first check, and
    /// pass later ones on outdated results.
    pub async fn wait_for_lookups(&self) {
        let began = Instant::now();
        while !self.can_serve_any_unit(&self.status(), Lookups::Recent)
            && began.elapsed() < LOOKUP_WAIT
        {
            sleep(LOOKUP_POLL_INTERVAL).await;
        }
    }

    /// Why this node should get no requests. It is ready if the list is empty.
    #[must_use]
    pub fn not_ready_reasons(&self) -> Vec<String> {
        self.not_ready_reasons_among(Alternatives::AllNodes)
    }

    /// As [`Self::not_ready_reasons`], for a load balancer that chooses among the voters of
    /// `shards`. A node that does not vote in them cannot replace this one, however healthy it is.
    #[must_use]
    pub fn not_ready_reasons_for(&self, shards: &[ShardId]) -> Vec<String> {
        self.not_ready_reasons_among(Alternatives::VotersOf(shards))
    }

    fn not_ready_reasons_among(&self, alternatives: Alternatives<'_>) -> Vec<String> {
        let statuses = self.status();
        let mut reasons: Vec<String> =
            statuses.iter().filter_map(|status| replica_fault(status, alternatives)).collect();
        if !self.was_ready.load(Ordering::Relaxed) {
            reasons.extend(self.start_up_reasons(&statuses));
        }
        if reasons.is_empty() && !self.can_serve_any_unit(&statuses, Lookups::Any) {
            reasons.push(self.why_no_unit_is_served(&statuses));
        }
        if reasons.is_empty() && is_out_for_congestion(&statuses, alternatives) {
            reasons.push("the links of this node to others are congested".to_owned());
        }

        self.was_ready.fetch_or(reasons.is_empty(), Ordering::Relaxed);
        reasons
    }

    /// Records what the server tells load balancers. It may have further reasons than
    /// [`Self::not_ready_reasons`], such as its shutdown. A peer with congested links leaves its
    /// clients only to a node that is ready.
    pub fn report_readiness(&self, is_ready: bool) {
        self.metadata.is_ready.store(is_ready, Ordering::Relaxed);
    }

    fn why_no_unit_is_served(&self, statuses: &[ShardStatus]) -> String {
        let halted =
            statuses.iter().find(|status| status.halted.is_some() && !self.passes_calls_on(status));

        if let Some(status) = halted {
            format!("shard {}: the replica has halted", status.shard.0)
        } else if statuses.iter().any(|status| self.is_too_stale(status)) {
            "this node is behind the leaders of its shards".to_owned()
        } else {
            "this node reaches no shard that has a leader and a majority".to_owned()
        }
    }

    /// A rolling restart waits for readiness, so a replica must first catch up with its leader. One
    /// that reaches no leader is waited for only briefly.
    fn start_up_reasons(&self, statuses: &[ShardStatus]) -> Vec<String> {
        let count = self.shard_count();
        if count == 0 {
            return vec!["the directory lists no shards yet".to_owned()];
        }

        let is_early = self.uptime() < REJOIN_CHECK_TIMEOUT;
        let mut reasons = Vec::new();
        for id in (0..=count).map(ShardId) {
            let reason = match statuses.iter().find(|status| status.shard == id) {
                None if self.is_due(id) => "the replica is not open yet",
                Some(status) if is_catching_up(status, is_early) => {
                    "the replica has not caught up with a leader yet"
                }
                _ => continue,
            };
            reasons.push(format!("shard {}: {reason}", id.0));
        }
        reasons
    }

    /// Whether this node can serve all shards of some unit; a call may need all of them. Other
    /// nodes are asked only if this node can serve no unit in which it votes. The shard of a
    /// replica that passes its calls on counts as one of other nodes.
    fn can_serve_any_unit(&self, statuses: &[ShardStatus], lookups: Lookups) -> bool {
        let own: BTreeMap<ShardId, bool> = statuses
            .iter()
            .filter(|status| status.voters.contains(&self.node()) && !self.passes_calls_on(status))
            .map(|status| (status.shard, status.health.can_serve && !self.is_too_stale(status)))
            .collect();
        let shards: Vec<ShardId> = (1..=self.shard_count()).map(ShardId).collect();
        let mut units = shards.chunks(self.shards_per_unit() as usize);

        if units.clone().any(|unit| unit.iter().all(|shard| own.get(shard) == Some(&true))) {
            return true;
        }

        units.any(|unit| {
            // The loop does not end early. Each shard is looked up, so that the next check has all
            // results.
            let mut can_serve_all = true;
            for shard in unit {
                can_serve_all &= match own.get(shard) {
                    Some(can_serve) => *can_serve,
                    None => self.reaches_remote_leader(*shard, lookups),
                };
            }
            can_serve_all
        })
    }

    /// Whether the replica has halted, and other nodes serve its calls. With follower reads, they
    /// do so only for a damaged one.
    const fn passes_calls_on(&self, status: &ShardStatus) -> bool {
        status.halted.is_some() && (status.is_damaged || !self.config.has_follower_reads)
    }

    /// Whether calls would wait in vain for this replica to catch up.
    const fn is_too_stale(&self, status: &ShardStatus) -> bool {
        self.config.has_follower_reads && status.health.lacks_entries
    }

    fn reaches_remote_leader(&self, shard: ShardId, lookups: Lookups) -> bool {
        self.shards.reaches_leader(shard)
            && (lookups == Lookups::Any || self.shards.has_recent_lookup(shard))
    }
}

fn is_catching_up(status: &ShardStatus, is_early: bool) -> bool {
    if status.is_non_member || status.halted.is_some() {
        return false;
    }

    // While entries fill a slow link, heartbeats and the read index arrive late.
    let expects_leader = is_early || status.health.can_serve;
    match status.health.has_caught_up {
        Some(true) => false,
        Some(false) => expects_leader || !status.health.is_cut_off,
        None => expects_leader,
    }
}

fn is_out_for_congestion(statuses: &[ShardStatus], alternatives: Alternatives<'_>) -> bool {
    let Some(directory) = statuses.iter().find(|status| status.shard == ShardId::DIRECTORY) else {
        return false;
    };

    let serves_calls = statuses
        .iter()
        .any(|status| status.shard != ShardId::DIRECTORY && status.role == Role::Leader);
    let substitutes = match &directory.health.congestion {
        CongestionVerdict::NoWorse | CongestionVerdict::Irreplaceable => return false,
        // Silence alone does not take out such a leader, or a congestion of all links would leave
        // no node ready.
        CongestionVerdict::PresumablyWorse { .. } if serves_calls => return false,
        CongestionVerdict::PresumablyWorse { substitutes }
        | CongestionVerdict::Worse { substitutes } => substitutes,
    };

    let Alternatives::VotersOf(shards) = alternatives else { return true };
    substitutes.iter().any(|node| {
        let mut replicas = statuses.iter().filter(|status| shards.contains(&status.shard));
        replicas.all(|status| status.voters.contains(node))
    })
}

/// What makes the node unfit although it may reach a leader.
fn replica_fault(status: &ShardStatus, alternatives: Alternatives<'_>) -> Option<String> {
    // Every call needs this node's replica of the directory.
    let is_directory = status.shard == ShardId::DIRECTORY;
    let do_peers_count = match alternatives {
        Alternatives::AllNodes => true,
        Alternatives::VotersOf(shards) => {
            shards.contains(&status.shard) || (is_directory && status.health.is_stalled)
        }
    };

    let reason = if status.role == Role::Stopped {
        "the replica has stopped"
    } else if status.health.has_healthier_peer && do_peers_count {
        "the disk of this node hangs, is slow or is nearly full"
    } else if is_directory && status.is_non_member {
        "this node is not a member of the cluster"
    } else if is_directory && status.halted.is_some() {
        "the replica has halted"
    } else if is_directory && status.health.is_behind && !status.health.is_stalled {
        "the replica is behind"
    } else {
        return None;
    };
    Some(format!("shard {}: {reason}", status.shard.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_takes_out_a_congested_node_only_if_it_serves_no_calls() {
        let presumably_worse = CongestionVerdict::PresumablyWorse { substitutes: [2].into() };
        let worse = CongestionVerdict::Worse { substitutes: [2].into() };
        // The verdict, the roles in the directory and in another shard, and whether it is out.
        let table = [
            (CongestionVerdict::Irreplaceable, [Role::Follower, Role::Follower], false),
            (presumably_worse.clone(), [Role::Leader, Role::Follower], true),
            (presumably_worse, [Role::Follower, Role::Leader], false),
            (worse, [Role::Follower, Role::Leader], true),
        ];
        for (verdict, roles, expected) in table {
            let replica =
                |(id, role)| ShardStatus { shard: ShardId(id), role, ..Default::default() };
            let mut statuses: Vec<_> = (0..).zip(roles).map(replica).collect();
            statuses[0].health.congestion = verdict.clone();

            let is_out = is_out_for_congestion(&statuses, Alternatives::AllNodes);
            assert_eq!(is_out, expected, "{verdict:?}, {roles:?}");
        }
    }

    #[test]
    fn a_healthier_peer_counts_for_some_shards_only_if_their_calls_need_the_replica() {
        let alternatives = Alternatives::VotersOf(&[ShardId(1), ShardId(2)]);
        // The shard of the sick replica, whether it is stalled, and whether the node is out.
        let table = [
            (1, false, true),
            (2, false, true),
            (3, true, false),
            (0, false, false),
            (0, true, true),
        ];
        for (shard, is_stalled, expected) in table {
            let mut status = ShardStatus { shard: ShardId(shard), ..ShardStatus::default() };
            status.health.has_healthier_peer = true;
            status.health.is_stalled = is_stalled;
            assert_eq!(replica_fault(&status, alternatives).is_some(), expected, "{status:?}");
        }
    }

    #[test]
    fn only_the_directory_and_the_disk_concern_the_whole_node() {
        type Change = fn(&mut ShardStatus);
        // The reason if the replica is that of the directory, and whether another shard has it too.
        let table: [(Change, &str, bool); 9] = [
            (|_| {}, "", true),
            (|status| status.repairing = Some("damage".to_owned()), "", true),
            (|status| status.health.is_cut_off = true, "", true),
            (|status| status.health.lacks_space = true, "", true),
            (|status| status.health.has_healthier_peer = true, "disk", true),
            (|status| status.role = Role::Stopped, "stopped", true),
            (|status| status.halted = Some("panic".to_owned()), "halted", false),
            (|status| status.health.is_behind = true, "behind", false),
            (|status| status.is_non_member = true, "not a member", false),
        ];
        for (change, reason, is_general) in table {
            for (shard, expected) in [(0, reason), (1, if is_general { reason } else { "" })] {
                let mut status = ShardStatus { shard: ShardId(shard), ..ShardStatus::default() };
                change(&mut status);
                let found = replica_fault(&status, Alternatives::AllNodes).unwrap_or_default();
                assert!(found.contains(expected), "{status:?}: {found}");
                assert_eq!(found.is_empty(), expected.is_empty(), "{status:?}: {found}");
            }
        }
    }
}

//! Controls the simulated cluster of one shard for the nemesis, which chooses the faults.
//!
//! [`SimulatedCluster`] provides the simple faults. This file adds those that take several steps:
//! replacing a member, a disk that stays full, and rolling a disk back. It also heals all faults at
//! the end of a run, and logs them for the report of a failed run.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::StdRng;
use tercet_machine::{Machine, ShardId};
use tercet_replica::simulation::{ClusterSpec, OutboxNetwork, SimulatedCluster};
use tercet_replica::{MemberChange, MemberError, StartError};
use tokio::time::{Instant, sleep, timeout};

/// Number of initial members. One of them may be replaced by the spare node.
pub(crate) const MEMBERS: u64 = 3;
/// The id of the spare node, which is not a member at the start.
const SPARE: u64 = MEMBERS + 1;
/// The ids of all nodes, including the spare node.
pub(crate) const NODES: std::ops::RangeInclusive<u64> = 1..=SPARE;
/// A write is synced or has failed within this time.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of one membership change. The change can still take effect afterwards.
const CHANGE_TIMEOUT: Duration = Duration::from_millis(800);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Age of the backup to which a disk is rolled back.
const ROLLBACK_AGE: Duration = Duration::from_millis(400);
/// Time after healing within which a follower normally catches up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct ClusterHarness<M: Machine> {
    pub(crate) cluster: SimulatedCluster<M>,
    roster: Mutex<NodeRoster>,
    /// Printed when a run fails.
    fault_log: Mutex<String>,
    /// The violation that [`Self::heal`] reports if a node has panicked.
    first_panic: Mutex<Option<String>>,
    started: Instant,
}

struct NodeRoster {
    /// Nodes that may be started. A removed member never returns.
    nodes: BTreeSet<u64>,
    /// The member that [`SPARE`] replaces.
    leaving: Option<u64>,
    /// Whether the replacement is complete.
    is_replaced: bool,
    /// Nodes with a disk that stays full across restarts.
    full_disks: BTreeSet<u64>,
}

/// Whether a node failed by a panic, and not by an injected disk fault.
fn is_panic(reason: &str) -> bool {
    reason.ends_with("panicked")
}

impl<M: Machine> ClusterHarness<M> {
    /// Starts three members and creates a spare node.
    pub(crate) async fn start(
        shard: ShardId,
        seed: u64,
        outbox_network: Arc<OutboxNetwork>,
    ) -> Result<Self, String> {
        let spec = ClusterSpec { shard, seed, members: MEMBERS, spares: 1, outbox_network };
        let cluster =
            SimulatedCluster::start_with(spec).await.map_err(|error| error.to_string())?;
        let roster = NodeRoster {
            nodes: (1..=MEMBERS).collect(),
            leaving: None,
            is_replaced: false,
            full_disks: BTreeSet::default(),
        };
        let (roster, fault_log, first_panic) =
            (Mutex::new(roster), Mutex::default(), Mutex::default());
        Ok(Self { cluster, roster, fault_log, first_panic, started: Instant::now() })
    }

    /// Appends a line to the fault log.
    pub(crate) fn log(&self, event: &str) {
        // Writing to a String cannot fail.
        let _ = writeln!(
            self.fault_log.lock(),
            "  {:>6} ms  {event}",
            self.started.elapsed().as_millis()
        );
    }

    pub(crate) fn fault_log(&self) -> String {
        self.fault_log.lock().clone()
    }

    pub(crate) fn fault_count(&self) -> u64 {
        self.fault_log.lock().lines().count() as u64
    }

    /// A hash of the fault log and the final state. Equal for identical runs.
    pub(crate) fn fingerprint(&self) -> u64 {
        let mut hash = DefaultHasher::new();
        (self.fault_log(), self.cluster.state_hashes()).hash(&mut hash);
        hash.finish()
    }

    pub(crate) fn random_node(&self, rng: &mut StdRng) -> u64 {
        let roster = self.roster.lock();
        let position = rng.random_range(0..roster.nodes.len());
        roster.nodes.iter().nth(position).copied().unwrap_or(1)
    }

    /// Restarts a stopped node, and first repairs its disk unless the disk is full. Only a full
    /// disk may prevent a start, so any other failure is returned as a violation.
    pub(crate) async fn restart(&self, node: u64) -> Result<(), String> {
        let (is_active, is_full) = {
            let roster = self.roster.lock();
            (roster.nodes.contains(&node), roster.full_disks.contains(&node))
        };
        if !is_active {
            return Ok(());
        }
        if !is_full && self.cluster.shard(node).is_none() {
            self.cluster.repair_disk(node);
        }
        match self.cluster.restart(node).await {
            // The start itself writes to the disk.
            Err(_) if is_full => Ok(()),
            result => result.map_err(|error| format!("node {node} does not restart: {error}")),
        }
    }

    /// Kills the nodes that have reported a fatal error, as a real process would exit.
    pub(crate) async fn kill_failed_nodes(&self) {
        for node in NODES {
            let Some(reason) = self.cluster.failure(node) else { continue };
            if is_panic(&reason) {
                let violation = format!("panic: node {node} failed without a disk fault: {reason}");
                self.first_panic.lock().get_or_insert_with(|| violation);
            }
            self.cluster.kill(node).await;
        }
    }

    /// Makes a node's log writes fail, even after restarts, until [`Self::free_disk`].
    pub(crate) fn fill_disk(&self, node: u64) {
        self.roster.lock().full_disks.insert(node);
        self.cluster.fail_log_writes(node);
    }

    pub(crate) fn free_disk(&self, node: u64) {
        self.roster.lock().full_disks.remove(&node);
        self.cluster.repair_disk(node);
    }

    /// Ends all faults. Fails if a node does not restart or has panicked during the run.
    pub(crate) async fn heal(&self) -> Result<(), String> {
        let network = self.cluster.network();
        network.heal();
        network.set_delay_and_loss(2_000, 0);
        network.set_fsync_latency(100..3_000);
        self.cluster.reset_clocks();
        self.roster.lock().full_disks.clear();
        NODES.for_each(|node| self.cluster.repair_disk(node));
        // Writes that started on a failing disk still fail.
        sleep(WRITE_TIMEOUT).await;
        self.kill_failed_nodes().await;
        for node in NODES {
            self.restart(node).await?;
        }
        let first_panic = self.first_panic.lock().take();
        first_panic.map_or(Ok(()), Err)
    }

    /// Rolls a node's disk back, as a restore from an old copy would. If the node has acknowledged
    /// entries since the copy was made, it must refuse to start. Only a leader can detect that, so
    /// all other faults are healed first. Returns a line for the fault log, or a violation.
    pub(crate) async fn roll_back_disk(&self, node: u64) -> Result<String, String> {
        self.heal().await?;
        let Some(leader) = self.wait_until_following(node).await else {
            return Ok(format!("no rollback of {node}: it follows no leader"));
        };
        let last_index = self.cluster.shard(node).map(|shard| shard.status().last);
        self.cluster.back_up_disk(node);
        sleep(ROLLBACK_AGE).await;
        let matched = self.matched_index(leader, node);
        self.cluster.kill(node).await;
        self.cluster.swap_disk_with_backup(node);
        // A real restore takes longer than the node's last messages need to arrive.
        sleep(POLL_INTERVAL).await;
        if let Err(error) = self.cluster.restart(node).await {
            // Undo the rollback.
            self.cluster.swap_disk_with_backup(node);
            self.restart(node).await?;
            return match error {
                StartError::LostEntries { .. } => {
                    Ok(format!("roll back the disk of {node}: start refused"))
                }
                other => Err(format!("rollback: node {node} fails with the wrong error: {other}")),
            };
        }
        if matched > last_index && self.cluster.leader() == Some(leader) {
            return Err(format!(
                "rollback: node {node} started at {last_index:?} after acknowledging {matched:?}"
            ));
        }
        // Wait for the catch-up. Otherwise a second disk could lose the same entries.
        self.wait_until_following(node).await;
        Ok(format!("roll back the disk of {node}: no entry lost"))
    }

    /// Waits until `node` is a follower that has acknowledged all committed entries, and returns
    /// the leader. Returns `None` after a timeout.
    async fn wait_until_following(&self, node: u64) -> Option<u64> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while Instant::now() < deadline {
            match self.cluster.leader() {
                // A failed transfer is retried in the next round.
                Some(leader) if leader == node => drop(self.cluster.transfer_leader(node).await),
                Some(leader) => {
                    let committed =
                        self.cluster.shard(leader).map(|shard| shard.status().committed);
                    // The leader's matched index may be from before the node's restart, so the
                    // node's own log is checked too.
                    let last_index = self.cluster.shard(node).map(|shard| shard.status().last);
                    if last_index >= committed
                        && self
                            .matched_index(leader, node)
                            .is_some_and(|matched| Some(matched) >= committed)
                    {
                        return Some(leader);
                    }
                }
                None => {}
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// The last index that `node` has acknowledged to `leader`.
    fn matched_index(&self, leader: u64, node: u64) -> Option<u64> {
        let status = self.cluster.shard(leader)?.status();
        status
            .members
            .iter()
            .find(|(member, ..)| *member == node)
            .and_then(|(_, _, matched)| *matched)
    }

    /// Takes one step of replacing a member by the spare node. `leaving` is used only in the first
    /// call. The next call repeats a failed step.
    pub(crate) async fn advance_replacement(&self, leaving: u64) {
        let leaving = {
            let mut roster = self.roster.lock();
            if roster.is_replaced {
                return;
            }
            roster.nodes.insert(SPARE);
            *roster.leaving.get_or_insert(leaving)
        };
        // If the spare node cannot start, `heal` reports it.
        let _ = self.restart(SPARE).await;
        if matches!(timeout(CHANGE_TIMEOUT, self.replacement_step(leaving)).await, Ok(Ok(true))) {
            let mut roster = self.roster.lock();
            roster.nodes.remove(&leaving);
            roster.is_replaced = true;
        }
        if self.roster.lock().is_replaced {
            self.cluster.kill(leaving).await;
        }
    }

    /// Makes the next membership change: adds the spare node, promotes it, or removes `leaving`.
    /// Returns whether the replacement is complete.
    async fn replacement_step(&self, leaving: u64) -> Result<bool, MemberError> {
        let leader = self.cluster.leader().ok_or(MemberError::NotLeader)?;
        let status = self.cluster.shard(leader).ok_or(MemberError::NotLeader)?.status();
        let is_member = |node| status.members.iter().any(|(member, ..)| *member == node);
        let change = if status.voters.contains(&SPARE) {
            if !is_member(leaving) {
                return Ok(true);
            }
            if leader == leaving {
                // The next step retries a failed transfer.
                let _ = self.cluster.transfer_leader(leader).await;
                return Ok(false);
            }
            MemberChange::Remove { node: leaving }
        } else if is_member(SPARE) {
            MemberChange::Promote { node: SPARE }
        } else {
            MemberChange::Add { node: SPARE, address: SimulatedCluster::<M>::address(SPARE) }
        };
        self.cluster.change_member(change).await.map(|()| false)
    }

    /// Completes a replacement that has started. Fails at `deadline`.
    pub(crate) async fn finish_replacement(&self, deadline: Instant) -> Result<(), String> {
        loop {
            let leaving = {
                let roster = self.roster.lock();
                roster.leaving.filter(|_| !roster.is_replaced)
            };
            let Some(leaving) = leaving else { return Ok(()) };
            if Instant::now() > deadline {
                return Err(format!("progress: node {leaving} is not replaced after healing"));
            }
            self.advance_replacement(leaving).await;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all replicas have the same rows. Fails at `deadline`.
    pub(crate) async fn wait_for_equal_replicas(&self, deadline: Instant) -> Result<(), String> {
        loop {
            let hashes = self.cluster.state_hashes();
            let node_count = self.roster.lock().nodes.len();
            if hashes.len() == node_count && hashes.windows(2).all(|pair| pair[0] == pair[1]) {
                return Ok(());
            }
            if Instant::now() > deadline {
                let shards = NODES.filter_map(|node| self.cluster.shard(node));
                let statuses: Vec<_> = shards.map(|shard| shard.status()).collect();
                return Err(format!("the replicas differ: {hashes:?}\n{statuses:?}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) async fn shut_down(&self) {
        for node in NODES {
            self.cluster.kill(node).await;
        }
    }
}

#[test]
fn panic_is_distinguished_from_a_disk_failure() {
    for (reason, expected) in [
        ("shard 1: panicked", true),
        ("shard 1: when Write Logs: the simulated fsync failed", false),
        ("shard 1: when Write Apply(T1-N1.7): the simulated write failed", false),
    ] {
        assert_eq!(is_panic(reason), expected, "{reason}");
    }
}

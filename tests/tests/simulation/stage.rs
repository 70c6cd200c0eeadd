//! A cluster on stage: which of its nodes take part, what is done to them, how they are healed, one member that is replaced by
//! a blank one in the middle of it all, disks that stay full, and files that go back.
//!
//! Must never: start a node again that was sent away.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use machine::{GroupId, Machine};
use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::StdRng;
use replica::simulation::{OutboxNetwork, Plan, SimulatedCluster};
use replica::{MemberChange, MemberError, StartError};
use tokio::time::{Instant, sleep, timeout};

/// Who is there at first, and who may come in the place of one of them.
pub(crate) const MEMBERS: u64 = 3;
const SPARE: u64 = MEMBERS + 1;
/// Every node there ever is.
pub(crate) const NODES: std::ops::RangeInclusive<u64> = 1..=SPARE;
/// A write is synced, or has failed, within this.
const LAST_FAILURES: Duration = Duration::from_secs(1);
/// How long one request for a change of the members is waited for; it may happen later all the same.
const CHANGE: Duration = Duration::from_millis(800);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How old files are that are put back.
const AGE: Duration = Duration::from_millis(400);
/// Once all is healed a leader has heard everybody within this.
const CALM: Duration = Duration::from_secs(3);

/// A cluster under weather.
pub(crate) struct Stage<M: Machine> {
    pub(crate) cluster: SimulatedCluster<M>,
    cast: Mutex<Cast>,
    /// What was done to it, for who must find out why a law was broken.
    told: Mutex<String>,
    /// A program that fell by itself.
    fell: Mutex<Option<String>>,
    opened: Instant,
}

struct Cast {
    /// Nodes that may be started.
    nodes: BTreeSet<u64>,
    /// The member that [`SPARE`] replaces.
    leaving: Option<u64>,
    is_replaced: bool,
    /// Nodes whose disks take nothing, however often they are started again.
    full: BTreeSet<u64>,
}

/// Whether a process ended by a fault of its own program: a broken disk says something else.
fn is_own_fault(reason: &str) -> bool {
    reason.ends_with("panicked")
}

impl<M: Machine> Stage<M> {
    /// Three nodes and a spare one. Errors: a node does not start.
    pub(crate) async fn open(
        group: GroupId,
        seed: u64,
        mail: Arc<OutboxNetwork>,
    ) -> Result<Self, String> {
        let plan = Plan { group, seed, members: MEMBERS, spares: 1, mail };
        let cluster = SimulatedCluster::start_as(plan).await.map_err(|error| error.to_string())?;
        let cast = Cast {
            nodes: (1..=MEMBERS).collect(),
            leaving: None,
            is_replaced: false,
            full: BTreeSet::default(),
        };
        let (cast, told, fell) = (Mutex::new(cast), Mutex::default(), Mutex::default());
        Ok(Self { cluster, cast, told, fell, opened: Instant::now() })
    }

    /// Notes what was done.
    pub(crate) fn tell(&self, deed: &str) {
        // Writing to a String cannot fail.
        let _ = writeln!(self.told.lock(), "  {:>6} ms  {deed}", self.opened.elapsed().as_millis());
    }

    /// All that was done.
    pub(crate) fn told(&self) -> String {
        self.told.lock().clone()
    }

    /// How much was done.
    pub(crate) fn deeds(&self) -> u64 {
        self.told.lock().lines().count() as u64
    }

    /// What was done and what came of it, in a number: the same for the same run.
    pub(crate) fn print(&self) -> u64 {
        let mut hash = DefaultHasher::new();
        (self.told(), self.cluster.state_hashes()).hash(&mut hash);
        hash.finish()
    }

    /// One of the nodes that take part.
    pub(crate) fn any(&self, dice: &mut StdRng) -> u64 {
        let cast = self.cast.lock();
        let place = dice.random_range(0..cast.nodes.len());
        cast.nodes.iter().nth(place).copied().unwrap_or(1)
    }

    /// Starts a dead node, on a disk that works unless it is full. Errors are broken laws: nothing else may keep a node from
    /// starting.
    pub(crate) async fn restart(&self, node: u64) -> Result<(), String> {
        let (takes_part, is_full) = {
            let cast = self.cast.lock();
            (cast.nodes.contains(&node), cast.full.contains(&node))
        };
        if !takes_part {
            return Ok(());
        }
        if !is_full && self.cluster.group(node).is_none() {
            self.cluster.mend(node);
        }
        match self.cluster.restart(node).await {
            // A start may need room itself.
            Err(_) if is_full => Ok(()),
            started => {
                started.map_err(|error| format!("node {node} does not start again: {error}"))
            }
        }
    }

    /// A process that says it has failed ends.
    pub(crate) async fn bury(&self) {
        for node in NODES {
            let Some(reason) = self.cluster.failed(node) else { continue };
            if is_own_fault(&reason) {
                let fell = format!("fell: node {node} by itself, no disk is to blame: {reason}");
                self.fell.lock().get_or_insert_with(|| fell);
            }
            self.cluster.kill(node).await;
        }
    }

    /// A node's disk is full and stays so, whether its process is started again or not.
    pub(crate) fn fill(&self, node: u64) {
        self.cast.lock().full.insert(node);
        self.cluster.break_log(node);
    }

    /// Somebody makes room on a node's disk.
    pub(crate) fn make_room(&self, node: u64) {
        self.cast.lock().full.remove(&node);
        self.cluster.mend(node);
    }

    /// Ends every fault. Errors: a node does not start again, or one fell by itself.
    pub(crate) async fn heal(&self) -> Result<(), String> {
        let weather = self.cluster.weather();
        weather.heal();
        weather.change(2_000, 0);
        weather.change_disks(100..3_000);
        self.cluster.set_clocks();
        self.cast.lock().full.clear();
        NODES.for_each(|node| self.cluster.mend(node));
        // A write that began on a broken disk fails yet.
        sleep(LAST_FAILURES).await;
        self.bury().await;
        for node in NODES {
            self.restart(node).await?;
        }
        let fell = self.fell.lock().take();
        fell.map_or(Ok(()), Err)
    }

    /// Puts a node's files back to what they were a moment ago, as whoever restores a copy of its folder does: it must refuse to
    /// begin on them if it has acknowledged more since. All else is well meanwhile, because nobody but a leader knows better.
    /// Errors: it begins all the same.
    pub(crate) async fn set_back(&self, node: u64) -> Result<String, String> {
        self.heal().await?;
        let Some(leader) = self.leader_over(node).await else {
            return Ok(format!("no files of {node} go back: nobody leads it"));
        };
        let held = self.cluster.group(node).map(|group| group.status().last);
        self.cluster.copy_disk(node);
        sleep(AGE).await;
        let heard = self.heard(leader, node);
        self.cluster.kill(node).await;
        self.cluster.exchange_disk(node);
        // To copy files takes longer than a message does: what the node has said last is heard before it starts again.
        sleep(LOOK_EVERY).await;
        if let Err(error) = self.cluster.restart(node).await {
            // Its own files come back.
            self.cluster.exchange_disk(node);
            self.restart(node).await?;
            return match error {
                StartError::LostEntries { .. } => {
                    Ok(format!("the files of {node} go back, and it refuses them"))
                }
                other => Err(format!(
                    "stale: node {node} does not begin on older files, and does not say why: {other}"
                )),
            };
        }
        if heard > held && self.cluster.leader() == Some(leader) {
            return Err(format!(
                "stale: node {node} begins on files up to {held:?}, and acknowledged {heard:?}"
            ));
        }
        // Until it has caught up, more than one disk may lack what was acknowledged.
        self.leader_over(node).await;
        Ok(format!("the files of {node} go back, and nothing is missing in them"))
    }

    /// Waits until another node leads and has heard that `node` holds all that is committed. `None`: that does not come.
    async fn leader_over(&self, node: u64) -> Option<u64> {
        let until = Instant::now() + CALM;
        while Instant::now() < until {
            match self.cluster.leader() {
                // Refused if nobody else is there: it is asked again.
                Some(leader) if leader == node => drop(self.cluster.transfer_leader(node).await),
                Some(leader) => {
                    let committed =
                        self.cluster.group(leader).map(|group| group.status().committed);
                    // A leader knows it of a former life, too, and who has just begun does not know it yet.
                    let held = self.cluster.group(node).map(|group| group.status().last);
                    if held >= committed
                        && self.heard(leader, node).is_some_and(|heard| Some(heard) >= committed)
                    {
                        return Some(leader);
                    }
                }
                None => {}
            }
            sleep(LOOK_EVERY).await;
        }
        None
    }

    /// How much of the log a leader has heard that `node` holds.
    fn heard(&self, leader: u64, node: u64) -> Option<u64> {
        let status = self.cluster.group(leader)?.status();
        status.members.iter().find(|(member, ..)| *member == node).and_then(|(_, _, heard)| *heard)
    }

    /// One step of replacing a member by a blank node; `leaving` is whom, if nobody was chosen before. A step that is
    /// refused, or whose outcome is unknown, is taken again the next time.
    pub(crate) async fn replace(&self, leaving: u64) {
        let leaving = {
            let mut cast = self.cast.lock();
            if cast.is_replaced {
                return;
            }
            cast.nodes.insert(SPARE);
            *cast.leaving.get_or_insert(leaving)
        };
        // A blank node that cannot start shows when everything is healed.
        let _ = self.restart(SPARE).await;
        if matches!(timeout(CHANGE, self.step(leaving)).await, Ok(Ok(true))) {
            let mut cast = self.cast.lock();
            cast.nodes.remove(&leaving);
            cast.is_replaced = true;
        }
        if self.cast.lock().is_replaced {
            self.cluster.kill(leaving).await;
        }
    }

    /// Whether the replacement is done.
    async fn step(&self, leaving: u64) -> Result<bool, MemberError> {
        let leader = self.cluster.leader().ok_or(MemberError::NotLeader)?;
        let status = self.cluster.group(leader).ok_or(MemberError::NotLeader)?.status();
        let is_member = |node| status.members.iter().any(|(member, ..)| *member == node);
        let change = if status.voters.contains(&SPARE) {
            if !is_member(leaving) {
                return Ok(true);
            }
            if leader == leaving {
                // Refused if nobody else is there: the next step asks again.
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

    /// Goes on with a replacement that was begun until it is done. Errors: it is not by `until`.
    pub(crate) async fn finish_replacement(&self, until: Instant) -> Result<(), String> {
        loop {
            let leaving = {
                let cast = self.cast.lock();
                cast.leaving.filter(|_| !cast.is_replaced)
            };
            let Some(leaving) = leaving else { return Ok(()) };
            if Instant::now() > until {
                return Err(format!("node {leaving} is not replaced after everything was healed"));
            }
            self.replace(leaving).await;
            sleep(LOOK_EVERY).await;
        }
    }

    /// Waits until all replicas hold the same rows. Errors: they do not by `until`.
    pub(crate) async fn demand_equal_replicas(&self, until: Instant) -> Result<(), String> {
        loop {
            let hashes = self.cluster.state_hashes();
            let all = self.cast.lock().nodes.len();
            if hashes.len() == all && hashes.windows(2).all(|pair| pair[0] == pair[1]) {
                return Ok(());
            }
            if Instant::now() > until {
                return Err(format!("the replicas differ: {hashes:?}"));
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Ends every node.
    pub(crate) async fn close(&self) {
        for node in NODES {
            self.cluster.kill(node).await;
        }
    }
}

#[test]
fn a_program_that_falls_is_told_from_a_disk_that_fails() {
    for (reason, is_own) in [
        ("group 1: panicked", true),
        ("group 1: when Write Logs: the simulated fsync failed", false),
        ("group 1: when Write Apply(T1-N1.7): the simulated write failed", false),
    ] {
        assert_eq!(is_own_fault(reason), is_own, "{reason}");
    }
}

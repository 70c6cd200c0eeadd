//! Offline recovery after the loss of a majority: one node becomes a cluster of one member. It gets
//! a new cluster epoch, which keeps the lost members out (see [`crate::cluster_epoch`]).
//!
//! ```text
//!  inspect   reads the log and the rows, and reports what is kept and what may be lost
//!  recover   set the marker ─> new cluster epoch ─> recover each shard ─> remove the marker
//! ```
//! For each shard the recovery
//!
//! - applies all entries of the log, since any of them may have been acknowledged;
//! - restarts the outbox, which carries numbered records to other shards. This node may lack the
//!   last writes of the shard. It could then reuse a sequence number, and the receiving shard would
//!   drop that record as a duplicate;
//! - advances the state machine's id sequences, because clients may hold ids that only the lost
//!   nodes had stored;
//! - makes this node the only member, also in the topology, so that no node that joins later
//!   initializes a shard again;
//! - moves the message bodies out of the log and purges the log, so that new members get a snapshot
//!   with these changes.
//!
//! The marker is the file `RECOVERING`. A node does not start while it exists.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::impls::BasicNode;
use openraft::storage::RaftLogStorage as _;
use openraft::{EntryPayload, Membership};
use rand::TryRngCore as _;
use tercet_machine::{Command, EntryView, FeatureLevel, Machine, ShardId, Topology, Unit};

use crate::cluster_epoch::{ClusterEpoch, EpochGuard};
use crate::data_dir::{
    DRAINED, LOCK, LOG, RECOVERING, create_marker, lock_data_dir, read_only_marker, remove_marker,
    shard_dir, shards_in,
};
use crate::errors::StartError;
use crate::identity::{DataDirIdentity, IdentityFile, NodeMetadata};
use crate::log::{LogEngine, SegmentLog, ShardLog};
use crate::raft_types::{Entry, LogId, StoredMembership};
use crate::state::{
    AppliedState, Applier, ApplyLoop, Position, RocksBudget, RocksRows, RowEngine as _,
    read_position_offline, read_topology_offline, relocate_without_peers,
};
use crate::volume::Volume;

/// The name of the marker file that exists once the current recovery has stored its cluster epoch.
const EPOCH_STORED: &str = "RECOVERING.epoch";

/// The content of the data directory of a stopped node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// The node's id.
    pub node: u64,
    /// Its cluster epoch as text; `none` if it was never recovered.
    pub cluster_epoch: String,
    /// Its shards, ordered by id.
    pub shards: Vec<ShardInspection>,
    /// The shards that its directory lists.
    pub topology: Topology,
    /// A recovery was started and did not finish.
    pub is_interrupted: bool,
}

/// The state of one shard in a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardInspection {
    /// The shard.
    pub shard: ShardId,
    /// Term and index of the last entry.
    pub last: (u64, u64),
    /// A lower bound of the commit index.
    pub committed: u64,
    /// The last entry in the flushed rows. Later ones are only in the log.
    pub applied: u64,
    /// The members by node id: address, and whether it is a voter. Empty if the shard was never
    /// initialized, or has no replica here.
    pub members: BTreeMap<u64, (String, bool)>,
    /// The node that this one last voted for or followed.
    pub last_leader: Option<u64>,
}

impl Inspection {
    /// Reads a data directory without changing it. Fails if the directory is in use, is damaged,
    /// has a newer feature level than `supported`, or is not a data directory.
    pub fn read(data_dir: &Path, supported: FeatureLevel) -> Result<Self, StartError> {
        let _lock = lock(data_dir)?;
        Self::read_locked(data_dir, supported)
    }

    fn read_locked(data_dir: &Path, supported: FeatureLevel) -> Result<Self, StartError> {
        let identity = DataDirIdentity::read(data_dir)?;
        let identity = identity.ok_or_else(|| {
            StartError::Recover(format!("{} is not a data directory", data_dir.display()))
        })?;
        identity.check_supported(supported)?;
        let log: Arc<dyn LogEngine> =
            Arc::new(SegmentLog::open_read_only(&data_dir.join(LOG)).map_err(StartError::log)?);
        let (mut shards, mut topology) = (Vec::new(), Topology::default());
        for shard in shards_in(data_dir)? {
            let dir = shard_dir(data_dir, shard);
            let topology = (shard == ShardId::DIRECTORY).then_some(&mut topology);
            let inspection = ShardInspection::read(shard, &dir, Arc::clone(&log), topology);
            shards.push(inspection.map_err(|error| StartError::damaged(shard, &error))?);
        }
        let is_interrupted = data_dir.join(RECOVERING).exists();
        Ok(Self {
            node: identity.node,
            cluster_epoch: identity.cluster_epoch.to_string(),
            shards,
            topology,
            is_interrupted,
        })
    }

    /// Why a recovery is not needed or not possible. Returns `None` if it can run.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        let is_only_member = |shard: &ShardInspection| {
            shard.members.len() == 1 && shard.members.contains_key(&self.node)
        };
        let has_replica = |id: &ShardId| {
            self.shards
                .iter()
                .any(|shard| shard.shard == *id && shard.members.contains_key(&self.node))
        };
        let listed = (1..=self.topology.shard_count()).map(ShardId);
        let mut ids = self.shards.iter().map(|shard| shard.shard).chain(listed);
        if self.shards.is_empty() {
            Some("the data directory has no shard".to_owned())
        } else if let Some(shard) = ids.find(|id| !has_replica(id)) {
            Some(format!(
                "node {} has no replica of shard {}, and only a node with all shards can be \
                 recovered: use such a node, or restore a backup into a new cluster",
                self.node, shard.0
            ))
        } else if self.shards.iter().all(is_only_member) && !self.is_interrupted {
            Some(format!("node {} is the only member of every shard: start it", self.node))
        } else {
            None
        }
    }
}

impl ShardInspection {
    /// Also reads the `topology` as of the last entry, if that is given.
    fn read(
        shard: ShardId,
        dir: &Path,
        log: Arc<dyn LogEngine>,
        mut topology: Option<&mut Topology>,
    ) -> io::Result<Self> {
        let log = ShardLog::open(shard, log)?;
        let position = read_position_offline(dir)?.unwrap_or_default();
        if let Some(topology) = &mut topology {
            **topology = read_topology_offline(dir)?;
        }
        let (log_state, applied) =
            (log.state(), position.applied.as_ref().map_or(0, |id| id.index));
        let mut membership = position.membership;
        let mut next_index = position.applied.as_ref().map_or(0, |id| id.index + 1);
        loop {
            let entries = log.entries(next_index)?;
            let Some(last) = entries.last() else { break };
            if let Some(gap) = find_gap(
                &entries,
                next_index,
                position.applied.is_some() || log_state.purged.is_some(),
            ) {
                return Err(io::Error::other(gap));
            }
            next_index = last.log_id.index + 1;
            for entry in entries {
                match (entry.payload, &mut topology) {
                    (EntryPayload::Membership(members), _) => {
                        membership = StoredMembership::new(Some(entry.log_id), members);
                    }
                    (EntryPayload::Normal(payload), Some(topology)) => {
                        // An entry that does not decode stops the recovery when it is applied.
                        let view = EntryView::decode(payload.bytes().clone());
                        for (_, command) in view.into_iter().flat_map(|view| view.commands) {
                            if let Command::System(command) = command {
                                topology.apply(command);
                            }
                        }
                    }
                    _ => {}
                }
            }
        }
        let members = membership.membership();
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        let last = log_state.last.max(position.applied);
        Ok(Self {
            shard,
            last: last.as_ref().map_or((0, 0), |id| (id.leader_id.term, id.index)),
            committed: log_state.committed.as_ref().map_or(0, |id| id.index).max(applied),
            applied,
            members: members
                .nodes()
                .map(|(node, member)| (*node, (member.addr.clone(), voters.contains(node))))
                .collect(),
            last_leader: log_state.vote.as_ref().map(|vote| vote.leader_id.node_id),
        })
    }
}

impl fmt::Display for Inspection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "data directory of node {}, cluster epoch {}", self.node, self.cluster_epoch)?;
        if self.is_interrupted {
            write!(f, "; a recovery was interrupted, and continues if it is run again")?;
        }
        for shard in &self.shards {
            let ((term, last), maybe_uncommitted) =
                (shard.last, shard.last.1.saturating_sub(shard.committed));
            let describe_member = |(node, (_, is_voter)): (&u64, &(String, bool))| {
                if *is_voter { node.to_string() } else { format!("{node} (learner)") }
            };
            let members: Vec<String> = shard.members.iter().map(describe_member).collect();
            write!(
                f,
                "\nshard {}: last entry {last} (term {term}), committed up to {} at least, ",
                shard.shard.0, shard.committed
            )?;
            write!(f, "flushed up to {}; members {}", shard.applied, members.join(", "))?;
            write!(f, "\n  kept: every entry up to {last}")?;
            if maybe_uncommitted > 0 {
                write!(
                    f,
                    ", including the last {maybe_uncommitted}, which may not have been acknowledged"
                )?;
            }
            match shard.last_leader {
                Some(node) if node == self.node => {
                    write!(
                        f,
                        "\n  may be lost: writes acknowledged after this node, the last leader, \
                         failed, or while its disk was behind the followers'"
                    )?;
                }
                Some(node) => {
                    write!(
                        f,
                        "\n  may be lost: an unknown number of writes that node {node}, the last \
                         known leader, acknowledged after entry {last}"
                    )?;
                }
                None => write!(f, "\n  may be lost: any writes acknowledged after entry {last}")?,
            }
        }
        Ok(())
    }
}

/// A recovery in progress. If it is interrupted, the node does not start until it is run again.
pub struct Recovery {
    data_dir: PathBuf,
    inspection: Inspection,
    cluster_epoch: ClusterEpoch,
    metadata: NodeMetadata,
    log: Arc<dyn LogEngine>,
    budget: RocksBudget,
    /// The number of damaged message bodies found so far.
    damaged: usize,
    _lock: File,
}

impl Recovery {
    /// Locks the data directory and gives it a new cluster epoch. Fails as [`Inspection::read`]
    /// does, or with the reason from [`Inspection::refusal`].
    pub fn begin(data_dir: &Path, supported: FeatureLevel) -> Result<Self, StartError> {
        let lock = lock(data_dir)?;
        let inspection = Inspection::read_locked(data_dir, supported)?;
        if let Some(refusal) = inspection.refusal() {
            return Err(StartError::Recover(refusal));
        }
        let identity = IdentityFile::open(data_dir, inspection.node, supported)?;
        let mut cluster_epoch = DataDirIdentity::read(data_dir)?
            .map_or(ClusterEpoch::NONE, |identity| identity.cluster_epoch);
        // An interrupted recovery keeps its epoch, so that the number of recoveries does not depend
        // on how often it was run.
        if !(inspection.is_interrupted && data_dir.join(EPOCH_STORED).exists()) {
            create_marker(data_dir, RECOVERING)?;
            cluster_epoch =
                cluster_epoch.next(rand::rngs::OsRng.try_next_u64().map_err(io::Error::other)?);
            identity.set_cluster_epoch(cluster_epoch)?;
            create_marker(data_dir, EPOCH_STORED)?;
        }
        SegmentLog::replace_lost_sync_marker(&data_dir.join(LOG))?;
        let log = SegmentLog::open_on(Volume::of(data_dir), &data_dir.join(LOG), Arc::default())
            .map_err(StartError::log)?;
        let epoch_guard = Arc::new(EpochGuard::new(Some(cluster_epoch), |_| Ok(())));
        Ok(Self {
            data_dir: data_dir.to_owned(),
            inspection,
            cluster_epoch,
            metadata: NodeMetadata {
                feature_level: supported,
                record_level: identity.level_recorder(),
                epoch_guard,
                store_ids: Arc::default(),
                started: tokio::time::Instant::now(),
                volume: Volume::of(data_dir),
                zone: Arc::default(),
            },
            log: Arc::new(log),
            budget: RocksBudget::default(),
            damaged: 0,
            _lock: lock,
        })
    }

    /// The shards that must be recovered.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        let shards: Vec<ShardId> =
            self.inspection.shards.iter().map(|inspected| inspected.shard).collect();
        shards.into_iter()
    }

    /// Makes this node the only member of a shard. With `is_read_only` the shard refuses writes
    /// until an operator has checked it.
    pub async fn recover<M: Machine>(
        &mut self,
        id: ShardId,
        is_read_only: bool,
    ) -> Result<(), StartError> {
        let result = self.recover_shard::<M>(id, is_read_only).await;
        self.damaged += result
            .map_err(|error| StartError::RecoveryFailed { shard: id, reason: error.to_string() })?;
        Ok(())
    }

    /// As [`Self::recover`]. Returns how many bodies are damaged.
    async fn recover_shard<M: Machine>(
        &self,
        id: ShardId,
        is_read_only: bool,
    ) -> Result<usize, StartError> {
        let damaged = |error: &dyn fmt::Display| StartError::damaged(id, error);
        if is_read_only {
            create_marker(&self.data_dir, &read_only_marker(id))?;
        }
        let mut log = ShardLog::open(id, Arc::clone(&self.log)).map_err(|error| damaged(&error))?;
        let rows = RocksRows::open(
            &shard_dir(&self.data_dir, id),
            self.budget.clone(),
            log.clone(),
            M::DENSE_KEYS,
        );
        let rows = Arc::new(rows.map_err(|error| damaged(&error))?);
        let last_applied = self.apply_all::<M>(id, &log, Arc::clone(&rows)).await?;
        let damaged_bodies =
            relocate_without_peers(&*rows, last_applied.index).map_err(|error| damaged(&error))?;
        let mut changes =
            tercet_machine::restart_outbox(&*rows).map_err(|error| StartError::load(id, &error))?;
        M::fence_old_ids(&*rows, &mut changes).map_err(|error| StartError::load(id, &error))?;
        let mut topology = Topology::load(&*rows).map_err(|error| StartError::load(id, &error))?;
        if !topology.units.is_empty() {
            topology.units.fill(Unit { first_members: vec![self.inspection.node] });
            topology.put(&mut changes);
        }
        let position = Position {
            applied: Some(last_applied),
            membership: self.single_member(id, last_applied)?,
        };
        rows.commit(Some(changes), &[], &position).map_err(|error| damaged(&error))?;
        // The row store has no write-ahead log, so a checkpoint must precede the purge.
        rows.checkpoint().map_err(|error| damaged(&error))?;
        log.purge(last_applied).await?;
        for (body, reason) in &damaged_bodies {
            tracing::warn!(
                shard = id.0,
                body = body.0,
                reason,
                "a body is damaged, and no other replica is left"
            );
        }
        Ok(damaged_bodies.len())
    }

    /// Applies the rest of the log, and returns the last applied entry.
    async fn apply_all<M: Machine>(
        &self,
        id: ShardId,
        log: &ShardLog,
        rows: Arc<RocksRows>,
    ) -> Result<LogId, StartError> {
        let damaged = |error: &dyn fmt::Display| StartError::damaged(id, error);
        let state = AppliedState::<M>::load(id, rows, self.metadata.clone());
        let state = Arc::new(state.map_err(|error| StartError::load(id, &error))?);
        state.record_feature_level(state.feature_level())?;
        let mut apply_loop = ApplyLoop::new(Arc::clone(&state) as Arc<dyn Applier>, log.clone());
        if let Some(halted) = apply_loop.replay().await.map_err(|error| damaged(&error))? {
            let advice = "recover it with a newer release, or recover another node";
            return Err(StartError::Recover(format!("shard {}: {halted}: {advice}", id.0)));
        }
        let applied = state.position.lock().applied;
        applied.ok_or_else(|| StartError::Recover(format!("shard {} is empty", id.0)))
    }

    /// A membership with only this node.
    fn single_member(&self, id: ShardId, log_id: LogId) -> Result<StoredMembership, StartError> {
        let node = self.inspection.node;
        let member = self
            .inspection
            .shards
            .iter()
            .find(|inspected| inspected.shard == id)
            .and_then(|inspected| inspected.members.get(&node));
        let (address, _) = member
            .ok_or_else(|| StartError::Recover(format!("the address of node {node} is unknown")))?;
        let nodes = BTreeMap::from([(node, BasicNode { addr: address.clone() })]);
        let membership = Membership::new(vec![BTreeSet::from([node])], nodes);
        let membership = membership.map_err(|error| StartError::Raft(error.to_string()))?;
        Ok(StoredMembership::new(Some(log_id), membership))
    }

    /// Finishes the recovery, so that the node can start. After an error it must be run again.
    pub fn end(self) -> Result<Recovered, StartError> {
        // The only member must be able to lead.
        remove_marker(&self.data_dir, DRAINED)?;
        remove_marker(&self.data_dir, EPOCH_STORED)?;
        remove_marker(&self.data_dir, RECOVERING)?;
        Ok(Recovered {
            node: self.inspection.node,
            cluster_epoch: self.cluster_epoch.to_string(),
            damaged: self.damaged,
        })
    }
}

/// The result of a recovery. Its text is for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The recovered node.
    pub node: u64,
    /// The new cluster epoch.
    pub cluster_epoch: String,
    /// Damaged bodies, which cannot be repaired any more.
    pub damaged: usize,
}

impl fmt::Display for Recovered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "recovered: node {} is the only member of every shard, cluster epoch {}",
            self.node, self.cluster_epoch
        )?;
        match self.damaged {
            0 => Ok(()),
            count => write!(f, "; {count} bodies are damaged and cannot be repaired"),
        }
    }
}

/// Describes the gap if `entries` do not start at `next_index`. `has_prefix` is true if earlier
/// entries were applied or purged. Without such entries a log may start at any index.
fn find_gap(entries: &[Entry], next_index: u64, has_prefix: bool) -> Option<String> {
    let first = entries.first().map_or(next_index, |entry| entry.log_id.index);
    (has_prefix && first != next_index).then(|| format!("entry {next_index} is missing"))
}

/// Locks an existing data directory without changing it.
fn lock(data_dir: &Path) -> Result<File, StartError> {
    let opened = File::open(data_dir.join(LOCK));
    let not_a_data_dir =
        || StartError::Recover(format!("{} is not a data directory", data_dir.display()));
    match opened {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(not_a_data_dir()),
        lock => lock_data_dir(lock?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_without_all_shards_cannot_be_recovered() {
        let shard = |id: u32, members: &[u64]| ShardInspection {
            shard: ShardId(id),
            last: (1, 9),
            committed: 9,
            applied: 9,
            members: members.iter().map(|node| (*node, (format!("h{node}:1"), true))).collect(),
            last_leader: None,
        };
        let inspection = |members_of_shard_2: &[u64]| Inspection {
            node: 3,
            cluster_epoch: "none".to_owned(),
            shards: vec![shard(1, &[1, 2, 3]), shard(2, members_of_shard_2)],
            topology: Topology {
                shards_per_unit: 1,
                units: vec![Unit::default(); 2],
                ..Topology::default()
            },
            is_interrupted: false,
        };
        assert_eq!(inspection(&[1, 2, 3]).refusal(), None);
        let mut without_files = inspection(&[1, 2, 3]);
        without_files.shards.pop();
        assert!(without_files.refusal().is_some_and(|text| text.contains("no replica of shard 2")));
        for members_of_shard_2 in [&[][..], &[1, 2, 4]] {
            let refusal = inspection(members_of_shard_2).refusal().expect("a shard is missing");
            assert!(
                refusal.contains("no replica of shard 2") && refusal.contains("restore a backup"),
                "{refusal}"
            );
        }
    }

    #[test]
    fn result_shows_the_epoch_and_damaged_bodies() {
        let text = |damaged| {
            Recovered { node: 3, cluster_epoch: "1-5f3a".to_owned(), damaged }.to_string()
        };
        let summary = "recovered: node 3 is the only member of every shard, cluster epoch 1-5f3a";
        assert_eq!(text(0), summary);
        assert_eq!(text(2), format!("{summary}; 2 bodies are damaged and cannot be repaired"));
    }
}

//! Restores a backup into a blank node, which is one without data.
//!
//! All shards are first written to a staging directory and checked, as received snapshots are.
//! After a restart, staging resumes where it was. Then each shard is installed, and gets the
//! members of the new cluster. If this second, short step is interrupted, the next start undoes it,
//! and loads the installed shards again.
//!
//! The shards are assigned to the nodes from scratch. The nodes cannot talk to each other yet, so
//! each one computes the placement from the zones that the backup records for the node ids. They
//! all get the same result.
//!
//! All shards of a backup were exported at one instant, so the records that they send to each other
//! through their outboxes are neither lost nor duplicated. A shard that the backup has only from an
//! earlier instant continues as a recovered one. All stay suspended until an operator activates
//! them; see [`tercet_machine::RecoveryState`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use openraft::impls::{BasicNode, leader_id_adv::LeaderId};
use openraft::storage::RaftLogStorage as _;
use openraft::{LogId as RaftLogId, Membership};
use sha2::{Digest as _, Sha256};
use tercet_machine::placement::{Candidate, directory_voters};
use tercet_machine::{
    DenseKeyRange, Machine, RecoveryState, Resumption, RowSource, Rows, ShardId, Topology,
};

use crate::cluster::place_units;
use crate::cluster_id::ClusterId;
use crate::data_dir::{
    LOG, RESTORED, RESTORING, STAGING, create_marker, read_file, remove_dir_if_exists,
    remove_marker, replace_file, shard_dir, shards_in,
};
use crate::errors::StartError;
use crate::log::{LogEngine, SegmentLog, ShardLog};
use crate::node::RaftNode;
use crate::raft_types::{LogId, StoredMembership};
use crate::state::{
    Position, RocksBudget, RocksRows, RowEngine as _, SnapshotData, StagedSnapshot, StreamCheck,
    read_checkpoint_topology,
};
use crate::volume::Volume;

/// How often a restore saves and logs its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The files of a shard in the order of the export: a name, and the next bytes of that file.
pub type FilePieces = BoxStream<'static, io::Result<(String, Bytes)>>;

/// The parts of a state machine that a restore needs.
#[derive(Clone, Copy, Debug)]
pub struct RestoreHooks {
    is_checked_after_recovery: bool,
    dense_keys: Option<DenseKeyRange>,
}

impl RestoreHooks {
    /// The hooks of the state machine `M`.
    #[must_use]
    pub const fn of<M: Machine>() -> Self {
        Self { is_checked_after_recovery: M::IS_CHECKED_AFTER_RECOVERY, dense_keys: M::DENSE_KEYS }
    }
}

/// One shard of a backup.
pub struct ShardBackup {
    /// The shard.
    pub shard: ShardId,
    /// Whether this copy is older than those of the other shards.
    pub is_behind: bool,
    /// The size of its files.
    pub bytes: u64,
    /// The hooks of its state machine.
    pub machine: RestoreHooks,
    /// Begins to read its files. The argument is the number of pieces to skip, because they are
    /// loaded already.
    pub files: Box<dyn Fn(u64) -> FilePieces + Send + Sync>,
}

/// A shard whose files are written and checked.
struct StagedShard<'a> {
    backup: &'a ShardBackup,
    /// The directory with its database.
    database: PathBuf,
}

/// Where a shard is installed.
struct RestoreTarget<'a> {
    dir: PathBuf,
    members: BTreeMap<u64, String>,
    voters: BTreeSet<u64>,
    /// The new topology, if the shard is the directory.
    topology: Option<&'a Topology>,
    shard_count: u32,
    log: Arc<dyn LogEngine>,
    budget: RocksBudget,
}

impl RaftNode {
    /// The shards that have data on this node.
    ///
    /// # Errors
    /// Fails if the data directory cannot be listed.
    pub fn stored_shards(&self) -> io::Result<BTreeSet<ShardId>> {
        shards_in(&self.config.data_dir)
    }

    /// Whether this node has never opened a shard and was never restored. Returns false if the data
    /// directory cannot be read.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        matches!(self.config.data_dir.join(RESTORED).try_exists(), Ok(false))
            && self.stored_shards().is_ok_and(|shards| shards.is_empty())
    }

    /// The id of the backup that was restored, a space, and the time of that in milliseconds since
    /// the Unix epoch. `None` if this node was not restored.
    ///
    /// # Errors
    /// Fails if the file `RESTORED` is damaged or cannot be read.
    pub fn restoration(&self) -> io::Result<Option<String>> {
        read_file(&self.config.data_dir.join(RESTORED))
    }

    /// Installs this node's part of a backup, of which `shards` has the directory and all other
    /// shards. Each gets `replicas` replicas. `backup_id` is the same on all nodes. Call it
    /// before any shard is added. Blocks.
    ///
    /// If a file is damaged or cannot be read, the node stays blank.
    ///
    /// # Errors
    /// `Backup` if the backup lacks a shard, `Restore` if a shard cannot be loaded or installed,
    /// and `DataDir` if the data directory cannot be written. The node must not serve after an
    /// error.
    pub async fn restore(
        &self,
        backup_id: &str,
        shards: &[ShardBackup],
        replicas: usize,
    ) -> Result<(), StartError> {
        let dir = &self.config.data_dir;
        let staging_dir = dir.join(STAGING);
        let (topology, staged) = self.stage_own(backup_id, shards, replicas, &staging_dir).await?;

        create_marker(dir, RESTORING)?;
        let adopted = self.metadata.cluster_guard.adopt_first_id(self.restored_id(backup_id));
        adopted.map_err(|reason| StartError::DataDir(io::Error::other(reason)))?;

        for StagedShard { backup, database } in staged {
            let target = self.restore_target(backup.shard, &topology);
            install(target, backup, &SnapshotData::of_dir(database)?).await?;
            tracing::info!(shard = backup.shard.0, "restored");
        }

        remove_dir_if_exists(&staging_dir)?;
        replace_file(&dir.join(RESTORED), &format!("{backup_id} {}", self.clock().real_time_ms()))?;
        remove_marker(dir, RESTORING).map_err(StartError::DataDir)
    }

    fn restore_target<'a>(&self, shard: ShardId, topology: &'a Topology) -> RestoreTarget<'a> {
        let mut members = self.config.members.clone();
        let (voters, new_topology) = match topology.unit_of(shard) {
            Some((_, unit)) => {
                members.retain(|node, _| unit.first_members.contains(node));
                (unit.first_members.clone(), None)
            }
            // The directory has all nodes as its members.
            None => (directory_voters(&self.candidates(topology)), Some(topology)),
        };

        RestoreTarget {
            dir: shard_dir(&self.config.data_dir, shard),
            members,
            voters: voters.into_iter().collect(),
            shard_count: topology.shard_count(),
            topology: new_topology,
            log: Arc::clone(&self.log),
            budget: self.budget.clone(),
        }
    }

    /// The id of the restored cluster. All its nodes must find the same without asking each other.
    fn restored_id(&self, backup_id: &str) -> ClusterId {
        let mut hash = Sha256::new_with_prefix(backup_id);
        for address in self.config.members.values() {
            hash.update(address);
        }

        let bytes = hash.finalize().first_chunk().copied().unwrap_or_default();
        ClusterId::first(u64::from_be_bytes(bytes))
    }

    /// Loads the directory into the staging folder, assigns the shards that it lists to the nodes,
    /// and then loads the shards of this node.
    async fn stage_own<'a>(
        &self,
        backup_id: &str,
        shards: &'a [ShardBackup],
        replicas: usize,
        staging_dir: &Path,
    ) -> Result<(Topology, Vec<StagedShard<'a>>), StartError> {
        let directory = find_shard(shards, ShardId::DIRECTORY)?;
        let database = stage(directory, backup_id, staging_dir, self.budget.clone()).await?;

        let mut topology = read_checkpoint_topology(&database)
            .map_err(|error| StartError::restore(ShardId::DIRECTORY, &error))?;
        topology.zones.retain(|node, _| self.config.members.contains_key(node));
        let count = u32::try_from(topology.units.len()).unwrap_or(u32::MAX);
        topology.units = place_units(&mut self.candidates(&topology), count, replicas);
        if let Some(shard) = shards.iter().find(|it| it.shard.0 > topology.shard_count()) {
            return Err(StartError::Backup(format!(
                "the backup's copy of the directory is older than shard {}; restore another backup",
                shard.shard.0
            )));
        }

        let mut staged = vec![StagedShard { backup: directory, database }];
        for id in (1..=topology.shard_count()).map(ShardId) {
            let backup = find_shard(shards, id)?;
            let unit = topology.unit_of(id);
            if unit.is_some_and(|(_, unit)| unit.first_members.contains(&self.config.node)) {
                let database = stage(backup, backup_id, staging_dir, self.budget.clone()).await?;
                staged.push(StagedShard { backup, database });
            }
        }
        Ok((topology, staged))
    }

    /// The nodes of the configuration, with their zones in `topology`.
    fn candidates(&self, topology: &Topology) -> Vec<Candidate<u64>> {
        let candidates = self.config.members.keys().map(|node| {
            let zone = topology.zones.get(node).cloned().unwrap_or_default();
            Candidate::empty(*node, zone)
        });
        candidates.collect()
    }
}

fn find_shard(shards: &[ShardBackup], id: ShardId) -> Result<&ShardBackup, StartError> {
    let shard = shards.iter().find(|shard| shard.shard == id);
    shard.ok_or_else(|| StartError::Backup(format!("the backup lacks shard {}", id.0)))
}

/// Why a shard was not staged.
#[derive(Debug, thiserror::Error)]
enum StagingError {
    /// The backup cannot be read. What was loaded before is good.
    #[error(transparent)]
    Source(io::Error),
    /// What was loaded cannot be trusted.
    #[error(transparent)]
    Database(#[from] io::Error),
}

/// Writes the database of a shard into a directory in `staging_dir`, and returns that.
async fn stage(
    shard: &ShardBackup,
    backup_id: &str,
    staging_dir: &Path,
    budget: RocksBudget,
) -> Result<PathBuf, StartError> {
    let dir = staging_dir.join(shard.shard.0.to_string());
    let staged = StagedSnapshot::open(dir.clone(), backup_id, budget, shard.machine.dense_keys)?;

    let loaded = load(shard, staged).await;
    if let Err(StagingError::Database(_)) = loaded {
        StagedSnapshot::delete(&dir)?;
    }
    loaded.map_err(|error| StartError::restore(shard.shard, &error))
}

async fn load(shard: &ShardBackup, mut staged: StagedSnapshot) -> Result<PathBuf, StagingError> {
    let mut pieces = (shard.files)(staged.pieces());
    let mut next_report_at = Instant::now();
    loop {
        if Instant::now() >= next_report_at {
            staged.save()?;
            tracing::info!(
                shard = shard.shard.0,
                loaded_bytes = staged.bytes(),
                total_bytes = shard.bytes,
                "loading the backup"
            );
            next_report_at = Instant::now() + PROGRESS_INTERVAL;
        }

        match pieces.next().await {
            Some(Ok((name, bytes))) => staged.append(&name, &bytes)?,
            Some(Err(error)) => {
                staged.save()?;
                return Err(StagingError::Source(error));
            }
            None => return Ok(staged.finish()?),
        }
    }
}

/// Verifies the files of one shard of a backup against the checksums that were made when the node
/// wrote them. `scratch` is an empty directory for a few small files.
///
/// # Errors
/// `InvalidData` if the backup is damaged. Errors of `pieces` and of `scratch` are passed on.
pub async fn verify_backup_files(mut pieces: FilePieces, scratch: PathBuf) -> io::Result<()> {
    let mut check = StreamCheck::new(scratch);
    while let Some((name, bytes)) = pieces.next().await.transpose()? {
        check.append(&name, &bytes)?;
    }
    check.finish()
}

/// The rows and bodies of one shard of a backup, without a node. They are kept in the empty
/// directory `scratch`, which the caller deletes afterwards. Blocks.
///
/// # Errors
/// `Restore` if the backup is damaged or cannot be read, and `DataDir` if `scratch` cannot be
/// written.
pub async fn open_backup_rows(
    shard: &ShardBackup,
    scratch: &Path,
) -> Result<Box<dyn RowSource + Send + Sync>, StartError> {
    let budget = RocksBudget::default();
    let snapshot =
        SnapshotData::of_dir(stage(shard, "", &scratch.join(STAGING), budget.clone()).await?)?;

    let log = SegmentLog::open_on(Volume::of(scratch), &scratch.join(LOG), Arc::default());
    let log = ShardLog::open(shard.shard, Arc::new(log.map_err(StartError::log)?))?;
    let dir = shard_dir(scratch, shard.shard);
    let rows = RocksRows::open(&dir, budget, log, shard.machine.dense_keys)?;
    rows.install(&snapshot).map_err(io::Error::other)?;
    Ok(Box::new(rows))
}

/// Installs the staged `snapshot` of one shard, and sets the new members.
async fn install(
    target: RestoreTarget<'_>,
    shard: &ShardBackup,
    snapshot: &SnapshotData,
) -> Result<(), StartError> {
    let id = shard.shard;
    let mut log = ShardLog::open(id, target.log).map_err(failure_of(id))?;
    let rows = RocksRows::open(&target.dir, target.budget, log.clone(), shard.machine.dense_keys)
        .map_err(failure_of(id))?;

    let position = rows.position().map_err(failure_of(id))?;
    if log.state().last.is_some() || log.state().vote.is_some() || position.applied.is_some() {
        return Err(StartError::restore(id, &"the node already has data of this shard"));
    }

    rows.install(snapshot).map_err(failure_of(id))?;
    let index = rows.position().map_err(failure_of(id))?.applied.map_or(0, |id| id.index);
    // The Raft terms of the new cluster start at 0.
    let last_applied: LogId = RaftLogId::new(LeaderId { term: 0, node_id: 0 }, index);

    let mut changes = Rows::default();
    let mut recovery = RecoveryState::load(&rows).map_err(failure_of(id))?;
    let resumption = Resumption {
        is_restore: true,
        is_behind: shard.is_behind,
        shard_count: target.shard_count,
        ..Resumption::default()
    };
    recovery.begin(resumption, shard.machine.is_checked_after_recovery);
    recovery.put(&mut changes);
    if let Some(topology) = target.topology {
        topology.put(&mut changes);
    }

    // The members that are not voters are learners.
    let nodes: BTreeMap<u64, BasicNode> =
        target.members.into_iter().map(|(node, addr)| (node, BasicNode { addr })).collect();
    let membership = Membership::new(vec![target.voters], nodes).map_err(failure_of(id))?;
    let position = Position {
        applied: Some(last_applied),
        membership: StoredMembership::new(Some(last_applied), membership),
    };
    rows.commit(Some(changes), &[], &position).map_err(failure_of(id))?;

    // The row store has no write-ahead log, so a checkpoint must precede the purge.
    rows.checkpoint().map_err(failure_of(id))?;
    log.purge(last_applied).await?;
    Ok(())
}

/// Converts any error into the failure to restore `shard`.
fn failure_of<E: std::fmt::Display>(shard: ShardId) -> impl Fn(E) -> StartError {
    move |error| StartError::restore(shard, &error)
}

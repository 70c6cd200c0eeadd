//! Restores a backup into a blank node, which is one without data.
//!
//! All shards are first written to a staging directory and checked, as received snapshots are.
//! Then each shard is installed, its
//! hash is compared with the backup's, and it gets the members of the new cluster. A node does not
//! start if this second step was interrupted or failed.
//!
//! All shards of a backup were exported at one instant, so the records that they send to each other
//! through their outboxes are neither lost nor duplicated. The id sequences of each state machine
//! are advanced, because clients may still hold ids that were issued after the backup.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::impls::{BasicNode, leader_id_adv::LeaderId};
use openraft::storage::RaftLogStorage as _;
use openraft::{LogId as RaftLogId, Membership};
use tercet_machine::{DenseKeyRange, LoadError, Machine, RowSource, Rows, ShardId};

use crate::data_dir::{RESTORING, create_marker, remove_marker, shard_dir, shards_in};
use crate::errors::StartError;
use crate::log::{LogEngine, ShardLog};
use crate::node::RaftNode;
use crate::raft_types::{LogId, StoredMembership};
use crate::shard::hash_rows;
use crate::state::{
    Position, RocksBudget, RocksRows, RowEngine as _, SnapshotData, snapshot_writer, visit_all,
};

/// The name of the marker file that exists after a successful restore.
const RESTORED: &str = "RESTORED";
const STAGING_DIR: &str = "restoring";

/// Appends bytes to the file with this name.
pub type AppendToFile<'a> = &'a mut dyn FnMut(&str, &[u8]) -> io::Result<()>;

/// Passes on the files of a shard in the order of the export, and checks them.
pub type PutFiles = Box<dyn Fn(AppendToFile<'_>) -> io::Result<()> + Send + Sync>;

/// The parts of a state machine that a restore needs.
#[derive(Clone, Copy, Debug)]
pub struct RestoreHooks {
    fence_old_ids: fn(&dyn RowSource, &mut Rows) -> Result<(), LoadError>,
    dense_keys: Option<DenseKeyRange>,
}

impl RestoreHooks {
    /// The hooks of the state machine `M`.
    #[must_use]
    pub const fn of<M: Machine>() -> Self {
        Self { fence_old_ids: M::fence_old_ids, dense_keys: M::DENSE_KEYS }
    }
}

/// One shard of a backup.
pub struct ShardBackup {
    /// The shard.
    pub shard: ShardId,
    /// The nodes on which the shard is restored, or `None` for all nodes.
    pub initial_members: Option<BTreeSet<u64>>,
    /// The hash of its rows.
    pub hash: Vec<u8>,
    /// The hooks of its state machine.
    pub machine: RestoreHooks,
    /// Writes its files.
    pub put: PutFiles,
}

impl ShardBackup {
    fn is_restored_on(&self, node: u64) -> bool {
        self.initial_members.as_ref().is_none_or(|initial_members| initial_members.contains(&node))
    }
}

/// Where a shard is installed.
struct RestoreTarget<'a> {
    dir: PathBuf,
    members: &'a BTreeMap<u64, String>,
    log: Arc<dyn LogEngine>,
    budget: RocksBudget,
}

impl RaftNode {
    /// The shards that have data on this node.
    pub fn stored_shards(&self) -> io::Result<BTreeSet<ShardId>> {
        shards_in(&self.config.data_dir)
    }

    /// Whether this node has never opened a shard and was never restored.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        !self.config.data_dir.join(RESTORED).exists()
            && self.stored_shards().is_ok_and(|shards| shards.is_empty())
    }

    /// Installs the shards of a backup. Call it before any shard is added. Blocks.
    ///
    /// If a file is damaged, the node stays blank. If the rows of a shard have the wrong hash, the
    /// node does not start again until its data directory is emptied.
    pub async fn restore(&self, shards: &[ShardBackup]) -> Result<(), StartError> {
        let dir = &self.config.data_dir;
        let staging_dir = dir.join(STAGING_DIR);
        let shards: Vec<&ShardBackup> =
            shards.iter().filter(|shard| shard.is_restored_on(self.config.node)).collect();
        remove_dir_if_exists(&staging_dir)?;
        let mut staged = Vec::new();
        for shard in &shards {
            match stage(shard, &staging_dir, self.budget.clone()) {
                Ok(snapshot) => staged.push(snapshot),
                Err(error) => {
                    remove_dir_if_exists(&staging_dir)?;
                    let reason = error.to_string();
                    return Err(StartError::Restore { shard: shard.shard, reason });
                }
            }
        }
        create_marker(dir, RESTORING)?;
        let adopted = self.metadata.epoch_guard.adopt_initial_epoch();
        adopted.map_err(|reason| StartError::DataDir(io::Error::other(reason)))?;
        for (shard, snapshot) in shards.iter().zip(&staged) {
            let mut members = self.config.members.clone();
            members.retain(|node, _| shard.is_restored_on(*node));
            let (log, budget) = (Arc::clone(&self.log), self.budget.clone());
            let dir = shard_dir(dir, shard.shard);
            install(RestoreTarget { dir, members: &members, log, budget }, shard, snapshot).await?;
            tracing::info!(shard = shard.shard.0, "restored");
        }
        remove_dir_if_exists(&staging_dir)?;
        create_marker(dir, RESTORED)?;
        remove_marker(dir, RESTORING).map_err(StartError::DataDir)
    }
}

/// Writes the database of a shard into a new directory in `staging_dir`.
fn stage(shard: &ShardBackup, staging_dir: &Path, budget: RocksBudget) -> io::Result<SnapshotData> {
    let dir = staging_dir.join(shard.shard.0.to_string());
    let mut writer = snapshot_writer(dir, budget, shard.machine.dense_keys)?;
    (shard.put)(&mut |name, bytes| writer.append(name, bytes))?;
    writer.finish()
}

fn remove_dir_if_exists(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Installs the staged `snapshot` of one shard, checks its hash, and sets the new members.
async fn install(
    target: RestoreTarget<'_>,
    shard: &ShardBackup,
    snapshot: &SnapshotData,
) -> Result<(), StartError> {
    let id = shard.shard;
    let failed = |reason: &dyn std::fmt::Display| StartError::Restore {
        shard: id,
        reason: reason.to_string(),
    };
    let mut log = ShardLog::open(id, target.log).map_err(|error| failed(&error))?;
    let rows = RocksRows::open(&target.dir, target.budget, log.clone(), shard.machine.dense_keys)
        .map_err(|error| failed(&error))?;
    let position = rows.position().map_err(|error| failed(&error))?;
    if log.state().last.is_some() || log.state().vote.is_some() || position.applied.is_some() {
        return Err(failed(&"the node already has data of this shard"));
    }
    rows.install(snapshot).map_err(|error| failed(&error))?;
    if hash_rows(|visit| visit_all(&rows, visit)).map_err(|error| failed(&error))? != shard.hash {
        return Err(failed(&"the hash of its rows differs from the backup's"));
    }
    let index = rows.position().map_err(|error| failed(&error))?.applied.map_or(0, |id| id.index);
    let last_applied: LogId = RaftLogId::new(LeaderId { term: 0, node_id: 0 }, index);
    let mut changes = Rows::default();
    (shard.machine.fence_old_ids)(&rows, &mut changes).map_err(|error| failed(&error))?;
    let position = Position {
        applied: Some(last_applied),
        membership: membership_of(target.members, last_applied, &failed)?,
    };
    rows.commit(Some(changes), &[], &position).map_err(|error| failed(&error))?;
    // The row store has no write-ahead log, so a checkpoint must precede the purge.
    rows.checkpoint().map_err(|error| failed(&error))?;
    log.purge(last_applied).await?;
    Ok(())
}

/// A membership in which all `members` are voters.
fn membership_of(
    members: &BTreeMap<u64, String>,
    log_id: LogId,
    failed: &dyn Fn(&dyn std::fmt::Display) -> StartError,
) -> Result<StoredMembership, StartError> {
    let nodes: BTreeMap<u64, BasicNode> = members
        .iter()
        .map(|(node, address)| (*node, BasicNode { addr: address.clone() }))
        .collect();
    let voters: BTreeSet<u64> = members.keys().copied().collect();
    let membership = Membership::new(vec![voters], nodes).map_err(|error| failed(&error))?;
    Ok(StoredMembership::new(Some(log_id), membership))
}

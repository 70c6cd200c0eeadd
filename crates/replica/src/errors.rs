//! The errors of starting a node, and of restoring or recovering its data directory.

use std::path::PathBuf;

use tercet_machine::{FORMAT_VERSION, LoadError, ShardId};

use crate::state::{is_locked, shows_damage};

/// Why a node or one of its shards does not start. During the start of the process each of these
/// errors needs an operator. A running node keeps retrying a replica that does not open.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be read or written.
    #[error("data directory: {0}")]
    DataDir(#[from] std::io::Error),
    /// Another process uses the data directory, or still has the rows of a shard open.
    #[error("the data directory is in use by another process")]
    InUse,
    /// The data directory belongs to another node.
    #[error("the data directory belongs to node {found}, but this is node {expected}")]
    WrongNode {
        /// The node id in the data directory.
        found: u64,
        /// This node.
        expected: u64,
    },
    /// The identity file of the data directory cannot be parsed.
    #[error("the IDENTITY file of the data directory is not valid: {0:?}")]
    WrongFormat(String),
    /// The data directory was written by a build with another [`FORMAT_VERSION`].
    #[error(
        "the data directory {} has format version {found}, but this build reads only version \
         {FORMAT_VERSION}: use the build that wrote it, or start a new cluster with empty data \
         directories",
        .data_dir.display()
    )]
    OtherFormatVersion {
        /// The data directory.
        data_dir: PathBuf,
        /// Its version.
        found: u8,
    },
    /// The data directory, or a shard in it, was written by a newer release. A feature level is the
    /// version of the formats that a release can read.
    #[error(
        "the data directory has feature level {found}, but this release supports only up to \
         {supported}: start the newer release again, or replace this node"
    )]
    NewerFeatureLevel {
        /// The level of the data.
        found: u32,
        /// The highest level of this build.
        supported: u32,
    },
    /// The log of all shards has lost synced data.
    #[error("the log is damaged, and this node must be replaced: {0}")]
    LogDamaged(String),
    /// The log or the rows of a shard are damaged.
    #[error("shard {} is damaged on this node and must be replaced: {reason}", .shard.0)]
    Damaged {
        /// The shard.
        shard: ShardId,
        /// The damage.
        reason: String,
    },
    /// The log ends before an entry that this node has acknowledged.
    #[error(
        "shard {shard} has lost entries on this node (its log ends at {last}, but it acknowledged \
         {acknowledged}): it must not vote with this node id again; remove the node, and add it \
         with a new id",
        shard = .shard.0
    )]
    LostEntries {
        /// The shard.
        shard: ShardId,
        /// The last index in this node's log.
        last: u64,
        /// The index that was acknowledged.
        acknowledged: u64,
    },
    /// This is not the data directory that the node ran with before: a peer remembers another store
    /// id (the random id of a data directory) or a higher start counter for this node.
    #[error(
        "the data directory was replaced: it is {found} the one that node {by} remembers, so \
         acknowledged data may be missing; put the original back, or use `tercet node replace` \
         with a blank node and a new id"
    )]
    DataDirReplaced {
        /// The id of the peer that detected the replacement.
        by: u64,
        /// How this directory differs, for the message: "an older copy of" or "different from".
        found: &'static str,
    },
    /// An operator has declared this node lost, to recover shards without it.
    #[error(
        "this node was given up as lost, as node {by} reports, and shards were recovered without \
         it; keep the data directory if lost writes must be looked up, and add a blank node with a \
         new id"
    )]
    GivenUp {
        /// The id of the peer that has said so.
        by: u64,
    },
    /// The backup is incomplete, or does not fit this cluster.
    #[error("nothing was restored: {0}")]
    Backup(String),
    /// A restore was interrupted, and the node was then started without it.
    #[error(
        "this node has not finished restoring a backup; start it with --restore again, or empty its \
         data directory to do without the backup"
    )]
    RestoreIncomplete,
    /// A shard of a backup cannot be installed.
    #[error("shard {shard} cannot be restored: {reason}", shard = .shard.0)]
    Restore {
        /// The shard.
        shard: ShardId,
        /// The cause.
        reason: String,
    },
    /// Raft refused to start.
    #[error("raft: {0}")]
    Raft(String),
}

impl StartError {
    /// The error for a log that does not open.
    pub(crate) fn log(error: std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::InvalidData {
            Self::LogDamaged(error.to_string())
        } else {
            error.into()
        }
    }

    /// The error for rows from which the state machine cannot be loaded.
    pub(crate) fn load(shard: ShardId, error: &LoadError) -> Self {
        match error {
            LoadError::Newer { found, supported } => {
                Self::NewerFeatureLevel { found: found.0, supported: supported.0 }
            }
            LoadError::Store(failure) => Self::open(shard, failure),
            LoadError::Row { .. } => Self::damaged(shard, error),
        }
    }

    /// The error for a shard whose log or rows do not open. Only damage calls for a replacement.
    pub(crate) fn open(shard: ShardId, error: &dyn std::fmt::Display) -> Self {
        if is_locked(error) {
            Self::InUse
        } else if shows_damage(error) {
            Self::damaged(shard, error)
        } else {
            let text = format!("the files of shard {} cannot be opened: {error}", shard.0);
            Self::DataDir(std::io::Error::other(text))
        }
    }

    /// The error for a shard of a backup that cannot be installed.
    pub(crate) fn restore(shard: ShardId, error: &dyn std::fmt::Display) -> Self {
        Self::Restore { shard, reason: error.to_string() }
    }

    pub(crate) fn damaged(shard: ShardId, error: &dyn std::fmt::Display) -> Self {
        Self::Damaged { shard, reason: error.to_string() }
    }
}

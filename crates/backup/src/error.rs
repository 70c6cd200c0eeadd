//! Why a backup cannot be written or read, and why its name is invalid.

use tercet_admin::{FORMAT_VERSION, NodeKind};

use crate::bucket::BucketSettingError;

/// Why a backup cannot be written or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The bucket or the directory has failed.
    #[error("{target}: {reason}")]
    Target {
        /// The target.
        target: String,
        /// The cause.
        reason: String,
    },
    /// An object is missing, or is not what was written.
    #[error("{object}: damaged: {reason}")]
    Damaged {
        /// The object, with its target.
        object: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The backup was written by a build with another [`FORMAT_VERSION`].
    #[error(
        "the backup {name} has format version {found}, but this build reads only version \
         {FORMAT_VERSION}: use the build that wrote it"
    )]
    OtherFormatVersion {
        /// The backup.
        name: String,
        /// Its version.
        found: u8,
    },
    /// None of the given keys is that of the backup.
    #[error(
        "the backup is encrypted under the key with the fingerprint {0}; name the file of that key \
         with --backup-key. Unless the nodes had that flag, it is the cluster key of that time"
    )]
    WrongKey(String),
    /// The newest backup of the target is that of another cluster.
    #[error(
        "{0} holds the backups of another cluster; choose another target, or if that cluster is \
         gone and this one replaces it, run: tercet backup create {0} --take-over"
    )]
    OtherCluster(String),
    /// As [`Self::OtherCluster`], but this cluster is suspended ("held" for users), so it may be a
    /// rehearsal.
    #[error(
        "{0} holds the backups of another cluster, and this one is held. In a rehearsal, leave that \
         target alone; if this cluster replaces that one, release it first: tercet cluster release"
    )]
    Suspended(String),
    /// The newest backup in the target cannot be read, so it may belong to another cluster.
    #[error("{reason}; to go on after it, run: tercet backup create {target} --take-over")]
    UnknownOwner {
        /// The target.
        target: String,
        /// Why that backup cannot be read.
        reason: String,
    },
    /// Another backup got the number of this one.
    #[error("another backup was written to {0} at the same time; try again")]
    Overtaken(String),
    /// The backup contains only shards of the other server.
    #[error("the backup contains no shard of the {0} server")]
    NoShards(NodeKind),
    /// A node or a shard does not answer as it should. Another attempt may succeed.
    #[error("{0}")]
    Cluster(String),
    /// A node has failed while a shard was copied from it, or has found its replica damaged.
    #[error("{0}")]
    Source(String),
    /// A name, a key or a permission is wrong.
    #[error("{0}")]
    Invalid(String),
}

/// Why a text is not usable as the name of a target, or of a backup.
#[derive(Debug, thiserror::Error)]
pub enum NameError {
    /// It is neither a bucket nor a directory.
    #[error("expected s3://BUCKET/PREFIX, or a directory")]
    Malformed,
    /// The prefix within the bucket is invalid.
    #[error(transparent)]
    Prefix(#[from] object_store::path::Error),
    /// A server was given a relative path, which would be on the node's own disk.
    #[error("expected s3://BUCKET/PREFIX, or the absolute path of a directory")]
    RelativePath,
    /// It is a bucket, and the `AWS_` variables are invalid.
    #[error(transparent)]
    Settings(#[from] BucketSettingError),
    /// A server was given the latest backup of this target, which changes while the old cluster
    /// still writes.
    #[error(
        "all nodes must load the same backup, so name it by its number; to find that, run: \
         tercet backup list {0}"
    )]
    Latest(String),
}

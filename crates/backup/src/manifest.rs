//! The table of contents of a backup.
//!
//! ```text
//!  manifest:  the header as one line of JSON | its shards as JSON, sealed with that line as context
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tercet_admin::{FORMAT_VERSION, NodeKind};

use crate::error::BackupError;
use crate::key::{BackupKey, BackupKeys};

/// The unencrypted part of a manifest. Anybody who can read the target can read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The [`FORMAT_VERSION`] of its files.
    pub format: u8,
    /// The fingerprint of its key.
    pub key: String,
    /// Its number in the target, from 1.
    pub number: u64,
    /// The time of the backup, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The id of the cluster, in hex.
    pub cluster: String,
    /// The shards that could not be copied at that time, such as "queue shard 2".
    pub lacks: Vec<String>,
    /// The number of shards that contain queues. The directory does not count.
    pub queue_shards: usize,
    /// The number of shards of the payment server, including its directory.
    pub app_shards: usize,
    /// The feature level that a queue node needs to restore it. 0 without that server.
    pub queue_level: u32,
    /// The same for the payment server.
    pub app_level: u32,
    /// The total size of its files, in bytes.
    pub bytes: u64,
    /// How many of those bytes this backup has stored itself, instead of reusing earlier chunks.
    pub new_bytes: u64,
}

/// The part of a header that is read first, because the rest depends on it.
#[derive(Deserialize)]
struct Format {
    format: u8,
}

/// A shard in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupShard {
    /// Its server.
    pub kind: NodeKind,
    /// Its number.
    pub shard: u32,
    /// The feature level of its server just before it was copied.
    pub feature_level: u32,
    /// When it was copied, in milliseconds since the Unix epoch. That is before the time of the
    /// backup if the shard is behind.
    pub time_ms: u64,
    /// Whether the backup lacks the shard, and this is the copy of an earlier one.
    pub is_behind: bool,
    /// The node from which it was copied. The next backup prefers it, because its files differ
    /// least.
    pub node: u64,
    /// For a directory, the highest shard of its server at the time of this copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub highest_shard: Option<u32>,
    /// The files of its database.
    pub files: Vec<BackupFile>,
}

impl BackupShard {
    /// The chunks of all its files.
    pub fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.files.iter().flat_map(|file| &file.chunks)
    }
}

/// The name of a shard for operators.
pub(crate) fn shard_name(kind: NodeKind, shard: u32) -> String {
    format!("{kind} shard {shard}")
}

/// A file in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFile {
    /// Its name.
    pub name: String,
    /// Its parts, in order.
    pub chunks: Vec<Chunk>,
}

/// A part of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Chunk {
    /// The number of the backup that has stored it.
    pub backup: u64,
    /// The fingerprint of its key.
    pub key: String,
    /// The id that its node gave it, in hex. Chunks with equal ids have equal bytes.
    pub id: String,
    /// Its length.
    pub bytes: u64,
}

impl Chunk {
    /// The name of its object within the target.
    #[must_use]
    pub fn path(&self) -> String {
        format!("chunks/{:012}/{}-{}", self.backup, self.key, self.id)
    }
}

/// The name of a manifest within the target.
pub(crate) fn manifest_path(number: u64) -> String {
    format!("backups/{number:012}")
}

pub(crate) fn encode(header: &Header, shards: &[BackupShard], key: &BackupKey) -> Vec<u8> {
    let line = serde_json::to_vec(header).expect("a header has only texts and numbers");
    let body = serde_json::to_vec(shards).expect("a shard has only texts and numbers");
    let sealed = key.seal(&line, &[body.into()]);
    [&line[..], b"\n", &sealed].concat()
}

/// Reads the header from the beginning of a manifest. `name` is that of the backup, for errors.
pub(crate) fn decode_header(name: &str, bytes: &[u8]) -> Result<Header, BackupError> {
    let line = first_line(bytes);
    let Format { format } = serde_json::from_slice(line).map_err(|error| damaged(name, &error))?;
    if format != FORMAT_VERSION {
        return Err(BackupError::OtherFormatVersion { name: name.to_owned(), found: format });
    }
    serde_json::from_slice(line).map_err(|error| damaged(name, &error))
}

/// Reads a whole manifest, and verifies it.
pub(crate) fn decode(
    name: &str,
    bytes: &Bytes,
    keys: &BackupKeys,
) -> Result<(Header, Vec<BackupShard>), BackupError> {
    let header = decode_header(name, bytes)?;

    let line = first_line(bytes);
    let sealed = bytes.slice(bytes.len().min(line.len() + 1)..);
    let body = keys.find(&header.key)?.open(line, sealed);
    let body = body.ok_or_else(|| damaged(name, &"the manifest is not what was written"))?;

    let shards = serde_json::from_slice(&body).map_err(|error| damaged(name, &error))?;
    Ok((header, shards))
}

fn first_line(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == b'\n').next().unwrap_or_default()
}

fn damaged(name: &str, reason: &dyn std::fmt::Display) -> BackupError {
    BackupError::Damaged { object: name.to_owned(), reason: reason.to_string() }
}

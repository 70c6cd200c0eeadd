//! Reads a backup.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::str::FromStr;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tercet_admin::NodeKind;
use tercet_proto::queue::v1::{Message, Override, QueueAttributes};

use crate::error::{BackupError, NameError};
use crate::key::BackupKeys;
use crate::limits::CONCURRENT_CHUNKS;
use crate::manifest::{BackupShard, Chunk, Header, decode, manifest_path, shard_name};
use crate::target::{Location, Target};

/// Names a backup: `TARGET@NUMBER`, `TARGET@latest`, or a target that has only one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupName {
    /// Its target.
    pub location: Location,
    choice: Choice,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choice {
    Only,
    Latest,
    Number(u64),
}

impl BackupName {
    /// Parses a name that means the same backup to every node. Errors: `Latest`, and those of a
    /// [`Location`].
    pub fn parse_fixed(text: &str) -> Result<Self, NameError> {
        let name: Self = text.parse()?;
        if name.choice == Choice::Latest {
            return Err(NameError::Latest(name.location.to_string()));
        }
        Ok(name)
    }

    /// Selects the latest backup of the target, unless this name already has a number.
    #[must_use]
    pub fn or_latest(mut self) -> Self {
        if self.choice == Choice::Only {
            self.choice = Choice::Latest;
        }
        self
    }

    /// Selects the backup whose number is in `id`, unless this name already has a number. See
    /// [`Backup::id`].
    #[must_use]
    pub fn or_number_of(mut self, id: &str) -> Self {
        let number = id.split('-').nth(1).and_then(|number| number.parse().ok());
        if let (Choice::Only | Choice::Latest, Some(number)) = (self.choice, number) {
            self.choice = Choice::Number(number);
        }
        self
    }

    /// Whether this may name the backup with this id, as far as that is known without its target.
    pub(crate) fn may_name(&self, id: &str) -> bool {
        let unnumbered = Self { location: self.location.clone(), choice: Choice::Only };
        self.clone().or_number_of(id) == unnumbered.or_number_of(id)
    }

    /// What to add to an error about the target, which may have a mistyped choice in its name.
    fn hint(&self) -> &'static str {
        if self.choice == Choice::Only && self.location.to_string().contains('@') {
            "; after the @, write the number of a backup, or latest"
        } else {
            ""
        }
    }
}

impl FromStr for BackupName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let (target, choice) = split_choice(text).unwrap_or((text, Choice::Only));
        Ok(Self { location: target.parse()?, choice })
    }
}

/// Splits a name into its target and what follows the last `@`, if that is a number or `latest`.
fn split_choice(text: &str) -> Option<(&str, Choice)> {
    match text.rsplit_once('@')? {
        (target, "latest") => Some((target, Choice::Latest)),
        (target, number) => Some((target, Choice::Number(number.parse().ok()?))),
    }
}

/// The files of a shard. Each item is a name, and the next bytes of that file. Errors:
/// `InvalidData` for damage.
pub type FilePieces = BoxStream<'static, io::Result<(String, Bytes)>>;

/// A backup whose manifest is verified.
#[derive(Clone, Debug)]
pub struct Backup {
    target: Target,
    keys: BackupKeys,
    /// The header of its manifest.
    pub header: Header,
    /// The shards of both servers.
    pub shards: Vec<BackupShard>,
}

impl Backup {
    /// Opens a backup, and verifies its manifest.
    ///
    /// Errors: `Invalid` if the name selects none; `Target`, `Damaged`, `OtherFormatVersion`,
    /// `WrongKey`.
    pub async fn open(name: &BackupName, keys: &BackupKeys) -> Result<Self, BackupError> {
        let hint = name.hint();
        let target = Target::open(&name.location)
            .map_err(|error| BackupError::Invalid(format!("{error}{hint}")))?;

        let numbers = target.numbers().await?;
        let (Some(oldest), Some(newest)) = (numbers.first(), numbers.last()) else {
            return Err(BackupError::Invalid(format!("{target} holds no backup{hint}")));
        };

        let number = match name.choice {
            Choice::Latest => *newest,
            Choice::Only if oldest == newest => *newest,
            Choice::Number(number) if numbers.contains(&number) => number,
            Choice::Only | Choice::Number(_) => {
                return Err(BackupError::Invalid(format!(
                    "{target} holds the backups {oldest} to {newest}; name one of them as \
                     {target}@NUMBER, or as {target}@latest"
                )));
            }
        };
        Self::read(&target, number, keys).await
    }

    pub(crate) async fn read(
        target: &Target,
        number: u64,
        keys: &BackupKeys,
    ) -> Result<Self, BackupError> {
        let path = manifest_path(number);
        let (header, shards) = decode(&target.name_of(number), &target.get(&path).await?, keys)?;
        if header.number != number {
            return Err(target.damaged(&path, "it is the manifest of another backup"));
        }
        Ok(Self { target: target.clone(), keys: keys.clone(), header, shards })
    }

    /// An id that distinguishes it from all other backups, also from those of other targets.
    #[must_use]
    pub fn id(&self) -> String {
        let Header { cluster, number, time_ms, .. } = &self.header;
        format!("{cluster}-{number}-{time_ms}")
    }

    /// One of its shards.
    #[must_use]
    pub fn shard(&self, kind: NodeKind, shard: u32) -> Option<&BackupShard> {
        self.shards.iter().find(|entry| entry.kind == kind && entry.shard == shard)
    }

    /// The shards of one kind of server. Fails with `NoShards` if the backup has none.
    pub fn shards_of(&self, kind: NodeKind) -> Result<Vec<&BackupShard>, BackupError> {
        let shards: Vec<_> = self.shards.iter().filter(|shard| shard.kind == kind).collect();
        if shards.is_empty() { Err(BackupError::NoShards(kind)) } else { Ok(shards) }
    }

    /// The shards of which the backup has no usable copy, not even from an earlier backup. If there
    /// are any, no cluster can be restored from it.
    #[must_use]
    pub fn missing_shards(&self) -> Vec<String> {
        missing_shards(&self.header, &self.shards)
    }

    /// Reads a chunk, and verifies it.
    #[cfg(test)]
    pub(crate) async fn read_chunk(&self, chunk: &Chunk) -> Result<Bytes, BackupError> {
        read_chunk(&self.target, &self.keys, chunk).await
    }

    /// A function that begins to read the files of a shard. Its argument is the number of pieces to
    /// skip.
    pub fn files(&self, shard: &BackupShard) -> impl Fn(u64) -> FilePieces + Send + Sync + use<> {
        let target = self.target.clone();
        let keys = self.keys.clone();
        let mut pieces = Vec::new();
        for file in &shard.files {
            pieces.extend(file.chunks.iter().map(|chunk| (file.name.clone(), chunk.clone())));
        }

        move |skipped| {
            let target = target.clone();
            let keys = keys.clone();
            let reads = futures::stream::iter(pieces.clone())
                .skip(usize::try_from(skipped).unwrap_or(usize::MAX))
                .map(move |(name, chunk)| read_piece(target.clone(), keys.clone(), name, chunk));
            reads.buffered(CONCURRENT_CHUNKS).boxed()
        }
    }
}

impl fmt::Display for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.target.name_of(self.header.number))
    }
}

pub(crate) fn missing_shards(header: &Header, shards: &[BackupShard]) -> Vec<String> {
    let mut missing = header.lacks.clone();
    missing.retain(|name| !shards.iter().any(|entry| shard_name(entry.kind, entry.shard) == *name));

    // A node refuses to restore a shard that the copy of the directory does not list.
    for directory in shards {
        let Some(highest) = directory.highest_shard else { continue };
        if let Some(added) =
            shards.iter().find(|entry| entry.kind == directory.kind && entry.shard > highest)
        {
            let name = shard_name(directory.kind, directory.shard);
            missing.push(format!("{name} from after shard {} was added", added.shard));
        }
    }
    missing
}

async fn read_piece(
    target: Target,
    keys: BackupKeys,
    name: String,
    chunk: Chunk,
) -> io::Result<(String, Bytes)> {
    // A forged manifest must not reach files outside the directory.
    if name.is_empty() || name.starts_with('.') || name.contains(['/', '\\']) {
        return Err(io::Error::other(format!("invalid file name {name:?}")));
    }

    match read_chunk(&target, &keys, &chunk).await {
        Ok(bytes) => Ok((name, bytes)),
        Err(error @ BackupError::Damaged { .. }) => {
            Err(io::Error::new(io::ErrorKind::InvalidData, error))
        }
        Err(error) => Err(io::Error::other(error)),
    }
}

async fn read_chunk(
    target: &Target,
    keys: &BackupKeys,
    chunk: &Chunk,
) -> Result<Bytes, BackupError> {
    let path = chunk.path();
    let key = keys.find(&chunk.key)?;
    let sealed = target.patient().get(&path).await?;

    match key.open(path.as_bytes(), sealed) {
        Some(bytes) if bytes.len() as u64 == chunk.bytes => Ok(bytes),
        _ => Err(target.damaged(&path, "it is not what was written")),
    }
}

/// A message that a queue had at the time of a backup.
#[derive(Clone, Debug)]
pub struct StoredMessage {
    /// The message.
    pub message: Message,
    /// When its delay ends, in milliseconds since the Unix epoch. 0 if it was sent without a delay.
    pub due_ms: u64,
}

/// Why a [`ShardReader`] cannot read a backup. It wraps an error of the server, which this crate
/// cannot name.
pub type ReadError = Box<dyn std::error::Error + Send + Sync>;

/// A queue as a backup has it.
pub struct QueueContents {
    /// Its settings.
    pub attributes: QueueAttributes,
    /// What operators had overridden.
    pub overrides: Vec<Override>,
    /// The number of messages in undecided transactions. They are not among `messages`.
    pub half_messages: u64,
    /// All that were not acknowledged, always in the same order. That is the order of delivery
    /// within a group.
    pub messages: Box<dyn Iterator<Item = Result<StoredMessage, ReadError>> + Send>,
}

/// Reads the rows of a backup's shards, which needs the server's code. Each `scratch` is an empty
/// directory that exists as long as the result.
pub trait ShardReader: Sync {
    /// Reads the queue `name`.
    ///
    /// Fails if the backup lacks the queue, if a migration had split it between two shards, if
    /// `cluster_keys` do not open the data keys, or if a shard is missing or cannot be loaded.
    fn read_queue(
        &self,
        backup: Backup,
        name: String,
        cluster_keys: Vec<String>,
        scratch: PathBuf,
    ) -> BoxFuture<'static, Result<QueueContents, ReadError>>;

    /// Whether the messages can be decrypted with these cluster keys.
    ///
    /// Fails if the directory's shard is missing or cannot be loaded. Wrong keys are `Ok(false)`.
    fn can_decrypt(
        &self,
        backup: Backup,
        cluster_keys: Vec<String>,
        scratch: PathBuf,
    ) -> BoxFuture<'static, Result<bool, ReadError>>;

    /// Verifies the files of a shard of either server. Errors: `InvalidData` for damage, and those
    /// of `pieces`.
    fn verify_files(
        &self,
        pieces: FilePieces,
        scratch: PathBuf,
    ) -> BoxFuture<'static, io::Result<()>>;
}

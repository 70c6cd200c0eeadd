//! Writes a backup: the chunks that the previous one does not have, and then the manifest.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use object_store::PutMode;
use tercet_admin::{FORMAT_VERSION, NodeKind};
use tercet_proto::admin::v1::{BackupPart, BackupRequest};
use tokio::time::timeout;
use tonic::Status;

use crate::error::BackupError;
use crate::key::{BackupKey, BackupKeys};
use crate::limits::{
    CONCURRENT_CHUNKS, FULL_BACKUP_ATTEMPTS, MAX_BACKUP_TIME, MAX_CHUNK_BYTES, SOURCE_ATTEMPTS,
};
use crate::manifest::{BackupFile, BackupShard, Chunk, Header, encode, manifest_path, shard_name};
use crate::reader::{Backup, missing_shards};
use crate::snapshot::{self, Previous, ShardCopy, ShardKey, Snapshot};
use crate::survey::{Cluster, call_error};
use crate::target::Target;

/// How a backup is taken.
#[derive(Clone, Copy, Debug, Default)]
pub struct CreateOptions {
    /// Whether all chunks are stored again. A full backup also leaves out a server that the
    /// previous backup covered and this one does not.
    pub is_full: bool,
    /// Whether to write to the target even if its newest backup belongs to another cluster. It has
    /// no effect while this cluster is suspended.
    pub takes_over: bool,
}

/// A new backup.
#[derive(Clone, Debug)]
pub struct Created {
    /// The header of its manifest.
    pub header: Header,
    /// How long the writes were paused.
    pub pause: Duration,
    /// For each shard in `header.lacks`, the reason why it could not be copied.
    pub reasons: Vec<String>,
    /// Whether older backups may now be deleted. That requires a copy of each shard, and a cluster
    /// that is not suspended.
    pub allows_expiry: bool,
    /// Whether it has a copy of each shard. A copy that was carried over from an earlier backup
    /// counts.
    pub is_restorable: bool,
}

/// Takes a backup of `cluster`.
///
/// Errors: `Target` if the target fails; `Cluster` or `Source` if the nodes do; `OtherCluster`,
/// `Suspended` or `UnknownOwner` if the target may be another cluster's; `Overtaken` if another
/// backup was written at the same time; `Invalid` for a wrong key or address.
pub async fn create(
    cluster: &Cluster,
    target: &Target,
    keys: &BackupKeys,
    options: CreateOptions,
) -> Result<Created, BackupError> {
    let mut result = attempt(cluster, target, keys, options, options.is_full).await;

    // If a node fails while it is copied from, the next attempt chooses another one.
    for _ in 1..SOURCE_ATTEMPTS {
        if let Err(BackupError::Source(reason)) = &result {
            tracing::warn!(reason, "a copy has failed; the backup begins again");
            result = attempt(cluster, target, keys, options, options.is_full).await;
        }
    }

    // A scheduled backup may overtake a full one. The first attempt has marked the old chunks as
    // distrusted, so the retry can safely reuse the chunks that were stored since.
    for _ in 1..FULL_BACKUP_ATTEMPTS {
        if options.is_full && matches!(result, Err(BackupError::Overtaken(_))) {
            result = attempt(cluster, target, keys, options, false).await;
        }
    }
    result
}

async fn attempt(
    cluster: &Cluster,
    target: &Target,
    keys: &BackupKeys,
    mut options: CreateOptions,
    distrusts_chunks: bool,
) -> Result<Created, BackupError> {
    let survey = cluster.survey().await?;
    let awaits_operator = survey.awaits_operator();
    let key = survey.common_key(keys)?;

    // A suspended cluster may be a rehearsal of a restore, which must leave the real cluster's
    // target alone.
    if awaits_operator {
        options.takes_over = false;
    }
    let mut writer = match Writer::begin(target, keys, key, survey.cluster_id(), options).await {
        Err(BackupError::OtherCluster(target) | BackupError::UnknownOwner { target, .. })
            if awaits_operator =>
        {
            return Err(BackupError::Suspended(target));
        }
        writer => writer?,
    };
    if distrusts_chunks {
        writer.distrust_earlier_chunks().await?;
    }

    let Snapshot { copies, lacking, time_ms, levels, pause } =
        snapshot::begin(cluster, survey, &writer.previous()).await?;

    let stored = timeout(MAX_BACKUP_TIME, writer.store_copies(copies, &levels, time_ms)).await;
    let Ok(stored) = stored else {
        let reason =
            format!("the backup took more than {} hours", MAX_BACKUP_TIME.as_secs() / 3600);
        return Err(BackupError::Target { target: target.to_string(), reason });
    };
    let mut shards = stored?;

    let header = writer.finish(&mut shards, lacking.keys().copied(), time_ms).await?;
    let is_restorable = missing_shards(&header, &shards).is_empty();
    Ok(Created {
        header,
        pause,
        reasons: lacking.into_values().collect(),
        allows_expiry: is_restorable && !awaits_operator,
        is_restorable,
    })
}

/// The backup on which a new one builds.
#[derive(Default)]
struct Parent {
    shards: Vec<BackupShard>,
    /// See [`Header::lacks`].
    lacks: Vec<String>,
}

/// Reads the target's `newest` backup. The result is empty if a new backup cannot build on it.
///
/// Errors: `Target`, and unless `takes_over` is set, `OtherCluster` and `UnknownOwner`.
async fn read_parent(
    target: &Target,
    newest: u64,
    keys: &BackupKeys,
    cluster: &str,
    takes_over: bool,
) -> Result<Parent, BackupError> {
    match target.header(newest).await {
        Ok(header) if header.cluster == cluster => {}
        Err(error @ BackupError::Target { .. }) => return Err(error),
        _ if takes_over => return Ok(Parent::default()),
        Ok(_) => return Err(BackupError::OtherCluster(target.to_string())),
        Err(error) => {
            let reason = error.to_string();
            return Err(BackupError::UnknownOwner { target: target.to_string(), reason });
        }
    }

    match Backup::read(target, newest, keys).await {
        Ok(backup) => Ok(Parent { shards: backup.shards, lacks: backup.header.lacks }),
        Err(error @ BackupError::Target { .. }) => Err(error),
        Err(error) => {
            tracing::warn!(%error, "the previous backup cannot be read, so this one is full");
            Ok(Parent::default())
        }
    }
}

/// A backup that is being written. It does not exist until it is finished.
pub(crate) struct Writer<'a> {
    target: &'a Target,
    key: &'a BackupKey,
    cluster: String,
    number: u64,
    /// The previous backup, if it is this cluster's and can be read.
    parent: Parent,
    /// See [`Target::reusable_from`].
    reusable_from: u64,
    is_full: bool,
}

/// A chunk as a node has sent it.
struct ReceivedChunk {
    file: String,
    id: String,
    bytes: u64,
    /// Empty if the node was told that the previous backup has it.
    pieces: Vec<Bytes>,
}

impl<'a> Writer<'a> {
    /// Begins the next backup of `cluster` in `target`. `key` is the one of `keys` that encrypts
    /// it.
    pub(crate) async fn begin(
        target: &'a Target,
        keys: &BackupKeys,
        key: &'a BackupKey,
        cluster: String,
        options: CreateOptions,
    ) -> Result<Self, BackupError> {
        let newest = target.numbers().await?.last().copied();
        let parent = match newest {
            Some(newest) => read_parent(target, newest, keys, &cluster, options.takes_over).await?,
            None => Parent::default(),
        };
        let number = newest.unwrap_or(0).saturating_add(1);

        let reusable_from = match target.reusable_from().await? {
            // It is left over from backups that were deleted by hand.
            Some(mark) if mark > number => 0,
            Some(mark) => mark,
            None => {
                tracing::warn!(location = %target, "the object reusable-from is damaged, so this backup is full");
                target.set_reusable_from(number).await?;
                number
            }
        };

        Ok(Self { target, key, cluster, number, parent, reusable_from, is_full: options.is_full })
    }

    /// From now on no backup reuses the chunks of earlier ones, even if this one is never finished.
    pub(crate) async fn distrust_earlier_chunks(&mut self) -> Result<(), BackupError> {
        self.reusable_from = self.number;
        self.target.set_reusable_from(self.number).await
    }

    pub(crate) fn previous(&self) -> Previous<'_> {
        Previous {
            shards: &self.parent.shards,
            lacks: &self.parent.lacks,
            key: &self.key.fingerprint,
            reusable_from: self.reusable_from,
            keeps_other_server: !self.is_full,
        }
    }

    /// Stores the copies one after another. `levels` has the feature level of each server.
    async fn store_copies(
        &self,
        copies: Vec<ShardCopy>,
        levels: &BTreeMap<NodeKind, u32>,
        time_ms: u64,
    ) -> Result<Vec<BackupShard>, BackupError> {
        let mut shards = Vec::new();
        for ShardCopy { key: (kind, shard), node, parts } in copies {
            let files = match self.store(kind, shard, parts).await {
                Err(BackupError::Cluster(reason)) => return Err(BackupError::Source(reason)),
                files => files?,
            };

            shards.push(BackupShard {
                kind,
                shard,
                feature_level: levels.get(&kind).copied().unwrap_or_default(),
                time_ms,
                is_behind: false,
                node,
                highest_shard: None,
                files,
            });
        }
        Ok(shards)
    }

    /// Reads the copy of a shard to its end, and stores its new chunks.
    pub(crate) async fn store(
        &self,
        kind: NodeKind,
        shard: u32,
        parts: impl Stream<Item = Result<BackupPart, Status>> + Unpin,
    ) -> Result<Vec<BackupFile>, BackupError> {
        let name = &shard_name(kind, shard);
        let previous = self.previous();
        let known = previous.reusable_chunks((kind, shard));
        let known: &BTreeMap<&str, &Chunk> =
            &known.map(|chunk| (chunk.id.as_str(), chunk)).collect();

        let received = futures::stream::try_unfold(parts, |mut parts| async move {
            Ok(receive_chunk(name, &mut parts).await?.map(|chunk| (chunk, parts)))
        });
        let stored = received
            .map_ok(|chunk| self.store_chunk(name, chunk, known))
            .try_buffered(CONCURRENT_CHUNKS);
        let mut stored = std::pin::pin!(stored);

        let mut files: Vec<BackupFile> = Vec::new();
        while let Some((name, chunk)) = stored.try_next().await? {
            match files.last_mut() {
                Some(file) if file.name == name => file.chunks.push(chunk),
                _ => files.push(BackupFile { name, chunks: vec![chunk] }),
            }
        }
        Ok(files)
    }

    /// Stores a chunk, unless it is `known`. Returns the name of the chunk's file, and the chunk's
    /// entry.
    async fn store_chunk(
        &self,
        shard: &str,
        received: ReceivedChunk,
        known: &BTreeMap<&str, &Chunk>,
    ) -> Result<(String, Chunk), BackupError> {
        let ReceivedChunk { file, id, bytes, pieces } = received;
        if pieces.is_empty() {
            if let Some(chunk) = known.get(id.as_str())
                && chunk.bytes == bytes
            {
                return Ok((file, Chunk::clone(chunk)));
            }
            if bytes > 0 {
                return Err(BackupError::Cluster(format!(
                    "{shard}: the node did not send the chunk {id}"
                )));
            }
        }

        let chunk = Chunk { backup: self.number, key: self.key.fingerprint.clone(), id, bytes };
        let path = chunk.path();
        let sealed = self.key.seal(path.as_bytes(), &pieces);
        drop(pieces);
        self.target.patient().put(&path, sealed, PutMode::Overwrite).await?;
        Ok((file, chunk))
    }

    /// Adds the previous copies of the `lacking` shards to `shards`, and writes the manifest.
    pub(crate) async fn finish(
        self,
        shards: &mut Vec<BackupShard>,
        lacking: impl Iterator<Item = ShardKey>,
        time_ms: u64,
    ) -> Result<Header, BackupError> {
        let lacking: Vec<ShardKey> = lacking.collect();
        record_highest_shards(shards, &lacking);

        let mut lacks = Vec::new();
        for (kind, shard) in lacking {
            lacks.push(shard_name(kind, shard));
            if let Some(earlier) = self.previous().shard((kind, shard)) {
                shards.push(BackupShard { is_behind: true, ..earlier.clone() });
            }
        }
        shards.sort_by_key(|shard| (shard.kind, shard.shard));
        let header = self.header(shards, lacks, time_ms);

        // Another backup may have taken this number, and may have expired since. Creating the
        // manifest would then succeed, so the newest number is checked first.
        let newest = self.target.patient().numbers().await?.last().copied().unwrap_or(0);
        if newest + 1 != self.number {
            return Err(BackupError::Overtaken(self.target.to_string()));
        }

        let manifest = encode(&header, shards, self.key);
        self.target.patient().put(&manifest_path(self.number), manifest, PutMode::Create).await?;
        Ok(header)
    }

    fn header(&self, shards: &[BackupShard], lacks: Vec<String>, time_ms: u64) -> Header {
        let queue_shards = shards.iter().filter(|shard| shard.kind == NodeKind::Queue);
        let app_shards = shards.iter().filter(|shard| shard.kind == NodeKind::App);
        let chunks = shards.iter().flat_map(BackupShard::chunks);
        let new_chunks =
            shards.iter().flat_map(BackupShard::chunks).filter(|chunk| chunk.backup == self.number);

        Header {
            format: FORMAT_VERSION,
            key: self.key.fingerprint.clone(),
            number: self.number,
            time_ms,
            cluster: self.cluster.clone(),
            lacks,
            queue_shards: queue_shards.clone().filter(|entry| entry.shard > 0).count(),
            app_shards: app_shards.clone().count(),
            queue_level: queue_shards.map(|shard| shard.feature_level).max().unwrap_or_default(),
            app_level: app_shards.map(|shard| shard.feature_level).max().unwrap_or_default(),
            bytes: chunks.map(|chunk| chunk.bytes).sum(),
            new_bytes: new_chunks.map(|chunk| chunk.bytes).sum(),
        }
    }
}

/// Sets [`BackupShard::highest_shard`] of the directories among `copied`.
fn record_highest_shards(copied: &mut [BackupShard], lacking: &[ShardKey]) {
    let mut all: Vec<ShardKey> = copied.iter().map(|entry| (entry.kind, entry.shard)).collect();
    all.extend_from_slice(lacking);

    for directory in copied.iter_mut().filter(|entry| entry.shard == 0) {
        let of_server = all.iter().filter(|(kind, _)| *kind == directory.kind);
        directory.highest_shard = of_server.map(|(_, shard)| *shard).max();
    }
}

/// Reads the parts of the next chunk. Returns `None` after the last.
async fn receive_chunk(
    shard: &str,
    parts: &mut (impl Stream<Item = Result<BackupPart, Status>> + Unpin),
) -> Result<Option<ReceivedChunk>, BackupError> {
    let first = next_part(shard, parts).await?;
    if first.file.is_empty() {
        return Ok(None);
    }
    if first.chunk.is_empty() || first.chunk_bytes > MAX_CHUNK_BYTES {
        return Err(malformed_chunk(shard));
    }

    let id = const_hex::encode(&first.chunk);
    let mut chunk =
        ReceivedChunk { file: first.file, id, bytes: first.chunk_bytes, pieces: Vec::new() };
    if first.data.is_empty() {
        return Ok(Some(chunk));
    }

    let mut received = first.data.len() as u64;
    chunk.pieces.push(first.data);
    while received < chunk.bytes {
        let part = next_part(shard, parts).await?;
        if part.file != chunk.file || !part.chunk.is_empty() || part.data.is_empty() {
            return Err(malformed_chunk(shard));
        }
        received += part.data.len() as u64;
        chunk.pieces.push(part.data);
    }

    if received != chunk.bytes {
        return Err(malformed_chunk(shard));
    }
    Ok(Some(chunk))
}

fn malformed_chunk(shard: &str) -> BackupError {
    BackupError::Cluster(format!("{shard}: the node sent a malformed chunk"))
}

async fn next_part(
    shard: &str,
    parts: &mut (impl Stream<Item = Result<BackupPart, Status>> + Unpin),
) -> Result<BackupPart, BackupError> {
    let part = parts.next().await.transpose().map_err(|status| call_error(shard, &status))?;
    part.ok_or_else(|| BackupError::Cluster(format!("{shard}: the node did not send all files")))
}

/// The caller of a node writes backups of another format version than that of the node's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the node has format version {FORMAT_VERSION}, but the caller writes backups of version \
     {caller_version}: use the tercet of the node's build"
)]
pub struct FormatMismatch {
    caller_version: u32,
}

/// Checks a request at a node. Fails if the caller would label the node's files with another format
/// version than they have.
pub fn check_request(request: &BackupRequest) -> Result<(), FormatMismatch> {
    let caller_version = request.format_version.max(1);
    if !request.hash_only && caller_version != u32::from(FORMAT_VERSION) {
        return Err(FormatMismatch { caller_version });
    }
    Ok(())
}

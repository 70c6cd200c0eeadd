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
use crate::snapshot::{self, Previous, ShardCopy, Snapshot};
use crate::survey::{Cluster, call_error};
use crate::target::Target;

/// How a backup is taken.
#[derive(Clone, Copy, Debug, Default)]
pub struct CreateOptions {
    /// Stores all chunks anew, and leaves out a server that only the previous backup covers.
    pub is_full: bool,
    /// Writes to a target whose newest backup is that of another cluster, unless this one is held.
    pub takes_over: bool,
}

/// A new backup.
#[derive(Clone, Debug)]
pub struct Created {
    /// What it is.
    pub header: Header,
    /// How long the writes were paused.
    pub pause: Duration,
    /// Why it lacks each of the shards in its header.
    pub reasons: Vec<String>,
    /// Whether older backups may expire for it: it has a copy of each shard, and the cluster is not held.
    pub allows_expiry: bool,
    /// Whether it has a copy of each shard, if only an earlier one.
    pub is_restorable: bool,
}

/// Takes a backup of `cluster`.
pub async fn create(
    cluster: &Cluster,
    target: &Target,
    keys: &BackupKeys,
    options: CreateOptions,
) -> Result<Created, BackupError> {
    let mut result = attempt(cluster, target, keys, options, options.is_full).await;

    // The next survey passes over that source.
    for _ in 1..SOURCE_ATTEMPTS {
        if let Err(BackupError::Source(reason)) = &result {
            tracing::warn!(reason, "a copy has failed; the backup begins again");
            result = attempt(cluster, target, keys, options, options.is_full).await;
        }
    }

    // A schedule overtakes a full backup, but reuses no old chunk either, so its work is not repeated.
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
    let is_held = survey.is_held();
    let key = survey.common_key(keys)?;
    options.takes_over &= !is_held;
    let mut writer = match Writer::begin(target, keys, key, survey.cluster_id(), options).await {
        Err(BackupError::OtherCluster(target) | BackupError::UnknownOwner { target, .. })
            if is_held =>
        {
            return Err(BackupError::Held(target));
        }
        writer => writer?,
    };
    if distrusts_chunks {
        writer.distrust_earlier_chunks().await?;
    }
    let levels = survey.feature_levels();
    let Snapshot { copies, lacking, time_ms, pause } =
        snapshot::begin(cluster, survey, &writer.previous()).await?;
    let mut shards = Vec::new();
    let store_all = async {
        for ShardCopy { key: (kind, shard), node, parts } in copies {
            let files = match writer.store(kind, shard, parts).await {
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
        Ok(())
    };
    timeout(MAX_BACKUP_TIME, store_all).await.unwrap_or_else(|_| {
        let reason =
            format!("the backup took more than {} hours", MAX_BACKUP_TIME.as_secs() / 3600);
        Err(BackupError::Target { target: target.to_string(), reason })
    })?;
    let header = writer.finish(&mut shards, lacking.keys().copied(), time_ms).await?;
    let is_restorable = missing_shards(&header, &shards).is_empty();
    let allows_expiry = !is_held && is_restorable;
    Ok(Created {
        header,
        pause,
        reasons: lacking.into_values().collect(),
        allows_expiry,
        is_restorable,
    })
}

/// A backup that is being written. It does not exist until it is finished.
pub(crate) struct Writer<'a> {
    target: &'a Target,
    key: &'a BackupKey,
    cluster: String,
    number: u64,
    /// The shards of the previous backup, if it is this cluster's and can be read.
    parent: Vec<BackupShard>,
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
    pub(crate) async fn begin(
        target: &'a Target,
        keys: &BackupKeys,
        key: &'a BackupKey,
        cluster: String,
        options: CreateOptions,
    ) -> Result<Self, BackupError> {
        let newest = target.numbers().await?.last().copied();
        let mut parent = Vec::new();
        if let Some(newest) = newest {
            match target.header(newest).await {
                Ok(header) if header.cluster == cluster => {
                    match Backup::read(target, newest, keys).await {
                        Ok(backup) => parent = backup.shards,
                        Err(error @ BackupError::Target { .. }) => return Err(error),
                        Err(error) => {
                            tracing::warn!(%error, "the previous backup cannot be read, so this one is full");
                        }
                    }
                }
                Err(error @ BackupError::Target { .. }) => return Err(error),
                _ if options.takes_over => {}
                Ok(_) => return Err(BackupError::OtherCluster(target.to_string())),
                Err(error) => {
                    let reason = error.to_string();
                    return Err(BackupError::UnknownOwner { target: target.to_string(), reason });
                }
            }
        }
        let number = newest.unwrap_or(0).saturating_add(1);
        // A higher number is left from backups that were deleted by hand.
        let reusable_from =
            Some(target.reusable_from().await?).filter(|from| *from <= number).unwrap_or(0);
        Ok(Self { target, key, cluster, number, parent, reusable_from, is_full: options.is_full })
    }

    /// From now on no backup reuses the chunks of earlier ones, even if this one is never finished.
    pub(crate) async fn distrust_earlier_chunks(&mut self) -> Result<(), BackupError> {
        self.reusable_from = self.number;
        self.target.set_reusable_from(self.number).await
    }

    pub(crate) fn previous(&self) -> Previous<'_> {
        Previous {
            shards: &self.parent,
            key: &self.key.fingerprint,
            reusable_from: self.reusable_from,
            keeps_other_server: !self.is_full,
        }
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
            match files.last_mut().filter(|file| file.name == name) {
                Some(file) => file.chunks.push(chunk),
                None => files.push(BackupFile { name, chunks: vec![chunk] }),
            }
        }
        Ok(files)
    }

    /// Returns the name of the chunk's file, and the chunk's entry.
    async fn store_chunk(
        &self,
        shard: &str,
        ReceivedChunk { file, id, bytes, pieces }: ReceivedChunk,
        known: &BTreeMap<&str, &Chunk>,
    ) -> Result<(String, Chunk), BackupError> {
        if pieces.is_empty() {
            if let Some(chunk) = known.get(id.as_str()).filter(|it| it.bytes == bytes) {
                return Ok((file, Chunk::clone(chunk)));
            } else if bytes > 0 {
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
        lacking: impl Iterator<Item = (NodeKind, u32)>,
        time_ms: u64,
    ) -> Result<Header, BackupError> {
        let lacking: Vec<_> = lacking.collect();
        let copied = shards.iter().map(|it| (it.kind, it.shard));
        let all: Vec<_> = copied.chain(lacking.iter().copied()).collect();
        for directory in shards.iter_mut().filter(|it| it.shard == 0) {
            let of_server = all.iter().filter(|(kind, _)| *kind == directory.kind);
            directory.highest_shard = of_server.map(|(_, shard)| *shard).max();
        }
        let mut lacks = Vec::new();
        for (kind, shard) in lacking {
            lacks.push(shard_name(kind, shard));
            let earlier = self.previous().shard((kind, shard)).cloned();
            shards.extend(earlier.map(|earlier| BackupShard { is_behind: true, ..earlier }));
        }
        shards.sort_by_key(|shard| (shard.kind, shard.shard));
        let chunks = || shards.iter().flat_map(BackupShard::chunks);
        let level = |kind| {
            let of_server = shards.iter().filter(|it| it.kind == kind);
            of_server.map(|it| it.feature_level).max().unwrap_or_default()
        };
        let header = Header {
            format: FORMAT_VERSION,
            key: self.key.fingerprint.clone(),
            number: self.number,
            time_ms,
            cluster: self.cluster,
            lacks,
            queue_shards: shards
                .iter()
                .filter(|it| it.kind == NodeKind::Queue && it.shard > 0)
                .count(),
            app_shards: shards.iter().filter(|it| it.kind == NodeKind::App).count(),
            queue_level: level(NodeKind::Queue),
            app_level: level(NodeKind::App),
            bytes: chunks().map(|chunk| chunk.bytes).sum(),
            new_bytes: chunks()
                .filter(|it| it.backup == self.number)
                .map(|chunk| chunk.bytes)
                .sum(),
        };
        // The number is also free again if another backup has taken it, and has expired since.
        if self.target.patient().numbers().await?.last().copied().unwrap_or(0) + 1 != self.number {
            return Err(BackupError::Overtaken(self.target.to_string()));
        }
        let manifest = encode(&header, shards, self.key);
        self.target.patient().put(&manifest_path(self.number), manifest, PutMode::Create).await?;
        Ok(header)
    }
}

/// Reads the parts of the next chunk. Returns `None` after the last.
async fn receive_chunk(
    shard: &str,
    parts: &mut (impl Stream<Item = Result<BackupPart, Status>> + Unpin),
) -> Result<Option<ReceivedChunk>, BackupError> {
    let malformed = || BackupError::Cluster(format!("{shard}: the node sent a malformed chunk"));
    let first = next_part(shard, parts).await?;
    if first.file.is_empty() {
        return Ok(None);
    }
    if first.chunk.is_empty() || first.chunk_bytes > MAX_CHUNK_BYTES {
        return Err(malformed());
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
            return Err(malformed());
        }
        received += part.data.len() as u64;
        chunk.pieces.push(part.data);
    }
    if received == chunk.bytes { Ok(Some(chunk)) } else { Err(malformed()) }
}

async fn next_part(
    shard: &str,
    parts: &mut (impl Stream<Item = Result<BackupPart, Status>> + Unpin),
) -> Result<BackupPart, BackupError> {
    let part = parts.next().await.transpose().map_err(|status| call_error(shard, &status))?;
    part.ok_or_else(|| BackupError::Cluster(format!("{shard}: the node did not send all files")))
}

/// Fails, with a text for the caller, if it would record the files under another format version.
pub fn check_request(request: &BackupRequest) -> Result<(), String> {
    let version = request.format_version.max(1);
    if request.hash_only || version == u32::from(FORMAT_VERSION) {
        return Ok(());
    }
    Err(format!(
        "the node has format version {FORMAT_VERSION}, but the caller writes backups of version \
         {version}: use the tercet of the node's build"
    ))
}

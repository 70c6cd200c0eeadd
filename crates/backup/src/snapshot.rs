//! Makes a backup consistent across shards: it begins a copy of every shard while the writes
//! of all shards are paused. The files are transferred later, after the pause.
//!
//! ```text
//!  each leader: PauseWrites ─> index     the writes are paused
//!  each source: Backup at that index     the first part confirms that the copy is at this index
//!  each leader: ResumeWrites ─> index    the same index: the pause lasted until all copies began
//! ```
//! Messages and payments in transit between shards are then in the same state as after a power
//! failure of the whole cluster, and are recovered in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tercet_admin::{FORMAT_VERSION, NodeKind};
use tercet_proto::admin::v1::backups_client::BackupsClient;
use tercet_proto::admin::v1::{BackupPart, BackupRequest, PauseWritesRequest, ResumeWritesRequest};
use tercet_proto::credentials::Authorized;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Streaming;

use crate::error::BackupError;
use crate::limits::{
    ATTEMPT_GAP, MAX_KNOWN_CHUNKS, MAX_OUTAGE_WAIT, MAX_PART_BYTES, NODE_TIMEOUT,
    SOURCE_POLL_INTERVAL, SOURCE_STALL_TIMEOUT, WRITE_PAUSES,
};
use crate::manifest::{BackupShard, Chunk, shard_name};
use crate::survey::{
    Cluster, ShardUnavailable, Survey, SurveyedNode, call_error, status_on, timed_out,
};

/// A shard of either server.
pub(crate) type ShardKey = (NodeKind, u32);

/// The copy of one shard. Its files have not been read yet.
pub(crate) struct ShardCopy {
    pub(crate) key: ShardKey,
    /// The node from which it comes.
    pub(crate) node: u64,
    pub(crate) parts: Streaming<BackupPart>,
}

/// One instant of a cluster.
pub(crate) struct Snapshot {
    pub(crate) copies: Vec<ShardCopy>,
    /// The other shards, each with the reason.
    pub(crate) lacking: BTreeMap<ShardKey, String>,
    /// The cluster time shortly before the pause.
    pub(crate) time_ms: u64,
    /// The feature level of each server at that time.
    pub(crate) levels: BTreeMap<NodeKind, u32>,
    /// How long the writes were paused.
    pub(crate) pause: Duration,
}

/// What the previous backup has.
pub(crate) struct Previous<'a> {
    pub(crate) shards: &'a [BackupShard],
    /// The names of the shards that it has omitted.
    pub(crate) lacks: &'a [String],
    /// The fingerprint of the key whose chunks need not be sent again.
    pub(crate) key: &'a str,
    /// The chunks of backups with lower numbers must be sent again.
    pub(crate) reusable_from: u64,
    /// Whether its copy of a server that the new backup does not cover is carried over.
    pub(crate) keeps_other_server: bool,
}

impl Previous<'_> {
    pub(crate) fn shard(&self, key: ShardKey) -> Option<&BackupShard> {
        self.shards.iter().find(|shard| (shard.kind, shard.shard) == key)
    }

    pub(crate) fn reusable_chunks(&self, key: ShardKey) -> impl Iterator<Item = &Chunk> {
        let chunks = self.shard(key).into_iter().flat_map(BackupShard::chunks);
        chunks.filter(|chunk| chunk.key == self.key && chunk.backup >= self.reusable_from)
    }

    /// The shards that the next backup of the servers `kinds` should have. It includes shards of
    /// which no node responds.
    pub(crate) fn next_shards(
        &self,
        kinds: &BTreeSet<NodeKind>,
        survey: &Survey,
    ) -> BTreeSet<ShardKey> {
        let mut keys: BTreeSet<ShardKey> =
            self.shards.iter().map(|entry| (entry.kind, entry.shard)).collect();
        keys.retain(|(kind, _)| {
            if kinds.contains(kind) {
                // Only a working directory can tell that a shard is gone.
                survey.leader(*kind, 0).is_err()
            } else {
                self.keeps_other_server
            }
        });

        for kind in kinds {
            keys.extend(survey.shards(*kind).into_iter().chain([0]).map(|shard| (*kind, shard)));
        }
        keys
    }

    /// Whether a shard is unavailable, and may soon work again. One that the previous backup has
    /// omitted does not count, so that a long outage does not delay each backup of the others.
    pub(crate) fn is_new_outage(&self, survey: &Survey, key: ShardKey) -> bool {
        let (kind, shard) = key;
        let was_omitted = self.lacks.contains(&shard_name(kind, shard));
        !was_omitted && survey.leader(kind, shard).is_err_and(ShardUnavailable::is_transient)
    }

    fn known_chunks(&self, key: ShardKey) -> Vec<Bytes> {
        self.reusable_chunks(key)
            .filter_map(|chunk| const_hex::decode(&chunk.id).ok())
            .map(Bytes::from)
            .take(MAX_KNOWN_CHUNKS)
            .collect()
    }
}

/// Begins a copy of every shard. A failed attempt is retried with a longer pause, once the shards
/// have leaders or [`MAX_OUTAGE_WAIT`] has passed. The last attempt omits the shards that fail.
pub(crate) async fn begin(
    cluster: &Cluster,
    mut survey: Survey,
    previous: &Previous<'_>,
) -> Result<Snapshot, BackupError> {
    let deadline = Instant::now() + MAX_OUTAGE_WAIT;
    let [earlier @ .., last] = WRITE_PAUSES;
    for max_pause in earlier {
        let attempt = Attempt { cluster, previous, max_pause, is_last: false };
        match attempt.run(&survey).await {
            Err(BackupError::Cluster(reason)) => tracing::info!(%reason, "the backup begins again"),
            result => return result,
        }

        survey = attempt.wait_for_leaders(deadline).await?;
    }

    Attempt { cluster, previous, max_pause: last, is_last: true }.run(&survey).await
}

struct Attempt<'a> {
    cluster: &'a Cluster,
    previous: &'a Previous<'a>,
    max_pause: Duration,
    is_last: bool,
}

/// The connections for the copy of a shard. They are opened before the pause, to keep it short.
/// Each copy has its own, because the copies are read one after another.
struct Prepared {
    key: ShardKey,
    name: String,
    leader: BackupsClient<Authorized>,
    source: BackupsClient<Authorized>,
    node: u64,
    known: Vec<Bytes>,
}

impl Attempt<'_> {
    async fn run(&self, survey: &Survey) -> Result<Snapshot, BackupError> {
        let surveyed_at = Instant::now();
        let keys = self.shards(survey);
        let mut lacking = BTreeMap::new();
        let prepared = join_all(keys.iter().map(|key| self.prepare(survey, *key))).await;
        let mut shards = self.keep_successes(keys.iter().copied().zip(prepared), &mut lacking)?;

        let began = Instant::now();
        let copies = self.copy_while_paused(&mut shards, began).await;
        let pause = began.elapsed();

        let copies = self.keep_successes(copies, &mut lacking)?;
        if copies.is_empty() {
            return Err(BackupError::Cluster(lacking.into_values().next().unwrap_or_default()));
        }
        self.check_no_shard_was_added(&keys).await?;

        let time_ms =
            survey.time_ms() + u64::try_from((began - surveyed_at).as_millis()).unwrap_or(0);
        Ok(Snapshot { copies, lacking, time_ms, levels: survey.feature_levels(), pause })
    }

    /// Surveys the cluster until no shard is worth waiting for, or until `deadline`. Returns the
    /// last result.
    async fn wait_for_leaders(&self, deadline: Instant) -> Result<Survey, BackupError> {
        loop {
            sleep(ATTEMPT_GAP).await;
            let survey = self.cluster.survey().await;

            let should_wait = match &survey {
                Ok(survey) => {
                    self.shards(survey).iter().any(|key| self.previous.is_new_outage(survey, *key))
                }
                Err(error) => matches!(error, BackupError::Cluster(_)),
            };
            if !should_wait || Instant::now() >= deadline {
                return survey;
            }
        }
    }

    /// Pauses the writes of all shards, begins their copies, and resumes the writes.
    async fn copy_while_paused(
        &self,
        shards: &mut [Prepared],
        began: Instant,
    ) -> Vec<(ShardKey, Result<ShardCopy, BackupError>)> {
        let mut indexes =
            join_all(shards.iter_mut().map(|shard| shard.pause(self.max_pause))).await;

        // Unless this is the last attempt, one failure fails it all, so no copy needs to begin.
        if !self.is_last
            && let Some(failure) = indexes.iter().find(|index| index.is_err()).cloned()
        {
            indexes.fill(failure);
        }

        // The copies must have begun before the pause of any shard ends by itself.
        let deadline = began + self.max_pause * 9 / 10;
        let copies =
            shards.iter_mut().zip(indexes).map(|(shard, index)| shard.begin_copy(index, deadline));
        let copies = join_all(copies).await;

        // The writes are resumed also after an error.
        let confirmed = shards
            .iter()
            .zip(copies)
            .map(|(shard, copy)| async move { (shard.key, shard.resume(copy).await) });
        join_all(confirmed).await
    }

    /// The copy of a directory may list a shard that was added between the survey and the pause.
    async fn check_no_shard_was_added(
        &self,
        known: &BTreeSet<ShardKey>,
    ) -> Result<(), BackupError> {
        let survey = self.cluster.survey().await?;
        for kind in [NodeKind::Queue, NodeKind::App] {
            if survey.shards(kind).iter().any(|shard| !known.contains(&(kind, *shard))) {
                return Err(BackupError::Cluster("a shard was added meanwhile".to_owned()));
            }
        }
        Ok(())
    }

    fn shards(&self, survey: &Survey) -> BTreeSet<ShardKey> {
        let kinds = self.cluster.nodes.iter().map(|node| node.kind).collect();
        self.previous.next_shards(&kinds, survey)
    }

    /// The successful results. A failure is an error, except in the last attempt, which adds it to
    /// `lacking`.
    fn keep_successes<T>(
        &self,
        results: impl IntoIterator<Item = (ShardKey, Result<T, BackupError>)>,
        lacking: &mut BTreeMap<ShardKey, String>,
    ) -> Result<Vec<T>, BackupError> {
        let mut values = Vec::new();
        for (key, result) in results {
            match result {
                Ok(value) => values.push(value),
                Err(BackupError::Cluster(reason)) if self.is_last => {
                    lacking.insert(key, reason);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(values)
    }

    /// Chooses the source of a shard's copy, and connects to it and to the leader.
    async fn prepare(&self, survey: &Survey, key: ShardKey) -> Result<Prepared, BackupError> {
        let (kind, shard) = key;
        let name = shard_name(kind, shard);
        let (leader, replica) = survey
            .leader(kind, shard)
            .map_err(|reason| BackupError::Cluster(format!("{name}: {reason}")))?;

        // If all shards have leaders, a slow follower may be why the earlier attempts have failed.
        let prefers_leader = self.is_last
            && self.shards(survey).iter().all(|(kind, shard)| survey.leader(*kind, *shard).is_ok());
        let preferred = if prefers_leader {
            Some(leader.id)
        } else {
            self.previous.shard(key).map(|shard| shard.node)
        };
        let source = survey.source(kind, shard, preferred).unwrap_or(leader);

        let channel = self.cluster.connect(&source.address).await?;
        wait_for_source(&channel, source, kind, shard, replica.committed_index).await?;

        Ok(Prepared {
            key,
            name,
            leader: BackupsClient::new(self.cluster.connect(&leader.address).await?),
            source: BackupsClient::new(channel).max_decoding_message_size(MAX_PART_BYTES),
            node: source.id,
            known: self.previous.known_chunks(key),
        })
    }
}

/// Waits until the source has applied what the leader had committed. After a heavy load a follower
/// can be further behind than any pause is long. Fails if it makes no progress.
async fn wait_for_source(
    channel: &Authorized,
    source: &SurveyedNode,
    kind: NodeKind,
    shard: u32,
    committed: u64,
) -> Result<(), BackupError> {
    let mut applied = 0;
    let mut advanced_at = Instant::now();
    loop {
        let status = status_on(channel.clone(), &source.address.grpc).await?;
        let replica = status.shards.iter().find(|replica| replica.shard == shard);
        let index = replica.map_or(0, |replica| replica.applied_index);
        if index >= committed {
            return Ok(());
        }

        if index > applied {
            applied = index;
            advanced_at = Instant::now();
        } else if advanced_at.elapsed() > SOURCE_STALL_TIMEOUT {
            let name = shard_name(kind, shard);
            return Err(BackupError::Cluster(format!(
                "{name}: node {} does not catch up",
                status.node
            )));
        }
        sleep(SOURCE_POLL_INTERVAL).await;
    }
}

impl Prepared {
    /// Pauses the writes, and returns the last index.
    async fn pause(&mut self, max_pause: Duration) -> Result<u64, BackupError> {
        let timeout_ms = u64::try_from(max_pause.as_millis()).unwrap_or(u64::MAX);
        let (_, shard) = self.key;
        let call = self.leader.pause_writes(PauseWritesRequest { shard, timeout_ms });

        let reply = timeout(max_pause / 2, call).await.map_err(|_elapsed| timed_out(&self.name))?;
        Ok(reply.map_err(|status| call_error(&self.name, &status))?.into_inner().index)
    }

    /// Returns when the copy is at `index`.
    async fn begin_copy(
        &mut self,
        index: Result<u64, BackupError>,
        deadline: Instant,
    ) -> Result<(u64, Streaming<BackupPart>), BackupError> {
        let index = index?;
        let (_, shard) = self.key;
        let request = BackupRequest {
            shard,
            index,
            known: std::mem::take(&mut self.known),
            hash_only: false,
            format_version: FORMAT_VERSION.into(),
        };

        let begun = timeout_at(deadline, async {
            let mut parts = self.source.backup(request).await?.into_inner();
            Ok((parts.message().await?, parts))
        });
        let begun: Result<_, tonic::Status> =
            begun.await.map_err(|_elapsed| timed_out(&self.name))?;
        let (first, parts) = begun.map_err(|status| call_error(&self.name, &status))?;

        if first.is_none_or(|part| part.index != index || !part.file.is_empty()) {
            return Err(BackupError::Cluster(format!(
                "{}: the copy did not begin at index {index}",
                self.name
            )));
        }
        Ok((index, parts))
    }

    /// Resumes the writes, and checks that there were none since the index of the copy.
    async fn resume(
        &self,
        copy: Result<(u64, Streaming<BackupPart>), BackupError>,
    ) -> Result<ShardCopy, BackupError> {
        let (_, shard) = self.key;
        let mut leader = self.leader.clone();
        let reply =
            timeout(NODE_TIMEOUT, leader.resume_writes(ResumeWritesRequest { shard })).await;

        let (index, parts) = copy?;
        let reply = reply
            .map_err(|_elapsed| timed_out(&self.name))?
            .map_err(|status| call_error(&self.name, &status))?;
        if reply.into_inner().index != index {
            let reason =
                format!("{}: its writes were resumed before all copies had begun", self.name);
            return Err(BackupError::Cluster(reason));
        }
        Ok(ShardCopy { key: self.key, node: self.node, parts })
    }
}

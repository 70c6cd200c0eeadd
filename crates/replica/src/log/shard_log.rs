//! The log of one shard, as openraft needs it: appended entries can be read at once, and a callback
//! reports when they are durable.
//!
//! All shards of a process write to one [`LogEngine`]. This type passes the changes of its shard to
//! that engine, caches the newest entries, and tracks how far they are synced.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use tercet_machine::ShardId;
use tokio::sync::{oneshot, watch};

use super::cache::TailCache;
use super::engine::{
    BodyLocation, LogEngine, LogJob, LogOp, ScrubPosition, ShardLogState, reset_id, writer_stopped,
};
use super::pins::LogPins;
use super::read_buffer::ReadBuffer;
use crate::codec;
use crate::limits::{MAX_APPLY_AHEAD_BYTES, SCRUB_STEP_BYTES};
use crate::raft_types::{Config, Entry, LogId, Vote, can_share_log};

struct SharedState {
    state: ShardLogState,
    tail: TailCache,
    /// The index of the last entry that was found damaged on the disk.
    last_damaged: Option<u64>,
    /// See [`ShardLog::conflict`].
    conflict: Option<String>,
}

/// How far a shard's log is durable.
#[derive(Clone, Copy)]
struct SyncState {
    /// The index of the last durable entry.
    synced: Option<u64>,
    /// Bytes of appended entries that are not durable yet.
    unsynced_bytes: usize,
    has_failed: bool,
}

/// Reads entries from other members.
pub(crate) trait RemoteLog: Send + Sync + 'static {
    /// Fetches the committed entry `index`. Returns `None` if no member sent it in time.
    fn fetch(&self, index: u64) -> BoxFuture<'_, Option<Entry>>;
}

/// The log of one shard. Clones share it.
#[derive(Clone)]
pub(crate) struct ShardLog {
    shard: ShardId,
    engine: Arc<dyn LogEngine>,
    shared: Arc<Mutex<SharedState>>,
    sync: Arc<watch::Sender<SyncState>>,
    /// The index of the last appended entry, for readers that must not wait for the lock.
    last_index: Arc<AtomicU64>,
    /// See [`Self::announce_purge_limit`].
    purge_limit: watch::Sender<u64>,
    pins: LogPins,
    /// Where damaged entries are read from.
    pub(super) remote: Arc<Mutex<Option<Arc<dyn RemoteLog>>>>,
    read_buffer: ReadBuffer,
}

impl ShardLog {
    /// Opens the log of a shard. Fails if it is damaged; the replica must not start then.
    pub(crate) fn open(shard: ShardId, engine: Arc<dyn LogEngine>) -> io::Result<Self> {
        let state = engine.start(shard)?;
        let cache_budget = engine.cache_budget();
        let last = state.last.as_ref().map(|id| id.index);
        let shared = SharedState {
            state,
            tail: TailCache::new(Arc::clone(&cache_budget)),
            last_damaged: None,
            conflict: None,
        };
        let sync = SyncState { synced: last, unsynced_bytes: 0, has_failed: false };

        Ok(Self {
            shard,
            engine,
            shared: Arc::new(Mutex::new(shared)),
            sync: Arc::new(watch::Sender::new(sync)),
            last_index: Arc::new(AtomicU64::new(last.unwrap_or(0))),
            purge_limit: watch::Sender::default(),
            pins: LogPins::default(),
            remote: Arc::default(),
            read_buffer: ReadBuffer::new(&cache_budget),
        })
    }

    /// The present state of the log.
    pub(crate) fn state(&self) -> ShardLogState {
        self.shared.lock().state.clone()
    }

    /// The index of the last appended entry. A truncation does not change it; the next append does.
    pub(crate) fn last_index(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.last_index)
    }

    /// Announces that the entries up to `index` are to be purged without waiting for slow followers.
    /// A follower that lacks one of them gets a snapshot.
    pub(crate) fn announce_purge_limit(&self, index: u64) {
        self.purge_limit.send_replace(index);
    }

    /// Receives each call of [`Self::announce_purge_limit`].
    pub(crate) fn watch_purge_limit(&self) -> watch::Receiver<u64> {
        self.purge_limit.subscribe()
    }

    /// Reads a message body, which is a part of an entry's payload. The caller must verify its
    /// checksum. Returns `None` if the entry is purged.
    pub(crate) fn body(&self, location: &BodyLocation) -> io::Result<Option<Bytes>> {
        let cached = match self.shared.lock().tail.get(location.index).map(|entry| &entry.payload) {
            Some(EntryPayload::Normal(payload)) => Some(payload.bytes().clone()),
            _ => None,
        };
        let Some(payload) = cached else {
            return self.engine.read_slice(self.shard, location, &self.read_buffer);
        };

        let from = location.offset as usize;
        let to = from + location.bytes as usize;
        if to <= payload.len() {
            Ok(Some(payload.slice(from..to)))
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
    }

    /// Verifies the entries of this shard on the disk. Each step blocks the thread, and returns the
    /// indexes of the damaged entries that it has found.
    pub(crate) fn scrub(&self) -> impl Iterator<Item = BTreeSet<u64>> {
        let mut next =
            Some(ScrubPosition { only_shard: Some(self.shard), ..ScrubPosition::default() });
        std::iter::from_fn(move || {
            let step = self.engine.scrub(next?, SCRUB_STEP_BYTES);
            next = step.next;
            let own = step.damaged.into_iter().filter(|(shard, _)| *shard == self.shard);
            Some(own.map(|(_, index)| index).collect())
        })
    }

    /// Discards the read buffer, so that the next bodies come from the disk or the entry cache.
    pub(crate) fn clear_read_buffer(&self) {
        self.read_buffer.clear();
    }

    /// Whether entry `index` is durable on this node, or is not in its log.
    pub(crate) fn is_durable(&self, index: u64) -> bool {
        self.is_synced_or_absent(&self.sync.borrow(), index)
    }

    fn is_synced_or_absent(&self, sync: &SyncState, index: u64) -> bool {
        sync.synced >= Some(index)
            || self.shared.lock().state.last.is_none_or(|last| last.index < index)
    }

    /// Waits until [`Self::is_durable`] is true. So it returns at once if the log lacks the entry.
    pub(crate) async fn wait_durable(&self, index: u64) -> io::Result<()> {
        self.wait_for(|sync| self.is_synced_or_absent(sync, index)).await
    }

    /// Waits until the log has entry `index` durably, or has durably purged it. Unlike
    /// [`Self::wait_durable`], this also waits for an entry that is not appended yet.
    pub(crate) async fn wait_synced(&self, index: u64) -> io::Result<()> {
        self.wait_for(|sync| sync.synced >= Some(index)).await
    }

    /// Backpressure for the apply loop: waits until entry `index` is durable, or at most
    /// [`MAX_APPLY_AHEAD_BYTES`] of this log are unsynced.
    pub(crate) async fn wait_for_sync_backlog(&self, index: u64) -> io::Result<()> {
        self.wait_for(|sync| {
            sync.unsynced_bytes <= MAX_APPLY_AHEAD_BYTES || self.is_synced_or_absent(sync, index)
        })
        .await
    }

    /// Waits until `condition` is true. Fails once a write of the log has failed.
    async fn wait_for(&self, condition: impl Fn(&SyncState) -> bool) -> io::Result<()> {
        let mut sync = self.sync.subscribe();
        let reached = sync.wait_for(|sync| sync.has_failed || condition(sync)).await;

        match reached {
            Ok(sync) if !sync.has_failed => Ok(()),
            _ => Err(writer_stopped()),
        }
    }

    /// The pins that keep entries from being purged, unless the volume is nearly full.
    pub(crate) const fn pins(&self) -> &LogPins {
        &self.pins
    }

    /// Remembers that an entry is damaged on the disk.
    pub(crate) fn record_damage(&self, index: u64) {
        let mut shared = self.shared.lock();
        let is_purged = shared.state.purged.as_ref().is_some_and(|purged| purged.index >= index);
        if !is_purged {
            shared.last_damaged = shared.last_damaged.max(Some(index));
        }
    }

    /// The index of the last damaged entry. Earlier entries can be damaged too.
    pub(crate) fn damaged(&self) -> Option<u64> {
        self.shared.lock().last_damaged
    }

    /// Whether the entries `ids` of the leader with `vote` can be in one log with the committed
    /// entries of this replica. Raft assumes that they can. After the first conflict it is never
    /// true again.
    pub(crate) fn agrees_with_leader(
        &self,
        vote: &Vote,
        mut ids: impl Iterator<Item = LogId>,
    ) -> bool {
        let mut shared = self.shared.lock();
        let state = &shared.state;
        // A deposed leader may have other entries, and Raft refuses them.
        let is_current = state.vote.is_none_or(|own| own.leader_id <= vote.leader_id);

        if is_current
            && let Some(committed) = state.committed.max(state.purged)
            && let Some(id) = ids.find(|id| !can_share_log(*id, committed))
        {
            shared.conflict.get_or_insert_with(|| {
                format!(
                    "acknowledged writes are missing on the leader, node {}: its entry {id} \
                     conflicts with committed entry {committed}; copy this node's data directory, \
                     which still has them",
                    vote.leader_id.node_id
                )
            });
        }
        shared.conflict.is_none()
    }

    /// Describes the conflict that [`Self::agrees_with_leader`] has found. It stops the replica.
    pub(crate) fn conflict(&self) -> Option<String> {
        self.shared.lock().conflict.clone()
    }

    /// Frees caches that were not used since the last call.
    pub(crate) fn free_idle_memory(&self) {
        self.shared.lock().tail.free_if_idle();
        self.read_buffer.free_if_idle();
    }

    /// The bytes that the log of all shards takes on the volume.
    pub(crate) fn shared_bytes(&self) -> u64 {
        self.engine.bytes()
    }

    /// The last entry of this shard that is older than the tail of the log. An entry belongs to the
    /// tail if it is within both the newest `tail_bytes` of the shared log and the newest
    /// `tail_entries` of this shard. Returns `None` if all older entries are purged.
    pub(crate) fn last_index_before_tail(&self, tail_bytes: u64, tail_entries: u64) -> Option<u64> {
        let ShardLogState { purged, last, .. } = self.state();
        let purged = purged.map(|id| id.index);
        let last = last?.index;
        if purged >= Some(last) {
            return None;
        }

        let by_bytes = match self.engine.first_within(self.shard, tail_bytes) {
            Some(first) => first.checked_sub(1),
            None => Some(last),
        };
        let by_entries = last.checked_sub(tail_entries);

        by_bytes.max(by_entries).filter(|before_tail| purged < Some(*before_tail))
    }

    /// Entry `index`, if this node has it undamaged.
    pub(crate) fn entry(&self, index: u64) -> Option<Entry> {
        let entries = self.read(index, index.saturating_add(1), usize::MAX).ok()?;
        entries.into_iter().next().filter(|entry| entry.log_id.index == index)
    }

    /// Whether a candidate with this last entry lacks entries that this node had before its
    /// replica was deleted. They may be committed, so it must not get this node's vote.
    pub(crate) fn is_behind_cleared(&self, last: Option<LogId>) -> bool {
        last < self.shared.lock().state.cleared
    }

    /// Removes everything but the vote and the id of the last entry, on which later votes depend.
    /// Nothing else may use the log meanwhile.
    pub(crate) async fn clear(&self) -> io::Result<()> {
        let cleared = {
            let mut shared = self.shared.lock();
            shared.tail.truncate_after(None);
            let vote = shared.state.vote;
            let cleared = shared.state.last.max(shared.state.cleared);
            shared.state = ShardLogState { vote, cleared, ..ShardLogState::default() };
            shared.last_damaged = None;
            shared.conflict = None;
            cleared
        };

        let mut ops = Vec::with_capacity(4);
        if let Some(cleared) = cleared {
            ops.push(LogOp::Cleared(cleared));
        }
        ops.extend([
            LogOp::TruncateFrom { index: 0 },
            LogOp::Purge { upto: reset_id() },
            LogOp::Committed(None),
        ]);
        self.submit_and_wait(ops).await?;

        // Callbacks of earlier appends may have marked the removed entries as synced meanwhile.
        self.shared.lock().tail.truncate_after(None);
        self.sync.send_modify(|sync| sync.synced = None);
        self.last_index.store(0, Ordering::Relaxed);
        Ok(())
    }

    fn submit(&self, ops: Vec<LogOp>, done: Option<Box<dyn FnOnce(io::Result<()>) + Send>>) {
        self.engine.submit(LogJob { shard: self.shard, ops, done });
    }

    async fn submit_and_wait(&self, ops: Vec<LogOp>) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        let done = move |result| {
            // The receiver may have been dropped with its task.
            let _ = sender.send(result);
        };
        self.submit(ops, Some(Box::new(done)));
        receiver.await.map_err(|_| writer_stopped())?
    }

    /// Entries from the cache and this disk. Stops before a damaged entry, and fails if that is the
    /// first one.
    pub(super) fn read(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let (from, disk_to, to) = {
            let shared = self.shared.lock();
            let first = shared.state.purged.as_ref().map_or(0, |id| id.index + 1);
            let end = shared.state.last.as_ref().map_or(0, |id| id.index + 1);
            let from = from.max(first);
            let to = to.min(end);
            if from >= to {
                return Ok(Vec::new());
            }

            if let Some(entries) = shared.tail.read(from, to, max_bytes) {
                return Ok(entries);
            }

            // The read from the disk ends where the cache begins, because cached entries may not be
            // on the disk yet.
            let disk_to = shared.tail.first_index().map_or(to, |first| to.min(first));
            (from, disk_to, to)
        };

        let frames = self.engine.read(self.shard, from, disk_to, max_bytes)?;
        if frames.is_empty() {
            // The disk has nothing in this range. A log can begin at any index, so its first entry
            // may be in the cache.
            let tail = &self.shared.lock().tail;
            let cached = tail.first_index().and_then(|first| tail.read(first, to, max_bytes));
            return Ok(cached.unwrap_or_default());
        }

        let mut entries = Vec::with_capacity(frames.len());
        for frame in &frames {
            match codec::read_entry(frame) {
                Ok(entry) => entries.push(entry),
                Err(_) if !entries.is_empty() => break,
                Err(error) => return Err(io::Error::new(io::ErrorKind::InvalidData, error)),
            }
        }
        Ok(entries)
    }
}

impl RaftLogStorage<Config> for ShardLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Config>, io::Error> {
        let ShardLogState { purged, last, .. } = self.state();
        Ok(LogState { last_purged_log_id: purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.shared.lock().state.vote = Some(*vote);
        self.submit_and_wait(vec![LogOp::Vote(*vote)]).await
    }

    /// The commit index is written together with the next entries. It is only a hint for the next
    /// start of the process, so it needs no fsync of its own.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.shared.lock().state.committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.state().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Config>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut ops = Vec::new();
        let mut appended = Vec::new();
        let mut bytes = 0;
        for mut entry in entries {
            // The checksum is computed here, and not by the log's writer.
            let frame = codec::Frame::compute_and_cache(&mut entry);
            ops.push(LogOp::Append { index: entry.log_id.index, frame });
            bytes += codec::payload_bytes(&entry);
            appended.push(entry);
        }

        let last = appended.last().map(|entry| entry.log_id);
        {
            // The entries can be read from now on, before they are durable.
            let mut shared = self.shared.lock();
            for entry in appended {
                shared.tail.push(entry);
            }
            if let Some(last) = last {
                shared.state.last = Some(last);
                self.last_index.store(last.index, Ordering::Relaxed);
            }
            ops.push(LogOp::Committed(shared.state.committed));
        }

        // An increase cannot unblock a waiter, so none is woken.
        self.sync.send_if_modified(|sync| {
            sync.unsynced_bytes += bytes;
            false
        });

        // The log's writer calls `done` after the fsync.
        let shared = Arc::clone(&self.shared);
        let sync = Arc::clone(&self.sync);
        let done = move |result: io::Result<()>| {
            if result.is_ok()
                && let Some(last) = last
            {
                shared.lock().tail.set_synced(last.index);
            }
            sync.send_modify(|sync| {
                sync.unsynced_bytes -= bytes;
                match &result {
                    Ok(()) => sync.synced = sync.synced.max(last.map(|last| last.index)),
                    Err(_) => sync.has_failed = true,
                }
            });
            callback.io_completed(result);
        };
        self.submit(ops, Some(Box::new(done)));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let upto = last_log_id.as_ref().map(|id| id.index);
        {
            let mut shared = self.shared.lock();
            shared.tail.truncate_after(upto);
            let removes_entries = match (upto, shared.state.last) {
                (Some(upto), Some(last)) => upto < last.index,
                _ => true,
            };
            if removes_entries {
                shared.state.last = last_log_id.or(shared.state.purged);
            }
            shared.last_damaged =
                shared.last_damaged.filter(|last_damaged| Some(*last_damaged) <= upto);
        }

        let index = upto.map_or(0, |upto| upto + 1);
        self.submit_and_wait(vec![LogOp::TruncateFrom { index }]).await?;

        // Earlier appends have called back by now, and may have reported that removed entries are
        // synced.
        self.shared.lock().tail.truncate_after(upto);
        self.sync.send_modify(|sync| sync.synced = sync.synced.min(upto));
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        {
            let mut shared = self.shared.lock();
            shared.tail.purge(log_id.index);
            shared.state.purged = Some(log_id);
            shared.last_damaged =
                shared.last_damaged.filter(|last_damaged| *last_damaged > log_id.index);
            if shared.state.last.is_none_or(|last| last.index < log_id.index) {
                shared.state.last = Some(log_id);
            }
        }

        self.submit_and_wait(vec![LogOp::Purge { upto: log_id }]).await?;
        self.sync.send_modify(|sync| sync.synced = sync.synced.max(Some(log_id.index)));
        Ok(())
    }
}

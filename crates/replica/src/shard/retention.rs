//! Log retention: flushes the rows of a shard to disk, and purges the log entries that are applied
//! to the flushed rows.
//!
//! Message bodies are read directly from the log. So before an entry is purged, a flush relocates
//! the bodies in it that are still needed (live): it copies them into the row store. From oldest to
//! newest, the log has these parts:
//!
//! ```text
//!  purged | waits for relocation (the slack) | kept (KEPT_SEGMENTS)
//! ```
//! The kept part serves followers that were away briefly. It may be larger as long as live bodies
//! make up at least half of it, so that a backlog of messages is not copied. For a slow member, up to
//! `MAX_LOG_RETENTION_FACTOR` times as much is kept. A member that needs more gets a snapshot.
//! A snapshot in transfer pins the entries whose bodies it reads. The pin expires once that much log
//! follows the snapshot (see [`crate::log::Pinned`]).
//!
//! All these sizes shrink with the volume and with its free space (see [`crate::volume`]). The row
//! store is compacted after bodies were deleted, and when space is short. Neither needs new writes.
//!
//! The byte limits apply to all shards together. An idle shard is flushed and purged too, because
//! segments are deleted oldest first: its few old entries would prevent the deletion of all later
//! segments.
//!
//! If an entry is damaged, the log is purged up to it at once. Its bodies are relocated or fetched
//! from peers.
//!
//! Invariant: an entry is purged only after its changes are flushed and its live bodies are
//! relocated, or after the rows were discarded (see `discard`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tercet_machine::Machine;
use tercet_runtime::run_blocking;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::handle::RaftGroup;
use super::membership::is_sending_snapshot;
use super::status::index_of;
use crate::limits::{FLUSH_AFTER_LOG_BYTES, PURGE_INTERVAL, RECLAIM_INTERVAL};

/// After it has freed space in the row store, a replica pauses this many times as long as that
/// took.
const RECLAIM_PAUSE_FACTOR: u32 = 4;
const MAX_RECLAIM_PAUSE: Duration = Duration::from_secs(60);
/// The last snapshot is renewed when this fraction (1/n) of its blob files is no longer in use.
const UNLINKED_DIVISOR: u64 = 4;

/// The indexes whose rise can leave dead data in the row store.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Progress {
    applied: u64,
    relocated: u64,
}

/// Flushes and purges one shard.
pub(super) struct Retention {
    next_purge_at: Instant,
    has_stopped: bool,
    /// The last index of the log at the previous check, while the rows are damaged.
    last_index: Option<u64>,
    /// The task that frees space in the row store. It returns whether it has replaced files.
    reclaim: Option<JoinHandle<bool>>,
    /// The progress when that task began.
    reclaimed_at: Option<Progress>,
    /// When the next one may begin, unless space is short.
    next_reclaim_at: Instant,
    /// The most bytes of blob files that the last snapshot may have links to.
    linked_blob_bytes: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            next_purge_at: Instant::now() + PURGE_INTERVAL,
            has_stopped: false,
            last_index: None,
            reclaim: None,
            reclaimed_at: None,
            next_reclaim_at: Instant::now() + RECLAIM_INTERVAL,
            linked_blob_bytes: 0,
        }
    }
}

impl Retention {
    /// Flushes and purges if that is due.
    pub(super) async fn run_due<M: Machine>(&mut self, shard: &RaftGroup<M>) {
        if self.has_stopped {
            return;
        }
        if let Some(damage) = shard.0.log.conflict() {
            self.has_stopped = true;
            stop(shard, &damage).await;
            return;
        }

        if shard.0.state.halt_if_damaged() {
            self.handle_damaged_rows(shard).await;
            return;
        }
        self.last_index = None;

        if shard.0.state.unflushed_bytes.load(Ordering::Relaxed) > FLUSH_AFTER_LOG_BYTES {
            flush(shard).await;
        }

        if Instant::now() < self.next_purge_at {
            return;
        }
        self.next_purge_at = Instant::now() + PURGE_INTERVAL;
        shard.0.log.free_idle_memory();
        self.purge(shard).await;
    }

    /// Purges the log behind discarded rows. Stops the replica if its log keeps growing on a full
    /// disk.
    async fn handle_damaged_rows<M: Machine>(&mut self, shard: &RaftGroup<M>) {
        let status = shard.status();
        let has_grown = self.last_index.replace(status.last).is_some_and(|last| last < status.last);

        if shard.0.state.rows.is_discarded() && status.purged < status.applied {
            flush(shard).await;
            // If the flush is not done yet, the next call purges.
            let _ = shard.0.raft.trigger().purge_log(status.applied).await;
        } else if has_grown && shard.0.state.metadata.volume.space().is_running_out() {
            // A damaged replica cannot purge its new entries, so they would take the space that the
            // other shards need.
            self.has_stopped = true;
            stop(shard, "the rows are damaged, and the disk has no room for a copy").await;
        }
    }

    /// Requests the flushes that later purges need, frees space in the row store, and purges the
    /// log.
    async fn purge<M: Machine>(&mut self, shard: &RaftGroup<M>) {
        let (applied, flushed, purged) = {
            let metrics = shard.0.raft.metrics();
            let metrics = metrics.borrow_watched();
            (
                index_of(&metrics.last_applied),
                index_of(&metrics.snapshot),
                index_of(&metrics.purged),
            )
        };
        let relocated = shard.0.state.relocated_index.load(Ordering::Relaxed);

        if shard.0.state.relocation_index(&shard.0.log).is_some() {
            flush(shard).await;
        }
        self.reclaim_space(shard, Progress { applied, relocated }).await;

        // A damaged entry can be purged only after its bodies are relocated, so a flush is
        // requested that relocates at least up to that entry.
        let damaged =
            shard.0.state.damaged_purge_index(&shard.0.log).filter(|damaged| *damaged <= applied);
        if let Some(damaged) = damaged
            && damaged > relocated
        {
            shard.0.state.max_unrelocated.fetch_min(applied - damaged, Ordering::Relaxed);
            flush(shard).await;
        }

        let retention_index = shard.0.state.retention_index(&shard.0.log);
        let mut purge_index = last_purgeable(retention_index, damaged, applied, flushed, relocated);
        if purge_index <= purged {
            return;
        }

        let mut purge_limit = shard.0.state.purge_limit_index(&shard.0.log).min(purge_index);
        if shard.0.state.respects_pins() {
            let last_unpinned = shard.0.log.pins().last_unpinned(purge_limit);
            purge_index = purge_index.min(last_unpinned);
            purge_limit = purge_limit.min(last_unpinned);
        }

        // For a member that needs a snapshot, entries are kept as long as the hard limit allows.
        let purge_index = if damaged.is_none() && is_sending_snapshot(shard, purged) {
            purge_limit
        } else {
            purge_index
        };
        if purge_index > purged
            && let Err(error) = shard.0.raft.trigger().purge_log(purge_index).await
        {
            tracing::warn!(shard = shard.0.id.0, %error, "cannot purge the log");
        }

        // Raft itself would keep entries for a slow follower without limit. This ends the append
        // stream of any follower behind the limit, so that Raft can purge those entries.
        shard.0.log.announce_purge_limit(purge_limit);
    }

    /// Frees the space of deleted bodies and rows in the background.
    async fn reclaim_space<M: Machine>(&mut self, shard: &RaftGroup<M>, progress: Progress) {
        if let Some(task) = self.reclaim.take_if(|task| task.is_finished())
            && task.await.unwrap_or(false)
        {
            self.reclaimed_at = None;
            // This drops the last snapshot, which has hard links to the old files.
            flush(shard).await;
        }

        // RocksDB's own compactions delete files too.
        let blob_bytes = shard.0.state.rows.blob_bytes();
        if blob_bytes < self.linked_blob_bytes - self.linked_blob_bytes / UNLINKED_DIVISOR {
            self.linked_blob_bytes = 0;
            flush(shard).await;
        }
        self.linked_blob_bytes = self.linked_blob_bytes.max(blob_bytes);

        let volume = shard.0.state.metadata.volume.clone();
        let rows = Arc::clone(&shard.0.state.rows);
        let is_short = volume.space().is_short();
        let is_due = if is_short {
            self.reclaimed_at != Some(progress)
        } else {
            rows.has_dead_bodies() && Instant::now() >= self.next_reclaim_at
        };
        // A checkpoint that is being read keeps the old files, so a compaction would only add new
        // ones.
        if !is_due || self.reclaim.is_some() || !shard.0.log.pins().is_empty() {
            return;
        }

        self.next_reclaim_at = Instant::now() + RECLAIM_INTERVAL;
        if is_short {
            self.reclaimed_at = Some(progress);
            // There may be no room for both the old files and the new ones.
            flush(shard).await;
        }

        let id = shard.0.id.0;
        self.reclaim = Some(tercet_runtime::spawn(async move {
            let began = Instant::now();
            let reclaimed = run_blocking(move || {
                rows.reclaim_space(&volume).unwrap_or_else(|error| {
                    tracing::warn!(shard = id, %error, "cannot free the space of deleted rows");
                    false
                })
            });
            let may_free_more = reclaimed.await.unwrap_or(false);

            let pause = began.elapsed() * RECLAIM_PAUSE_FACTOR;
            sleep(pause.clamp(PURGE_INTERVAL, MAX_RECLAIM_PAUSE)).await;
            may_free_more
        }));
    }
}

/// The last entry that may be purged; 0 if there is none. All arguments are log indexes.
fn last_purgeable(
    retention_index: u64,
    damaged: Option<u64>,
    applied: u64,
    flushed: u64,
    relocated: u64,
) -> u64 {
    retention_index.max(damaged.unwrap_or(0)).min(applied).min(flushed).min(relocated)
}

/// Stops a replica with damage that cannot be repaired. The other members continue.
pub(super) async fn stop<M: Machine>(shard: &RaftGroup<M>, damage: &str) {
    tracing::error!(
        shard = shard.0.id.0,
        damage,
        "the replica stops: its data is damaged, and the node must be replaced"
    );
    shard.0.leadership.stop(&shard.0.raft).await;
}

/// Makes all applied entries and repairs durable in the row store.
pub(super) async fn flush<M: Machine>(shard: &RaftGroup<M>) {
    shard.0.state.unflushed_bytes.store(0, Ordering::Relaxed);
    if let Err(error) = shard.0.raft.trigger().snapshot().await {
        tracing::warn!(shard = shard.0.id.0, %error, "cannot flush the rows");
    }
}

#[cfg(test)]
mod tests {
    use super::last_purgeable;

    #[test]
    fn purge_never_passes_what_is_flushed_and_relocated() {
        // The damaged, applied, flushed and relocated entry, and the result at retention index 50.
        let table = [
            (None, 90, 90, 90, 50),
            (None, 40, 90, 90, 40),
            (None, 90, 30, 90, 30),
            (None, 90, 90, 20, 20),
            (Some(10), 90, 90, 90, 50),
            (Some(70), 90, 90, 90, 70),
            (Some(70), 90, 60, 90, 60),
            (Some(70), 90, 90, 0, 0),
        ];
        for row @ (damaged, applied, flushed, relocated, expected) in table {
            let index = last_purgeable(50, damaged, applied, flushed, relocated);
            assert_eq!(index, expected, "{row:?}");
        }
    }
}

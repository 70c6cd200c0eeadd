//! Log retention: flushes the rows of a group to disk, and purges the log entries that are applied
//! to the flushed rows.
//!
//! Message bodies are read directly from the log. So before an entry is purged, a flush relocates
//! the bodies in it that are still needed (live): it copies them into the row store. From oldest to
//! newest, the log has these parts:
//!
//! ```text
//!  purged | waits for relocation (up to LOG_BYTES_SLACK) | kept (LOG_BYTES_KEPT)
//! ```
//! The kept part serves followers that were away briefly. It may exceed `LOG_BYTES_KEPT` as long as
//! live bodies make up at least half of it, so that a backlog of messages is not copied. For a slow
//! member, or one that receives a snapshot, up to `MAX_LOG_RETENTION_FACTOR` times as much is kept.
//! A member that needs more gets a snapshot.
//!
//! The byte limits apply to all groups together. An idle group is flushed and purged too, because
//! segments are deleted oldest first: its few old entries would prevent the deletion of all later
//! segments.
//!
//! If an entry is damaged, the log is purged up to it at once. Its bodies are relocated or fetched
//! from peers.
//!
//! Invariant: an entry is purged only after its changes are flushed and its live bodies are
//! relocated.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use machine::Machine;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::Instant;

use super::handle::Group;
use super::membership::is_sending_snapshot;
use crate::limits::FLUSH_AFTER_LOG_BYTES;

/// How often a replica checks what it can purge.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Flushes and purges one group.
pub(super) struct Retention {
    next_purge_at: Instant,
    has_stopped: bool,
}

impl Default for Retention {
    fn default() -> Self {
        Self { next_purge_at: Instant::now() + PURGE_INTERVAL, has_stopped: false }
    }
}

impl Retention {
    /// Flushes and purges if that is due.
    pub(super) async fn run_due<M: Machine>(&mut self, group: &Group<M>) {
        if self.has_stopped {
            return;
        }
        if let Some(damage) = group.damage() {
            self.has_stopped = true;
            stop(group, &damage).await;
            return;
        }
        if group.0.state.unflushed_bytes.load(Ordering::Relaxed) > FLUSH_AFTER_LOG_BYTES {
            flush(group).await;
        }
        if Instant::now() < self.next_purge_at {
            return;
        }
        self.next_purge_at = Instant::now() + PURGE_INTERVAL;
        group.0.log.release_idle_memory();
        let (applied, flushed, purged) = {
            let metrics = group.0.raft.metrics();
            let metrics = metrics.borrow_watched();
            let index =
                |id: &Option<crate::raft_types::LogId>| id.as_ref().map_or(0, |id| id.index);
            (index(&metrics.last_applied), index(&metrics.snapshot), index(&metrics.purged))
        };
        if group.0.state.needs_live_count() {
            count_live_log_bytes(group);
        }
        let relocated = group.0.state.relocated_index.load(Ordering::Relaxed);
        if group.0.state.needs_relocation(&group.0.log) {
            flush(group).await;
        }
        // A damaged entry can be purged only after its bodies are relocated, so a flush is
        // requested that relocates at least up to that entry.
        let damaged =
            group.0.state.damaged_purge_index(&group.0.log).filter(|damaged| *damaged <= applied);
        if let Some(damaged) = damaged.filter(|damaged| *damaged > relocated) {
            group.0.state.max_unrelocated.fetch_min(applied - damaged, Ordering::Relaxed);
            flush(group).await;
        }
        let retention_index = group.0.state.retention_index(&group.0.log);
        let purge_index = last_purgeable(retention_index, damaged, applied, flushed, relocated);
        if purge_index <= purged || group.0.log.has_purge_hold() {
            return;
        }
        // For a member that needs a snapshot, entries are kept as long as the hard limit allows.
        let purge_limit = group.0.state.purge_limit_index(&group.0.log).min(purge_index);
        let purge_index = if damaged.is_none() && is_sending_snapshot(group, purged) {
            purge_limit
        } else {
            purge_index
        };
        if purge_index > purged
            && let Err(error) = group.0.raft.trigger().purge_log(purge_index).await
        {
            tracing::warn!(group = group.0.id.0, %error, "cannot purge the log");
        }
        // Raft itself would keep entries for a slow follower without limit. Raising `purge_limit`
        // ends the append stream of any follower behind it, so that Raft can purge those entries.
        group.0.log.purge_limit().fetch_max(purge_limit, Ordering::Relaxed);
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

/// Counts, in the background, the bytes of the bodies in the log that are still needed.
fn count_live_log_bytes<M: Machine>(group: &Group<M>) {
    let (id, rows) = (group.0.id.0, Arc::clone(&group.0.state.rows));
    tokio::task::spawn_blocking(move || {
        if let Err(error) = rows.count_live_log_bytes() {
            tracing::warn!(group = id, %error, "cannot count the live bodies in the log");
        }
    });
}

/// Stops a replica with damage that cannot be repaired. The other members continue.
pub(super) async fn stop<M: Machine>(group: &Group<M>, damage: &str) {
    tracing::error!(
        group = group.0.id.0,
        damage,
        "the replica stops: its data is damaged, and the node must be replaced"
    );
    if group.0.state.needs_live_count() {
        // No group purges the shared log until every group has counted its live bytes.
        count_live_log_bytes(group);
    }
    if let Err(error) = group.0.raft.shutdown().await {
        tracing::warn!(group = group.0.id.0, %error, "the group did not stop cleanly");
    }
}

/// Makes all applied entries and repairs durable in the row store.
pub(super) async fn flush<M: Machine>(group: &Group<M>) {
    group.0.state.unflushed_bytes.store(0, Ordering::Relaxed);
    if let Err(error) = group.0.raft.trigger().snapshot().await {
        tracing::warn!(group = group.0.id.0, %error, "cannot flush the rows");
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

//! The apply loop: applies committed entries to the state machine and sends the answers.
//!
//! ```text
//!  committed entries ─> up to 256 at a time ─> Applier::apply ─> state machine ─> rows ─> answers
//! ```
//! The shard halts at the first entry that it cannot apply. Raft does not notice: it counts all
//! entries that it has passed to this loop as applied. The halt ends when a snapshot from another
//! member replaces the rows of this replica. This loop then reads the entries after the halt from
//! the log by itself.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::OptionalSend;
use openraft::storage::{
    EntryResponder, RaftLogReader as _, RaftSnapshotBuilder, RaftStateMachine,
};
use parking_lot::Mutex;
use tercet_runtime::{run_blocking, run_in_place};

use super::applied_state::Applier;
use super::snapshot::SnapshotData;
use crate::codec::payload_bytes;
use crate::limits::MAX_APPLY_INLINE_BYTES;
use crate::log::{ShardLog, missing_entry};
use crate::raft_types::{Config, Entry, LogId, Snapshot, SnapshotMeta, StoredMembership};

/// The most entries that are applied as one batch.
const MAX_BATCH_ENTRIES: usize = 256;
/// A batch takes no further entry once it has this size. All its commands are decoded at once, and
/// can then take a hundred times as much memory.
const FULL_BATCH_BYTES: usize = 1024 * 1024;

/// The newest snapshot of a shard.
type CurrentSnapshot = Arc<Mutex<Option<Snapshot<SnapshotData>>>>;

/// Applies the entries of a shard. This is openraft's state machine.
pub(crate) struct ApplyLoop {
    state: Arc<dyn Applier>,
    log: ShardLog,
    current: CurrentSnapshot,
    /// The first entry that Raft has not passed to this loop yet.
    next_index: u64,
}

impl ApplyLoop {
    pub(crate) fn new(state: Arc<dyn Applier>, log: ShardLog) -> Self {
        Self { state, log, current: Arc::default(), next_index: 0 }
    }

    /// Replaces the rows of a halted shard by those of a member that has applied the entry.
    pub(crate) async fn rebuild(&mut self, snapshot: Snapshot<SnapshotData>) -> io::Result<()> {
        let required = self.state.required_index();
        let snapshot_index = snapshot.meta.last_log_id.map(|id| id.index);
        if required.is_none_or(|required| snapshot_index < Some(required.0)) {
            return Ok(());
        }

        run_in_place(|| self.state.install(&snapshot.meta, &snapshot.snapshot))?;
        *self.current.lock() = Some(snapshot);
        tracing::warn!(shard = self.state.shard.0, "replaced the rows of the halted replica");
        self.catch_up().await
    }

    /// Reads the unapplied entries that Raft has passed from the log, and applies them. If all can
    /// be applied, the shard is not halted any more.
    async fn catch_up(&mut self) -> io::Result<()> {
        loop {
            let applied = self.state.position.lock().applied;
            let from = applied.map_or(0, |applied| applied.index + 1);
            if from >= self.next_index {
                *self.state.halted.lock() = None;
                break;
            }

            let entries = self.read_entries(from).await?;
            let first = entries.first().map(|entry| entry.log_id.index);
            let count = entries.len();
            // The first entry of a log can have any index.
            if first.is_none_or(|first| applied.is_some() && first != from) {
                return Err(missing_entry(from));
            }

            if run_in_place(|| self.state.apply(entries))?.len() < count {
                // The shard has halted again, at a later entry.
                break;
            }
        }

        // Wakes tasks that wait until the shard continues.
        self.state.applied_index.send_modify(|_| {});
        Ok(())
    }

    /// Reads a limited number of entries from `from` on, but none that Raft has not passed yet.
    async fn read_entries(&mut self, from: u64) -> io::Result<Vec<Entry>> {
        self.log.limited_get_log_entries(from, self.next_index).await
    }

    fn snapshot_builder(&self) -> RowSnapshotBuilder {
        RowSnapshotBuilder {
            state: Arc::clone(&self.state),
            log: self.log.clone(),
            current: Arc::clone(&self.current),
        }
    }
}

impl RaftStateMachine<Config> for ApplyLoop {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = RowSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let position = self.state.position.lock().clone();
        Ok((position.applied, position.membership))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Config>, io::Error>> + Unpin + OptionalSend,
    {
        let mut committed = entries.fuse();
        while let Some(first) = committed.next().await {
            let mut entries = Vec::new();
            let mut responders = Vec::new();
            let mut bytes = 0;
            let applied = self.state.position.lock().applied;
            // `ready_chunks` would allocate room for a full batch each time.
            let ready = std::iter::from_fn(|| committed.next().now_or_never().flatten());
            for item in std::iter::once(first).chain(ready).take(MAX_BATCH_ENTRIES) {
                let (entry, responder) = item?;
                self.next_index = entry.log_id.index + 1;
                // After a halted replica was rebuilt from a snapshot, its rows can already include
                // entries that Raft passes only now. A replica that is still halted applies none,
                // so it need not read them.
                if Some(entry.log_id) > applied && self.state.halted_at().is_none() {
                    let entry = self.log.complete_prefetched(entry).await?;
                    bytes += payload_bytes(&entry);
                    entries.push(entry);
                    responders.push(responder);
                }
                if bytes >= FULL_BATCH_BYTES {
                    break;
                }
            }

            if self.state.halted_at().is_some() {
                // Dropping the responders reports to the callers that the outcome is unknown.
                continue;
            }

            // The entries are committed, so the replies need not wait for the local fsync. Only the
            // flush of rows does.
            if let Some(last) = entries.last() {
                self.log.wait_for_sync_backlog(last.log_id.index).await?;
            }

            // This task has just woken Raft's core, which runs next on this thread. A large batch
            // would block it, so that nothing is appended, sent or committed meanwhile.
            let answers = if bytes <= MAX_APPLY_INLINE_BYTES {
                self.state.apply(entries)?
            } else {
                run_in_place(|| self.state.apply(entries))?
            };

            for (responder, answer) in responders.into_iter().zip(answers) {
                if let Some(responder) = responder {
                    responder.send(answer);
                }
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.snapshot_builder()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        // An installation opens a database and loads the state machine, and a node that was down
        // gets snapshots of many shards at once. So it must not block the runtime's worker threads.
        run_in_place(|| self.state.install(meta, &snapshot))?;

        // Raft installs only snapshots that include all entries that it has passed.
        *self.state.halted.lock() = None;
        *self.current.lock() = Some(Snapshot { meta: meta.clone(), snapshot });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<SnapshotData>>, io::Error> {
        // The log must continue after the snapshot.
        let purged = self.log.state().purged.map(|id| id.index);
        let current = self.current.lock().clone().filter(|current| {
            !current.snapshot.has_failed() && current.meta.last_log_id.map(|id| id.index) >= purged
        });
        let nothing_applied = self.state.position.lock().applied.is_none();
        if current.is_some() || nothing_applied {
            return Ok(current);
        }

        // A starting node or a follower waits for this snapshot, so the slow relocation of bodies
        // is left out (`upto` is 0).
        match self.snapshot_builder().build(0).await? {
            Some(snapshot) => Ok(Some(snapshot)),
            None => Ok(Some(unavailable(self.state.position.lock().meta()))),
        }
    }
}

/// Builds a snapshot: flushes the rows and copies them. Then the log can be purged, and followers
/// that are far behind can get the copy.
pub(crate) struct RowSnapshotBuilder {
    state: Arc<dyn Applier>,
    log: ShardLog,
    current: CurrentSnapshot,
}

impl RaftSnapshotBuilder<Config> for RowSnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot<SnapshotData>, io::Error> {
        let meta = self.state.position.lock().meta();
        if self.state.rows.is_discarded() {
            // Raft purges only the entries that a snapshot covers.
            return Ok(unavailable(meta));
        }

        let applied = meta.last_log_id.map_or(0, |id| id.index);
        let max_unrelocated = self.state.max_unrelocated.load(Ordering::Relaxed);
        let needed_upto = self.state.relocation_index(&self.log).unwrap_or(0).min(applied);
        let requested_upto = applied.saturating_sub(max_unrelocated);
        let snapshot = self.build(needed_upto.max(requested_upto)).await?;

        if self.state.metadata.volume.space().is_short() {
            // Its hard links would keep the files that compactions delete.
            let unlinked = self.current.lock().take();
            run_in_place(|| drop(unlinked));
        }

        // Resets the request for relocation, unless a different one has arrived meanwhile.
        let _ = self.state.max_unrelocated.compare_exchange(
            max_unrelocated,
            u64::MAX,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );

        // Raft ignores a snapshot without entries, so it purges nothing for it.
        Ok(snapshot.unwrap_or_else(|| unavailable(SnapshotMeta::default())))
    }
}

/// The empty snapshot that Raft gets while the rows are damaged. An error would stop Raft, and with
/// it the process.
fn unavailable(meta: SnapshotMeta) -> Snapshot<SnapshotData> {
    Snapshot { meta, snapshot: SnapshotData::unavailable() }
}

impl RowSnapshotBuilder {
    /// Copies the message bodies in entries up to `upto` from the log into the row store, flushes
    /// the rows, and returns a snapshot of them. Returns `None` if they are damaged.
    async fn build(&self, upto: u64) -> io::Result<Option<Snapshot<SnapshotData>>> {
        let rows = Arc::clone(&self.state.rows);
        self.state.unflushed_bytes.store(0, Ordering::Relaxed);
        let relocated = self.state.relocated_index.load(Ordering::Relaxed);

        let flushed = run_blocking(move || {
            let relocation = if upto > relocated { rows.relocate_bodies(upto) } else { Ok(()) };
            match relocation.and_then(|()| rows.checkpoint()) {
                Ok(checkpoint) => Ok(Some(checkpoint)),
                Err(_) if rows.damage().is_some() || rows.latent_damage().is_some() => Ok(None),
                Err(failure) => Err(io::Error::other(failure)),
            }
        });
        let Some((position, mut data)) = flushed.await.map_err(io::Error::other)?? else {
            return Ok(None);
        };

        self.state.relocated_index.fetch_max(upto, Ordering::Relaxed);
        data.relocated_index = relocated.max(upto);
        let snapshot = Snapshot { meta: position.meta(), snapshot: data };
        set_current(&self.current, &snapshot);
        Ok(Some(snapshot))
    }
}

/// Replaces the current snapshot, unless a newer one was installed meanwhile. The log continues
/// after the newer one, so a follower could not continue from the older one.
fn set_current(current: &Mutex<Option<Snapshot<SnapshotData>>>, built: &Snapshot<SnapshotData>) {
    let mut current = current.lock();
    if current.as_ref().is_none_or(|current| current.meta.last_log_id <= built.meta.last_log_id) {
        *current = Some(built.clone());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::state::Position;
    use crate::state::tests::id;

    #[test]
    fn snapshot_that_was_installed_during_a_build_stays_current() {
        let current = Mutex::new(None);
        for (built, expected) in [(5, 5), (9, 9), (7, 9), (12, 12)] {
            let position = Position { applied: Some(id(built)), ..Position::default() };
            let snapshot = SnapshotData::of_memory(BTreeMap::new());
            set_current(&current, &Snapshot { meta: position.meta(), snapshot });
            let last = current.lock().as_ref().and_then(|current| current.meta.last_log_id);
            assert_eq!(last, Some(id(expected)), "{built} was built");
        }
    }
}

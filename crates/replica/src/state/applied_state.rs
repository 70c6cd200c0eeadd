//! The applied state of a shard: its state machine and its rows (key-value pairs). The apply loop
//! changes it, and all readers use it. The state machine runs inside a [`Host`], which adds client
//! sessions and the outbox.
//!
//! This file also decides how much of the log is kept. Message bodies stay in the log entries that
//! brought them, and are called live while a row refers to them. Before the log is purged, live
//! bodies are relocated, that is, copied into the row store.
//!
//! The apply loop and Raft use it through the trait [`Applier`], so that they are compiled once and
//! not for each state machine.

use std::any::Any;
use std::io;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use openraft::EntryPayload;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tercet_machine::{
    AppliedBatch, FeatureLevel, HaltReason, Halted, Host, LoadError, LogIndex, Machine,
    MemoryStore, RecoveryState, Rows, ShardId, TimestampMs,
};
use tercet_runtime::run_in_place;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::body_relocation::drop_damaged_bodies;
use super::change_listener::ChangeListener;
use super::engine::{Position, RowEngine};
use super::snapshot::SnapshotData;
use crate::codec;
use crate::identity::NodeMetadata;
use crate::limits::{
    KEPT_SEGMENTS, LOG_ENTRIES_SLACK_DIVISOR, MAX_APPLY_LOCK_WAIT, MAX_LOG_RETENTION_FACTOR,
    log_entries_kept,
};
use crate::log::ShardLog;
use crate::raft_types::{Answers, Entry, SnapshotMeta, StoredMembership};
use crate::volume::LogSizes;

/// The state machine of a shard with its rows.
///
/// Invariant: while `host` is locked for reading, host and rows have applied the same entries.
pub(crate) struct AppliedState<M: Machine> {
    pub host: RwLock<Host<M>>,
    progress: ApplyProgress,
}

impl<M: Machine> Deref for AppliedState<M> {
    type Target = ApplyProgress;

    fn deref(&self) -> &ApplyProgress {
        &self.progress
    }
}

/// The part of the state that does not depend on the state machine.
pub(crate) struct ApplyProgress {
    pub shard: ShardId,
    pub rows: Arc<dyn RowEngine>,
    pub position: Mutex<Position>,
    /// The entry that could not be applied and has halted the shard.
    pub halted: Mutex<Option<Halted>>,
    /// Notified when the shard halts.
    pub on_halt: Notify,
    pub metadata: NodeMetadata,
    /// The shard's feature level.
    pub feature_level: AtomicU32,
    time_epoch: AtomicU64,
    /// The time of the last applied entry, in milliseconds since the Unix epoch.
    time_ms: AtomicU64,
    /// A copy of [`Host::recovery`], for readers that must not wait for a batch.
    recovery: Mutex<RecoveryState>,
    /// Whether expiry and overdue schedules were suspended: the last reading of
    /// [`Machine::is_expiry_suspended`].
    was_expiry_suspended: AtomicBool,
    /// Log bytes that were applied since the last flush of rows.
    pub unflushed_bytes: AtomicU64,
    /// No flushed row needs the body of an entry up to this one, so the log can be purged up to it.
    pub relocated_index: AtomicU64,
    /// A request to the next flush: relocate the bodies of all entries into the store, except for
    /// this many newest entries. `u64::MAX` means that there is no request.
    pub max_unrelocated: AtomicU64,
    /// The index of the last applied entry.
    pub applied_index: watch::Sender<u64>,
    /// When this node last applied an entry that set the time of the state machine. It is changed
    /// only while the host is locked.
    time_updated: Mutex<Instant>,
    /// Notified when the outbox has records.
    pub outbox_ready: Notify,
    pub change_listener: OnceLock<Arc<dyn ChangeListener>>,
    /// Whether the node has left the shard, so that nothing more is applied. It is set only while
    /// the host is locked.
    is_stopped: AtomicBool,
}

impl ApplyProgress {
    fn notify_changes(&self, rows: Option<&Rows>) {
        if let (Some(listener), Some(rows)) = (self.change_listener.get(), rows) {
            for (key, _) in rows.changes() {
                listener.on_row_change(key);
            }
        }
    }

    /// Reports to the change listener that any row can have changed.
    pub(crate) fn notify_reset(&self) {
        if let Some(listener) = self.change_listener.get() {
            listener.on_reset();
        }
    }

    /// The state of the shard after a restore or a recovery.
    pub(crate) fn recovery(&self) -> RecoveryState {
        *self.recovery.lock()
    }

    fn record_recovery(&self, recovery: RecoveryState) {
        let before = std::mem::replace(&mut *self.recovery.lock(), recovery);
        let lost_records = recovery.lost_records.saturating_sub(before.lost_records);
        if lost_records > 0 {
            let shard = self.shard.0;
            tracing::warn!(
                shard,
                lost_records,
                "records of another shard were lost with the majority"
            );
        }
    }

    /// The entry at which the shard is halted.
    pub(crate) fn halted_at(&self) -> Option<LogIndex> {
        self.halted.lock().as_ref().map(|halted| halted.index)
    }

    /// See [`Halted::required_index`]. Returns `None` unless the shard is halted.
    pub(crate) fn required_index(&self) -> Option<LogIndex> {
        self.halted.lock().as_ref().map(Halted::required_index)
    }

    fn halt(&self, halted: Halted) {
        tracing::error!(
            shard = self.shard.0,
            index = halted.index.0,
            reason = %halted.reason,
            "the shard is halted on this node"
        );
        *self.halted.lock() = Some(halted);
        self.on_halt.notify_one();
        self.notify_reset();
    }

    /// Halts before the next entry if the rows are damaged, and returns whether they are. The
    /// caller has locked the host.
    fn halt_if_damaged_locked(&self) -> bool {
        let Some(damage) = self.rows.damage() else { return false };
        if self.halted_at().is_none() {
            let index = LogIndex(*self.applied_index.borrow() + 1);
            self.halt(Halted { index, reason: HaltReason::Damaged(damage) });
        }
        true
    }

    /// The result of a batch whose rows could not be read or written. An error stops the process.
    fn after_store_failure(&self, error: io::Error) -> io::Result<Vec<Answers>> {
        if self.halt_if_damaged_locked() { Ok(Vec::new()) } else { Err(error) }
    }

    fn check_running(&self) -> io::Result<()> {
        if self.is_stopped.load(Ordering::Relaxed) {
            Err(io::Error::other("this node has left the shard"))
        } else {
            Ok(())
        }
    }
}

impl<M: Machine> AppliedState<M> {
    /// Loads the state machine from its rows.
    pub(crate) fn load(
        shard: ShardId,
        rows: Arc<dyn RowEngine>,
        metadata: NodeMetadata,
    ) -> Result<Self, LoadError> {
        let position = rows.position()?;
        let level = metadata.level.supported();
        let host = match Host::load(shard, &*rows, level) {
            // The replica halts below, so nothing is applied to the empty state.
            Err(_) if rows.damage().is_some() && position.membership.nodes().count() > 1 => {
                Host::load(shard, &MemoryStore::default(), level)?
            }
            loaded => loaded?,
        };

        let applied_index = position.applied.as_ref().map_or(0, |id| id.index);
        let progress = ApplyProgress {
            shard,
            feature_level: AtomicU32::new(host.feature_level().0),
            time_epoch: AtomicU64::new(host.time_epoch()),
            time_ms: AtomicU64::new(host.now().0),
            recovery: Mutex::new(host.recovery()),
            was_expiry_suspended: AtomicBool::new(false),
            metadata,
            rows,
            position: Mutex::new(position),
            halted: Mutex::new(None),
            on_halt: Notify::new(),
            unflushed_bytes: AtomicU64::new(0),
            relocated_index: AtomicU64::new(0),
            max_unrelocated: AtomicU64::new(u64::MAX),
            applied_index: watch::Sender::new(applied_index),
            time_updated: Mutex::new(Instant::now()),
            outbox_ready: Notify::new(),
            change_listener: OnceLock::new(),
            is_stopped: AtomicBool::new(false),
        };

        progress.halt_if_damaged_locked();
        Ok(Self { host: RwLock::new(host), progress })
    }

    /// Halts the replica if its rows are damaged, and returns whether they are.
    pub(crate) fn halt_if_damaged(&self) -> bool {
        if self.rows.damage().is_none() {
            return false;
        }

        // Under the lock no batch is applied, and no snapshot installed.
        let _host = self.read_host();
        self.halt_if_damaged_locked()
    }

    /// Locks the host for reading, between two batches. If the wait takes long, the runtime moves
    /// the other tasks of this thread to another one.
    pub(crate) fn read_host(&self) -> RwLockReadGuard<'_, Host<M>> {
        self.host
            .try_read_for(MAX_APPLY_LOCK_WAIT)
            .unwrap_or_else(|| run_in_place(|| self.host.read()))
    }

    /// As [`Self::read_host`], for changes.
    fn write_host(&self) -> RwLockWriteGuard<'_, Host<M>> {
        self.host
            .try_write_for(MAX_APPLY_LOCK_WAIT)
            .unwrap_or_else(|| run_in_place(|| self.host.write()))
    }

    /// The time of the last applied entry, plus the time since it was applied here.
    pub(crate) fn machine_time(&self) -> TimestampMs {
        let host = self.read_host();
        let elapsed = self.time_updated.lock().elapsed().as_millis();
        host.now().plus(u64::try_from(elapsed).unwrap_or(u64::MAX))
    }

    /// See [`Machine::is_expiry_suspended`]. This does not wait while a batch is applied.
    pub(crate) fn is_expiry_suspended(&self) -> bool {
        if let Some(host) = self.host.try_read() {
            self.was_expiry_suspended
                .store(host.machine().is_expiry_suspended(), Ordering::Relaxed);
        }
        self.was_expiry_suspended.load(Ordering::Relaxed)
    }

    /// Applies a batch. If the state machine panics, it is loaded again from its rows, and the
    /// inner error is a halt at the first entry of the batch. The outer error is a failure of the
    /// store.
    fn apply_batch(
        &self,
        host: &mut Host<M>,
        entries: &[(LogIndex, Bytes)],
    ) -> io::Result<Result<AppliedBatch, Halted>> {
        // `AssertUnwindSafe` is sound: after a panic the host is reloaded before anything reads it.
        let result = catch_unwind(AssertUnwindSafe(|| host.apply(entries, &*self.rows)));
        let panic = match result {
            Ok(result) => return result.map(Ok).map_err(io::Error::other),
            Err(panic) => panic,
        };

        self.reload(host)?;
        let index = entries.first().map_or(LogIndex(0), |(index, _)| *index);
        Ok(Err(Halted { index, reason: HaltReason::Panicked(panic_message(&*panic)) }))
    }

    fn reload(&self, host: &mut Host<M>) -> io::Result<()> {
        *host = Host::load(self.shard, &*self.rows, self.metadata.level.supported())
            .map_err(io::Error::other)?;
        Ok(())
    }

    /// Copies the values that readers need without waiting for the lock on the host.
    fn publish_host_state(&self, host: &Host<M>) -> io::Result<()> {
        self.record_feature_level(host.feature_level())?;
        self.time_epoch.store(host.time_epoch(), Ordering::Relaxed);
        self.time_ms.store(host.now().0, Ordering::Relaxed);
        self.record_recovery(host.recovery());
        Ok(())
    }

    fn apply_one_by_one(&self, entries: Vec<Entry>) -> io::Result<Vec<Answers>> {
        let mut answers = Vec::with_capacity(entries.len());
        for entry in entries {
            let answer = self.apply(vec![entry])?;
            if answer.is_empty() {
                break;
            }
            answers.extend(answer);
        }
        Ok(answers)
    }

    /// Deletes the damaged bodies of a replica that has no peer to repair them. If they were kept,
    /// each attempt to send a snapshot would fail on them. Returns their number.
    pub(crate) fn drop_damaged_bodies(&self) -> io::Result<usize> {
        let _host = self.write_host();
        drop_damaged_bodies(&*self.rows).map_err(io::Error::other)
    }

    /// Deletes the rows and halts, unless they are no longer at the index `applied`. The log can
    /// then be purged up to that index.
    pub(crate) fn discard_rows(&self, applied: u64) -> io::Result<()> {
        let _host = self.write_host();
        self.check_running()?;
        if *self.applied_index.borrow() != applied {
            return Err(io::Error::other("the replica has applied further entries"));
        }

        let position = self.position.lock().clone();
        let discarded = self.rows.discard(&position);
        self.halt_if_damaged_locked();
        discarded.map_err(io::Error::other)
    }

    /// Stops applying entries. Raft's task may still run for a while.
    pub(crate) fn stop_applying(&self) {
        let _host = self.write_host();
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

/// What the apply loop needs of a shard.
pub(crate) trait Applier: Deref<Target = ApplyProgress> + Send + Sync + 'static {
    /// Applies a batch and commits it. Returns the answers for each entry. If there are fewer
    /// answers than entries, the shard is halted at the next entry.
    fn apply(&self, entries: Vec<Entry>) -> io::Result<Vec<Answers>>;

    /// Replaces the state by a snapshot. A halted shard stays halted.
    fn install(&self, meta: &SnapshotMeta, snapshot: &SnapshotData) -> io::Result<()>;
}

impl<M: Machine> Applier for AppliedState<M> {
    fn apply(&self, entries: Vec<Entry>) -> io::Result<Vec<Answers>> {
        let commands: Vec<(LogIndex, Bytes)> = entries.iter().filter_map(commands_of).collect();
        let mut host = self.write_host();
        self.check_running()?;
        if self.rows.is_discarded() {
            return Ok(Vec::new());
        }

        let batch = if commands.is_empty() {
            None
        } else {
            match self.apply_batch(&mut host, &commands) {
                Err(error) => return self.after_store_failure(error),
                Ok(Ok(batch)) => Some(batch),
                // One of the entries causes a panic. Those before it can be applied.
                Ok(Err(_)) if entries.len() > 1 => {
                    drop(host);
                    return self.apply_one_by_one(entries);
                }
                Ok(Err(halted)) => {
                    self.halt(halted);
                    return Ok(Vec::new());
                }
            }
        };

        self.publish_host_state(&host)?;
        if batch.is_some() {
            *self.time_updated.lock() = Instant::now();
        }
        let (rows, answers, halted) = match batch {
            Some(AppliedBatch { rows, answers, halted }) => (Some(rows), answers, halted),
            None => (None, Vec::new(), None),
        };

        // Advance the position over the entries before the halt, if there is one, and collect their
        // answers.
        let mut position = self.position.lock().clone();
        let mut bytes = 0;
        let mut replies = Vec::with_capacity(entries.len());
        let mut answers = answers.into_iter();
        for entry in entries {
            if halted.as_ref().is_some_and(|halted| entry.log_id.index >= halted.index.0) {
                break;
            }

            bytes += codec::payload_bytes(&entry) as u64;
            position.applied = Some(entry.log_id);
            replies.push(match entry.payload {
                EntryPayload::Normal(_) => Answers(answers.next().unwrap_or_default()),
                EntryPayload::Blank => Answers::default(),
                EntryPayload::Membership(membership) => {
                    position.membership = StoredMembership::new(Some(entry.log_id), membership);
                    Answers::default()
                }
            });
        }

        if !replies.is_empty() {
            self.notify_changes(rows.as_ref());
            if let Err(failure) = self.rows.commit(rows, &commands, &position) {
                return self.after_store_failure(io::Error::other(failure));
            }
        }
        if let Some(halted) = halted {
            self.halt(halted);
        }

        self.unflushed_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.applied_index.send_replace(position.applied.as_ref().map_or(0, |id| id.index));
        if host.has_outbox_records() {
            self.outbox_ready.notify_one();
        }
        *self.position.lock() = position;
        Ok(replies)
    }

    fn install(&self, meta: &SnapshotMeta, snapshot: &SnapshotData) -> io::Result<()> {
        let mut host = self.write_host();
        self.check_running()?;

        self.notify_reset();
        self.rows.install(snapshot).map_err(io::Error::other)?;
        self.reload(&mut host)?;

        *self.time_updated.lock() = Instant::now();
        self.publish_host_state(&host)?;

        let index = meta.last_log_id.as_ref().map_or(0, |id| id.index);
        *self.position.lock() =
            Position { applied: meta.last_log_id, membership: meta.last_membership.clone() };
        self.relocated_index.fetch_max(index, Ordering::Relaxed);
        self.applied_index.send_replace(index);
        Ok(())
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    if let Some(text) = panic.downcast_ref::<&str>() {
        (*text).to_owned()
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.clone()
    } else {
        "no message".to_owned()
    }
}

fn commands_of(entry: &Entry) -> Option<(LogIndex, Bytes)> {
    let EntryPayload::Normal(payload) = &entry.payload else { return None };
    Some((LogIndex(entry.log_id.index), payload.bytes().clone()))
}

impl ApplyProgress {
    /// The shard's feature level.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        FeatureLevel(self.feature_level.load(Ordering::Relaxed))
    }

    /// The time of the last applied entry. This does not wait while a batch is applied.
    pub(crate) fn time(&self) -> TimestampMs {
        TimestampMs(self.time_ms.load(Ordering::Relaxed))
    }

    /// See [`Host::time_epoch`].
    pub(crate) fn time_epoch(&self) -> u64 {
        self.time_epoch.load(Ordering::Relaxed)
    }

    /// Stores a new feature level in the data directory, before rows of that level are written.
    pub(crate) fn record_feature_level(&self, level: FeatureLevel) -> io::Result<()> {
        if level > self.feature_level() {
            self.metadata.adopt_level(level)?;
            self.feature_level.store(level.0, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The sizes that the log should have.
    fn log_sizes(&self, log: &ShardLog) -> LogSizes {
        self.metadata.volume.space().log_sizes(log.shared_bytes(), self.rows.live_log_bytes())
    }

    /// The last entry that need not be kept; 0 if there is none.
    pub(crate) fn retention_index(&self, log: &ShardLog) -> u64 {
        let bytes = self.log_sizes(log).kept;
        log.last_index_before_tail(bytes, log_entries_kept()).unwrap_or(0)
    }

    /// The last entry that is purged even if a slow member lacks it; 0 if there is none.
    pub(crate) fn purge_limit_index(&self, log: &ShardLog) -> u64 {
        let bytes = self.log_sizes(log).limit;
        log.last_index_before_tail(bytes, log_entries_kept() * MAX_LOG_RETENTION_FACTOR)
            .unwrap_or(0)
    }

    /// Whether the pins of the log apply. On a nearly full volume the space is needed more.
    pub(crate) fn respects_pins(&self) -> bool {
        !self.metadata.volume.space().is_nearly_full()
    }

    /// The entry up to which bodies should be relocated now, so that old entries can be purged.
    /// Returns `None` unless the log is too long.
    pub(crate) fn relocation_index(&self, log: &ShardLog) -> Option<u64> {
        if log.pins().has_whole_log() && self.respects_pins() {
            return None;
        }

        let sizes = self.log_sizes(log);
        let relocated = self.relocated_index.load(Ordering::Relaxed);
        let max_entries = log_entries_kept() + log_entries_kept() / LOG_ENTRIES_SLACK_DIVISOR;
        let excess = log.last_index_before_tail(sizes.relocate_above, max_entries)?;
        if excess <= relocated {
            return None;
        }

        let wanted = log.last_index_before_tail(sizes.kept, log_entries_kept())?;
        let affordable = log.last_index_before_tail(sizes.min_unrelocated, u64::MAX)?;
        let index = wanted.min(affordable);
        if index > relocated { Some(index) } else { None }
    }

    /// The last damaged entry, up to which the log should be purged. Returns `None` if no entry is
    /// damaged, and also if the live bodies are too many to copy at once.
    pub(crate) fn damaged_purge_index(&self, log: &ShardLog) -> Option<u64> {
        // A purge index of 0 means none, so entry 0 goes together with entry 1.
        let damaged = log.damaged()?.max(1);

        let space = self.metadata.volume.space();
        let max_bytes = space.copy_room().min(KEPT_SEGMENTS * space.segment_bytes());
        if self.rows.live_log_bytes() <= max_bytes { Some(damaged) } else { None }
    }
}

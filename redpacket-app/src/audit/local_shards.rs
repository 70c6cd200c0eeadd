//! This node's replicas as an audit reads them: on a blocking thread, counted, and with pauses.

use std::cell::Cell;
use std::time::Instant;

use bytes::Bytes;
use futures::future::try_join;
use redpacket_packets::LivePackets;
use tercet_machine::{
    BodyRef, LoadError, RowSource, RowVisitor, ScanRange, ShardId, StoreFailure, TimestampMs,
};
use tercet_runtime::is_simulated;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::audit::Auditor;
use crate::audit::check::{AuditScope, AuditedShards};
use crate::failure::Failure;
use crate::limits::{AUDIT_PAUSE_FACTOR, AUDIT_SLOW_FOR, AUDIT_STEP_ROWS, MAX_AUDIT_PAUSE};
use crate::sets::{SetShards, is_packet_shard};

/// How far the running audit is.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AuditProgress {
    pub(super) shard: ShardId,
    /// The packets or journal entries of that shard that were read, and all that must be read.
    pub(super) done: u64,
    pub(super) total: u64,
    /// The rows of all shards.
    pub(super) rows_read: u64,
}

/// The shards of a set, for the duration of one audit.
pub(super) struct LocalShards<'a> {
    auditor: &'a Auditor,
    stop: &'a watch::Receiver<bool>,
    began: Instant,
    progress: Cell<AuditProgress>,
    /// When the current step began, and the rows that were read before.
    step: Cell<(Instant, u64)>,
}

impl<'a> LocalShards<'a> {
    pub(super) fn new(auditor: &'a Auditor, stop: &'a watch::Receiver<bool>) -> Self {
        let began = Instant::now();
        Self { auditor, stop, began, progress: Cell::default(), step: Cell::new((began, 0)) }
    }

    pub(super) fn rows_read(&self) -> u64 {
        self.progress.get().rows_read
    }

    /// The scope of an audit that begins now.
    pub(super) fn scope(&self) -> AuditScope {
        let shards = &self.auditor.shards;
        // A read-only or suspended set does not queue its credits, so none is reported as late.
        let can_mark = !shards.packets.raft.is_read_only() && !shards.may_be_restored();
        let is_requested = self.auditor.jobs.borrow().is_awaited();
        AuditScope {
            set: shards.id,
            late_after_ms: if can_mark { self.auditor.late_after_ms } else { u64::MAX },
            live: if is_requested { LivePackets::All } else { LivePackets::Uncredited },
        }
    }

    /// After every few rows: publishes the progress, and pauses unless the audit is urgent. Fails
    /// if the node stops.
    fn end_step(&self) -> Result<(), StoreFailure> {
        let progress = self.progress.get();
        let (began, rows_before) = self.step.get();
        if progress.rows_read < rows_before + AUDIT_STEP_ROWS {
            return Ok(());
        }

        *self.auditor.progress.lock() = progress;
        if !self.auditor.jobs.borrow().is_awaited() && self.began.elapsed() < AUDIT_SLOW_FOR {
            std::thread::sleep((began.elapsed() * AUDIT_PAUSE_FACTOR).min(MAX_AUDIT_PAUSE));
        }
        self.step.set((Instant::now(), progress.rows_read));

        let has_stopped = *self.stop.borrow() || self.stop.has_changed().is_err();
        if has_stopped { Err(StoreFailure::new("the node stops".to_owned())) } else { Ok(()) }
    }
}

fn to_load_error(failure: Failure) -> LoadError {
    LoadError::Store(StoreFailure::new(match failure {
        Failure::NotApplied(reason) => reason,
        other => other.to_string(),
    }))
}

impl AuditedShards for LocalShards<'_> {
    fn scan<T>(
        &self,
        shard_id: ShardId,
        scan: impl FnOnce(&dyn RowSource, TimestampMs) -> Result<T, LoadError>,
    ) -> Result<T, LoadError> {
        let scan = |rows: &dyn RowSource, now| {
            scan(&CountedRows { rows, shards: self, may_pause: true }, now)
        };

        let SetShards { ledger, packets, .. } = &*self.auditor.shards;
        let scanned = if is_packet_shard(shard_id) {
            // The check for late claims needs the current time.
            let has_uncredited =
                packets.raft.with_machine(|machine| machine.counts().uncredited > 0);
            if has_uncredited.unwrap_or(false) && !is_simulated() {
                Handle::current().block_on(packets.refresh_time());
            }
            packets.scan(scan)
        } else {
            ledger.scan(scan)
        };
        scanned.map_err(to_load_error)?
    }

    fn read<T>(
        &self,
        shard_id: ShardId,
        read: impl Fn(&dyn RowSource) -> Result<T, LoadError>,
    ) -> Result<T, LoadError> {
        let read =
            |rows: &dyn RowSource| read(&CountedRows { rows, shards: self, may_pause: false });

        let SetShards { ledger, packets, .. } = &*self.auditor.shards;
        let result = if is_packet_shard(shard_id) {
            packets.read_machine(|state| read(state.rows))
        } else {
            ledger.read_machine(|state| read(state.rows))
        };
        result.map_err(to_load_error)?
    }

    fn catch_up(&self) -> Result<(), LoadError> {
        if is_simulated() {
            return Ok(());
        }

        let shards = &self.auditor.shards;
        let caught_up = try_join(shards.ledger.catch_up(), shards.packets.catch_up());
        Handle::current().block_on(caught_up).map(drop).map_err(to_load_error)
    }

    fn show_progress(&self, shard: ShardId, done: u64, total: u64) {
        self.progress.set(AuditProgress { shard, done, total, ..self.progress.get() });
    }
}

/// Counts the rows that an audit reads, and pauses between its steps.
struct CountedRows<'a> {
    rows: &'a dyn RowSource,
    shards: &'a LocalShards<'a>,
    /// Only the scan of a snapshot may pause. Any other read would delay the applying of entries.
    may_pause: bool,
}

impl CountedRows<'_> {
    fn count(&self) -> Result<(), StoreFailure> {
        let progress = self.shards.progress.get();
        self.shards.progress.set(AuditProgress { rows_read: progress.rows_read + 1, ..progress });
        if self.may_pause { self.shards.end_step() } else { Ok(()) }
    }
}

impl RowSource for CountedRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        self.count()?;
        self.rows.get(key)
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        let mut counted = Ok(());
        self.rows.scan_range(range, &mut |key, value| {
            counted = self.count();
            counted.is_ok() && visit(key, value)
        })?;
        counted
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        self.rows.body(body)
    }
}

//! The background audit: each node continuously checks its own copy of each ledger shard, in small
//! steps.
//!
//! It checks invariants such as "each balance is the sum of its journal entries". Every node runs
//! it, so that a damaged copy is found before it becomes the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ledger::{
    AuditSlice, Discrepancy, IncrementalAudit, IncrementalAuditReport, LedgerMachine, LedgerView,
};
use machine::{GroupId, RowSource};
use parking_lot::Mutex;
use replica::View;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use crate::audit::ledger_invariants::{SHARD_INVARIANTS, violated_invariant};
use crate::failure::Failure;
use crate::limits::{
    BACKGROUND_AUDIT_EVERY, BACKGROUND_AUDIT_PAUSE_FACTOR, BACKGROUND_AUDIT_ROWS, MAX_AUDIT_RECORDS,
};
use crate::shard_map::LedgerShard;

/// A shard that can be read while it is in use.
pub(crate) trait AuditedShard: Send + Sync + 'static {
    fn group(&self) -> GroupId;

    /// Reads the local state. Errors: `NotApplied`, the group has halted.
    fn read<T>(&self, read: impl Fn(&View<'_, LedgerMachine>) -> T) -> Result<T, Failure>;

    /// Reads a snapshot of all rows. Errors: as [`Self::read`].
    fn scan<T>(&self, scan: impl FnOnce(&dyn RowSource) -> T) -> Result<T, Failure>;
}

impl AuditedShard for LedgerShard {
    fn group(&self) -> GroupId {
        self.group.id()
    }

    fn read<T>(&self, read: impl Fn(&View<'_, LedgerMachine>) -> T) -> Result<T, Failure> {
        self.read_local(read)
    }

    fn scan<T>(&self, scan: impl FnOnce(&dyn RowSource) -> T) -> Result<T, Failure> {
        Self::scan(self, |rows, _| scan(rows))
    }
}

/// The results of the background audit of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardAuditStatus {
    /// Number of complete audits.
    pub(crate) rounds: u64,
    /// How many discrepancies the last audit found, by the number of the violated invariant. An
    /// operator must investigate each discrepancy.
    pub(crate) violations: BTreeMap<u32, u64>,
    /// Journal entries that the last audit has read.
    pub(crate) entries: u64,
    /// Duration of the last audit.
    pub(crate) round_ms: u64,
}

/// The results for all shards.
#[derive(Clone, Default)]
pub(crate) struct BackgroundAuditStatus(Arc<Mutex<BTreeMap<GroupId, ShardAuditStatus>>>);

impl BackgroundAuditStatus {
    pub(crate) fn read(&self) -> BTreeMap<GroupId, ShardAuditStatus> {
        self.0.lock().clone()
    }

    fn record(&self, group: GroupId, report: &IncrementalAuditReport, duration: Duration) {
        let mut violations: BTreeMap<u32, u64> = SHARD_INVARIANTS.map(|number| (number, 0)).into();
        for discrepancy in &report.discrepancies {
            let invariant = violated_invariant(discrepancy);
            *violations.entry(invariant).or_default() += 1;
            tracing::error!(group = group.0, invariant, %discrepancy, "the ledger audit has found a discrepancy on this node");
        }
        let mut shards = self.0.lock();
        let status = shards.entry(group).or_default();
        status.rounds += 1;
        status.violations = violations;
        status.entries = report.entries;
        status.round_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    }
}

/// Audits `shard` repeatedly until `stop`.
pub(crate) async fn run(
    shard: Arc<impl AuditedShard>,
    status: BackgroundAuditStatus,
    mut stop: watch::Receiver<bool>,
) {
    let group = shard.group();
    let (mut audit, mut began) = (IncrementalAudit::default(), Instant::now());
    loop {
        let (next_audit, pause) = match audit_step(&shard, audit).await {
            Ok((next_audit, None, duration)) => {
                (next_audit, duration * BACKGROUND_AUDIT_PAUSE_FACTOR)
            }
            Ok((_, Some(report), _)) => {
                status.record(group, &report, began.elapsed());
                if report
                    .discrepancies
                    .iter()
                    .any(|discrepancy| matches!(discrepancy, Discrepancy::ChecksumDiffers { .. }))
                {
                    log_details(&shard).await;
                }
                (IncrementalAudit::default(), BACKGROUND_AUDIT_EVERY)
            }
            Err(failure) => {
                tracing::warn!(group = group.0, %failure, "the background audit failed; restarting it");
                (IncrementalAudit::default(), BACKGROUND_AUDIT_EVERY)
            }
        };
        audit = next_audit;
        if timeout(pause, stop.wait_for(|stopped| *stopped)).await.is_ok() {
            return;
        }
        // `BACKGROUND_AUDIT_EVERY` is the pause between two audits, so the next one begins now.
        if pause == BACKGROUND_AUDIT_EVERY {
            began = Instant::now();
        }
    }
}

/// Logs which ids a discrepancy affects. The background audit has only found that checksums differ,
/// so this scans the whole shard, in slices that fit into memory.
async fn log_details(shard: &Arc<impl AuditedShard>) {
    let group = shard.group().0;
    let scan_and_log = async {
        let counts = shard.read(|state| state.machine.counts())?;
        let extra_slices = (counts.accounts + counts.holds + counts.packets) / MAX_AUDIT_RECORDS;
        let slice_count = u32::try_from(extra_slices).unwrap_or(u32::MAX).saturating_add(1);
        for index in 0..slice_count {
            let shard = Arc::clone(shard);
            let slice = AuditSlice { index, count: slice_count };
            let audit = spawn_blocking(move || {
                shard.scan(|rows| LedgerView::over(rows).audit_slice(slice))
            });
            let audit =
                audit.await.map_err(|error| Failure::NotApplied(error.to_string()))???;
            for discrepancy in &audit.discrepancies {
                tracing::error!(group, invariant = violated_invariant(discrepancy), %discrepancy, "details of the discrepancy");
            }
        }
        Ok::<_, Failure>(())
    };
    if let Err(failure) = scan_and_log.await {
        tracing::error!(group, %failure, "cannot find the details of the discrepancy");
    }
}

/// Advances an audit by one step. Returns the audit, its report if this was the last step, and the
/// duration of the step.
async fn audit_step(
    shard: &Arc<impl AuditedShard>,
    mut audit: IncrementalAudit,
) -> Result<(IncrementalAudit, Option<IncrementalAuditReport>, Duration), Failure> {
    let shard = Arc::clone(shard);
    let step = spawn_blocking(move || {
        let began = Instant::now();
        let report = shard.scan(|rows| audit.advance(rows, BACKGROUND_AUDIT_ROWS))??;
        Ok::<_, Failure>((audit, report, began.elapsed()))
    });
    step.await
        .map_err(|error| Failure::NotApplied(format!("the audit was interrupted: {error}")))?
}

#[cfg(test)]
mod tests;

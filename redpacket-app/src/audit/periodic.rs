//! The periodic full audit. The node that leads the first ledger shard runs it, as long as there
//! are few records.
//!
//! The background audit checks one copy of one shard, of any size. Only the full audit compares the
//! ledger with the packets. With many records a full audit would slow down the shards, so it then
//! runs only when an operator starts it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::audit::audit;
use crate::audit::check::FullAuditReport;
use crate::failure::Failure;
use crate::limits::{
    AUDIT_GRACE_MS, FULL_AUDIT_EVERY, FULL_AUDIT_PAUSE_FACTOR, MAX_PERIODIC_AUDIT_RECORDS,
};
use crate::shard_map::ShardMap;

/// The number of violations that the last full audit of this node has found, by invariant. Empty:
/// no audit has run.
#[derive(Clone, Debug, Default)]
pub(crate) struct FullAuditStatus(Arc<Mutex<BTreeMap<u32, u64>>>);

impl FullAuditStatus {
    pub(crate) fn read(&self) -> BTreeMap<u32, u64> {
        self.0.lock().clone()
    }

    fn record(&self, report: &FullAuditReport) {
        for item in report.items.iter().filter(|item| item.violations > 0) {
            let (invariant, violations, details) =
                (item.number, item.violations, item.details.join("; "));
            tracing::error!(invariant, violations, details, "audit failed: {}", item.name);
        }
        *self.0.lock() = report.items.iter().map(|item| (item.number, item.violations)).collect();
    }
}

/// Runs the audits until `stop`.
pub(crate) async fn run(
    shards: Arc<ShardMap>,
    status: FullAuditStatus,
    resend_after_ms: u64,
    mut stop: watch::Receiver<bool>,
) {
    let mut pause = FULL_AUDIT_EVERY;
    while timeout(pause, stop.wait_for(|stopped| *stopped)).await.is_err() {
        pause = FULL_AUDIT_EVERY;
        let leads_first_shard =
            shards.ledger_shards().next().is_some_and(|shard| shard.group.is_leader());
        let is_small = records(&shards).is_ok_and(|records| records <= MAX_PERIODIC_AUDIT_RECORDS);
        if !leads_first_shard || !is_small {
            status.0.lock().clear();
            continue;
        }
        let began = Instant::now();
        match audit(&shards, resend_after_ms.saturating_add(AUDIT_GRACE_MS)).await {
            Ok(report) => status.record(&report),
            Err(failure) => tracing::debug!(%failure, "the periodic audit has failed"),
        }
        pause = pause.max(began.elapsed() * FULL_AUDIT_PAUSE_FACTOR);
    }
}

/// The approximate number of rows that an audit reads.
fn records(shards: &ShardMap) -> Result<u64, Failure> {
    let mut records = 0;
    for shard in shards.ledger_shards() {
        records += shard.read_local(|state| {
            let counts = state.machine.counts();
            counts.accounts
                + counts.holds
                + counts.packets
                + counts.orders
                + state.machine.journal_end().0.0
        })?;
    }
    for shard in shards.packet_shards() {
        records += shard.read_local(|state| {
            state.machine.counts().packets + 2 * state.machine.counts().claims
        })?;
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::check::{Snapshots, check};

    #[test]
    fn status_has_the_result_of_all_twelve_invariants() {
        let status = FullAuditStatus::default();
        assert!(status.read().is_empty(), "there was no audit");
        let mut report = check(&Snapshots::default());
        report.items[9].violations = 3;
        status.record(&report);
        let read = status.read();
        assert_eq!(read.keys().copied().collect::<Vec<_>>(), (1..=12).collect::<Vec<_>>());
        assert_eq!((read[&9], read[&10]), (0, 3));
    }
}

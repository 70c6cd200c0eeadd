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

use crate::audit::check::FullAuditReport;
use crate::audit::{audit, count_records};
use crate::failure::Failure;
use crate::limits::{
    AUDIT_GRACE_MS, FULL_AUDIT_EVERY, FULL_AUDIT_PAUSE_FACTOR, MAX_PERIODIC_AUDIT_RECORDS,
};
use crate::shard_map::ShardMap;

/// The number of violations that the last full audit of this node has found, by invariant. It is
/// empty if this node does not run the audit or has not completed one yet.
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
        let is_small = count_rows(&shards).is_ok_and(|rows| rows <= MAX_PERIODIC_AUDIT_RECORDS);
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

/// The approximate number of rows that an audit reads: its records, and all journal entries.
fn count_rows(shards: &ShardMap) -> Result<u64, Failure> {
    let mut rows = count_records(shards)?;
    for shard in shards.ledger_shards() {
        let (last_entry, _) = shard.read_local(|state| state.machine.journal_end())?;
        rows += last_entry.0;
    }
    Ok(rows)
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
        // The item at index 9 is invariant 10.
        report.items[9].violations = 3;
        status.record(&report);
        let violations = status.read();
        assert_eq!(violations.keys().copied().collect::<Vec<_>>(), (1..=12).collect::<Vec<_>>());
        assert_eq!((violations[&9], violations[&10]), (0, 3));
    }
}

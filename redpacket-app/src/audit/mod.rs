//! The full audit: checks the accounting invariants across all ledger shards and packet groups.
//!
//! ```text
//!  packets snapshot ──> ledger snapshot ──> second packets snapshot ──> check
//! ```
//!
//! The shards cannot be read at the same moment while payments continue. But the order of writes is
//! fixed: a payment is booked before its packet is created, a claim (a user's share of a packet) is
//! stored before its credit (the transfer that pays it) is booked, and the credit is booked before
//! the claim is marked as credited. So every claim that the first snapshot marks as credited must
//! be booked in the ledger's snapshot, and every credit booked there must have a claim in the last
//! snapshot. These rules hold at any time, so money in transit causes no false alarm.
//!
//! If the details do not fit into memory, packets and accounts are audited in several slices, by
//! the hash of their ids, and the reports are combined.

pub(crate) mod background;
pub(crate) mod check;
mod ledger_invariants;
pub(crate) mod periodic;
mod snapshot;

use std::collections::BTreeMap;
use std::sync::Arc;

use ledger::AuditSlice;
use machine::GroupId;
use tokio::sync::Mutex;

use crate::audit::check::{FullAuditReport, Snapshots};
use crate::failure::Failure;
use crate::limits::MAX_AUDIT_RECORDS;
use crate::shard_map::ShardMap;

/// Runs a full audit, after waiting for any other one to end. A claim that has been neither booked
/// nor queued for `late_after_ms` is reported as late. Errors: `NotApplied` if a shard cannot be
/// read.
pub(crate) async fn audit(
    shards: &Arc<ShardMap>,
    late_after_ms: u64,
) -> Result<FullAuditReport, Failure> {
    let lock = Arc::clone(&shards.audit_lock);
    let shards = Arc::clone(shards);
    run_exclusively(lock, async move { audit_all(&shards, late_after_ms).await }).await?
}

/// Runs `work` while holding the lock. A scan cannot be cancelled, so the work continues if the
/// caller has given up. Errors: `NotApplied` if the work has panicked.
async fn run_exclusively<T: Send + 'static>(
    lock: Arc<Mutex<()>>,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Failure> {
    let guard = lock.lock_owned().await;
    let task = tokio::spawn(async move {
        let result = work.await;
        drop(guard);
        result
    });
    task.await.map_err(|error| Failure::NotApplied(format!("the audit was interrupted: {error}")))
}

async fn audit_all(shards: &Arc<ShardMap>, late_after_ms: u64) -> Result<FullAuditReport, Failure> {
    let count = slice_count(shards)?;
    let mut report = audit_slice(shards, late_after_ms, AuditSlice { index: 0, count }).await?;
    for index in 1..count {
        report.add(audit_slice(shards, late_after_ms, AuditSlice { index, count }).await?);
    }
    Ok(report)
}

/// The approximate number of records that an audit of all shards holds in memory.
fn count_records(shards: &ShardMap) -> Result<u64, Failure> {
    let mut records = 0_u64;
    for shard in shards.ledger_shards() {
        records += shard.read_local(|state| {
            let counts = state.machine.counts();
            counts.accounts + counts.holds + counts.packets + counts.orders
        })?;
    }
    for shard in shards.packet_shards() {
        // A claim counts twice: the audit also holds its credit from the ledger.
        records += shard.read_local(|state| {
            state.machine.counts().packets + 2 * state.machine.counts().claims
        })?;
    }
    Ok(records)
}

/// The number of slices that keeps the memory of an audit bounded.
fn slice_count(shards: &ShardMap) -> Result<u32, Failure> {
    let records = count_records(shards)?;
    Ok(u32::try_from(records / MAX_AUDIT_RECORDS).unwrap_or(u32::MAX).saturating_add(1))
}

async fn audit_slice(
    shards: &Arc<ShardMap>,
    late_after_ms: u64,
    slice: AuditSlice,
) -> Result<FullAuditReport, Failure> {
    // Read-only shards do not change, so they must agree on every payment between them. A read-only
    // packet group cannot mark its credits, so none is reported as late.
    let is_read_only = shards.ledger_shards().all(|shard| shard.group.is_read_only());
    let has_read_only_packets = shards.packet_shards().any(|shard| shard.group.is_read_only());
    let late_after_ms = if has_read_only_packets { u64::MAX } else { late_after_ms };
    let before = snapshot_packet_groups(shards, slice).await?;
    let mut ledger = BTreeMap::new();
    for shard in shards.ledger_shards() {
        ledger.insert(shard.group.id(), snapshot::ledger(shard, slice).await?);
    }
    let after = snapshot_packet_groups(shards, slice).await?;
    let in_outbox = if is_read_only { count_outbox_payments(shards) } else { BTreeMap::new() };
    Ok(check::check(&Snapshots { before, ledger, after, late_after_ms, is_read_only, in_outbox }))
}

/// The number of payments between shards that are still in an outbox, by source and target shard.
fn count_outbox_payments(shards: &ShardMap) -> BTreeMap<(GroupId, GroupId), u64> {
    let mut in_outbox = BTreeMap::new();
    for shard in shards.ledger_shards() {
        for status in shard.group.outbox_status() {
            *in_outbox.entry((shard.group.id(), status.target.group)).or_default() +=
                status.waiting;
        }
    }
    in_outbox
}

async fn snapshot_packet_groups(
    shards: &Arc<ShardMap>,
    slice: AuditSlice,
) -> Result<Vec<snapshot::PacketGroupSnapshot>, Failure> {
    let mut groups = Vec::new();
    for shard in shards.packet_shards() {
        groups.push(snapshot::packets(shard, slice).await?);
    }
    Ok(groups)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn audits_do_not_overlap_after_a_caller_has_given_up() {
        let (lock, running) = (Arc::new(Mutex::new(())), Arc::new(AtomicU32::new(0)));
        let audit = || {
            let running = Arc::clone(&running);
            run_exclusively(Arc::clone(&lock), async move {
                let other_audits = running.fetch_add(1, Ordering::Relaxed);
                sleep(Duration::from_secs(10)).await;
                running.fetch_sub(1, Ordering::Relaxed);
                other_audits
            })
        };
        assert!(timeout(Duration::from_secs(1), audit()).await.is_err(), "the caller gives up");
        let (second, third) = tokio::join!(audit(), audit());
        assert_eq!((second.ok(), third.ok()), (Some(0), Some(0)));
    }
}

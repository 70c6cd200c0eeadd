//! Snapshots of one shard for the audit: a scan of its rows on this node, while payments continue.
//!
//! A snapshot includes every write that was acknowledged before it was requested. To bound its
//! memory, it has details only for one *slice*: a part of all packets and accounts, selected by a
//! hash of their ids.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledger::{AuditSlice, LedgerView, ShardAudit};
use machine::{LoadError, RowSource, TimestampMs};
use packets::read::PacketView;
use packets::{AccountId, AuditReport, Fen, PacketId, PacketPhase, Share};
use tokio::task::{JoinError, spawn_blocking};

use crate::failure::Failure;
use crate::shard_map::{LedgerShard, PacketShard};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PacketSnapshot {
    pub(crate) payer: AccountId,
    pub(crate) total: Fen,
    pub(crate) phase: PacketPhase,
    /// The refunded amount, or the one to be refunded.
    pub(crate) refund: Fen,
    /// The claimed shares, in order. Index 0 holds share number 1.
    pub(crate) shares: Vec<Share>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PacketGroupSnapshot {
    /// The result of the checks within this group.
    pub(crate) report: AuditReport,
    pub(crate) packets: BTreeMap<PacketId, PacketSnapshot>,
    /// Time of the group.
    pub(crate) now: TimestampMs,
}

/// Reads the packets of a group that belong to the slice.
pub(crate) async fn packets(
    shard: &Arc<PacketShard>,
    slice: AuditSlice,
) -> Result<PacketGroupSnapshot, Failure> {
    // The check for late credits needs the current time.
    shard.refresh_time().await;
    shard.catch_up().await?;
    let shard = Arc::clone(shard);
    let snapshot = spawn_blocking(move || shard.scan(|rows, now| read_packets(rows, now, slice)));
    Ok(snapshot.await.map_err(|error| interrupted(&error))???)
}

/// Audits a shard of the ledger, with the details of one slice.
pub(crate) async fn ledger(
    shard: &Arc<LedgerShard>,
    slice: AuditSlice,
) -> Result<ShardAudit, Failure> {
    shard.catch_up().await?;
    let shard = Arc::clone(shard);
    let snapshot =
        spawn_blocking(move || shard.scan(|rows, _| LedgerView::over(rows).audit_slice(slice)));
    Ok(snapshot.await.map_err(|error| interrupted(&error))???)
}

fn read_packets(
    rows: &dyn RowSource,
    now: TimestampMs,
    slice: AuditSlice,
) -> Result<PacketGroupSnapshot, LoadError> {
    let mut packets = BTreeMap::new();
    let mut collect = |view: &PacketView| {
        if slice.contains(view.id.bits()) {
            let (payer, total) = (view.packet.terms.payer, view.packet.terms.total);
            let (phase, refund) = (view.progress.phase, view.progress.refund);
            let shares = view.shares.clone();
            packets.insert(view.id, PacketSnapshot { payer, total, phase, refund, shares });
        }
    };
    let report = ::packets::audit(rows, &mut collect)?;
    Ok(PacketGroupSnapshot { report, packets, now })
}

fn interrupted(error: &JoinError) -> Failure {
    Failure::NotApplied(format!("the audit was interrupted: {error}"))
}

//! The sweep: a periodic task on the leader of each packet group. It finishes credits and refunds
//! that were interrupted.
//!
//! ```text
//!  claims that are not credited and not queued ─> queue "credits" ─> marked as queued
//!  claims that are not credited for very long  ─> queue "credits" again
//!  refunds that are not booked                 ─> ledger ─> marked as refunded
//! ```
//!
//! The claim is the durable record that a credit is due; a message only triggers the booking. A
//! claim is queued after `--resend-after-ms`, and queued again only after ten times that delay. The
//! second delay is long because messages wait in the queue while the ledger is down, and every
//! resend adds a duplicate.

use std::sync::Arc;

use futures::future::join_all;
use machine::{LoadError, RowSource, TimestampMs};
use packets::Credit;
use packets::sweep::{self, UncreditedCursor};
use tokio::sync::watch;
use tokio::task::yield_now;

use crate::failure::Failure;
use crate::limits::{RESEND_AGAIN_FACTOR, SWEEP_BATCH, SWEEP_EVERY};
use crate::queues::Queues;
use crate::shard_map::PacketShard;
use crate::tenpay::credit_status::CreditStatusUpdater;
use crate::tenpay::packet_refunds::PacketRefunds;

/// The sweep of one packet group.
pub(crate) struct ClaimSweep {
    pub(crate) shard: Arc<PacketShard>,
    pub(crate) queues: Queues,
    pub(crate) credit_status: CreditStatusUpdater,
    pub(crate) refunds: PacketRefunds,
    /// Age at which the sweep queues a claim that is neither credited nor queued yet.
    pub(crate) resend_after_ms: u64,
}

impl ClaimSweep {
    /// Sweeps while this node leads the group, until `stop`.
    pub(crate) async fn run(self, mut stop: watch::Receiver<bool>) {
        let mut last = None;
        loop {
            tokio::select! {
                () = tokio::time::sleep(SWEEP_EVERY) => {}
                _ = stop.wait_for(|stopped| *stopped) => return,
            }
            if !self.shard.group.is_active_leader() {
                continue;
            }
            let group = self.shard.group.id().0;
            if let Err(failure) = self.resend(&mut last).await {
                tracing::warn!(group, %failure, "cannot queue credits; retrying");
            }
            if let Err(failure) = self.refunds.settle_all(&self.shard).await {
                tracing::warn!(group, %failure, "cannot settle refunds; retrying");
            }
        }
    }

    /// Queues all late claims. `last` is a cursor that is kept between calls: all claims up to it
    /// have been queued.
    async fn resend(&self, last: &mut Option<UncreditedCursor>) -> Result<(), Failure> {
        loop {
            let after = *last;
            let found = self.late_claims(self.resend_after_ms, |rows, until| {
                sweep::unqueued(rows, after, until, SWEEP_BATCH)
            });
            let (late, Some(reached)) = found? else { break };
            self.queue(&late).await?;
            *last = Some(reached);
            // Yield to other tasks: if the page had nothing to queue, the calls above did not.
            yield_now().await;
        }
        // Resend claims that were queued long ago. Their messages may be gone: suspended credits
        // are acknowledged, and the queue may have lost its data.
        let very_late_ms = self.resend_after_ms.saturating_mul(RESEND_AGAIN_FACTOR);
        loop {
            let late = self.late_claims(very_late_ms, |rows, until| {
                sweep::uncredited(rows, until, SWEEP_BATCH)
            })?;
            if late.is_empty() {
                return Ok(());
            }
            self.queue(&late).await?;
        }
    }

    /// Runs `find` for claims that are older than `after_ms`, unless all claims are credited.
    fn late_claims<T: Default>(
        &self,
        after_ms: u64,
        find: impl FnOnce(&dyn RowSource, TimestampMs) -> Result<T, LoadError>,
    ) -> Result<T, Failure> {
        let found = self.shard.read_local(|state| match state.machine.counts().uncredited {
            0 => Ok(T::default()),
            _ => find(state.rows, state.now.minus(after_ms)),
        });
        Ok(found??)
    }

    /// Queues credits, then marks them as queued.
    async fn queue(&self, credits: &[Credit]) -> Result<(), Failure> {
        let sent = self.queues.send_credits(credits).await;
        sent.map_err(|error| Failure::NotApplied(error.to_string()))?;
        let updates = credits.iter().map(|credit| self.credit_status.mark_queued(credit));
        join_all(updates).await.into_iter().collect()
    }
}

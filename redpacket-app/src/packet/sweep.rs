//! The sweep: a periodic task on the leader of each packet shard. It finishes credits and refunds
//! that were interrupted.
//!
//! ```text
//!  claims that are not credited and not queued ─> queue "credits" ─> marked as queued
//!  claims that are not credited for very long  ─> queue "credits" again
//!  refunds that are not booked                 ─> ledger ─> marked as refunded
//! ```
//!
//! The claim is the durable record that a credit is due; a message only triggers the booking. A
//! claim is queued after `--resend-after-ms`. If the queue does not accept it, the sweep books the
//! credit itself.
//!
//! A claim is queued again once it has waited `--resend-after-ms` longer than the oldest message in
//! the queue. Its own message must then be gone, as after a purge, or a recovery or restore of
//! either server. While the ledger is down, the messages age with their claims, so few duplicates
//! are added: one after ten times that delay.

use std::sync::Arc;

use futures::future::join_all;
use redpacket_packets::Credit;
use redpacket_packets::sweep::{self, UncreditedCursor};
use tercet_machine::{LoadError, RowSource, TimestampMs};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::failure::Failure;
use crate::limits::{RESEND_AGAIN_FACTOR, SWEEP_BATCH, SWEEP_EVERY};
use crate::packet::refunds::PacketRefunds;
use crate::queues::Queues;
use crate::sets::PacketShard;
use crate::tenpay::credit_status::CreditStatusUpdater;
use crate::tenpay::credit_worker::CreditWorker;

/// The sweep of one packet shard.
#[derive(Clone)]
pub(crate) struct ClaimSweep {
    pub(crate) shard: Arc<PacketShard>,
    pub(crate) queues: Queues,
    pub(crate) credit_status: CreditStatusUpdater,
    pub(crate) credit_worker: Arc<CreditWorker>,
    pub(crate) refunds: PacketRefunds,
    /// Age at which the sweep queues a claim that is neither credited nor queued yet.
    pub(crate) resend_after_ms: u64,
}

impl ClaimSweep {
    /// Sweeps while this node leads the shard, until `stop`. Credits wait for the queue and refunds
    /// for the ledger, so each has its own loop.
    pub(crate) async fn run(self, mut stop: watch::Receiver<bool>) {
        let shard = self.shard.raft.id().0;

        let credits = async {
            let mut queued_up_to = None;
            loop {
                self.wait_for_next_sweep().await;
                if let Err(failure) = self.resend(&mut queued_up_to).await {
                    tracing::warn!(shard, %failure, "cannot queue credits; retrying");
                }
            }
        };

        let refunds = async {
            loop {
                self.wait_for_next_sweep().await;
                if let Err(failure) = self.refunds.settle_all(&self.shard).await {
                    tracing::warn!(shard, %failure, "cannot settle all refunds; retrying");
                }
            }
        };

        tokio::select! {
            () = credits => {}
            () = refunds => {}
            _ = stop.wait_for(|stopped| *stopped) => {}
        }
    }

    async fn wait_for_next_sweep(&self) {
        sleep(SWEEP_EVERY).await;
        while !self.shard.raft.is_active_leader() {
            sleep(SWEEP_EVERY).await;
        }
    }

    /// Queues all late claims. `queued_up_to` is a cursor that is kept between calls: all claims up
    /// to it have been queued.
    async fn resend(&self, queued_up_to: &mut Option<UncreditedCursor>) -> Result<(), Failure> {
        self.queue_unqueued(queued_up_to).await?;
        self.requeue_lost().await
    }

    /// Queues the late claims that have never been queued.
    async fn queue_unqueued(
        &self,
        queued_up_to: &mut Option<UncreditedCursor>,
    ) -> Result<(), Failure> {
        loop {
            let after = *queued_up_to;
            let page = self.late_claims(self.resend_after_ms, |rows, until| {
                sweep::unqueued(rows, after, until, SWEEP_BATCH)
            });
            let (late, Some(page_end)) = page? else { return Ok(()) };

            if self.queues.is_unanswered() || self.enqueue(&late).await.is_err() {
                self.book(&late).await?;
            }
            *queued_up_to = Some(page_end);

            // Yield explicitly: if the page had nothing to queue, nothing above has awaited IO.
            yield_now().await;
        }
    }

    /// Queues the claims again that were queued so long ago that the queue must have lost their
    /// messages.
    async fn requeue_lost(&self) -> Result<(), Failure> {
        // The age is `u64::MAX` if it is unknown.
        let oldest_message_ms = self.queues.take_oldest_credit_ms();
        let max_delay_ms = self.resend_after_ms.saturating_mul(RESEND_AGAIN_FACTOR);
        let resend_again_ms =
            oldest_message_ms.saturating_add(self.resend_after_ms).min(max_delay_ms);

        loop {
            let late = self.late_claims(resend_again_ms, |rows, until| {
                sweep::uncredited(rows, until, SWEEP_BATCH)
            })?;
            if late.is_empty() {
                return Ok(());
            }

            if let Err(failure) = self.enqueue(&late).await {
                // A credit that fails stays late, so the next page waits for the next sweep.
                return self.book(&late).await.and(Err(failure));
            }
        }
    }

    /// Books credits without the queue.
    async fn book(&self, credits: &[Credit]) -> Result<(), Failure> {
        let bookings = credits.iter().map(|credit| self.credit_worker.book(credit));
        join_all(bookings).await.into_iter().collect()
    }

    /// Runs `find` for claims that are older than `min_age_ms`, unless all claims are credited;
    /// then it returns an empty result.
    fn late_claims<T: Default>(
        &self,
        min_age_ms: u64,
        find: impl Fn(&dyn RowSource, TimestampMs) -> Result<T, LoadError>,
    ) -> Result<T, Failure> {
        self.shard.read_local(|state| match state.machine.counts().uncredited {
            0 => Ok(T::default()),
            _ => find(state.rows, state.now.minus(min_age_ms)),
        })
    }

    /// Queues credits, then marks them as queued.
    async fn enqueue(&self, credits: &[Credit]) -> Result<(), Failure> {
        let sent = self.queues.send_credits(credits).await;
        sent.map_err(|error| Failure::NotApplied(error.to_string()))?;

        let updates = credits.iter().map(|credit| self.credit_status.mark_queued(credit));
        join_all(updates).await.into_iter().collect()
    }
}

#[cfg(test)]
mod tests;

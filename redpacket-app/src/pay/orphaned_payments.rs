//! Finds and refunds orphaned payments: payments for a packet that was never created. The search
//! runs on the leader of each ledger shard.
//!
//! ```text
//!  payments older than a day, page by page ── no packet ──> its shard closes the packet ──> refund as usual
//! ```
//!
//! A packet is created from a message of the queue. If the queue is purged or restored from an
//! older backup, the message is lost, and the payment would stay in the packet's escrow account
//! forever. The search waits a day by default, because by then the packet would have expired
//! anyway.
//!
//! The refund is left to the packet's shard, because the message may still arrive, and only that
//! shard can stop it from creating the packet.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use redpacket_ledger::{LedgerView, PaidPacket};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::failure::Failure;
use crate::limits::{
    MAX_REFUNDS_IN_FLIGHT, ORPHAN_SEARCH_PAUSE_FACTOR, ORPHAN_SEARCH_ROWS, ORPHAN_SEARCHES,
    SWEEP_EVERY,
};
use crate::pay::packet_creator::PacketCreator;
use crate::sets::LedgerShard;

/// The setting and the results of the searches, in one set.
#[derive(Clone)]
pub(crate) struct OrphanedPayments {
    /// Age at which a payment without a packet is refunded, in milliseconds.
    after_ms: u64,
    /// The number of payments that could not be refunded.
    stuck: Arc<Mutex<Option<u64>>>,
}

impl OrphanedPayments {
    pub(crate) fn new(after_ms: u64) -> Self {
        Self { after_ms, stuck: Arc::default() }
    }

    /// How many payments the last search could not refund. `None` unless this node leads the
    /// ledger.
    pub(crate) fn stuck(&self) -> Option<u64> {
        *self.stuck.lock()
    }
}

/// The search in one shard.
#[derive(Clone)]
pub(crate) struct OrphanSearch {
    pub(crate) shard: Arc<LedgerShard>,
    pub(crate) packet_creator: PacketCreator,
    pub(crate) payments: OrphanedPayments,
}

impl OrphanSearch {
    /// Searches while this node leads the shard, until `stop`.
    pub(crate) async fn run(self, mut stop: watch::Receiver<bool>) {
        let shard = self.shard.raft.id();
        let interval = Duration::from_millis(self.payments.after_ms / ORPHAN_SEARCHES);
        let interval = interval.max(SWEEP_EVERY);

        while timeout(interval, stop.wait_for(|stopped| *stopped)).await.is_err() {
            if !self.shard.raft.is_active_leader() {
                *self.payments.stuck.lock() = None;
                continue;
            }

            match self.search(&mut stop).await {
                Ok(stuck) => {
                    *self.payments.stuck.lock() = Some(stuck);
                }
                Err(failure) => {
                    tracing::warn!(shard = shard.0, %failure, "cannot search for orphaned payments");
                }
            }
        }
    }

    /// Checks all payments page by page, with pauses that limit its CPU use. Returns how many
    /// could not be refunded.
    async fn search(&self, stop: &mut watch::Receiver<bool>) -> Result<u64, Failure> {
        let mut after = None;
        let mut stuck = 0;

        loop {
            let start = Instant::now();
            let (payments, page_end) = self.shard.read_local(|state| {
                let until = state.now.minus(self.payments.after_ms);
                LedgerView::over(state.rows).paid_packets(after, until, ORPHAN_SEARCH_ROWS)
            })?;
            let pause = start.elapsed() * ORPHAN_SEARCH_PAUSE_FACTOR;

            stuck += self.close_all(payments).await;
            if page_end.is_none() {
                return Ok(stuck);
            }

            let is_stopped = timeout(pause, stop.wait_for(|stopped| *stopped)).await.is_ok();
            if is_stopped {
                return Ok(stuck);
            }
            after = page_end;
        }
    }

    /// Closes the packet of each payment, unless that packet was created. Closing triggers the
    /// refund. Returns how many packets could not be closed.
    async fn close_all(&self, payments: Vec<PaidPacket>) -> u64 {
        let closings = payments.into_iter().map(|payment| async move {
            let closed = self.packet_creator.close(&payment).await;
            if let Err(failure) = &closed {
                let packet = payment.packet.bits();
                tracing::error!(packet, %failure, "cannot refund an orphaned payment yet");
            }
            u64::from(closed.is_err())
        });

        stream::iter(closings)
            .buffer_unordered(MAX_REFUNDS_IN_FLIGHT)
            .fold(0, |sum, failed| async move { sum + failed })
            .await
    }
}

//! Consumes the queue "credits": books each credit, updates its status, and acknowledges the
//! message. A *credit* is the transfer that pays a *claim*, a share that a user has opened.
//!
//! ```text
//!  message: packet, share ──> read the claim ──> none, or already credited ──> ack
//!     └──> book ── booked ─────> update the status ──> ack
//!            └──── not yet ────> list it as a pending credit ──> redelivery, with a growing delay
//! ```
//!
//! A credit for a user of another set counts as booked once that set has it. So while that set is
//! down, the credit waits in this queue.
//!
//! A message is only a hint. User, account and amount are read from the packet's shard, so a forged
//! message books at most what is due anyway. Messages without a claim are dropped: the periodic
//! sweep ([`crate::packet::sweep`]) sends real claims again.
//!
//! A credit that the wallet cannot take is booked to the suspense account of the wallet's set. From
//! then on it has a message in that set's queue; see [`super::suspense`].

use std::sync::Arc;
use std::time::Duration;

use redpacket_ledger::ShareId;
use redpacket_packets::Credit;
use tercet_client::Delivery;

use crate::failure::Failure;
use crate::limits::{MAX_PEAK_PAUSE, WORKER_CREDIT_TIMEOUT, WORKER_DELIVERY_TIMEOUT};
use crate::overload::LoadMonitor;
use crate::queues::{CREDITS, QueuedCredit};
use crate::tenpay::Tenpay;
use crate::tenpay::credit_status::CreditStatusUpdater;
use crate::tenpay::ledger_writer::{Booking, LedgerWriter};
use crate::tenpay::pending_credits::PendingCredits;
use crate::tenpay::suspense::SuspendedCredits;

/// Books the queued credits of one set.
pub(crate) struct CreditWorker {
    ledger_writer: LedgerWriter,
    credit_status: CreditStatusUpdater,
    pending: PendingCredits,
    suspended: Arc<SuspendedCredits>,
    load: LoadMonitor,
}

impl CreditWorker {
    pub(crate) fn new(tenpay: &Tenpay, load: LoadMonitor) -> Self {
        let ledger_writer = tenpay.ledger_writer.for_workers();
        Self {
            pending: PendingCredits::new(Arc::clone(&tenpay.shards), ledger_writer.clone()),
            ledger_writer,
            credit_status: tenpay.credit_status.clone(),
            suspended: Arc::clone(&tenpay.suspended),
            load,
        }
    }

    /// Processes one message. After an error the queue delivers the message again.
    pub(crate) async fn handle(self: Arc<Self>, delivery: Delivery) -> Result<(), Failure> {
        // Under overload, opens have priority. The backlog drains afterwards.
        let now_ms = tercet_replica::system_wall_nanos() / 1_000_000;
        let age = Duration::from_millis(now_ms.saturating_sub(delivery.message.enqueued_ms));
        self.load.wait_for_spare_time(MAX_PEAK_PAUSE.saturating_sub(age)).await;

        match QueuedCredit::decode(&delivery.message.body) {
            Some(QueuedCredit::Claimed(share)) => self.book_share(share).await,
            Some(QueuedCredit::Suspended(number)) => self.suspended.retry(number).await,
            None => {
                tracing::warn!(queue = CREDITS, "dropped a message without a share");
                Ok(())
            }
        }
    }

    async fn book_share(&self, share: ShareId) -> Result<(), Failure> {
        let Some((credit, state)) = self.credit_status.find(share).await? else {
            tracing::warn!(
                packet = share.packet.bits(),
                share = share.share,
                "dropped a credit without a claim"
            );
            return Ok(());
        };

        if state.is_credited() {
            return Ok(());
        }
        self.book(&credit).await
    }

    /// Books the credit of a claim, and marks the claim. An error means that it should be retried.
    pub(crate) async fn book(&self, credit: &Credit) -> Result<(), Failure> {
        let booking = match self.ledger_writer.credit(credit, WORKER_CREDIT_TIMEOUT).await {
            Ok(booking) => booking,
            Err(failure) => {
                if matches!(failure, Failure::Refused(_)) {
                    let packet = credit.packet.bits();
                    tracing::error!(packet, share = credit.share, %failure, "the ledger refuses a credit");
                }
                self.pending.add_to_index(credit).await;
                return Err(failure);
            }
        };

        let is_delivered = match booking {
            Booking::Settled | Booking::Suspended => true,
            Booking::Sent { index } => {
                self.ledger_writer.wait_delivered(credit, index, WORKER_DELIVERY_TIMEOUT).await
            }
        };
        if !is_delivered {
            return Err(Failure::NotApplied("the credit is in transit to another set".to_owned()));
        }

        self.credit_status.mark_credited(credit).await
    }
}

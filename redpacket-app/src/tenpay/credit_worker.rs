//! Consumes the queue "credits": books each credit, updates its status, acknowledges the message.
//!
//! ```text
//!  message: packet, share ──> read the claim ──> none, or already credited ──> ack
//!     └──> book ── settled ────> update the status ──> ack
//!            ├──── suspended ──> ack: the sweep sends it again until an operator has resolved it
//!            └──── not yet ────> list it as a pending credit, release the message with a growing delay
//! ```
//!
//! A message is only a hint. User, account and amount are read from the packet's group, so a forged
//! message books at most what is due anyway. Messages without a claim are dropped: the sweep sends
//! real claims again.
//!
//! A credit is acknowledged only when it is booked and its status updated, or when it is suspended.
//! A suspended credit may wait for days; without the acknowledgement, its resent messages would
//! pile up in the queue.

use std::sync::Arc;

use ledger::ShareId;
use machine::Layout as _;
use queue_client::Delivery;

use crate::failure::Failure;
use crate::limits::WORKER_CREDIT_TIMEOUT;
use crate::queues::CREDITS;
use crate::tenpay::credit_status::CreditStatusUpdater;
use crate::tenpay::ledger_writer::LedgerWriter;
use crate::tenpay::pending_credits::PendingCredits;
use crate::tenpay::settlement::SettlementState;

pub(crate) struct CreditWorker {
    pub(crate) ledger_writer: LedgerWriter,
    pub(crate) credit_status: CreditStatusUpdater,
    pub(crate) pending: PendingCredits,
}

impl CreditWorker {
    /// Processes one message. Errors: the message is released and redelivered.
    pub(crate) async fn handle(self: Arc<Self>, delivery: Delivery) -> Result<(), Failure> {
        let Ok(share) = ShareId::from_bytes(&delivery.message.body) else {
            tracing::warn!(queue = CREDITS, "dropped a message without a share");
            return Ok(());
        };
        let Some((credit, state)) = self.credit_status.find(share).await? else {
            let (packet, share) = (share.packet.0, share.share);
            tracing::warn!(packet, share, "dropped a credit without a claim");
            return Ok(());
        };
        if state.is_credited() {
            return Ok(());
        }
        let (packet, share) = (credit.packet.bits(), credit.share);
        match self.ledger_writer.credit(&credit, WORKER_CREDIT_TIMEOUT).await {
            Ok(SettlementState::Settled) => self.credit_status.mark_credited(&credit).await,
            Ok(SettlementState::Suspended) => {
                tracing::error!(packet, share, "credit suspended: its account cannot take it");
                Ok(())
            }
            Ok(SettlementState::InTransit) => {
                self.pending.announce(&credit).await;
                Err(Failure::NotApplied("the credit is in transit to another shard".to_owned()))
            }
            Err(failure) => {
                if matches!(failure, Failure::Refused(_)) {
                    tracing::error!(packet, share, %failure, "the ledger refuses a credit");
                }
                self.pending.announce(&credit).await;
                Err(failure)
            }
        }
    }
}

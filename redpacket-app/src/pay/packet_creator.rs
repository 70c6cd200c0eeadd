//! Creates a packet after its payment: directly in the request, or from the queue "packet-paid".
//!
//! The direct path is fast and the queue is reliable. Both run for every payment, and the later one
//! finds that the packet exists. The consumer reads the terms and the payment from the ledger: the
//! message only names the packet.
//!
//! A payment is refunded only if its packet can never be created: the terms are invalid, another
//! payer has already used the packet id, or the payment was given up as orphaned (see
//! [`super::orphaned_payments`]).

use std::sync::Arc;
use std::time::Duration;

use ledger::{LedgerRecord, LedgerView, PaidPacket};
use machine::{GroupId, Layout as _, TimestampMs};
use packets::{
    AccountId, Command, Fen, OrderId, OrphanedPayment, PacketId, PacketTerms, Refund, Refusal,
    Reply, check_terms, read,
};
use queue_client::{Delivery, Error};

use crate::failure::{Failure, unexpected};
use crate::ids::owner_of;
use crate::limits::{ATTEMPT_TIMEOUT, COMMAND_TIMEOUT};
use crate::queues::{PACKET_PAID, Queues};
use crate::shard_map::ShardMap;
use crate::tenpay::ledger_writer::LedgerWriter;

#[derive(Clone)]
pub(crate) struct PacketCreator {
    pub(crate) shards: Arc<ShardMap>,
    pub(crate) ledger_writer: LedgerWriter,
    pub(crate) queues: Queues,
}

impl PacketCreator {
    /// Creates the packet unless it exists. Returns its times of creation and expiry. Refuses: as
    /// [`Self::propose`].
    pub(crate) async fn create(
        &self,
        packet: PacketId,
        terms: PacketTerms,
        timeout: Duration,
    ) -> Result<(TimestampMs, TimestampMs), Failure> {
        let shard = self.shards.packet_for(packet);
        // If the other path (direct or queued) ran first, the packet is usually in the local rows.
        let existing = shard.read_local(|state| read::packet(state.rows, packet))??;
        let existing = existing.map(|view| view.packet).filter(|packet| packet.terms == terms);
        if let Some(existing) = existing {
            return Ok((existing.created, existing.expires()));
        }
        let payment = (terms.payer, terms.total);
        let command = Command::CreatePacket { packet, terms: Box::new(terms) };
        self.propose(packet, &command, payment, timeout).await
    }

    /// Closes a packet that was paid and never created, so that the payment is refunded. Does
    /// nothing if the packet was created for this payer after all.
    pub(crate) async fn close(&self, orphan: OrphanedPayment) -> Result<(), Failure> {
        let packet = orphan.packet();
        let shard = self.shards.packet_for(packet);
        let existing = shard.read_local(|state| read::packet(state.rows, packet))??;
        if existing.is_some_and(|existing| existing.packet.terms.payer == orphan.payer) {
            return Ok(());
        }
        tracing::warn!(packet = packet.bits(), "refunding a payment whose packet was not created");
        let payment = (orphan.payer, orphan.total);
        // A single attempt: the next search for orphaned payments retries.
        let command = Command::RefundOrphanedPayment(orphan);
        let proposal = self.propose(packet, &command, payment, ATTEMPT_TIMEOUT);
        match shard.unless_stalled(proposal).await {
            Err(failure) if failure != Refusal::AlreadyExists.into() => Err(failure),
            _ => Ok(()),
        }
    }

    /// Proposes a command to the packet's group. Returns the packet's times of creation and expiry.
    ///
    /// Refuses: `AlreadyExists` if another payer has the packet id or the packet was closed. In
    /// both cases the payment is refunded.
    async fn propose(
        &self,
        packet: PacketId,
        command: &Command,
        (payer, total): (AccountId, Fen),
        timeout: Duration,
    ) -> Result<(TimestampMs, TimestampMs), Failure> {
        match self.shards.packet_for(packet).propose(command, timeout).await?.reply {
            Reply::Created { created, expires } => Ok((created, expires)),
            Reply::Refused(Refusal::AlreadyExists) => {
                self.refund_duplicate(packet, payer, total).await?;
                Err(Refusal::AlreadyExists.into())
            }
            Reply::Refused(refusal) => Err(refusal.into()),
            other => Err(unexpected(&other)),
        }
    }

    /// Refunds a payment for a packet id that belongs to another payer. This happens when payers on
    /// different ledger shards use one order id concurrently: each shard accepts its payment. Fails
    /// if the ledger does not confirm the refund.
    async fn refund_duplicate(
        &self,
        packet: PacketId,
        payer: AccountId,
        fen: Fen,
    ) -> Result<(), Failure> {
        let shard = self.shards.packet_for(packet);
        let existing = shard.read_linearizable(|state| read::packet(state.rows, packet)).await??;
        match existing.map(|view| view.packet) {
            Some(existing) if existing.terms.payer != payer => {
                let ended = existing.created;
                let refund = Refund { packet, payer, fen, ended, is_undone: true };
                self.ledger_writer.refund(&refund, COMMAND_TIMEOUT).await
            }
            // The packet was closed as an orphan, which already triggers a refund.
            Some(existing) if existing.terms.is_orphaned() => Ok(()),
            _ => {
                let packet = packet.bits();
                tracing::error!(packet, "cannot create a paid packet: it exists with other terms");
                Err(Failure::NotApplied("the packet exists with other terms".to_owned()))
            }
        }
    }

    /// The payment for a packet in a ledger shard. Returns `None` if there is no payment or the
    /// packet has ended.
    async fn find_payment(
        &self,
        group: GroupId,
        packet: ledger::PacketId,
    ) -> Result<Option<PaidPacket>, Failure> {
        let Some(shard) = self.shards.ledger_by_group(group) else { return Ok(None) };
        match shard.read_local(|state| LedgerView::over(state.rows).paid_packet(packet))?? {
            None => {
                let read = shard
                    .read_linearizable(|state| LedgerView::over(state.rows).paid_packet(packet));
                Ok(shard.unless_stalled(read).await??)
            }
            payment => Ok(payment),
        }
    }

    /// Processes a message of the queue "packet-paid". After an error the queue delivers the
    /// message again.
    pub(crate) async fn handle(self: Arc<Self>, delivery: Delivery) -> Result<(), Failure> {
        let record = LedgerRecord::from_bytes(&delivery.message.body);
        let Ok(LedgerRecord::PacketPaid { group, packet }) = record else {
            tracing::warn!(queue = PACKET_PAID, "dropped a message without a packet");
            return Ok(());
        };
        let Some(payment) = self.find_payment(group, packet).await? else { return Ok(()) };
        let packet = PacketId::new(packet.0);
        let terms = PacketTerms::from_bytes(&payment.details).map_err(|error| {
            Failure::NotApplied(format!("cannot decode the terms of the packet: {error}"))
        })?;
        if check_terms(&terms).is_err() {
            return self.close(to_orphaned_payment(&payment)).await;
        }
        let shard = self.shards.packet_for(packet);
        let result = shard.unless_stalled(self.create(packet, terms, COMMAND_TIMEOUT)).await;
        // The packet id is taken, and `create` has already arranged the refund.
        if result == Err(Refusal::AlreadyExists.into()) {
            return Ok(());
        }
        let (created, expires) = result.inspect_err(|failure| {
            if matches!(failure, Failure::Refused(_)) {
                tracing::error!(packet = packet.bits(), %failure, "cannot create a paid packet");
            }
        })?;
        let lifetime_ms = expires.since(created);
        expiry_send_result(packet, self.queues.schedule_expiry(packet, lifetime_ms).await)
    }
}

/// Builds the argument of [`Command::RefundOrphanedPayment`].
pub(crate) fn to_orphaned_payment(payment: &PaidPacket) -> OrphanedPayment {
    OrphanedPayment {
        order: OrderId(payment.order.0),
        sender: owner_of(payment.payer),
        payer: AccountId(payment.payer.0),
        total: Fen(payment.left.0),
    }
}

/// Decides whether a "packet-paid" message is acknowledged, from the result of sending the expiry
/// message. The queue refuses that message if it already holds its maximum of a million delayed
/// messages. Such a refusal is not retried: the packet's group closes expired packets anyway, and
/// retries would fill the queue "packet-paid".
fn expiry_send_result(packet: PacketId, sent: Result<(), Error>) -> Result<(), Failure> {
    match sent {
        Err(refused @ Error::Refused { .. }) => {
            tracing::debug!(packet = packet.bits(), %refused, "the queue refused an expiry message");
            Ok(())
        }
        sent => sent.map_err(|error| Failure::NotApplied(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use queue_client::RequestId;

    use super::*;

    #[test]
    fn message_is_acknowledged_if_the_queue_refuses_the_expiry_message() {
        let full = Error::Refused { number: 22, text: "too many delayed messages".to_owned() };
        let unavailable = Error::NotApplied { reason: "no leader".to_owned() };
        let timed_out = Error::Unknown {
            request: RequestId::default(),
            reason: "no answer in time".to_owned(),
        };
        for (sent, is_acknowledged) in
            [(Ok(()), true), (Err(full), true), (Err(unavailable), false), (Err(timed_out), false)]
        {
            let result = expiry_send_result(PacketId::new(0x100), sent.clone());
            assert_eq!(result.is_ok(), is_acknowledged, "{sent:?}");
        }
    }
}

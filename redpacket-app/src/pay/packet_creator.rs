//! Creates a packet after its payment: directly in the request, or from the queue "packet-paid".
//!
//! The direct path is fast and the queue is reliable. Both run for every payment, and the later one
//! finds that the packet exists. The consumer reads the terms and the payment from the ledger: the
//! message only names the packet.
//!
//! A payment is refunded only if its packet can never be created: the terms are invalid, or
//! the payment was given up as orphaned (see [`super::orphaned_payments`]).
//!
//! A missing packet may have been dropped. So a packet is created only while its escrow has money,
//! and the command carries a fence, see [`redpacket_packets::retention`].

use std::sync::Arc;
use std::time::Duration;

use redpacket_ledger::{Account, AccountKey, LedgerRecord, LedgerView, PaidPacket};
use redpacket_packets::{
    Audience, ChatId, Command, OrphanedPayment, PacketId, PacketTerms, Refusal, Reply, check_terms,
    read,
};
use tercet_client::Delivery;
use tercet_machine::{Layout as _, LoadError, RowSource, TimestampMs};

use crate::failure::{Failure, unexpected};
use crate::limits::{ATTEMPT_TIMEOUT, COMMAND_TIMEOUT};
use crate::packet::chats::GetAudience;
use crate::queues::PACKET_PAID;
use crate::sets::SetShards;

/// Creates the packets that are paid in one set.
#[derive(Clone)]
pub(crate) struct PacketCreator {
    pub(crate) shards: Arc<SetShards>,
}

/// What a sender read just before it booked a payment.
#[derive(Clone)]
pub(crate) struct NewPayment {
    pub(crate) fence: u64,
    pub(crate) audience: Audience,
}

/// What is known about the packet of a payment.
enum Creation {
    /// It must be created, with this fence. `paid_at` is known unless the caller has just paid.
    Missing { fence: u64, paid_at: Option<TimestampMs> },
    /// It was created at this time. For a dropped packet, this is the time of the payment.
    Done(TimestampMs),
}

/// The escrow account of a packet in one ledger shard. It is never deleted.
fn read_escrow(rows: &dyn RowSource, packet: PacketId) -> Result<Option<Account>, LoadError> {
    LedgerView::over(rows).account(AccountKey::Escrow(packet))
}

impl PacketCreator {
    /// The fence for a packet that is paid after this call.
    pub(crate) fn fence(&self) -> Result<u64, Failure> {
        Ok(self.shards.packets.raft.with_machine(|machine| machine.counts().packets)?)
    }

    /// Creates the packet unless it exists or was dropped. Returns its time of expiry. `paid` is
    /// set if the caller has just booked the payment. Refuses: as [`Self::find`].
    pub(crate) async fn create(
        &self,
        packet: PacketId,
        terms: PacketTerms,
        paid: Option<NewPayment>,
        timeout: Duration,
    ) -> Result<TimestampMs, Failure> {
        let lifetime_ms = terms.lifetime_ms;
        let fence = paid.as_ref().map(|paid| paid.fence);

        let created = match self.find(packet, fence, |stored| *stored == terms).await? {
            Creation::Done(created) => created,
            Creation::Missing { fence, paid_at } => {
                let audience = if let Some(paid) = paid {
                    paid.audience
                } else if let Some(chat) = terms.kind.chat()
                    && let Some(paid_at) = paid_at
                {
                    self.audience_at(chat, paid_at).await?
                } else {
                    Audience::default()
                };

                let command =
                    Command::CreatePacket { packet, terms: Box::new(terms), fence, audience };
                self.propose(&command, timeout).await?
            }
        };
        Ok(created.plus(lifetime_ms))
    }

    /// The members of a chat at the time of a payment. The chat's set is asked only if somebody has
    /// joined since, or this set has no members any more.
    async fn audience_at(&self, chat: ChatId, at: TimestampMs) -> Result<Audience, Failure> {
        let SetShards { id, packets, sets, .. } = &*self.shards;
        let copy = packets.read_linearizable(|state| read::chat_in(state.rows, *id, chat)).await?;
        if let Some(current) = copy
            && current.last_joined <= at
        {
            return Ok(current.audience());
        }

        match sets.call(chat.set(), GetAudience { chat, at }).await {
            // A read has no effect, even if its reply was lost.
            Err(Failure::Unknown(reason)) => Err(Failure::NotApplied(reason)),
            audience => audience,
        }
    }

    /// Closes a packet that was paid and never created, so that the payment is refunded. Does
    /// nothing if the packet was created for this payer after all.
    pub(crate) async fn close(&self, paid: &PaidPacket) -> Result<(), Failure> {
        let PaidPacket { order, payer, left: total, .. } = *paid;
        let sender = payer.owner();
        let packet = PacketId::of_order(sender, order);

        let closing = async {
            let found = self.find(packet, None, |stored| stored.payer == payer);
            let Creation::Missing { fence, .. } = found.await? else { return Ok(()) };

            tracing::warn!(
                packet = packet.bits(),
                "refunding a payment whose packet was not created"
            );
            let orphan = OrphanedPayment { order, sender, payer, total, fence };
            // A single attempt: the next search for orphaned payments retries.
            let command = Command::RefundOrphanedPayment(orphan);
            self.propose(&command, ATTEMPT_TIMEOUT).await.map(drop)
        };

        match self.shards.packets.unless_stalled(closing).await {
            Err(failure) if failure != Refusal::AlreadyExists.into() => Err(failure),
            _ => Ok(()),
        }
    }

    /// Finds out whether the packet of a payment must be created. `is_same` recognizes its terms.
    ///
    /// Refuses: `AlreadyExists` if the packet was closed as an orphan, which refunds the payment.
    async fn find(
        &self,
        packet: PacketId,
        fence: Option<u64>,
        is_same: impl Fn(&PacketTerms) -> bool,
    ) -> Result<Creation, Failure> {
        let shard = &self.shards.packets;

        // If the other path (direct or queued) ran first, the packet is usually in the local rows.
        let local_fence = self.fence()?;
        let mut existing = shard.read_local(|state| read::packet(state.rows, packet))?;

        // A caller without a fence has not just paid, so the packet may have been dropped long ago.
        let mut empty_escrow = None;
        let mut paid_at = None;
        if existing.is_none() && fence.is_none() {
            let ledger = &self.shards.ledger;
            let escrow = ledger.read_linearizable(|state| read_escrow(state.rows, packet)).await?;
            paid_at = escrow.as_ref().map(|escrow| escrow.opened);
            empty_escrow = escrow.filter(|escrow| escrow.balance.0 == 0);
        }
        if empty_escrow.is_some() {
            // An empty escrow had a packet. If that is missing now, it was dropped.
            existing = shard.read_linearizable(|state| read::packet(state.rows, packet)).await?;
        }

        match (existing.map(|view| view.packet), empty_escrow) {
            (Some(existing), _) if is_same(&existing.terms) => Ok(Creation::Done(existing.created)),
            (Some(_), _) => Err(Refusal::AlreadyExists.into()),
            (None, Some(escrow)) => Ok(Creation::Done(escrow.opened)),
            (None, None) => Ok(Creation::Missing { fence: fence.unwrap_or(local_fence), paid_at }),
        }
    }

    /// Proposes a command to the packet's shard. Returns the packet's time of creation. Refuses: as
    /// [`Self::find`].
    async fn propose(&self, command: &Command, timeout: Duration) -> Result<TimestampMs, Failure> {
        match self.shards.packets.propose(command, timeout).await?.reply {
            Reply::Created { created, .. } => Ok(created),
            // The next attempt has a new fence.
            Reply::Refused(late @ Refusal::CreationTooLate) => {
                Err(Failure::NotApplied(late.to_string()))
            }
            Reply::Refused(refusal) => Err(refusal.into()),
            other => Err(unexpected(&other)),
        }
    }

    /// The payment for a packet. Returns `None` if there is no payment or the packet has ended.
    async fn find_payment(
        &self,
        packet: redpacket_ledger::PacketId,
    ) -> Result<Option<PaidPacket>, Failure> {
        let shard = &self.shards.ledger;
        let local = shard.read_local(|state| LedgerView::over(state.rows).paid_packet(packet))?;
        if local.is_some() {
            return Ok(local);
        }

        // This replica may not have applied the payment yet.
        let read =
            shard.read_linearizable(|state| LedgerView::over(state.rows).paid_packet(packet));
        shard.unless_stalled(read).await
    }

    /// Processes a message of the queue "packet-paid". After an error the queue delivers the
    /// message again.
    pub(crate) async fn handle(self: Arc<Self>, delivery: Delivery) -> Result<(), Failure> {
        let record = LedgerRecord::from_bytes(&delivery.message.body);
        let Ok(LedgerRecord::PacketPaid { packet, .. }) = record else {
            tracing::warn!(queue = PACKET_PAID, "dropped a message without a packet");
            return Ok(());
        };

        let Some(payment) = self.find_payment(packet).await? else { return Ok(()) };
        let terms = PacketTerms::from_bytes(&payment.details).map_err(|error| {
            Failure::NotApplied(format!("cannot decode the terms of the packet: {error}"))
        })?;
        if check_terms(&terms).is_err() {
            return self.close(&payment).await;
        }

        let shard = &self.shards.packets;
        match shard.unless_stalled(self.create(packet, terms, None, COMMAND_TIMEOUT)).await {
            Ok(_) => Ok(()),
            // The packet was closed as an orphan, which refunds the payment.
            Err(failure) if failure == Refusal::AlreadyExists.into() => Ok(()),
            Err(failure) => {
                if matches!(failure, Failure::Refused(_)) {
                    tracing::error!(packet = packet.bits(), %failure, "cannot create a paid packet");
                }
                Err(failure)
            }
        }
    }
}

//! Creates a packet after its payment: directly in the request, or from the queue "packet-paid".
//!
//! The direct path is fast and the queue is reliable. Both run for every payment, and the later one
//! finds that the packet exists. The consumer reads the terms and the payment from the ledger: the
//! message only names the packet.
//!
//! A payment is refunded only if its packet can never be created: the terms are invalid, another
//! payer has the packet id, or the payment was given up as orphaned (see
//! [`super::orphaned_payments`]).
//!
//! A missing packet may have been dropped. So a packet is created only while its escrow has money,
//! and the command carries a fence, see [`redpacket_packets::retention`].

use std::sync::Arc;
use std::time::Duration;

use redpacket_ledger::{Account, AccountKey, LedgerRecord, LedgerView, PaidPacket};
use redpacket_packets::{
    AccountId, Command, Fen, OrderId, OrphanedPayment, PacketId, PacketTerms, Refund, Refusal,
    Reply, check_terms, read,
};
use tercet_client::Delivery;
use tercet_machine::{Layout as _, LoadError, RowSource, ShardId, TimestampMs};

use crate::failure::{Failure, unexpected};
use crate::ids::owner_of;
use crate::limits::{ATTEMPT_TIMEOUT, COMMAND_TIMEOUT};
use crate::queues::PACKET_PAID;
use crate::shard_map::ShardMap;
use crate::tenpay::ledger_writer::{LedgerWriter, ledger_account, ledger_packet};

#[derive(Clone)]
pub(crate) struct PacketCreator {
    pub(crate) shards: Arc<ShardMap>,
    pub(crate) ledger_writer: LedgerWriter,
}

/// What a sender read just before it booked a payment.
#[derive(Clone, Copy)]
pub(crate) struct NewPayment {
    pub(crate) fence: u64,
    pub(crate) last_membership: u64,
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
    LedgerView::over(rows).account(AccountKey::Escrow(ledger_packet(packet)))
}

impl PacketCreator {
    /// The fence for a packet that is paid after this call.
    pub(crate) fn fence(&self, packet: PacketId) -> Result<u64, Failure> {
        Ok(self.shards.packet_for(packet).raft.with_machine(|machine| machine.counts().packets)?)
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
        let (payment, lifetime_ms) = ((terms.payer, terms.total), terms.lifetime_ms);
        let fence = paid.map(|paid| paid.fence);
        let created = match self.find(packet, payment, fence, |stored| *stored == terms).await? {
            Creation::Done(created) => created,
            Creation::Missing { fence, paid_at } => {
                let last_membership = match (paid, terms.kind.chat().zip(paid_at)) {
                    (Some(paid), _) => paid.last_membership,
                    (None, None) => 0,
                    (None, Some((chat, paid_at))) => {
                        let directory = self.shards.directory();
                        let read = directory.read_linearizable(|state| {
                            read::last_membership_at(state.rows, chat, paid_at)
                        });
                        directory.unless_stalled(read).await?
                    }
                };
                let command = Command::CreatePacket {
                    packet,
                    terms: Box::new(terms),
                    fence,
                    last_membership,
                };
                self.propose(packet, &command, payment, timeout).await?
            }
        };
        Ok(created.plus(lifetime_ms))
    }

    /// Closes a packet that was paid and never created, so that the payment is refunded. Does
    /// nothing if the packet was created for this payer after all.
    pub(crate) async fn close(&self, paid: &PaidPacket) -> Result<(), Failure> {
        let (order, sender) = (OrderId(paid.order.0), owner_of(paid.payer));
        let (payer, total) = (AccountId(paid.payer.0), Fen(paid.left.0));
        let packet = PacketId::of_order(order);
        let closing = async {
            let found = self.find(packet, (payer, total), None, |stored| stored.payer == payer);
            let Creation::Missing { fence, .. } = found.await? else { return Ok(()) };
            tracing::warn!(
                packet = packet.bits(),
                "refunding a payment whose packet was not created"
            );
            let orphan = OrphanedPayment { order, sender, payer, total, fence };
            // A single attempt: the next search for orphaned payments retries.
            let command = Command::RefundOrphanedPayment(orphan);
            self.propose(packet, &command, (payer, total), ATTEMPT_TIMEOUT).await.map(drop)
        };
        match self.shards.packet_for(packet).unless_stalled(closing).await {
            Err(failure) if failure != Refusal::AlreadyExists.into() => Err(failure),
            _ => Ok(()),
        }
    }

    /// Finds out whether the packet of a payment must be created. `is_same` recognizes its terms.
    ///
    /// Refuses: `AlreadyExists` if another payer has the packet id, or the packet was closed.
    /// In both cases the payment is refunded.
    async fn find(
        &self,
        packet: PacketId,
        (payer, total): (AccountId, Fen),
        fence: Option<u64>,
        is_same: impl Fn(&PacketTerms) -> bool,
    ) -> Result<Creation, Failure> {
        let shard = self.shards.packet_for(packet);
        // If the other path (direct or queued) ran first, the packet is usually in the local rows.
        let local_fence = self.fence(packet)?;
        let mut existing = shard.read_local(|state| read::packet(state.rows, packet))?;
        let (mut empty_escrow, mut paid_at) = (None, None);
        if existing.is_none() && fence.is_none() {
            let ledger = self.shards.ledger_for(ledger_account(payer));
            let escrow = ledger.read_linearizable(|state| read_escrow(state.rows, packet)).await?;
            paid_at = escrow.as_ref().map(|escrow| escrow.opened);
            empty_escrow = escrow.filter(|escrow| escrow.balance.0 == 0);
        }
        if empty_escrow.is_some() {
            // An empty escrow had a packet. If that is missing now, it was dropped.
            existing = shard.read_linearizable(|state| read::packet(state.rows, packet)).await?;
        }
        match (existing.map(|view| view.packet), empty_escrow) {
            (Some(existing), _) if is_same(&existing.terms) => {
                return Ok(Creation::Done(existing.created));
            }
            (Some(_), _) => self.refund_duplicate(packet, payer, total).await?,
            (None, Some(escrow)) => return Ok(Creation::Done(escrow.opened)),
            (None, None) => {
                return Ok(Creation::Missing { fence: fence.unwrap_or(local_fence), paid_at });
            }
        }
        Err(Refusal::AlreadyExists.into())
    }

    /// Proposes a command to the packet's shard. Returns the packet's time of creation. Refuses: as
    /// [`Self::find`].
    async fn propose(
        &self,
        packet: PacketId,
        command: &Command,
        (payer, total): (AccountId, Fen),
        timeout: Duration,
    ) -> Result<TimestampMs, Failure> {
        match self.shards.packet_for(packet).propose(command, timeout).await?.reply {
            Reply::Created { created, .. } => Ok(created),
            Reply::Refused(Refusal::AlreadyExists) => {
                self.refund_duplicate(packet, payer, total).await?;
                Err(Refusal::AlreadyExists.into())
            }
            // The next attempt has a new fence.
            Reply::Refused(late @ Refusal::CreationTooLate) => {
                Err(Failure::NotApplied(late.to_string()))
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
        let existing = shard.read_linearizable(|state| read::packet(state.rows, packet)).await?;
        match existing.map(|view| view.packet) {
            Some(existing) if existing.terms.payer != payer => {
                let refund = Refund { packet, payer, fen, ended: TimestampMs(0), is_undone: true };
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
        shard_id: ShardId,
        packet: redpacket_ledger::PacketId,
    ) -> Result<Option<PaidPacket>, Failure> {
        let Some(shard) = self.shards.ledger_by_shard(shard_id) else { return Ok(None) };
        match shard.read_local(|state| LedgerView::over(state.rows).paid_packet(packet))? {
            None => {
                let read = shard
                    .read_linearizable(|state| LedgerView::over(state.rows).paid_packet(packet));
                shard.unless_stalled(read).await
            }
            payment => Ok(payment),
        }
    }

    /// Processes a message of the queue "packet-paid". After an error the queue delivers the
    /// message again.
    pub(crate) async fn handle(self: Arc<Self>, delivery: Delivery) -> Result<(), Failure> {
        let record = LedgerRecord::from_bytes(&delivery.message.body);
        let Ok(LedgerRecord::PacketPaid { shard: shard_id, packet }) = record else {
            tracing::warn!(queue = PACKET_PAID, "dropped a message without a packet");
            return Ok(());
        };
        let Some(payment) = self.find_payment(shard_id, packet).await? else { return Ok(()) };
        let packet = PacketId::new(packet.0);
        let terms = PacketTerms::from_bytes(&payment.details).map_err(|error| {
            Failure::NotApplied(format!("cannot decode the terms of the packet: {error}"))
        })?;
        if check_terms(&terms).is_err() {
            return self.close(&payment).await;
        }
        let shard = self.shards.packet_for(packet);
        let result = shard.unless_stalled(self.create(packet, terms, None, COMMAND_TIMEOUT)).await;
        // The packet id is taken, and `create` has already arranged the refund.
        if result == Err(Refusal::AlreadyExists.into()) {
            return Ok(());
        }
        result.map(drop).inspect_err(|failure| {
            if matches!(failure, Failure::Refused(_)) {
                tracing::error!(packet = packet.bits(), %failure, "cannot create a paid packet");
            }
        })
    }
}

//! The escrow of a red packet is the account that contains the packet's money. The payer fills it,
//! each share (the part that one user claims) is paid from it, and the unclaimed rest is refunded.
//!
//! ```text
//!  PayPacket     payer ──> escrow(packet)        stores the details, sends `PacketPaid`
//!  CreditShare   escrow ─> account               or ─> clearing(to_shard), for another shard
//!  RefundPacket  escrow ─> payer                 once
//! ```
//!
//! The escrow is in the shard of the payer, so the payment is one journal entry and needs no lock.
//! The `packets` state machine decides the amount of each share. The ledger only ensures that an
//! escrow never pays more than its balance.
//!
//! After the payment, a queue message triggers the creation of the packet. That message only
//! identifies the packet; the servers read the details from its [`PaidPacket`] in the ledger. So a
//! lost, repeated or forged message cannot change what was paid.

use bytes::Bytes;
use tercet_machine::{Count as _, Layout, LoadError, ShardId, Tagged, TimestampMs, prefix_end};

use crate::account::{Account, AccountBody, AccountKey};
use crate::cross_shard::{LedgerRecord, OutgoingPayment, PaymentId, check_shard};
use crate::idempotency::{Fingerprint, IdempotencyKey, StoredResult};
use crate::ids::{AccountId, OrderId, PacketId};
use crate::money::{Currency, Fen, check_amount};
use crate::operation::{CreditShare, PayPacket, RefundPacket};
use crate::refusal::Refusal;
use crate::reply::{Effect, OperationResult};
use crate::rows;
use crate::suspense::IncomingCredit;
use crate::transaction::{Posting, Transaction};
use crate::view::LedgerView;

/// The row of a paid packet. It is deleted when the escrow is empty. The other fields of a
/// [`PaidPacket`] are in the escrow account.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct PaidPacketRow {
    #[bilrost(1)]
    pub(crate) order: OrderId,
    #[bilrost(2)]
    pub(crate) details: Bytes,
}

impl Tagged for PaidPacketRow {}

/// A paid packet with money in escrow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PaidPacket {
    /// The packet.
    pub packet: PacketId,
    /// The order that paid for it.
    pub order: OrderId,
    /// The account that paid.
    pub payer: AccountId,
    /// The money in the escrow.
    pub left: Fen,
    /// When it was paid.
    pub paid: TimestampMs,
    /// The description of the packet, from the payment.
    pub details: Bytes,
}

impl Transaction<'_> {
    /// Applies [`PayPacket`], which lists the refusals.
    pub(crate) fn pay_packet(&mut self, pay: &PayPacket) -> OperationResult {
        let PayPacket { order, packet, payer, money, ref details } = *pay;
        check_amount(money.amount)?;
        let mut debit = self.debit_account(payer, money.currency)?;
        let escrow = AccountKey::Escrow(packet);
        if self.account(escrow).is_some() {
            return Err(Refusal::PacketExists);
        }
        debit.check_available(money.amount)?;
        let limit = self.spending_limit_after(payer, money.amount)?;

        if let Some(customer) = debit.customer_mut() {
            customer.packets.increase(1);
        }
        let limit_day = limit.map_or(0, |limit| limit.day);
        let body = AccountBody::Escrow { payer, limit_day };
        let credit = Account::new(money.currency, self.context.now, body);
        let key = IdempotencyKey::Order(order);
        let posting = Posting::new(key, AccountKey::Customer(payer), escrow, money);
        let number = self.book(&posting, debit, credit)?;

        if let Some(limit) = limit {
            self.put(rows::spending_limit(payer), limit.to_bytes());
        }
        self.state.counts.packets.increase(1);
        let row = PaidPacketRow { order, details: details.clone() };
        self.put(rows::paid_packet(packet), row.to_bytes());
        let record = LedgerRecord::PacketPaid { shard: self.context.shard, packet };
        self.send(ShardId::OUTSIDE, record.to_bytes());
        Ok(Effect::Booked(number))
    }

    /// Returns the effect of the order's payment. If the order has not been paid, cancels it
    /// permanently, so that a payment that is still on its way is refused.
    pub(crate) fn settle_or_cancel(&mut self, order: OrderId) -> Effect {
        let slot = self.result_slot(IdempotencyKey::Order(order));
        if let Some(stored) = self.stored_result(&slot) {
            return stored.effect;
        }

        let effect = Effect::Cancelled;
        self.store_result(&slot, StoredResult { effect, fingerprint: Fingerprint::default() });
        effect
    }

    /// Applies [`CreditShare`], which lists the refusals.
    pub(crate) fn credit_share(&mut self, credit: &CreditShare) -> OperationResult {
        let CreditShare { share, payer, account, to_shard, money } = *credit;
        check_amount(money.amount)?;
        check_shard(to_shard)?;
        let escrow = self.escrow(share.packet, payer, money.currency)?;
        let empties_escrow = escrow.balance == money.amount;

        let key = IdempotencyKey::Credit(share);
        let payment_id = PaymentId::Share(share);
        let from = AccountKey::Escrow(share.packet);
        let effect = if to_shard == self.context.shard {
            let posting = Posting::new(key, from, AccountKey::Customer(account), money);
            let credit = IncomingCredit { posting, source: to_shard, payment_id, account };
            self.credit_or_suspend(&credit, escrow)?
        } else {
            let clearing = AccountKey::Clearing(to_shard, money.currency);
            let posting = Posting::new(key, from, clearing, money);
            let payment = OutgoingPayment {
                posting,
                to_shard,
                payment_id,
                from: payer,
                account,
                limit_day: 0,
            };
            Effect::Sent(self.send_payment(&payment, escrow)?)
        };

        if empties_escrow {
            self.delete_paid_packet(share.packet, payer);
        }
        Ok(effect)
    }

    /// Applies [`RefundPacket`], which lists the refusals.
    pub(crate) fn refund_packet(&mut self, refund: &RefundPacket) -> OperationResult {
        let RefundPacket { packet, payer, money, is_undone } = *refund;
        check_amount(money.amount)?;
        let escrow = self.escrow(packet, payer, money.currency)?;
        let empties_escrow = escrow.balance == money.amount;

        // An account cannot be closed while its packets have money, so the payer can be credited.
        let payee = AccountKey::Customer(payer);
        let credit = self.account(payee).ok_or(Refusal::CreditUnknown)?;
        let key = IdempotencyKey::Refund(packet);
        let posting = Posting::new(key, AccountKey::Escrow(packet), payee, money);
        let number = self.book(&posting, escrow, credit)?;

        if is_undone && let AccountBody::Escrow { limit_day, .. } = escrow.body {
            self.undo_spending(payer, money.amount, limit_day);
        }
        if empties_escrow {
            self.delete_paid_packet(packet, payer);
        }
        Ok(Effect::Booked(number))
    }

    /// The escrow account of a packet that `payer` paid for in `currency`.
    ///
    /// Refuses: `PacketUnknown`, `CurrencyMismatch`, `PayerDiffers`.
    pub(crate) fn escrow(
        &self,
        packet: PacketId,
        payer: AccountId,
        currency: Currency,
    ) -> Result<Account, Refusal> {
        let escrow = self.account(AccountKey::Escrow(packet)).ok_or(Refusal::PacketUnknown)?;
        if escrow.currency != currency {
            return Err(Refusal::CurrencyMismatch);
        }
        match escrow.body {
            AccountBody::Escrow { payer: paid_by, .. } if paid_by == payer => Ok(escrow),
            _ => Err(Refusal::PayerDiffers),
        }
    }

    /// Deletes the row of a packet whose escrow is empty. The escrow account stays.
    pub(crate) fn delete_paid_packet(&mut self, packet: PacketId, payer: AccountId) {
        self.delete(rows::paid_packet(packet));
        self.update_customer(payer, |customer| {
            customer.packets.decrease(1);
        });
        self.state.counts.packets.decrease(1);
    }
}

impl LedgerView<'_> {
    /// A paid packet with money in escrow.
    pub fn paid_packet(&self, packet: PacketId) -> Result<Option<PaidPacket>, LoadError> {
        let Some(row) = self.get::<PaidPacketRow>(rows::paid_packet(packet))? else {
            return Ok(None);
        };
        self.with_escrow(packet, row)
    }

    /// Scans up to `limit` packets after the cursor `after`, and returns those paid no later than
    /// `until`. Also returns the next cursor, or `None` at the end.
    pub fn paid_packets(
        &self,
        after: Option<PacketId>,
        until: TimestampMs,
        limit: usize,
    ) -> Result<(Vec<PaidPacket>, Option<PacketId>), LoadError> {
        let from = match after {
            // The next possible key has one more zero byte.
            Some(packet) => [rows::paid_packet(packet).as_slice(), &[0]].concat(),
            None => vec![rows::PAID_PACKET],
        };

        let mut page = Vec::new();
        rows::scan(self.rows, &from, &prefix_end(&[rows::PAID_PACKET]), &mut |packet, row| {
            page.push((packet, row));
            Ok(page.len() < limit)
        })?;
        let next_cursor = match page.last() {
            Some((last, _)) if page.len() >= limit => Some(*last),
            _ => None,
        };

        let mut packets = Vec::new();
        for (packet, row) in page {
            if let Some(packet) = self.with_escrow(packet, row)?
                && packet.paid <= until
            {
                packets.push(packet);
            }
        }
        Ok((packets, next_cursor))
    }

    /// Completes the row of a paid packet with the fields of its escrow account.
    fn with_escrow(
        &self,
        packet: PacketId,
        PaidPacketRow { order, details }: PaidPacketRow,
    ) -> Result<Option<PaidPacket>, LoadError> {
        let Some(escrow) = self.account(AccountKey::Escrow(packet))? else { return Ok(None) };
        let AccountBody::Escrow { payer, .. } = escrow.body else { return Ok(None) };
        Ok(Some(PaidPacket {
            packet,
            order,
            payer,
            left: escrow.balance,
            paid: escrow.opened,
            details,
        }))
    }
}

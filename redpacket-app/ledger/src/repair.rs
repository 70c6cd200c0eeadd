//! Repairs of a shard that continues from an old copy, and so lacks payments that other shards have
//! booked with it. The other shard's journal has the amount and its own customer, but not the
//! customer of this shard.
//!
//! ```text
//!  Sent      escrow or issue ─> clearing    the other shard keeps the money
//!  Received  clearing ─> payee              without a payee it is reversed, or goes to suspense
//!  Returned  clearing ─> issue              the other half of a reversed transfer that was `Sent`
//! ```
//!
//! Invariant: a repair is booked under the idempotency key and the serial number of the payment
//! that was lost. So it is booked once, and no later payment gets the same id.

use tercet_machine::{Count as _, Key, ShardId};

use crate::account::{Account, AccountBody, AccountKey};
use crate::command::Command;
use crate::cross_shard::{LedgerRecord, PaymentId, check_shard, record_keys};
use crate::idempotency::{Fingerprint, IdempotencyKey, StoredResult};
use crate::ids::AccountId;
use crate::journal::JournalEntry;
use crate::money::{Money, check_amount};
use crate::operation::{CreditShare, Operation, RefundPacket};
use crate::reply::Effect;
use crate::rows;
use crate::transaction::{Posting, Transaction};

/// Takes the place of a customer whom no journal names. The id is in no set, so nobody has this
/// account.
pub const UNKNOWN_ACCOUNT: AccountId = AccountId(u128::MAX);

/// A payment between this shard and another, of which only the other one knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct LostPayment {
    /// The other shard.
    #[bilrost(1)]
    pub peer: ShardId,
    /// The payment.
    #[bilrost(2)]
    pub id: PaymentId,
    /// See [`JournalEntry::serial`].
    #[bilrost(3)]
    pub serial: u64,
    /// The amount.
    #[bilrost(4)]
    pub money: Money,
    /// See [`JournalEntry::code`].
    #[bilrost(5)]
    pub code: u16,
    /// See [`JournalEntry::memo`].
    #[bilrost(tag(6), encoding(tercet_machine::Wide))]
    pub memo: u128,
    /// The account that paid, or [`UNKNOWN_ACCOUNT`].
    #[bilrost(7)]
    pub payer: AccountId,
    /// The account that was paid, or [`UNKNOWN_ACCOUNT`].
    #[bilrost(8)]
    pub payee: AccountId,
}

/// An item of [`Command::Repair`]. A payment is booked only if it has the next serial number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum Repair {
    /// This shard had sent the payment. A share is taken from its escrow if that has the money.
    /// Anything else is taken from the issue account, so it is the operator's loss.
    #[bilrost(1)]
    Sent(LostPayment),
    /// This shard had received the payment. It is received again.
    #[bilrost(2)]
    Received(LostPayment),
    /// This shard had received the payment, which belongs to a reversal whose other half is
    /// [`Self::Sent`]. The issue account gets its money back.
    #[bilrost(3)]
    Returned(LostPayment),
    /// Pays from the escrow of a packet that is voided.
    #[bilrost(4)]
    Credit(CreditShare),
    /// Refunds the rest of such a packet.
    #[bilrost(5)]
    Refund(RefundPacket),
}

tercet_machine::tagged_enum!(Repair::Sent(payment));

impl JournalEntry {
    /// The target and the id of the payment to another shard that this entry books.
    #[must_use]
    pub const fn sent_payment(&self) -> Option<(ShardId, PaymentId)> {
        let AccountKey::Clearing(target, _) = self.credit else { return None };
        match self.key {
            IdempotencyKey::Credit(share) => Some((target, PaymentId::Share(share))),
            IdempotencyKey::Client(id) => Some((target, PaymentId::Transfer(id))),
            IdempotencyKey::Reversal(_, id) => Some((target, PaymentId::Reversal(id))),
            _ => None,
        }
    }
}

impl LostPayment {
    /// Whether the amount and the other shard are within the limits.
    fn is_valid(&self) -> bool {
        check_amount(self.money.amount).is_ok() && check_shard(self.peer).is_ok()
    }

    const fn clearing(&self) -> AccountKey {
        AccountKey::Clearing(self.peer, self.money.currency)
    }

    const fn issue(&self) -> AccountKey {
        AccountKey::Issue(self.money.currency)
    }

    /// The idempotency key in the shard that has sent it.
    const fn outgoing_key(&self) -> IdempotencyKey {
        match self.id {
            PaymentId::Share(share) => IdempotencyKey::Credit(share),
            PaymentId::Transfer(id) => IdempotencyKey::Client(id),
            PaymentId::Reversal(id) => IdempotencyKey::Reversal(self.peer, id),
        }
    }

    const fn posting(&self, key: IdempotencyKey, debit: AccountKey, credit: AccountKey) -> Posting {
        let Self { money, code, memo, serial, .. } = *self;
        Posting { key, debit, credit, money, code, memo, serial }
    }

    /// The record that the other shard had sent.
    fn record(&self) -> LedgerRecord {
        let Self { peer, id, serial, money, code, memo, payer, payee } = *self;
        LedgerRecord::Payment {
            source: peer,
            payment_id: id,
            from: payer,
            account: payee,
            money,
            code,
            memo,
            serial,
            limit_day: 0,
        }
    }
}

impl Repair {
    /// Appends the keys of the rows that it reads.
    pub(crate) fn keys(&self, keys: &mut Vec<Key>) {
        match self {
            Self::Sent(payment) => {
                keys.push(rows::bucket(payment.outgoing_key()).row.to_key());

                let mut accounts = vec![payment.clearing(), payment.issue()];
                if let PaymentId::Share(share) = payment.id {
                    accounts.push(AccountKey::Escrow(share.packet));
                    accounts.push(AccountKey::Customer(payment.payer));
                }
                keys.extend(accounts.into_iter().map(|account| rows::account(account).to_key()));
            }
            Self::Received(payment) | Self::Returned(payment) => {
                record_keys(&payment.record(), keys);
                keys.push(rows::account(payment.issue()).to_key());
            }
            Self::Credit(credit) => Command::Single(Operation::CreditShare(*credit)).keys(keys),
            Self::Refund(refund) => Command::Single(Operation::RefundPacket(*refund)).keys(keys),
        }
    }
}

impl Transaction<'_> {
    /// Returns how many of the repairs are booked, now or by an earlier command.
    pub(crate) fn repair(&mut self, repairs: &[Repair]) -> u32 {
        let mut booked = 0_u32;
        for repair in repairs {
            if self.book_repair(repair) {
                booked.increase(1);
            }
        }
        booked
    }

    /// Returns whether the repair is booked, now or by an earlier command.
    fn book_repair(&mut self, repair: &Repair) -> bool {
        let is_first_attempt = false;
        match repair {
            Repair::Sent(payment) => payment.is_valid() && self.book_sent(payment),
            Repair::Received(payment) => {
                payment.is_valid() && self.receive(payment.peer, &payment.record()).is_ok()
            }
            Repair::Returned(payment) => payment.is_valid() && self.book_returned(payment),
            Repair::Credit(credit) => {
                self.apply(&Operation::CreditShare(*credit), is_first_attempt).is_ok()
            }
            Repair::Refund(refund) => {
                self.apply(&Operation::RefundPacket(*refund), is_first_attempt).is_ok()
            }
        }
    }

    /// Books [`Repair::Sent`], and returns whether it is booked. It puts no record into the outbox,
    /// because the other shard has the payment already.
    fn book_sent(&mut self, payment: &LostPayment) -> bool {
        let Some(mut clearing) = self.account(payment.clearing()) else { return false };
        let AccountBody::Clearing { sent, .. } = &mut clearing.body else { return false };
        let slot = self.result_slot(payment.outgoing_key());
        if self.stored_result(&slot).is_some() {
            return payment.serial <= *sent;
        }
        if sent.checked_add(1) != Some(payment.serial) {
            return false;
        }

        *sent = payment.serial;
        let Some((debit, payer)) = self.payer_of_lost(payment) else { return false };
        let posting = payment.posting(payment.outgoing_key(), debit, payment.clearing());
        let Ok(number) = self.book(&posting, payer, clearing) else { return false };

        // `payer` is a copy from before the booking, so this means that the escrow is now empty.
        if let AccountKey::Escrow(packet) = debit
            && payer.balance == payment.money.amount
        {
            self.delete_paid_packet(packet, payment.payer);
        }

        let effect = Effect::Sent(number);
        self.store_result(&slot, StoredResult { effect, fingerprint: Fingerprint::default() });
        true
    }

    /// The account from which a lost payment is taken. A share of an unknown packet leaves an empty
    /// escrow, so that the packet cannot be paid again and have a second share with this id.
    fn payer_of_lost(&mut self, payment: &LostPayment) -> Option<(AccountKey, Account)> {
        let Money { amount, currency } = payment.money;
        if let PaymentId::Share(share) = payment.id {
            let key = AccountKey::Escrow(share.packet);
            if self.account(key).is_none() {
                let body = AccountBody::Escrow { payer: UNKNOWN_ACCOUNT, limit_day: 0 };
                self.put_account(key, Account::new(currency, self.context.now, body));
            }

            if let Ok(escrow) = self.escrow(share.packet, payment.payer, currency)
                && escrow.balance >= amount
            {
                return Some((key, escrow));
            }
        }

        Some((payment.issue(), self.account(payment.issue())?))
    }

    /// Books [`Repair::Returned`], and returns whether it is booked.
    fn book_returned(&mut self, payment: &LostPayment) -> bool {
        let key = payment.id.incoming_key(payment.peer);
        let slot = self.result_slot(key);
        if self.stored_result(&slot).is_some() {
            return true;
        }

        let Some(mut clearing) = self.account(payment.clearing()) else { return false };
        let AccountBody::Clearing { received, .. } = &mut clearing.body else { return false };
        if received.checked_add(1) != Some(payment.serial) {
            return false;
        }

        *received = payment.serial;
        let Some(issue) = self.account(payment.issue()) else { return false };
        let posting = payment.posting(key, payment.clearing(), payment.issue());
        let Ok(number) = self.book(&posting, clearing, issue) else { return false };

        let effect = Effect::Reversed(number);
        self.store_result(&slot, StoredResult { effect, fingerprint: Fingerprint::default() });
        true
    }
}

//! Payments between shards, and the records of the outbox. The outbox is a queue that a shard
//! writes atomically with its rows. A clearing account records what one shard owes to another.
//!
//! ```text
//!  in the source shard                    in the target shard
//!  payer ─> clearing(target) ··Payment··> clearing(source) ─> payee
//!                                     or  clearing(source) ─> suspense ─> clearing(source)
//!  payer <─ clearing(target) <··Reversal················································┘
//! ```
//!
//! A record stays in the outbox until its target has applied it, and the target applies it once. So
//! the money is in the source shard, in transit, or in the target shard. Payments have serial
//! numbers, and both clearing accounts count them. A payment is in transit if the source has
//! counted it and the target has not.
//!
//! If the target cannot credit a transfer, it returns the money. A share of a packet cannot return
//! to its escrow, so it stays in the target's suspense account until it is retried. The same is
//! true for the refund of an order, and for a reversal.
//!
//! Invariant: a target refuses a well-formed payment only for temporary reasons, because a refused
//! record blocks all records after it.

use bytes::Bytes;
use tercet_machine::{
    Count as _, Destination, Key, Layout, OutboxStream, ShardId, Tagged, TimestampMs,
};

use crate::account::{Account, AccountBody, AccountKey};
use crate::idempotency::{Fingerprint, IdempotencyKey, StoredResult};
use crate::ids::{
    AccountId, JournalNumber, OrderId, PacketId, PendingCreditKey, ShareId, TransferId,
};
use crate::money::{Fen, Money, check_amount};
use crate::operation::{CrossShardTransfer, Transfer};
use crate::order::PAYMENT_CODE;
use crate::refusal::Refusal;
use crate::reply::{Effect, OperationResult};
use crate::rows;
use crate::suspense::IncomingCredit;
use crate::transaction::{Posting, Transaction};
use crate::transfer::check_code;

/// The outbox stream of order events. `PacketPaid` records use the default stream, so slow order
/// events do not delay new packets.
pub const ORDER_EVENTS: OutboxStream = OutboxStream(1);

/// Identifies a payment between two shards. No two payments with the same source and target have
/// the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, bilrost::Oneof)]
pub enum PaymentId {
    /// A share of a red packet.
    #[bilrost(1)]
    Share(ShareId),
    /// A transfer.
    #[bilrost(2)]
    Transfer(TransferId),
    /// A transfer that is returned, because its target could not credit it.
    #[bilrost(3)]
    Reversal(TransferId),
}

tercet_machine::tagged_enum!(PaymentId::Share(share));

impl PaymentId {
    /// The idempotency key in the shard that receives the payment from `source`.
    #[must_use]
    pub const fn incoming_key(self, source: ShardId) -> IdempotencyKey {
        match self {
            Self::Share(share) => IdempotencyKey::IncomingShare(source, share),
            Self::Transfer(id) => IdempotencyKey::IncomingTransfer(source, id),
            Self::Reversal(id) => IdempotencyKey::IncomingReversal(source, id),
        }
    }
}

/// A record of the outbox.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum LedgerRecord {
    /// An event for the app's servers: a packet was paid for. They create it from
    /// [`crate::LedgerView::paid_packet`].
    #[bilrost(tag(1), message)]
    PacketPaid {
        /// The shard with the escrow.
        #[bilrost(1)]
        shard: ShardId,
        /// The packet.
        #[bilrost(2)]
        packet: PacketId,
    },
    /// Money for a customer of another shard.
    #[bilrost(tag(2), message)]
    Payment {
        /// The shard that sent it.
        #[bilrost(1)]
        source: ShardId,
        /// The payment.
        #[bilrost(2)]
        payment_id: PaymentId,
        /// The account that pays. For a share, it is the packet's payer. For a reversal or a
        /// retried suspense item, it is the account that could not be credited.
        #[bilrost(3)]
        from: AccountId,
        /// The account that is paid.
        #[bilrost(4)]
        account: AccountId,
        /// The amount.
        #[bilrost(5)]
        money: Money,
        /// The code of the transfer. A reversal has the number of the [`Refusal`] that caused it.
        #[bilrost(6)]
        code: u16,
        /// The caller's reference.
        #[bilrost(tag(7), encoding(tercet_machine::Wide))]
        memo: u128,
        /// The sequence number among the payments in this currency from the source to the target.
        /// It starts at 1 and has no gaps.
        #[bilrost(8)]
        serial: u64,
        /// The day on which the payment counts towards the payer's spending limit, in the format of
        /// [`crate::SpendingLimit::day`]. It is 0 if the payment does not count.
        #[bilrost(9)]
        limit_day: u64,
    },
    /// An event for the app's servers: an order was paid.
    #[bilrost(tag(3), message)]
    OrderPaid {
        /// The merchant's shard.
        #[bilrost(1)]
        shard: ShardId,
        /// The order.
        #[bilrost(2)]
        order: OrderId,
        /// Its merchant.
        #[bilrost(3)]
        merchant: AccountId,
        /// The account that paid.
        #[bilrost(4)]
        payer: AccountId,
        /// The amount.
        #[bilrost(5)]
        money: Money,
        /// Machine time.
        #[bilrost(6)]
        at: TimestampMs,
        /// The merchant's order number.
        #[bilrost(7)]
        number: Bytes,
    },
    /// An event for the app's servers: an order was refunded in whole or in part.
    #[bilrost(tag(4), message)]
    OrderRefunded {
        /// The merchant's shard.
        #[bilrost(1)]
        shard: ShardId,
        /// The order.
        #[bilrost(2)]
        order: OrderId,
        /// Its merchant.
        #[bilrost(3)]
        merchant: AccountId,
        /// The amount of this refund.
        #[bilrost(4)]
        money: Money,
        /// The sum of all refunds, with this one.
        #[bilrost(5)]
        refunded: Fen,
        /// Machine time.
        #[bilrost(6)]
        at: TimestampMs,
        /// The merchant's order number.
        #[bilrost(7)]
        number: Bytes,
        /// The merchant's refund number.
        #[bilrost(8)]
        refund: Bytes,
    },
    /// An event for the app's servers: an order was still open at its deadline.
    #[bilrost(tag(5), message)]
    OrderExpired {
        /// The order.
        #[bilrost(1)]
        order: OrderId,
        /// Its merchant.
        #[bilrost(2)]
        merchant: AccountId,
        /// The amount.
        #[bilrost(3)]
        money: Money,
        /// The deadline.
        #[bilrost(4)]
        at: TimestampMs,
        /// The merchant's order number.
        #[bilrost(5)]
        number: Bytes,
    },
}

tercet_machine::tagged_enum!(LedgerRecord::PacketPaid { shard, packet });
impl Tagged for LedgerRecord {}

/// Why a shard rejects a record from another shard. The record stays in the outbox of its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReceiveError {
    NotAPayment,
    /// The record names this shard as its source, but another one has sent it.
    WrongSource(ShardId),
    NoClearingAccount,
    /// The payment with this serial number comes first, and a repair has to book it.
    LostPayment {
        serial: u64,
    },
    /// The money could not even be booked to the suspense account or returned.
    Refused(Refusal),
}

impl core::fmt::Display for ReceiveError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::NotAPayment => f.write_str("the record is not a payment"),
            Self::WrongSource(shard) => {
                write!(f, "the record names shard {} as its source", shard.0)
            }
            Self::NoClearingAccount => f.write_str("there is no clearing account"),
            Self::LostPayment { serial } => {
                write!(f, "payment {serial} was lost in a recovery, and is not booked")
            }
            Self::Refused(refusal) => write!(f, "{refusal}"),
        }
    }
}

impl core::error::Error for ReceiveError {}

/// Appends the keys of the rows that [`Transaction::receive`] reads for `record`.
pub(crate) fn record_keys(record: &LedgerRecord, keys: &mut Vec<Key>) {
    let LedgerRecord::Payment { source, payment_id, account, money, code, memo, .. } = *record
    else {
        return;
    };

    keys.push(rows::bucket(payment_id.incoming_key(source)).row.to_key());
    keys.push(rows::clearing(source, money.currency).to_key());
    keys.push(rows::customer(account).to_key());
    keys.push(rows::account(AccountKey::Suspense(money.currency)).to_key());
    if code == PAYMENT_CODE {
        keys.push(rows::order(OrderId(memo)).to_key());
    }

    let key_of_kind = match payment_id {
        PaymentId::Share(share) => {
            rows::pending_credit(&PendingCreditKey { account, source, share })
        }
        PaymentId::Reversal(_) => rows::spending_limit(account),
        PaymentId::Transfer(id) => rows::bucket(IdempotencyKey::Reversal(source, id)).row,
    };
    keys.push(key_of_kind.to_key());
}

/// Checks that a shard can have customers' accounts. Refuses: `ShardInvalid`.
pub(crate) fn check_shard(shard: ShardId) -> Result<(), Refusal> {
    if shard == ShardId::DIRECTORY || shard == ShardId::OUTSIDE {
        return Err(Refusal::ShardInvalid);
    }
    Ok(())
}

/// A payment to another shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutgoingPayment {
    /// The posting that credits the clearing account for `to_shard`. `send_payment` sets its serial
    /// number.
    pub(crate) posting: Posting,
    pub(crate) to_shard: ShardId,
    pub(crate) payment_id: PaymentId,
    /// The account that pays.
    pub(crate) from: AccountId,
    /// The account in `to_shard` that is paid.
    pub(crate) account: AccountId,
    /// See [`LedgerRecord::Payment`].
    pub(crate) limit_day: u64,
}

impl Transaction<'_> {
    /// Applies [`CrossShardTransfer`], which lists the refusals.
    pub(crate) fn cross_shard_transfer(&mut self, body: &CrossShardTransfer) -> OperationResult {
        let CrossShardTransfer { transfer, to_shard } = *body;
        let Transfer { id, debit, credit, money, code, memo } = transfer;
        check_amount(money.amount)?;
        check_shard(to_shard)?;
        if to_shard == self.context.shard {
            return Err(Refusal::ShardInvalid);
        }
        if debit == credit {
            return Err(Refusal::SameAccount);
        }

        let payer = AccountKey::Customer(debit);
        let clearing = AccountKey::Clearing(to_shard, money.currency);
        let (payer_row, _) = self.transfer_accounts(payer, clearing, money.currency)?;
        payer_row.check_available(money.amount)?;
        check_code(code)?;

        let posting = Posting::new(IdempotencyKey::Client(id), payer, clearing, money);
        let payment = OutgoingPayment {
            posting: Posting { code, memo, ..posting },
            to_shard,
            payment_id: PaymentId::Transfer(id),
            from: debit,
            account: credit,
            limit_day: 0,
        };
        self.send_payment(&payment, payer_row).map(Effect::Sent)
    }

    /// Books a payment into the clearing account of the other shard, and puts it into the outbox.
    ///
    /// Refuses: `InsufficientEscrow`, `InsufficientFunds`, `BalanceLimit`.
    pub(crate) fn send_payment(
        &mut self,
        payment: &OutgoingPayment,
        payer: Account,
    ) -> Result<JournalNumber, Refusal> {
        let OutgoingPayment { posting, to_shard, payment_id, from, account, limit_day } = *payment;
        let Posting { money, code, memo, .. } = posting;

        let mut clearing = self.account(posting.credit).ok_or(Refusal::ShardInvalid)?;
        let mut serial = 0;
        if let AccountBody::Clearing { sent, .. } = &mut clearing.body {
            sent.increase(1);
            serial = *sent;
        }
        let number = self.book(&Posting { serial, ..posting }, payer, clearing)?;

        let record = LedgerRecord::Payment {
            source: self.context.shard,
            payment_id,
            from,
            account,
            money,
            code,
            memo,
            serial,
            limit_day,
        };
        self.send(to_shard, record.to_bytes());
        Ok(number)
    }

    pub(crate) fn send_order_event(&mut self, event: &LedgerRecord) {
        let stream = Destination { shard: ShardId::OUTSIDE, stream: ORDER_EVENTS };
        self.send(stream, event.to_bytes());
    }

    /// Applies a payment from another shard once. After an error, the record stays in the outbox of
    /// its source.
    pub(crate) fn receive(
        &mut self,
        source: ShardId,
        record: &LedgerRecord,
    ) -> Result<(), ReceiveError> {
        let LedgerRecord::Payment {
            source: sender,
            payment_id,
            from,
            account,
            money,
            code,
            memo,
            serial,
            limit_day,
        } = *record
        else {
            return Err(ReceiveError::NotAPayment);
        };
        if sender != source {
            return Err(ReceiveError::WrongSource(sender));
        }

        let key = payment_id.incoming_key(source);
        let slot = self.result_slot(key);
        if self.stored_result(&slot).is_some() {
            // A source that was moved or recovered resends its unacknowledged records.
            return Ok(());
        }

        // `clearing` is a copy, so the count changes only if the payment is booked.
        let clearing_key = AccountKey::Clearing(source, money.currency);
        let mut clearing = self.account(clearing_key).ok_or(ReceiveError::NoClearingAccount)?;
        if let AccountBody::Clearing { received, .. } = &mut clearing.body {
            received.increase(1);
            if serial > *received {
                return Err(ReceiveError::LostPayment { serial: *received });
            }
        }

        let posting = Posting::new(key, clearing_key, AccountKey::Customer(account), money);
        let posting = Posting { code, memo, serial, ..posting };
        let credit = IncomingCredit { posting, source, payment_id, account };
        let credit_check = self.check_credit(&credit).and_then(|_| self.check_order_of(&credit));
        let result = match (payment_id, credit_check) {
            (PaymentId::Transfer(id), Err(reason)) if !credit.is_order_refund() => {
                self.reverse_transfer(&credit, id, from, limit_day, reason, clearing)
            }
            _ => self.credit_or_suspend(&credit, clearing),
        };
        let effect = result.map_err(ReceiveError::Refused)?;

        if let (Some(order), Effect::Booked(entry)) = (credit.paid_order(), effect) {
            self.mark_order_paid(order, from, source, entry);
        }
        if matches!(payment_id, PaymentId::Reversal(_)) {
            self.undo_spending(account, money.amount, limit_day);
        }

        let fingerprint = Fingerprint::of(&record.to_bytes());
        self.store_result(&slot, StoredResult { effect, fingerprint });
        Ok(())
    }

    /// Sends a transfer that cannot be credited back to its source. The incoming payment and the
    /// outgoing reversal each have a serial number, and a journal entry can store only one. So
    /// there are two entries: into the suspense account, and out of it.
    fn reverse_transfer(
        &mut self,
        credit: &IncomingCredit,
        id: TransferId,
        payer: AccountId,
        limit_day: u64,
        reason: Refusal,
        clearing: Account,
    ) -> OperationResult {
        let IncomingCredit { posting, source, account, .. } = *credit;
        let number = self.book_to_suspense(&posting, clearing)?;

        let key = IdempotencyKey::Reversal(source, id);
        let suspense_key = AccountKey::Suspense(posting.money.currency);
        let suspense = self.account(suspense_key).ok_or(Refusal::CreditUnknown)?;
        let reversal = Posting::new(key, suspense_key, posting.debit, posting.money);
        // Payer and payee are swapped.
        let payment = OutgoingPayment {
            posting: Posting { code: reason.number(), memo: posting.memo, ..reversal },
            to_shard: source,
            payment_id: PaymentId::Reversal(id),
            from: account,
            account: payer,
            limit_day,
        };
        let effect = Effect::Sent(self.send_payment(&payment, suspense)?);

        let slot = self.result_slot(key);
        self.store_result(&slot, StoredResult { effect, fingerprint: Fingerprint::default() });
        Ok(Effect::Reversed(number))
    }
}

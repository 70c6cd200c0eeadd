//! The operations of the ledger.
//!
//! Each operation names the accounts that it touches and their currency, so the keys of the rows
//! that it reads are known without a lookup. A repeat never moves money twice: every operation that
//! moves money has an idempotency key, and its repeat gets the stored result. An operation without
//! a key is applied again. So each wrong `CheckPassword` counts as an attempt, and a late
//! `RestrictAccount` without an id overwrites a newer one. The "Refuses" lists name variants of
//! [`crate::Refusal`].
//!
//! Invariant: tags and fields never change. A changed operation gets a new tag.

use bytes::Bytes;
use tercet_machine::{ShardId, Tagged};

use crate::account::{AccountKey, CustomerKind};
use crate::idempotency::{Fingerprint, IdempotencyKey};
use crate::ids::{
    AccountId, JournalNumber, OrderId, PacketId, PendingCreditKey, ShareId, TransferId,
};
use crate::money::{Currency, Fen, Money};

/// An operation on the ledger.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum Operation {
    /// See [`OpenAccount`].
    #[bilrost(1)]
    OpenAccount(OpenAccount),
    /// Closes a customer's account forever.
    ///
    /// Refuses: `AccountUnknown`, `HasHolds`, `HasPendingCredits`, `HasLivePackets`,
    /// `BalanceNotZero`.
    #[bilrost(2)]
    CloseAccount(AccountId),
    /// Moves money from the issue account to a customer.
    #[bilrost(3)]
    Fund(ExternalTransfer),
    /// Moves money from a customer to the issue account.
    #[bilrost(4)]
    Withdraw(ExternalTransfer),
    /// See [`Transfer`].
    #[bilrost(5)]
    Transfer(Transfer),
    /// See [`Hold`].
    #[bilrost(6)]
    Hold(Hold),
    /// See [`PostHold`].
    #[bilrost(7)]
    PostHold(PostHold),
    /// See [`VoidHold`].
    #[bilrost(8)]
    VoidHold(VoidHold),
    /// See [`PayPacket`].
    #[bilrost(9)]
    PayPacket(PayPacket),
    /// Resolves a `PayPacket` with an unknown outcome. If the order was paid, returns the result of
    /// that payment. Otherwise cancels the order, so that a late payment is refused.
    #[bilrost(10)]
    SettleOrCancel(OrderId),
    /// See [`CreditShare`].
    #[bilrost(11)]
    CreditShare(CreditShare),
    /// See [`RefundPacket`].
    #[bilrost(12)]
    RefundPacket(RefundPacket),
    /// See [`AddPendingCredit`].
    #[bilrost(13)]
    AddPendingCredit(AddPendingCredit),
    /// Removes a pending credit from the index of its account.
    #[bilrost(14)]
    RemovePendingCredit(PendingCreditKey),
    /// See [`RetrySuspenseItem`].
    #[bilrost(15)]
    RetrySuspenseItem(RetrySuspenseItem),
    /// See [`CrossShardTransfer`].
    #[bilrost(16)]
    CrossShardTransfer(CrossShardTransfer),
    /// See [`RestrictAccount`].
    #[bilrost(17)]
    RestrictAccount(RestrictAccount),
    /// See [`SetSpendingLimit`].
    #[bilrost(18)]
    SetSpendingLimit(SetSpendingLimit),
    /// See [`PlaceOrder`].
    #[bilrost(19)]
    PlaceOrder(PlaceOrder),
    /// See [`PayOrder`].
    #[bilrost(20)]
    PayOrder(PayOrder),
    /// See [`CloseOrder`].
    #[bilrost(21)]
    CloseOrder(CloseOrder),
    /// See [`RefundOrder`].
    #[bilrost(22)]
    RefundOrder(RefundOrder),
    /// See [`SetPasswordHash`].
    #[bilrost(23)]
    SetPasswordHash(SetPasswordHash),
    /// See [`PasswordAttempt`].
    #[bilrost(24)]
    CheckPassword(PasswordAttempt),
    /// Resets the attempt counter, which ends a lockout.
    #[bilrost(25)]
    ClearPasswordChecks(PasswordCheck),
    /// See [`SetMerchant`].
    #[bilrost(26)]
    SetMerchant(SetMerchant),
}

tercet_machine::tagged_enum!(Operation::CloseAccount(account));
impl Tagged for Operation {}

impl Operation {
    /// The key under which the operation is applied once. Returns `None` for operations that move
    /// no money and have no id.
    #[must_use]
    pub const fn idempotency_key(&self) -> Option<IdempotencyKey> {
        match self {
            Self::Fund(body) | Self::Withdraw(body) => Some(IdempotencyKey::Client(body.id)),
            Self::Transfer(body) => Some(IdempotencyKey::Client(body.id)),
            Self::Hold(body) => Some(IdempotencyKey::Client(body.id)),
            Self::PostHold(body) => Some(IdempotencyKey::Client(body.id)),
            Self::VoidHold(body) => Some(IdempotencyKey::Client(body.id)),
            Self::RetrySuspenseItem(body) => Some(IdempotencyKey::Client(body.id)),
            Self::CrossShardTransfer(body) => Some(IdempotencyKey::Client(body.transfer.id)),
            Self::PayOrder(body) => Some(IdempotencyKey::Client(body.id)),
            Self::RefundOrder(body) => Some(IdempotencyKey::Client(body.id)),
            Self::PayPacket(body) => Some(IdempotencyKey::Order(body.order)),
            Self::CreditShare(body) => Some(IdempotencyKey::Credit(body.share)),
            Self::RefundPacket(body) => Some(IdempotencyKey::Refund(body.packet)),
            Self::RestrictAccount(RestrictAccount { id: Some(id), .. })
            | Self::SetSpendingLimit(SetSpendingLimit { id: Some(id), .. })
            | Self::SetMerchant(SetMerchant { id: Some(id), .. }) => {
                Some(IdempotencyKey::Client(*id))
            }
            Self::OpenAccount(_)
            | Self::CloseAccount(_)
            | Self::SettleOrCancel(_)
            | Self::AddPendingCredit(_)
            | Self::RemovePendingCredit(_)
            | Self::RestrictAccount(_)
            | Self::SetSpendingLimit(_)
            | Self::SetMerchant(_)
            | Self::PlaceOrder(_)
            | Self::CloseOrder(_)
            | Self::SetPasswordHash(_)
            | Self::CheckPassword(_)
            | Self::ClearPasswordChecks(_) => None,
        }
    }

    /// Whether a late copy of the operation leaves the later changes of an account alone. At worst
    /// it then counts a password attempt again, or resets that count.
    pub(crate) const fn is_repeatable(&self) -> bool {
        match self {
            Self::SetSpendingLimit(SetSpendingLimit { is_initial: true, .. })
            | Self::OpenAccount(_)
            | Self::SettleOrCancel(_)
            | Self::AddPendingCredit(_)
            | Self::RemovePendingCredit(_)
            | Self::PlaceOrder(_)
            | Self::CloseOrder(_)
            | Self::SetPasswordHash(_)
            | Self::CheckPassword(_)
            | Self::ClearPasswordChecks(_) => true,
            _ => self.idempotency_key().is_some(),
        }
    }

    /// Whether a temporary refusal, such as insufficient funds, is stored so that every repeat is
    /// refused too. The client may have paid by other means after the refusal, so a delayed repeat
    /// that succeeds would pay twice.
    ///
    /// A refused `PayOrder`, `RefundOrder` or `RetrySuspenseItem` may be retried under
    /// the same id, because each order, refund and suspense item is paid at most once.
    pub(crate) const fn stores_refusals(&self) -> bool {
        matches!(
            self,
            Self::Fund(_)
                | Self::Withdraw(_)
                | Self::Transfer(_)
                | Self::Hold(_)
                | Self::PostHold(_)
                | Self::VoidHold(_)
                | Self::CrossShardTransfer(_)
                | Self::PayPacket(_)
        )
    }

    /// The customer account that is debited, if there is one.
    pub(crate) const fn payer(&self) -> Option<AccountId> {
        match self {
            Self::Withdraw(body) => Some(body.account),
            Self::Transfer(body) => Some(body.debit),
            Self::Hold(body) => Some(body.debit),
            Self::CrossShardTransfer(body) => Some(body.transfer.debit),
            Self::PayPacket(body) => Some(body.payer),
            Self::PayOrder(body) => Some(body.payer),
            _ => None,
        }
    }
}

/// One operation of a batch.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct BatchItem {
    /// Whether this item is linked to the next one. Linked items form a chain, which is applied as
    /// a whole or not at all. A chain ends at its first item that is not linked.
    #[bilrost(1)]
    pub is_linked: bool,
    /// Set if the server is prepared to book the payer's pending credits and then try again. If the
    /// payer lacks funds but has pending credits, the refusal is then `InsufficientUntilCredited`
    /// instead of `InsufficientFunds`. No client receives that refusal, so it is not stored.
    #[bilrost(2)]
    pub is_first_attempt: bool,
    /// The operation.
    #[bilrost(3)]
    pub operation: Operation,
}

impl BatchItem {
    /// An item that is neither linked nor a first attempt.
    #[must_use]
    pub const fn single(operation: Operation) -> Self {
        Self { is_linked: false, is_first_attempt: false, operation }
    }
}

/// Opens a customer's account.
///
/// Refuses: `AccountClosed`, `AccountDiffers`, `TooManyCurrencies`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct OpenAccount {
    /// The account.
    #[bilrost(1)]
    pub account: AccountId,
    /// User or merchant.
    #[bilrost(2)]
    pub kind: CustomerKind,
    /// The only currency of the account.
    #[bilrost(3)]
    pub currency: Currency,
}

/// Changes the limits of an account. A field that is `None` keeps its value, so
/// concurrent changes of different fields do not overwrite each other.
///
/// Refuses: `IdReused`, `LimitInvalid`, `AccountUnknown`, `AccountClosed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct RestrictAccount {
    /// The account.
    #[bilrost(1)]
    pub account: AccountId,
    /// The limit for the sum of the balance and incoming holds. If it is 0, only `MAX_BALANCE_FEN`
    /// applies. A share of a packet that would exceed it goes to the suspense account. Refunds and
    /// reversals are always accepted.
    #[bilrost(2)]
    pub max_balance: Option<Fen>,
    /// Whether the account can only be credited.
    #[bilrost(3)]
    pub is_frozen: Option<bool>,
    /// With an id the change is applied once, so that a late copy cannot undo a newer change.
    #[bilrost(4)]
    pub id: Option<TransferId>,
}

/// Changes how much an account may pay for packets and orders. A limit that is `None` keeps its
/// value.
///
/// Refuses: `IdReused`, `LimitInvalid`, `AccountUnknown`, `AccountClosed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct SetSpendingLimit {
    /// The account.
    #[bilrost(1)]
    pub account: AccountId,
    /// The maximum amount of one payment, or 0 for no limit.
    #[bilrost(2)]
    pub max_payment: Option<Fen>,
    /// The maximum sum of the payments of a day, or 0 for no limit.
    #[bilrost(3)]
    pub max_day: Option<Fen>,
    /// If true, existing limits are kept. Used to set the default limits of a new account.
    #[bilrost(4)]
    pub is_initial: bool,
    /// As [`RestrictAccount::id`].
    #[bilrost(5)]
    pub id: Option<TransferId>,
}

/// Accepts or counts an attempt at a password.
///
/// In a batch, it can be linked to one other operation. That one is applied only if the attempt is
/// accepted, and otherwise gets the same refusal. It must not be part of a longer chain, whose
/// rollback would undo the count.
///
/// Refuses: `PasswordChanged`, `PasswordLocked`, `PasswordWrong`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PasswordAttempt {
    /// The counter of wrong attempts.
    #[bilrost(1)]
    pub counter: PasswordCheck,
    /// For a payment password: the fingerprint of the hash that the server has read, or all zeros
    /// if it found none. If the account has another hash, the attempt does not count.
    #[bilrost(2)]
    pub compared_with: Option<Fingerprint>,
    /// The server's verdict.
    #[bilrost(3)]
    pub is_correct: bool,
}

/// Names a counter of wrong attempts at a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PasswordCheck {
    /// The account.
    #[bilrost(1)]
    pub account: AccountId,
    /// What the password is for. Each scope has its own counter, so guesses in one scope do not
    /// lock the others.
    #[bilrost(tag(2), encoding(tercet_machine::Wide))]
    pub scope: u128,
    /// Set for a sign-in by username. Anybody can invent usernames, so their counters share a fixed
    /// number of slots and cannot fill the store. If this attempt creates a counter, it replaces
    /// the counter in this slot. With `None`, the new counter takes no slot and is never evicted.
    /// `ClearPasswordChecks` ignores this field.
    #[bilrost(3)]
    pub slot: Option<u32>,
}

/// Sets the hash of an account's payment password.
///
/// Refuses: `DetailsTooLarge`, `AccountUnknown`, `AccountClosed`, `PasswordChanged`.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct SetPasswordHash {
    /// The account.
    #[bilrost(1)]
    pub account: AccountId,
    /// The fingerprint of the hash that is replaced, or all zeros if the account has no password
    /// yet.
    #[bilrost(2)]
    pub previous: Fingerprint,
    /// The new hash.
    #[bilrost(3)]
    pub hash: Bytes,
}

/// Moves money between the outside world and a customer's account.
///
/// Refuses for `Fund`: `IdReused`, `AmountNotPositive`, `AmountTooLarge`, `CreditUnknown`,
/// `CreditClosed`, `CurrencyMismatch`, `MaxBalanceExceeded`, `BalanceLimit`. For `Withdraw`:
/// `IdReused`, `AmountNotPositive`, `AmountTooLarge`, `DebitUnknown`, `DebitClosed`, `DebitFrozen`,
/// `CurrencyMismatch`, `InsufficientFunds`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct ExternalTransfer {
    /// Idempotency key.
    #[bilrost(1)]
    pub id: TransferId,
    /// The customer's account.
    #[bilrost(2)]
    pub account: AccountId,
    /// The amount.
    #[bilrost(3)]
    pub money: Money,
    /// The caller's reference.
    #[bilrost(tag(4), encoding(tercet_machine::Wide))]
    pub memo: u128,
}

/// Moves money between two customers of this shard.
///
/// Refuses: `IdReused`, `AmountNotPositive`, `AmountTooLarge`, `SameAccount`, `DebitUnknown`,
/// `CreditUnknown`, `DebitClosed`, `CreditClosed`, `DebitFrozen`, `CurrencyMismatch`,
/// `InsufficientFunds`, `MaxBalanceExceeded`, `CodeReserved`, `BalanceLimit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Transfer {
    /// Idempotency key.
    #[bilrost(1)]
    pub id: TransferId,
    /// The account that pays.
    #[bilrost(2)]
    pub debit: AccountId,
    /// The account that is paid.
    #[bilrost(3)]
    pub credit: AccountId,
    /// The amount.
    #[bilrost(4)]
    pub money: Money,
    /// The caller's code for the kind of transfer.
    #[bilrost(5)]
    pub code: u16,
    /// The caller's reference.
    #[bilrost(tag(6), encoding(tercet_machine::Wide))]
    pub memo: u128,
}

/// Moves money from a customer of this shard to one of another shard. If the other shard cannot
/// credit the account, the money is returned.
///
/// Refuses: `IdReused`, `AmountNotPositive`, `AmountTooLarge`, `ShardInvalid`, `SameAccount`,
/// `DebitUnknown`, `DebitClosed`, `DebitFrozen`, `CurrencyMismatch`, `InsufficientFunds`,
/// `CodeReserved`, `BalanceLimit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct CrossShardTransfer {
    /// The transfer. Only its debit account is in this shard.
    #[bilrost(1)]
    pub transfer: Transfer,
    /// The shard of the credit account. It must differ from this shard.
    #[bilrost(2)]
    pub to_shard: ShardId,
}

/// Reserves money of the debit account for the credit account, until the hold is posted (paid), is
/// voided (cancelled) or expires.
///
/// If the credit account is in another shard, it is not checked here. When the hold is posted, the
/// money is sent to that shard. It is returned if the account cannot be credited.
///
/// Refuses: `IdReused`, `AmountNotPositive`, `AmountTooLarge`, `DurationInvalid`, `ShardInvalid`,
/// `SameAccount`, `DebitUnknown`, `CreditUnknown`, `DebitClosed`, `CreditClosed`, `DebitFrozen`,
/// `CurrencyMismatch`, `InsufficientFunds`, `MaxBalanceExceeded`, `CodeReserved`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Hold {
    /// Idempotency key and id of the hold.
    #[bilrost(1)]
    pub id: TransferId,
    /// The account that will pay.
    #[bilrost(2)]
    pub debit: AccountId,
    /// The account that will be paid.
    #[bilrost(3)]
    pub credit: AccountId,
    /// The shard of the credit account: this one, or another.
    #[bilrost(4)]
    pub to_shard: ShardId,
    /// The maximum that can be posted.
    #[bilrost(5)]
    pub money: Money,
    /// Duration in milliseconds of machine time.
    #[bilrost(6)]
    pub hold_ms: u64,
    /// The caller's code for the kind of transfer.
    #[bilrost(7)]
    pub code: u16,
    /// The caller's reference.
    #[bilrost(tag(8), encoding(tercet_machine::Wide))]
    pub memo: u128,
}

/// Posts (completes) a hold: pays the reserved money, in whole or in part. The rest becomes
/// available again.
///
/// Refuses: `IdReused`, `AmountNotPositive`, `AmountTooLarge`, `HoldUnknown`, `HoldEnded`,
/// `HoldDiffers`, `AmountExceedsHold`, `BalanceLimit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PostHold {
    /// Idempotency key.
    #[bilrost(1)]
    pub id: TransferId,
    /// The hold.
    #[bilrost(2)]
    pub hold: TransferId,
    /// Its debit account.
    #[bilrost(3)]
    pub debit: AccountId,
    /// The account that is credited: [`crate::ActiveHold::credit_key`].
    #[bilrost(4)]
    pub credit: AccountKey,
    /// The amount to pay, or `None` to pay everything that is reserved.
    #[bilrost(5)]
    pub amount: Option<Fen>,
}

/// Ends a hold without a payment.
///
/// Refuses: `IdReused`, `HoldUnknown`, `HoldEnded`, `HoldDiffers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct VoidHold {
    /// Idempotency key.
    #[bilrost(1)]
    pub id: TransferId,
    /// The hold.
    #[bilrost(2)]
    pub hold: TransferId,
    /// Its debit account.
    #[bilrost(3)]
    pub debit: AccountId,
    /// The account that would be credited: [`crate::ActiveHold::credit_key`].
    #[bilrost(4)]
    pub credit: AccountKey,
}

/// Pays for a packet: debits the payer, credits the escrow, and puts "packet paid" into the outbox.
///
/// Refuses: `DetailsTooLarge`, `IdReused`, `OrderCancelled`, `AmountNotPositive`, `AmountTooLarge`,
/// `DebitUnknown`, `DebitClosed`, `DebitFrozen`, `CurrencyMismatch`, `PacketExists`,
/// `InsufficientFunds`, `PaymentLimit`, `DayLimit`.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PayPacket {
    /// Idempotency key.
    #[bilrost(1)]
    pub order: OrderId,
    /// The packet. Only one order can pay for it.
    #[bilrost(2)]
    pub packet: PacketId,
    /// The account that pays. It must be in this shard.
    #[bilrost(3)]
    pub payer: AccountId,
    /// The amount.
    #[bilrost(4)]
    pub money: Money,
    /// The description of the packet. The ledger only stores it.
    #[bilrost(5)]
    pub details: Bytes,
}

/// Pays a share (the part of a packet that one user claimed) from the packet's escrow account. The
/// share is the idempotency key.
///
/// If the account cannot be credited, the money goes to the suspense account; the operation still
/// succeeds.
///
/// Refuses: `IdReused`, `AmountNotPositive`, `AmountTooLarge`, `ShardInvalid`, `PacketUnknown`,
/// `CurrencyMismatch`, `PayerDiffers`, `InsufficientEscrow`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct CreditShare {
    /// The share.
    #[bilrost(1)]
    pub share: ShareId,
    /// The account that paid for the packet.
    #[bilrost(2)]
    pub payer: AccountId,
    /// The account that receives the share.
    #[bilrost(3)]
    pub account: AccountId,
    /// The shard of that account: this one, or another.
    #[bilrost(4)]
    pub to_shard: ShardId,
    /// The amount.
    #[bilrost(5)]
    pub money: Money,
}

/// Refunds the unclaimed rest of a packet to its payer. The packet is the idempotency key, so it is
/// refunded once.
///
/// Refuses: `AlreadyRefunded`, `AmountNotPositive`, `AmountTooLarge`, `PacketUnknown`,
/// `CurrencyMismatch`, `PayerDiffers`, `InsufficientEscrow`, `BalanceLimit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct RefundPacket {
    /// The packet.
    #[bilrost(1)]
    pub packet: PacketId,
    /// The account that paid for it.
    #[bilrost(2)]
    pub payer: AccountId,
    /// The amount.
    #[bilrost(3)]
    pub money: Money,
    /// Whether the refund undoes the whole payment, because the packet was never created. The
    /// payment then no longer counts towards the payer's daily spending limit.
    #[bilrost(4)]
    pub is_undone: bool,
}

/// Records that a claimed share is on its way to an account. If the account then lacks funds for a
/// payment, the server finds this pending credit and books it first.
///
/// Refuses: `IdReused`, `AmountNotPositive`, `AmountTooLarge`, `AccountUnknown`, `AccountClosed`,
/// `CurrencyMismatch`, `TooManyPendingCredits`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct AddPendingCredit {
    /// The share and its account.
    #[bilrost(1)]
    pub key: PendingCreditKey,
    /// The amount.
    #[bilrost(2)]
    pub money: Money,
}

/// Pays out a suspense item (money that could not be credited) to its original account or to
/// another one, on behalf of an operator.
///
/// If the account is in another shard and cannot be credited, the money returns to the item's
/// original account, or becomes a suspense item again.
///
/// Refuses: `IdReused`, `ShardInvalid`, `SuspenseItemUnknown`, `CreditUnknown`, `CreditClosed`,
/// `CurrencyMismatch`, `MaxBalanceExceeded`, `BalanceLimit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct RetrySuspenseItem {
    /// Idempotency key.
    #[bilrost(1)]
    pub id: TransferId,
    /// The journal entry that put the money into the suspense account.
    #[bilrost(2)]
    pub item: JournalNumber,
    /// The account that is credited.
    #[bilrost(3)]
    pub account: AccountId,
    /// The shard of that account: this one, or another.
    #[bilrost(4)]
    pub to_shard: ShardId,
    /// The currency of the item.
    #[bilrost(5)]
    pub currency: Currency,
}

/// Changes the [`crate::Merchant`] row of an account. A field that is `None` keeps its value.
///
/// Refuses: `DetailsTooLarge`, `IdReused`, `AccountUnknown`, `AccountClosed`, `NotMerchant`.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct SetMerchant {
    /// The account.
    #[bilrost(1)]
    pub merchant: AccountId,
    /// See [`crate::Merchant::name`].
    #[bilrost(2)]
    pub name: Option<String>,
    /// See [`crate::Merchant::return_url`].
    #[bilrost(3)]
    pub return_url: Option<String>,
    /// See [`crate::Merchant::webhook_url`].
    #[bilrost(4)]
    pub webhook_url: Option<String>,
    /// Whether to increase [`crate::Merchant::key_generation`].
    #[bilrost(5)]
    pub renew_keys: bool,
    /// As [`RestrictAccount::id`].
    #[bilrost(6)]
    pub id: Option<TransferId>,
}

/// Places an order of a merchant of this shard.
///
/// Refuses: `DetailsTooLarge`, `IdReused`, `AmountNotPositive`, `AmountTooLarge`,
/// `DurationInvalid`, `AccountUnknown`, `AccountClosed`, `CurrencyMismatch`, `NotMerchant`.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PlaceOrder {
    /// The caller derives it from the merchant and the merchant's order number.
    #[bilrost(1)]
    pub order: OrderId,
    /// The account that will be paid.
    #[bilrost(2)]
    pub merchant: AccountId,
    /// The amount.
    #[bilrost(3)]
    pub money: Money,
    /// How long the order can be paid, in milliseconds of machine time.
    #[bilrost(4)]
    pub lifetime_ms: u64,
    /// The merchant's order number.
    #[bilrost(5)]
    pub number: Bytes,
    /// What is sold.
    #[bilrost(6)]
    pub subject: Bytes,
}

/// Pays an order. If the order is in another shard and can no longer be paid, the money is
/// returned.
///
/// Refuses: `IdReused`, `AmountNotPositive`, `AmountTooLarge`, `ShardInvalid`, `SameAccount`,
/// `DebitUnknown`, `CreditUnknown`, `DebitClosed`, `CreditClosed`, `DebitFrozen`,
/// `CurrencyMismatch`, `InsufficientFunds`, `MaxBalanceExceeded`, `PaymentLimit`, `DayLimit`,
/// `BalanceLimit`; for an order in this shard also `OrderUnknown`, `MerchantDiffers`,
/// `OrderDiffers`, `OrderPaid`, `OrderClosed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct PayOrder {
    /// Idempotency key. The caller derives it from the order and the payer.
    #[bilrost(1)]
    pub id: TransferId,
    /// The order.
    #[bilrost(2)]
    pub order: OrderId,
    /// The account that pays. It must be in this shard.
    #[bilrost(3)]
    pub payer: AccountId,
    /// The account that is paid.
    #[bilrost(4)]
    pub merchant: AccountId,
    /// The shard of the merchant: this one, or another.
    #[bilrost(5)]
    pub to_shard: ShardId,
    /// The amount of the order.
    #[bilrost(6)]
    pub money: Money,
}

/// Closes an order, so that it can no longer be paid.
///
/// Refuses: `OrderUnknown`, `MerchantDiffers`, `OrderPaid`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct CloseOrder {
    /// The order.
    #[bilrost(1)]
    pub order: OrderId,
    /// Its merchant.
    #[bilrost(2)]
    pub merchant: AccountId,
}

/// Refunds an order in whole or in part. Several refunds may follow, up to the amount that was
/// paid.
///
/// If the payer's account cannot be credited, the money goes to the suspense account; the operation
/// still succeeds.
///
/// Refuses: `DetailsTooLarge`, `IdReused`, `AmountNotPositive`, `AmountTooLarge`, `ShardInvalid`,
/// `DebitUnknown`, `DebitClosed`, `DebitFrozen`, `CurrencyMismatch`, `OrderUnknown`,
/// `MerchantDiffers`, `OrderUnpaid`, `OrderDiffers`, `RefundTooLarge`, `InsufficientFunds`.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct RefundOrder {
    /// Idempotency key. The caller derives it from the order and the refund number.
    #[bilrost(1)]
    pub id: TransferId,
    /// The order.
    #[bilrost(2)]
    pub order: OrderId,
    /// The account that was paid. It must be in this shard.
    #[bilrost(3)]
    pub merchant: AccountId,
    /// The account that paid.
    #[bilrost(4)]
    pub payer: AccountId,
    /// The shard of the payer: this one, or another.
    #[bilrost(5)]
    pub to_shard: ShardId,
    /// The amount.
    #[bilrost(6)]
    pub money: Money,
    /// The merchant's refund number. The ledger only forwards it.
    #[bilrost(7)]
    pub number: Bytes,
}

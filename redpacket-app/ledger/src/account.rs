//! The keys and rows of accounts, and the operations that open, restrict and close the account of a
//! customer.
//!
//! A caller can name only customers' accounts. The ledger creates its own accounts
//! (clearing, issue, suspense) when they are first needed. [`AccountKey`] explains each kind.
//!
//! Invariant: an account's row does not grow with the number of its journal entries.

use tercet_machine::{Count as _, ShardId, Tagged, TimestampMs};

use crate::ids::{AccountId, PacketId};
use crate::limits::{MAX_BALANCE_FEN, MAX_CURRENCIES};
use crate::money::{Currency, Fen, add_to_balance, take_from_balance};
use crate::operation::{OpenAccount, RestrictAccount};
use crate::refusal::Refusal;
use crate::reply::{Effect, OperationResult};
use crate::row_key::RowKey;
use crate::statement::StatementTail;
use crate::transaction::Transaction;

/// The first byte of a customer's [`AccountKey`].
pub(crate) const CUSTOMER: u8 = 1;
const ESCROW: u8 = 2;
const CLEARING: u8 = 3;
const ISSUE: u8 = 4;
const SUSPENSE: u8 = 5;

/// An account of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, bilrost::Oneof)]
pub enum AccountKey {
    /// The account of a user or merchant. Its available balance is never negative.
    #[bilrost(1)]
    Customer(AccountId),
    /// The money of a packet that is neither claimed nor refunded. The escrow is in the payer's
    /// shard, and its balance is never negative.
    #[bilrost(2)]
    Escrow(PacketId),
    /// What this shard owes to the given shard. It is negative if that shard owes money to this
    /// one.
    #[bilrost(tag(3), message)]
    Clearing(ShardId, Currency),
    /// The counterpart of top-ups and withdrawals. A top-up debits it, so its balance is minus the
    /// net amount that has entered the ledger through this shard.
    #[bilrost(4)]
    Issue(Currency),
    /// Money that could not be credited to its account, until a retry books it.
    #[bilrost(5)]
    Suspense(Currency),
}

tercet_machine::layout!(enum AccountKey {
    CUSTOMER => Customer(account),
    ESCROW => Escrow(packet),
    CLEARING => Clearing(shard, currency),
    ISSUE => Issue(currency),
    SUSPENSE => Suspense(currency),
});
tercet_machine::tagged_enum!(AccountKey::Customer(account));

impl AccountKey {
    /// Appends the same bytes as [`Layout::encode`], without an allocation.
    pub(crate) fn append_to(self, key: &mut RowKey) {
        match self {
            Self::Customer(account) => {
                key.u8(CUSTOMER);
                key.u128(account.0);
            }
            Self::Escrow(packet) => {
                key.u8(ESCROW);
                key.u128(packet.bits());
            }
            Self::Clearing(shard, currency) => {
                key.u8(CLEARING);
                key.u32(shard.0);
                key.u16(currency.0);
            }
            Self::Issue(currency) => {
                key.u8(ISSUE);
                key.u16(currency.0);
            }
            Self::Suspense(currency) => {
                key.u8(SUSPENSE);
                key.u16(currency.0);
            }
        }
    }
}

/// The kind of a customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum CustomerKind {
    /// A person.
    User = 1,
    /// A shop.
    Merchant = 2,
}

bilrost::empty_state_via_for_overwrite!(CustomerKind);

/// The status of an account: which transfers it allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum AccountStatus {
    /// Debits and credits are allowed.
    Open = 1,
    /// Only credits are allowed. Existing holds can still be posted.
    Frozen = 2,
    /// No transfers are allowed, permanently. The balance is zero.
    Closed = 3,
}

bilrost::empty_state_via_for_overwrite!(AccountStatus);

/// The fields of a customer's account. Invariant: `balance - held >= 0`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Customer {
    /// User or merchant.
    #[bilrost(1)]
    pub kind: CustomerKind,
    /// Which transfers the account takes part in.
    #[bilrost(2)]
    pub status: AccountStatus,
    /// The part of the balance that is reserved: the sum of the holds that debit the account.
    #[bilrost(3)]
    pub held: Fen,
    /// Sum of the holds that credit the account.
    #[bilrost(4)]
    pub incoming: Fen,
    /// The limit for the sum of the balance and `incoming`. If it is 0, only `MAX_BALANCE_FEN`
    /// applies.
    #[bilrost(5)]
    pub max_balance: Fen,
    /// Number of holds that debit or credit the account.
    #[bilrost(6)]
    pub holds: u32,
    /// Number of shares of packets that the customer has claimed and the ledger has not booked yet.
    #[bilrost(7)]
    pub pending_credits: u32,
    /// Number of packets paid by the account that have money in escrow.
    #[bilrost(8)]
    pub packets: u32,
    /// The newest lines of the account's statement.
    #[bilrost(9)]
    pub statement: StatementTail,
}

impl Customer {
    pub(crate) const fn new(kind: CustomerKind) -> Self {
        Self {
            kind,
            status: AccountStatus::Open,
            held: Fen::ZERO,
            incoming: Fen::ZERO,
            max_balance: Fen::ZERO,
            holds: 0,
            pending_credits: 0,
            packets: 0,
            statement: StatementTail::EMPTY,
        }
    }

    /// Whether the account is not closed. A frozen account counts as open, because it can be
    /// credited.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        !matches!(self.status, AccountStatus::Closed)
    }
}

/// The fields that depend on the kind of account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum AccountBody {
    /// For [`AccountKey::Customer`].
    #[bilrost(1)]
    Customer(Customer),
    /// For [`AccountKey::Escrow`].
    #[bilrost(tag(2), message)]
    Escrow {
        /// The account that paid for the packet. It is in the same shard as the escrow.
        #[bilrost(1)]
        payer: AccountId,
        /// The day on which the payment counts towards the payer's spending limit, in the format of
        /// [`crate::SpendingLimit::day`]. It is 0 if the payment does not count.
        #[bilrost(2)]
        limit_day: u64,
    },
    /// For [`AccountKey::Clearing`]. Each count is also the serial number of the last payment in
    /// its direction.
    #[bilrost(tag(3), message)]
    Clearing {
        /// Payments sent to the other shard.
        #[bilrost(1)]
        sent: u64,
        /// Payments received from the other shard.
        #[bilrost(2)]
        received: u64,
    },
    /// For [`AccountKey::Issue`] and [`AccountKey::Suspense`].
    #[bilrost(tag(4), message)]
    Internal,
}

tercet_machine::tagged_enum!(AccountBody::Internal);

/// The row of an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Account {
    /// The currency of the balance.
    #[bilrost(1)]
    pub currency: Currency,
    /// Credits minus debits.
    #[bilrost(2)]
    pub balance: Fen,
    /// The time of the command that created the account.
    #[bilrost(3)]
    pub opened: TimestampMs,
    /// The fields that depend on the kind of account.
    #[bilrost(4)]
    pub body: AccountBody,
}

impl Tagged for Account {}

impl Account {
    /// An account without money.
    pub(crate) const fn new(currency: Currency, opened: TimestampMs, body: AccountBody) -> Self {
        Self { currency, balance: Fen::ZERO, opened, body }
    }

    /// The customer's fields, or `None` if this is not a customer's account.
    #[must_use]
    pub const fn customer(&self) -> Option<&Customer> {
        if let AccountBody::Customer(customer) = &self.body { Some(customer) } else { None }
    }

    pub(crate) const fn customer_mut(&mut self) -> Option<&mut Customer> {
        if let AccountBody::Customer(customer) = &mut self.body { Some(customer) } else { None }
    }

    /// The balance without reserved money.
    #[must_use]
    pub fn available(&self) -> Fen {
        let held = self.customer().map_or(0, |customer| customer.held.0);
        Fen(self.balance.0.saturating_sub(held))
    }

    /// Checks that `amount` can be debited. Refuses: `InsufficientEscrow`, `InsufficientFunds`.
    pub(crate) fn check_available(&self, amount: Fen) -> Result<(), Refusal> {
        match &self.body {
            AccountBody::Escrow { .. } if self.balance < amount => Err(Refusal::InsufficientEscrow),
            AccountBody::Customer(_) if self.available() < amount => {
                Err(Refusal::InsufficientFunds)
            }
            _ => Ok(()),
        }
    }

    /// Checks that a credit of `amount` stays within the account's own limit. Refuses:
    /// `MaxBalanceExceeded`.
    pub fn check_max_balance(&self, amount: Fen) -> Result<(), Refusal> {
        let Some(customer) = self.customer() else { return Ok(()) };
        let has_limit = customer.max_balance > Fen::ZERO;

        // Incoming holds count already, so that posting one cannot exceed the limit.
        let with_holds = self.balance.0.saturating_add(customer.incoming.0);
        if has_limit && with_holds.saturating_add(amount.0) > customer.max_balance.0 {
            return Err(Refusal::MaxBalanceExceeded);
        }
        Ok(())
    }

    /// Refuses: `InsufficientEscrow`, `InsufficientFunds`, `BalanceLimit`.
    pub(crate) fn balance_after_debit(&self, amount: Fen) -> Result<Fen, Refusal> {
        self.check_available(amount)?;
        take_from_balance(self.balance, amount).ok_or(Refusal::BalanceLimit)
    }

    /// Refuses: `BalanceLimit`.
    pub(crate) fn balance_after_credit(&self, amount: Fen) -> Result<Fen, Refusal> {
        add_to_balance(self.balance, amount).ok_or(Refusal::BalanceLimit)
    }
}

/// Checks a limit that an operator sets. Refuses: `LimitInvalid`.
pub(crate) fn check_limit(limit: Option<Fen>) -> Result<(), Refusal> {
    match limit {
        Some(fen) if fen < Fen::ZERO || fen.0 > MAX_BALANCE_FEN => Err(Refusal::LimitInvalid),
        _ => Ok(()),
    }
}

impl Transaction<'_> {
    /// A customer's account that is not closed. Refuses: `AccountUnknown`, `AccountClosed`.
    pub(crate) fn unclosed_customer(&self, account: AccountId) -> Result<Account, Refusal> {
        let row = self.account(AccountKey::Customer(account)).ok_or(Refusal::AccountUnknown)?;
        if !row.customer().is_some_and(Customer::is_open) {
            return Err(Refusal::AccountClosed);
        }
        Ok(row)
    }

    /// Applies [`OpenAccount`], which lists the refusals.
    pub(crate) fn open_account(&mut self, open: &OpenAccount) -> OperationResult {
        let key = AccountKey::Customer(open.account);
        if let Some(account) = self.account(key) {
            let customer = account.customer();
            if !customer.is_some_and(Customer::is_open) {
                return Err(Refusal::AccountClosed);
            }
            let is_same = customer.is_some_and(|customer| customer.kind == open.kind)
                && account.currency == open.currency;
            return if is_same { Ok(Effect::Opened) } else { Err(Refusal::AccountDiffers) };
        }

        if !self.state.sums.contains_key(&open.currency) {
            if self.state.sums.len() >= MAX_CURRENCIES {
                return Err(Refusal::TooManyCurrencies);
            }
            self.state.sums.entry(open.currency).or_default();
        }

        let body = AccountBody::Customer(Customer::new(open.kind));
        self.put_account(key, Account::new(open.currency, self.context.now, body));
        self.state.counts.accounts.increase(1);
        Ok(Effect::Opened)
    }

    /// Applies [`RestrictAccount`], which lists the refusals.
    pub(crate) fn restrict_account(&mut self, restrict: &RestrictAccount) -> OperationResult {
        let RestrictAccount { account, max_balance, is_frozen, .. } = *restrict;
        check_limit(max_balance)?;
        self.unclosed_customer(account)?;

        self.update_customer(account, |customer| {
            customer.max_balance = max_balance.unwrap_or(customer.max_balance);
            customer.status = match is_frozen {
                Some(true) => AccountStatus::Frozen,
                Some(false) => AccountStatus::Open,
                None => customer.status,
            };
        });
        Ok(Effect::Updated)
    }

    /// Applies [`crate::Operation::CloseAccount`], which lists the refusals.
    pub(crate) fn close_account(&mut self, account: AccountId) -> OperationResult {
        let row = self.account(AccountKey::Customer(account)).ok_or(Refusal::AccountUnknown)?;
        let customer = row.customer().ok_or(Refusal::AccountUnknown)?;

        if customer.holds > 0 {
            return Err(Refusal::HasHolds);
        }
        if customer.pending_credits > 0 {
            return Err(Refusal::HasPendingCredits);
        }
        if customer.packets > 0 {
            return Err(Refusal::HasLivePackets);
        }
        if row.balance != Fen::ZERO {
            return Err(Refusal::BalanceNotZero);
        }

        self.update_customer(account, |customer| customer.status = AccountStatus::Closed);
        Ok(Effect::Closed)
    }
}

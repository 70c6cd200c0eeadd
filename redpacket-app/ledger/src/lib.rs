//! The ledger: one shard of a double-entry ledger, as a deterministic state machine.
//!
//! Every account lives in one shard, and every journal entry touches one shard only.
//! Money moves between shards through two clearing accounts and an outbox (a queue that is written
//! atomically with the rows), so no lock and no transaction spans two shards.
//!
//! ```text
//!  Fund        issue ──────> customer          Transfer  customer ───────> customer
//!  PayPacket   customer ───> escrow(packet)    Hold      reserves money of a customer
//!  CreditShare escrow ─────> customer          PostHold  customer ───────> customer
//!  RefundPacket escrow ────> payer             PayOrder  customer ───────> merchant
//!
//!  to another shard:  debit ─> clearing(there) ··outbox··> clearing(here) ─> credit
//! ```
//!
//! Invariant: no balance changes without a journal entry.
//!
//! Terms:
//!
//! - [`AccountKey`] explains the kinds of accounts: customer, escrow, clearing, issue and suspense.
//! - A *share* is the part of a red packet that one user claims.
//! - A *hold* reserves money of an account for a later payment, like a card authorization.
//! - A *posting* is one movement of money from a debit account to a credit account. To *book* a
//!   posting is to change both balances and append a journal entry.
//! - To *post* a hold is to complete it, so that the reserved money is paid. Card payments call
//!   this a capture. "Posting" never means this operation, which is [`PostHold`].
//! - A *row* is a key and its value in the store of the shard. A command *declares* the keys that
//!   it may read, so that the replica can load these rows beforehand.
//! - *Machine time* is the timestamp of the log entry that is being applied, so it is the same on
//!   all replicas.
//! - The *servers* are the parts of the payment app outside the state machine. They propose its
//!   commands.
#![deny(
    clippy::arithmetic_side_effects,
    clippy::float_arithmetic,
    clippy::indexing_slicing,
    clippy::iter_over_hash_type
)]

mod account;
mod account_cache;
mod audit;
mod batch;
mod buckets;
mod command;
mod cross_shard;
mod discrepancy;
mod escrow;
mod hold;
mod idempotency;
mod ids;
mod journal;
mod journal_reader;
pub mod limits;
mod money;
mod operation;
mod order;
mod order_expiry;
mod password;
mod pending_credit;
mod refusal;
mod repair;
mod reply;
mod row_index;
mod row_key;
mod rows;
mod shard;
mod spending_limit;
mod state;
mod statement;
mod suspense;
mod transaction;
mod transfer;
mod view;

pub use account::{Account, AccountBody, AccountKey, AccountStatus, Customer, CustomerKind};
pub use audit::{AuditCheckpoint, ShardAudit};
pub use command::{Command, DueHold};
pub use cross_shard::{LedgerRecord, ORDER_EVENTS, PaymentId};
pub use discrepancy::{ChecksumKind, CountKind, Discrepancy};
pub use escrow::PaidPacket;
pub use hold::ActiveHold;
pub use idempotency::{Fingerprint, IdempotencyKey, StoredResult};
pub use ids::{AccountId, JournalNumber, OrderId, PacketId, PendingCreditKey, ShareId, TransferId};
pub use journal::{ChainHash, HashedPage, JournalEntry, JournalPage};
pub use money::{Currency, Fen, Money};
pub use operation::{
    AddPendingCredit, BatchItem, CloseOrder, CreditShare, CrossShardTransfer, ExternalTransfer,
    Hold, OpenAccount, Operation, PasswordAttempt, PasswordCheck, PayOrder, PayPacket, PlaceOrder,
    PostHold, RefundOrder, RefundPacket, RestrictAccount, RetrySuspenseItem, SetMerchant,
    SetPasswordHash, SetSpendingLimit, Transfer, VoidHold,
};
pub use order::{Merchant, Order, OrderPayment, OrderState, PAYMENT_CODE, REFUND_CODE};
pub use order_expiry::DueOrders;
pub use password::PasswordHash;
pub use pending_credit::PendingCredit;
pub use refusal::Refusal;
pub use repair::{LostPayment, Repair, UNKNOWN_ACCOUNT};
pub use reply::{Effect, OperationResult, Reply, ReplyBody};
pub use rows::account_of_row;
pub use shard::LedgerMachine;
pub use spending_limit::SpendingLimit;
pub use state::{BalanceSums, LedgerCounts};
pub use statement::{
    EntryKind, StatementLine, StatementOrder, StatementPage, StatementQuery, StatementTail,
};
pub use suspense::{Obstacle, SuspenseItem};
pub use view::LedgerView;

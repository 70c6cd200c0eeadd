//! The deterministic state machine of the red packets of one set, with its users, logins and chats.
//!
//! A red packet is an amount of money that is divided into shares. A user opens the packet to claim
//! one share. The transfer of a share to the user's account is called a credit. Money that is
//! unclaimed when the packet expires is refunded to the payer.
//!
//! A packet lives in the set of its sender. Its shares are assigned in the order of the Raft log,
//! without locks. The state machine does not move money: it records that a credit or a refund is
//! due, the ledger (another state machine) books the transfer, and a later command marks it as
//! booked.
//!
//! ```text
//!  CreatePacket ──> Live ──OpenPacket──> share: Waiting ──> Queued ──> Credited
//!                    ├──last share──> SoldOut
//!                    └──expiry──────> RefundPending ──> Refunded
//!  RefundOrphanedPayment ───────────────┘
//! ```
//!
//! Some time after all its money is booked, a packet is dropped: see [`retention`].
//!
//! What users of other sets see of a packet or a chat reaches them as a [`Notice`]. The usernames
//! of all sets are in the [`directory`].
#![deny(
    clippy::arithmetic_side_effects,
    clippy::float_arithmetic,
    clippy::indexing_slicing,
    clippy::iter_over_hash_type
)]

mod audit;
mod change;
mod chat;
mod chat_changes;
mod claim;
mod command;
mod counts;
mod create;
pub mod directory;
mod draw;
mod expiry;
mod invariants;
pub mod limits;
pub mod lists;
mod login;
mod machine;
mod notice;
mod open;
mod packet;
pub mod read;
mod recovery;
mod refusal;
mod result_cache;
pub mod retention;
mod rows;
mod sizes;
pub mod sweep;
mod user;

pub use audit::{AuditReport, Invariant, InvariantViolation, LivePackets, audit, audit_since};
pub use change::Change;
pub use chat::{Chat, ChatMember};
pub use chat_changes::ChatChangeId;
pub use claim::{Claim, Credit, CreditState, Refund, Share};
pub use command::{Command, OpenPacket, OrphanedPayment, Reply};
pub use counts::{ForeignShares, PacketAmounts, PacketCounts};
pub use create::check_terms;
pub use draw::{bounds, draw_equal, draw_lucky};
pub use login::{Login, LoginSession, Passkey};
pub use machine::PacketsMachine;
pub use notice::{Notice, Receipt};
pub use packet::{
    Audience, LargestShare, Packet, PacketPassphraseHash, PacketPhase, PacketProgress, PacketTerms,
    PacketType, Settled,
};
pub use redpacket_types::{
    AccountId, ChatId, Fen, OrderId, PacketId, SetId, TransferId, UserId, credit_id, refund_id,
};
pub use refusal::Refusal;
pub use result_cache::{CachedResult, ResultCache};
pub use user::{User, YearTotals, year_of};

//! The interface between the replicated state machines and the crate that replicates them.
//!
//! The state machines (`queue-core`, `queue-directory`, `ledger`, `packets`) build on this crate.
//! `replica` runs them in shards. This crate defines what both sides share: rows, log entries,
//! client sessions, and the outbox that carries records from one shard to another.
//!
//! A row is a key-value pair. The payload of a queue message is stored apart from the rows, and is
//! called a body. A [`Host`] wraps one state machine and applies log entries to it.
//!
//! Everything here is deterministic. It uses no clock, randomness, IO or hash order.
//!
//! ```text
//!  entry bytes ──decode──> Host ──is the request a repeat?── yes ──> cached reply
//!                           │ no
//!                           ├──> Machine::apply(context, command, rows) ──> reply
//!                           └──> Machine::save(rows) ──> changed rows and bodies, one write batch
//! ```
#![deny(
    clippy::arithmetic_side_effects,
    clippy::float_arithmetic,
    clippy::indexing_slicing,
    clippy::iter_over_hash_type
)]

mod contract;
mod count;
mod declared_keys;
mod entry;
mod hash_index;
mod host;
mod host_rows;
mod ids;
#[cfg(feature = "simulation")]
mod interceptor;
mod key;
mod layout;
mod limited_input;
pub mod limits;
mod memory;
mod outbox;
pub mod placement;
mod recovery;
mod refusals;
mod row_kinds;
mod rows;
mod session;
mod shrinking;
mod split_mix;
mod tagged;
mod topology;

pub use contract::{Context, LoadError, Machine, TimeEvent};
pub use count::Count;
pub use entry::{Command, EntryView, EntryWriter, RequestId, SystemCommand};
pub use host::{Answer, AppliedBatch, HaltReason, Halted, Host, decode_records};
pub use ids::{
    BodyRef, Destination, FORMAT_VERSION, FeatureLevel, IDENTITY_FILE, LogIndex, OutboxStream,
    ShardId, TimestampMs, format_version_of,
};
#[cfg(feature = "simulation")]
pub use interceptor::{Interceptor, intercept};
pub use key::{DenseKeyRange, Key, SortKey, key_hash, prefix_end};
pub use layout::{DecodeError, Layout, Reader, Writer};
pub use memory::{MemoryStore, RunError};
pub use outbox::{DeliveryReply, OutboxStatus, PendingRecord, RecordRejection};
pub use recovery::{RecoveryState, Resumption};
pub use row_kinds::{key_with_name, read_name, scan_kind};
pub use rows::{
    BodyChange, RowChange, RowSource, RowVisitor, Rows, ScanRange, StoreFailure, StoreFailureKind,
};
pub use session::SessionRefusal;
#[cfg(feature = "simulation")]
pub use shrinking::shrink_limits;
pub use shrinking::shrinkable;
pub use split_mix::mix_bits;
pub use tagged::{Nested, Tagged, Wide, blank, decode_exactly};
pub use topology::{Topology, Unit};

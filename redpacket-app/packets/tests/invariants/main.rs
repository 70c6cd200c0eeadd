//! Tests of the invariants of red packets.
#![cfg_attr(
    not(feature = "slow"),
    allow(dead_code, unused_imports, reason = "the slow tests use the rest")
)]

mod audits;
mod chats;
mod draw;
mod expiry;
mod golden;
mod ids;
mod lists;
mod logins;
mod model;
mod open;
mod orphaned_payments;
mod properties;
mod recovery;
mod refusals;
mod result_cache;
mod retention;
mod sets;
mod shard;
mod sizes;

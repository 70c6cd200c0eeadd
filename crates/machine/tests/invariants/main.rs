//! Tests of what a host guarantees for every state machine.
//!
//! ```text
//!  counter    the state machine of these tests      entries   golden bytes, batching, halting
//!  sessions   repeated requests                     outbox    records between shards
//!  rows       changes of a batch                    copies    shards restored from copies
//!  added_fields   formats that grow
//! ```
#![cfg_attr(
    not(feature = "slow"),
    allow(dead_code, unused_imports, reason = "the slow tests use the rest")
)]
#![expect(
    clippy::arithmetic_side_effects,
    clippy::indexing_slicing,
    reason = "tests use small numbers and known positions"
)]

mod added_fields;
mod copies;
mod counter;
mod entries;
mod outbox;
mod rows;
mod sessions;

//! The state machine of the directory, shard 0 of the queue server: which shard contains each queue
//! and topic, the key pairs, the data keys and the quotas.
//!
//! Like the queue's state machine it uses no clock, randomness, I/O or floats. It takes the rules
//! for names from `tercet-queue-core`, and the records that it exchanges with the shards of queues.
//! That crate knows nothing of this one.
#![deny(
    clippy::arithmetic_side_effects,
    clippy::float_arithmetic,
    clippy::indexing_slicing,
    clippy::iter_over_hash_type
)]

mod command;
mod data_keys;
mod key_pairs;
pub mod limits;
mod machine;
mod quotas;
mod roles;
mod teams;

pub use command::{AssignLocation, Assignment, DirectoryCommand, DirectoryRefusal, DirectoryReply};
pub use data_keys::{WrappedKey, WrappedKeys};
pub use key_pairs::{Grant, KeyCommand, KeyPair, KeyRefusal, Permission, is_key_id};
pub use machine::DirectoryMachine;
pub use quotas::Quota;
pub use roles::{ROLE_PREFIX, Trust};
pub use teams::Teams;

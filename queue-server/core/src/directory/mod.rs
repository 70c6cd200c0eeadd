//! The state machine that records where each queue and topic is, and the key pairs.

pub(crate) mod command;
pub(crate) mod key_pairs;
pub(crate) mod machine;
pub(crate) mod name_records;
pub(crate) mod name_release;
pub(crate) mod quotas;

//! The way of a message through a queue: send, receive and settle.

pub(crate) mod dedup;
pub(crate) mod dedup_store;
pub(crate) mod half_messages;
pub(crate) mod leases;
pub(crate) mod receive;
pub(crate) mod send;
pub(crate) mod settle;
pub(crate) mod throttle;
pub(crate) mod transactions;
pub(crate) mod unique_keys;

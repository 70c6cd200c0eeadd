//! The packet service: grabs and opens, users and chats, lists, and the state that phones show.
//!
//! No money moves here. A claim records that a credit is due, and [`crate::tenpay`] books it.

pub(crate) mod change_counters;
pub(crate) mod details;
pub(crate) mod directory;
pub(crate) mod expiry;
pub(crate) mod lists;
pub(crate) mod open;
pub(crate) mod settle;
pub(crate) mod sweep;
pub(crate) mod timeline;
pub(crate) mod user_state;

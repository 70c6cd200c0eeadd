//! The packet service: grabs and opens, users and chats, lists, and the state that clients show.
//!
//! A *grab* checks whether a packet has a share left, and an *open* takes one. No money moves here:
//! an open stores a *claim*, and [`crate::tenpay`] then books the *credit* that pays the share into
//! the user's wallet.

pub(crate) mod change_counters;
pub(crate) mod chats;
pub(crate) mod lists;
pub(crate) mod open;
pub(crate) mod retention;
pub(crate) mod sweep;
pub(crate) mod timeline;
pub(crate) mod user_state;
pub(crate) mod users;
pub(crate) mod visits;

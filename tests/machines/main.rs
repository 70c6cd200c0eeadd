//! Tests that apply to all state machines.
#![cfg_attr(
    not(feature = "slow"),
    allow(dead_code, unused_imports, reason = "the slow tests use the rest")
)]

mod hostile;
#[cfg(feature = "slow")]
mod month;
mod replay;

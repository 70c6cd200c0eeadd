//! The demo: simulated users send red packets on a local cluster while parts of it fail.
//!
//! `tercet-bench` measures with the same users, and checks their accounts in the same way.

mod demo;
mod limits;
pub mod outage;
pub mod sets;
pub mod users;
mod write_pause;

pub use demo::{Demo, clean_up, default_parent};

//! The deterministic simulation of whole nodes: the production code from the sockets to the log. A
//! run uses one thread and simulated time, so the same seed always gives the same result.
//!
//! - `harness` has the machines, their faults, an operator, and the demand for progress.
//! - `queue` has the clients and the invariants of a cluster of queue nodes.
//! - `app` has those of a cluster of payment nodes, with a queue cluster beside it.
//!
//! `TERCET_SEEDS=1000 TERCET_FROM=1 TERCET_JOBS=2` runs 1,000 seeds, two at a time;
//! `tests/simulate` sets these variables. A failed run prints the command that repeats it.
//! `TERCET_LOG=info` prints the nodes' logs.

#![cfg_attr(
    not(feature = "slow"),
    allow(dead_code, unused_imports, reason = "the slow tests use the rest")
)]

mod app;
mod harness;
mod queue;

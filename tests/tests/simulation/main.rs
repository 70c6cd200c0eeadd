//! The deterministic simulation of whole nodes: the production code from the sockets to the log. A
//! run uses one thread and simulated time, so the same seed always gives the same result.
//!
//! - `harness` has the machines, their faults, an operator, and the demand for progress.
//! - `queue` has the clients and the invariants of a cluster of queue nodes.
//! - `app` has those of a cluster of payment nodes, with a queue cluster beside it.
//!
//! `TERCET_SEEDS=1000 TERCET_FROM=1 TERCET_JOBS=2` runs 1,000 seeds, two at a time; `tercet-bench
//! simulate` sets these variables. A failed run prints the command that repeats it.
//! `TERCET_LOG=info` prints the nodes' logs, and `TERCET_BUG=UsesNoRelays` plants a bug in them.

mod app;
mod harness;
mod queue;

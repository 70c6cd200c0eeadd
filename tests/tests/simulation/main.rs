//! The deterministic simulation. A run uses one thread and simulated time, so the same seed always
//! gives the same result.
//!
//! - `queue` runs whole queue nodes, from their sockets to their logs.
//! - `app` runs the shards of the payment app, and the workers between them.
//!
//! `TERCET_SEEDS=1000 TERCET_FROM=1 TERCET_JOBS=2` runs 1,000 seeds, two at a time; `tercet-bench
//! simulate` sets these variables. A failed run prints the command that repeats it.

mod app;
mod queue;
mod seeds;

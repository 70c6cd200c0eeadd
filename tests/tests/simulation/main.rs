//! Deterministic simulation of whole clusters of the queue and of the payment app (`app`).
//!
//! A run is one simulation from one seed. It uses one thread and simulated time, so the same seed
//! always gives the same result. A run (`run`) has three phases:
//!
//! 1. The `workload` sends requests and records the replies in the `history`, while the `nemesis`
//!    injects faults into the cluster (`harness`).
//! 2. All faults are healed. Every client must make progress, and the replicas must converge.
//! 3. The `invariants` are checked against the history. `topic` and `controls` have workloads
//!    and invariants of their own.
//!
//! `planted_bugs` shows that the invariants detect bugs in the state machine (`queue_machine`).
//!
//! `TERCET_SEEDS=1000 TERCET_FROM=1 TERCET_JOBS=2` runs 1,000 seeds, two at a time; `tercet-bench
//! simulate` sets these variables. A failed run prints the command that repeats it. Add a seed that
//! found a bug to the regression seeds in `seeds`.

mod app;
mod client;
mod controls;
mod harness;
mod history;
mod invariants;
mod nemesis;
mod planted_bugs;
mod queue_machine;
mod run;
mod seeds;
mod topic;
mod workload;

//! The simulation of a cluster of queue nodes.
//!
//! ```text
//!  workload ─> sdk ─> balancer ─> cluster ─> subscriber
//!     │                              ^
//!     v                           probes
//!  history ─> invariants
//! ```
//!
//! A seed chooses a `plan`, and determines the whole `run`. `planted_bugs` shows that each invariant
//! can fail.

mod balancer;
mod history;
mod invariants;
mod plan;
mod planted_bugs;
mod probes;
mod queues;
mod run;
mod sdk;
mod seeds;
mod subscriber;
mod workload;

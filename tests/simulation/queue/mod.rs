//! The simulation of a cluster of queue nodes.
//!
//! ```text
//!  workload ─> sdk ─> balancer ─> cluster ─> subscriber
//!     │                              ^
//!     v                           probes
//!  history ─> invariants
//! ```
//!
//! A seed chooses a `plan`, and determines the whole `run`. `planted_bugs` shows that each
//! invariant can fail. Before the faults, a `bystander` checks that nobody waits for the others.
//! `costs` counts the work for a message.

mod balancer;
mod books;
mod bystander;
#[cfg(feature = "slow")]
mod congestion;
#[cfg(feature = "slow")]
mod costs;
#[cfg(feature = "slow")]
mod disasters;
mod encryption;
#[cfg(feature = "slow")]
mod halts;
mod history;
mod invariants;
#[cfg(feature = "slow")]
mod links;
#[cfg(feature = "slow")]
mod maintenance;
mod notifications;
#[cfg(feature = "slow")]
mod overload;
#[cfg(feature = "slow")]
mod paused_flows;
mod plan;
#[cfg(feature = "slow")]
mod planted_bugs;
mod probes;
#[cfg(feature = "slow")]
mod problems;
mod queues;
mod rights;
mod run;
#[cfg(feature = "slow")]
mod scenarios;
mod schedules;
mod sdk;
mod seeds;
mod subscriber;
#[cfg(feature = "slow")]
mod tenants;
mod transactions;
mod workload;

//! Simulation of whole queue nodes: the production code from the sockets to the log.
//!
//! ```text
//!  workload ─> sdk ─> balancer ─> cluster: 3 to 7 nodes ─> subscriber
//!     │                              ^          ^
//!     v                           nemesis    operator
//!  history ─> invariants
//! ```
//!
//! A seed chooses a `plan`, and determines the whole `run`:
//!
//! 1. Clients work while the nemesis injects and heals faults, and an operator changes the cluster.
//! 2. The faults are frozen. Whatever is still connected must serve (`liveness`).
//! 3. All faults are healed. The queues must drain, and the replicas must be equal.
//! 4. The invariants are checked against the history of the clients.
//!
//! `planted_bugs` shows that each invariant can fail. `TERCET_LOG=info` prints the nodes' logs.

mod admin;
mod balancer;
mod cluster;
mod connectivity;
mod history;
mod http_client;
mod invariants;
mod liveness;
mod nemesis;
mod operator;
mod plan;
mod planted_bugs;
mod queues;
mod run;
mod sdk;
mod seeds;
mod subscriber;
mod system_calls;
mod thread;
mod workload;

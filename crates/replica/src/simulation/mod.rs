//! Simulated storage. [`SimulatedDisk`] is that of a whole node, for `tests/simulation`.
//!
//! [`SimulatedCluster`] is the fixture of this crate's tests. It has one Raft group, and no
//! servers:
//!
//! ```text
//!  SimulatedCluster ─┬─ node 1: RaftGroup<M>, a log and a row store in memory, a wall clock
//!                    ├─ node 2 …
//!                    ├─ SimulatedNetwork: delay, one-way partitions
//!                    └─ OutboxNetwork: outbox records to and from other clusters
//! ```
//!
//! The proposer, Raft, the replication protocol and the apply loop are those of a real node.
//! Simulated time jumps to the next timer, so minutes of faults take less than a second.
//!
//! Only the feature `simulation` compiles this module, so the servers do not contain it.
//!
//! Use a current-thread runtime with paused time and a seeded scheduler (`start_paused`,
//! `rng_seed`). Then the same seed always gives the same run.

mod cluster;
mod disk;
pub(crate) mod failing_storage;
mod network;
mod outbox_network;
pub(crate) mod seeded_rng;
mod stored_machine;

pub use cluster::{ClusterSpec, SimulatedCluster};
pub use disk::{DiskFault, SimulatedDisk};
pub use network::SimulatedNetwork;
pub use outbox_network::OutboxNetwork;
pub use stored_machine::StoredMachine;

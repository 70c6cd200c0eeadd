//! What the simulations of both servers share.
//!
//! ```text
//!  world: the network, the clients' machine, the phase and the violations
//!    └─ cluster: 3 to 7 machines, as its plan says
//!         ^ nemesis    injects and heals faults
//!         ^ operator   moves replicas and leaders, adds a node
//!         ^ upgrade    gives the nodes a newer release
//!         ^ liveness   demands progress and honesty under frozen faults
//! ```
//!
//! A run has four steps:
//!
//! 1. Clients work while the nemesis injects and heals faults, and an operator changes the cluster.
//! 2. The faults are frozen. Whatever is still connected must serve.
//! 3. All faults are healed. The work must end, and the replicas must be equal.
//! 4. The invariants are checked against the history of the clients.

pub(crate) mod admin;
pub(crate) mod allocations;
pub(crate) mod cluster;
pub(crate) mod connectivity;
pub(crate) mod disaster;
#[cfg(feature = "slow")]
mod formation;
pub(crate) mod http_client;
pub(crate) mod liveness;
pub(crate) mod nemesis;
pub(crate) mod node;
pub(crate) mod operator;
#[cfg(feature = "slow")]
pub(crate) mod panics;
pub(crate) mod plan;
pub(crate) mod seeds;
pub(crate) mod server;
pub(crate) mod system_calls;
pub(crate) mod thread;
pub(crate) mod upgrade;
pub(crate) mod world;

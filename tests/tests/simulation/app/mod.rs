//! Simulation of the payment app: two ledger shards, a packet group and the queue, each in its own
//! cluster (`environment`), with the nemesis of the queue simulation.
//!
//! Clients move money (`ledger_workload`) and send and open packets (`packet_workload`). Background
//! `workers` create paid packets and book credits and refunds. After healing, the `invariants`
//! compare the clients' `history` with the `final_state`. They recompute all sums from the
//! journals.

mod client;
mod environment;
mod final_state;
mod history;
mod invariants;
mod ledger_workload;
mod machines;
mod packet_workload;
mod planted_bugs;
mod queues;
pub(crate) mod run;
mod workers;

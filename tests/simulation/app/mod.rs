//! The simulation of a cluster of payment nodes with two to four sets, and of the queue cluster
//! that it uses. Both get faults.
//!
//! A red packet is money that a user splits into shares. Another user opens the packet and claims a
//! share, and a credit pays that share into the user's account. Money that is unclaimed when the
//! packet expires is refunded.
//!
//! Programs move money over gRPC (`ledger_workload`), and phones send and open packets over HTTP
//! (`packet_workload`). After all faults are healed, the `invariants` compare the clients'
//! `history` with the `final_state`. They recompute all sums from the journals. `notices` checks
//! what each set has learnt from the others.

mod accounts;
mod final_state;
#[cfg(feature = "slow")]
mod halts;
mod history;
mod invariants;
#[cfg(feature = "slow")]
mod late_copies;
mod ledger_workload;
mod notices;
mod packet_workload;
mod plan;
#[cfg(feature = "slow")]
mod planted_bugs;
mod probes;
#[cfg(feature = "slow")]
mod readiness;
#[cfg(feature = "slow")]
mod recoveries;
#[cfg(feature = "slow")]
mod redirections;
mod run;
#[cfg(feature = "slow")]
mod scenarios;
mod seeds;
#[cfg(feature = "slow")]
mod set_moves;
mod streams;

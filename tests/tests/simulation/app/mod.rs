//! Simulation of the payment app. It has three to eight sets, each with a ledger shard, a packet
//! shard and its own queues. Each shard is a cluster (`environment`), and so is the queue. The
//! `nemesis` injects faults into them (`harness`).
//!
//! A red packet is money that a user splits into shares. Another user opens the packet and claims a
//! share, and a credit pays that share into the user's account. Money that is unclaimed when the
//! packet expires is refunded.
//!
//! Clients move money (`ledger_workload`) and send and open packets (`packet_workload`). Background
//! `workers` create paid packets and book credits and refunds. After all faults are healed, the
//! `invariants` compare the clients' `history` with the `final_state`. They recompute all sums from
//! the journals. `notices` checks what each set has learnt from the others.

mod client;
mod environment;
mod final_state;
mod harness;
mod history;
mod invariants;
mod ledger_workload;
mod machines;
mod nemesis;
mod notices;
mod packet_workload;
mod planted_bugs;
mod queues;
mod run;
mod seeds;
mod workers;

//! The payment server for red packets. A red packet is a gift of money that is split into shares. A
//! *grab* checks whether a share is left, an *open* claims one, and a *credit* pays it into the
//! user's wallet. Amounts are in fen, 1/100 yuan.
//!
//! The server has four parts: `access` (sign-in and admission control), `pay` (payments), `packet`
//! (grabs, opens and lists) and `tenpay` (accounting). They use a message queue and two replicated
//! state machines, the ledger and the packets. A *set* is one shard of each, with its
//! queues; see `sets`.
//!
//! ```text
//!  phone ─> api ─> access ─┬─> pay ──── payments, orders ─┐
//!                          ├─> packet ─ grab, open, lists ┼─> the set's ledger and packets
//!                          └─> tenpay ─ statements ───────┘
//!  workers: outbox ─> queues "packet-paid-N", "credits-N" ─> consumers ─> the same parts
//! ```
//!
//! A credit that cannot be booked at once waits in the queue and is booked exactly once. There are
//! no transactions over several shards: each step has its own idempotency key and is retried until
//! it succeeds.
//!
//! In the comments of this crate, "Refuses:" lists the final rejections of a function, and
//! "Errors:" lists its other failures. "Refuses: as X" means that it has the same refusals as X.

mod access;
mod api;
mod app;
mod audit;
mod config;
mod failure;
mod ids;
mod limits;
mod node;
mod packet;
mod pay;
mod queues;
mod recovery;
mod restore;
mod retry_budget;
mod sets;
mod shard;
mod tenpay;
mod tls_setup;
mod workers;

pub use access::passkeys::PublicOrigin;
pub use config::Config;
pub use node::{NodeError, run};

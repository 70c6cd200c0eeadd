//! The payment server for red packets. A red packet is a gift of money that is split into shares. A
//! *grab* checks whether a share is left, an *open* claims one, and a *credit* pays it into the
//! user's wallet. Amounts are in fen, 1/100 yuan.
//!
//! The server has WeChat's four systems. Each owns its state, and imports only those below it. They
//! use a message queue and two replicated state machines, the ledger and the packets. A *set* is
//! one shard of each, with its queues.
//!
//! ```text
//!  api      HTTP and gRPC: decode, call a system, encode
//!  access   WeChat Access: sign-in, sessions, the waiting room
//!  pay      WeChat Pay: passwords, risk, the payments of packets and orders
//!  packet   Red Packet: chats, grabs, opens, and the events for phones
//!  tenpay   Tenpay: accounts, credits and statements
//!  sets     the shards of a set, and calls to other sets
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
mod hosting;
mod ids;
mod keys;
mod limits;
mod node;
mod overload;
mod packet;
mod pay;
mod queues;
mod recovery;
mod restore;
mod retry_budget;
mod set;
mod sets;
mod shard;
mod tenpay;
mod tls_setup;

pub use access::passkeys::{InvalidOrigin, PublicOrigin};
pub use config::{Config, ConfigError};
pub use node::{NodeError, run};

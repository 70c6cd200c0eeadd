//! The queue server: replicated queues, and the protocols by which clients use them.
//!
//! ```text
//!  main ─> config, serve
//!  api/grpc ─────┐              ┌─> directory (name -> group, key pairs) ─┐
//!  api/sqs ──────┼─> service ───┼─> groups of queues (QueueMachine) ──────┼─> replica
//!  api/cmq_* ────┤              └─> other nodes, by forwarded calls ──────┘
//!  api/console ──┘
//!                    push ── POST ──> HTTP subscribers of topics
//! ```
//!
//! A group is a Raft group. The state machine in `queue-core` makes all decisions about messages.

mod api;
pub mod config;
mod dev;
mod node;
mod node_replacement;
mod push;
mod recover;
mod restore;
mod serve;
mod service;
mod tls_listeners;

pub use dev::{DevOptions, run_dev};
pub use recover::{Recover, recover};
pub use serve::{RunError, run};

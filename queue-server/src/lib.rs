//! The queue server: replicated queues, and the protocols by which clients use them.
//!
//! ```text
//!  program ─> config, serve
//!  api/grpc ─────┐              ┌─> directory (name -> shard, key pairs) ─┐
//!  api/sqs ──────┼─> service ───┼─> shards of queues (QueueMachine) ──────┼─> replica
//!  api/cmq_* ────┤              └─> other nodes, by forwarded calls ──────┘
//!  api/console ──┘
//!                    push ── POST ──> HTTP subscribers of topics
//!                    oidc ── GET ───> issuers of the tokens by which roles are assumed
//! ```
//!
//! The state machine in `tercet-queue-core` makes all decisions about messages. The one in
//! `tercet-queue-directory` has the names, the key pairs and the quotas.

mod api;
mod backups;
mod config;
mod dev;
mod node;
mod node_replacement;
mod oidc;
mod program;
mod push;
mod restore;
mod serve;
mod service;
mod sns;
mod tls_listeners;

pub use config::Config;
pub use dev::{DevInit, DevOptions};
pub use oidc::IssuerConfig;
pub use program::{run_dev, run_server};
#[cfg(feature = "simulation")]
pub use serve::run_simulated;
pub use service::cluster::stored_queue::StoredShards;
pub use service::definitions::{InvalidDefinition, check_queue, check_topic};

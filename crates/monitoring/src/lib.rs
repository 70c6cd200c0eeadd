//! What a node of either server reports about its replicas: its status, its metrics, and the spans
//! of its proposals.
//!
//! This crate reads `tercet-replica` and writes to `tercet-telemetry`, so neither needs the other.

mod node_metrics;
mod node_status;
mod proposal_spans;

pub use node_metrics::{add_health_metrics, add_node_metrics, shard_label};
pub use node_status::node_status;
pub use proposal_spans::Proposal;

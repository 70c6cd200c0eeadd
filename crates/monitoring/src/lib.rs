//! What a node of either server reports about its cluster: its status, its metrics, its problems,
//! its probes of the public addresses, and the spans of its proposals.
//!
//! This crate reads `tercet-replica` and writes to `tercet-telemetry`, so neither needs the other.

mod address_probes;
mod node_metrics;
mod node_status;
mod problem_log;
mod proposal_spans;

pub use address_probes::{AddressProbes, PublicAddress};
pub use node_metrics::{add_health_metrics, add_node_metrics, shard_label};
pub use node_status::node_status;
pub use problem_log::{PROBLEM_LOG_INTERVAL, ProblemLog};
pub use proposal_spans::Proposal;

//! Logging, trace export, node status and node metrics, shared by the queue server and the payment server.
//!
//! ```text
//!  events ──> RUST_LOG filter ──> stderr, as text or JSON
//!  audit ───> the same log, or a file of its own                                with --audit-log
//!  spans ───> sampler ──> bounded queue ──> OTLP over gRPC ──> collector          only with --otlp
//!  scrape ──> MetricsPage, filled from the node's state ──> Prometheus' text format
//! ```
//!
//! Clients create spans too, so the macros for spans are in [`tercet_proto::traces`].

mod audit;
mod exporter;
mod log_writer;
mod metrics_access;
mod metrics_page;
mod node_metrics;
mod node_status;
mod proposal_spans;
mod subscriber;

pub use audit::{AuditEvent, AuditKind};
pub use exporter::{SpanCounts, is_tracing, span_counts};
pub use metrics_access::MetricsAccess;
pub use metrics_page::{CONTENT_TYPE, Labels, MetricsPage, seconds, shard_label};
pub use node_status::node_status;
pub use proposal_spans::Proposal;
pub use subscriber::{LogFormat, TelemetryArgs, TelemetryError, start_log, start_quiet_log};

//! Logging, trace export and the page of metrics, shared by the queue server and the payment
//! server.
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
mod audit_fields;
mod exporter;
mod failed_calls;
mod journald;
mod log_writer;
mod metrics_access;
mod metrics_page;
mod subscriber;

pub use audit::{AuditEvent, AuditKind, failed_authentications};
pub use audit_fields::{AuditFields, origin_of};
pub use exporter::{SCOPE, SpanCounts, is_tracing, span_counts};
pub use failed_calls::{CallId, FailedCall, REQUEST_ID_HEADER, failed_calls};
pub use metrics_access::{MetricsAccess, MetricsDenied, ShortMetricsToken};
pub use metrics_page::{CONTENT_TYPE, Labels, MetricsPage, seconds};
pub use subscriber::{LogFormat, TelemetryArgs, TelemetryError, start_log, start_quiet_log};

//! Spans for a command on its way through Raft.
//!
//! The spans are recorded after the command has ended, with explicit times. There are two reasons:
//! one fsync serves many requests, and the span of a receive joins the traces of the messages that
//! it returns, which are known only after it has ended. `tracing` cannot backdate spans, so this
//! file uses the OpenTelemetry API directly.

use std::ops::Range;
use std::time::Instant;

use opentelemetry::trace::{SpanBuilder, SpanKind, Status, TraceContextExt as _};
use opentelemetry::{Context, KeyValue, global};
use tercet_machine::ShardId;
use tercet_proto::traces;
use tercet_replica::Fsyncs;
use tercet_telemetry::SCOPE;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

/// A command that was proposed to a shard, and has just succeeded or failed.
pub struct Proposal<'a> {
    /// The shard to which it was proposed.
    pub shard: ShardId,
    /// The index of its log entry, or `None` if the proposal failed.
    pub index: Option<u64>,
    /// When it was proposed.
    pub began: Instant,
    /// The recent fsyncs of this node.
    pub fsyncs: &'a Fsyncs,
}

impl Proposal<'_> {
    /// Records the spans `propose` and `fsync` under the current span, if its trace is sampled.
    pub fn record(&self) {
        if traces::is_sampled() {
            self.record_in(&Context::current(), Instant::now());
        }
    }

    /// Records the spans `propose` and `fsync` under `parent`.
    pub fn record_under(&self, parent: &Span) {
        self.record_in(&parent.context(), Instant::now());
    }

    /// Records a span `queue.receive`, with `propose` and `fsync` under it. The proposal is a
    /// receive, and `traceparent` names the trace of one of the messages that it returned.
    pub fn record_receive(&self, queue: &str, traceparent: &str) {
        let Some(parent) = traces::sampled_parent(Some(traceparent)) else { return };
        let receive = SpanBuilder::from_name("queue.receive")
            .with_kind(SpanKind::Server)
            .with_attributes([KeyValue::new("messaging.destination.name", queue.to_owned())]);

        let ended = Instant::now();
        self.record_in(&record_span(receive, &parent, self.began..ended, Status::Unset), ended);
    }

    fn record_in(&self, parent: &Context, ended: Instant) {
        let shard = KeyValue::new("tercet.shard", i64::from(self.shard.0));
        let index = self.index.map(|index| KeyValue::new("tercet.index", index.cast_signed()));
        let status = if index.is_some() { Status::Unset } else { Status::error("") };
        let propose =
            SpanBuilder::from_name("propose").with_attributes([shard].into_iter().chain(index));
        let propose = record_span(propose, parent, self.began..ended, status);

        // The local fsync may not have ended yet, because the two other replicas can commit an
        // entry without this one.
        if let Some(fsync) = self.index.and_then(|index| self.fsyncs.of(self.shard, index)) {
            let span = SpanBuilder::from_name("fsync");
            record_span(span, &propose, fsync.began..fsync.ended, Status::Unset);
        }
    }
}

/// Records a span that has ended. Returns the context for its children.
fn record_span(
    span: SpanBuilder,
    parent: &Context,
    time: Range<Instant>,
    status: Status,
) -> Context {
    let now = Instant::now();
    let wall_now = opentelemetry::time::now();
    let wall_time = |at| wall_now - now.saturating_duration_since(at);

    let span = span.with_start_time(wall_time(time.start));
    let context = parent.with_span(span.start_with_context(&global::tracer(SCOPE), parent));
    context.span().set_status(status);
    context.span().end_with_timestamp(wall_time(time.end));
    context
}

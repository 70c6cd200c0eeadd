//! Tracing spans for messages. A message carries its trace in the header `traceparent`, and its
//! send and its receives join that trace.
//!
//! ```text
//!  traceparent of the message, or of the call ─> "queue.send" ────> "propose" ─> "fsync"
//!  traceparent of the message ─────────────────> "queue.receive" ─> "propose" ─> "fsync"
//! ```
//!
//! The state machine stores the header like any other. A header set by the client is never changed.

use std::time::Instant;

use tercet_machine::ShardId;
use tercet_monitoring::Proposal;
use tercet_proto::queue::v1::Message;
use tercet_proto::traces::{self, TRACEPARENT};
use tercet_proto::{remote_span, request_span};
use tercet_queue_core::limits::MAX_HEADERS;
use tercet_queue_core::{Header, NewMessage};
use tercet_replica::{Commit, RaftNode};
use tercet_telemetry::is_tracing;
use tracing::Span;

/// Only the first messages of a call get spans.
const MAX_TRACED_MESSAGES: usize = 16;

/// The spans of the messages of one send, or `None` if the node exports no traces.
pub(in crate::service) struct SendSpans(Option<StartedSpans>);

struct StartedSpans {
    began: Instant,
    spans: Vec<Span>,
}

impl SendSpans {
    /// Starts a span for each message of a sampled trace. The first message without a header joins
    /// the trace of the call, or may start a new one, and then gets the header.
    pub(in crate::service) fn start(queue: &str, messages: &mut [NewMessage]) -> Self {
        if !is_tracing() {
            return Self(None);
        }

        let mut spans = Vec::new();
        let mut may_start_trace = true;
        for NewMessage { headers, .. } in messages.iter_mut().take(MAX_TRACED_MESSAGES) {
            let header = headers.iter().find(|header| header.name == TRACEPARENT);
            let parent = header.map(|header| header.value.as_str());

            let span = if parent.is_none() && std::mem::take(&mut may_start_trace) {
                request_span!(
                    None,
                    "queue.send",
                    otel.kind = "server",
                    messaging.destination.name = queue
                )
            } else {
                remote_span!(
                    parent,
                    "queue.send",
                    otel.kind = "server",
                    messaging.destination.name = queue
                )
            };

            // A span that is not sampled has no trace context.
            let Some(value) = traces::traceparent_of(&span) else { continue };
            if parent.is_none() && headers.len() < MAX_HEADERS {
                headers.push(Header { name: TRACEPARENT.to_owned(), value });
            }
            spans.push(span);
        }

        Self(Some(StartedSpans { began: Instant::now(), spans }))
    }

    /// Ends the spans. `commit` identifies the committed log entry, and is `None` if the proposal
    /// failed.
    pub(in crate::service) fn end(
        self,
        replica: &RaftNode,
        shard: ShardId,
        commit: Option<Commit>,
    ) {
        let Some(StartedSpans { began, spans }) = self.0 else { return };

        let index = commit.map(|commit| commit.index);
        let proposal = Proposal { shard, index, began, fsyncs: &replica.recent_fsyncs() };

        for span in spans {
            proposal.record_under(&span);
            if index.is_none() {
                traces::set_failed(&span);
            }
        }
    }
}

/// Records a span for each received message of a sampled trace. `began` is the time at which the
/// receive was proposed.
pub(in crate::service) fn record_receives(
    replica: &RaftNode,
    queue: &str,
    messages: &[Message],
    commit: Commit,
    began: Instant,
) {
    if !is_tracing() {
        return;
    }

    let proposal = Proposal {
        shard: commit.shard,
        index: Some(commit.index),
        began,
        fsyncs: &replica.recent_fsyncs(),
    };
    for message in messages.iter().take(MAX_TRACED_MESSAGES) {
        if let Some(traceparent) = message.headers.get(TRACEPARENT) {
            proposal.record_receive(queue, traceparent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_collector_messages_get_no_header() {
        let mut messages = vec![NewMessage::default()];
        assert!(SendSpans::start("orders", &mut messages).0.is_none());
        assert_eq!(messages, [NewMessage::default()]);
    }
}

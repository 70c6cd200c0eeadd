//! Spans, and the propagation of their context in the W3C header `traceparent`.
//!
//! The spans are those of the `tracing` crate, with the target [`TARGET`]. They are exported if the
//! process has installed a layer of `tracing-opentelemetry`: the servers install one with `--otlp`,
//! and any program that uses a client can install its own. Without that layer a span costs a
//! comparison and no allocation.
//!
//! Spans contain names and numbers, never message bodies, amounts or credentials.

use std::collections::{BTreeMap, HashMap};

use opentelemetry::Context;
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::{Status, TraceContextExt as _};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tonic::codegen::http::HeaderMap;
use tracing::{Instrument as _, Span};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

/// The name of the header in HTTP, gRPC and messages.
pub const TRACEPARENT: &str = "traceparent";
/// The `tracing` target of all spans that are meant for export.
pub const TARGET: &str = "tercet_trace";
/// A longer `traceparent` is ignored. Version 0 of the format has 55 bytes, and later versions may
/// append fields.
const MAX_TRACEPARENT_BYTES: usize = 256;

/// A span for an incoming request with an optional `traceparent`. The span continues the trace of
/// that header, or else the current trace. If there is neither, the sampler may start a new trace.
///
/// The other arguments are those of [`tracing::info_span`].
#[macro_export]
macro_rules! request_span {
    ($traceparent:expr, $($span:tt)+) => {{
        let span = ::tracing::info_span!(target: $crate::traces::TARGET, $($span)+);
        if !span.is_disabled() {
            $crate::traces::set_remote_parent(&span, $traceparent);
        }
        span
    }};
}

/// A span that continues the trace of an optional `traceparent`, if that trace is sampled. It never
/// starts a trace.
#[macro_export]
macro_rules! remote_span {
    ($traceparent:expr, $($span:tt)+) => {
        match $traceparent {
            traceparent @ Some(_) if $crate::traces::sampled_parent(traceparent).is_some() => {
                $crate::request_span!(traceparent, $($span)+)
            }
            _ => ::tracing::Span::none(),
        }
    };
}

/// A child of the current span, if its trace is sampled. It never starts a trace.
#[macro_export]
macro_rules! child_span {
    ($($span:tt)+) => {
        if $crate::traces::is_sampled() {
            ::tracing::info_span!(target: $crate::traces::TARGET, $($span)+)
        } else {
            ::tracing::Span::none()
        }
    };
}

/// Whether the current span belongs to a sampled trace.
#[must_use]
pub fn is_sampled() -> bool {
    Context::map_current(is_context_sampled)
}

fn is_context_sampled(context: &Context) -> bool {
    context.has_active_span() && context.span().span_context().is_sampled()
}

/// The `traceparent` of an HTTP or gRPC request.
#[must_use]
pub fn header(headers: &HeaderMap) -> Option<&str> {
    headers.get(TRACEPARENT)?.to_str().ok()
}

/// The context in a `traceparent`, or `None` if the header is absent or invalid.
fn parse(traceparent: Option<&str>) -> Option<Context> {
    let value = traceparent?;
    if !(1..=MAX_TRACEPARENT_BYTES).contains(&value.len()) {
        return None;
    }

    let headers = HashMap::from([(TRACEPARENT.to_owned(), value.to_owned())]);
    let context = TraceContextPropagator::new().extract_with_context(&Context::new(), &headers);
    if context.has_active_span() { Some(context) } else { None }
}

/// The context in a `traceparent`, if the header is valid and its trace is sampled.
#[must_use]
pub fn sampled_parent(traceparent: Option<&str>) -> Option<Context> {
    parse(traceparent).filter(is_context_sampled)
}

/// Makes a new span a child of the span in `traceparent`, if that is valid.
pub fn set_remote_parent(span: &Span, traceparent: Option<&str>) {
    if let Some(parent) = parse(traceparent) {
        // Fails if the process exports no spans; then no parent is needed.
        let _ = span.set_parent(parent);
    }
}

fn to_traceparent(context: &Context) -> Option<String> {
    if !is_context_sampled(context) {
        return None;
    }

    let mut headers = HashMap::new();
    TraceContextPropagator::new().inject_context(context, &mut headers);
    headers.remove(TRACEPARENT)
}

/// The `traceparent` for calls from the current span, if that span belongs to a sampled trace.
#[must_use]
pub fn traceparent() -> Option<String> {
    Context::map_current(to_traceparent)
}

/// The `traceparent` for calls from `span`, if its trace is sampled.
#[must_use]
pub fn traceparent_of(span: &Span) -> Option<String> {
    to_traceparent(&span.context())
}

/// Adds the current `traceparent` to the headers of a message, unless they have one.
pub fn inject(headers: &mut BTreeMap<String, String>) {
    if let Some(traceparent) = traceparent() {
        headers.entry(TRACEPARENT.to_owned()).or_insert(traceparent);
    }
}

/// Marks a span as failed. It gets no description, because error texts may contain user data.
pub fn set_failed(span: &Span) {
    span.set_status(Status::error(""));
}

/// Runs `work` in `span`, and marks the span as failed if the result is an error.
pub async fn run<T, E>(span: Span, work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    let result = work.instrument(span.clone()).await;
    if result.is_err() {
        set_failed(&span);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_and_sampled_traceparent_is_continued() {
        let (trace, span) = ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331");
        let sampled = format!("00-{trace}-{span}-01");
        for (value, is_valid, is_sampled) in [
            (sampled.clone(), true, true),
            (format!("00-{trace}-{span}-03"), true, true),
            (format!("00-{trace}-{span}-00"), true, false),
            (format!("01-{trace}-{span}-01-more"), true, true),
            (format!("01-{trace}-{span}-01-{}", "x".repeat(MAX_TRACEPARENT_BYTES)), false, false),
            (format!("00-{trace}-{span}-01-more"), false, false),
            (format!("ff-{trace}-{span}-01"), false, false),
            (sampled.to_uppercase(), false, false),
            (format!("00-{:032}-{span}-01", 0), false, false),
            (format!("00-{trace}-{:016}-01", 0), false, false),
            (format!("00-{trace}-{span}"), false, false),
            (String::new(), false, false),
        ] {
            assert_eq!(parse(Some(&value)).is_some(), is_valid, "{value}");
            let continued = sampled_parent(Some(&value)).and_then(|parent| to_traceparent(&parent));
            assert_eq!(continued.as_ref(), is_sampled.then_some(&sampled), "{value}");
        }
    }
}

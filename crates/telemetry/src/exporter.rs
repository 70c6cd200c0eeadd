//! Exports spans over OTLP, and counts the exported and dropped ones.
//!
//! A thread of the OpenTelemetry SDK exports in batches. Requests never wait for it: spans that do
//! not fit into its queue, or that the collector does not accept, are dropped.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{
    ExporterBuildError, RetryPolicy, WithExportConfig as _, WithTonicConfig as _,
};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider, Span, SpanData,
    SpanExporter, SpanProcessor,
};

/// The instrumentation scope of all spans.
pub const SCOPE: &str = "tercet";
/// The maximum number of spans that are queued or being exported.
const MAX_PENDING_SPANS: u16 = 8_192;
const EXPORT_INTERVAL: Duration = Duration::from_millis(500);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Span names are cut to this length, because some contain the path of a request.
const MAX_NAME_BYTES: usize = 256;

/// Set when trace export starts. It is global, like the `tracing` subscriber.
static COUNTERS: OnceLock<SpanCounters> = OnceLock::new();

#[derive(Debug, Default)]
struct SpanCounters {
    pending: AtomicU64,
    exported: AtomicU64,
    dropped: AtomicU64,
}

/// Sampled spans since the process started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanCounts {
    /// Waiting for export, or being exported.
    pub pending: u64,
    /// Accepted by the collector.
    pub exported: u64,
    /// Lost because the queue was full or the export failed.
    pub dropped: u64,
}

/// Whether this process exports traces.
#[must_use]
pub fn is_tracing() -> bool {
    COUNTERS.get().is_some()
}

/// The numbers of spans so far, or `None` if this process exports no traces.
#[must_use]
pub fn span_counts() -> Option<SpanCounts> {
    COUNTERS.get().map(|counters| SpanCounts {
        pending: counters.pending.load(Ordering::Relaxed),
        exported: counters.exported.load(Ordering::Relaxed),
        dropped: counters.dropped.load(Ordering::Relaxed),
    })
}

/// Builds the provider that samples spans and exports them to `endpoint`. A request with a
/// `traceparent` keeps the sampling decision in it. Other requests are sampled with the probability
/// `sample_ratio`.
pub(crate) fn tracer_provider(
    endpoint: &str,
    sample_ratio: f64,
    service: &'static str,
    node: u64,
) -> Result<SdkTracerProvider, ExporterBuildError> {
    let otlp = opentelemetry_otlp::SpanExporter::builder()
        .with_tonic()
        .with_endpoint(endpoint)
        .with_timeout(EXPORT_TIMEOUT)
        .with_retry_policy(RetryPolicy::disabled())
        .build()?;

    let counters = COUNTERS.get_or_init(SpanCounters::default);
    let config = BatchConfigBuilder::default()
        .with_max_queue_size(MAX_PENDING_SPANS.into())
        .with_scheduled_delay(EXPORT_INTERVAL);
    let batch_processor = BatchSpanProcessor::builder(CountingExporter { otlp, counters })
        .with_batch_config(config.build())
        .build();

    let resource = Resource::builder().with_service_name(service).with_attributes([
        KeyValue::new("service.namespace", "tercet"),
        KeyValue::new("service.instance.id", node.to_string()),
        KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
    ]);
    Ok(SdkTracerProvider::builder()
        .with_span_processor(CountingProcessor { batch_processor, counters })
        .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(sample_ratio))))
        .with_resource(resource.build())
        .build())
}

/// Drops spans before the SDK's queue overflows, because the SDK does not report its own drops.
#[derive(Debug)]
struct CountingProcessor {
    batch_processor: BatchSpanProcessor,
    counters: &'static SpanCounters,
}

impl SpanProcessor for CountingProcessor {
    fn on_start(&self, span: &mut Span, parent: &Context) {
        self.batch_processor.on_start(span, parent);
    }

    fn on_end(&self, mut span: SpanData) {
        if self.counters.pending.fetch_add(1, Ordering::Relaxed) >= MAX_PENDING_SPANS.into() {
            self.counters.pending.fetch_sub(1, Ordering::Relaxed);
            self.counters.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }

        if span.name.len() > MAX_NAME_BYTES {
            let end = span.name.floor_char_boundary(MAX_NAME_BYTES);
            span.name = span.name[..end].to_owned().into();
        }
        self.batch_processor.on_end(span);
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.batch_processor.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.batch_processor.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.batch_processor.set_resource(resource);
    }
}

#[derive(Debug)]
struct CountingExporter {
    otlp: opentelemetry_otlp::SpanExporter,
    counters: &'static SpanCounters,
}

impl SpanExporter for CountingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let span_count = batch.len() as u64;
        let result = self.otlp.export(batch).await;

        let counter = match &result {
            Ok(()) => &self.counters.exported,
            Err(error) => {
                tracing::debug!(%error, spans = span_count, "the export of spans failed");
                &self.counters.dropped
            }
        };
        counter.fetch_add(span_count, Ordering::Relaxed);
        self.counters.pending.fetch_sub(span_count, Ordering::Relaxed);
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}

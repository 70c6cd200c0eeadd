//! Tests that spans cost nothing without a collector, that sampling works, and that a collector
//! that is down only loses spans.
//!
//! This is a binary of its own because it replaces the allocator and installs the global
//! subscriber.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use tercet_proto::{child_span, remote_span, request_span, traces};
use tercet_telemetry::{LogFormat, TelemetryArgs, span_counts};
use tercet_wait::{Wait, lazy};
use tracing::Instrument as _;

const TRACE_PREFIX: &str = "00-0af7651916cd43dd8448eb211c80319c-";
const SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const UNSAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

/// The system's allocator, with a count of allocations for each thread.
struct CountingAllocator;

#[expect(unsafe_code, reason = "the trait is unsafe; this allocator only counts")]
// SAFETY: every call is passed to the system's allocator unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Handles a request as the servers do. Returns the `traceparent` of the message that it sends.
async fn handle_request(traceparent: Option<&str>) -> Option<String> {
    let send = async {
        let mut headers = BTreeMap::new();
        traces::inject(&mut headers);
        Ok::<_, ()>(headers.remove(traces::TRACEPARENT))
    };
    let request = async { traces::run(child_span!("send", queue = "orders"), send).await };
    request.instrument(request_span!(traceparent, "request")).await.expect("it cannot fail")
}

fn start(otlp: Option<String>, otlp_share: f64) {
    let flags = TelemetryArgs { log: LogFormat::Text, audit_log: None, otlp, otlp_share };
    flags.start("test", 1).expect("the collector is not contacted yet");
}

/// A process has only one subscriber, so the test `name` runs itself again in a child process.
/// Returns true in that child.
fn rerun_in_child_process(name: &str) -> bool {
    const CHILD: &str = "TERCET_TEST_CHILD";
    if std::env::var_os(CHILD).is_some() {
        return true;
    }
    let mut command = Command::new(std::env::current_exe().expect("the path of this binary"));
    command.args(["--exact", name, "--nocapture"]).env(CHILD, "1").stderr(Stdio::inherit());
    let report = command.output().expect("the child runs").stdout;
    let report = String::from_utf8_lossy(&report);
    assert!(report.contains("ok. 1 passed"), "{report}");
    false
}

fn unreachable_endpoint() -> Option<String> {
    let address = std::net::TcpListener::bind("127.0.0.1:0").and_then(|port| port.local_addr());
    Some(format!("http://{}", address.expect("a free port")))
}

#[tokio::test]
async fn without_a_collector_spans_allocate_nothing() {
    if !rerun_in_child_process("without_a_collector_spans_allocate_nothing") {
        return;
    }
    start(None, 1.0);
    // The first call registers the call sites and creates thread-local state.
    assert_eq!(handle_request(Some(SAMPLED)).await, None);
    let (before, began) = (ALLOCATIONS.get(), Instant::now());
    for _ in 0..10_000 {
        assert_eq!(handle_request(Some(SAMPLED)).await, None);
    }
    let elapsed = began.elapsed();
    assert_eq!(ALLOCATIONS.get() - before, 0);
    assert_eq!(span_counts(), None);
    eprintln!("10000 requests without traces: {elapsed:?}");
}

#[tokio::test]
async fn sampling_follows_the_traceparent_or_else_the_configured_ratio() {
    if !rerun_in_child_process("sampling_follows_the_traceparent_or_else_the_configured_ratio") {
        return;
    }
    start(unreachable_endpoint(), 0.5);
    let mut new_traces = 0;
    for _ in 0..1_000 {
        let sent = handle_request(Some(SAMPLED)).await.expect("the trace is continued");
        assert!(sent.starts_with(TRACE_PREFIX) && sent != SAMPLED, "{sent}");
        assert_eq!(handle_request(Some(UNSAMPLED)).await, None);
        new_traces += u32::from(handle_request(None).await.is_some());
        assert!(child_span!("child").is_none(), "a child starts no trace");
        for (traceparent, is_continued) in
            [(Some(SAMPLED), true), (Some(UNSAMPLED), false), (Some("x"), false), (None, false)]
        {
            assert_eq!(!remote_span!(traceparent, "remote").is_none(), is_continued);
        }
    }
    // The bounds are more than nine standard deviations from the mean.
    assert!((350..=650).contains(&new_traces), "{new_traces}");
}

#[tokio::test]
async fn a_collector_that_is_down_only_loses_spans() {
    if !rerun_in_child_process("a_collector_that_is_down_only_loses_spans") {
        return;
    }
    start(unreachable_endpoint(), 1.0);
    // An export needs this single-threaded runtime, which the loop blocks. So no export ends during
    // the loop, and the queue of 8,192 spans overflows.
    for _ in 0..20_000 {
        drop(request_span!(None, "request"));
    }
    let counts = || span_counts().expect("traces are on");
    assert_eq!((counts().pending, counts().dropped), (8_192, 20_000 - 8_192));
    let wait = Wait::up_to(Duration::from_secs(60));
    while counts().pending > 0 {
        wait.sleep(lazy(|| format!("{:?}", counts()))).await;
    }
    assert_eq!((counts().exported, counts().dropped), (0, 20_000));
}

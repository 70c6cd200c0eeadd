//! Distributed tracing. One trace covers three steps: a user opens a red packet, the credit of the
//! user's share passes through the queue, and the ledger books it. A trace collector that is down
//! delays no request. The same cluster is used to check the metrics pages.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tercet_client::{Client, ClientConfig, NewMessage, QueueAttributes, Receive};
use tercet_tests::local::LocalCluster;
use tercet_wait::Wait;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use crate::metrics;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The trace ids of an opened packet, and of a message that is sent without the app.
const OPEN_TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const MESSAGE_TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
/// The id of the caller's span, which is not exported.
const CALLER_SPAN: &str = "b7ad6b7169203331";

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A span, with the name of the service that exported it.
#[derive(Clone, Debug)]
struct ExportedSpan {
    service: String,
    span: Span,
}

/// A collector on this machine.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<ExportedSpan>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for process in request.into_inner().resource_spans {
            let attributes = process.resource.unwrap_or_default().attributes;
            let service_name =
                attributes.into_iter().find(|attribute| attribute.key == "service.name");
            let service = match service_name.and_then(|attribute| attribute.value?.value) {
                Some(any_value::Value::StringValue(name)) => name,
                _ => String::new(),
            };
            let spans = process.scope_spans.into_iter().flat_map(|scope| scope.spans);
            self.0.lock().extend(spans.map(|span| ExportedSpan { service: service.clone(), span }));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// The server task of a collector.
struct RunningCollector {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl RunningCollector {
    /// Stops the server and closes its connections.
    async fn shut_down(self) {
        drop(self.stop);
        self.task.await.expect("join the collector");
    }
}

impl Collector {
    async fn start() -> (Self, String, RunningCollector) {
        let (stop, stopped) = oneshot::channel();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("local address");
        let collector = Self::default();
        let service = TraceServiceServer::new(collector.clone());
        let server = tonic::transport::Server::builder().add_service(service);
        let task = tokio::spawn(async move {
            let stopped = async { drop(stopped.await) };
            let served = server
                .serve_with_incoming_shutdown(TcpListenerStream::new(listener), stopped)
                .await;
            served.expect("the collector listens");
        });
        (collector, format!("http://{address}"), RunningCollector { stop, task })
    }

    /// Waits until `trace` has spans with all these `names` and no span lacks its parent. Returns
    /// the spans.
    async fn wait_for_trace(&self, trace: &str, names: &[&str]) -> Vec<ExportedSpan> {
        let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(50));
        loop {
            let spans: Vec<ExportedSpan> = self
                .0
                .lock()
                .iter()
                .filter(|exported| hex(&exported.span.trace_id) == trace)
                .cloned()
                .collect();
            let span_names: BTreeSet<&str> =
                spans.iter().map(|exported| exported.span.name.as_str()).collect();
            let orphans = orphans(&spans);
            if names.iter().all(|name| span_names.contains(name)) && orphans.is_empty() {
                return spans;
            }
            wait.sleep(format!(
                "{names:?} did not arrive in time; found {span_names:?}, \
                 without a parent {orphans:?}"
            ))
            .await;
        }
    }
}

/// The names of the spans with a missing parent.
fn orphans(spans: &[ExportedSpan]) -> Vec<&str> {
    let ids: BTreeSet<String> = spans.iter().map(|exported| hex(&exported.span.span_id)).collect();
    let parent = |exported: &ExportedSpan| hex(&exported.span.parent_span_id);
    let orphans = spans
        .iter()
        .filter(|exported| parent(exported) != CALLER_SPAN && !ids.contains(&parent(exported)));
    orphans.map(|exported| exported.span.name.as_str()).collect()
}

fn has_failed(exported: &ExportedSpan) -> bool {
    exported.span.status.as_ref().is_some_and(|status| status.code() == StatusCode::Error)
}

/// Posts JSON and returns the JSON response. Unless `trace` is empty, the request continues the
/// trace with that id.
fn post(http: &str, path: &str, body: &Value, trace: &str) -> Value {
    let mut stream = TcpStream::connect(http).expect("connect");
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
         content-type: application/json\r\n"
    );
    let body = body.to_string();
    let trace = if trace.is_empty() {
        String::new()
    } else {
        format!("traceparent: 00-{trace}-{CALLER_SPAN}-01\r\n")
    };
    let request = format!("{head}{trace}content-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).expect("write the request");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("read the response");
    let (head, text) = response.split_once("\r\n\r\n").expect("the response has a body");
    assert!(head.starts_with("HTTP/1.1 200"), "{path}: {response}");
    serde_json::from_str(text).expect("JSON")
}

pub(crate) fn http_get(http: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(http).expect("connect");
    write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
        .expect("write the request");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("read the response");
    response
}

fn id(number: u128) -> String {
    format!("{number:032x}")
}

/// Order numbers are multiplied by this factor. A packet's id ignores the lowest byte of its
/// order's id, so consecutive ids would collide.
const ORDER_ID_FACTOR: u128 = 0x1_0000_0001_0000_0001_0000_0001;

/// User 1 sends user 2 a packet, and user 2 opens it in this trace.
fn send_and_open_packet(http: &str, order: u128, trace: &str) {
    let packet = json!({
        "user": id(1), "order": id(order * ORDER_ID_FACTOR), "kind": "direct",
        "recipients": [id(2)], "total_fen": 100, "shares": 1,
    });
    let sent = post(http, "/api/send", &packet, "");
    let opened =
        post(http, "/api/open", &json!({ "user": id(2), "packet": sent["packet"] }), trace);
    assert_ne!(opened["claim"]["fen"], 0, "{opened}");
}

/// The queue continues the trace in the header of a message.
async fn check_message_trace(cluster: &LocalCluster, collector: &Collector) {
    let client =
        Client::connect(ClientConfig::new(cluster.queue_addresses())).await.expect("connect");
    client.create_queue("orders", QueueAttributes::default()).await.expect("create the queue");
    let headers = BTreeMap::from([(
        "traceparent".to_owned(),
        format!("00-{MESSAGE_TRACE}-{CALLER_SPAN}-01"),
    )]);
    let message = NewMessage {
        body: Bytes::from_static(b"x"),
        headers: headers.clone(),
        ..NewMessage::default()
    };
    client
        .send("orders", vec![message, NewMessage::default()])
        .await
        .expect_err("an empty body is refused");
    // The reply does not wait for the leader's own fsync, so only some attempts have that span.
    let wait = Wait::up_to(TIMEOUT);
    let spans = loop {
        let message = NewMessage {
            body: Bytes::from_static(b"x"),
            headers: headers.clone(),
            ..NewMessage::default()
        };
        client.send("orders", vec![message]).await.expect("send");
        let received =
            client.receive("orders", Receive { wait: TIMEOUT, ..Receive::default() }).await;
        assert_eq!(received.expect("receive")[0].headers, headers, "the headers were changed");
        let spans = collector
            .wait_for_trace(MESSAGE_TRACE, &["queue.send", "propose", "queue.receive"])
            .await;
        if spans.iter().any(|exported| exported.span.name == "fsync") {
            break spans;
        }
        wait.check("no trace has an fsync of the queue node");
    };
    assert!(
        spans
            .iter()
            .all(|exported| exported.span.start_time_unix_nano <= exported.span.end_time_unix_nano)
    );
    assert!(spans.iter().all(|exported| exported.service == "tercet"));
}

/// Checks that the histograms have counted the requests of [`check_message_trace`].
fn check_metrics(queue_nodes: &[Value]) {
    let page_of = |node: &Value| http_get(node["http"].as_str().expect("an address"), "/metrics");
    let pages: Vec<String> = queue_nodes.iter().map(page_of).collect();
    let sum = |series: &str| -> f64 {
        pages.iter().filter_map(|page| metrics::value(page, series)).sum()
    };
    for outcome in ["ok", "refused"] {
        let labels = format!(r#"{{protocol="grpc",operation="Send",outcome="{outcome}"}}"#);
        assert!(sum(&format!("tercet_request_duration_seconds_count{labels}")) >= 1.0, "{outcome}");
    }
    let fsyncs = |suffix| sum(&format!("tercet_fsync_duration_seconds_{suffix}"));
    assert!(fsyncs("count") >= 1.0 && fsyncs("sum") > 0.0);
    assert_eq!(fsyncs(r#"bucket{le="+Inf"}"#), fsyncs("count"));
    assert!(sum("tercet_trace_spans_exported_total") >= 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_trace_spans_both_servers_and_a_dead_collector_delays_no_request() {
    let (collector, endpoint, running) = Collector::start().await;
    let cluster = LocalCluster::empty();
    cluster.run_ok_with_env(&["dev", "up", "--app"], &[("TERCET_OTLP", &endpoint)]);
    let file = cluster.cluster_file();
    let http = file["app"][0]["http"].as_str().expect("a node has an address").to_owned();
    for user in [1, 2] {
        post(
            &http,
            "/api/register",
            &json!({ "user": id(user), "name": "one", "fund_fen": 100_000 }),
            "",
        );
    }
    // Some metrics exist only after an audit.
    cluster.run_ok(&["audit"]);
    cluster.run_ok(&["degrade", "set", "credits=queued"]);
    // Repeat until a trace also has an fsync of the app.
    let wait = Wait::up_to(TIMEOUT);
    for order in 0x500.. {
        let trace = format!("{OPEN_TRACE:.24}{order:08x}");
        send_and_open_packet(&http, order, &trace);
        let spans = collector
            .wait_for_trace(&trace, &["POST /api/open", "access.enter", "packet.open", "propose"])
            .await;
        let has_app_span = |name: &str| {
            spans
                .iter()
                .any(|exported| exported.span.name == name && exported.service == "redpacket-app")
        };
        if has_app_span("send") && has_app_span("fsync") {
            break;
        }
        wait.check("no trace has both a queued credit and an fsync of the app");
    }
    send_and_open_packet(&http, 0x900, OPEN_TRACE);
    let names = [
        "POST /api/open",
        "access.enter",
        "packet.open",
        "propose",
        "send",
        "queue.send",
        "queue.receive",
        "process",
        "tenpay.book",
        "queue.ack",
    ];
    let spans = collector.wait_for_trace(OPEN_TRACE, &names).await;
    let services: BTreeSet<&str> = spans.iter().map(|exported| exported.service.as_str()).collect();
    assert_eq!(services, BTreeSet::from(["tercet", "redpacket-app"]));
    let span_named = |name: &str| {
        spans.iter().find(|exported| exported.span.name == name).expect("the span was exported")
    };
    assert_eq!(
        span_named("process").span.parent_span_id,
        span_named("send").span.span_id,
        "the consumer must continue the trace of the sender"
    );
    assert_eq!(span_named("tenpay.book").span.parent_span_id, span_named("process").span.span_id);
    assert!(!has_failed(span_named("tenpay.book")), "booking the credit failed");
    let exported = format!("{:?}", collector.0.lock());
    assert!(!exported.contains(&id(2)), "a span contains a user id");
    assert!(
        collector.0.lock().iter().all(|exported| exported.span.events.is_empty()),
        "logs were exported"
    );
    check_message_trace(&cluster, &collector).await;
    check_metrics(file["queue"].as_array().expect("the queue nodes"));

    running.shut_down().await;
    let wait = Wait::up_to(TIMEOUT);
    for order in 0xa00.. {
        let started = Instant::now();
        send_and_open_packet(&http, order, OPEN_TRACE);
        assert!(started.elapsed() < Duration::from_secs(20), "a request waited for the collector");
        let metrics = http_get(&http, "/metrics");
        let dropped = metrics
            .lines()
            .find_map(|line| line.strip_prefix("tercet_app_trace_spans_dropped_total "));
        if dropped.is_some_and(|dropped| dropped != "0") {
            break;
        }
        wait.check(format_args!("no dropped span was counted: {metrics}"));
    }
}

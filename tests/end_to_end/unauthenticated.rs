//! Callers without a certificate or a key pair (an API credential) on a public gRPC port. Each
//! service of both servers refuses them before it reads the request body, so they cannot make a
//! server buffer large requests.

use std::pin::Pin;
use std::process::Stdio;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame};
use tercet_client::CertReloader;
use tercet_net::{CertName, Connector, Protocol};
use tercet_tests::local::temp_dir;
use tercet_tests::single_node::{SingleNode, free_ports, resident_bytes};
use tercet_wait::{Wait, lazy};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::client::GrpcService as _;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::fixtures::{KillOnDrop, issue_certificate};

/// Shorter than the server's 30 s timeout for request bodies.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(20);
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The announced message length, more than any service accepts from an anonymous caller.
const ANNOUNCED_BYTES: u32 = 39 * 1024 * 1024;
const CHUNK_BYTES: usize = 64 * 1024;
/// How much of the message each call tries to send.
const CHUNKS: usize = 32;
const CALLS_PER_METHOD: usize = 4;
const MAX_MEMORY_GROWTH_BYTES: u64 = 128 * 1024 * 1024;

/// A request body that is never completed.
struct IncompleteBody {
    poll_count: usize,
}

impl Body for IncompleteBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.poll_count += 1;
        match self.poll_count {
            1 => {
                let head = [&[0][..], &ANNOUNCED_BYTES.to_be_bytes()].concat();
                Poll::Ready(Some(Ok(Frame::data(head.into()))))
            }
            2..=CHUNKS => Poll::Ready(Some(Ok(Frame::data(vec![0; CHUNK_BYTES].into())))),
            _ => Poll::Pending,
        }
    }
}

/// The paths of all public methods, of the replication, health and reflection services, and of one
/// method that does not exist.
fn methods() -> Vec<String> {
    let files = tercet_tests::repository::contracts();
    let mut methods = Vec::new();
    for file in &files {
        for service in &file.service {
            let path = |method: &prost_types::MethodDescriptorProto| {
                format!("/{}.{}/{}", file.package(), service.name(), method.name())
            };
            methods.extend(service.method.iter().map(path));
        }
    }
    assert!(methods.len() > 50, "{methods:?}");
    let others = [
        "/tercet.replica.v1.Replication/Call",
        "/tercet.replica.v1.Replication/Stay",
        "/tercet.replica.v1.Replication/Append",
        "/grpc.health.v1.Health/Check",
        "/grpc.health.v1.Health/Watch",
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        "/tercet.added.v1.Later/Call",
    ];
    methods.extend(others.map(str::to_owned));
    methods
}

/// Returns the method and the status that the call ended with.
async fn call_with_incomplete_body(
    mut channel: Channel,
    node: String,
    method: String,
) -> (String, Status) {
    let call = http::Request::post(format!("http://{node}{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(tonic::body::Body::new(IncompleteBody { poll_count: 0 }))
        .expect("a request");
    let response = async {
        std::future::poll_fn(|context| channel.poll_ready(context)).await?;
        channel.call(call).await
    };
    let result = timeout(REFUSAL_TIMEOUT, response).await;
    let response = result.unwrap_or_else(|_| panic!("{method} of {node} waits for the body"));
    let response = response.expect("the connection stays open");
    let mut status = Status::from_header_map(response.headers());
    let mut body = response.into_body();
    // A streaming call has its status in the trailers.
    while status.is_none() {
        let frame = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context));
        let frame = timeout(REFUSAL_TIMEOUT, frame).await;
        let frame = frame.unwrap_or_else(|_| panic!("{method} of {node} waits for the body"));
        let Some(frame) = frame else { break };
        status = frame
            .expect("the connection stays open")
            .trailers_ref()
            .and_then(Status::from_header_map);
    }
    (method, status.expect("the call ends with a status"))
}

/// Calls each method several times on one connection. Returns each status.
async fn call_all_methods(connector: &Connector, node: &str) -> Vec<(String, Status)> {
    let endpoint = Endpoint::from_shared(format!("http://{node}")).expect("address");
    let channel = connector.connected(&endpoint).await.expect("connect");
    let mut calls = JoinSet::new();
    for method in methods().into_iter().flat_map(|method| vec![method; CALLS_PER_METHOD]) {
        calls.spawn(call_with_incomplete_body(channel.clone(), node.to_owned(), method));
    }
    calls.join_all().await
}

/// Creates a CA and certificates for both nodes. Returns the TLS configuration of an anonymous
/// client, which has only the CA's certificate.
fn create_certificates(dir: &std::path::Path) -> Arc<CertReloader> {
    for service in ["queue", "app"] {
        issue_certificate(&dir.join("ca"), &dir.join(service), &CertName::node(service, 1), 365);
    }

    std::fs::create_dir(dir.join("anonymous")).expect("create the directory");
    std::fs::copy(dir.join("ca/ca.crt"), dir.join("anonymous/ca.crt")).expect("copy the file");
    CertReloader::open(&dir.join("anonymous"), None).expect("load the CA's certificate")
}

/// Starts a single node of the payment app and waits until it is ready.
async fn start_app(dir: &std::path::Path, [grpc, http]: [&str; 2]) -> KillOnDrop {
    let log = std::fs::File::create(dir.join("app.log")).expect("create the log file");
    let node = tercet_tests::local::server("redpacket-app")
        .args(["--node", "1", "--grpc", grpc, "--http", http, "--member", &format!("1={grpc}")])
        .args(["--queue", "127.0.0.1:9", "--tls-open", "grpc", "--plain", "--tls"])
        .arg(dir.join("app"))
        .arg("--data")
        .arg(dir.join("data"))
        .env("TERCET_SESSION_KEY", "a-session-key-of-no-worth-0123456789")
        .stdin(Stdio::null())
        .stderr(log)
        .spawn();
    let node = KillOnDrop(node.expect("start the node"));
    let wait = Wait::up_to(START_TIMEOUT);
    loop {
        if let Ok(mut stream) = Connector::default().stream(http, Protocol::Http).await {
            let request = b"GET /readyz HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
            let mut page = String::new();
            if stream.write_all(request).await.is_ok()
                && stream.read_to_string(&mut page).await.is_ok()
                && page.starts_with("HTTP/1.1 200 ")
            {
                return node;
            }
        }
        let log = || std::fs::read_to_string(dir.join("app.log")).unwrap_or_default();
        wait.sleep(lazy(|| format!("the node is not ready: {}", log()))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_service_refuses_anonymous_callers_before_reading_the_body() {
    let dir = temp_dir();
    let connector = Connector::new(Some(create_certificates(dir.path())));
    let certs = dir.path().join("queue");
    let certs = certs.to_str().expect("UTF-8");
    let queue = SingleNode::with_keys(&["--tls", certs, "--tls-open", "grpc", "--plain"])
        .wait_until_ready();
    let [app_grpc, app_http, _] = free_ports().map(|port| format!("127.0.0.1:{port}"));
    let app = start_app(dir.path(), [&app_grpc, &app_http]).await;
    let before = (queue.resident_bytes(), resident_bytes(app.0.id()));
    for node in [&queue.grpc, &app_grpc] {
        for (method, status) in call_all_methods(&connector, node).await {
            assert!(status.code() != Code::Ok, "{method} of {node}");
            let is_replication = method.contains("Replication");
            let is_admin = method.contains("admin") && !method.ends_with("Admin/Status");
            let is_app_admin = node == &app_grpc && (is_admin || method.contains("Reflection"));
            if is_replication || is_app_admin {
                assert_eq!(status.code(), Code::PermissionDenied, "{method} of {node}: {status}");
            }
        }
    }
    for (now, before) in
        [(queue.resident_bytes(), before.0), (resident_bytes(app.0.id()), before.1)]
    {
        assert!(now < before + MAX_MEMORY_GROWTH_BYTES, "memory grew from {before} to {now} bytes");
    }
}

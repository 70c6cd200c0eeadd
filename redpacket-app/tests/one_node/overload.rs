//! Malicious and broken clients. The node disconnects slow clients, and limits the resources that
//! idle connections and incomplete requests can use.

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{AccountKind, OpenAccountRequest};
use serde_json::json;
use tercet_proto::limits::MAX_WIRE_BYTES;
use tercet_proto::outcome::{Hint, Outcome, outcome_of};
use tercet_wait::Wait;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::client::GrpcService;
use tonic::codegen::http;
use tonic::{Code, Status};

use crate::codes::{BAD_FORM, BAD_TOKEN, BODY_TOO_LARGE};
use crate::http_api::hex_id;
use crate::node::{self, Node, start};

/// The longest wait for a response, or for the end of a connection. It allows for a busy machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between the bytes of a slow client.
const DRIP_INTERVAL: Duration = Duration::from_secs(1);
/// The number of incomplete requests of the maximum size. Together they exceed the node's memory
/// budget for requests.
const INCOMPLETE_CALLS: usize = 28;
/// Connections that send nothing.
const IDLE_CONNECTIONS: usize = 2_000;

/// What a client does with its connection.
#[derive(Clone, Copy, Debug)]
enum ClientBehavior {
    /// Sends this, then nothing.
    Stops(&'static [u8]),
    /// Sends this, then one byte a second.
    Drips(&'static [u8]),
    /// Sends this repeatedly, and reads nothing.
    NeverReads(&'static [u8]),
}

/// The first bytes of an HTTP/2 connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const INCOMPLETE_BODY: &[u8] =
    b"POST /api/grab HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: 99\r\n\r\n{";

/// What the node sends until it closes the connection.
async fn read_until_closed(address: String, behavior: ClientBehavior) -> String {
    let mut stream = TcpStream::connect(&address).await.expect("the node listens");
    let mut received = Vec::new();
    let ended = timeout(RESPONSE_TIMEOUT, async {
        match behavior {
            ClientBehavior::Stops(bytes) => {
                // The node may close the connection earlier.
                let _ = stream.write_all(bytes).await;
                let _ = stream.read_to_end(&mut received).await;
            }
            ClientBehavior::Drips(bytes) => {
                let (mut reader, mut writer) = stream.split();
                let drip = async {
                    let _ = writer.write_all(bytes).await;
                    loop {
                        tokio::time::sleep(DRIP_INTERVAL).await;
                        let _ = writer.write_all(b"x").await;
                    }
                };
                tokio::select! {
                    _ = reader.read_to_end(&mut received) => {}
                    () = drip => {}
                }
            }
            ClientBehavior::NeverReads(request) => {
                let requests = request.repeat(1_000);
                while stream.write_all(&requests).await.is_ok() {}
            }
        }
    });
    assert!(ended.await.is_ok(), "stuck at {address}: {behavior:?}");
    String::from_utf8_lossy(&received).into_owned()
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_clients_are_disconnected() {
    let node = tokio::task::spawn_blocking(|| Node::start(&["--open-registration"]))
        .await
        .expect("it starts");
    let (http, grpc) = (node.http.clone(), node.grpc.clone());
    let table = [
        (&http, ClientBehavior::Stops(b""), ""),
        (&http, ClientBehavior::Stops(b"GET / HTTP/1.1\r\nhost: localhost\r\n"), ""),
        (&http, ClientBehavior::Drips(b"GET / HTTP/1.1\r\nhost: "), ""),
        (&http, ClientBehavior::Stops(INCOMPLETE_BODY), "HTTP/1.1 503 "),
        (&http, ClientBehavior::Drips(INCOMPLETE_BODY), "HTTP/1.1 503 "),
        (&http, ClientBehavior::Stops(PREFACE), ""),
        (&http, ClientBehavior::NeverReads(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n"), ""),
        (&grpc, ClientBehavior::Stops(b""), ""),
        (&grpc, ClientBehavior::Stops(b"PRI * HTTP"), ""),
        (&grpc, ClientBehavior::Drips(b"PRI"), ""),
        (&grpc, ClientBehavior::Stops(PREFACE), ""),
        (&grpc, ClientBehavior::Stops(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n"), ""),
    ];
    let mut responses = JoinSet::new();
    for (address, behavior, expected) in table {
        let address = address.clone();
        responses.spawn(async move {
            let response_text = read_until_closed(address, behavior).await;
            assert!(response_text.starts_with(expected), "{behavior:?}: {response_text}");
            if expected.contains("503") {
                assert!(response_text.contains("\"outcome\":\"not-applied\""), "{response_text}");
            }
        });
    }
    while let Some(result) = responses.join_next().await {
        result.expect("the connection is closed in time, after the expected response");
    }
    tokio::task::spawn_blocking(move || node.register(1, 0)).await.expect("the node serves");
}

/// A request of [`MAX_WIRE_BYTES`] bytes without its last byte.
fn incomplete_call(address: &str, method: &str) -> http::Request<tonic::body::Body> {
    let length = u32::try_from(MAX_WIRE_BYTES).expect("a message's length has 32 bits");
    let prefix = Bytes::from([&[0][..], &length.to_be_bytes()].concat());
    let chunk = Bytes::from_static(&[0; 64 * 1024]);
    let full_chunks = std::iter::repeat_n(chunk.clone(), MAX_WIRE_BYTES / chunk.len() - 1);
    let last_chunk = chunk.slice(1..);
    let chunks = futures::stream::iter(
        std::iter::once(prefix).chain(full_chunks).chain([last_chunk]).map(Ok::<_, Infallible>),
    );
    let body = axum::body::Body::from_stream(chunks.chain(futures::stream::pending()));
    let call = http::Request::post(format!("http://{address}/{method}"));
    let call = call.header("content-type", "application/grpc").header("te", "trailers");
    call.body(tonic::body::Body::new(body)).expect("a request")
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incomplete_requests_use_limited_memory() {
    let (node, channel) = start(&["--open-registration"]).await;
    let mut calls = JoinSet::new();
    // An operator's call such as `Backup` may run without a time limit, but its request must still
    // arrive in time.
    for method in ["redpacket.ledger.v1.Ledger/Transfer", "tercet.admin.v1.Backups/Backup"]
        .repeat(INCOMPLETE_CALLS / 2)
    {
        let (mut channel, call) = (channel.clone(), incomplete_call(&node.grpc, method));
        calls.spawn(async move {
            poll_fn(|context| GrpcService::poll_ready(&mut channel, context))
                .await
                .expect("the connection stays open");
            GrpcService::call(&mut channel, call).await.expect("the connection stays open")
        });
    }
    let first_response = timeout(RESPONSE_TIMEOUT, calls.join_next())
        .await
        .expect("in time")
        .expect("calls are pending");
    let first_response = first_response.expect("it is answered");
    let grpc_status = Status::from_header_map(first_response.headers()).expect("a status");
    let outcome = outcome_of(&grpc_status);
    assert!(
        matches!(outcome, Outcome::NotApplied(Hint { retry_after: Some(_), .. })),
        "{grpc_status:?}"
    );
    assert!(!calls.is_empty(), "the admitted calls wait for their last byte");
    let mut ledger = LedgerClient::new(channel);
    let open =
        OpenAccountRequest { account: node::id(1), kind: AccountKind::User.into(), currency: 0 };
    let wait = Wait::up_to(RESPONSE_TIMEOUT);
    while let Err(status) = ledger.open_account(open.clone()).await {
        assert!(matches!(outcome_of(&status), Outcome::NotApplied(_)), "{status:?}");
        wait.check(format_args!("{status:?}"));
    }
    while let Some(timed_out) =
        timeout(RESPONSE_TIMEOUT, calls.join_next()).await.expect("every incomplete call times out")
    {
        let grpc_status = Status::from_header_map(timed_out.expect("it is answered").headers());
        assert!(
            grpc_status.is_some_and(|grpc_status| grpc_status.code() != Code::Ok),
            "an incomplete call fails"
        );
    }
}

/// A node that waited for these bodies would answer "not applied" after its deadline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unauthenticated_requests_are_refused_before_their_body_is_read() {
    let (node, mut channel) = start(&[]).await;
    for method in [
        "redpacket.pay.v1.Merchants/RegisterMerchant",
        "redpacket.pay.v1.Merchants/PlaceOrder",
        "redpacket.ledger.v1.Ledger/Transfer",
    ] {
        let body =
            axum::body::Body::from_stream(futures::stream::pending::<Result<Bytes, Infallible>>());
        let call = incomplete_call(&node.grpc, method).map(|_| tonic::body::Body::new(body));
        poll_fn(|context| GrpcService::poll_ready(&mut channel, context))
            .await
            .expect("the connection stays open");
        let reply = GrpcService::call(&mut channel, call).await.expect("the connection stays open");
        let status = Status::from_header_map(reply.headers()).expect("a status");
        assert_eq!(outcome_of(&status), Outcome::Refused { number: BAD_TOKEN }, "{method}");
    }
    for path in [
        "grab",
        "open",
        "pay",
        "register",
        "account/password",
        "merchant/orders",
        "merchant/register",
    ] {
        let mut stream = TcpStream::connect(&node.http).await.expect("the node listens");
        let head = format!(
            "POST /api/{path} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer forged\r\n\
             content-type: application/json\r\ncontent-length: 99\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.expect("it is sent");
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.expect("a response");
        assert_eq!(&status, b"HTTP/1.1 401", "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_do_not_block_others() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let max_files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: max_files, maximum: max_files })
        .expect("the soft limit can be raised to the hard limit");
    let max_files =
        max_files.and_then(|max_files| usize::try_from(max_files).ok()).unwrap_or(usize::MAX);
    let node = tokio::task::spawn_blocking(|| Node::start(&["--open-registration"]))
        .await
        .expect("it starts");
    let mut connections = Vec::new();
    for number in 0..IDLE_CONNECTIONS.min(max_files / 4) {
        let address = if number % 8 == 0 { &node.grpc } else { &node.http };
        connections.push(TcpStream::connect(address).await.expect("the node listens"));
    }
    // Another local address has a budget of its own.
    let socket = TcpSocket::new_v4().expect("a socket can be made");
    socket.bind(SocketAddr::from(([127, 0, 0, 2], 0))).expect("the address is local");
    let mut other =
        socket.connect(node.http.parse().expect("an address")).await.expect("the node listens");
    other
        .write_all(b"GET /readyz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
        .await
        .expect("it is sent");
    let mut response_text = String::new();
    timeout(RESPONSE_TIMEOUT, other.read_to_string(&mut response_text))
        .await
        .expect("in time")
        .expect("readable");
    assert!(response_text.starts_with("HTTP/1.1 200 "), "{response_text}");
    let node = tokio::task::spawn_blocking(move || {
        node.register(1, 0);
        node
    });
    let _node = node.await.expect("the node serves");
    drop(connections);
}

#[cfg(feature = "slow")]
#[test]
fn broken_and_oversized_requests_are_refused() {
    let node = Node::start(&["--open-registration"]);
    let deep = "[".repeat(60_000);
    let long = json!({ "user": "0".repeat(1 << 20) }).to_string();
    let table = [
        ("no JSON", "{\"user\": ", 400, BAD_FORM),
        ("too deep", deep.as_str(), 400, BAD_FORM),
        ("not an object", "17", 400, BAD_FORM),
        ("a number out of range", "{\"user\": 1e999}", 400, BAD_FORM),
        ("oversized", long.as_str(), 413, BODY_TOO_LARGE),
    ];
    for (what, body, status, refusal) in table {
        let answer = node.request("POST", "/api/grab", body, &[]);
        assert_eq!(answer.status_and_code(), (status, refusal), "{what}: {answer:?}");
    }
    let chunk = format!("10000\r\n{}\r\n", "x".repeat(0x1_0000));
    let oversized =
        node.request("POST", "/api/grab", &chunk.repeat(3), &[("transfer-encoding", "chunked")]);
    assert!(
        [400, 413].contains(&oversized.status),
        "a content length together with chunks: {oversized:?}"
    );
    let headers = "x".repeat(64 * 1024);
    let oversized = node.request("GET", "/", "", &[("long", headers.as_str())]);
    assert_eq!(oversized.status, 431, "{oversized:?}");
    let registration = json!({ "user": hex_id(2), "name": "one", "fund_fen": 0 });
    assert_eq!(node.post("/api/register", &registration, None).status, 200);
}

//! Malicious and broken clients: slow ones are disconnected, idle connections and incomplete
//! requests use limited resources.

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use proto::limits::MAX_WIRE_BYTES;
use proto::outcome::{Hint, Outcome, outcome_of};
use proto::packet::v1::RegisterUserRequest;
use proto::packet::v1::red_packet_client::RedPacketClient;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::client::GrpcService;
use tonic::codegen::http;
use tonic::{Code, Status};

use crate::http_api::id;
use crate::node::{self, Node, start};

/// Longest wait for the end of a connection, also on a busy machine.
const MAX_RESPONSE: Duration = Duration::from_secs(120);
/// Interval between the bytes of a slow client.
const DRIP_EVERY: Duration = Duration::from_secs(1);
/// Incomplete requests of the largest size, more than the node has memory for.
const INCOMPLETE_CALLS: usize = 20;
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

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const INCOMPLETE_BODY: &[u8] =
    b"POST /api/grab HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: 99\r\n\r\n{";

/// What the node sends until it closes the connection.
async fn response(address: String, behavior: ClientBehavior) -> String {
    let mut stream = TcpStream::connect(&address).await.expect("the node listens");
    let mut back = Vec::new();
    let ended = timeout(MAX_RESPONSE, async {
        match behavior {
            ClientBehavior::Stops(said) => {
                // The node may close the connection earlier.
                let _ = stream.write_all(said).await;
                let _ = stream.read_to_end(&mut back).await;
            }
            ClientBehavior::Drips(said) => {
                let (mut reader, mut writer) = stream.split();
                let drip = async {
                    let _ = writer.write_all(said).await;
                    loop {
                        tokio::time::sleep(DRIP_EVERY).await;
                        let _ = writer.write_all(b"x").await;
                    }
                };
                tokio::select! {
                    _ = reader.read_to_end(&mut back) => {}
                    () = drip => {}
                }
            }
            ClientBehavior::NeverReads(question) => {
                let questions = question.repeat(1_000);
                while stream.write_all(&questions).await.is_ok() {}
            }
        }
    });
    assert!(ended.await.is_ok(), "stuck at {address}: {behavior:?}");
    String::from_utf8_lossy(&back).into_owned()
}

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
            let said = response(address, behavior).await;
            assert!(said.starts_with(expected), "{behavior:?}: {said}");
            if expected.contains("503") {
                assert!(said.contains("\"outcome\":\"not-applied\""), "{said}");
            }
        });
    }
    while let Some(fate) = responses.join_next().await {
        fate.expect("it is closed in time, with the right words");
    }
    tokio::task::spawn_blocking(move || node.register(1, 0)).await.expect("the node serves");
}

/// A request of [`MAX_WIRE_BYTES`] bytes without its last byte.
fn incomplete_call(node: &str, method: &str) -> http::Request<tonic::body::Body> {
    let bytes = u32::try_from(MAX_WIRE_BYTES).expect("a message's length has 32 bits");
    let head = Bytes::from([&[0][..], &bytes.to_be_bytes()].concat());
    let piece = Bytes::from_static(&[0; 64 * 1024]);
    let pieces = std::iter::repeat_n(piece.clone(), MAX_WIRE_BYTES / piece.len() - 1);
    let last = piece.slice(1..);
    let said = futures::stream::iter(
        std::iter::once(head).chain(pieces).chain([last]).map(Ok::<_, Infallible>),
    );
    let body = axum::body::Body::from_stream(said.chain(futures::stream::pending()));
    let call = http::Request::post(format!("http://{node}/{method}"));
    let call = call.header("content-type", "application/grpc").header("te", "trailers");
    call.body(tonic::body::Body::new(body)).expect("a request")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incomplete_requests_use_limited_memory() {
    let (node, channel) = start(&["--open-registration"]).await;
    let mut calls = JoinSet::new();
    // An operator's call has no timeout, but its request has one.
    for method in ["tercet.ledger.v1.Ledger/Transfer", "tercet.admin.v1.Backups/Backup"]
        .repeat(INCOMPLETE_CALLS / 2)
    {
        let (mut channel, call) = (channel.clone(), incomplete_call(&node.grpc, method));
        calls.spawn(async move {
            poll_fn(|context| GrpcService::poll_ready(&mut channel, context))
                .await
                .expect("the connection holds");
            GrpcService::call(&mut channel, call).await.expect("the connection holds")
        });
    }
    let answered =
        timeout(MAX_RESPONSE, calls.join_next()).await.expect("in time").expect("there are some");
    let answered = answered.expect("it is answered");
    let said = Status::from_header_map(answered.headers()).expect("a status");
    let outcome = outcome_of(&said);
    assert!(matches!(outcome, Outcome::NotApplied(Hint { retry_after: Some(_), .. })), "{said:?}");
    assert!(!calls.is_empty(), "those that found room wait for their last byte");
    let mut phone = RedPacketClient::new(channel);
    let register = RegisterUserRequest { user: node::id(1), name: "one".to_owned(), fund_fen: 0 };
    let until = Instant::now() + MAX_RESPONSE;
    while let Err(status) = phone.register_user(register.clone()).await {
        assert!(
            matches!(outcome_of(&status), Outcome::NotApplied(_)) && Instant::now() < until,
            "{status:?}"
        );
    }
    while let Some(given_up) =
        timeout(MAX_RESPONSE, calls.join_next()).await.expect("no call is waited for without end")
    {
        let said = Status::from_header_map(given_up.expect("it is answered").headers());
        assert!(said.is_some_and(|said| said.code() != Code::Ok), "half a call comes to nothing");
    }
}

/// A node that waited for these bodies would answer "not applied" after its deadline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_are_refused_before_their_body_is_read() {
    let (node, mut channel) = start(&[]).await;
    for method in [
        "tercet.packet.v1.RedPacket/RegisterUser",
        "tercet.packet.v1.RedPacket/Open",
        "tercet.pay.v1.Wallet/PayOrder",
        "tercet.pay.v1.Merchants/RegisterMerchant",
        "tercet.pay.v1.Merchants/PlaceOrder",
        "tercet.ledger.v1.Ledger/Transfer",
    ] {
        let body =
            axum::body::Body::from_stream(futures::stream::pending::<Result<Bytes, Infallible>>());
        let call = incomplete_call(&node.grpc, method).map(|_| tonic::body::Body::new(body));
        poll_fn(|context| GrpcService::poll_ready(&mut channel, context))
            .await
            .expect("the connection holds");
        let reply = GrpcService::call(&mut channel, call).await.expect("the connection holds");
        let status = Status::from_header_map(reply.headers()).expect("a status");
        assert_eq!(outcome_of(&status), Outcome::Refused { number: 20_004 }, "{method}");
    }
    for path in ["grab", "register", "account/password", "merchant/orders", "merchant/register"] {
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
    let most = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most })
        .expect("what is granted may be used");
    let most = most.and_then(|most| usize::try_from(most).ok()).unwrap_or(usize::MAX);
    let node = tokio::task::spawn_blocking(|| Node::start(&["--open-registration"]))
        .await
        .expect("it starts");
    let mut connections = Vec::new();
    for number in 0..IDLE_CONNECTIONS.min(most / 4) {
        let address = if number % 8 == 0 { &node.grpc } else { &node.http };
        connections.push(TcpStream::connect(address).await.expect("the node listens"));
    }
    // Another local address has a budget of its own.
    let socket = TcpSocket::new_v4().expect("a socket can be made");
    socket.bind(SocketAddr::from(([127, 0, 0, 2], 0))).expect("the address is this machine's");
    let mut other =
        socket.connect(node.http.parse().expect("an address")).await.expect("the node listens");
    other
        .write_all(b"GET /readyz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
        .await
        .expect("it is sent");
    let mut said = String::new();
    timeout(MAX_RESPONSE, other.read_to_string(&mut said))
        .await
        .expect("in time")
        .expect("readable");
    assert!(said.starts_with("HTTP/1.1 200 "), "{said}");
    let node = tokio::task::spawn_blocking(move || {
        node.register(1, 0);
        node
    });
    let _node = node.await.expect("the node serves");
    drop(connections);
}

#[test]
fn broken_and_oversized_requests_are_refused() {
    let node = Node::start(&["--open-registration"]);
    let deep = "[".repeat(60_000);
    let long = json!({ "user": "0".repeat(1 << 20) }).to_string();
    let table = [
        ("no JSON", "{\"user\": ", 400, 20_020),
        ("too deep", deep.as_str(), 400, 20_020),
        ("not an object", "17", 400, 20_020),
        ("a number beyond all", "{\"user\": 1e999}", 400, 20_020),
        ("giant", long.as_str(), 413, 20_021),
    ];
    for (what, body, status, refusal) in table {
        let answer = node.ask("POST", "/api/grab", body, &[]);
        assert_eq!(answer.refusal(), (status, refusal), "{what}: {answer:?}");
    }
    let chunk = format!("10000\r\n{}\r\n", "x".repeat(0x1_0000));
    let giant =
        node.ask("POST", "/api/grab", &chunk.repeat(3), &[("transfer-encoding", "chunked")]);
    assert!([400, 413].contains(&giant.status), "a length and chunks at a time: {giant:?}");
    let headers = "x".repeat(64 * 1024);
    let giant = node.ask("GET", "/", "", &[("long", headers.as_str())]);
    assert_eq!(giant.status, 431, "{giant:?}");
    let named = json!({ "user": id(2), "name": "one", "fund_fen": 0 });
    assert_eq!(node.post("/api/register", &named, None).status, 200);
}

//! Malformed requests and misbehaving clients on each protocol. The node returns the documented
//! error or closes the connection, keeps serving other clients, and its memory stays bounded.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tercet_client::{NewMessage, QueueAttributes, Receive};
use tercet_proto::queue::v1::SendRequest;
use tercet_tests::raw_grpc::RawClient;
use tercet_tests::single_node::SingleNode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::fixtures::raise_open_file_limit;
use crate::signed_calls::{self, local_key};

/// Above the server's longest connection timeout, with a margin for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_MEMORY_GROWTH_BYTES: u64 = 512 * 1024 * 1024;
/// The server's limit of connections from one address that transfer much without credentials.
const MAX_STRANGERS_PER_ADDRESS: usize = 1_024;

/// Sends `bytes` on a new connection. Returns all that arrives until the node closes it.
pub(crate) async fn send_until_closed(address: &str, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).await.expect("connect");
    // The node may close the connection before it has read everything.
    let _ = stream.write_all(bytes).await;
    let mut response = Vec::new();
    let closed = timeout(TIMEOUT, stream.read_to_end(&mut response)).await;
    assert!(
        closed.is_ok(),
        "the connection stayed open after {:?}",
        String::from_utf8_lossy(&bytes[..bytes.len().min(60)])
    );
    String::from_utf8_lossy(&response).into_owned()
}

/// Posts a body to the HTTP API of Tencent's CMQ on a new connection, and returns the response.
pub(crate) async fn post_cmq(address: &str, body: &[u8]) -> String {
    let head = format!(
        "POST / HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    send_until_closed(address, &[head.as_bytes(), body].concat()).await
}

/// Appends a signature with the local key pair to the parameters of a CMQ request.
pub(crate) fn sign_cmq(host: &str, pairs: &str) -> String {
    signed_calls::sign_cmq(&local_key(), host, pairs)
}

/// Checks that the node serves gRPC and HTTP, and that its memory is within the limit.
async fn assert_serving(node: &SingleNode, initial_memory: u64) {
    let client = node.client().await;
    // This fails if an earlier call has already created the queue.
    let attributes = QueueAttributes { max_message_bytes: Some(65_536), ..Default::default() };
    let _ = client.create_queue("fine", attributes).await;
    let message = NewMessage { body: Bytes::from_static(b"x"), ..NewMessage::default() };
    client.send("fine", vec![message]).await.expect("send");
    let received = client.receive("fine", Receive::default()).await.expect("receive");
    client.ack("fine", &[&received[0].receipt]).await.expect("ack");
    let response = post_cmq(&node.http, sign_cmq(&node.http, "Action=ListQueue").as_bytes()).await;
    assert!(response.contains("\"code\":0"), "{response}");
    let resident = node.resident_bytes();
    assert!(
        resident < initial_memory + MAX_MEMORY_GROWTH_BYTES,
        "memory grew from {initial_memory} to {resident} bytes"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_requests_get_the_documented_error() {
    let node = SingleNode::keyless(&[]).wait_until_ready();
    let initial_memory = node.resident_bytes();
    assert_serving(&node, initial_memory).await;
    let valid = |pairs: &str| sign_cmq(&node.http, pairs).into_bytes();
    let too_many_parameters = (0..300).map(|number| format!("a{number}=1&")).collect::<String>();
    let oversized_body = "x".repeat(70_000);
    let truncated = |mut bytes: Vec<u8>| {
        bytes.truncate(bytes.len() - 3);
        bytes
    };
    // Each row has a description, a body, and a part of the expected response. The numbers are
    // CMQ's error codes. An `Action` without a `SecretId` would be a request to the SQS API.
    let table: [(&str, Vec<u8>, &str); 14] = [
        ("empty body", Vec::new(), "(10280)"),
        ("no pairs", b"hello".to_vec(), "(10280)"),
        ("not UTF-8", b"SecretId=AKIDlocal&Action=%ff%fe".to_vec(), "(10420)"),
        ("incomplete percent escape", valid("Action=ListQueue&x=%"), "\"code\":"),
        ("NUL bytes", b"SecretId=AKIDlocal&Action=\0\0\0".to_vec(), "(10430)"),
        ("parameter name too long", format!("{}=1", "n".repeat(200)).into_bytes(), "(10420)"),
        ("too many parameters", too_many_parameters.into_bytes(), "(10420)"),
        ("too large", vec![b'x'; 4_000_000], "(10420)"),
        ("a wrong signature", truncated(valid("Action=ListQueue")), "\"code\":4"),
        (
            "gap in the subscripts",
            valid("Action=BatchSendMessage&queueName=fine&msgBody.1=a&msgBody.3=b"),
            "(10380)",
        ),
        (
            "negative subscript",
            valid("Action=BatchSendMessage&queueName=fine&msgBody.-1=a"),
            "(10310)",
        ),
        (
            "subscript overflow",
            valid("Action=BatchSendMessage&queueName=fine&msgBody.99999999999999999999=a"),
            "\"code\":4000",
        ),
        (
            "body above the queue's limit",
            valid(&format!("Action=SendMessage&queueName=fine&msgBody={oversized_body}")),
            "(10230)",
        ),
        (
            "number overflow",
            valid("Action=ReceiveMessage&queueName=fine&pollingWaitSeconds=1e99"),
            "(10360)",
        ),
    ];
    for (what, body, expected) in table {
        let response = post_cmq(&node.http, &body).await;
        assert!(
            response.starts_with("HTTP/1.1 200 ") && response.contains(expected),
            "{what}: {response}"
        );
    }
    let repeated = valid("Action=SendMessage&queueName=fine&msgBody=twice");
    for _ in 0..2 {
        assert!(
            post_cmq(&node.http, &repeated).await.contains("\"code\":0"),
            "a repeated request with a small nonce must succeed"
        );
    }
    send_invalid_grpc(&node).await;
    assert_serving(&node, initial_memory).await;
}

/// Sends invalid gRPC requests.
async fn send_invalid_grpc(node: &SingleNode) {
    let mut raw = RawClient::connect(&node.grpc, None).await;
    let long_name_request =
        SendRequest { queue: "q".repeat(1_000_000), ..SendRequest::default() }.encode_to_vec();
    let table = [
        ("invalid protobuf", "/tercet.queue.v1.Queue/Send", Bytes::from_static(&[0xff; 64])),
        ("queue name too long", "/tercet.queue.v1.Queue/Send", Bytes::from(long_name_request)),
        (
            "request too large",
            "/tercet.queue.v1.Queue/Send",
            Bytes::from(vec![0; 32 * 1024 * 1024]),
        ),
        ("unknown method", "/tercet.queue.v1.Queue/Dance", Bytes::new()),
        ("unknown service", "/tercet.queue.v9.Queue/Send", Bytes::new()),
    ];
    for (what, rpc, message) in table {
        let result = timeout(TIMEOUT, raw.call(rpc, message)).await.expect("call");
        assert!(result.is_err(), "{what}: {result:?}");
    }
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn incomplete_requests_and_clients_that_never_read_time_out() {
    let node = SingleNode::keyless(&[]).wait_until_ready();
    let initial_memory = node.resident_bytes();
    let (http, tcp, grpc) = (node.http.clone(), node.tcp.clone(), node.grpc.clone());
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    // The HTTP/2 preface, followed by an empty SETTINGS frame.
    let settings = [&preface[..], &[0, 0, 0, 4, 0, 0, 0, 0, 0]].concat();
    // Two frames of CMQ's TCP protocol: one is never completed, and one has an excessive length.
    let incomplete_frame = [&[0_u8, 0][..], &70_u32.to_le_bytes(), &[8, 1]].concat();
    let oversized_frame = [&[0_u8, 0][..], &u32::MAX.to_le_bytes(), &[8, 1]].concat();
    let headers =
        format!("GET / HTTP/1.1\r\nhost: localhost\r\nlong: {}", "x".repeat(400_000)).into_bytes();
    let table = [
        ("http: nothing", &http, Vec::new()),
        ("http: half a line", &http, b"POST / HT".to_vec()),
        ("http: half of the headers", &http, b"POST / HTTP/1.1\r\nhost: localhost\r\n".to_vec()),
        ("http: headers too large", &http, headers),
        (
            "http: half a body",
            &http,
            b"POST / HTTP/1.1\r\nhost: localhost\r\ncontent-length: 99\r\n\r\nAction=".to_vec(),
        ),
        (
            "http: half a chunk",
            &http,
            b"POST / HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\nff\r\nAc"
                .to_vec(),
        ),
        (
            "console: half a body, with the local key pair",
            &http,
            b"POST /console/api/queue/create HTTP/1.1\r\nhost: localhost\r\n\
              origin: http://localhost\r\nauthorization: Basic QUtJRGxvY2FsOmxvY2Fs\r\n\
              content-type: application/json\r\ncontent-length: 99\r\n\r\n{"
                .to_vec(),
        ),
        ("http: another protocol", &http, settings.clone()),
        ("http: noise", &http, vec![0xfe; 3_000]),
        ("tcp: nothing", &tcp, Vec::new()),
        ("tcp: half a header", &tcp, vec![0, 0, 9]),
        ("tcp: half a frame", &tcp, incomplete_frame),
        ("tcp: excessive length", &tcp, oversized_frame),
        ("tcp: noise", &tcp, vec![0xfe; 3_000]),
        ("tcp: another protocol", &tcp, b"GET / HTTP/1.1\r\n\r\n".to_vec()),
        ("grpc: nothing", &grpc, Vec::new()),
        ("grpc: half a preface", &grpc, preface[..9].to_vec()),
        ("grpc: a preface and no settings", &grpc, preface),
        ("grpc: pings unanswered", &grpc, settings.clone()),
        ("grpc: another protocol", &grpc, b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n".to_vec()),
        ("grpc: noise", &grpc, vec![0xfe; 3_000]),
        (
            "grpc: frame too large",
            &grpc,
            [&settings[..], &[0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 1]].concat(),
        ),
    ];
    let mut tasks = JoinSet::new();
    for (_, address, bytes) in table {
        let address = address.clone();
        tasks.spawn(async move { send_until_closed(&address, &bytes).await });
    }
    let address = http.clone();
    tasks.spawn(async move {
        // The timeout begins when the buffers are full. A large file fills them with little CPU.
        let request = b"GET /console/vendor/uplot.js HTTP/1.1\r\nhost: localhost\r\n\r\n";
        send_without_reading(&address, request).await
    });
    while let Some(result) = tasks.join_next().await {
        result.expect("the connection is closed in time");
    }
    assert_serving(&node, initial_memory).await;
}

/// Sends requests without reading responses until the node closes the connection.
async fn send_without_reading(address: &str, request: &[u8]) -> String {
    // A buffer that grows would take further responses, and so start the timeout again.
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_recv_buffer_size(64 * 1024).expect("set the size of the buffer");
    let mut stream = socket.connect(address.parse().expect("an address")).await.expect("connect");

    let requests = request.repeat(1_000);
    let closed =
        timeout(TIMEOUT, async { while stream.write_all(&requests).await.is_ok() {} }).await;
    assert!(closed.is_ok(), "a client that never reads was not disconnected");
    String::new()
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn connection_and_request_floods_leave_room_for_other_clients() {
    raise_open_file_limit();
    let node = SingleNode::keyless(&[]).wait_until_ready();
    let initial_memory = node.resident_bytes();
    let strangers = send_endless_headers(&node.http).await;
    // A client from another address is served while the connections stay open.
    let readiness = get_readyz_from("127.0.0.2", &node.http).await;
    assert!(readiness.contains("ready"), "{readiness}");
    let resident = node.resident_bytes();
    assert!(
        resident < initial_memory + MAX_MEMORY_GROWTH_BYTES,
        "memory grew from {initial_memory} to {resident} bytes"
    );
    drop(strangers);
    let mut flood = JoinSet::new();
    for number in 0..64_u32 {
        let (http, unknown_key) =
            (node.http.clone(), format!("Action=ListQueue&SecretId=AKID{number}&Signature=x"));
        flood.spawn(async move {
            for _ in 0..50 {
                // Until the node notices that the earlier connections are closed, it may reject
                // this one as over the limit. Retry.
                let response = loop {
                    match post_cmq(&http, unknown_key.as_bytes()).await {
                        closed if closed.is_empty() => {}
                        response => break response,
                    }
                };
                assert!(response.contains("\"code\":4100"), "{response}");
            }
        });
    }
    while let Some(result) = flood.join_next().await {
        result.expect("join the task");
    }
    assert_serving(&node, initial_memory).await;
}

/// Begins large requests on more connections than a stranger may have. The excess must be closed
/// long before the timeout for headers.
async fn send_endless_headers(address: &str) -> JoinSet<()> {
    const EXCESS: usize = 100;
    let head = format!("GET / HTTP/1.1\r\nlong: {}", "x".repeat(32 * 1024));
    let mut strangers = JoinSet::new();
    for _ in 0..MAX_STRANGERS_PER_ADDRESS + EXCESS {
        let mut stream = TcpStream::connect(address).await.expect("connect");
        stream.write_all(head.as_bytes()).await.expect("write the headers");
        strangers.spawn(async move { drop(stream.read_u8().await) });
    }
    let closed = timeout(Duration::from_secs(10), async {
        for _ in 0..EXCESS {
            strangers.join_next().await;
        }
    });
    closed.await.expect("excess connections must be closed at once");
    strangers
}

/// Gets `/readyz` from another loopback address.
async fn get_readyz_from(source_ip: &str, address: &str) -> String {
    let socket = TcpSocket::new_v4().expect("create a socket");
    socket
        .bind(SocketAddr::new(source_ip.parse().expect("address"), 0))
        .expect("bind the source address");
    let mut stream = socket.connect(address.parse().expect("address")).await.expect("connect");
    stream
        .write_all(b"GET /readyz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
        .await
        .expect("write the request");
    let mut page = String::new();
    timeout(TIMEOUT, stream.read_to_string(&mut page))
        .await
        .expect("read the response")
        .expect("UTF-8");
    page
}

#[tokio::test(flavor = "multi_thread")]
async fn cross_site_requests_are_refused_and_data_files_are_private() {
    let node = SingleNode::keyless(&[]).wait_until_ready();
    let get = |host: &str, headers: &str| {
        format!("GET /healthz HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n{headers}\r\n")
    };
    let own_address = node.http.as_str();
    for (host, headers, status) in [
        (own_address, "", "200"),
        (own_address, "sec-fetch-site: cross-site\r\n", "403"),
        ("evil.example", "", "403"),
    ] {
        let response = send_until_closed(own_address, get(host, headers).as_bytes()).await;
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{host} {headers}: {response}"
        );
    }
    let mut dirs = vec![node.path().join("1")];
    let mut files = 0;
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir).expect("list the directory").flatten() {
            // The node may have removed the file since.
            let Ok(metadata) = entry.metadata() else { continue };
            assert_eq!(metadata.permissions().mode() & 0o077, 0, "{}", entry.path().display());
            if metadata.is_dir() {
                dirs.push(entry.path());
            }
            files += 1;
        }
    }
    assert!(files > 0, "the data directory is empty");
}

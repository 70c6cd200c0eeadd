//! The resident memory of a node while one key pair holds on to all it can, in each API.
//!
//! Most attacks would take 500 MiB if they were not charged.

use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use tercet_client::Credentials;
use tercet_proto::queue::v1::exchange_request::Call;
use tercet_proto::queue::v1::queue_client::QueueClient;
use tercet_proto::queue::v1::{AckRequest, ExchangeRequest};
use tercet_tests::raw_grpc::RawClient;
use tercet_tests::single_node::SingleNode;
use tercet_wait::wait_until;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;
use tonic::Code;

use crate::fixtures::raise_open_file_limit;
use crate::hostile_team::make_honest_calls;
use crate::polling_clients::{HttpClient, Node};
use crate::signed_calls::{TcpClient, TcpCommand, bytes_field, cmq, number_field, sqs};
use crate::teams::{MIB, assert_refused, create_key, operate_line, send};

/// A share of 128 MiB, the buffers of its connections, and what the allocator has not yet returned.
const MAX_GROWTH_BYTES: u64 = 384 * MIB;
/// Connections that each hold a buffer of 256 KiB.
const MANY: usize = 2_200;
/// Connections that each hold a request of 1 MB.
const SOME: usize = 550;
/// Connections that each hold a response of 4 MB.
const FEW: usize = 138;

/// A node with a hostile and an honest team.
struct Target {
    server: SingleNode,
    node: Node,
    evil: Credentials,
    good: Credentials,
    initial_bytes: u64,
    failures: Vec<String>,
}

impl Target {
    /// `evil-idle` is empty. Each receive from `evil-full` can get the same four messages of 1 MB.
    async fn start() -> Self {
        raise_open_file_limit();
        let server = SingleNode::with_keys(&[]).wait_until_ready();
        let [evil, good] = ["evil", "good"]
            .map(|team| create_key(&server, &["--grant", &format!("{team}-*=send,receive")]));
        operate_line(&server, "queue create good-q");
        operate_line(&server, "queue create evil-idle");
        operate_line(
            &server,
            "queue create evil-full --max-message-bytes 1048576 --visibility-timeout 0s",
        );
        let mut client = RawClient::connect(&server.grpc, Some(&evil)).await;
        for _ in 0..4 {
            send(&mut client, "evil-full", 1_000_000).await.expect("send");
        }
        let (node, initial_bytes) = (Node::of(&server), server.resident_bytes());
        Self { server, node, evil, good, initial_bytes, failures: Vec::new() }
    }

    /// Measures the memory while `count` connections are open, once it has stopped growing.
    async fn attack<T>(&mut self, name: &str, count: usize, open: impl AsyncFn(&Self) -> T) {
        let started = Instant::now();
        let mut connections = Vec::new();
        for _ in 0..count {
            connections.push(open(self).await);
        }
        let mut resident = 0;
        while self.server.resident_bytes() > resident + MIB {
            resident = self.server.resident_bytes();
            sleep(Duration::from_millis(200)).await;
        }
        make_honest_calls(&self.node, &self.good).await;
        let growth = resident.saturating_sub(self.initial_bytes);
        eprintln!("{name}: {} MiB after {:?}", growth / MIB, started.elapsed());
        self.failures.extend((growth > MAX_GROWTH_BYTES).then(|| name.to_owned()));
    }

    /// Opens an HTTP connection, makes the calls `answered`, and then writes `last`.
    async fn http(&self, answered: &[&str], last: &str) -> HttpClient {
        let mut client = HttpClient::connect(&self.node.http).await;
        for request in answered {
            client.call(request).await;
        }
        client.write(last).await;
        client
    }

    /// Opens a connection of CMQ's TCP protocol, and writes `bytes` after the login.
    async fn tcp(&self, bytes: &[u8]) -> TcpClient {
        let mut client = TcpClient::log_in(&self.evil, &self.node.tcp).await.expect("log in");
        client.stream.write_all(bytes).await.expect("write");
        client
    }

    /// The attacks that SQS and CMQ have in common. `call` makes a short call with a body of at
    /// least the given size, `poll` waits for `evil-idle`, and `receive` reads `evil-full`.
    async fn attack_http(
        &mut self,
        call: impl Fn(usize) -> String,
        poll: &str,
        receive: impl Fn() -> String,
    ) {
        let (small, large, poll) = (call(0), call(1_000_000), padded(poll));
        let body = &large[..large.len() - 1];
        self.attack("unfinished bodies", SOME, async |to| to.http(&[&small], body).await).await;
        let refused = std::cell::Cell::new(false);
        let is_short = |start: &str| start.contains(" 500 ") || start.contains(r#""code":6000"#);
        let open = async |to: &Self| {
            // With their default sizes, the kernel's buffers would take a whole response.
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.set_recv_buffer_size(4 * 1024).expect("set the size of the buffer");
            let address = to.node.http.parse().expect("an address");
            let mut stream = socket.connect(address).await.expect("connect");

            stream.write_all(receive().as_bytes()).await.expect("write");
            refused.set(refused.get() || is_short(&wait_for_response(&stream).await));
            stream
        };
        // SQS encodes slowly without optimisation, so these responses only just exceed the share.
        let started = Instant::now();
        self.attack("unread responses", 38, open).await;
        // After 30 s the node closes the first connection, which makes room.
        let is_charged = refused.get() || started.elapsed() > Duration::from_secs(30);
        self.failures.extend((!is_charged).then(|| "no response is refused".to_owned()));
        self.attack("large long polls", MANY, async |to| to.http(&[&small], &poll).await).await;
    }

    #[track_caller]
    fn finish(self) {
        assert!(self.failures.is_empty(), "too much memory: {:?}", self.failures);
    }
}

/// The first bytes of a response, which stay unread.
async fn wait_for_response(stream: &TcpStream) -> String {
    let mut start = [0; 512];
    let peeked = timeout(Duration::from_secs(60), stream.peek(&mut start)).await;
    String::from_utf8_lossy(&start[..peeked.expect("a response").expect("read")]).into_owned()
}

/// The request with a header that fills the buffer of its connection.
fn padded(request: &str) -> String {
    request.replacen("\r\n", &format!("\r\nx-padding: {}\r\n", "x".repeat(240_000)), 1)
}

/// SQS, CMQ and the console share the listener and its buffers.
#[tokio::test(flavor = "multi_thread")]
async fn in_the_buffers_of_http() {
    let mut target = Target::start().await;
    let small = sqs(&target.evil, &target.node.http, "GetQueueUrl", r#"{"QueueName":"evil-idle"}"#);
    let large = padded(&small);
    let head = &large[..240_000];
    target.attack("unfinished headers", MANY, async |to| to.http(&[&small], head).await).await;
    target.attack("idle connections", MANY, async |to| to.http(&[&large], "").await).await;
    target.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn over_sqs() {
    let mut target = Target::start().await;
    let (key, host) = (target.evil.clone(), target.node.http.clone());
    let call = |bytes| {
        let body = format!(r#"{{"QueueName":"evil-idle"{}}}"#, " ".repeat(bytes));
        sqs(&key, &host, "GetQueueUrl", &body)
    };
    let receive = |queue: &str, fields: &str| {
        let body = format!(r#"{{"QueueUrl":"{queue}","WaitTimeSeconds":20,{fields}}}"#);
        sqs(&key, &host, "ReceiveMessage", &body)
    };
    let ten = r#""MaxNumberOfMessages":10"#;
    target.attack_http(call, &receive("evil-idle", ten), || receive("evil-full", ten)).await;
    // Each object takes 5 bytes in the request, and a node of a map in memory.
    let nested = format!("{}0{}", r#"{"":"#.repeat(100), "}".repeat(100));
    let poll = receive("evil-idle", &format!(r#""x":[{}]"#, vec![nested; 30].join(",")));
    target.attack("nested long polls", SOME, async |to| to.http(&[], &poll).await).await;
    target.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn over_cmq_http() {
    let mut target = Target::start().await;
    let (key, host) = (target.evil.clone(), target.node.http.clone());
    let call = |bytes| {
        cmq(
            &key,
            &host,
            &format!("Action=QueryQueueRoute&queueName=evil-idle&x={}", "x".repeat(bytes)),
        )
    };
    let receive = |queue: &str| {
        let pairs = format!(
            "Action=BatchReceiveMessage&numOfMsg=10&pollingWaitSeconds=20&queueName={queue}"
        );
        cmq(&key, &host, &pairs)
    };
    target.attack_http(call, &receive("evil-idle"), || receive("evil-full")).await;
    target.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn over_cmq_tcp() {
    let mut target = Target::start().await;
    let padding = bytes_field(99, vec![0; 1_000_000]);
    let large = TcpCommand::HEARTBEAT.frame(std::slice::from_ref(&padding));
    let open = async |to: &Target| {
        let mut client = to.tcp(&large).await;
        client.read().await.expect("a response");
        client
    };
    target.attack("idle connections", SOME, open).await;
    target
        .attack("unfinished frames", SOME, async |to| to.tcp(&large[..large.len() - 1]).await)
        .await;
    let fields = [bytes_field(1, "evil-full"), number_field(2, 10), number_field(3, 20)];
    let receive = TcpCommand::BATCH_PULL.frame(&fields);
    let open = async |to: &Target| {
        let client = to.tcp(&receive).await;
        wait_for_response(&client.stream).await;
        client
    };
    target.attack("unread responses", FEW, open).await;
    let poll = TcpCommand::PULL.frame(&[bytes_field(1, "evil-idle"), number_field(2, 20), padding]);
    target.attack("large long polls", SOME, async |to| to.tcp(&poll).await).await;
    target.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn over_grpc() {
    let Target { server: node, evil: key, initial_bytes: before, .. } = Target::start().await;
    // Each stream carries one large message, and then stays idle.
    let mut streams = Vec::new();
    for _ in 0..20 {
        let call = Some(Call::Ack(AckRequest::default()));
        let message = ExchangeRequest { correlation: 1, call, traceparent: "x".repeat(19 << 20) };
        let mut request =
            tonic::Request::new(tokio_stream::once(message).chain(tokio_stream::pending()));
        request.metadata_mut().insert("authorization", key.header().parse().expect("a header"));
        let endpoint = tonic::transport::Endpoint::new(format!("http://{}", node.grpc));
        let mut client = QueueClient::new(endpoint.expect("an address").connect_lazy());
        let mut replies = client.exchange(request).await.expect("open a stream").into_inner();
        assert!(replies.message().await.expect("a reply").is_some());
        streams.push(replies);
    }
    wait_until("idle streams hold no memory", || node.resident_bytes() < before + 128 * MIB);

    let mut evil = RawClient::connect(&node.grpc, Some(&key)).await;
    let entries = AckRequest { receipts: vec![String::new()], ..Default::default() };
    let entries = Bytes::from(entries.encode_to_vec().repeat(9 << 20));
    let settled = evil.call("/tercet.queue.v1.Queue/Ack", entries).await;
    assert_refused(settled, Code::InvalidArgument, "too many");
}

//! HTTP/2 abuse: mass stream resets, endless headers, and responses that are never read. The node's
//! memory stays bounded, and it keeps serving other clients.
//!
//! The frames are built by hand, because no library sends them.

use std::time::Duration;

use bytes::Bytes;
use tercet_client::{DeadLetterCount, DeadLetterPolicy, NewMessage, QueueAttributes, Receive};
use tercet_proto::queue::v1::queue_client::QueueClient;
use tercet_proto::queue::v1::{ConsumeRequest, MessageState, PeekRequest};
use tercet_tests::single_node::SingleNode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;

/// The timeout of each wait. It is generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The most memory that clients may add: buffered responses, the rows read for them, and pages that
/// the allocator has not yet returned.
const MAX_MEMORY_GROWTH_BYTES: u64 = 768 * 1024 * 1024;
/// The server's limit of streams per connection.
const MAX_STREAMS_PER_CONNECTION: u32 = 1_024;
const BODY_BYTES: usize = 60_000;
/// This many bodies together exceed the server's budget for buffered responses.
const BODIES: usize = 1_280;

// Frame types of HTTP/2.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const CONTINUATION: u8 = 9;

// Frame flags of HTTP/2.
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("fits the length field").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The preface and settings of a client with a receive window of zero.
fn preface() -> Vec<u8> {
    // SETTINGS_INITIAL_WINDOW_SIZE (4) is 0.
    let no_window = [0, 4, 0, 0, 0, 0];
    [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &no_window)].concat()
}

/// The HPACK header block of a gRPC call, without Huffman coding.
fn header_block(path: &str) -> Vec<u8> {
    let text = |text: &str| {
        [&[u8::try_from(text.len()).expect("fits the length field")], text.as_bytes()].concat()
    };
    let header = |name: &str, value: &str| [&[0_u8][..], &text(name), &text(value)].concat();
    // Indexes into HPACK's static table: 0x83 is `:method: POST`, 0x86 is `:scheme: http`, 0x04 is
    // the name `:path`, and 0x01 is the name `:authority`.
    let mut block = vec![0x83, 0x86];
    block.extend([&[0x04][..], &text(path), &[0x01], &text("node")].concat());
    block.extend([header("content-type", "application/grpc"), header("te", "trailers")].concat());
    block
}

fn grpc_message(request: &impl prost::Message) -> Vec<u8> {
    let bytes = request.encode_to_vec();
    let length = u32::try_from(bytes.len()).expect("fits").to_be_bytes();
    [&[0][..], &length, &bytes].concat()
}

/// The first `count` stream ids of a client, which are the odd numbers.
fn stream_ids(count: u32) -> impl Iterator<Item = u32> {
    (0..count).map(|number| number * 2 + 1)
}

async fn connect_and_write(address: &str, initial_bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.expect("connect");
    stream.write_all(initial_bytes).await.expect("write the request");
    stream
}

/// Checks that the node serves and that its memory is within the limit.
async fn assert_serving(node: &SingleNode, initial_memory: u64) {
    let client = node.client().await;
    // The queue exists after the first check.
    let _ = client.create_queue("fine", QueueAttributes::default()).await;
    let message = NewMessage { body: Bytes::from_static(b"x"), ..NewMessage::default() };
    client.send("fine", vec![message]).await.expect("send");
    let received = client.receive("fine", Receive::default()).await.expect("receive");
    client.ack("fine", &[&received[0].receipt]).await.expect("ack");
    let resident = node.resident_bytes();
    eprintln!("resident: {} MiB, before: {} MiB", resident >> 20, initial_memory >> 20);
    assert!(
        resident < initial_memory + MAX_MEMORY_GROWTH_BYTES,
        "memory grew from {initial_memory} to {resident} bytes"
    );
}

/// Fills the queue `deep` beyond the server's budget for buffered responses.
async fn fill_queue(node: &SingleNode) {
    let client = node.client().await;
    client.create_queue("deep", QueueAttributes::default()).await.expect("create");
    let body = Bytes::from(vec![7; BODY_BYTES]);
    for _ in 0..BODIES / 64 {
        let message = NewMessage { body: body.clone(), ..NewMessage::default() };
        client.send("deep", vec![message; 64]).await.expect("send");
    }
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn burst_of_resets_is_tolerated_and_endless_frames_close_the_connection() {
    let node = SingleNode::keyless(&[]).wait_until_ready();
    let initial_memory = node.resident_bytes();
    assert_serving(&node, initial_memory).await;
    // A client resets all its calls at once if they share a deadline and the node was slow.
    let reset_streams = |count: u32| -> Vec<u8> {
        let block = header_block("/tercet.queue.v1.Queue/Receive");
        let open_and_reset = |stream| {
            [
                frame(HEADERS, END_HEADERS, stream, &block),
                frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]),
            ]
            .concat()
        };
        stream_ids(count).flat_map(open_and_reset).collect()
    };
    let ping = frame(PING, 0, 0, b"12345678");
    let mut stream =
        connect_and_write(&node.grpc, &[preface(), reset_streams(300), ping].concat()).await;
    let mut response = Vec::new();
    let pong = timeout(TIMEOUT, async {
        let mut buffer = [0; 4096];
        while !response.windows(8).any(|part| part == b"12345678") {
            let count = stream.read(&mut buffer).await.expect("the connection stays open");
            assert!(count > 0, "the node closed the connection");
            response.extend_from_slice(&buffer[..count]);
        }
    });
    pong.await.expect("the ping is answered");
    drop(stream);

    let mut floods = JoinSet::new();
    // A flood is a prefix that is sent once, and a chunk of 64 KiB that is sent again and again.
    let endless =
        |prefix: Vec<u8>, repeated: Vec<u8>| (prefix, repeated.repeat(1 + 65_536 / repeated.len()));
    let partial = frame(HEADERS, 0, 1, &header_block("/tercet.queue.v1.Queue/Send"));
    let oversized = frame(
        HEADERS,
        END_HEADERS | END_STREAM,
        1,
        &[&[0, 1, b'x', 127, 0xff, 0xff, 1][..], &[b'y'; 9_000]].concat(),
    );
    let table = [
        ("endless headers", endless(partial, frame(CONTINUATION, 0, 1, &[0; 64]))),
        (
            "endless empty frames",
            endless(frame(HEADERS, 0, 1, &[0x83]), frame(CONTINUATION, 0, 1, &[])),
        ),
        ("invalid HPACK", endless(oversized, frame(DATA, 0, 1, &[0; 64]))),
        ("data without a stream", endless(Vec::new(), frame(DATA, 0, 1, &[0; 64]))),
        (
            "endless settings, no response read",
            endless(Vec::new(), frame(SETTINGS, 0, 0, &[0, 1, 0, 0, 0, 0])),
        ),
        ("endless pings, no response read", endless(Vec::new(), frame(PING, 0, 0, b"12345678"))),
    ];
    for (what, (prefix, repeated)) in table {
        let mut stream = connect_and_write(&node.grpc, &[preface(), prefix].concat()).await;
        floods.spawn(async move {
            let closed =
                timeout(TIMEOUT, async { while stream.write_all(&repeated).await.is_ok() {} })
                    .await;
            assert!(closed.is_ok(), "{what}: the connection was not closed");
        });
    }
    for _ in 0..8 {
        let address = node.grpc.clone();
        let flood: Vec<u8> = reset_streams(20_000);
        floods.spawn(async move {
            let mut stream = connect_and_write(&address, &preface()).await;
            // The node may close the connection first.
            let _ = timeout(TIMEOUT, stream.write_all(&flood)).await;
        });
    }
    while let Some(result) = floods.join_next().await {
        result.expect("join the task");
    }
    assert_serving(&node, initial_memory).await;
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_use_bounded_memory_and_their_messages_return() {
    let node = SingleNode::keyless(&[]).wait_until_ready();
    let initial_memory = node.resident_bytes();
    assert_serving(&node, initial_memory).await;
    fill_queue(&node).await;
    // Ten connections request gigabytes, stay open, and read nothing.
    let peek = PeekRequest {
        queue: "deep".to_owned(),
        state: MessageState::Visible.into(),
        limit: 128,
        ..PeekRequest::default()
    };
    let consume =
        ConsumeRequest { queue: "deep".to_owned(), credits: 10_000, lease_ms: Some(5_000) };
    let requests = [
        ("/tercet.queue.v1.Queue/Peek", grpc_message(&peek), END_STREAM),
        ("/tercet.queue.v1.Queue/Consume", grpc_message(&consume), 0),
    ];
    let mut stalled = Vec::new();
    for (path, body, flags) in requests.iter().cycle().take(10) {
        let block = header_block(path);
        let request = |stream| {
            [frame(HEADERS, END_HEADERS, stream, &block), frame(DATA, *flags, stream, body)]
                .concat()
        };
        let frames: Vec<u8> =
            stream_ids(MAX_STREAMS_PER_CONNECTION / 8).flat_map(request).collect();
        stalled.push(connect_and_write(&node.grpc, &[preface(), frames].concat()).await);
    }
    let mut peak = 0;
    for _ in 0..40 {
        peak = peak.max(node.resident_bytes());
        sleep(Duration::from_millis(200)).await;
    }
    eprintln!("peak: {} MiB, before: {} MiB", peak >> 20, initial_memory >> 20);
    assert!(
        peak < initial_memory + MAX_MEMORY_GROWTH_BYTES,
        "memory grew from {initial_memory} to {peak} bytes"
    );
    // Other clients are still served, because small responses bypass the budget.
    assert_serving(&node, initial_memory).await;
    drop(stalled);
    // The messages leased to the closed connections go to a consumer that reads.
    let endpoint = Endpoint::from_shared(format!("http://{}", node.grpc)).expect("address");
    let channel = endpoint.connect().await.expect("connect");
    let mut client = QueueClient::new(channel).max_decoding_message_size(32 * 1024 * 1024);
    let request = ConsumeRequest { lease_ms: Some(60_000), ..consume };
    let requests = tokio_stream::once(request);
    let requests = tokio_stream::StreamExt::chain(requests, tokio_stream::pending());
    let mut replies = client.consume(requests).await.expect("open the stream").into_inner();
    let all_received = timeout(TIMEOUT, async {
        let mut seen = std::collections::BTreeSet::new();
        while seen.len() < BODIES {
            let reply =
                replies.message().await.expect("read the stream").expect("the stream is open");
            seen.extend(reply.messages.into_iter().map(|delivery| delivery.id));
        }
    });
    all_received.await.expect("all messages arrive");
    assert_serving(&node, initial_memory).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undelivered_messages_of_a_closed_connection_return_at_once_and_count_as_no_delivery() {
    const BATCH: usize = 128;
    // The first batch may already be in the connection's buffer. The other two wait for it.
    const BATCHES: usize = 3;
    const LEASE: Duration = Duration::from_secs(3_600);
    let node = SingleNode::keyless(&[]).wait_until_ready();
    let client = node.client().await;
    client.create_queue("dead", QueueAttributes::default()).await.expect("create the queue");
    // A single counted delivery makes a message a dead letter.
    let policy = DeadLetterPolicy {
        queue: "dead".into(),
        count: DeadLetterCount::Received.into(),
        max_times: 1,
    };
    let attributes = QueueAttributes { dead_letter: Some(policy), ..QueueAttributes::default() };
    client.create_queue("abandoned", attributes).await.expect("create the queue");
    let message = NewMessage { body: Bytes::from(vec![7; 1_024]), ..NewMessage::default() };
    for _ in 0..BATCHES {
        client.send("abandoned", vec![message.clone(); BATCH]).await.expect("send");
    }
    let lease_ms = u64::try_from(LEASE.as_millis()).ok();
    let consume =
        grpc_message(&ConsumeRequest { queue: "abandoned".to_owned(), credits: 10_000, lease_ms });
    let block = header_block("/tercet.queue.v1.Queue/Consume");
    let request =
        [preface(), frame(HEADERS, END_HEADERS, 1, &block), frame(DATA, 0, 1, &consume)].concat();
    let stalled = connect_and_write(&node.grpc, &request).await;
    let all_leased = timeout(TIMEOUT, async {
        while client
            .get_queue("abandoned")
            .await
            .expect("get the queue")
            .counters
            .expect("counters")
            .visible
            > 0
        {
            sleep(Duration::from_millis(20)).await;
        }
    });
    all_leased.await.expect("all messages are leased to the stalled consumer");
    drop(stalled);
    let returned = timeout(TIMEOUT, async {
        let mut count = 0;
        while count < (BATCHES - 1) * BATCH {
            let options =
                Receive { wait: Duration::from_secs(5), lease: Some(LEASE), ..Receive::default() };
            count += client.receive("abandoned", options).await.expect("receive").len();
        }
    });
    returned.await.expect("the messages return before their lease ends and are not dead-lettered");
}

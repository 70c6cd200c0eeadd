//! Calls over a slow network succeed, although the default timeouts are made for a fast one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tercet_client::{Client, ClientConfig, Dialer, Message, Receive};
use tercet_tls::Stream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::fake::{Node, client, message};

/// 4 Mbit/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(2);
/// What the kernel or a tunnel accepts before any of it has arrived.
const BUFFER_BYTES: usize = 4_000_000;
const LARGE_BODY_BYTES: usize = 1_000_000;

/// The default settings, and the count of the connections that are opened with them.
fn slow_config(node: &Node, handshake: Duration) -> (ClientConfig, Arc<AtomicUsize>) {
    let connections = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&connections);
    let dialer = Dialer::new(move |address| {
        counter.fetch_add(1, Ordering::Relaxed);
        Box::pin(connect_slowly(address, handshake))
    });
    (ClientConfig { dialer: Some(dialer), ..ClientConfig::new([node.address_text()]) }, connections)
}

async fn connect_slowly(address: String, handshake: Duration) -> io::Result<Box<dyn Stream>> {
    sleep(handshake).await;
    let (from_node, to_node) = TcpStream::connect(address).await?.into_split();

    let (stream, relay) = tokio::io::duplex(BUFFER_BYTES);
    let (from_client, to_client) = tokio::io::split(relay);
    tokio::spawn(copy_slowly(from_client, to_node));
    tokio::spawn(copy_slowly(from_node, to_client));
    Ok(Box::new(stream))
}

async fn copy_slowly(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut chunk = vec![0; 32 * 1024];
    loop {
        let length = from.read(&mut chunk).await?;
        if length == 0 {
            return to.shutdown().await;
        }

        sleep(TIME_PER_BYTE * u32::try_from(length).expect("a small chunk")).await;
        to.write_all(&chunk[..length]).await?;
    }
}

#[tokio::test]
async fn large_messages_are_sent_although_pings_wait_behind_them() {
    let node = Node::start();
    let (config, connections) = slow_config(&node, Duration::ZERO);
    let client = Client::new(config).expect("create the client");
    client.send("q", vec![message(LARGE_BODY_BYTES)]).await.expect("the first send");

    let opened = connections.load(Ordering::Relaxed);
    for bytes in [1, LARGE_BODY_BYTES / 2] {
        client.send("q", vec![message(bytes)]).await.expect("a later send");
    }
    assert_eq!(
        connections.load(Ordering::Relaxed),
        opened,
        "later calls begin with the longer timeouts"
    );
}

#[tokio::test]
async fn a_reply_may_take_longer_than_the_attempt_timeout() {
    let node = Node::start();
    let body = message(LARGE_BODY_BYTES).body;
    node.state.messages.lock().push_back(Message { body, ..Message::default() });

    let (config, _) = slow_config(&node, Duration::ZERO);
    let config = ClientConfig { attempt_timeout: Duration::from_secs(1), ..config };
    let client = Client::new(config).expect("create the client");

    let receive = Receive { wait: Duration::ZERO, ..Receive::default() };
    let messages = client.receive("q", receive).await.expect("receive");
    assert_eq!(messages[0].body.len(), LARGE_BODY_BYTES);
}

#[tokio::test]
async fn a_request_may_take_longer_than_the_attempt_timeout() {
    let node = Node::start();
    let (config, _) = slow_config(&node, Duration::ZERO);
    let config = ClientConfig { attempt_timeout: Duration::from_millis(300), ..config };
    let client = Client::new(config).expect("create the client");

    client.send("q", vec![message(LARGE_BODY_BYTES / 5)]).await.expect("send");
}

#[tokio::test]
async fn a_handshake_may_take_longer_than_the_connect_timeout() {
    let node = Node::start();
    let (config, _) = slow_config(&node, Duration::from_millis(900));
    let client = Client::new(config).expect("create the client");
    client.send("q", vec![message(1)]).await.expect("send");
}

#[tokio::test]
async fn a_connection_lives_while_the_answer_to_a_ping_waits_behind_a_reply() {
    let node = Node::start();
    let body = message(LARGE_BODY_BYTES).body;
    node.state.messages.lock().push_back(Message { body, ..Message::default() });

    // So short that a ping is sent between two frames of the reply.
    let (config, connections) = slow_config(&node, Duration::ZERO);
    let config = ClientConfig {
        keepalive_interval: Duration::from_millis(10),
        keepalive_timeout: Duration::from_secs(1),
        ..config
    };
    let client = Client::new(config).expect("create the client");

    let receive = Receive { wait: Duration::from_secs(20), ..Receive::default() };
    assert_eq!(client.receive("q", receive).await.expect("receive").len(), 1);
    assert_eq!(connections.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_node_that_stops_reading_during_a_large_send_is_given_up_before_the_attempt_timeout() {
    let node = Node::start();
    let connections = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&connections);

    let mut config = ClientConfig::new([node.address_text()]);
    config.attempt_timeout = config.call_timeout;
    config.dialer = Some(Dialer::new(move |address| {
        let is_first = counter.fetch_add(1, Ordering::Relaxed) == 0;
        Box::pin(connect_until_hang(address, if is_first { 10_000 } else { u64::MAX }))
    }));

    let client = Client::new(config).expect("create the client");
    client.send("q", vec![message(LARGE_BODY_BYTES)]).await.expect("send on a new connection");
    assert!(connections.load(Ordering::Relaxed) > 1);
}

#[tokio::test]
async fn a_slow_reader_of_a_stream_does_not_make_its_node_look_silent() {
    let node = Node::start();
    for _ in 0..20 {
        let body = message(40_000).body;
        node.state.messages.lock().push_back(Message { body, ..Message::default() });
    }

    let client = client(&[&node]);
    let mut stream = client.consume("q", 20, None).await.expect("open the stream");
    for _ in 0..20 {
        sleep(Duration::from_millis(100)).await;
        stream.next().await.expect("a message");
    }

    let end = timeout(Duration::from_millis(100), stream.next()).await;
    end.expect_err("the stream is still open");
}

/// A connection that stays open, but carries only so many `bytes` to the node.
async fn connect_until_hang(address: String, bytes: u64) -> io::Result<Box<dyn Stream>> {
    let (from_node, mut to_node) = TcpStream::connect(address).await?.into_split();
    let (to_relay, from_client) = tokio::io::duplex(1024);
    tokio::spawn(async move {
        let mut from_client = from_client.take(bytes);
        tokio::io::copy(&mut from_client, &mut to_node).await?;
        std::future::pending::<io::Result<()>>().await
    });
    Ok(Box::new(tokio::io::join(from_node, to_relay)))
}

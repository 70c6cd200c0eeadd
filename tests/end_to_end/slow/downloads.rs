//! Neither the client's attempt timeout nor the server's ping ends a download over a slow network.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tercet_client::{Client, ClientConfig, Dialer, NewMessage, QueueAttributes, Receive};
use tercet_net::Stream;
use tercet_tests::single_node::SingleNode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, copy, duplex, join};
use tokio::net::TcpStream;
use tokio::time::sleep;

const BODY_BYTES: usize = 1_000_000;
/// 1.3 Mbit/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(6);
/// What a proxy or a tunnel takes from the server, before any of it has reached the client.
const BUFFER_BYTES: usize = 4_000_000;

static CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
static DOWNLOADED_BYTES: AtomicUsize = AtomicUsize::new(0);

async fn connect_slowly(address: String) -> io::Result<Box<dyn Stream>> {
    CONNECTIONS.fetch_add(1, Ordering::Relaxed);
    let (mut from_node, to_node) = TcpStream::connect(address).await?.into_split();

    let (mut to_buffer, from_buffer) = duplex(BUFFER_BYTES);
    tokio::spawn(async move { copy(&mut from_node, &mut to_buffer).await });

    let (to_client, from_link) = duplex(BUFFER_BYTES);
    tokio::spawn(copy_slowly(from_buffer, to_client));
    Ok(Box::new(join(from_link, to_node)))
}

async fn copy_slowly(mut from: DuplexStream, mut to: DuplexStream) -> io::Result<()> {
    let mut chunk = vec![0; 32 * 1024];
    loop {
        let length = from.read(&mut chunk).await?;
        if length == 0 {
            return Ok(());
        }

        sleep(TIME_PER_BYTE * u32::try_from(length).expect("a small chunk")).await;
        DOWNLOADED_BYTES.fetch_add(length, Ordering::Relaxed);
        to.write_all(&chunk[..length]).await?;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_that_takes_18_seconds_is_downloaded_once() {
    let node = SingleNode::keyless(&[]).wait_until_ready();
    let producer = node.client().await;
    let attributes = QueueAttributes { max_message_bytes: Some(1 << 20), ..Default::default() };
    producer.create_queue("large", attributes).await.expect("create the queue");
    let message = NewMessage { body: vec![7; BODY_BYTES].into(), ..NewMessage::default() };
    producer.send("large", vec![message; 3]).await.expect("send");

    let mut config = ClientConfig::new([&node.grpc]);
    config.dialer = Some(Dialer::new(|address| Box::pin(connect_slowly(address))));
    // A busy machine must not make the node look silent.
    config.keepalive_timeout = Duration::from_secs(10);
    let consumer = Client::new(config).expect("create the client");

    let messages = consumer.receive("large", Receive::default()).await.expect("receive");
    let receipts: Vec<_> = messages.iter().map(|message| &message.receipt).collect();
    consumer.ack("large", &receipts).await.expect("ack");

    assert_eq!(messages.len(), 3);
    assert_eq!(DOWNLOADED_BYTES.load(Ordering::Relaxed) / BODY_BYTES, 3);
    assert_eq!(CONNECTIONS.load(Ordering::Relaxed), 1);
}

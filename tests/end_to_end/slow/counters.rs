//! The request and message counters of queues and topics. They correspond to those in the
//! monitoring of CMQ, Tencent's cloud message queue.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use tercet_client::{Client, FilterKind, NewMessage, NewPublication, QueueAttributes, Receive};
use tercet_client::{Endpoint, Subscription, TopicAttributes};
use tercet_tests::local::LocalCluster;
use tercet_wait::Wait;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The sum over all nodes of the metric `name` with `label`.
fn sum_metric(cluster: &LocalCluster, name: &str, label: &str) -> u64 {
    let file = cluster.cluster_file();
    let nodes = file["queue"].as_array().expect("list of nodes");
    let addresses = nodes.iter().filter_map(|node| node["http"].as_str());
    let of_node = |address: &str| {
        let mut stream = TcpStream::connect(address).expect("connect");
        stream
            .write_all(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
            .expect("write the request");
        let mut page = String::new();
        stream.read_to_string(&mut page).expect("read the response");
        let lines = page
            .lines()
            .filter(|line| line.starts_with(&format!("{name}{{")) && line.contains(label));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>()
    };
    addresses.map(of_node).sum()
}

/// Creates a queue and a topic, and makes each kind of call that is counted.
async fn make_counted_calls(client: &Client, queue: &str, topic: &str) {
    client.create_queue(queue, QueueAttributes::default()).await.expect("create the queue");
    let message = || NewMessage { body: Bytes::from_static(b"12345"), ..NewMessage::default() };
    client.send(queue, vec![message()]).await.expect("send");
    client.send(queue, vec![message(), message()]).await.expect("send");
    let single_receive = Receive { max_messages: 1, ..Receive::default() };
    let messages = client.receive(queue, single_receive.clone()).await.expect("receive");
    client.ack(queue, &[&messages[0].receipt]).await.expect("ack");
    client.receive(queue, Receive::default()).await.expect("receive");
    client.receive(queue, single_receive).await.expect("receive");
    client.receive(queue, Receive::default()).await.expect("receive");

    client
        .create_topic(topic, FilterKind::Tags, TopicAttributes::default())
        .await
        .expect("create the topic");
    let subscription = Subscription {
        endpoint: Some(Endpoint::Queue(queue.to_owned())),
        ..Subscription::default()
    };
    client.subscribe(topic, "s", subscription).await.expect("subscribe");
    let publication =
        NewPublication { body: Bytes::from_static(b"1234567"), ..NewPublication::default() };
    client.publish(topic, vec![publication]).await.expect("publish");
}

/// The counters after [`make_counted_calls`].
const EXPECTED_COUNTS: [(&str, u64); 9] = [
    ("tercet_queue_send_requests_total", 1),
    ("tercet_queue_send_batch_requests_total", 1),
    ("tercet_queue_receive_requests_total", 2),
    ("tercet_queue_receive_batch_requests_total", 2),
    ("tercet_queue_receives_empty_total", 1),
    ("tercet_queue_batch_receives_empty_total", 1),
    ("tercet_queue_delete_requests_total", 1),
    ("tercet_topic_publish_requests_total", 1),
    ("tercet_topic_publish_bytes_total", 7),
];

#[tokio::test(flavor = "multi_thread")]
async fn requests_and_messages_are_counted() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    let wait = Wait::up_to(TIMEOUT);
    let mut round = 1;
    let queue = loop {
        let (queue, topic) = (format!("counted-{round}"), format!("topic-{round}"));
        make_counted_calls(&client, &queue, &topic).await;
        let (queue, topic) = (format!("queue=\"{queue}\""), format!("topic=\"{topic}\""));
        let label = |name: &str| if name.starts_with("tercet_topic") { &topic } else { &queue };
        let counts =
            EXPECTED_COUNTS.map(|(name, _)| (name, sum_metric(&cluster, name, label(name))));
        if counts == EXPECTED_COUNTS {
            break queue;
        }
        // A call that the client retried, after a leader change or on a busy machine, counts twice.
        // Try again with a new queue.
        let is_explained_by_retries = counts
            .iter()
            .zip(EXPECTED_COUNTS)
            .all(|((_, count), (_, expected))| *count >= expected);
        assert!(is_explained_by_retries, "{counts:?}");
        wait.check(format_args!("{counts:?}"));
        round += 1;
    };
    // Each replica reports the state machine's counters. A follower may lag.
    let wait = Wait::up_to(TIMEOUT);
    // Each of the three replicas reports the 15 bytes that were sent. A follower may lag.
    while sum_metric(&cluster, "tercet_queue_sent_bytes_total", &queue) != 3 * 15 {
        wait.check("the replicas report different counters");
        tokio::task::yield_now().await;
    }
}

//! A queue with partitions in three shards: leader failover, scaling under load, and clients
//! that are not aware of partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tercet_client::{Client, QueueAttributes, Receive};
use tercet_proto::queue::v1::queue_client::QueueClient;
use tercet_proto::queue::v1::{
    AckRequest, LocateRequest, MessageState, ReceiveRequest, SendRequest,
};
use tercet_tests::local::LocalCluster;
use tonic::transport::Endpoint;

use crate::fixtures::{numbered_message, wait_for_increase};

const QUEUE: &str = "orders";
const PARTITIONS: u32 = 3;
const WORKERS: u64 = 3;

fn start_cluster() -> LocalCluster {
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--queue-shards", "3"]);
    cluster
}

/// Sends numbers until `stop` is set. Returns the acknowledged ones.
async fn produce(client: Client, first_number: u64, stop: Arc<AtomicBool>) -> BTreeSet<u64> {
    let mut sent = BTreeSet::new();
    let mut number = first_number;
    while !stop.load(Ordering::Relaxed) {
        client.send(QUEUE, vec![numbered_message(number)]).await.expect("send");
        sent.insert(number);
        number += WORKERS;
    }
    sent
}

/// How often each number was delivered.
type DeliveryCounts = BTreeMap<u64, u32>;

/// Consumes until `stop` is set and the queue is empty.
async fn consume(client: Client, stop: Arc<AtomicBool>, count: Arc<AtomicU64>) -> DeliveryCounts {
    let mut deliveries = DeliveryCounts::new();
    loop {
        let is_stopping = stop.load(Ordering::Relaxed);
        let options =
            Receive { max_messages: 8, wait: Duration::from_secs(1), ..Receive::default() };
        let messages = client.receive(QUEUE, options).await.expect("receive");
        if messages.is_empty() {
            if is_stopping {
                return deliveries;
            }
            continue;
        }
        let receipts: Vec<u64> = messages.iter().map(|message| message.receipt).collect();
        let results = client.ack(QUEUE, &receipts).await.expect("ack");
        assert!(
            results.iter().all(|result| result.refusal == 0),
            "an ack within the lease failed: {results:?}"
        );
        count.fetch_add(messages.len() as u64, Ordering::Relaxed);
        for message in messages {
            let text = std::str::from_utf8(&message.body).expect("valid body");
            *deliveries.entry(text.parse().expect("number")).or_default() += 1;
        }
    }
}

/// Runs producers and consumers while `disturb` acts on the cluster, and checks that each message
/// is delivered once. `disturb` gets the counter of consumed messages, so it can wait for progress.
async fn run_load(cluster: &LocalCluster, disturb: impl AsyncFnOnce(&AtomicU64)) {
    let (stop_producers, stop_consumers, count) =
        (Arc::default(), Arc::default(), Arc::new(AtomicU64::new(0)));
    let (mut producers, mut consumers) = (Vec::new(), Vec::new());
    for first_number in 0..WORKERS {
        producers.push(tokio::spawn(produce(
            cluster.client().await,
            first_number,
            Arc::clone(&stop_producers),
        )));
        consumers.push(tokio::spawn(consume(
            cluster.client().await,
            Arc::clone(&stop_consumers),
            Arc::clone(&count),
        )));
    }
    wait_for_increase(&count, 300).await;
    disturb(&count).await;
    wait_for_increase(&count, 300).await;
    stop_producers.store(true, Ordering::Relaxed);
    let mut sent = BTreeSet::new();
    for producer in producers {
        sent.append(&mut producer.await.expect("join the producer"));
    }
    stop_consumers.store(true, Ordering::Relaxed);
    let mut deliveries = DeliveryCounts::new();
    for consumer in consumers {
        for (number, count) in consumer.await.expect("join the consumer") {
            *deliveries.entry(number).or_default() += count;
        }
    }
    let duplicates: Vec<_> = deliveries.iter().filter(|(_, count)| **count > 1).collect();
    assert!(duplicates.is_empty(), "delivered more than once: {duplicates:?}");
    assert_eq!(
        deliveries.into_keys().collect::<BTreeSet<_>>(),
        sent,
        "delivered and sent messages differ"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_queue_loses_nothing_in_a_leader_failover() {
    let cluster = start_cluster();
    let client = cluster.client().await;
    client
        .create_partitioned_queue(QUEUE, PARTITIONS, QueueAttributes::default())
        .await
        .expect("create the queue");
    let created = client.get_queue(QUEUE).await.expect("get the queue");
    assert_eq!(
        created.partitions.iter().map(|partition| partition.shard).collect::<BTreeSet<_>>(),
        BTreeSet::from([1, 2, 3])
    );
    run_load(&cluster, async |consumed| {
        let victim = cluster.kill_leader();
        wait_for_increase(consumed, 300).await;
        cluster.run_ok(&["dev", "start", &victim]);
    })
    .await;
    let queue = client.get_queue(QUEUE).await.expect("get the queue");
    let counters = queue.counters.expect("counters");
    assert_eq!((counters.visible, counters.leased, counters.sent), (0, 0, counters.acked));
    let sent: Vec<u64> = queue
        .partitions
        .iter()
        .filter_map(|partition| partition.counters)
        .map(|counters| counters.sent)
        .collect();
    assert!(sent.iter().all(|count| *count > counters.sent / 10), "uneven partitions: {sent:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn running_clients_find_the_partitions_of_a_scaled_queue() {
    let cluster = start_cluster();
    let client = cluster.client().await;
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("create the queue");
    run_load(&cluster, async |_| {
        cluster.run_ok(&["queue", "scale", QUEUE, "--partitions", "3"]);
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let partitions = client.get_queue(QUEUE).await.expect("get the queue").partitions;
            if partitions.len() == 3
                && partitions
                    .iter()
                    .all(|partition| partition.counters.is_some_and(|counters| counters.acked > 50))
            {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "the running clients do not use all partitions: {partitions:?}"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    client.delete_queue(QUEUE).await.expect("delete");
    assert_eq!(
        client.list_queues("", "", 10).await.expect("list the queues").total,
        0,
        "partitions remain after the delete"
    );
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("reuse the name");
    assert!(
        client.get_queue(QUEUE).await.expect("get the queue").partitions.is_empty(),
        "the new queue inherited partitions"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_serves_a_partitioned_queue_to_plain_grpc_clients() {
    let cluster = start_cluster();
    let client = cluster.client().await;
    let attributes = QueueAttributes { rewind_s: Some(600), ..QueueAttributes::default() };
    client.create_partitioned_queue(QUEUE, PARTITIONS, attributes).await.expect("create the queue");
    let queue = || QUEUE.to_owned();
    for address in cluster.queue_addresses() {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("address");
        let mut node = QueueClient::new(endpoint.connect().await.expect("connect"));
        let locate = || LocateRequest { queue: queue(), topic: String::new() };
        // The nodes see the new partitions at slightly different times.
        let deadline = Instant::now() + Duration::from_secs(30);
        while node.locate(locate()).await.expect("locate").into_inner().partitions != PARTITIONS {
            assert!(Instant::now() < deadline, "{address} does not report the partitions");
        }
        for number in 0..6 {
            let messages = vec![numbered_message(number)];
            node.send(SendRequest { queue: queue(), messages, ..Default::default() })
                .await
                .expect("send");
        }
        let partitions = client.get_queue(QUEUE).await.expect("get the queue").partitions;
        assert!(
            partitions
                .iter()
                .all(|partition| partition.counters.is_some_and(|counters| counters.visible == 2)),
            "{partitions:?}"
        );
        let first_page = client.peek(QUEUE, MessageState::Visible, &[], 4).await.expect("peek");
        let second_page =
            client.peek(QUEUE, MessageState::Visible, &first_page.next, 4).await.expect("peek");
        assert_eq!(
            (first_page.messages.len(), second_page.messages.len(), second_page.next.is_empty()),
            (4, 2, true)
        );
        let mut receipts = Vec::new();
        while receipts.len() < 6 {
            let call = ReceiveRequest {
                queue: queue(),
                max_messages: 4,
                wait_ms: Some(5_000),
                ..Default::default()
            };
            let received = node.receive(call).await.expect("call").into_inner().messages;
            assert!(!received.is_empty(), "a long poll must cover all partitions");
            receipts.extend(received.iter().map(|message| message.receipt));
        }
        let ack = AckRequest { queue: queue(), receipts, request: None };
        let results = node
            .ack(ack)
            .await
            .expect("ack receipts of all partitions in one call")
            .into_inner()
            .results;
        assert!(
            results.len() == 6 && results.iter().all(|result| result.refusal == 0),
            "{results:?}"
        );
        assert_eq!(client.rewind(QUEUE, 0).await, Ok(6), "all partitions must be rewound");
        assert_eq!(client.purge_queue(QUEUE).await, Ok(6));
    }
    for number in 0..6 {
        client.send(QUEUE, vec![numbered_message(number)]).await.expect("send");
    }
    let mut stream = client.consume(QUEUE, 6, None).await.expect("open the stream");
    let mut streamed = 0;
    while streamed < 6 {
        streamed +=
            stream.next().await.expect("read the stream").expect("the stream is open").len();
    }
}

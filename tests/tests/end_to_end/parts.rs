//! One queue in parts over three groups: used by several clients while a part's leader is killed, spread while it is used, and
//! served whole to callers who know nothing of parts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::queue::v1::queue_client::QueueClient;
use proto::queue::v1::{AckRequest, LocateRequest, MessageState, ReceiveRequest, SendRequest};
use queue_client::{Client, ClientConfig, NewMessage, QueueAttributes, Receive};
use tests::local::LocalCluster;
use tonic::transport::Endpoint;

const QUEUE: &str = "orders";
const PARTS: u32 = 3;
const WORKERS: u64 = 3;

fn cluster() -> LocalCluster {
    let cluster = LocalCluster::blank();
    cluster.must(&["dev", "up", "--queue-groups", "3"]);
    cluster
}

async fn client(cluster: &LocalCluster) -> Client {
    Client::connect(ClientConfig::new(cluster.queue_addresses())).await.expect("the cluster serves")
}

fn message(number: u64) -> NewMessage {
    NewMessage { body: Bytes::from(number.to_string()), ..NewMessage::default() }
}

/// Sends numbers until told to stop. Returns those that were acknowledged.
async fn produce(client: Client, first: u64, stop: Arc<AtomicBool>) -> BTreeSet<u64> {
    let mut sent = BTreeSet::new();
    let mut number = first;
    while !stop.load(Ordering::Relaxed) {
        client
            .send(QUEUE, vec![message(number)])
            .await
            .expect("within half a minute some leader answers");
        sent.insert(number);
        number += WORKERS;
    }
    sent
}

/// What consumers have seen, each number with how often.
type Seen = BTreeMap<u64, u32>;

/// Takes what comes, until nothing comes any more once told to stop.
async fn consume(client: Client, stop: Arc<AtomicBool>, count: Arc<AtomicU64>) -> Seen {
    let mut seen = Seen::new();
    loop {
        let is_last = stop.load(Ordering::Relaxed);
        let poll = Receive { messages_max: 8, wait: Duration::from_secs(1), ..Receive::default() };
        let messages = client.receive(QUEUE, poll).await.expect("a receive is answered");
        if messages.is_empty() {
            if is_last {
                return seen;
            }
            continue;
        }
        let receipts: Vec<u64> = messages.iter().map(|message| message.receipt).collect();
        let results = client.ack(QUEUE, &receipts).await.expect("an ack is answered");
        assert!(
            results.iter().all(|result| result.refusal == 0),
            "a lease of half a minute holds: {results:?}"
        );
        count.fetch_add(messages.len() as u64, Ordering::Relaxed);
        for message in messages {
            let text = std::str::from_utf8(&message.body).expect("a body is what was sent");
            *seen.entry(text.parse().expect("a number")).or_default() += 1;
        }
    }
}

/// Several clients send and receive; `meanwhile` something happens to the cluster. Every number must come once.
async fn evening(cluster: &LocalCluster, meanwhile: impl AsyncFnOnce()) {
    let (stop, drained, count) = (Arc::default(), Arc::default(), Arc::new(AtomicU64::new(0)));
    let (mut producers, mut consumers) = (Vec::new(), Vec::new());
    for first in 0..WORKERS {
        producers.push(tokio::spawn(produce(client(cluster).await, first, Arc::clone(&stop))));
        consumers.push(tokio::spawn(consume(
            client(cluster).await,
            Arc::clone(&drained),
            Arc::clone(&count),
        )));
    }
    meanwhile().await;
    // All of them get through afterwards.
    let (then, until) = (count.load(Ordering::Relaxed), Instant::now() + Duration::from_secs(30));
    while count.load(Ordering::Relaxed) < then + 300 {
        assert!(Instant::now() < until, "the queue goes on");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    stop.store(true, Ordering::Relaxed);
    let mut sent = BTreeSet::new();
    for producer in producers {
        sent.append(&mut producer.await.expect("a producer ends"));
    }
    drained.store(true, Ordering::Relaxed);
    let mut seen = Seen::new();
    for consumer in consumers {
        for (number, times) in consumer.await.expect("a consumer ends") {
            *seen.entry(number).or_default() += times;
        }
    }
    let twice: Vec<_> = seen.iter().filter(|(_, times)| **times > 1).collect();
    assert!(twice.is_empty(), "under two leases: {twice:?}");
    assert_eq!(seen.into_keys().collect::<BTreeSet<_>>(), sent, "every number came");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_in_three_parts_loses_nothing_though_the_leader_of_one_is_killed() {
    let cluster = cluster();
    let client = client(&cluster).await;
    client
        .create_spread_queue(QUEUE, PARTS, QueueAttributes::default())
        .await
        .expect("the queue is made");
    let made = client.get_queue(QUEUE).await.expect("it is there");
    assert_eq!(
        made.parts.iter().map(|part| part.group).collect::<BTreeSet<_>>(),
        BTreeSet::from([1, 2, 3])
    );
    evening(&cluster, async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let victim = cluster.kill_leader();
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.must(&["dev", "start", &victim]);
    })
    .await;
    let whole = client.get_queue(QUEUE).await.expect("it is there");
    let counters = whole.counters.expect("it has counters");
    assert_eq!((counters.visible, counters.leased, counters.sent), (0, 0, counters.acked));
    let sent: Vec<u64> =
        whole.parts.iter().filter_map(|part| part.counters).map(|part| part.sent).collect();
    assert!(sent.iter().all(|part| *part > counters.sent / 10), "each part has its turn: {sent:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_is_spread_while_it_is_used_and_its_consumers_find_every_part() {
    let cluster = cluster();
    let client = client(&cluster).await;
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("the queue is made");
    evening(&cluster, async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.must(&["queue", "scale", QUEUE, "--partitions", "3"]);
        let until = Instant::now() + Duration::from_secs(30);
        loop {
            let parts = client.get_queue(QUEUE).await.expect("it is there").parts;
            if parts.len() == 3
                && parts.iter().all(|part| part.counters.is_some_and(|part| part.acked > 50))
            {
                return;
            }
            assert!(
                Instant::now() < until,
                "every part is found by who was there before: {parts:?}"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    client.delete_queue(QUEUE).await.expect("it is deleted");
    assert_eq!(
        client.list_queues("", "", 10).await.expect("they are listed").total,
        0,
        "its parts go with it"
    );
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("the name is free");
    assert!(
        client.get_queue(QUEUE).await.expect("it is there").parts.is_empty(),
        "and begins anew"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_the_whole_to_callers_who_know_nothing_of_parts() {
    let cluster = cluster();
    let client = client(&cluster).await;
    let attributes = QueueAttributes { rewind_s: Some(600), ..QueueAttributes::default() };
    client.create_spread_queue(QUEUE, PARTS, attributes).await.expect("the queue is made");
    let queue = || QUEUE.to_owned();
    for address in cluster.queue_addresses() {
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).expect("it is an address");
        let mut node = QueueClient::new(endpoint.connect().await.expect("the node answers"));
        let locate = || LocateRequest { queue: queue(), topic: String::new() };
        // A node learns of the parts a moment after the others.
        let until = Instant::now() + Duration::from_secs(30);
        while node.locate(locate()).await.expect("it is found").into_inner().parts != PARTS {
            assert!(Instant::now() < until, "every node knows the parts");
        }
        for number in 0..6 {
            let messages = vec![message(number)];
            node.send(SendRequest { queue: queue(), messages, ..Default::default() })
                .await
                .expect("it is sent");
        }
        let spread = client.get_queue(QUEUE).await.expect("it is there").parts;
        assert!(
            spread.iter().all(|part| part.counters.is_some_and(|part| part.visible == 2)),
            "{spread:?}"
        );
        let peeked = client.peek(QUEUE, MessageState::Visible, &[], 4).await.expect("it is shown");
        let rest =
            client.peek(QUEUE, MessageState::Visible, &peeked.next, 4).await.expect("it is shown");
        assert_eq!(
            (peeked.messages.len(), rest.messages.len(), rest.next.is_empty()),
            (4, 2, true)
        );
        let mut receipts = Vec::new();
        while receipts.len() < 6 {
            let call = ReceiveRequest {
                queue: queue(),
                messages_max: 4,
                wait_ms: Some(5_000),
                ..Default::default()
            };
            let taken = node.receive(call).await.expect("it is answered").into_inner().messages;
            assert!(!taken.is_empty(), "a long poll sees every part");
            receipts.extend(taken.iter().map(|message| message.receipt));
        }
        let ack = AckRequest { queue: queue(), receipts, request: None };
        let results =
            node.ack(ack).await.expect("receipts of all parts in one call").into_inner().results;
        assert!(
            results.len() == 6 && results.iter().all(|result| result.refusal == 0),
            "{results:?}"
        );
        assert_eq!(client.rewind(QUEUE, 0).await, Ok(6), "every part goes back");
        assert_eq!(client.purge_queue(QUEUE).await, Ok(6));
    }
    for number in 0..6 {
        client.send(QUEUE, vec![message(number)]).await.expect("it is sent");
    }
    let mut stream = client.consume(QUEUE, 6, None).await.expect("the stream opens");
    let mut streamed = 0;
    while streamed < 6 {
        streamed +=
            stream.next().await.expect("the stream goes on").expect("the stream is open").len();
    }
}

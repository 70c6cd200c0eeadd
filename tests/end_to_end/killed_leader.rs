//! Leaders are killed under load. Each acknowledged message is delivered exactly once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tercet_client::{Client, QueueAttributes, Receive};
use tercet_tests::local::LocalCluster;

use crate::fixtures::{numbered_message, wait_for_increase};

const PRODUCERS: u64 = 4;
const QUEUE: &str = "orders";

/// Sends numbered messages until `stop` is set, and returns the acknowledged numbers. Each producer
/// starts at its own number and steps by [`PRODUCERS`], so no number is sent twice.
async fn produce(
    client: Client,
    first_number: u64,
    stop: Arc<AtomicBool>,
    acknowledged_count: Arc<AtomicU64>,
) -> BTreeSet<u64> {
    let mut acknowledged = BTreeSet::new();
    for number in (first_number..).step_by(usize::try_from(PRODUCERS).expect("fits")) {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        match client.send(QUEUE, vec![numbered_message(number)]).await {
            Ok(reply) => {
                let replicas = reply.durability.map_or(0, |durability| durability.replicas);
                assert!(replicas >= 2, "acknowledged with only {replicas} replicas");
                assert!(acknowledged.insert(number), "{number} was sent twice");
                acknowledged_count.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => panic!("send failed despite retries: {error}"),
        }
    }
    acknowledged
}

/// Receives and acknowledges all messages. Returns their numbers in delivery order.
async fn drain(client: &Client) -> Vec<u64> {
    let mut numbers = Vec::new();
    loop {
        let options =
            Receive { max_messages: 128, wait: Duration::from_millis(500), ..Receive::default() };
        let messages = client.receive(QUEUE, options).await.expect("receive");
        if messages.is_empty() {
            return numbers;
        }
        let receipts: Vec<_> = messages.iter().map(|message| message.receipt.clone()).collect();
        let results = client.ack(QUEUE, &receipts).await.expect("ack");
        assert!(results.iter().all(|result| result.refusal == 0), "an ack failed: {results:?}");
        for message in messages {
            let text = std::str::from_utf8(&message.body).expect("valid body");
            numbers.push(text.parse().expect("valid body"));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_messages_survive_killed_leaders_without_duplicates() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("create the queue");

    let (stop, acknowledged_count) =
        (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let producers: Vec<_> = (0..PRODUCERS)
        .map(|first_number| {
            tokio::spawn(produce(
                client.clone(),
                first_number,
                Arc::clone(&stop),
                Arc::clone(&acknowledged_count),
            ))
        })
        .collect();
    for _ in 0..2 {
        wait_for_increase(&acknowledged_count, 200).await;
        let victim = cluster.kill_leader();
        wait_for_increase(&acknowledged_count, 200).await;
        cluster.run_ok(&["dev", "start", &victim]);
    }
    stop.store(true, Ordering::Relaxed);
    let mut acknowledged = BTreeSet::new();
    for producer in producers {
        acknowledged.append(&mut producer.await.expect("join the producer"));
    }
    assert!(acknowledged.len() > 100, "too few sends were acknowledged: {}", acknowledged.len());

    let drained = drain(&client).await;
    let unique: BTreeSet<u64> = drained.iter().copied().collect();
    assert_eq!(unique.len(), drained.len(), "a retried send was applied twice");
    assert_eq!(unique, acknowledged, "delivered and acknowledged messages differ");
}

//! A queue migrates to another shard under load, and the leader of the source shard is killed
//! meanwhile. Each message must be delivered once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tercet_client::{Client, MigrationPhase, NewMessage, QueueAttributes, Receive};
use tercet_tests::local::LocalCluster;
use tercet_wait::Wait;

const QUEUE: &str = "orders";
/// Messages in the queue at the start, enough to make the migration take a while.
const BACKLOG: u64 = 20_000;
const BATCH: u64 = 125;
const TIMEOUT: Duration = Duration::from_secs(60);

fn messages(numbers: &[u64]) -> Vec<NewMessage> {
    // Each body is the number, padded with zeros to 1,000 bytes.
    let body = |number: &u64| Bytes::from(format!("{number:01000}"));
    numbers
        .iter()
        .map(|number| NewMessage { body: body(number), ..NewMessage::default() })
        .collect()
}

async fn send(client: &Client, numbers: &[u64]) {
    let sent = client.send(QUEUE, messages(numbers)).await;
    sent.unwrap_or_else(|error| panic!("send failed despite retries: {error}"));
}

/// Sends numbers until `stop` is set. Returns the first number not sent.
async fn produce(client: Client, stop: Arc<AtomicBool>) -> u64 {
    let mut next_number = BACKLOG;
    while !stop.load(Ordering::Relaxed) {
        send(&client, &[next_number]).await;
        next_number += 1;
    }
    next_number
}

/// Consumes until `stop` is set and the queue is empty. Returns the acknowledged numbers.
async fn consume(client: Client, stop: Arc<AtomicBool>) -> BTreeSet<u64> {
    let mut acknowledged = BTreeSet::new();
    loop {
        let is_stopping = stop.load(Ordering::Relaxed);
        let batch = if is_stopping { 128 } else { 4 };
        let options =
            Receive { max_messages: batch, wait: Duration::from_secs(1), ..Receive::default() };
        let messages = client.receive(QUEUE, options).await.expect("receive");
        if messages.is_empty() && is_stopping {
            return acknowledged;
        }
        if messages.is_empty() {
            continue;
        }
        let receipts: Vec<_> = messages.iter().map(|message| message.receipt.clone()).collect();
        // An `Ack` alone would also succeed if the lease were lost.
        let results = client.extend(QUEUE, &receipts, TIMEOUT).await.expect("extend");
        client.ack(QUEUE, &receipts).await.expect("ack");
        assert!(
            results.iter().all(|result| result.refusal == 0),
            "a receipt must be valid in both shards: {results:?}"
        );
        for message in messages {
            let text = std::str::from_utf8(&message.body).expect("valid body");
            let number = text.trim_start_matches('0').parse().unwrap_or(0);
            assert!(acknowledged.insert(number), "{number} was delivered twice");
        }
    }
}

/// Waits for a phase of the migration. Returns the number of messages left in the source shard.
async fn wait_for_phase(client: &Client, wanted: MigrationPhase) -> u64 {
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(5));
    loop {
        if let Ok(state) = client.get_migration(QUEUE).await {
            if state.phase() == wanted {
                return state.left;
            }
            assert!(
                !matches!(state.phase(), MigrationPhase::Declined | MigrationPhase::Cancelled),
                "{state:?}"
            );
        }
        wait.sleep(format!("the migration did not reach {wanted:?}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_migration_under_load_survives_a_leader_failover() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("create the queue");
    assert_eq!(
        client.get_queue(QUEUE).await.expect("get the queue").shard,
        1,
        "`dev kill leader` kills the leader of shard 1"
    );
    let numbers: Vec<u64> = (0..BACKLOG).collect();
    for numbers in numbers.chunks(usize::try_from(BATCH).expect("fits")) {
        send(&client, numbers).await;
    }

    let (stop_producer, stop_consumer) =
        (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let producer = tokio::spawn(produce(client.clone(), Arc::clone(&stop_producer)));
    let consumer = tokio::spawn(consume(client.clone(), Arc::clone(&stop_consumer)));
    client.migrate_queue(QUEUE, 2).await.expect("start the migration");
    assert!(
        wait_for_phase(&client, MigrationPhase::Backlog).await > 0,
        "the migration ended before the kill"
    );
    let victim = cluster.kill_leader();
    wait_for_phase(&client, MigrationPhase::Done).await;
    cluster.run_ok(&["dev", "start", &victim]);
    assert_eq!(client.get_queue(QUEUE).await.expect("get the queue").shard, 2);
    cluster.run_ok(&["queue", "move", "status", QUEUE]);

    stop_producer.store(true, Ordering::Relaxed);
    let sent_count = producer.await.expect("join the producer");
    stop_consumer.store(true, Ordering::Relaxed);
    let acknowledged = consumer.await.expect("join the consumer");
    assert!(sent_count > BACKLOG + 50, "too few sends during the migration: {sent_count}");
    assert_eq!(acknowledged, (0..sent_count).collect(), "each message must be delivered once");
    let counters =
        client.get_queue(QUEUE).await.expect("get the queue").counters.expect("counters");
    assert_eq!(
        (counters.sent, counters.acked),
        (sent_count, sent_count),
        "the counters must move too"
    );
    assert_eq!((counters.visible, counters.leased, counters.arriving), (0, 0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_does_not_end_early_after_a_restart_of_all_nodes_and_a_migration() {
    const LEASE: Duration = Duration::from_secs(6);
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("create the queue");
    send(&client, &[1]).await;
    for node in ["1", "2", "3"] {
        cluster.run_ok(&["dev", "kill", node]);
    }
    cluster.run_ok(&["dev", "up"]);

    let client = cluster.client().await;
    let wait = Duration::from_secs(20);
    let options = Receive { max_messages: 1, lease: Some(LEASE), wait, ..Receive::default() };
    let before_lease = Instant::now();
    assert_eq!(client.receive(QUEUE, options.clone()).await.expect("receive").len(), 1);
    client.migrate_queue(QUEUE, 2).await.expect("start the migration");
    wait_for_phase(&client, MigrationPhase::Done).await;
    assert_eq!(client.receive(QUEUE, options).await.expect("receive").len(), 1);
    // Timestamps are whole milliseconds.
    let elapsed = before_lease.elapsed() + Duration::from_millis(5);
    assert!(elapsed >= LEASE, "the message was delivered again after {elapsed:?}");
}

//! A node's memory does not grow with its backlog, or with what it has to catch up on.
//!
//! Only anonymous memory is compared, because the kernel decides how much of the binary is
//! resident. The tests need jemalloc, which returns unused pages.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::Value;
use tercet_client::{Client, NewMessage, QueueAttributes};
use tercet_tests::local::LocalCluster;

const BODY_BYTES: usize = 1024;
const BATCH: usize = 128;
const SENDERS: usize = 4;
const MESSAGES_PER_FILL: usize = 60_000;
/// Allowed growth during the second fill, which adds 60 MiB of bodies and 30 MiB of rows.
const MAX_GROWTH_BYTES: u64 = 12 * 1024 * 1024;
/// The sum of the budgets in `crates/replica/src/limits.rs`, plus the runtime and the connections.
const MAX_ANONYMOUS_BYTES: u64 = 112 * 1024 * 1024;
/// How long to wait for the memory to shrink. The allocator returns unused pages after a second.
const SAMPLING_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the memory is sampled after the first fill.
const BASELINE_DURATION: Duration = Duration::from_secs(4);

/// The largest anonymous resident memory of any queue node.
fn anonymous_bytes(cluster: &LocalCluster) -> u64 {
    let file = cluster.cluster_file();
    let nodes = file["queue"].as_array().expect("list of nodes");
    nodes.iter().map(anonymous_bytes_of).max().expect("at least one node")
}

/// The anonymous resident memory of a node that `cluster.json` lists.
fn anonymous_bytes_of(node: &Value) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", node["pid"]));
    let status = status.expect("read the process status");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("RssAnon line");
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().expect("number");
    kib * 1024
}

/// Samples the memory until it is at most `target` or the time is up. Returns the minimum.
async fn lowest_anonymous_bytes(cluster: &LocalCluster, target: u64, timeout: Duration) -> u64 {
    let deadline = Instant::now() + timeout;
    let mut minimum = anonymous_bytes(cluster);
    while minimum > target && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(100)).await;
        minimum = minimum.min(anonymous_bytes(cluster));
    }
    minimum
}

async fn fill_queue(client: &Client) {
    let senders = (0..SENDERS).map(|_| {
        let client = client.clone();
        tokio::spawn(async move {
            let message =
                NewMessage { body: Bytes::from(vec![7; BODY_BYTES]), ..NewMessage::default() };
            for _ in 0..MESSAGES_PER_FILL / BATCH / SENDERS {
                client.send("deep", vec![message.clone(); BATCH]).await.expect("send");
            }
        })
    });
    for sender in senders.collect::<Vec<_>>() {
        sender.await.expect("join the producer");
    }
}

/// The queue is filled twice. The first fill warms the caches, and the second must add little
/// memory.
#[tokio::test(flavor = "multi_thread")]
async fn memory_does_not_grow_with_the_backlog() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    client.create_queue("deep", QueueAttributes::default()).await.expect("create the queue");
    fill_queue(&client).await;
    // A target of 0 is never reached, so this samples for the whole timeout.
    let before = lowest_anonymous_bytes(&cluster, 0, BASELINE_DURATION).await;
    fill_queue(&client).await;
    let target = MAX_ANONYMOUS_BYTES.min(before + MAX_GROWTH_BYTES);
    let after = lowest_anonymous_bytes(&cluster, target, SAMPLING_TIMEOUT).await;
    eprintln!("{} KiB after one fill, {} KiB after another", before / 1024, after / 1024);
    assert!(
        after <= before + MAX_GROWTH_BYTES,
        "memory grew with the backlog, from {before} to {after} bytes"
    );
    assert!(after <= MAX_ANONYMOUS_BYTES, "{after} bytes exceed the memory budgets");
}

/// The messages are all live, so the leader keeps their entries, and sends no snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_catches_up_on_large_entries_in_bounded_memory() {
    const MAX_BYTES: u64 = 140 * 1024 * 1024;
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    client.create_queue("large", QueueAttributes::default()).await.expect("create the queue");

    cluster.run_ok(&["dev", "kill", "3"]);
    let message = NewMessage { body: Bytes::from(vec![7; 1_000_000]), ..NewMessage::default() };
    for _ in 0..75 {
        client.send("large", vec![message.clone(); 8]).await.expect("send");
    }

    let peak_bytes = std::thread::scope(|scope| {
        let catch_up = scope.spawn(|| {
            cluster.run_ok(&["dev", "start", "3"]);
            cluster.wait_until_healthy();
        });

        let mut peak_bytes = 0;
        while !catch_up.is_finished() {
            let node = &cluster.cluster_file()["queue"][2];
            if Path::new(&format!("/proc/{}", node["pid"])).exists() {
                peak_bytes = peak_bytes.max(anonymous_bytes_of(node));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        peak_bytes
    });

    eprintln!("the follower has needed {} MiB", peak_bytes >> 20);
    assert!((1..=MAX_BYTES).contains(&peak_bytes), "{peak_bytes} bytes");
}

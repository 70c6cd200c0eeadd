//! A node on a real volume of the smallest supported size, which messages fill again and again.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::fs::FallocateFlags;
use tercet_client::{Client, Error, NewMessage, QueueAttributes, Receive, Release};
use tercet_tests::local::{LocalCluster, output_text};
use tercet_tests::single_node::SingleNode;
use tercet_wait::{Wait, lazy};

use super::chaos_scripts::Volumes;
use super::storage::{create_fan_out, publish};
use crate::operations::leader_counts;
use crate::topics::receive_at_least;

const VOLUME_MIB: u32 = 512;
const BODY_BYTES: usize = 60 * 1024;
const MESSAGES_PER_CALL: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(120);

/// Sends one batch. Returns false if the disk is nearly full.
async fn send(client: &Client, queue: &str) -> bool {
    let message = NewMessage { body: Bytes::from(vec![7; BODY_BYTES]), ..NewMessage::default() };
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match client.send(queue, vec![message.clone(); MESSAGES_PER_CALL]).await {
            Ok(_) => return true,
            Err(Error::NotApplied { reason }) if reason.contains("disk") => return false,
            // On a busy machine, one attempt can outlast the timeout.
            Err(Error::Unknown { .. }) if Instant::now() < deadline => {}
            Err(error) => panic!("{error}"),
        }
    }
}

/// Sends to the queues in turn until the disk is nearly full. Returns the messages of the first.
async fn fill(client: &Client, queues: &[&str]) -> usize {
    let mut calls: usize = 0;
    while send(client, queues[calls % queues.len()]).await {
        calls += 1;
        assert!(calls < 2 * VOLUME_MIB as usize, "the volume never fills");
    }
    // A send with an unknown outcome may have been stored, too.
    let queue = client.get_queue(queues[0]).await.expect("read the queue");
    usize::try_from(queue.counters.unwrap_or_default().visible).expect("the count is small")
}

/// Sends and deletes this many batches.
async fn pass_through(client: &Client, batches: usize) {
    client.create_queue("passing", QueueAttributes::default()).await.expect("create the queue");
    for _ in 0..batches {
        assert!(send(client, "passing").await, "the disk is full");
        let messages = receive_at_least(client, "passing", MESSAGES_PER_CALL).await;
        let receipts: Vec<_> = messages.iter().map(|message| &message.receipt).collect();
        client.ack("passing", &receipts).await.expect("ack");
    }
}

/// Waits, without a write, until this much of the volume is free.
async fn wait_for_free_mib(node: &SingleNode, mib: u64) {
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(200));
    loop {
        let page = node.http_get("/metrics").unwrap_or_else(|| panic!("{}", node.log()));
        let line = page.lines().find(|line| line.starts_with("tercet_disk_free_bytes"));
        let free: Option<u64> = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
        if free >= Some(mib << 20) {
            return;
        }
        wait.sleep(lazy(|| format!("{free:?} bytes are free: {}", node.log()))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_volume_is_backed_up_and_frees_itself_when_messages_are_deleted() {
    let Some(node) = SingleNode::on_volume(VOLUME_MIB) else {
        tercet_tests::skipped::report_skip("this machine allows no mount namespace");
        return;
    };
    let node = node.wait_until_ready();
    let client = node.client().await;
    for queue in ["kept", "purged"] {
        client.create_queue(queue, QueueAttributes::default()).await.expect("create the queue");
    }
    // The client repeats a refused send until its timeout.
    let sender = client.with_timeout(Duration::from_secs(5));
    let kept = fill(&sender, &["kept", "purged"]).await;
    assert!(kept * BODY_BYTES > 160 << 20, "only {kept} messages fit");

    // The backlog is larger than the free space.
    let backup = node.path().join("backup").display().to_string();
    let output = node.run(&["backup", "create", &backup], None);
    assert!(output.status.success(), "{}", output_text(&output));

    // The remaining bodies are spread over the whole log, so they move into the row store.
    client.purge_queue("purged").await.expect("purge");
    wait_for_free_mib(&node, 180).await;
    // The sends can overtake the node, which is still freeing space.
    let wait = Wait::up_to(TIMEOUT);
    while fill(&sender, &["purged"]).await * BODY_BYTES <= 100 << 20 {
        wait.check(lazy(|| format!("the space is not used again: {}", node.log())));
    }

    let mut received = 0;
    while received < kept {
        let messages = client.receive("kept", Receive::default()).await.expect("receive");
        assert!(!messages.is_empty(), "{received} of {kept} messages arrived");
        assert!(messages.iter().all(|message| message.body == [7; BODY_BYTES][..]));
        let receipts: Vec<_> = messages.iter().map(|message| message.receipt.clone()).collect();
        client.ack("kept", &receipts).await.expect("ack");
        received += messages.len();
    }
    wait_for_free_mib(&node, 180).await;
    assert!(send(&sender, "kept").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_topics_backlog_nor_small_messages_keep_the_space_of_what_passes_by() {
    let Some(node) = SingleNode::on_volume(VOLUME_MIB) else {
        tercet_tests::skipped::report_skip("this machine allows no mount namespace");
        return;
    };
    let node = node.wait_until_ready();
    let client = node.client().await;

    let queues = create_fan_out(&client, 40).await;
    for _ in 0..30 {
        publish(&client, 10, 50_000).await;
    }
    let small = NewMessage { body: Bytes::from(vec![7; 200]), ..NewMessage::default() };
    for _ in 0..50 {
        client.send(&queues[0], vec![small.clone(); 100]).await.expect("send");
    }

    pass_through(&client, 400).await;
    wait_for_free_mib(&node, 360).await;
    let messages = receive_at_least(&client, &queues[39], 50).await;
    assert!(messages.iter().all(|message| message.body == [7; 50_000][..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_message_does_not_keep_the_space_of_its_batch() {
    const BATCHES: usize = 400;
    let Some(node) = SingleNode::on_volume(VOLUME_MIB) else {
        tercet_tests::skipped::report_skip("this machine allows no mount namespace");
        return;
    };
    let node = node.wait_until_ready();
    let client = node.client().await;
    client.create_queue("jobs", QueueAttributes::default()).await.expect("create the queue");

    let mut slow_receipts = Vec::new();
    for _ in 0..BATCHES {
        assert!(send(&client, "jobs").await, "the disk is full");
        let options = Receive { lease: Some(10 * TIMEOUT), ..Receive::default() };
        let messages = client.receive("jobs", options).await.expect("receive");

        let mut receipts: Vec<_> = messages.into_iter().map(|message| message.receipt).collect();
        slow_receipts.push(receipts.remove(MESSAGES_PER_CALL / 2));
        client.ack("jobs", &receipts).await.expect("ack");
    }

    // The batches had 375 MiB, and their slow messages have 23.
    wait_for_free_mib(&node, 320).await;

    for receipts in slow_receipts.chunks(100) {
        client.release("jobs", receipts, Release::default()).await.expect("release");
    }
    let messages = receive_at_least(&client, "jobs", BATCHES).await;
    assert!(messages.iter().all(|message| message.body == [7; BODY_BYTES][..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_is_half_full_catches_up() {
    const BATCHES: usize = 240;
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--queue-shards", "1"]);
    let Some(_volumes) = Volumes::mount(&cluster, "all") else { return };
    let client = cluster.client().await;
    client.create_queue("kept", QueueAttributes::default()).await.expect("create the queue");
    for _ in 0..BATCHES {
        assert!(send(&client, "kept").await, "the disk is full");
    }

    cluster.wait_until_healthy();
    cluster.run_ok(&["dev", "kill", "3"]);
    pass_through(&client, 200).await;
    // The command may give up before the node is ready.
    let _ = cluster.run(&["dev", "start", "3"]);
    cluster.run_ok(&["node", "check-stop", "1", "--wait", "3m"]);
    let log = std::fs::read_to_string(cluster.path().join("3.log")).expect("read the log");
    assert!(log.contains("deleted the old rows"), "{log}");

    cluster.run_ok(&["shard", "transfer-leader", "1", "--to", "3"]);
    let messages = receive_at_least(&client, "kept", BATCHES * MESSAGES_PER_CALL).await;
    assert!(messages.iter().all(|message| message.body == [7; BODY_BYTES][..]));
}

#[test]
fn a_rebalance_moves_no_leader_to_a_node_whose_disk_is_nearly_full() {
    let cluster = LocalCluster::start();
    let Some(_volumes) = Volumes::mount(&cluster, "2") else { return };
    cluster.wait_until_healthy();
    for shard in ["0", "1", "2"] {
        cluster.run_ok(&["shard", "transfer-leader", shard, "--to", "1"]);
    }

    let folder = cluster.path().join("2");
    let space = rustix::fs::statvfs(&folder).expect("read the free space");
    let ballast = std::fs::File::create(folder.join("ballast")).expect("create a file");
    let ballast_bytes = space.f_bavail * space.f_frsize - (16 << 20);
    rustix::fs::fallocate(ballast, FallocateFlags::empty(), 0, ballast_bytes).expect("fill it");
    Wait::up_to(TIMEOUT).until_blocking("the disk is reported", || {
        output_text(&cluster.run(&["cluster", "status"])).contains("nearly full")
    });

    cluster.run_ok(&["shard", "rebalance"]);
    let leaders = leader_counts(&cluster);
    assert_eq!(leaders.iter().map(|(_, count)| *count).collect::<Vec<_>>(), [2, 0, 1]);
}

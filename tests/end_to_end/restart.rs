//! Restarts of single nodes and of the whole cluster, and the lock on a data directory.

use std::time::Duration;

use bytes::Bytes;
use tercet_client::{Client, NewMessage, QueueAttributes, Receive};
use tercet_tests::local::LocalCluster;
use tercet_tests::single_node::SingleNode;
use tercet_wait::Wait;

#[tokio::test(flavor = "multi_thread")]
async fn messages_leases_and_delays_survive_killing_all_nodes() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    client.create_queue("kept", QueueAttributes::default()).await.expect("create the queue");
    let message = |text: &'static str| NewMessage {
        body: Bytes::from_static(text.as_bytes()),
        ..NewMessage::default()
    };
    let delayed = NewMessage { delay_ms: Some(3_600_000), ..message("later") };
    client.send("kept", vec![message("leased"), message("visible"), delayed]).await.expect("send");
    let options =
        Receive { max_messages: 1, lease: Some(Duration::from_secs(3600)), ..Receive::default() };
    let leased = client.receive("kept", options).await.expect("receive");

    for node in ["1", "2", "3"] {
        cluster.run_ok(&["dev", "kill", node]);
    }
    cluster.run_ok(&["dev", "up"]);

    let client = cluster.client().await;
    let counters =
        client.get_queue("kept").await.expect("get the queue").counters.expect("counters");
    assert_eq!((counters.visible, counters.leased, counters.delayed), (1, 1, 1));
    let receipts: Vec<_> = leased.iter().map(|message| message.receipt.clone()).collect();
    client.extend("kept", &receipts, TIMEOUT).await.expect("the lease has lasted");
    let results = client.ack("kept", &receipts).await.expect("ack");
    assert!(results.iter().all(|result| result.refusal == 0), "the lease was lost: {results:?}");
}

/// 15 days.
const MAX_RETENTION_S: u32 = 1_296_000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the queue `packet-paid-1` has the maximum retention. Its messages trigger the
/// creation of red packets that are already paid for, so they should not expire.
async fn wait_for_max_retention(client: &Client) {
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
    loop {
        let queue = client.get_queue("packet-paid-1").await;
        let retention_s = queue
            .ok()
            .and_then(|queue| queue.attributes)
            .and_then(|attributes| attributes.retention_s);
        if retention_s == Some(MAX_RETENTION_S) {
            return;
        }
        wait.sleep(format!("the retention of paid packets is {retention_s:?} s")).await;
    }
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn app_restores_the_maximum_retention_of_paid_packets_at_start() {
    let cluster = LocalCluster::start_with_app();
    let client = cluster.client().await;
    wait_for_max_retention(&client).await;
    let four_days = QueueAttributes { retention_s: Some(345_600), ..QueueAttributes::default() };
    client.set_queue_attributes("packet-paid-1", four_days).await.expect("shorten the retention");
    cluster.run_ok(&["dev", "kill", "a1"]);
    cluster.run_ok(&["dev", "start", "a1"]);
    wait_for_max_retention(&client).await;
}

#[test]
fn second_process_on_a_data_directory_is_refused() {
    let node = SingleNode::keyless(&[]).wait_until_ready();
    let mut command = tercet_tests::local::server("tercet");
    command.args([
        "--node",
        "1",
        "--grpc",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
        "--tcp",
        "127.0.0.1:0",
    ]);
    command.args(["--keyless", "--member", "1=127.0.0.1:1", "--data"]).arg(node.path().join("1"));
    let output = command.output().expect("run the server");
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("the data directory is in use by another process"), "{text}");
    assert!(node.http_get("/readyz").is_some_and(|page| page.contains(" 200 ")), "{}", node.log());
}

#[cfg(feature = "slow")]
#[test]
fn the_number_of_shards_counts_only_in_a_new_cluster() {
    let cluster = LocalCluster::start();
    cluster.run_ok(&["dev", "down"]);
    let mut file = cluster.cluster_file();
    file["queue_shards"] = 3.into();
    std::fs::write(cluster.path().join("cluster.json"), file.to_string()).expect("write the file");
    cluster.run_ok(&["dev", "up"]);
    cluster.wait_until_healthy();
    let status = cluster.run_json(&["cluster", "status"]);
    assert_eq!(status["placement"].as_array().map(Vec::len), Some(2), "{status}");
}

#[cfg(feature = "slow")]
#[test]
fn health_fails_while_a_node_is_down() {
    let cluster = LocalCluster::start();
    cluster.wait_until_healthy();
    cluster.run_ok(&["dev", "kill", "2"]);
    assert!(!cluster.run(&["cluster", "status"]).status.success(), "healthy despite a dead node");
    assert!(!cluster.run(&["dev", "kill", "2"]).status.success(), "killed a dead node");
    cluster.run_ok(&["dev", "start", "2"]);
    cluster.wait_until_healthy();
}

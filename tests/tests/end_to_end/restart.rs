//! The whole cluster goes down and comes back; and no folder serves two processes.

use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use queue_client::{Client, ClientConfig, NewMessage, QueueAttributes, Receive};
use tests::local::{LocalCluster, binary};
use tests::lone::LoneNode;

#[tokio::test(flavor = "multi_thread")]
async fn messages_leases_and_delays_survive_a_kill_of_every_node() {
    let cluster = LocalCluster::start(false);
    let client = Client::connect(ClientConfig::new(cluster.queue_addresses()))
        .await
        .expect("the cluster serves");
    client.create_queue("kept", QueueAttributes::default()).await.expect("the queue is made");
    let plain = |text: &'static str| NewMessage {
        body: Bytes::from_static(text.as_bytes()),
        ..NewMessage::default()
    };
    let delayed = NewMessage { delay_ms: Some(3_600_000), ..plain("later") };
    client
        .send("kept", vec![plain("leased"), plain("visible"), delayed])
        .await
        .expect("they are sent");
    let one =
        Receive { messages_max: 1, lease: Some(Duration::from_secs(3600)), ..Receive::default() };
    let leased = client.receive("kept", one).await.expect("a receive is answered");

    for node in ["1", "2", "3"] {
        cluster.must(&["dev", "kill", node]);
    }
    cluster.must(&["dev", "up"]);

    let client = Client::connect(ClientConfig::new(cluster.queue_addresses()))
        .await
        .expect("the cluster serves again");
    let counters = client
        .get_queue("kept")
        .await
        .expect("the queue is there")
        .counters
        .expect("it has counters");
    assert_eq!((counters.visible, counters.leased, counters.delayed), (1, 1, 1));
    let receipts: Vec<u64> = leased.iter().map(|message| message.receipt).collect();
    let results = client.ack("kept", &receipts).await.expect("an ack is answered");
    assert!(
        results.iter().all(|result| result.refusal == 0),
        "the lease is still good: {results:?}"
    );
}

/// The longest that a queue keeps a message: 15 days.
const KEPT_S: u32 = 1_296_000;
const DEADLINE: Duration = Duration::from_secs(60);

/// Waits until what is paid is kept for as long as a queue can.
async fn keeps(client: &Client) {
    let until = Instant::now() + DEADLINE;
    loop {
        let queue = client.get_queue("packet-paid").await;
        let kept_s = queue
            .ok()
            .and_then(|queue| queue.attributes)
            .and_then(|attributes| attributes.retention_s);
        if kept_s == Some(KEPT_S) {
            return;
        }
        assert!(
            Instant::now() < until,
            "the record of a paid packet is dropped after {kept_s:?} seconds"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_paid_is_kept_for_as_long_as_a_queue_can_whoever_made_the_queue() {
    let cluster = LocalCluster::start(true);
    let client = Client::connect(ClientConfig::new(cluster.queue_addresses()))
        .await
        .expect("the cluster serves");
    keeps(&client).await;
    // As earlier releases made it.
    let short = QueueAttributes { retention_s: Some(345_600), ..QueueAttributes::default() };
    client.set_queue_attributes("packet-paid", short).await.expect("it is changed");
    cluster.must(&["dev", "kill", "a1"]);
    cluster.must(&["dev", "start", "a1"]);
    keeps(&client).await;
}

#[test]
fn a_second_process_on_a_folder_in_use_is_told_so_and_the_first_serves_on() {
    let node = LoneNode::keyless(&[]).ready();
    let mut command = Command::new(binary("queue-server"));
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
    command.args(["--member", "1=127.0.0.1:1", "--data"]).arg(node.path().join("1"));
    let output = command.output().expect("the server runs");
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("the data folder is in use by another process"), "{text}");
    assert!(node.page("/readyz").is_some_and(|page| page.contains(" 200 ")), "{}", node.log());
}

#[test]
fn health_tells_a_dead_node_within_a_second_and_a_healed_one_after_it_came_back() {
    let cluster = LocalCluster::start(false);
    cluster.heals();
    cluster.must(&["dev", "kill", "2"]);
    assert!(!cluster.run(&["cluster", "health"]).status.success(), "a dead node is not healthy");
    assert!(!cluster.run(&["dev", "kill", "2"]).status.success(), "what is dead cannot be killed");
    cluster.must(&["dev", "start", "2"]);
    cluster.heals();
}

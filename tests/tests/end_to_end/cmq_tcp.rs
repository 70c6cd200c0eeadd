//! CMQ's TCP protocol against a real cluster, with a client written from the frame description.

use std::process::Command;

use queue_client::{QueueAttributes, TransactionPolicy};
use serde_json::{Value, json};
use tests::local::LocalCluster;

#[tokio::test(flavor = "multi_thread")]
async fn messages_and_transactions_work_over_tcp() {
    let cluster = LocalCluster::start(false);
    let client = cluster.client().await;
    client.create_queue("plain", QueueAttributes::default()).await.expect("create the queue");
    let transaction = Some(TransactionPolicy { first_check_s: 1, max_checks: 5 });
    let attributes = QueueAttributes { transaction, ..QueueAttributes::default() };
    client.create_queue("transactional", attributes).await.expect("create the queue");

    let file = cluster.cluster_file();
    let nodes = file["queue"].as_array().expect("list of nodes");
    let addresses: Vec<&str> = nodes.iter().filter_map(|node| node["tcp"].as_str()).collect();
    let script = tests::repository::root().join("tests/cmq/tcp.py");
    let output = Command::new("python3")
        .arg(script)
        .args([&addresses.join(","), "plain", "transactional"])
        .output();
    let output = output.expect("run Python");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let results: Value = serde_json::from_slice(&output.stdout).expect("parse JSON");
    let expected = json!({
        "not logged in": true,
        "wrong key": true,
        "login": [0, 0],
        "pipelined": true,
        "deleted": true,
        "pulled": true,
        "empty": 10200,
        "invisible": 10200,
        "queried": true,
        "committed": "yes",
        "rolled back": 10200,
    });
    assert_eq!(results, expected);
}

//! The TCP protocol of CMQ, Tencent's cloud message queue, against a real cluster. The client is
//! `tests/cmq/tcp.py`, which was written from the description of the frames. It prints the result
//! of each step.

use std::process::Command;

use serde_json::{Value, json};
use tercet_client::{QueueAttributes, TransactionPolicy};
use tercet_tests::local::LocalCluster;

#[tokio::test(flavor = "multi_thread")]
async fn messages_and_transactions_work_over_tcp() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    client.create_queue("plain", QueueAttributes::default()).await.expect("create the queue");
    let transaction = Some(TransactionPolicy { first_check_s: 1, max_checks: 5 });
    let attributes = QueueAttributes { transaction, ..QueueAttributes::default() };
    client.create_queue("transactional", attributes).await.expect("create the queue");

    let file = cluster.cluster_file();
    let nodes = file["queue"].as_array().expect("list of nodes");
    let addresses: Vec<&str> = nodes.iter().filter_map(|node| node["tcp"].as_str()).collect();
    let script = tercet_tests::repository::root().join("tests/cmq/tcp.py");
    let output = Command::new("python3")
        .arg(script)
        .args([&addresses.join(","), "plain", "transactional"])
        .output();
    let output = output.expect("run Python");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let results: Value = serde_json::from_slice(&output.stdout).expect("parse JSON");
    let no_message = 10_200;
    let expected = json!({
        "not logged in": true,
        "wrong key": true,
        "login": [0, 0],
        "pipelined": true,
        "deleted": true,
        "pulled": true,
        "empty": no_message,
        "invisible": no_message,
        "queried": true,
        "committed": "yes",
        "rolled back": no_message,
    });
    assert_eq!(results, expected);
}

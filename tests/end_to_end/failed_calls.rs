//! An operator finds a user's call in the logs, by its request id.

use std::process::Command;

use serde_json::{Value, json};
use tercet_tests::local::{LocalCluster, output_text};

/// Sends a message through SQS at the node with this index, and returns the request id.
fn send(cluster: &LocalCluster, index: usize, queue: &str) -> String {
    let url = format!("http://localhost/000000000000/{queue}");
    let request = json!({"QueueUrl": url, "MessageBody": "confidential"});
    call(cluster, index, "SendMessage", &request)
}

/// Calls an action of SQS at the node with this index, and returns the request id.
fn call(cluster: &LocalCluster, index: usize, action: &str, request: &Value) -> String {
    let url = format!(
        "http://{}",
        cluster.cluster_file()["queue"][index]["http"].as_str().expect("an address")
    );
    let target = format!("x-amz-target: AmazonSQS.{action}");

    let mut curl = Command::new("curl");
    curl.args([
        "-isS",
        "--noproxy",
        "*",
        "--aws-sigv4",
        "aws:amz:us-east-1:sqs",
        "--user",
        "AKIDlocal:local",
    ]);
    curl.args(["-H", &target, "-d", &request.to_string(), &url]);
    let response = output_text(&curl.output().expect("run curl"));
    response
        .lines()
        .find_map(|line| line.strip_prefix("x-amzn-requestid: "))
        .expect(&response)
        .to_owned()
}

/// The lines of all nodes that have this text.
fn lines_with(cluster: &LocalCluster, text: &str) -> String {
    let logs = [1, 2, 3].map(|node| {
        std::fs::read_to_string(cluster.path().join(format!("{node}.log"))).expect("a log")
    });
    logs.concat().split_inclusive('\n').filter(|line| line.contains(text)).collect()
}

#[test]
fn the_log_follows_a_call_and_explains_its_failure() {
    let cluster = LocalCluster::empty();
    cluster.run_ok_with_env(&["dev", "up"], &[("RUST_LOG", "info,openraft=error,call=debug")]);
    cluster.run_ok(&["queue", "create", "orders"]);

    assert_eq!(lines_with(&cluster, "a call has failed"), "");

    // SQS lets a program create its queue at each start. That fails only with other attributes.
    call(&cluster, 0, "CreateQueue", &json!({"QueueName": "orders"}));
    assert_eq!(lines_with(&cluster, "a call was refused"), "");
    let audited = lines_with(&cluster, r#"outcome="unchanged""#);
    assert!(audited.contains(r#"operation="CreateQueue" subject="orders""#), "{audited}");

    let other_queue = json!({"QueueName": "orders", "Attributes": {"DelaySeconds": "7"}});
    let conflict = lines_with(&cluster, &call(&cluster, 0, "CreateQueue", &other_queue));
    assert!(conflict.contains("a call was refused"), "{conflict}");

    let at_any_node =
        [0, 1].map(|index| lines_with(&cluster, &send(&cluster, index, "orders"))).concat();
    assert!(at_any_node.contains("answered a forwarded call"), "{at_any_node}");

    let refused = lines_with(&cluster, &send(&cluster, 0, "missing"));
    assert!(refused.contains("a call was refused") && refused.contains("missing"), "{refused}");

    for node in ["2", "3"] {
        cluster.run_ok(&["dev", "kill", node, "--signal", "9"]);
    }
    let failed = lines_with(&cluster, &send(&cluster, 0, "orders"));
    let warning = failed.lines().find(|line| line.contains("a call has failed")).expect(&failed);
    assert!(warning.contains(r#"queue="orders" cause="#), "{warning}");
    assert_eq!(lines_with(&cluster, "confidential"), "");
}

//! Nodes that know each other by name keep working while the names do not resolve.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::json;
use tercet_client::{FilterKind, QueueAttributes, TopicAttributes};
use tercet_tests::local::{LocalCluster, binary};
use tercet_tests::single_node::free_ports;
use tercet_tests::skipped::report_skip;

use crate::fixtures::{KillOnDrop, bodies};
use crate::topics::{publication, queue_subscription, receive_at_least};

/// One for each shard.
const QUEUES: [&str; 3] = ["first", "second", "third"];

/// Runs `program` in a mount namespace, where the system's resolver reads only the file `hosts` in
/// `dir`.
fn with_own_resolver(dir: &Path, program: &Path) -> Command {
    let script = r#"
        mount --bind hosts /etc/hosts &&
        mount --bind nsswitch.conf /etc/nsswitch.conf &&
        exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "--map-root-user", "sh", "-c", script, "sh"]);
    command.arg(program).current_dir(dir).stdin(Stdio::null());
    command
}

/// Starts three nodes whose members are `queue1` to `queue3`.
fn start_nodes(dir: &Path) -> Vec<KillOnDrop> {
    let grpc_ports = free_ports();
    let members: Vec<_> = (1..)
        .zip(grpc_ports)
        .map(|(node, port)| format!("--member={node}=queue{node}:{port}"))
        .collect();

    let mut nodes = Vec::new();
    let mut entries = Vec::new();
    for (node, port) in (1..).zip(grpc_ports) {
        let [http_port, ..] = free_ports();
        let grpc = format!("127.0.0.1:{port}");
        let http = format!("127.0.0.1:{http_port}");
        let name = format!("{node}");
        let log = File::create(dir.join(format!("{node}.log"))).expect("create the log");

        let child = with_own_resolver(dir, &binary("tercet"))
            .args(["server", "--node", &name, "--data", &name, "--shards", "3"])
            .args(["--keyless", "--local-key", "--grpc", &grpc, "--http", &http])
            .args(&members)
            .stderr(log)
            .spawn()
            .expect("start the node");
        entries.push(json!({ "node": name, "pid": child.id(), "grpc": grpc, "http": http }));
        nodes.push(KillOnDrop(child));
    }

    let file = json!({ "queue": entries }).to_string();
    fs::write(dir.join("cluster.json"), file).expect("write cluster.json");
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_delivers_to_other_nodes_while_their_names_do_not_resolve() {
    let cluster = LocalCluster::empty();
    let dir = cluster.path();
    fs::write(dir.join("nsswitch.conf"), "hosts: files\n").expect("configure the resolver");
    fs::write(dir.join("hosts"), "127.0.0.1 queue1 queue2 queue3\n").expect("write the names");
    let trial = with_own_resolver(dir, Path::new("true")).output();
    if !trial.is_ok_and(|output| output.status.success()) {
        return report_skip("this machine allows no mount namespace");
    }

    let _nodes = start_nodes(dir);
    cluster.wait_until_healthy();
    // Each node leads one shard then.
    cluster.run_ok(&["shard", "rebalance"]);

    let client = cluster.client().await;
    let topic = client.create_topic("news", FilterKind::Tags, TopicAttributes::default());
    topic.await.expect("create the topic");
    for queue in QUEUES {
        client.create_queue(queue, QueueAttributes::default()).await.expect("create the queue");
        client.subscribe("news", queue, queue_subscription(queue, &[])).await.expect("subscribe");
    }

    // The first delivery to a node opens a connection.
    fs::write(dir.join("hosts"), "").expect("remove the names");
    client.publish("news", vec![publication("no names", &[])]).await.expect("publish");
    for queue in QUEUES {
        assert_eq!(bodies(&receive_at_least(&client, queue, 1).await), ["no names"]);
    }

    let logs = (1..=3).map(|node| fs::read_to_string(dir.join(format!("{node}.log"))));
    let logs: String = logs.map(|log| log.expect("read the log")).collect();
    assert!(logs.contains("the name does not resolve"), "no connection was opened: {logs}");
}

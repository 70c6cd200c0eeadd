//! Operator commands, partly under load: adding, replacing, draining and restarting nodes, and
//! managing queues and topics.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::process::Signal;
use serde_json::json;
use tercet_client::{Client, FilterKind, NewMessage, QueueAttributes, Receive, TopicAttributes};
use tercet_tests::local::{LocalCluster, binary, output_text, signal};

use tercet_tests::single_node::SingleNode;
use tercet_wait::Wait;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{ChildStdout, Command};
use tokio::time::timeout;

use crate::traffic::{QUEUES, Traffic, drain};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The exit code of `tercet` after an error, such as a denied permission.
const EXIT_ERROR: i32 = 3;

fn node_names(cluster: &LocalCluster) -> Vec<String> {
    let file = cluster.cluster_file();
    let nodes = file["queue"].as_array().expect("list of nodes");
    nodes.iter().filter_map(|node| node["node"].as_str().map(str::to_owned)).collect()
}

/// The name of each node, and the number of shards that it leads.
pub(crate) fn leader_counts(cluster: &LocalCluster) -> Vec<(String, usize)> {
    let status = cluster.run_json(&["cluster", "status"]);
    let nodes = status["nodes"].as_array().expect("list of nodes");
    let count = |node: &serde_json::Value| {
        let shards = node["shards"].as_array().map(Vec::as_slice).unwrap_or_default();
        shards.iter().filter(|shard| shard["role"] == "leader").count()
    };
    nodes
        .iter()
        .map(|node| (node["node"].as_str().unwrap_or_default().to_owned(), count(node)))
        .collect()
}

/// Runs `tercet` on a separate thread, so that the test's background producers keep running.
pub(crate) async fn run_blocking(cluster: &Arc<LocalCluster>, args: &'static [&'static str]) {
    let cluster = Arc::clone(cluster);
    tokio::task::spawn_blocking(move || cluster.run_ok(args)).await.expect("run tercet");
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn adding_replacing_and_restarting_nodes_under_load_loses_nothing() {
    let cluster = Arc::new(LocalCluster::start());
    let client = cluster.client().await;
    for queue in QUEUES {
        client.create_queue(queue, QueueAttributes::default()).await.expect("create the queue");
    }
    let traffic = Traffic::start(&client);
    let mut since = Instant::now();
    traffic.check_gap("baseline", &mut since).await;

    run_blocking(&cluster, &["node", "add"]).await;
    run_blocking(&cluster, &["node", "add"]).await;
    assert_eq!(node_names(&cluster), ["1", "2", "3", "4", "5"]);
    run_blocking(&cluster, &["cluster", "status"]).await;
    traffic.check_gap("two nodes added", &mut since).await;

    run_blocking(&cluster, &["dev", "kill", "2"]).await;
    assert!(!cluster.run(&["cluster", "status"]).status.success(), "healthy despite a dead node");
    traffic.check_gap("node killed", &mut since).await;
    run_blocking(&cluster, &["node", "replace", "2", "--yes"]).await;
    assert_eq!(node_names(&cluster), ["1", "3", "4", "5", "6"]);
    run_blocking(&cluster, &["cluster", "status"]).await;
    traffic.check_gap("node replaced", &mut since).await;

    run_blocking(&cluster, &["shard", "rebalance"]).await;
    assert!(
        leader_counts(&cluster).iter().all(|(_, count)| *count <= 1),
        "three leaders must be on different nodes: {:?}",
        leader_counts(&cluster)
    );
    traffic.check_gap("leaders rebalanced", &mut since).await;

    for node in ["1", "3", "4", "5", "6"] {
        let cluster = Arc::clone(&cluster);
        tokio::task::spawn_blocking(move || restart(&cluster, node))
            .await
            .expect("restart the node");
        traffic.check_gap("node restarted", &mut since).await;
    }
    run_blocking(&cluster, &["node", "check-stop", "1", "--wait", "60s"]).await;

    let sent = traffic.stop().await;
    let received = drain(&client).await;
    let lost: Vec<_> = sent.difference(&received).take(10).collect();
    assert!(lost.is_empty(), "lost: {lost:?} of {}", sent.len());
}

/// One step of a rolling restart.
fn restart(cluster: &LocalCluster, node: &str) {
    cluster.run_ok(&["node", "check-stop", node, "--wait", "60s"]);
    cluster.run_ok(&["dev", "kill", node, "--signal", "TERM"]);
    let wait = Wait::up_to(TIMEOUT);
    // `dev start` fails while the old process is still shutting down.
    while !cluster.run(&["dev", "start", node]).status.success() {
        wait.check(format_args!("node {node} did not start"));
    }
}

#[cfg(feature = "slow")]
#[test]
fn commands_that_would_lose_a_majority_or_a_replica_are_refused() {
    let cluster = LocalCluster::start();
    // `dev up` can return before the followers have caught up with their new shards.
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
    while !cluster.run(&["node", "check-stop", "2"]).status.success() {
        wait.sleep_blocking("a node of a healthy cluster may not stop");
    }
    assert!(
        !cluster.run(&["node", "remove", "3", "--yes"]).status.success(),
        "removed a node although three replicas are required"
    );
    assert!(!cluster.run(&["node", "promote", "9"]).status.success(), "promoted an unknown node");
    assert_eq!(node_names(&cluster).len(), 3);

    // Draining a node moves all leaderships away from it.
    cluster.run_ok(&["node", "drain", "1"]);
    assert!(
        leader_counts(&cluster).iter().all(|(node, count)| node != "1" || *count == 0),
        "{:?}",
        leader_counts(&cluster)
    );
    assert!(
        !cluster.run(&["node", "drain", "2"]).status.success(),
        "drained a second node of three"
    );
    // A node stays drained across a restart.
    cluster.run_ok(&["dev", "kill", "1"]);
    cluster.run_ok(&["dev", "start", "1"]);
    assert!(
        !cluster.run(&["shard", "transfer-leader", "1", "--to", "1"]).status.success(),
        "a drained node became leader"
    );
    cluster.run_ok(&["node", "undrain", "1"]);
    cluster.run_ok(&["shard", "transfer-leader", "1", "--to", "1"]);
    assert!(leader_counts(&cluster).iter().any(|(node, count)| node == "1" && *count > 0));

    cluster.run_ok(&["dev", "kill", "3"]);
    assert!(!cluster.run(&["node", "check-stop", "2"]).status.success(), "two nodes must stay up");
    cluster.run_ok(&["node", "check-stop", "3", "--wait", "60s"]);
}

/// Runs a command that begins while node 3 is stalled, for longer than one poll waits.
fn run_during_stall(cluster: &LocalCluster, args: &[&str]) -> Output {
    let pid = cluster.cluster_file()["queue"][2]["pid"].to_string().parse().expect("a pid");
    signal(pid, Signal::STOP);

    std::thread::scope(|scope| {
        let command = scope.spawn(|| cluster.run(args));
        std::thread::sleep(Duration::from_secs(4));
        signal(pid, Signal::CONT);
        command.join().expect("the thread ends")
    })
}

#[cfg(feature = "slow")]
#[test]
fn a_stalled_node_is_not_taken_for_a_lost_one() {
    let cluster = LocalCluster::start();
    cluster.wait_until_healthy();

    let recover = run_during_stall(&cluster, &["recover", "--lost", "3", "--dry-run"]);
    assert!(output_text(&recover).contains("is running"), "{}", output_text(&recover));

    let transfer = run_during_stall(&cluster, &["shard", "transfer-leader", "1", "--to", "3"]);
    assert!(transfer.status.success(), "{}", output_text(&transfer));

    cluster.run_ok(&["dev", "kill", "2"]);
    let replace = run_during_stall(&cluster, &["node", "replace", "2", "--yes"]);
    assert!(replace.status.success(), "{}", output_text(&replace));
}

/// Reads up to a line that starts with `prefix`.
async fn wait_for_line(lines: &mut Lines<BufReader<ChildStdout>>, prefix: &str) {
    let line_found = async {
        while !lines
            .next_line()
            .await
            .expect("read a line")
            .expect("the output continues")
            .trim_start()
            .starts_with(prefix)
        {}
    };
    timeout(TIMEOUT, line_found).await.unwrap_or_else(|_| panic!("no line starts with {prefix:?}"));
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn status_watch_follows_the_cluster_until_interrupted() {
    let cluster = Arc::new(LocalCluster::start());
    let mut watch = Command::new(binary("tercet"));
    watch
        .args(["cluster", "status", "--watch", "--dir"])
        .arg(cluster.path())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    let mut watch = watch.spawn().expect("run tercet");
    let mut lines = BufReader::new(watch.stdout.take().expect("stdout is piped")).lines();
    wait_for_line(&mut lines, "healthy").await;
    run_blocking(&cluster, &["dev", "kill", "3"]).await;
    wait_for_line(&mut lines, "warning: node 3 is down").await;
    run_blocking(&cluster, &["dev", "start", "3"]).await;
    wait_for_line(&mut lines, "healthy").await;
    signal(watch.id().expect("the process runs"), Signal::INT);
    let status =
        timeout(TIMEOUT, watch.wait()).await.expect("exit in time").expect("wait for the process");
    assert_eq!(status.code(), Some(0), "the last status was healthy");
}

#[test]
fn check_stop_does_not_wait_on_a_single_node_cluster() {
    let node = SingleNode::keyless(&["--shards", "2"]).wait_until_ready();
    let started = Instant::now();
    // The systemd unit runs this command before it stops the node.
    let output = node.run(&["node", "check-stop", "--wait", "60s", "1"], None);
    assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(started.elapsed() < Duration::from_secs(30), "waited although no other node exists");
}

#[test]
fn context_commands_print_json() {
    let cluster = LocalCluster::empty();
    let file = cluster.path().join("contexts.json");
    let env = [("TERCET_CONTEXTS", file.to_str().expect("UTF-8"))];
    for command in ["set prod --server 10.0.0.1:7101", "use prod", "delete prod"] {
        let line = format!("context {command} -o json");
        let args: Vec<&str> = line.split(' ').collect();
        let printed = cluster.run_ok_with_env(&args, &env);
        assert_eq!(printed.trim_end(), r#"{"context":"prod"}"#, "{line}");
    }
}

/// Creates more topics than one page lists, and a subscription.
async fn check_topic_commands(cluster: &LocalCluster, client: &Client) {
    cluster.run_ok(&["topic", "create", "news"]);
    for number in 0..50 {
        let created = client
            .create_topic(&format!("more-{number}"), FilterKind::Tags, TopicAttributes::default())
            .await;
        created.expect("create the topic");
    }
    let listed = cluster.run_ok(&["topic", "list"]);
    // The list has a header line and 51 topics.
    assert!(listed.lines().count() == 52 && listed.contains("news"), "{listed}");
    let updated = cluster.run_ok(&["topic", "update", "news", "--retention", "10m"]);
    assert!(updated.contains("10m"), "{updated}");
    let created = cluster.run_ok(&[
        "subscription",
        "create",
        "news",
        "all",
        "--queue",
        "orders",
        "--filter",
        "sport",
    ]);
    assert!(!created.contains("secret"), "{created}");
    let subscribed = cluster.run_ok(&["subscription", "list", "news"]);
    assert!(subscribed.contains("queue orders") && subscribed.contains("sport"), "{subscribed}");
    assert!(
        !cluster.run(&["subscription", "delete", "news", "all"]).status.success(),
        "deleted without --yes"
    );
    cluster.run_ok(&["subscription", "delete", "news", "all", "--yes"]);
    assert_eq!(cluster.run_ok(&["subscription", "list", "news"]), "");
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn queue_topic_and_cluster_commands_work() {
    let cluster = LocalCluster::start();
    cluster.run_ok(&[
        "queue",
        "create",
        "orders",
        "--retention",
        "1h",
        "--trace",
        "--rewind",
        "10m",
    ]);
    let client = cluster.client().await;
    let message = NewMessage { body: Bytes::from_static(b"look at me"), ..NewMessage::default() };
    let sent = client.send("orders", vec![message.clone(), message]).await.expect("send");

    assert!(cluster.run_ok(&["queue", "list"]).contains("orders"));
    assert!(cluster.run_ok(&["queue", "peek", "orders"]).contains("look at me"));
    let id = sent.ids[0].to_string();
    assert!(cluster.run_ok(&["message", "show", "orders", &id]).contains("sent"));
    assert!(
        cluster
            .run_ok(&["queue", "update", "orders", "--visibility-timeout", "77s"])
            .contains("1m 17s")
    );
    assert!(
        cluster.run_ok(&["queue", "describe", "orders", "-o", "json"]).contains(r#""visible":2"#)
    );
    assert!(
        cluster.run_ok(&["cluster", "status"]).contains("orders"),
        "the status must list the queues"
    );
    assert!(cluster.run_ok(&["check", "replicas"]).contains("3  equal"));
    assert!(!cluster.run(&["queue", "purge", "orders"]).status.success(), "purged without --yes");
    assert!(cluster.run_ok(&["queue", "purge", "orders", "--yes"]).contains("2 messages"));
    cluster.run_ok(&["queue", "send", "orders", "to acknowledge"]);
    let received = client.receive("orders", Receive::default()).await.expect("receive");
    let acked = cluster.run_json(&["queue", "ack", "orders", &received[0].receipt]);
    assert_eq!(acked, json!({"acked": 1, "refused": 0}));
    check_topic_commands(&cluster, &client).await;

    // The address of one node is enough, without the cluster's directory.
    let file = cluster.cluster_file();
    let address = file["queue"][1]["grpc"].as_str().expect("address");
    let remote = std::process::Command::new(binary("tercet"))
        .args(["cluster", "status", "--server", address])
        .output();
    let remote = remote.expect("run tercet");
    assert!(remote.status.success(), "{}", String::from_utf8_lossy(&remote.stdout));

    let bundle = cluster.path().join("bundle.json");
    cluster.run_ok(&["support-bundle", bundle.to_str().expect("UTF-8")]);
    let text = std::fs::read_to_string(&bundle).expect("read the bundle");
    assert!(
        text.contains("orders") && !text.contains("look at me"),
        "the bundle must have queue names but no bodies"
    );
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn low_disk_space_refuses_sends_but_allows_receives() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    client.create_queue("full", QueueAttributes::default()).await.expect("create the queue");
    let message = NewMessage { body: Bytes::from_static(b"before"), ..NewMessage::default() };
    client.send("full", vec![message.clone()]).await.expect("send");
    cluster.run_ok(&["dev", "down"]);
    // Require more free space than any disk has.
    cluster
        .run_ok_with_env(&["dev", "up"], &[("TERCET_MIN_DISK_FREE_BYTES", "9000000000000000000")]);

    let client = cluster.client().await;
    let wait = Wait::up_to(Duration::from_secs(30));
    loop {
        let refused =
            client.with_timeout(Duration::from_secs(2)).send("full", vec![message.clone()]).await;
        match refused.expect_err("the disk is below the limit") {
            tercet_client::Error::NotApplied { reason } if reason.contains("disk") => break,
            // The shard may still be electing a leader.
            other => wait.check(other),
        }
    }
    let messages = client.receive("full", Receive::default()).await.expect("receive");
    assert_eq!(messages.len(), 1);
    let results = client.ack("full", &[&messages[0].receipt]).await.expect("ack");
    assert!(results.iter().all(|result| result.refusal == 0), "{results:?}");
}

#[test]
fn key_without_grants_can_only_read_the_node_status() {
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--keys"]);
    let key = cluster.path().join("pod.key");
    let mut file = std::fs::File::options();
    let mut file =
        file.write(true).create_new(true).mode(0o600).open(&key).expect("create the file");
    file.write_all(cluster.run_ok(&["key", "create"]).as_bytes()).expect("write the file");
    let address = cluster.cluster_file()["queue"][0]["grpc"].as_str().expect("address").to_owned();
    let run = |args: &[&str]| {
        let mut command = std::process::Command::new(binary("tercet"));
        let output = command.args(args).args(["--server", &address, "--key"]).arg(&key).output();
        output.expect("run tercet").status.code()
    };
    assert_eq!(
        run(&["node", "check-stop", "2", "--wait", "30s"]),
        Some(0),
        "a pod's preStop hook needs this command"
    );
    for args in [
        &["queue", "create", "orders"][..],
        &["key", "list"],
        &["key", "create"],
        &["check", "replicas"],
        &["node", "drain", "2"],
    ] {
        assert_eq!(run(args), Some(EXIT_ERROR), "{args:?}");
    }
}

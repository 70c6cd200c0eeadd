//! Recovery after the permanent loss of a majority. One node continues alone with its data, the
//! ledger is read-only until an audit succeeds, and the lost nodes cannot rejoin.
//!
//! A recovery gives the cluster a new epoch, which is an id that the nodes compare. A lost node
//! that returns still has the old epoch and is rejected.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{AccountKind, OpenAccountRequest};
use tercet_client::{Client, NewMessage, QueueAttributes, Receive};
use tercet_tests::local::{LocalCluster, binary, output_text};
use tonic::Status;
use tonic::transport::Endpoint;

use crate::fixtures::id;

const MESSAGES: usize = 300;
const QUEUE: &str = "kept";
const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Runs `tercet`, which must succeed. Returns its standard output and error.
fn expect_success(cluster: &LocalCluster, args: &[&str]) -> String {
    let output = cluster.run(args);
    assert!(output.status.success(), "tercet {args:?} failed: {}", output_text(&output));
    output_text(&output)
}

/// Runs `tercet`, which must fail. Returns its standard output and error.
fn expect_failure(cluster: &LocalCluster, args: &[&str]) -> String {
    let output = cluster.run(args);
    assert!(!output.status.success(), "tercet {args:?} succeeded: {}", output_text(&output));
    output_text(&output)
}

/// The content of all files below a directory.
fn read_files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for item in fs::read_dir(dir).expect("list the directory") {
        let path = item.expect("list the directory").path();
        if path.is_dir() {
            files.extend(read_files(&path));
        } else {
            files.insert(path.clone(), fs::read(&path).expect("read the file"));
        }
    }
    files
}

fn message(number: usize) -> NewMessage {
    NewMessage {
        body: Bytes::from(format!("message {number} of some length, {}", "x".repeat(200))),
        ..NewMessage::default()
    }
}

/// Receives and acknowledges all messages.
async fn drain(client: &Client) -> BTreeSet<Bytes> {
    let mut bodies = BTreeSet::new();
    loop {
        let options = Receive { max_messages: 64, ..Receive::default() };
        let messages = client.receive(QUEUE, options).await.expect("receive");
        if messages.is_empty() {
            return bodies;
        }
        let receipts: Vec<_> = messages.iter().map(|message| message.receipt).collect();
        client.ack(QUEUE, &receipts).await.expect("ack");
        bodies.extend(messages.into_iter().map(|message| message.body));
    }
}

/// Starts a queue node with its configuration from before the recovery. Returns whether it exited
/// with an error, and its log.
fn start_with_old_members(
    cluster: &LocalCluster,
    old_cluster_file: &serde_json::Value,
    node: &str,
) -> (bool, String) {
    let nodes = old_cluster_file["queue"].as_array().expect("list of nodes");
    let field_of =
        |node: &serde_json::Value, field: &str| node[field].as_str().unwrap_or_default().to_owned();
    let entry = nodes.iter().find(|entry| entry["node"] == node).expect("the node was a member");
    let mut command = tercet_tests::local::server("tercet");
    command.args(["--shards", "2", "--keyless", "--local-key", "--node", node]);
    for (flag, field) in [("--grpc", "grpc"), ("--http", "http"), ("--tcp", "tcp")] {
        command.args([flag, &field_of(entry, field)]);
    }
    for member in nodes {
        command.args([
            "--member",
            &format!("{}={}", field_of(member, "node"), field_of(member, "grpc")),
        ]);
    }
    let log = cluster.path().join("back.log");
    let log_file = fs::File::create(&log).expect("create the log file");
    command.arg("--data").arg(cluster.path().join(node)).stdin(Stdio::null()).stderr(log_file);
    let mut child = command.spawn().expect("start the node");
    let deadline = Instant::now() + TIMEOUT;
    let exit_success = loop {
        if let Some(status) = child.try_wait().expect("poll the process") {
            break Some(status.success());
        }
        if Instant::now() > deadline {
            break None;
        }
        std::thread::sleep(Duration::from_millis(50));
    };
    if exit_success.is_none() {
        child.kill().expect("kill the node");
        child.wait().expect("wait for the node");
    }
    (exit_success == Some(false), fs::read_to_string(&log).unwrap_or_default())
}

#[tokio::test(flavor = "multi_thread")]
async fn recovered_node_serves_alone_grows_again_and_rejects_lost_nodes() {
    let cluster = LocalCluster::start();
    let old_cluster_file = cluster.cluster_file();
    let client = cluster.client().await;
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("create the queue");
    let sent: Vec<NewMessage> = (0..MESSAGES).map(message).collect();
    for batch in sent.chunks(50) {
        client.send(QUEUE, batch.to_vec()).await.expect("send");
    }
    drop(client);
    assert!(
        expect_success(&cluster, &["check", "replicas"]).contains("3  equal"),
        "the replicas differ"
    );

    assert!(
        expect_failure(&cluster, &["recover", "run", "3"]).contains("in use"),
        "a running node was inspected"
    );
    assert_eq!(
        cluster.run(&["recover", "run", "3"]).status.code(),
        Some(3),
        "exit code of an error"
    );
    cluster.run_ok(&["dev", "kill", "1"]);
    cluster.run_ok(&["dev", "kill", "3"]);
    assert!(
        expect_failure(&cluster, &["recover", "run", "3", "--yes"]).contains("node 2 is running"),
        "recovered although another member runs"
    );
    // `script` provides a terminal, on which `recover` would prompt instead of requiring --yes.
    let (tercet, dir) = (binary("tercet"), cluster.path());
    let recover = format!("'{}' recover run 3 --dir '{}'", tercet.display(), dir.display());
    let prompted = Command::new("script").args(["-qec", &recover, "/dev/null"]).output();
    let prompted = output_text(&prompted.expect("run script"));
    assert!(prompted.contains("node 2 is running"), "{prompted}");
    cluster.run_ok(&["dev", "kill", "2"]);
    let dir = cluster.path().join("3");
    let files_before = read_files(&dir);
    let report = expect_success(&cluster, &["recover", "run", "3"]);
    assert!(
        report.contains("shard 0")
            && report.contains("members 1, 2, 3")
            && report.contains("may be lost"),
        "{report}"
    );
    assert!(files_before == read_files(&dir), "the dry run changed a file");
    assert_eq!(cluster.run_json(&["recover", "run", "3"])["recovered"], false);
    let recovered = cluster.run_json(&["recover", "run", "3", "--yes"]);
    assert_eq!(recovered["recovered"], true, "{recovered}");
    let report = recovered["report"].as_str().expect("report");
    assert!(report.contains("only member of every shard, cluster epoch 1-"), "{report}");

    cluster.run_ok(&["dev", "start", "3"]);
    cluster.wait_until_healthy();
    assert!(
        expect_success(&cluster, &["cluster", "status", "-o", "json"])
            .contains(r#""cluster_epoch":"1-"#)
    );
    let (is_refused, log) = start_with_old_members(&cluster, &old_cluster_file, "1");
    assert!(is_refused && log.contains("is superseded"), "{log}");

    cluster.run_ok(&["node", "add"]);
    cluster.run_ok(&["node", "add"]);
    cluster.wait_until_healthy();
    assert!(expect_success(&cluster, &["check", "replicas"]).contains("3  equal"));
    // With three replicas again, any node may die, even the recovered one.
    cluster.run_ok(&["dev", "kill", "3"]);
    let client = cluster.client().await;
    client.send(QUEUE, vec![message(MESSAGES)]).await.expect("send");
    let bodies = drain(&client).await;
    let lost = (0..=MESSAGES).filter(|number| !bodies.contains(&message(*number).body)).count();
    assert_eq!((lost, bodies.len()), (0, MESSAGES + 1));
    cluster.run_ok(&["dev", "start", "3"]);
    assert!(expect_failure(&cluster, &["recover", "run", "3"]).contains("in use"));
}

/// Makes one attempt to open an account through node a3. The commands would retry for 30 s.
async fn open_account(cluster: &LocalCluster) -> Result<(), Status> {
    let file = cluster.cluster_file();
    let nodes = file["app"].as_array().expect("list of nodes");
    let node = nodes.iter().find(|node| node["node"] == "a3").expect("a3 is a member");
    let address = format!("http://{}", node["grpc"].as_str().expect("address"));
    let channel = Endpoint::try_from(address).expect("address").timeout(TIMEOUT).connect_lazy();
    let request =
        OpenAccountRequest { account: id(100), kind: AccountKind::User.into(), currency: 0 };
    LedgerClient::new(channel).open_account(request).await.map(drop)
}

/// Checks that a write fails although the node retries it until its own timeout.
async fn expect_no_writes(cluster: &LocalCluster) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let status = open_account(cluster).await.expect_err("a write succeeded in read-only mode");
        // The last retry and the timeout race. Other errors, such as an overload, prove nothing.
        if ["read-only", "no reply in time"].iter().any(|text| status.message().contains(text)) {
            return;
        }
        assert!(Instant::now() < deadline, "{status}");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recovered_ledger_is_read_only_until_an_audit_succeeds() {
    let cluster = LocalCluster::start_with_app();
    cluster.bench_ok(&["check", "payments", "--secs", "3"]);
    let deadline = Instant::now() + TIMEOUT;
    while !expect_success(&cluster, &["audit", "--full"])
        .contains("5 of 5 shards are equal on all replicas")
    {
        assert!(Instant::now() < deadline, "the replicas differ although the load has ended");
    }
    for node in ["a1", "a2", "a3"] {
        cluster.run_ok(&["dev", "kill", node]);
    }
    let dir = cluster.path().join("a3");
    let files_before = read_files(&dir);
    let report = expect_success(&cluster, &["recover", "run", "a3"]);
    assert!(report.contains("shard 4") && report.contains("nothing was changed"), "{report}");
    assert!(files_before == read_files(&dir), "the dry run changed a file");
    assert!(
        expect_success(&cluster, &["recover", "run", "a3", "--yes"])
            .contains("read-only until an audit")
    );

    // A restart does not end the read-only mode.
    for _ in 0..2 {
        cluster.run_ok(&["dev", "start", "a3"]);
        let health = expect_failure(&cluster, &["cluster", "health"]);
        // Each of the two sets has a ledger shard and a packet shard.
        for shard in ["shard 1:", "shard 2:", "shard 3:", "shard 4:"] {
            let is_read_only_line =
                |line: &str| line.contains(shard) && line.contains("read-only after a recovery");
            assert!(health.lines().any(is_read_only_line), "{shard} {health}");
        }
        let status = cluster.run(&["cluster", "status", "-o", "json"]);
        assert!(String::from_utf8_lossy(&status.stdout).contains("\"read_only\":true"));
        expect_no_writes(&cluster).await;
        assert!(
            expect_success(&cluster, &["audit"]).starts_with("ok: "),
            "audits must work in read-only mode"
        );
        assert!(
            expect_failure(&cluster, &["cluster", "health"]).contains("read-only"),
            "an audit alone must not unlock"
        );
        cluster.run_ok(&["dev", "kill", "a3"]);
    }
    let unanswered = expect_failure(&cluster, &["unlock"]);
    assert!(unanswered.contains("not unlocked: node a3: "), "{unanswered}");
    cluster.run_ok(&["dev", "start", "a3"]);
    let unlocked = expect_success(&cluster, &["unlock"]);
    assert!(
        unlocked.contains("ok: all")
            && unlocked.contains("shards 2, 4, 1, 3 accept commands again"),
        "{unlocked}"
    );
    assert!(
        expect_success(&cluster, &["unlock"]).contains("no shard is read-only"),
        "unlock must be repeatable"
    );
    cluster.wait_until_healthy();
    let deadline = Instant::now() + TIMEOUT;
    while let Err(status) = open_account(&cluster).await {
        assert!(Instant::now() < deadline, "no write after the unlock: {status}");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    // With three replicas again, any node may die.
    cluster.run_ok(&["node", "add", "--app"]);
    cluster.run_ok(&["node", "add", "--app"]);
    cluster.wait_until_healthy();
    cluster.run_ok(&["dev", "kill", "a3"]);
    cluster.bench_ok(&["check", "payments", "--secs", "2"]);
    cluster.run_ok(&["dev", "start", "a3"]);
    assert!(expect_success(&cluster, &["audit"]).starts_with("ok: "));
}

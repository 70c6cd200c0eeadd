//! The unmodified Python SDK for CMQ, Tencent's cloud message queue, against a real cluster: each
//! action through each node, and leader failover.
//!
//! The scenarios are in `tests/cmq/drive.py`. Each prints the results of its steps as JSON, and the
//! tests here compare them with the expected results.

use std::collections::BTreeSet;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tercet_tests::local::LocalCluster;
use tercet_tests::repository::root;
use tercet_wait::Wait;

/// The timeout of a failover and of the calls that wait for it. It is generous, because the machine
/// may be busy.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(20);

fn cmq_path(name: &str) -> std::path::PathBuf {
    root().join("tests/cmq").join(name)
}

/// The Python interpreter that has the SDK. `tests/run` has installed it.
fn python() -> String {
    let output = Command::new(cmq_path("venv")).output().expect("run the script");
    assert!(
        output.status.success(),
        "cannot install the SDK: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// The HTTP URLs of all queue nodes, separated by commas.
fn urls(cluster: &LocalCluster) -> String {
    let cluster_file = cluster.cluster_file();
    let nodes = cluster_file["queue"].as_array().expect("list of nodes");
    let urls: Vec<String> = nodes
        .iter()
        .filter_map(|node| node["http"].as_str().map(|http| format!("http://{http}")))
        .collect();
    urls.join(",")
}

/// Runs a subcommand of `tercet key` and returns its output.
fn key_command(cluster: &LocalCluster, args: &[&str]) -> String {
    cluster.run_ok(&[&["key"], args].concat()).trim().to_owned()
}

/// Tries to send, to receive and to delete the queue with `key`, which is an id and a secret.
/// Repeats that until each node returns the three `expected` results, because a change to a key
/// reaches the nodes at slightly different times.
fn wait_for_access(cluster: &LocalCluster, key: (&str, &str), expected: [&str; 3]) {
    let wait = Wait::up_to(Duration::from_secs(30));
    loop {
        let child = spawn_driver(cluster, &["permissions", &urls(cluster), "orders", key.0, key.1]);
        let results = finish(child);
        if results == json!([expected, expected, expected]) {
            return;
        }
        wait.check(format_args!("expected {expected:?} from all nodes, got {results}"));
    }
}

/// Starts a scenario of `drive.py` in the cluster's directory, where the SDK writes its log.
fn start_scenario(cluster: &LocalCluster, scenario: &str, queue: &str) -> Child {
    spawn_driver(cluster, &[scenario, &urls(cluster), queue])
}

fn spawn_driver(cluster: &LocalCluster, args: &[&str]) -> Child {
    Command::new(python())
        .arg(cmq_path("drive.py"))
        .args(args)
        .current_dir(cluster.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("run Python")
}

/// Closes the scenario's standard input and returns its results.
fn finish(mut child: Child) -> Value {
    drop(child.stdin.take());
    let output = child.wait_with_output().expect("wait for Python");
    assert!(
        output.status.success(),
        "the scenario failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    serde_json::from_slice(&output.stdout).expect("parse JSON")
}

/// The expected result of each step of the scenarios. The error texts are CMQ's own, including
/// their spelling.
fn expected_results() -> Vec<(&'static str, Value)> {
    let ok = json!("ok");
    let missing = "4440 (10100)queue is not existed, or deleted";
    vec![
        ("create", ok.clone()),
        ("create again", json!("4460 (4460)queue is already existed, case insensitive")),
        ("create misnamed", json!("4000 (10020)queue name format error")),
        ("list", json!([1, ["orders"], ""])),
        ("list ids", json!(["str"])),
        ("get", json!([100_000_000, 0, 30, 65_536, 3_600, 0, 0, 0, 0, 0, 0])),
        ("times", json!(true)),
        ("set", ok.clone()),
        ("get after set", json!(20)),
        (
            "set out of range",
            json!("4000 (10350)parameter visibilityTimeout value or length is out of range"),
        ),
        ("receive nothing", json!("7000 (10200)no message")),
        ("ids", json!(true)),
        ("send too large", json!("4400 (10230)exceed maximum message size")),
        ("send empty", json!("4000 (10120)message body can't be empty")),
        (
            "send far too large",
            json!("4000 (10420)cannot parse msgBody, or request size is more than 1MB"),
        ),
        ("bodies", json!(true)),
        ("same ids", json!(true)),
        ("message", json!(["str", 1, true, true])),
        ("delete", json!(["ok", "ok", "ok", "ok"])),
        ("delete again", json!("4430 (10260)receipt handle is invalid")),
        ("delete nonsense", json!("4000 (10470)receiptHandle error")),
        ("batch send", json!(16)),
        ("batch send 17", json!("4000 (10370)msgBody parameter batch size is out of range")),
        ("batch receive", json!(true)),
        ("batch delete", ok.clone()),
        ("batch delete a part", json!([6010, [4430]])),
        ("batch delete none", json!("6020 (10290)batch delete message failed")),
        ("batch delete the rest", ok.clone()),
        ("left", json!([0, 0])),
        ("poll", json!(vec![json!(["7000 (10200)no message", true]); 3])),
        ("wake", json!(vec![json!(["wake", true]); 3])),
        ("delayed", json!(1)),
        ("not yet", json!("7000 (10200)no message")),
        ("late", json!("late")),
        ("sha256", json!(1)),
        ("GET", ok.clone()),
        ("by GET", json!("by GET @+&")),
        ("wrong key", json!("4100 (10030)authentication failed")),
        ("wrong id", json!("4100 (10270)secret id is not existed")),
        ("no id", json!("4000 (10450)secret id dosen't begin with AKID")),
        ("create dead", json!(0)),
        ("create work", json!(0)),
        ("rule", json!(["orders-dead", 0, 1, 0])),
        ("sources", json!([1, ["orders-work"]])),
        ("dead letter", json!("poison")),
        ("unbind", json!(0)),
        ("unbound", json!(false)),
        ("clear", json!(0)),
        ("cleared", json!("7000 (10200)no message")),
        ("route", json!(3)),
        ("rewind", json!("6050 (10670)your queue cannot be rewinded")),
        ("rewindable", json!(2)),
        ("empty before", json!("7000 (10200)no message")),
        ("rewind to the start", ok.clone()),
        ("received again and deleted", json!([["one", "two"], "ok"])),
        ("unknown action", json!("(10430)action name Dance is not existed")),
        ("misnamed", json!("4000 (10020)queue name format error")),
        ("delete queues", json!(["ok", "ok", "ok"])),
        ("deleted", json!(missing)),
        ("send to deleted", json!(missing)),
    ]
}

#[test]
fn each_node_serves_each_sdk_action() {
    let cluster = LocalCluster::start();
    let results = finish(start_scenario(&cluster, "all", "orders"));
    for (step, expected) in &expected_results() {
        assert_eq!(&results[*step], expected, "{step}: {results}");
    }
}

#[test]
fn topics_deliver_to_queues() {
    let cluster = LocalCluster::start();
    let results = finish(start_scenario(&cluster, "topics", "news"));
    let steps = results.as_object().expect("JSON object");
    let starts_with =
        |value: &Value, prefix: &str| value.as_str().is_some_and(|text| text.starts_with(prefix));
    for (step, value) in steps {
        match step.as_str() {
            "publish without subscribers" => {
                assert!(starts_with(value, "6030 (10650)"), "{results}");
            }
            "delete too early" => assert!(starts_with(value, "4000 (10540)"), "{results}"),
            "arrived" => assert_eq!(*value, json!(["ok", "ok", "ok"]), "{results}"),
            _ => assert_eq!(*value, "ok", "{step}: {results}"),
        }
    }
}

#[cfg(feature = "slow")]
#[test]
fn acknowledged_sends_survive_a_leader_failover() {
    let cluster = LocalCluster::start();
    let urls = urls(&cluster);
    let node = urls.split(',').next().expect("at least one node").to_owned();
    let created = create_queue(&cluster, &node);
    assert_eq!(created["code"], 0, "{created}");
    check_failover(&cluster);
}

/// Waits until 100 more messages are in the queue.
fn wait_for_sends(cluster: &LocalCluster) {
    let visible = || cluster.run_json(&["queue", "describe", "orders"])["visible"].as_u64();
    let target = visible().expect("visible count") + 100;
    let wait = Wait::up_to(FAILOVER_TIMEOUT).every(Duration::from_millis(100));
    while visible() < Some(target) {
        wait.sleep_blocking("the producers make no progress");
    }
}

fn check_failover(cluster: &LocalCluster) {
    let producer = start_scenario(cluster, "produce", "orders");
    wait_for_sends(cluster);
    cluster.run_ok(&["dev", "kill", "leader"]);
    let started = Instant::now();
    wait_for_sends(cluster);
    let outcomes = finish(producer);
    assert!(started.elapsed() < FAILOVER_TIMEOUT, "a call hung");
    let drained = finish(start_scenario(cluster, "drain", "orders"));

    let to_set = |value: &Value| -> BTreeSet<u64> {
        value.as_array().expect("JSON array").iter().filter_map(Value::as_u64).collect()
    };
    let (sent, refused, unknown) =
        (to_set(&outcomes["sent"]), to_set(&outcomes["refused"]), to_set(&outcomes["unknown"]));
    let drained_set = to_set(&drained);
    assert!(sent.len() > 100, "too few sends were acknowledged: {}", sent.len());
    let lost: Vec<_> = sent.difference(&drained_set).collect();
    assert!(lost.is_empty(), "acknowledged but lost: {lost:?}");
    let applied: Vec<_> = refused.intersection(&drained_set).collect();
    assert!(applied.is_empty(), "refused but applied: {applied:?}");
    let unexpected: Vec<_> = drained_set
        .iter()
        .filter(|number| !sent.contains(number) && !unknown.contains(number))
        .collect();
    assert!(unexpected.is_empty(), "received but never sent: {unexpected:?}");
}

#[test]
fn key_permissions_apply_on_each_node_until_revoked() {
    let cluster = LocalCluster::start();
    let urls = urls(&cluster);
    create_queue(&cluster, urls.split(',').next().expect("at least one node"));
    let created = key_command(&cluster, &["create", "--grant", "ord*=send"]);
    let (id, secret) = created.split_once(' ').expect("id and secret");
    let (denied, wrong_secret) =
        ("4000 (10461)no cam authentication", "4100 (10030)authentication failed");
    wait_for_access(&cluster, (id, secret), ["ok", denied, denied]);

    let rotate = |overlap| {
        let line = key_command(&cluster, &["rotate", id, "--overlap", overlap]);
        line.split_once(' ').expect("id and secret").1.to_owned()
    };
    let second_secret = rotate("10m");
    wait_for_access(&cluster, (id, &second_secret), ["ok", denied, denied]);
    wait_for_access(&cluster, (id, secret), ["ok", denied, denied]);
    let third_secret = rotate("0s");
    wait_for_access(&cluster, (id, &second_secret), [wrong_secret; 3]);

    key_command(&cluster, &["grant", id, "--grant", "ord*=", "--grant", "orders=receive"]);
    wait_for_access(&cluster, (id, &third_secret), [denied, "ok", denied]);
    let list = key_command(&cluster, &["list"]);
    assert!(
        list.contains(id) && list.contains("orders=receive") && !list.contains(&third_secret),
        "{list}"
    );
    key_command(&cluster, &["revoke", id, "--yes"]);
    wait_for_access(&cluster, (id, &third_secret), ["4100 (10270)secret id is not existed"; 3]);
}

/// Creates the queue `orders` through the SDK.
fn create_queue(cluster: &LocalCluster, node: &str) -> Value {
    let program = "import sys, json; from drive import account, raw; \
                   client = account(sys.argv[1]).get_client(); \
                   print(json.dumps(raw(client, 'CreateQueue', {'queueName': 'orders'})))";
    let output = Command::new(python())
        .args(["-c", program, node])
        .env("PYTHONPATH", cmq_path(""))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .current_dir(cluster.path())
        .output()
        .expect("run Python");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("parse JSON")
}

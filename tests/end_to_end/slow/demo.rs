//! The demo, which shows the payment app during faults. Payments wait in the queue while
//! a shard of the ledger accepts no writes, and each arrives exactly once afterwards.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use rustix::process::Signal;
use serde_json::Value;
use tercet_tests::local::{LocalCluster, binary, output_text, signal, temp_dir};

/// The number of nodes in a `cluster.json` that have a running process.
fn count_running_nodes(cluster_file: &Value) -> usize {
    let lists = ["queue", "app"].map(|kind| cluster_file[kind].as_array().expect("nodes"));
    // The command line of a zombie is empty.
    let is_running = |node: &&Value| {
        std::fs::read(format!("/proc/{}/cmdline", node["pid"])).is_ok_and(|line| !line.is_empty())
    };
    lists.into_iter().flatten().filter(is_running).count()
}

/// Whether `GET /` returns 200.
fn is_up(address: &str) -> bool {
    let Ok(mut stream) = TcpStream::connect(address) else { return false };
    let request = format!("GET / HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    let mut reply = String::new();
    stream.write_all(request.as_bytes()).is_ok()
        && stream.read_to_string(&mut reply).is_ok()
        && reply.starts_with("HTTP/1.1 200")
}

#[test]
fn demo_credits_queued_payments_exactly_once() {
    let cluster = LocalCluster::empty();
    let file = cluster.path().join("demo.json");
    let output = cluster.demo(&["--keep", "--secs", "15", "--json", &file.to_string_lossy()]);
    let (text, stderr) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "the demo failed: {text}{stderr}");
    let results = std::fs::read(&file).expect("read the results");
    let results: Value = serde_json::from_slice(&results).expect("parse the results");
    for field in [
        "packets",
        "shares",
        "credits_queued",
        "queued_at_kill",
        "phones_waiting",
        "longest_wait_ms",
    ] {
        assert!(results[field].as_u64() > Some(0), "{field}: {results}");
    }
    assert_eq!(
        (&results["missing"], &results["booked_twice"]),
        (&0.into(), &0.into()),
        "{results}"
    );
    assert_eq!(results["killed"].as_array().map(Vec::len), Some(2), "{results}");
    assert!(results["paused_ms"].as_u64() >= Some(5000), "{results}");

    let page_address =
        text.lines().next().and_then(|line| line.strip_prefix("Phone's page: http://"));
    let page_address =
        page_address.expect("the first line has the page's address").trim_end_matches('/');
    assert!(is_up(page_address), "the page is down despite --keep");

    // The shop's home page lists the merchant's orders, so it works only with a valid key.
    let shop_address = text.lines().nth(1).and_then(|line| line.strip_prefix("Tea shop: http://"));
    let shop_address =
        shop_address.unwrap_or_else(|| panic!("the shop's address is missing: {text}{stderr}"));
    let shop_address = shop_address.trim_end_matches('/');
    assert!(is_up(shop_address), "the shop is down despite --keep");
    let nodes = cluster.cluster_file();
    cluster.run_ok(&["dev", "down"]);
    assert_eq!(count_running_nodes(&nodes), 0, "nodes run after the cluster has stopped");
    assert!(
        TcpStream::connect(shop_address).is_err(),
        "the shop runs after the cluster has stopped"
    );
}

/// The first demo is interrupted to save time. It cleans up in the same way as after a full run.
#[test]
fn demo_refuses_a_running_cluster_and_removes_its_own() {
    let parent = temp_dir();
    // The first fault comes after a tenth of the time, long after this test has ended.
    let mut demo = Command::new(binary("redpacket-demo"))
        .args(["--secs", "600", "--seed", "7"])
        .env("TMPDIR", parent.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("start the demo");
    let dir = parent.path().join(format!("tercet-demo-{}-0000000000000007", demo.id()));
    // The demo prints its first line when the cluster is ready.
    let stdout = demo.stdout.as_mut().expect("the output is piped");
    BufReader::new(stdout).read_line(&mut String::new()).expect("read the output");
    let nodes = std::fs::read(dir.join("cluster.json")).expect("the demo starts a cluster");
    let nodes: Value = serde_json::from_slice(&nodes).expect("parse cluster.json");

    let refused = Command::new(binary("redpacket-demo")).arg("--dir").arg(&dir).output();
    let running_after_refusal = count_running_nodes(&nodes);
    // The assertions come after the first demo has ended, so that a failure leaves no process.
    signal(demo.id(), Signal::TERM);
    let ended = output_text(&demo.wait_with_output().expect("the demo ends"));

    let refused = refused.expect("run the second demo");
    let text = output_text(&refused);
    assert!(refused.status.code() == Some(3) && text.contains("already running"), "{text}");
    assert_eq!(running_after_refusal, 6, "the second demo has stopped nodes of the first");
    assert_eq!(count_running_nodes(&nodes), 0, "nodes run after the demo has ended: {ended}");
    assert!(!dir.exists(), "the directory exists after the demo has ended: {ended}");
}

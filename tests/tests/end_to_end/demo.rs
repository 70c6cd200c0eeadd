//! `tercet-bench demo`, which shows the payment app during faults. Payments wait in the queue while
//! a Raft group of the ledger accepts no writes, and each arrives exactly once afterwards.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use tests::local::LocalCluster;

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
    let output =
        cluster.bench(&["demo", "--keep", "--secs", "15", "--json", &file.to_string_lossy()]);
    let (text, stderr) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "the demo failed: {text}{stderr}");
    let results = std::fs::read(&file).expect("read the results");
    let results: serde_json::Value = serde_json::from_slice(&results).expect("parse the results");
    for field in ["packets", "shares", "credits_queued", "phones_waiting", "longest_wait_ms"] {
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
    for node in ["queue", "app"].iter().flat_map(|kind| nodes[*kind].as_array().expect("nodes")) {
        // The command line of a zombie is empty.
        let command = std::fs::read(format!("/proc/{}/cmdline", node["pid"])).unwrap_or_default();
        assert!(command.is_empty(), "a node runs after the cluster has stopped: {node}");
    }
    assert!(
        TcpStream::connect(shop_address).is_err(),
        "the shop runs after the cluster has stopped"
    );
}

#[test]
fn demo_refuses_to_use_a_running_cluster() {
    let cluster = LocalCluster::start();
    let refused = cluster.bench(&["demo"]);
    let text = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(3) && text.contains("already running"), "{text}");
    cluster.wait_until_healthy();
}

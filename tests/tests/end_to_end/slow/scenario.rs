//! `tercet-bench scenario`, a simulated peak of red packet traffic, with few users. Payments stay
//! correct despite an overload, a fault, and one packet that many users open at once. An
//! interrupted scenario restarts the node that it killed.
//!
//! Throughput is not asserted, because it depends on the machine.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use tercet_tests::local::{LocalCluster, binary, signal};

/// The fault is injected within this time, even on a busy machine.
const FAULT_TIMEOUT: Duration = Duration::from_secs(120);
/// Exit code of an interrupted command.
const EXIT_INTERRUPTED: i32 = 3;

#[test]
fn payments_stay_correct_despite_overload_a_paused_shard_and_a_popular_packet() {
    let cluster = LocalCluster::start_with_app();
    let args = "scenario --users 150 --secs 20 --rate 100 --peak 10 --fault pause-ledger \
                 --hot-requests 300 --seed 1 -o json";
    let output = cluster.bench(&args.split_whitespace().collect::<Vec<_>>());
    let text = String::from_utf8_lossy(&output.stdout);
    let lines = text.lines().map(|line| serde_json::from_str(line).expect("parse JSON"));
    let lines: Vec<Value> = lines.collect();
    let stderr = String::from_utf8_lossy(&output.stderr);
    let Some((summary, stages)) = lines.split_last() else { panic!("no output: {stderr}") };
    assert_eq!(summary["errors"], serde_json::json!([]), "{summary}");
    assert_eq!(summary["popular_packet_errors"], serde_json::json!([]), "{summary}");
    assert_eq!(summary["fault"], "pause-ledger", "{summary}");
    assert!(summary["outage_ms"].as_u64() >= Some(5000), "{summary}");
    let is_peak = |row: &&Value| row["table"] == "phases" && row["phase"] == "peak";
    let peak = stages.iter().find(is_peak).expect("the peak has a row");
    for figure in ["sends_per_s", "opens_per_s", "reads_per_s", "events_per_s", "load_cpu_us"] {
        assert!(peak[figure].as_f64() > Some(0.0), "{figure}: {peak}");
    }
    assert_eq!(peak["failed"], 0, "{peak}");
    // A slow machine may miss the scenario's targets, so only the matching exit code is checked.
    let is_ok = summary["ok"].as_bool().expect("the summary has a result");
    assert_eq!(output.status.code(), Some(i32::from(!is_ok)), "{summary}");
}

/// Whether the process of any queue node has exited.
fn has_dead_queue_node(cluster: &LocalCluster) -> bool {
    let file = cluster.cluster_file();
    let nodes = file["queue"].as_array().expect("list of nodes");
    nodes.iter().any(|node| {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", node["pid"]));
        // The format is `pid (name) state ...`. The states Z and X mean that the process has
        // exited.
        let stat = stat.unwrap_or_default();
        stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with(['Z', 'X']))
    })
}

#[test]
fn interrupted_scenario_restarts_the_killed_node() {
    let cluster = LocalCluster::start_with_app();
    let mut command = Command::new(binary("tercet-bench"));
    let args = "scenario --users 100 --secs 20 --rate 50 --peak 2 --fault kill-queue --dir";
    command.args(args.split(' ')).arg(cluster.path());
    let command = command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut scenario = command.spawn().expect("start the scenario");
    let deadline = Instant::now() + FAULT_TIMEOUT;
    while !has_dead_queue_node(&cluster) {
        assert!(Instant::now() < deadline, "no queue node was killed");
        std::thread::sleep(Duration::from_millis(10));
    }
    signal(scenario.id(), Signal::TERM);
    let status = scenario.wait().expect("wait for the scenario");
    assert_eq!(status.code(), Some(EXIT_INTERRUPTED), "{status}");
    cluster.wait_until_healthy();
}

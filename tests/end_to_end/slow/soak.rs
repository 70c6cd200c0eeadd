//! `tercet-bench soak`, `billion`, `backlog`, `bystander`, `overload` and `growth` in very short
//! runs. They account for everything, and leave no process and no mount behind.
//!
//! Goals about time are not asserted, because they depend on the machine.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Signal, geteuid};
use serde_json::Value;
use tercet_tests::local::{binary, output_text, signal, temp_dir};

/// Exit code of an interrupted command.
const EXIT_INTERRUPTED: i32 = 3;

fn bench(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(binary("tercet-bench"));
    command.args(line.split_whitespace()).arg("--dir").arg(dir).current_dir(dir);
    command
}

/// The disk faults need root and loop devices. Without them, the tests use the other faults.
fn can_mount() -> bool {
    geteuid().is_root() && Path::new("/dev/loop-control").exists()
}

/// The state of each process that has `dir` in its command line, followed by that line.
fn processes(dir: &Path) -> Vec<String> {
    let describe = |process: fs::DirEntry| {
        let read = |name| fs::read_to_string(process.path().join(name)).ok();
        let line = read("cmdline").filter(|line| line.contains(&*dir.to_string_lossy()))?;
        Some(format!("{} {line}", read("stat")?.rsplit_once(") ")?.1.get(..1)?))
    };
    fs::read_dir("/proc").expect("list the processes").flatten().filter_map(describe).collect()
}

fn assert_nothing_is_left(dir: &Path) {
    let mounts = fs::read_to_string("/proc/mounts").expect("list the mounts");
    assert!(!mounts.contains(&*dir.to_string_lossy()), "{mounts}");
    assert_eq!(processes(dir), [""; 0]);
}

/// Runs a soak test, and returns its report.
fn soak(workload: &str, arguments: &str) -> Value {
    let dir = temp_dir();
    let output = bench(dir.path(), &format!("soak {arguments}")).output().expect("run it");
    let text = output_text(&output);
    assert_nothing_is_left(dir.path());
    let read = |extension| {
        fs::read_to_string(dir.path().join(format!("soak-{workload}.{extension}"))).expect(&text)
    };
    assert!(read("svg").ends_with("</svg>\n"));
    let report: Value = serde_json::from_str(&read("json")).expect("parse the report");
    for (goal, name) in ["accounting", "nodes"].into_iter().enumerate() {
        let goal = &report["goals"][goal];
        assert!(goal["name"] == name && goal["is_met"] == true, "{text}");
    }
    assert_eq!(output.status.code(), Some(i32::from(report["ok"] != true)), "{text}");
    assert!(report["faults"][0].is_object(), "{text}");
    report
}

#[test]
fn soak_accounts_for_the_messages_of_each_queue() {
    let faults = if can_mount() { "hanging-disk,kill,low-disk" } else { "pause,kill,restart" };
    let load = "--secs 12 --rate 30 --consumers 8 --timeout-secs 4 --fault-every-secs 3";
    let report = soak("messages", &format!("{load} --faults {faults}"));
    let queues = report["accounting"].as_object().expect("the queues");
    assert_eq!(queues.len(), 10);
    assert!(queues.values().all(|queue| queue["confirmed"].as_u64() > Some(0)), "{queues:?}");
}

#[test]
fn soak_accounts_for_each_payment_and_refund() {
    let load = "--payments --secs 10 --rate 3 --users 20 --timeout-secs 3 --fault-every-secs 3";
    let report = soak("payments", &format!("{load} --faults pause,restart"));
    assert!(report["accounting"]["refunds"].as_u64() > Some(0), "{}", report["accounting"]);
}

#[test]
fn soak_that_is_interrupted_during_a_fault_removes_its_cluster() {
    let dir = temp_dir();
    let fault = if can_mount() { "hanging-disk" } else { "pause" };
    let line =
        format!("soak --secs 40 --rate 5 --consumers 1 --fault-every-secs 6 --faults {fault}");
    let mut soak = bench(dir.path(), &line).stderr(Stdio::null()).spawn().expect("start it");
    // A process is stopped, or the script that holds a file system frozen is running.
    let is_fault = |process: &String| process.starts_with('T') || process.contains("fsfreeze -f");
    let deadline = Instant::now() + Duration::from_secs(180);
    let has_struck = loop {
        let has_struck = processes(dir.path()).iter().any(is_fault);
        if has_struck || Instant::now() > deadline {
            break has_struck;
        }
        std::thread::sleep(Duration::from_millis(100));
    };
    std::thread::sleep(Duration::from_millis(300));
    signal(soak.id(), Signal::INT);
    assert_eq!(soak.wait().expect("wait for it").code(), Some(EXIT_INTERRUPTED));
    assert!(has_struck);
    assert_nothing_is_left(dir.path());
    assert_eq!(fs::read_dir(dir.path()).expect("list the directory").count(), 0);
}

#[test]
fn billion_continues_on_its_data_after_it_was_killed() {
    let dir = temp_dir();
    let line = "billion --backlog 2048 --kill-every 8s";
    let mistyped = bench(dir.path(), &format!("{line} --queue-flag=--nope")).output();
    assert!(!mistyped.expect("run it").status.success());

    let mut first = bench(dir.path(), line).stderr(Stdio::piped()).spawn().expect("start it");
    let mut progress =
        BufReader::new(first.stderr.take().expect("a pipe")).lines().map_while(Result::ok);
    progress
        .find(|_| rounds_of_billion(dir.path())["kills"].as_u64() > Some(0))
        .expect("a node is killed");
    first.kill().and_then(|()| first.wait()).expect("kill it");

    let before = rounds_of_billion(dir.path())["rounds"].as_array().expect("rounds").clone();
    let messages: u64 =
        before.iter().filter_map(|round| round["messages"]["confirmed"].as_u64()).sum();
    let output =
        bench(dir.path(), &format!("{line} --messages {}", messages + 1)).output().expect("run it");

    let text = output_text(&output);
    assert_nothing_is_left(dir.path());
    assert!(text.contains("ok     accounting") && text.contains("ok     nodes"), "{text}");
    assert_eq!(
        rounds_of_billion(dir.path())["rounds"].as_array().map(Vec::len),
        Some(before.len() + 1)
    );
}

fn rounds_of_billion(dir: &Path) -> Value {
    serde_json::from_slice(&fs::read(dir.join("billion.json")).unwrap_or_default())
        .unwrap_or_default()
}

#[test]
fn backlog_comes_out_of_its_copy_after_a_restart() {
    let dir = temp_dir();
    let line = "backlog --messages 2048 --groups fifo --delay 2s --rate 20 -o json";
    let output = bench(dir.path(), line).output().expect("run it");
    assert_nothing_is_left(dir.path());
    assert!(output.status.success(), "{}", output_text(&output));
    let text = String::from_utf8_lossy(&output.stdout);
    let lines: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let (summary, phases) = lines.split_last().expect("a summary");
    assert_eq!((summary["messages"].as_u64(), phases.len()), (Some(2048), 7), "{text}");
    assert!(phases.iter().all(|phase| phase["peak_memory_mib"].as_u64() > Some(0)), "{text}");
}

#[test]
fn bystander_is_measured_during_each_hog() {
    let dir = temp_dir();
    let line =
        "bystander --messages 2048 --secs 1 --hogs backoff,daily-rates,midnight,fifo-topic -o json";
    let output = bench(dir.path(), line).output().expect("run it");
    assert_nothing_is_left(dir.path());
    let text = String::from_utf8_lossy(&output.stdout);
    let lines: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(lines.len(), 4, "{}", output_text(&output));
    assert!(
        lines.iter().all(|it| it["bystander"]["longest_timer_ms"].as_u64() > Some(500)),
        "{text}"
    );
    assert!(!text.contains("is not served"), "{text}");
}

/// Runs `overload` or `growth` without caps. Returns the rows of its tables.
fn measure(name: &str, arguments: &str) -> Vec<Value> {
    let dir = temp_dir();
    let line = format!("{} --cores 0 --secs 2 --results . {arguments}", name.replace('-', " "));
    let output = bench(dir.path(), &line).output().expect("run it");
    let text = output_text(&output);
    assert_nothing_is_left(dir.path());
    let lines = fs::read_to_string(dir.path().join(format!("{name}.jsonl"))).expect(&text);
    let mut rows: Vec<Value> =
        lines.lines().map(|line| serde_json::from_str(line).expect("parse JSON")).collect();
    let summary = rows.pop().expect("a summary");
    let mut goals = summary["goals"].as_array().expect("goals").iter();
    let accounting = goals.find(|goal| goal["name"].to_string().contains("accounting"));
    assert!(accounting.is_some_and(|goal| goal["is_met"] == true), "{text}");
    assert_eq!(output.status.code(), Some(i32::from(summary["ok"] != true)), "{text}");
    rows
}

#[test]
fn overload_offers_five_times_the_capacity_through_sqs() {
    let rows = measure("overload-queue", "--capacity 30");
    let peak = rows.iter().find(|row| row["table"] == "phases" && row["phase"] == "5x");
    let peak = peak.expect("the peak has a row");
    assert!(peak["offered_per_s"] == 150.0 && peak["failed"] == 0, "{peak}");
    assert!(peak["deletes_per_s"].as_f64() > Some(0.0), "{peak}");
}

#[test]
fn overload_brings_five_times_the_people_and_counts_their_shares() {
    let rows = measure("overload-app", "--capacity 10 --users-per-node 20 --send-every-secs 5");
    let peak = rows.iter().find(|row| row["table"] == "phases" && row["phase"] == "peak");
    let peak = peak.expect("the peak has a row");
    assert!(peak["people"] == 50 && peak["shares_per_s"].as_f64() > Some(0.0), "{peak}");
}

#[test]
fn fan_out_tells_each_phone_of_a_packet_in_less_than_a_kilobyte() {
    let dir = temp_dir();
    let output = bench(dir.path(), "fan-out --phones 20").output().expect("run it");
    assert_nothing_is_left(dir.path());
    assert!(
        output_text(&output).contains("ok     size for each phone"),
        "{}",
        output_text(&output)
    );
}

#[test]
fn growth_counts_the_calls_between_nodes_for_each_share() {
    let rows = measure(
        "growth-app",
        "--nodes --cost-nodes 3 --users-per-node 10 --rate 20 --send-every-secs 2",
    );
    for figure in ["cpu_with_idle_us", "bytes", "calls_with_idle", "idle_calls_per_s"] {
        assert!(rows[0][figure].as_f64() > Some(0.0), "{figure}: {}", rows[0]);
    }
}

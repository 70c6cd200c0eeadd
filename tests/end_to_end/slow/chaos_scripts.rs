//! The fault scripts in `cluster/chaos`. Each prints its usage and undoes its fault, and no fault
//! loses a message of the [`CheckedLoad`] that runs meanwhile.

use std::process::Command;
use std::time::{Duration, Instant};

use tercet_tests::local::{LocalCluster, binary};
use tercet_tests::skipped::report_skip;

use crate::chaos_scripts::{CANNOT_INJECT, run_script, script, script_command};
use crate::checked_load::CheckedLoad;
use crate::fixtures::KillOnDrop;

const SCRIPTS: [&str; 12] = [
    "kill", "pause", "net", "disk", "fsync", "corrupt", "delay", "flood", "catch-up", "replace",
    "table", "clients",
];

#[test]
fn scripts_print_usage_and_reject_a_missing_cluster() {
    for name in SCRIPTS {
        let help = Command::new(script(name)).arg("--help").output().expect("run the script");
        assert!(help.status.success() && help.stdout.starts_with(b"usage:"), "{name}: {help:?}");
    }
    let refused =
        Command::new(script("kill")).args(["--dir", "/nowhere"]).output().expect("run the script");
    assert_eq!(refused.status.code(), Some(CANNOT_INJECT), "{refused:?}");
}

#[test]
fn a_full_disk_is_refused_where_it_would_not_be_tested() {
    let cluster = LocalCluster::start();
    cluster.run_ok(&["dev", "kill", "3"]);
    let is_root = rustix::process::geteuid().is_root();
    for (nodes, expected) in [
        (&["full", "1", "2"][..], "takes one node"),
        (&["full", "all"], "takes one node"),
        (&["full", "3"], if is_root { "does not run" } else { "needs root" }),
    ] {
        let output = run_script(&cluster, "disk", nodes);
        assert_eq!(output.status.code(), Some(CANNOT_INJECT), "{nodes:?}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
    }
}

#[test]
fn kills_and_pauses_lose_no_message_and_all_nodes_recover() {
    let cluster = LocalCluster::start();
    let load = CheckedLoad::start(&cluster);
    let faults: [(&str, &[&str]); 3] = [
        ("kill", &["--target", "leader", "--times", "2"]),
        ("pause", &["--target", "any", "--times", "1", "--secs", "2"]),
        ("kill", &["--target", "majority", "--times", "1"]),
    ];
    for (name, args) in faults {
        let output = run_script(&cluster, name, args);
        assert!(output.status.success(), "{name} {args:?}: {output:?}");
    }
    load.stop_and_check();
    cluster.wait_until_healthy();
}

/// The nodes have file systems of their own until this is dropped.
pub(super) struct Volumes<'a>(&'a LocalCluster);

impl<'a> Volumes<'a> {
    /// Reports a skip and returns `None` if this machine cannot mount them.
    pub(super) fn mount(cluster: &'a LocalCluster, nodes: &str) -> Option<Self> {
        let volumes = Self(cluster);
        let mounted = run_script(cluster, "disk", &["mount", nodes, "--mb", "512"]);
        if mounted.status.code() == Some(CANNOT_INJECT) {
            report_skip(String::from_utf8_lossy(&mounted.stderr).trim());
            return None;
        }
        assert!(mounted.status.success(), "{mounted:?}");
        Some(volumes)
    }
}

impl Drop for Volumes<'_> {
    fn drop(&mut self) {
        run_script(self.0, "disk", &["unmount", "all"]);
    }
}

#[test]
fn power_failures_of_all_nodes_lose_no_message() {
    let cluster = LocalCluster::start();
    let Some(_volumes) = Volumes::mount(&cluster, "all") else { return };
    // A container or another test may get copies of these mounts.
    let namespace = Command::new("unshare").args(["--mount", "sleep", "600"]).spawn();
    let _namespace = KillOnDrop(namespace.expect("run unshare"));
    let load = CheckedLoad::start(&cluster);

    let output = run_script(&cluster, "disk", &["repeat", "--target", "all", "--times", "3"]);
    assert!(output.status.success(), "{output:?}");
    load.stop_and_check();
}

#[test]
fn pause_ends_when_its_script_is_killed() {
    let cluster = LocalCluster::start();
    let stat = format!("/proc/{}/stat", cluster.cluster_file()["queue"][0]["pid"]);
    let mut script = script_command(&cluster, "pause", &["--target", "1", "--secs", "3600"]);
    let mut script = script.spawn().expect("start the script");
    let has_paused = wait_for_pause(&stat, true);
    script.kill().expect("kill the script");
    script.wait().expect("wait for the script");
    assert!(has_paused, "the node was never paused");
    assert!(wait_for_pause(&stat, false), "the node stays paused");
}

/// Waits until a process is paused, or until it is not. `stat` is the path of its state in `/proc`.
fn wait_for_pause(stat: &str, is_paused: bool) -> bool {
    let deadline = Instant::now() + Duration::from_secs(60);
    while std::fs::read_to_string(stat).expect("the node runs").contains(") T ") != is_paused {
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    true
}

#[test]
fn delayed_replication_traffic_leaves_the_cluster_healthy() {
    let cluster = LocalCluster::start();
    let setup = run_script(&cluster, "net", &["setup"]);
    if setup.status.code() == Some(CANNOT_INJECT) {
        let error = String::from_utf8_lossy(&setup.stderr).into_owned();
        assert!(error.contains("needs root and a kernel with nftables"), "{setup:?}");
        tercet_tests::skipped::report_skip(&error);
        return;
    }
    assert!(setup.status.success(), "{setup:?}");
    let delayed = run_script(&cluster, "delay", &["--ms", "30", "--secs", "3"]);
    let summary: serde_json::Value =
        serde_json::from_slice(&delayed.stdout).expect("parse the summary");
    assert!(delayed.status.success(), "{delayed:?}");
    assert!(
        summary["chunks"].as_u64().is_some_and(|chunks| chunks > 20),
        "heartbeats must pass through the proxies: {summary}"
    );
    let killed = run_script(&cluster, "kill", &["--target", "1", "--times", "1"]);
    assert!(killed.status.success(), "{killed:?}");
    // The firewall rules identify a node by its Unix group id, which `net setup` has assigned.
    let status = std::fs::read_to_string(format!(
        "/proc/{}/status",
        cluster.cluster_file()["queue"][0]["pid"]
    ));
    let status = status.expect("the node was restarted");
    assert!(status.contains("Gid:\t97001\t"), "a restarted node must keep its gid: {status}");
    let teardown = run_script(&cluster, "net", &["teardown"]);
    assert!(teardown.status.success(), "{teardown:?}");
    let refused = run_script(&cluster, "net", &["ring"]);
    assert!(
        refused.status.code() == Some(CANNOT_INJECT)
            && refused.stderr.starts_with(b"error: node 1 has no group id"),
        "{refused:?}"
    );
}

#[test]
fn boto3_behind_haproxy_outlasts_a_silent_machine_bad_networks_and_a_bad_time_server() {
    let failures = "follower's machine|link breaks|follower's network|all clocks jump ahead";
    let output = Command::new(script("clients"))
        .args(["--only", failures, "--slack", "2"])
        .env("TERCET_BIN", binary("tercet").with_file_name(""))
        .output()
        .expect("run the script");
    if output.status.code() == Some(CANNOT_INJECT) {
        return report_skip(String::from_utf8_lossy(&output.stderr).trim());
    }
    assert!(output.status.success(), "{output:?}");
}

//! A node with a sick disk steps down, and the health, the metrics and `/readyz` say so.

use std::process::Command;
use std::time::Duration;

use tercet_tests::local::{LocalCluster, binary, output_text};
use tercet_wait::Wait;

use super::traces::http_get;
use crate::chaos_scripts::{CANNOT_INJECT, run_script};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A page of the node at `position` in the list `kind` of the cluster's file.
fn page(cluster: &LocalCluster, kind: &str, position: usize, path: &str) -> String {
    http_get(cluster.cluster_file()[kind][position]["http"].as_str().expect("address"), path)
}

#[track_caller]
fn wait_for(texts: &[&str], read: impl Fn() -> String) {
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
    loop {
        let page = read();
        if texts.iter().all(|text| page.contains(text)) {
            return;
        }
        wait.sleep_blocking(format_args!("no {texts:?} in:\n{page}"));
    }
}

/// Moves the data of node 2 back from its own file system.
struct UnmountOnDrop<'a>(&'a LocalCluster);

impl Drop for UnmountOnDrop<'_> {
    fn drop(&mut self) {
        run_script(self.0, "disk", &["unmount", "2"]);
    }
}

#[test]
fn idle_leader_with_a_frozen_file_system_hands_over_and_is_not_ready() {
    let cluster = LocalCluster::start();
    let mounted = run_script(&cluster, "disk", &["mount", "2"]);
    if mounted.status.code() == Some(CANNOT_INJECT) {
        return tercet_tests::skipped::report_skip(&output_text(&mounted));
    }
    let _unmount = UnmountOnDrop(&cluster);
    // The node's own log hangs too.
    cluster.run_ok(&["dev", "kill", "2"]);
    std::fs::remove_file(cluster.path().join("2.log")).expect("remove the log");
    std::os::unix::fs::symlink("2/node.log", cluster.path().join("2.log")).expect("link the log");
    cluster.run_ok(&["dev", "start", "2"]);
    cluster.run_ok(&["queue", "create", "orders"]);
    // Node 2 is the preferred leader of shard 1.
    wait_for(&["tercet_shard_leader{shard=\"1\"} 1"], || page(&cluster, "queue", 1, "/metrics"));

    std::thread::scope(|scope| {
        // The script checks the time of the handover, and what `tercet cluster status` says.
        let frozen = scope.spawn(|| run_script(&cluster, "disk", &["freeze", "2", "--hang", "12"]));
        wait_for(&[" 503 ", "disk"], || page(&cluster, "queue", 1, "/readyz"));
        let problem = "tercet_problem{kind=\"degraded\",severity=\"warning\",reason=\"node 2: the disk hangs\"}";
        wait_for(&[problem], || page(&cluster, "queue", 0, "/metrics"));
        wait_for(&[" 200 "], || page(&cluster, "queue", 0, "/readyz"));
        let server = cluster.queue_addresses().swap_remove(1);
        let mut send = Command::new(binary("tercet"));
        send.args(["queue", "send", "orders", "x", "--server", &server]);
        let sent = send.output().expect("run tercet");
        assert!(sent.status.success(), "{}", output_text(&sent));
        assert!(!frozen.is_finished(), "the checks ran during the fault");
        let frozen = frozen.join().expect("join the thread");
        assert!(frozen.status.success(), "{}", output_text(&frozen));
    });
}

#[test]
fn full_disks_on_all_nodes_make_both_servers_unavailable_but_leave_them_ready() {
    let cluster = LocalCluster::start_with_app();
    cluster.run_ok(&["dev", "down"]);
    // Require more free space than any disk has.
    let env = [("TERCET_MIN_DISK_FREE_BYTES", "9000000000000000000"), ("TERCET_TIMER_SCALE", "2")];
    cluster.run_ok_with_env(&["dev", "up", "--app"], &env);

    let reasons = [
        "unavailable",
        "node 1: the disk is nearly full",
        "Free or add space",
        "queue shard 1: sends are refused",
        "app shard 1 (ledger of set 0): sends are refused",
    ];
    wait_for(&reasons, || output_text(&cluster.run(&["cluster", "status"])));
    for (kind, health) in [("queue", "tercet_cluster_health 2"), ("app", "app_cluster_health 2")] {
        for position in 0..3 {
            wait_for(&[health, "sends are refused"], || page(&cluster, kind, position, "/metrics"));
            wait_for(&[" 200 "], || page(&cluster, kind, position, "/readyz"));
        }
    }
}

//! Runs `tercet-bench check messages` in the background while a test injects faults. That command
//! sends and consumes messages, and checks that none is lost or duplicated.

use std::io::Read as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tercet_tests::local::{LocalCluster, binary, signal};
use tercet_wait::Wait;

use crate::fixtures::KillOnDrop;

/// A running load. Dropping it kills the process.
pub(crate) struct CheckedLoad {
    process: KillOnDrop,
}

impl CheckedLoad {
    /// Starts the load. Returns once it has sent messages, so that a fault cannot precede it.
    pub(crate) fn start(cluster: &LocalCluster) -> Self {
        let mut command = Command::new(binary("tercet-bench"));
        command.args("check messages --secs 600 --messages 1001 --rate 2000 -o json".split(' '));
        // The check ends only when the deliveries that a fault has interrupted are repeated.
        command.args(["--lease-secs", "10"]);
        command.arg("--dir").arg(cluster.path()).stdout(Stdio::piped());
        let load = Self { process: KillOnDrop(command.spawn().expect("start the load")) };
        let has_sent = || {
            let queues = cluster.run_json(&["queue", "list", "check-"]);
            let Some(queue) = queues[0]["queue"].as_str() else { return false };
            cluster.run_json(&["queue", "describe", queue])["sent"].as_u64() > Some(0)
        };
        let wait = Wait::up_to(Duration::from_secs(60)).every(Duration::from_millis(50));
        while !has_sent() {
            wait.sleep_blocking("the load did not start");
        }
        load
    }

    /// Stops the load and checks that no message was lost, duplicated or delivered after its ack.
    pub(crate) fn stop_and_check(mut self) {
        let child = &mut self.process.0;
        signal(child.id(), Signal::INT);
        let mut output = String::new();
        let mut stdout = child.stdout.take().expect("stdout is piped");
        stdout.read_to_string(&mut output).expect("read the report");
        assert!(child.wait().expect("wait for the load").success(), "{output}");
        let report: Value = serde_json::from_str(&output).expect("parse the report");
        assert!(report["confirmed"].as_u64() > Some(1_000), "{report}");
        for violation in ["lost", "duplicated", "delivered_after_ack"] {
            assert_eq!(report[violation], 0, "{report}");
        }
    }
}

//! `tercet-bench check messages` in the background, as the load during a fault.

use std::io::Read as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use tests::local::{LocalCluster, binary, signal};

/// A running load. Dropping it kills the process.
pub(crate) struct CheckedLoad(Child);

impl CheckedLoad {
    /// Starts the load. Returns once it has sent messages, so that a fault cannot precede it.
    pub(crate) fn start(cluster: &LocalCluster) -> Self {
        let mut command = Command::new(binary("tercet-bench"));
        command.args("check messages --secs 600 --messages 1001 --rate 2000 -o json".split(' '));
        command.arg("--dir").arg(cluster.path()).stdout(Stdio::piped());
        let load = Self(command.spawn().expect("start the load"));
        let has_sent = || {
            let queues = cluster.run_json(&["queue", "list", "check-"]);
            let Some(queue) = queues[0]["queue"].as_str() else { return false };
            cluster.run_json(&["queue", "describe", queue])["sent"].as_u64() > Some(0)
        };
        let deadline = Instant::now() + Duration::from_secs(60);
        while !has_sent() {
            assert!(Instant::now() < deadline, "the load did not start");
            std::thread::sleep(Duration::from_millis(50));
        }
        load
    }

    /// Stops the load and checks that no message was lost, duplicated or delivered after its ack.
    pub(crate) fn stop_and_check(mut self) {
        signal(self.0.id(), Signal::INT);
        let mut output = String::new();
        let mut stdout = self.0.stdout.take().expect("stdout is piped");
        stdout.read_to_string(&mut output).expect("read the report");
        assert!(self.0.wait().expect("wait for the load").success(), "{output}");
        let report: Value = serde_json::from_str(&output).expect("parse the report");
        assert!(report["acknowledged"].as_u64() > Some(1_000), "{report}");
        for violation in ["lost", "doubled", "returned"] {
            assert_eq!(report[violation], 0, "{report}");
        }
    }
}

impl Drop for CheckedLoad {
    fn drop(&mut self) {
        // Fails if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

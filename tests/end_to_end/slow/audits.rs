//! `redpacket-app audit` while nodes are down or hang.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};

use tercet_tests::local::{LocalCluster, binary, output_text};

use crate::fixtures::KillOnDrop;

#[test]
fn an_audit_outlasts_a_short_loss_of_the_majority() {
    let cluster = LocalCluster::start_with_app();
    for node in ["a2", "a3"] {
        cluster.run_ok(&["dev", "kill", node]);
    }

    let mut command = Command::new(binary("redpacket-app"));
    command.args(["audit", "--dir"]).arg(cluster.path());
    command.stdout(Stdio::null()).stderr(Stdio::piped());
    let mut audit = KillOnDrop(command.spawn().expect("it runs"));
    let mut stderr = BufReader::new(audit.0.stderr.take().expect("a pipe"));
    let mut notes = String::new();
    while !notes.contains("trying again") {
        let bytes = stderr.read_line(&mut notes).expect("read a line");
        assert!(bytes > 0, "the audit has ended: {notes}");
    }

    cluster.run_ok(&["dev", "start", "a2"]);
    stderr.read_to_string(&mut notes).expect("read the rest");
    assert!(audit.0.wait().expect("it ends").success(), "{notes}");
}

#[test]
fn an_audit_names_the_nodes_that_hang_and_does_not_wait_for_them() {
    let cluster = LocalCluster::start_with_app();
    for node in ["a1", "a2"] {
        cluster.run_ok(&["dev", "kill", node, "--signal", "STOP"]);
    }

    let audit = cluster.run(&["audit"]);
    for node in ["a1", "a2"] {
        cluster.run_ok(&["dev", "kill", node, "--signal", "9"]);
    }

    let text = output_text(&audit);
    assert!(!audit.status.success(), "{text}");
    // A wait for them would have used up the time for retries.
    for expected in ["node a1: no response", "node a2: no response", "trying again"] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[test]
fn a_full_audit_does_not_pass_without_all_replicas() {
    let cluster = LocalCluster::start_with_app();
    cluster.wait_until_healthy();
    let complete = cluster.run_ok(&["audit", "--full"]);
    assert!(complete.contains("all 13 invariants hold"), "{complete}");

    cluster.run_ok(&["dev", "kill", "a3"]);
    let incomplete = cluster.run(&["audit", "--full"]);
    let text = output_text(&incomplete);
    assert_eq!(incomplete.status.code(), Some(3), "{text}");
    assert!(text.contains("12 of 13 invariants hold") && text.contains("node a3"), "{text}");

    let plain = cluster.run_ok(&["audit"]);
    assert!(plain.contains("the replicas were not compared"), "{plain}");
}

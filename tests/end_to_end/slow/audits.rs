//! `redpacket-app audit` while the sets elect their leaders.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};

use tercet_tests::local::{LocalCluster, binary};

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

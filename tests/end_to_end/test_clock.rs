//! The clock, the reset and the chaos of `tercet dev`. Most cases are in `tests/sqs/test_dev.py`.

use std::process::Command;

use tercet_tests::local::{LocalCluster, output_text};

use crate::sns::run;
use crate::sqs::{TIMEOUT, install, nodes, program};

fn run_case(case: &str, server_args: &[&str]) {
    run(program(&install("tests/sqs/venv"), "test_dev.py").arg(case), server_args, TIMEOUT);
}

#[cfg(feature = "slow")]
#[test]
fn everything_that_becomes_due_happens_during_an_advance() {
    run_case("Clock", &["--keys", "--queue", "declared"]);
}

#[cfg(feature = "slow")]
#[test]
fn chaos_does_what_sqs_may_do_and_repeats() {
    run_case("Chaos", &["--chaos", "7"]);
}

#[test]
fn a_cluster_has_no_routes_for_tests() {
    let cluster = LocalCluster::start();
    cluster.run_ok(&["queue", "create", "orders"]);
    for route in ["reset", "clock/advance?by=30d"] {
        let mut curl = Command::new("curl");
        curl.args(["-fsS", "--noproxy", "*", "-X", "POST"]);
        let output = curl.arg(format!("http://{}/_tercet/{route}", nodes(&cluster)[0].1)).output();
        let output = output.expect("run curl");
        assert!(output_text(&output).contains("error: 4"), "{route}: {}", output_text(&output));
    }
    cluster.run_ok(&["queue", "describe", "orders"]);
}

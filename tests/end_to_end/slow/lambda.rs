//! `tercet run` with AWS's runtime clients. The programs are in `tests/lambda`. The client for
//! Node.js takes minutes to compile.

use tercet_tests::local::{LocalCluster, binary, output_text};

use super::install_or_skip;
use crate::sns::run;
use crate::sqs::{ClientProcess, TIMEOUT, install, nodes, program, start_load_balancer};

#[test]
fn events_batches_failures_and_signals_are_those_of_lambda() {
    run(&mut program(&install("tests/sqs/venv"), "../lambda/test_run.py"), &[], TIMEOUT);
}

/// Runs `load.py`, which kills the handler, and kills the leader twice meanwhile.
fn book_orders_under_kills(arguments: &[&str]) {
    let cluster = LocalCluster::start();
    let addresses = nodes(&cluster).into_iter().map(|(_, http)| http).collect();
    let (_balancer, url) = start_load_balancer(addresses);
    let mut load = program(&install("tests/sqs/venv"), "../lambda/load.py");
    load.args(arguments).env("TERCET_PROGRAM", binary("tercet")).env("TERCET_DIR", cluster.path());
    let mut load = ClientProcess::start_with_url(cluster.path(), "load", &url, &mut load);
    load.wait_for_progress(5);
    for _ in 0..2 {
        let leader = cluster.kill_leader();
        load.wait_for_progress(5);
        cluster.run_ok(&["dev", "start", &leader]);
        cluster.wait_until_healthy();
    }
    load.close_stdin();
    load.finish_within(TIMEOUT);
}

#[test]
fn a_python_handler_loses_nothing_when_it_and_the_leader_are_killed() {
    book_orders_under_kills(&["python"]);
}

#[test]
fn a_node_handler_loses_nothing_when_it_and_the_leader_are_killed() {
    if let Some(node_modules) = install_or_skip("tests/lambda/install") {
        book_orders_under_kills(&["node", &node_modules]);
    }
}

#[test]
fn the_guide_to_lambda_handlers_works_as_written() {
    let Some(node_modules) = install_or_skip("tests/lambda/install") else { return };
    let mut reader = program(&install("tests/sqs/venv"), "test_pages.py");
    reader.arg("docs/develop/lambda.md");
    reader.env("TERCET_PROGRAM", binary("tercet")).env("NODE_MODULES", node_modules);
    let output = reader.output().expect("run the reader");
    assert!(output.status.success(), "{}", output_text(&output));
}

//! The programs in `examples`, behind the generated HAProxy with TLS and key pairs.

use std::path::Path;
use std::process::Command;

use tercet_tests::local::{LocalCluster, binary};
use tercet_tests::repository::root;
use tercet_tests::skipped::report_skip;

use super::install_or_skip;
use crate::sqs::{ClientProcess, HAPROXY, TIMEOUT, install};

/// Runs a test of `tests/examples` with each of these examples that can be built here.
fn run_with(test: &str, examples: &[&str]) {
    if !Path::new(HAPROXY).exists() {
        return report_skip("the examples need HAProxy");
    }
    let builds = examples.iter().map(|name| format!("tests/examples/build {name}"));
    let folders: Vec<String> = builds.filter_map(|script| install_or_skip(&script)).collect();
    if folders.is_empty() {
        return;
    }

    let mut command = Command::new(install("tests/sqs/venv"));
    command.arg(root().join("tests/examples").join(test)).args(folders);
    run_behind_haproxy(&mut command, &[]);
}

/// Runs a test that uses `tests/examples/testbed.py`. `flags` are further ones of `tercet dev up`.
pub(super) fn run_behind_haproxy(test: &mut Command, flags: &[&str]) {
    let cluster = LocalCluster::empty();
    let up = "dev up --tls --keys --queue-shards 1 --queue-flag=--tls-open=http \
              --queue-flag=--proxy=127.0.0.2";
    let token = [("TERCET_METRICS_TOKEN", "a-token-of-at-least-thirty-two-bytes")];
    cluster
        .run_ok_with_env(&up.split(' ').chain(flags.iter().copied()).collect::<Vec<_>>(), &token);

    test.env("TERCET_PROGRAM", binary("tercet")).envs(token);
    ClientProcess::start_with_url(cluster.path(), "examples", "", test).finish_within(3 * TIMEOUT);
}

#[test]
fn each_language_stores_every_send_once_while_the_nodes_are_killed_in_turn() {
    run_with("test_languages.py", &["python", "node", "go", "java"]);
}

#[test]
fn the_bank_balances_to_the_fen() {
    run_with("test_bank.py", &["bank"]);
}

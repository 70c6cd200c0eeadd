//! Unmodified AWS clients against `tercet dev`: all of SNS, AWS's extended client and OpenTofu. The
//! programs are in `tests/sqs`.

use std::process::Command;
use std::time::Duration;

use tercet_tests::local::{output_text, temp_dir};
use tercet_tests::repository::root;
use tercet_tests::skipped::report_skip;

use crate::dev_server::DevServer;
use crate::sqs::{ClientProcess, TIMEOUT, install, packages, program};

/// The environment variable that `tests/run --all` sets.
const ALL_VARIABLE: &str = "RUN_ALL_TESTS";
/// The AWS provider waits for four minutes in all, as if its changes had to spread through AWS.
const OPENTOFU_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs a client against a new test server, which is started with `server_args`.
fn run(client: &mut Command, server_args: &[&str], timeout: Duration) {
    let (server, dir) = (DevServer::start(server_args), temp_dir());
    let url = server.banner_field("http");
    ClientProcess::start_with_url(dir.path(), "client", url, client).finish_within(timeout);
}

/// Like [`program`], for one that reports its failures on stdout. A failed test shows stderr.
fn with_output_on_stderr(interpreter: &str, file: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"exec "$@" >&2"#, "sh", interpreter]);
    shell.arg(root().join("tests/sqs").join(file));
    shell
}

fn python_with_moto(file: &str) -> Command {
    let python = install("tests/sqs/venv");
    let mut command = program(&python, file);
    command.env("PYTHONPATH", packages(&python, "moto"));
    command
}

#[test]
fn boto3_uses_all_of_sns_and_loses_no_message() {
    run(&mut python_with_moto("test_sns.py"), &[], TIMEOUT);
}

#[test]
fn http_subscribers_need_no_key_where_keys_are_checked() {
    let mut client = python_with_moto("test_sns.py");
    client.args(["Http", "Identity"]).env("KEYS_ARE_CHECKED", "yes");
    run(&mut client, &["--keys"], TIMEOUT);
}

#[test]
fn the_extended_client_keeps_large_bodies_in_s3() {
    run(&mut python_with_moto("test_extended_client.py"), &[], TIMEOUT);
}

#[test]
fn the_javascript_sdk_uses_filters_batches_and_fifo_topics() {
    install("tests/web/install");
    run(&mut with_output_on_stderr("node", "test_sns.js"), &[], TIMEOUT);
}

#[test]
fn opentofu_applies_queues_and_topics_and_its_next_plan_is_empty() {
    if std::env::var_os(ALL_VARIABLE).is_none() {
        return report_skip("OpenTofu runs only with: ./tests/run --all");
    }
    let installer = Command::new(root().join("tests/sqs/tofu/install")).output();
    let installer = installer.expect("run the installer");
    if !installer.status.success() {
        let output = output_text(&installer);
        return report_skip(output.lines().last().unwrap_or("could not install OpenTofu"));
    }
    run(&mut with_output_on_stderr("bash", "tofu/run"), &[], OPENTOFU_TIMEOUT);
}

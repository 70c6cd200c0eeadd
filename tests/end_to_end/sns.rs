//! Unmodified AWS clients against `tercet dev`: all of SNS, and AWS's extended client. The programs
//! are in `tests/sqs`.

use std::process::Command;
use std::time::Duration;

use tercet_tests::local::{binary, temp_dir};
use tercet_tests::repository::root;

use crate::dev_server::DevServer;
use crate::sqs::{ClientProcess, TIMEOUT, install, packages, program};

/// Runs a client against a new test server, which is started with `server_args`. The client can
/// also run `$TERCET_PROGRAM` against it.
pub(crate) fn run(client: &mut Command, server_args: &[&str], timeout: Duration) {
    let (server, dir) = (DevServer::start(server_args), temp_dir());
    let url = server.banner_field("http");
    client
        .env("TERCET_PROGRAM", binary("tercet"))
        .env("TERCET_SERVER", server.banner_field("grpc"));
    ClientProcess::start_with_url(dir.path(), "client", url, client).finish_within(timeout);
}

/// Like [`program`], for one that reports its failures on stdout. A failed test shows stderr.
pub(crate) fn with_output_on_stderr(interpreter: &str, file: &str) -> Command {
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

#[cfg(feature = "clients")]
#[test]
fn boto3_uses_all_of_sns_and_loses_no_message() {
    run(&mut python_with_moto("test_sns.py"), &[], TIMEOUT);
}

#[cfg(feature = "slow")]
#[test]
fn http_subscribers_need_no_key_where_keys_are_checked() {
    let mut client = python_with_moto("test_sns.py");
    client.args(["Http", "Identity"]).env("KEYS_ARE_CHECKED", "yes");
    run(&mut client, &["--keys"], TIMEOUT);
}

#[cfg(feature = "clients")]
#[test]
fn the_extended_client_keeps_large_bodies_in_s3() {
    run(&mut python_with_moto("test_extended_client.py"), &[], TIMEOUT);
}

#[cfg(feature = "clients")]
#[test]
fn the_javascript_sdk_uses_filters_batches_and_fifo_topics() {
    install("tests/web/install");
    run(&mut with_output_on_stderr("node", "test_sns.js"), &[], TIMEOUT);
}

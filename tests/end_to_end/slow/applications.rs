//! Other people's workers and SDKs with the settings of our guides. The programs are in
//! `tests/applications`.

use std::path::Path;
use std::process::Command;

use tercet_tests::single_node::free_ports;
use tercet_tests::skipped::report_skip;

use super::examples::run_behind_haproxy;
use super::install_or_skip;
use crate::sns::run;
use crate::sqs::{HAPROXY, TIMEOUT, install, program};

/// A test, with the folders of the applications that can be built here as its arguments.
fn with_applications(test: &str) -> Command {
    install("tests/web/install");
    let mut command = program(&install("tests/sqs/venv"), &format!("../applications/{test}"));
    for language in ["go", "java"] {
        command.args(install_or_skip(&format!("tests/applications/build {language}")));
    }
    command
}

/// Whether strace may attach to a process that it has not started.
fn can_trace() -> bool {
    let traced =
        Command::new("sh").args(["-c", "sleep 2 & strace -qq -o /dev/null -p $!"]).output();
    traced.is_ok_and(|output| output.status.success())
}

#[test]
fn workers_keep_running_through_throttling_overload_a_deployment_and_a_rolling_restart() {
    if !Path::new(HAPROXY).exists() {
        return report_skip("the running applications need HAProxy");
    }

    let mut test = with_applications("test_running.py");
    for language in ["python", "node", "go", "java"] {
        test.args(install_or_skip(&format!("tests/examples/build {language}")));
    }
    if can_trace() {
        test.env("CAN_TRACE", "yes");
    } else {
        report_skip("the overload of the running applications needs strace, and root");
    }

    let issuer = format!("http://127.0.0.1:{}", free_ports()[0]);
    test.env("ISSUER", &issuer);
    run_behind_haproxy(
        &mut test,
        &["--queue-flag=--key-rate=60", &format!("--queue-flag=--oidc-issuer={issuer}")],
    );
}

#[test]
fn each_sdk_retries_each_temporary_error() {
    run(&mut with_applications("test_retries.py"), &[], TIMEOUT);
}

#[test]
fn the_go_cdk_passes_its_own_conformance_tests() {
    let Some(folder) = install_or_skip("tests/applications/build go") else { return };
    let mut tests = Command::new("sh");
    tests.args(["-c", "\"$0/bin/conformance\" -test.v -test.run 'Conformance|FIFO' >&2", &folder]);
    run(tests.env("AWS_EC2_METADATA_DISABLED", "true"), &[], TIMEOUT);
}

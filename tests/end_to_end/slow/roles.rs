//! Roles, with AWS's SDKs and the tokens of a real API server of Kubernetes. The cases are in
//! `tests/deploy/roles.py`.

use std::process::Command;

use tercet_tests::local::{binary, output_text};
use tercet_tests::repository::root;
use tercet_tests::skipped::report_skip;

use crate::sqs::install;

/// Exit code of the script on a machine that cannot run it.
const EXIT_SKIPPED: i32 = 77;

#[test]
fn pods_assume_roles_and_forged_tokens_are_refused() {
    install("tests/web/install");
    let mut python = Command::new(install("tests/sqs/venv"));
    python.arg(root().join("tests/deploy/roles.py")).arg(binary("tercet").with_file_name(""));
    let output = python.output().expect("run Python");
    if output.status.code() == Some(EXIT_SKIPPED) {
        report_skip("the test of roles needs conda, and Linux namespaces");
        return;
    }
    assert!(output.status.success(), "{}", output_text(&output));
}

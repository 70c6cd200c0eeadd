//! OpenTofu with the unmodified AWS provider, against `tercet dev`. Its files are in
//! `tests/sqs/tofu`.

use std::process::Command;
use std::time::Duration;

use tercet_tests::local::output_text;
use tercet_tests::repository::root;
use tercet_tests::skipped::report_skip;

use crate::sns::{run, with_output_on_stderr};

/// The AWS provider waits for four minutes in all, as if its changes had to spread through AWS.
const OPENTOFU_TIMEOUT: Duration = Duration::from_secs(600);

#[test]
fn opentofu_applies_queues_and_topics_and_its_next_plan_is_empty() {
    let installer = Command::new(root().join("tests/sqs/tofu/install")).output();
    let installer = installer.expect("run the installer");
    if !installer.status.success() {
        let output = output_text(&installer);
        return report_skip(output.lines().last().unwrap_or("could not install OpenTofu"));
    }
    run(&mut with_output_on_stderr("bash", "tofu/run"), &[], OPENTOFU_TIMEOUT);
}

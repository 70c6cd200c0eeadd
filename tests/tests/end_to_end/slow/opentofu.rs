//! OpenTofu with the unmodified AWS provider, against `tercet dev`. Its files are in
//! `tests/sqs/tofu`.

use std::time::Duration;

use super::install_or_skip;
use crate::sns::{run, with_output_on_stderr};

/// The AWS provider waits for four minutes in all, as if its changes had to spread through AWS.
const OPENTOFU_TIMEOUT: Duration = Duration::from_secs(600);

#[test]
fn opentofu_applies_queues_and_topics_and_its_next_plan_is_empty() {
    if install_or_skip("tests/sqs/tofu/install").is_some() {
        run(&mut with_output_on_stderr("bash", "tofu/run"), &[], OPENTOFU_TIMEOUT);
    }
}

//! OpenTofu with the unmodified AWS provider, against a node without any `--ignore`. Its files are
//! in `tests/sqs/tofu`.

use std::time::Duration;

use tercet_tests::local::binary;
use tercet_tests::single_node::SingleNode;

use super::install_or_skip;
use crate::sns::with_output_on_stderr;
use crate::sqs::ClientProcess;

/// The AWS provider waits for four minutes in all, as if its changes had to spread through AWS.
const OPENTOFU_TIMEOUT: Duration = Duration::from_secs(600);

#[test]
fn opentofu_applies_queues_and_topics_and_its_next_plan_is_empty() {
    if install_or_skip("tests/sqs/tofu/install").is_some() {
        let node = SingleNode::with_keys(&[]).wait_until_ready();
        let mut tofu = with_output_on_stderr("bash", "tofu/run");
        tofu.env("TERCET_PROGRAM", binary("tercet")).env("TERCET_DIR", node.path());
        tofu.env("TERCET_KEY", node.operator_key());
        ClientProcess::start_with_url(
            node.path(),
            "tofu",
            &format!("http://{}", node.http),
            &mut tofu,
        )
        .finish_within(OPENTOFU_TIMEOUT);
    }
}

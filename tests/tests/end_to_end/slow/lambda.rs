//! `tercet run` with AWS's runtime client for Node.js, which takes minutes to compile.

use tercet_tests::local::{binary, output_text};

use super::install_or_skip;
use crate::lambda::book_orders_under_kills;
use crate::sqs::{install, program};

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

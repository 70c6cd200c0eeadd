//! The suites that mostly test our own tools, the packages or the guides, those that wait long,
//! and the measurement that needs jemalloc. Only `./tests/run --all` builds them.

mod applications;
mod audits;
mod backups;
mod chaos_scripts;
mod client_memory;
mod costly_calls;
mod counters;
mod degradation;
mod demo;
mod downloads;
mod examples;
mod failover;
mod forged_messages;
mod idle;
mod install_guide;
mod journal;
mod kept_data;
mod lambda;
mod lost_majority;
mod lost_shards;
mod memory;
mod merchant_payments;
mod message_history;
mod moving;
mod object_store;
mod opentofu;
mod pages;
mod queue_migrations;
mod recovered_set;
mod roles;
mod routing;
mod sets;
mod sick_nodes;
mod site;
mod small_volume;
mod soak;
mod storage;
mod traces;

use std::process::Command;

use tercet_tests::local::output_text;
use tercet_tests::repository::root;
use tercet_tests::skipped::report_skip;

/// The exit code of an installer that lacks a tool, such as micromamba.
const EXIT_TOOL_MISSING: i32 = 2;

/// Like [`crate::sqs::install`], but reports a skip if this machine cannot install it.
/// `script` may have arguments.
fn install_or_skip(script: &str) -> Option<String> {
    let words: Vec<&str> = script.split(' ').collect();
    let mut command = Command::new(root().join(words[0]));
    let output = command.args(&words[1..]).output().expect("run the installer");

    let text = output_text(&output);
    if output.status.code() == Some(EXIT_TOOL_MISSING) {
        report_skip(text.lines().last().unwrap_or(script));
        return None;
    }
    assert!(output.status.success(), "{script}: {text}");
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

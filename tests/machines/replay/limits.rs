//! No short log reaches a limit such as that of 200,000 messages in flight. So the values of all
//! limits, and of the other numeric constants of the state machines, are kept too.

use std::collections::BTreeSet;
use std::path::Path;

use regex_lite::Regex;
use tercet_machine::FeatureLevel;
use tercet_queue_core::QueueMachine;

use super::{ADVICE, kept_file, levels};

const FILE: &str = "limits.txt";
const CRATES: [&str; 6] = [
    "crates/machine",
    "queue-server/core",
    "queue-server/directory",
    "redpacket-app/ledger",
    "redpacket-app/packets",
    "redpacket-app/types",
];

/// All code at or below `path`, without its tests.
fn source_below(path: &Path) -> String {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.map(|entry| source_below(&entry.expect("an entry").path())).collect();
    }
    let text = std::fs::read_to_string(path).expect("a source file");
    let code =
        text.split("#[cfg(test)]\nmod tests {").next().filter(|_| !path.ends_with("tests.rs"));
    code.unwrap_or_default().to_owned()
}

/// A line "CRATE: NAME = VALUE" for each limit.
fn present_limits() -> BTreeSet<String> {
    let constant = Regex::new(r"const ([A-Z]\w*): (?:[ui]\d+|usize|Fen|\[u\d+; \w+\]) =([^;]+);")
        .expect("a valid pattern");
    let mut lines = BTreeSet::new();
    for folder in CRATES {
        let source = source_below(&tercet_tests::repository::root().join(folder).join("src"));
        for found in constant.captures_iter(&source) {
            let value: Vec<&str> = found[2].split_whitespace().collect();
            lines.insert(format!("{folder}: {} = {}", &found[1], value.join(" ")));
        }
    }
    lines
}

#[test]
fn no_limit_has_changed() {
    let present = present_limits();
    if tercet_recorder::folder_of::<QueueMachine>().is_some() {
        let text = Vec::from_iter(present.clone()).join("\n") + "\n";
        std::fs::write(kept_file(FeatureLevel::LATEST, FILE), text).expect("write the limits");
    }
    let mut kept = BTreeSet::new();
    for level in levels() {
        let text =
            std::fs::read_to_string(kept_file(level, FILE)).expect("run tests/data/record-logs");
        kept.extend(text.lines().map(str::to_owned));
    }
    let differences: Vec<_> = kept.symmetric_difference(&present).collect();
    assert!(differences.is_empty(), "these are changed, gone or new: {differences:#?}; {ADVICE}");
}

//! Checks of the repository itself: its dependencies, layers and documents.
//!
//! Each rule is a function that returns its violations as `path:line: problem`. One test applies
//! the rule to the repository. Another applies it to samples with planted violations, to show that
//! it detects them.

mod contracts;
mod dependencies;
mod docs;
mod field_tags;
mod layers;
mod limits;
mod pure_crates;
mod repository;
mod rust_source;
mod scripts;

/// Panics if there are violations, and lists one per line.
#[track_caller]
fn assert_no_violations(violations: &[String]) {
    assert!(violations.is_empty(), "violations:\n{}", violations.join("\n"));
}

//! Checks of the repository itself: its dependencies, layers, documents and language.
//!
//! Each rule is a function that returns its violations as `path:line: problem`. One test applies
//! the rule to the repository. Another applies it to samples with planted violations, to show that
//! it detects them.

mod dependencies;
mod docs;
mod language;
mod layers;
mod limits;
mod pure_crates;
mod repository;
mod rust_source;

/// Panics if there are violations, and lists one per line.
#[track_caller]
fn assert_no_violations(violations: &[String]) {
    assert!(violations.is_empty(), "violations:\n{}", violations.join("\n"));
}

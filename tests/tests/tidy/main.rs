//! Checks of the repository itself.
//!
//! Each rule is a function that returns its violations as `path:line: problem`. One test applies
//! it to the repository, and another to samples with planted violations.

mod dependencies;
mod docs;
mod language;
mod layers;
mod pure_crates;
mod repository;
mod rust_source;

/// Fails with one violation in each line.
#[track_caller]
fn assert_no_violations(violations: &[String]) {
    assert!(violations.is_empty(), "violations:\n{}", violations.join("\n"));
}

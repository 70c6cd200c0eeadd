//! The state machines must be deterministic, so that the same log entries give the same rows on
//! each replica.
//!
//! Their crates are therefore "pure": they use no clock, randomness, IO, async code, floats or
//! iteration order of hash maps. Tests and benchmarks are exempt.

use crate::assert_no_violations;
use crate::repository::{SourceFile, WorkspaceCrate, crates, files, find, samples};

const PURE_CRATES: [&str; 6] = [
    "tercet-machine",
    "tercet-queue-core",
    "tercet-queue-directory",
    "redpacket-types",
    "redpacket-ledger",
    "redpacket-packets",
];
/// What a pure crate may use besides the other pure crates.
const PURE_DEPENDENCIES: [&str; 4] = ["bytes", "bilrost", "sha2", "smallvec"];
const FORBIDDEN_WORDS: [&str; 9] =
    ["async", "await", "SystemTime", "Instant", "HashMap", "HashSet", "RandomState", "f32", "f64"];
const FORBIDDEN_STD_MODULES: [&str; 8] =
    ["env", "fs", "io", "net", "process", "thread", "time", "mpsc"];
/// Clippy lints that each pure crate denies in its `lib.rs`.
const DENIED_LINTS: [&str; 4] =
    ["arithmetic_side_effects", "float_arithmetic", "indexing_slicing", "iter_over_hash_type"];

fn pure_crates(crates: &[WorkspaceCrate]) -> impl Iterator<Item = &WorkspaceCrate> {
    crates.iter().filter(|member| PURE_CRATES.contains(&member.name.as_str()))
}

fn check_dependencies(crates: &[WorkspaceCrate]) -> Vec<String> {
    let mut violations = Vec::new();
    for member in pure_crates(crates) {
        for name in &member.dependencies {
            if !PURE_DEPENDENCIES.contains(&name.as_str()) && !PURE_CRATES.contains(&name.as_str())
            {
                violations.push(member.violation(&format!("a pure crate depends on {name}")));
            }
        }
    }
    violations
}

fn check_sources(crates: &[WorkspaceCrate], files: &[SourceFile]) -> Vec<String> {
    let is_pure = |file: &&SourceFile| {
        !file.is_test() && pure_crates(crates).any(|member| file.is_under(&member.directory))
    };
    let mut violations = Vec::new();
    for file in files.iter().filter(is_pure) {
        let source = file.rust();
        for index in 0..source.tokens.len() {
            let (tokens, forbidden) = if source.matches(index, &["std", "::"]) {
                (source.token_tree(index + 2), &FORBIDDEN_STD_MODULES[..])
            } else {
                (&source.tokens[index..=index], &FORBIDDEN_WORDS[..])
            };
            for token in tokens.iter().filter(|token| forbidden.contains(&token.text.as_str())) {
                let problem = format!("a pure crate uses {}", token.text);
                violations.push(file.violation(token.line, &problem));
            }
        }
    }
    violations
}

/// Each pure crate denies [`DENIED_LINTS`], and all have the same `clippy.toml`.
fn check_lints(crates: &[WorkspaceCrate], files: &[SourceFile]) -> Vec<String> {
    let clippy_config = |member: &WorkspaceCrate| {
        find(files, &format!("{}/clippy.toml", member.directory)).map(|file| &file.text)
    };
    let first_config = pure_crates(crates).find_map(clippy_config);
    let mut violations = Vec::new();
    for member in pure_crates(crates) {
        let lib = find(files, &format!("{}/src/lib.rs", member.directory)).expect("a library");
        let source = lib.rust();
        let denied: Vec<&str> = (0..source.tokens.len())
            .filter(|index| source.matches(*index, &["#", "!", "[", "deny"]))
            .flat_map(|index| source.token_tree(index + 4))
            .map(|token| token.text.as_str())
            .collect();
        for lint in DENIED_LINTS.iter().filter(|lint| !denied.contains(lint)) {
            violations.push(lib.violation(1, &format!("clippy::{lint} is not denied")));
        }
        if first_config.is_none() || clippy_config(member) != first_config {
            let directory = &member.directory;
            violations.push(format!("{directory}/clippy.toml: must be equal in all pure crates"));
        }
    }
    violations
}

#[test]
fn pure_crates_are_deterministic() {
    let (crates, files) = (crates(), files());
    assert_eq!(pure_crates(&crates).count(), PURE_CRATES.len(), "a pure crate was renamed");
    let violations =
        [check_dependencies(&crates), check_sources(&crates, &files), check_lints(&crates, &files)];
    assert_no_violations(&violations.concat());
}

#[test]
fn detects_an_impure_dependency() {
    let crates = [
        WorkspaceCrate::sample(
            "redpacket-ledger",
            &["tercet-machine", "bytes", "sha2"],
            &["proptest"],
        ),
        WorkspaceCrate::sample("redpacket-packets", &["tercet-machine", "tokio"], &[]),
        WorkspaceCrate::sample("replica", &["tokio"], &[]),
    ];
    assert_eq!(
        check_dependencies(&crates),
        ["redpacket-packets/Cargo.toml: a pure crate depends on tokio"]
    );
}

#[test]
fn detects_impure_code() {
    let impure_code = "use std::collections::BTreeMap;\nuse std::{cmp, fs};\n\
                   fn a() { std::time::now() }\nasync fn b(x: f64) {}";
    let files = samples(&[
        ("redpacket-ledger/src/hold.rs", impure_code),
        ("redpacket-ledger/src/time.rs", "/// No `SystemTime` here.\nfn time(io: u8) -> u8 { io }"),
        ("redpacket-ledger/tests/golden.rs", "use std::fs;"),
        ("crates/replica/src/disk.rs", "use std::fs;"),
    ]);
    let expected = [
        "redpacket-ledger/src/hold.rs:2: a pure crate uses fs",
        "redpacket-ledger/src/hold.rs:3: a pure crate uses time",
        "redpacket-ledger/src/hold.rs:4: a pure crate uses async",
        "redpacket-ledger/src/hold.rs:4: a pure crate uses f64",
    ];
    assert_eq!(
        check_sources(&[WorkspaceCrate::sample("redpacket-ledger", &[], &[])], &files),
        expected
    );
}

#[test]
fn detects_a_missing_lint_and_a_different_clippy_config() {
    let deny = |lints: &[&str]| format!("#![deny(clippy::{})]", lints.join(", clippy::"));
    let files = samples(&[
        ("redpacket-ledger/src/lib.rs", &deny(&DENIED_LINTS)),
        ("redpacket-ledger/clippy.toml", "a"),
        ("redpacket-packets/src/lib.rs", &deny(&DENIED_LINTS[..3])),
        ("redpacket-packets/clippy.toml", "b"),
    ]);
    let crates = ["redpacket-ledger", "redpacket-packets"]
        .map(|name| WorkspaceCrate::sample(name, &[], &[]));
    let expected = [
        "redpacket-packets/src/lib.rs:1: clippy::iter_over_hash_type is not denied",
        "redpacket-packets/clippy.toml: must be equal in all pure crates",
    ];
    assert_eq!(check_lints(&crates, &files), expected);
}

//! The allowed dependencies between crates.

use crate::assert_no_violations;
use crate::repository::{WorkspaceCrate, crates};

/// The workspace crates that each crate may depend on, also in its tests. The crate `tests` may
/// depend on all.
///
/// Each crate is listed after its dependencies, so there can be no cycle. To add a dependency here
/// is to change the architecture.
const ALLOWED: &[(&str, &[&str])] = &[
    ("proto", &[]),
    ("tls", &[]),
    // Replaces a dependency of openraft.
    ("base2histogram", &[]),
    ("machine", &[]),
    ("replica", &["machine", "tls"]),
    ("telemetry", &["machine", "proto", "replica", "tls"]),
    ("queue-core", &["machine"]),
    ("queue-server", &["machine", "replica", "queue-core", "proto", "telemetry", "tls"]),
    ("queue-client", &["proto", "tls"]),
    ("ledger", &["machine"]),
    ("packets", &["machine"]),
    (
        "redpacket-app",
        &["machine", "replica", "queue-client", "ledger", "packets", "proto", "telemetry", "tls"],
    ),
    ("app-client", &["queue-client", "proto"]),
    ("tercet", &["queue-client", "app-client", "proto", "tls"]),
    ("tercet-bench", &["tercet", "queue-client", "app-client", "proto"]),
];

/// The first word of the name of each crate of openraft and RocksDB.
pub(crate) const ENGINES: [&str; 3] = ["openraft", "rocksdb", "librocksdb"];

/// Whether a crate name or an identifier names an "engine": openraft, RocksDB or one of their
/// companion crates.
pub(crate) fn is_engine(name: &str) -> bool {
    name.split(['-', '_']).next().is_some_and(|first_word| ENGINES.contains(&first_word))
}

fn check_engines(crates: &[WorkspaceCrate]) -> Vec<String> {
    let mut violations = Vec::new();
    for member in crates.iter().filter(|member| member.name != "replica") {
        for name in member.dependencies.union(&member.dev_dependencies) {
            if is_engine(name) {
                violations.push(member.violation(&format!("only replica may depend on {name}")));
            }
        }
    }
    violations
}

fn check_allowed_dependencies(crates: &[WorkspaceCrate]) -> Vec<String> {
    let mut violations = Vec::new();
    for member in crates.iter().filter(|member| member.name != "tests") {
        let Some((_, allowed)) = ALLOWED.iter().find(|(name, _)| *name == member.name) else {
            violations.push(member.violation("the crate is missing in ALLOWED"));
            continue;
        };
        for name in member.dependencies.union(&member.dev_dependencies) {
            if crates.iter().any(|other| other.name == *name) && !allowed.contains(&name.as_str()) {
                violations.push(member.violation(&format!("{name} is not in ALLOWED")));
            }
        }
    }
    violations
}

#[test]
fn only_replica_depends_on_openraft_and_rocksdb() {
    assert_no_violations(&check_engines(&crates()));
}

#[test]
fn crates_have_only_allowed_dependencies() {
    assert_no_violations(&check_allowed_dependencies(&crates()));
}

#[test]
fn allowed_dependencies_have_no_cycle() {
    for (position, (name, dependencies)) in ALLOWED.iter().enumerate() {
        for dependency in *dependencies {
            let is_earlier = ALLOWED[..position].iter().any(|(other, _)| other == dependency);
            assert!(is_earlier, "{dependency} must be listed before {name}");
        }
    }
}

#[test]
fn detects_an_engine_outside_replica() {
    let crates = [
        WorkspaceCrate::sample("replica", &["openraft", "openraft-rt-tokio", "rocksdb"], &[]),
        WorkspaceCrate::sample("cluster", &["openraft-macros", "rocksdbish"], &["rocksdb"]),
        WorkspaceCrate::sample("tests", &["librocksdb-sys"], &[]),
    ];
    let expected = [
        "cluster/Cargo.toml: only replica may depend on openraft-macros",
        "cluster/Cargo.toml: only replica may depend on rocksdb",
        "tests/Cargo.toml: only replica may depend on librocksdb-sys",
    ];
    assert_eq!(check_engines(&crates), expected);
}

#[test]
fn detects_a_new_edge_and_a_new_crate() {
    let crates = [
        WorkspaceCrate::sample("queue-core", &[], &[]),
        WorkspaceCrate::sample("queue-client", &["tonic"], &[]),
        WorkspaceCrate::sample("queue-server", &["queue-core", "tonic"], &["queue-client"]),
        WorkspaceCrate::sample("tests", &["queue-core"], &[]),
        WorkspaceCrate::sample("extra", &[], &[]),
    ];
    let expected = [
        "queue-server/Cargo.toml: queue-client is not in ALLOWED",
        "extra/Cargo.toml: the crate is missing in ALLOWED",
    ];
    assert_eq!(check_allowed_dependencies(&crates), expected);
}

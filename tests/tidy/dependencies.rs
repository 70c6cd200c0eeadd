//! The allowed dependencies between crates.

use std::process::Command;

use crate::assert_no_violations;
use crate::repository::{WorkspaceCrate, crates};

/// The workspace crates that each crate may depend on, also in its tests. The crate `tests` may
/// depend on all.
///
/// Each crate is listed after its dependencies, so there can be no cycle. To add a dependency here
/// is to change the architecture.
const ALLOWED: &[(&str, &[&str])] = &[
    ("base2histogram", &[]),
    ("tercet-proto", &[]),
    ("redpacket-proto", &["tercet-proto"]),
    ("tercet-tls", &[]),
    ("tercet-http-client", &["tercet-tls"]),
    ("tercet-runtime", &[]),
    ("tercet-net", &["tercet-runtime", "tercet-tls"]),
    ("tercet-config", &[]),
    ("tercet-machine", &[]),
    ("tercet-recorder", &["tercet-machine"]),
    ("tercet-wait", &[]),
    ("tercet-admin", &["tercet-machine", "tercet-proto"]),
    (
        "tercet-backup",
        &["tercet-admin", "tercet-http-client", "tercet-proto", "tercet-runtime", "tercet-tls"],
    ),
    ("tercet-replica", &["tercet-machine", "tercet-net", "tercet-runtime", "tercet-wait"]),
    ("tercet-telemetry", &["tercet-proto", "tercet-wait"]),
    (
        "tercet-monitoring",
        &[
            "tercet-admin",
            "tercet-http-client",
            "tercet-machine",
            "tercet-net",
            "tercet-proto",
            "tercet-replica",
            "tercet-runtime",
            "tercet-telemetry",
        ],
    ),
    ("tercet-queue-core", &["tercet-machine", "tercet-recorder"]),
    ("tercet-queue-directory", &["tercet-machine", "tercet-queue-core", "tercet-recorder"]),
    (
        "tercet-queue-server",
        &[
            "tercet-admin",
            "tercet-backup",
            "tercet-config",
            "tercet-http-client",
            "tercet-machine",
            "tercet-monitoring",
            "tercet-net",
            "tercet-proto",
            "tercet-queue-core",
            "tercet-queue-directory",
            "tercet-replica",
            "tercet-runtime",
            "tercet-telemetry",
            "tercet-tls",
            "tercet-wait",
        ],
    ),
    ("tercet-client", &["tercet-proto", "tercet-tls"]),
    (
        "tercet-cli",
        &[
            "tercet-admin",
            "tercet-backup",
            "tercet-client",
            "tercet-http-client",
            "tercet-net",
            "tercet-proto",
            "tercet-tls",
        ],
    ),
    ("tercet", &["tercet-cli", "tercet-config", "tercet-queue-server"]),
    ("redpacket-types", &["tercet-machine"]),
    ("redpacket-ledger", &["redpacket-types", "tercet-machine", "tercet-recorder"]),
    ("redpacket-packets", &["redpacket-types", "tercet-machine", "tercet-recorder"]),
    ("redpacket-client", &["redpacket-proto", "tercet-client", "tercet-proto", "tercet-tls"]),
    (
        "redpacket-cli",
        &["redpacket-client", "redpacket-proto", "tercet-admin", "tercet-cli", "tercet-proto"],
    ),
    (
        "redpacket-app",
        &[
            "redpacket-cli",
            "redpacket-client",
            "redpacket-ledger",
            "redpacket-packets",
            "redpacket-proto",
            "tercet-admin",
            "tercet-backup",
            "tercet-client",
            "tercet-config",
            "tercet-machine",
            "tercet-monitoring",
            "tercet-net",
            "tercet-proto",
            "tercet-replica",
            "tercet-runtime",
            "tercet-telemetry",
            "tercet-wait",
        ],
    ),
    (
        "redpacket-demo",
        &[
            "redpacket-cli",
            "redpacket-client",
            "redpacket-ledger",
            "redpacket-proto",
            "tercet-cli",
            "tercet-client",
            "tercet-proto",
        ],
    ),
    ("tercet-examples", &["tercet-client"]),
    ("tercet-load", &["tercet-client", "tercet-proto", "tercet-tls"]),
    (
        "tercet-bench",
        &[
            "redpacket-cli",
            "redpacket-client",
            "redpacket-demo",
            "redpacket-proto",
            "tercet-admin",
            "tercet-cli",
            "tercet-client",
            "tercet-load",
            "tercet-proto",
        ],
    ),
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
    for member in crates.iter().filter(|member| member.name != "tercet-replica") {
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
    for member in crates.iter().filter(|member| member.name != "tercet-tests") {
        let Some((_, allowed)) = ALLOWED.iter().find(|(name, _)| *name == member.name) else {
            violations.push(member.violation("the crate is missing in ALLOWED"));
            continue;
        };
        for name in member.dependencies.union(&member.dev_dependencies) {
            // A crate depends on itself to enable a feature for its tests.
            let is_other_crate =
                *name != member.name && crates.iter().any(|other| other.name == *name);
            if is_other_crate && !allowed.contains(&name.as_str()) {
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

/// A plain `cargo build` unifies the features of the whole workspace.
#[test]
fn a_plain_build_has_no_simulation_and_no_test_clock() {
    let output = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["tree", "--offline", "--workspace"])
        .args(["--edges=normal", "--prefix=none", "--format={lib} {f}"])
        .current_dir(tercet_tests::repository::root())
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let tree = String::from_utf8_lossy(&output.stdout);
    assert!(tree.lines().any(|line| line.starts_with("tercet_replica ")), "{tree}");
    for line in tree.lines() {
        assert!(!line.contains("simulation") && !line.contains("test-util"), "{line}");
    }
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
        WorkspaceCrate::sample(
            "tercet-replica",
            &["openraft", "openraft-rt-tokio", "rocksdb"],
            &[],
        ),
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
        WorkspaceCrate::sample("tercet-queue-core", &[], &[]),
        WorkspaceCrate::sample("tercet-client", &["tonic"], &[]),
        WorkspaceCrate::sample(
            "tercet-queue-server",
            &["tercet-queue-core", "tonic"],
            &["tercet-client"],
        ),
        WorkspaceCrate::sample("tercet-tests", &["tercet-queue-core"], &[]),
        WorkspaceCrate::sample("extra", &[], &[]),
    ];
    let expected = [
        "tercet-queue-server/Cargo.toml: tercet-client is not in ALLOWED",
        "extra/Cargo.toml: the crate is missing in ALLOWED",
    ];
    assert_eq!(check_allowed_dependencies(&crates), expected);
}

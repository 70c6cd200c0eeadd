//! Runs the guides of `docs/operate` on hosts with a real systemd: once in their order, with each
//! client that the documents name, and once among accidents.

use std::process::Command;

use tercet_tests::local::{binary, temp_dir};
use tercet_tests::repository::root;
use tercet_tests::skipped::report_skip;

use super::install_or_skip;

/// Exit code of the script on a machine that cannot run such hosts.
const EXIT_SKIPPED: i32 = 77;

#[test]
fn the_install_guide_works_as_written() {
    let mut guide = Command::new(root().join("tests/deploy/install-guide"));
    guide.env(
        "CLIENT_PROGRAMS",
        install_or_skip("tests/deploy/clients/install").unwrap_or_default(),
    );
    run_with_package(guide);
}

#[test]
fn clients_are_served_or_somebody_is_paged() {
    if install_or_skip("tests/backup/install").is_some() {
        run_with_package(Command::new(root().join("tests/operations/run")));
    }
}

/// Runs a script with the package of this build, and an empty folder.
fn run_with_package(mut script: Command) {
    let directory = temp_dir();
    let binaries = binary("tercet").parent().expect("a directory").to_owned();
    let mut release = Command::new(root().join("deploy/release"));
    release.args(["--fast", "--only", "deb", "--binaries"]).arg(binaries).arg(directory.path());
    let built = release.output().expect("run deploy/release");
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));

    script.arg(String::from_utf8_lossy(&built.stdout).trim()).arg(directory.path());
    let status = script.status().expect("the script runs");
    if status.code() == Some(EXIT_SKIPPED) {
        return report_skip(
            "the guides need root, and hosts with systemd; see: tests/deploy/hosts image",
        );
    }
    assert!(status.success(), "{status}");
}

//! Runs the commands of `docs/operate/install.md`. Linux namespaces on this machine take the place
//! of the guide's hosts. Each client that the documents name then uses that cluster.

use std::process::Command;

use tercet_tests::local::{binary, temp_dir};
use tercet_tests::repository::root;
use tercet_tests::skipped::report_skip;

use super::install_or_skip;

/// Exit code of the script on a machine that allows no such namespaces.
const EXIT_SKIPPED: i32 = 77;

#[test]
fn the_install_guide_works_as_written() {
    let directory = temp_dir();
    let binaries = binary("tercet").parent().expect("a directory").to_owned();
    let mut release = Command::new(root().join("deploy/release"));
    release.args(["--fast", "--only", "deb", "--binaries"]).arg(binaries).arg(directory.path());
    let built = release.output().expect("run deploy/release");
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    let mut guide = Command::new(root().join("tests/deploy/install-guide"));
    guide.arg(String::from_utf8_lossy(&built.stdout).trim()).arg(directory.path());
    guide.env(
        "CLIENT_PROGRAMS",
        install_or_skip("tests/deploy/clients/install").unwrap_or_default(),
    );
    let status = guide.status().expect("the script runs");
    if status.code() == Some(EXIT_SKIPPED) {
        report_skip("the installation guide needs root, and namespaces with overlays and bridges");
        return;
    }
    assert!(status.success(), "the guide failed: {status}");
}

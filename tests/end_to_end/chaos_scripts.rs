//! Runs the fault scripts in `cluster/chaos`.

use std::path::PathBuf;
use std::process::{Command, Output};

use tercet_tests::local::{LocalCluster, binary};

/// The exit code of a script that cannot inject its fault.
pub(crate) const CANNOT_INJECT: i32 = 2;

pub(crate) fn script(name: &str) -> PathBuf {
    tercet_tests::repository::root().join("cluster/chaos").join(name)
}

pub(crate) fn run_script(cluster: &LocalCluster, name: &str, args: &[&str]) -> Output {
    script_command(cluster, name, args).output().expect("run the script")
}

pub(crate) fn script_command(cluster: &LocalCluster, name: &str, args: &[&str]) -> Command {
    let mut command = Command::new(script(name));
    command
        .args(args)
        .arg("--dir")
        .arg(cluster.path())
        .env("TERCET_BIN", binary("tercet").with_file_name(""));
    command
}

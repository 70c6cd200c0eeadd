//! Helpers that run programs and parse deployment files.

use std::collections::BTreeSet;
use std::process::Command;

use tercet_tests::repository::root;

/// Whether a program is on the `PATH`.
pub(crate) fn is_installed(program: &str) -> bool {
    let succeeds = |flag: &str| {
        Command::new(program).arg(flag).output().is_ok_and(|output| output.status.success())
    };
    succeeds("--version") || succeeds("-v")
}

/// Runs a command in the repository's root and returns its output. Panics if it fails.
pub(crate) fn run_ok(command: &mut Command) -> String {
    let output =
        command.current_dir(root()).output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
    assert!(output.status.success(), "{command:?}: {stdout}{stderr}");
    stdout
}

/// Runs a linter if it is installed. Panics if it fails.
pub(crate) fn lint(program: &str, args: &[&str]) {
    if is_installed(program) {
        run_ok(Command::new(program).args(args));
    } else {
        tercet_tests::skipped::report_skip(&format!("{program} is not installed"));
    }
}

/// The keys set in a systemd unit.
pub(crate) fn systemd_keys(unit: &str) -> BTreeSet<&str> {
    let lines = unit.lines().filter(|line| !line.starts_with(['#', '[']) && !line.is_empty());
    lines
        .map(|line| line.split_once('=').unwrap_or_else(|| panic!("not an assignment: {line:?}")).0)
        .collect()
}

/// Rewrites a systemd unit so that its programs, users and files exist on any machine.
pub(crate) fn portable_unit(unit: &str) -> String {
    let rewrite = |line: &str| {
        let (key, value) = line.split_once('=').unwrap_or((line, ""));
        match key {
            "ExecStart" | "ExecStop" => {
                let rest = value.split_once(' ').map_or("", |(_, rest)| rest);
                format!("{key}=/bin/true {rest}")
            }
            "User" | "Shard" => format!("{key}=root"),
            "EnvironmentFile" => "EnvironmentFile=-/nonexistent".to_owned(),
            _ => line.to_owned(),
        }
    };
    unit.lines().map(rewrite).collect::<Vec<_>>().join("\n") + "\n"
}

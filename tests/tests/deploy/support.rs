//! Helpers that run programs and parse deployment files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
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

/// Flags that name member 1 a second time. The server rejects them after it has parsed all flags,
/// but before it listens or writes anything. So a test can check a command line without running a
/// server.
pub(crate) const SECOND_MEMBER: [&str; 2] = ["--member", "1=second:1"];

/// Runs a server with a command line that includes [`SECOND_MEMBER`], and checks that the duplicate
/// member is the error that it reports.
pub(crate) fn assert_accepts_flags(server: &mut Command) {
    let output = server.output().expect("run the server");
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        output.status.code() == Some(1) && error.contains("two --member "),
        "{server:?}: {error}"
    );
}

/// Parses a systemd `EnvironmentFile`.
pub(crate) fn variables(text: &str) -> BTreeMap<String, String> {
    let lines = text.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    let pairs = lines
        .map(|line| line.split_once('=').unwrap_or_else(|| panic!("not an assignment: {line:?}")));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// The flags of a program and their defaults, from its `--help`.
pub(crate) fn flags_of(binary: &Path) -> Vec<(String, Option<String>)> {
    let output = Command::new(binary).args(["server", "--help"]).output().expect("run --help");
    let help = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut flags: Vec<(String, Option<String>)> = Vec::new();
    for line in help.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix("--").and_then(|rest| rest.split([' ', '=']).next()) {
            flags.push((format!("--{name}"), None));
        }
        if let Some(default) =
            line.split("[default: ").nth(1).and_then(|rest| rest.split(']').next())
            && let Some(last) = flags.last_mut()
        {
            last.1 = Some(default.to_owned());
        }
    }
    assert!(flags.len() > 5, "too few flags in the help of {}: {help}", binary.display());
    // The example in the description has flags too. Keep the last occurrence of each.
    let mut seen = BTreeSet::new();
    flags.reverse();
    flags.retain(|(flag, _)| seen.insert(flag.clone()));
    flags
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

//! How the tests of deployment look at files and programs.
//!
//! Must never: need a program that a machine for builds may lack.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tests::repository::root;

/// Whether a program can be run.
pub(crate) fn is_there(program: &str) -> bool {
    let says = |flag: &str| {
        Command::new(program).arg(flag).output().is_ok_and(|output| output.status.success())
    };
    says("--version") || says("-v")
}

/// Runs a program in the root of the repository; it must succeed.
pub(crate) fn must(command: &mut Command) -> String {
    let output =
        command.current_dir(root()).output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let [said, why] =
        [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
    assert!(output.status.success(), "{command:?}: {said}{why}");
    said
}

/// Lets a checker of others judge, where this machine has it.
pub(crate) fn judge(program: &str, words: &[&str]) {
    if is_there(program) {
        must(Command::new(program).args(words));
    } else {
        eprintln!("{program} is missing, and was not asked: {}", words.join(" "));
    }
}

/// A second member 1, which no server accepts: it ends before it listens or writes anything.
pub(crate) const SECOND_MEMBER: [&str; 2] = ["--member", "1=second:1"];

/// Checks that a server understands its command line, which has [`SECOND_MEMBER`] besides: it ends with the error for that alone.
pub(crate) fn must_be_understood(server: &mut Command) {
    let output = server.output().expect("the server runs");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        output.status.code() == Some(1) && said.contains("two --member flags have the same id"),
        "{server:?}: {said}"
    );
}

/// The variables that a file of the kind `EnvironmentFile` sets.
pub(crate) fn variables(text: &str) -> BTreeMap<String, String> {
    let lines = text.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    let pairs =
        lines.map(|line| line.split_once('=').unwrap_or_else(|| panic!("{line:?} sets nothing")));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// The flags of a program, from its help, with their defaults.
pub(crate) fn flags_of(binary: &Path) -> Vec<(String, Option<String>)> {
    let output =
        Command::new(binary).arg("--help").output().expect("the program says what it takes");
    let help = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut flags: Vec<(String, Option<String>)> = Vec::new();
    for line in help.lines().map(str::trim) {
        let flag = line.strip_prefix("-h, ").or_else(|| line.strip_prefix("-V, ")).unwrap_or(line);
        if let Some(name) = flag.strip_prefix("--").and_then(|rest| rest.split([' ', '=']).next())
            && line.starts_with("--")
        {
            flags.push((format!("--{name}"), None));
        }
        if let Some(default) =
            line.split("[default: ").nth(1).and_then(|rest| rest.split(']').next())
            && let Some(last) = flags.last_mut()
        {
            last.1 = Some(default.to_owned());
        }
    }
    assert!(flags.len() > 5, "{} names its flags: {help}", binary.display());
    // The example in the program's description names flags, too; each is meant once.
    let mut seen = BTreeSet::new();
    flags.reverse();
    flags.retain(|(flag, _)| seen.insert(flag.clone()));
    flags
}

/// The keys of a unit.
pub(crate) fn systemd_keys(unit: &str) -> BTreeSet<&str> {
    let lines = unit.lines().filter(|line| !line.starts_with(['#', '[']) && !line.is_empty());
    lines
        .map(|line| line.split_once('=').unwrap_or_else(|| panic!("{line:?} sets nothing")).0)
        .collect()
}

/// A unit whose programs and files are there on any machine.
pub(crate) fn service_of(unit: &str) -> String {
    let line = |line: &str| {
        let (key, value) = line.split_once('=').unwrap_or((line, ""));
        match key {
            "ExecStart" | "ExecStop" => {
                let rest = value.split_once(' ').map_or("", |(_, rest)| rest);
                format!("{key}=/bin/true {rest}")
            }
            "User" | "Group" => format!("{key}=root"),
            "EnvironmentFile" => "EnvironmentFile=-/nonexistent".to_owned(),
            _ => line.to_owned(),
        }
    };
    unit.lines().map(line).collect::<Vec<_>>().join("\n") + "\n"
}

/// The documents of a YAML file: kind and text. Refuses what YAML refuses first: tabs, and lists or keys out of step.
pub(crate) fn documents(text: &str) -> Vec<(String, String)> {
    assert!(!text.contains('\t'), "YAML takes no tabs");
    let documents = text.split("\n---\n").map(|document| {
        let lines: Vec<&str> =
            document.lines().filter(|line| !line.trim_start().starts_with('#')).collect();
        for line in lines.iter().filter(|line| !line.trim().is_empty()) {
            let indent = line.len() - line.trim_start().len();
            assert!(indent % 2 == 0, "an odd indent: {line:?}");
        }
        let field =
            |name: &str| lines.iter().find_map(|line| line.strip_prefix(name)).map(str::trim);
        assert!(
            field("apiVersion:").is_some() && lines.contains(&"metadata:"),
            "no manifest: {document}"
        );
        (field("kind:").expect("a kind").to_owned(), lines.join("\n"))
    });
    documents.collect()
}

/// The documents of a YAML file as a parser reads them. `None`: this machine's Python has none.
pub(crate) fn parsed(path: &str) -> Option<Vec<Value>> {
    let script = root().join("tests/deploy/documents.py");
    let output = Command::new("python3").arg(script).arg(root().join(path)).output();
    let output = output.ok().filter(|output| output.status.code() != Some(3));
    let Some(output) = output else {
        eprintln!("python3 with yaml is missing: {path} was looked at by its lines alone");
        return None;
    };
    assert!(output.status.success(), "{path}: {}", String::from_utf8_lossy(&output.stderr));
    Some(serde_json::from_slice(&output.stdout).expect("it prints JSON"))
}

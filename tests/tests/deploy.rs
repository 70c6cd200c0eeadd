//! What is deployed stands as it is documented: units, package, manifests, dashboard, the page of flags and the quick start.
//!
//! Why here: none of it is compiled, and each names flags, metrics, calls and paths that code may change under it.
//!
//! Must never: pass because a tool is missing, where a look of our own would do.

mod deploy {
    mod checkers;
    pub(crate) mod look;
    mod manifests;
    mod package;
    mod quick_start;
}

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};

use deploy::look::{
    SECOND_MEMBER, flags_of, is_there, must_be_understood, service_of, systemd_keys, variables,
};
use serde_json::Value;
use tests::local::binary;
use tests::repository::{read, root};

#[test]
fn every_flag_is_documented_with_its_default() {
    let page = read("docs/operations.md");
    for name in ["queue-server", "redpacket-app"] {
        for (flag, default) in flags_of(&binary(name)) {
            let row = page
                .lines()
                .find(|line| line.contains(&format!("`{flag}`")) && line.starts_with('|'));
            let row =
                row.unwrap_or_else(|| panic!("docs/operations.md has no row for {name} {flag}"));
            if let Some(default) = default {
                assert!(
                    row.contains(&default),
                    "{name} {flag}: its default is {default}, the page says: {row}"
                );
            }
        }
    }
}

#[test]
fn a_server_logs_what_the_page_says_where_nobody_says_more() {
    let page = read("docs/operations.md");
    let source = read("telemetry/src/subscriber.rs");
    let filter = source.split("DEFAULT_FILTER: &str = \"").nth(1);
    let filter = filter.and_then(|rest| rest.split('"').next()).expect("it has a filter");
    assert!(page.contains(&format!("(`{filter}` where it is not set)")), "{filter}");
}

#[test]
fn units_name_flags_that_there_are_and_keys_that_systemd_knows() {
    for (unit, environment, name) in [
        ("deploy/systemd/tercet-queue.service", "deploy/systemd/queue.env", "queue-server"),
        ("deploy/systemd/tercet-app.service", "deploy/systemd/app.env", "redpacket-app"),
    ] {
        let known: BTreeSet<String> =
            flags_of(&binary(name)).into_iter().map(|(flag, _)| flag).collect();
        let flags = read(environment);
        for word in flags
            .split_whitespace()
            .filter_map(|word| word.rsplit_once("=--").map_or(Some(word), |_| None))
        {
            assert!(
                !word.starts_with("--") || known.contains(word),
                "{environment}: {name} has no {word}"
            );
        }
        let text = read(unit);
        let keys = systemd_keys(&text);
        for must in [
            "ExecStart",
            "User",
            "EnvironmentFile",
            "Restart",
            "RestartPreventExitStatus",
            "ProtectSystem",
        ] {
            assert!(keys.contains(must), "{unit} lacks {must}");
        }
    }
    assert!(read("deploy/systemd/tercet-queue.service").contains("tercet node check-stop"));
    // The app's needs what the package draws, and is started by its test.
    let variables = variables(&read("deploy/systemd/queue.env"));
    let flags = variables["TERCET_QUEUE_FLAGS"].split_whitespace().chain(SECOND_MEMBER);
    must_be_understood(Command::new(binary("queue-server")).args(flags).envs(&variables));
}

#[test]
fn systemd_takes_the_units() {
    if !is_there("systemd-analyze") {
        eprintln!("systemd-analyze is missing; the units' keys are looked at by another test");
        return;
    }
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    for unit in ["tercet-queue.service", "tercet-app.service"] {
        // The binaries lie where the package puts them; here any program will do.
        let text = service_of(&read(&format!("deploy/systemd/{unit}")));
        let path = folder.path().join(unit);
        std::fs::write(&path, text).expect("the unit can be written");
        let output =
            Command::new("systemd-analyze").arg("verify").arg("--man=no").arg(&path).output();
        let output = output.expect("systemd-analyze runs");
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        let ours: Vec<&str> =
            said.lines().filter(|line| line.contains(unit) && line.contains(':')).collect();
        assert!(
            ours.iter().all(|line| !line.contains("Unknown") && !line.contains("Failed to parse")),
            "{ours:?}"
        );
    }
}

#[test]
fn every_command_of_the_operators_page_has_a_manual_page() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let made = Command::new(binary("tercet-man")).arg(folder.path()).status();
    assert!(made.expect("the command runs").success());
    let files = std::fs::read_dir(folder.path()).expect("the pages");
    let pages: Vec<String> = files
        .filter_map(|file| file.ok()?.file_name().into_string().ok())
        .map(|name| name.trim_end_matches(".1").to_owned())
        .collect();
    let codes = std::fs::read_to_string(folder.path().join("tercet.1")).expect("the first page");
    for code in 0..=3 {
        assert!(codes.contains(&format!("\n  {code}  ")), "{codes}");
    }
    let page = read("docs/operations.md");
    for command in page.split("`tercet ").skip(1).filter_map(|rest| rest.split('`').next()) {
        let is_word = |word: &&str| word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
        let mut words =
            command.split(' ').take_while(is_word).filter(|word| !word.starts_with('-'));
        let Some(first) = words.next() else { continue };
        let name = format!("tercet-{first}");
        assert!(pages.contains(&name), "there is no page {name}");
        let is_group = pages.iter().any(|page| page.starts_with(&format!("{name}-")));
        if let Some(second) = words.next().filter(|_| is_group) {
            let name = format!("{name}-{second}");
            assert!(pages.contains(&name), "there is no page {name}");
        }
    }
    if is_there("groff") {
        let files = pages.iter().map(|page| folder.path().join(format!("{page}.1")));
        let mut groff = Command::new("groff");
        let groff = groff.args(["-man", "-Tascii", "-ww", "-z"]).args(files).output();
        let groff = groff.expect("groff runs");
        let said = String::from_utf8_lossy(&groff.stderr);
        assert!(groff.status.success() && said.is_empty(), "{said}");
    }
}

#[test]
fn dashboard_and_alerts_stand_as_they_are_generated() {
    let boards = ["dashboard.json", "app.json"].map(|name| read(&format!("deploy/grafana/{name}")));
    for board in &boards {
        let board: Value = serde_json::from_str(board).expect("JSON");
        for panel in board["panels"].as_array().expect("panels") {
            let targets = panel["targets"].as_array().expect("targets");
            assert!(
                !targets.is_empty()
                    && targets.iter().all(|target| counts_parts_once(&target["expr"])),
                "{panel}"
            );
        }
    }
    let alerts: Value = serde_json::from_str(&read("deploy/grafana/alerts.json")).expect("JSON");
    let groups = alerts["groups"].as_array().expect("groups of rules");
    assert_eq!(groups.len(), 2, "of the queue and of the app");
    for rule in groups.iter().flat_map(|group| group["rules"].as_array().expect("rules")) {
        for field in ["alert", "expr", "for"] {
            assert!(rule[field].is_string(), "{rule} lacks {field}");
        }
        assert!(
            rule["labels"]["severity"].is_string() && rule["annotations"]["summary"].is_string(),
            "{rule}"
        );
        assert!(counts_parts_once(&rule["expr"]), "{rule}");
    }
    if is_there("python3") {
        let check = Command::new(root().join("deploy/grafana/generate"))
            .arg("--check")
            .output()
            .expect("it runs");
        assert!(check.status.success(), "{}", String::from_utf8_lossy(&check.stderr));
    }
}

/// Whether an expression takes all parts of a queue together, and of each part one copy; of ages the highest is meant.
fn counts_parts_once(expr: &Value) -> bool {
    let expr = expr.as_str().expect("an expression");
    let is_of_queues =
        expr.contains("tercet_queue_") && !expr.contains("tercet_queue_oldest_message_age_seconds");
    !is_of_queues || expr.starts_with("sum by (queue) (max by (queue, partition, group) (")
}

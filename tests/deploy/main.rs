//! Checks of the deployment files and documents: systemd units, the Debian package, the Helm
//! chart, dashboards, and the documented flags and commands.
//!
//! None of these is compiled, and each names flags, metrics, methods or paths that the code may
//! change. External linters run where they are installed.
#![cfg(feature = "slow")]

mod chart;
mod documented_commands;
mod linters;
mod package;
mod support;

use std::process::Command;

use serde_json::Value;
use tercet_tests::local::binary;
use tercet_tests::repository::{read, root};

use crate::support::{is_installed, portable_unit, systemd_keys};

#[test]
fn default_log_filter_is_documented() {
    let page = read("docs/operate/configure.md");
    let source = read("crates/telemetry/src/subscriber.rs");
    let filter = source.split("DEFAULT_FILTER: &str = \"").nth(1);
    let filter = filter.and_then(|rest| rest.split('"').next()).expect("the default filter");
    assert!(page.contains(&format!("by default `{filter}`")), "{filter}");
}

#[test]
fn systemd_units_have_the_required_keys() {
    for (unit, user) in [("tercet-queue", "tercet"), ("tercet-app", "tercet-app")] {
        let text = read(&format!("deploy/systemd/{unit}.service"));
        let keys = systemd_keys(&text);
        for key in [
            "ExecStart",
            "EnvironmentFile",
            "Restart",
            "RestartPreventExitStatus",
            "ProtectSystem",
            "SystemCallFilter",
        ] {
            assert!(keys.contains(key), "{unit} lacks {key}");
        }
        assert!(text.contains(&format!("\nUser={user}\n")), "{unit}");
        assert!(text.contains("tercet node check-stop"), "{unit}");
    }
}

#[test]
fn systemd_analyze_accepts_the_units() {
    if !is_installed("systemd-analyze") {
        tercet_tests::skipped::report_skip("systemd-analyze is not installed");
        return;
    }
    let folder = tempfile::tempdir().expect("create a temporary directory");
    for unit in ["tercet-queue.service", "tercet-app.service"] {
        let text = portable_unit(&read(&format!("deploy/systemd/{unit}")));
        let path = folder.path().join(unit);
        std::fs::write(&path, text).expect("write the unit");
        let output =
            Command::new("systemd-analyze").arg("verify").arg("--man=no").arg(&path).output();
        let output = output.expect("run systemd-analyze");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        let messages: Vec<&str> =
            stderr.lines().filter(|line| line.contains(unit) && line.contains(':')).collect();
        assert!(
            messages
                .iter()
                .all(|line| !line.contains("Unknown") && !line.contains("Failed to parse")),
            "{messages:?}"
        );
    }
}

#[test]
fn each_documented_command_has_a_man_page() {
    let folder = tempfile::tempdir().expect("create a temporary directory");
    let status = Command::new(binary("tercet")).arg("man").arg(folder.path()).status();
    assert!(status.expect("run tercet man").success());
    let files = std::fs::read_dir(folder.path()).expect("list the pages");
    let pages: Vec<String> = files
        .filter_map(|file| file.ok()?.file_name().into_string().ok())
        .map(|name| name.trim_end_matches(".1").to_owned())
        .collect();
    let main_page = std::fs::read_to_string(folder.path().join("tercet.1")).expect("read tercet.1");
    // The main page lists all exit codes.
    for code in 0..=3 {
        assert!(main_page.contains(&format!("\n  {code}  ")), "{main_page}");
    }
    let page = ["access", "monitor", "nodes", "scale", "troubleshoot"]
        .map(|name| read(&format!("docs/operate/{name}.md")))
        .concat();
    for command in page.split("`tercet ").skip(1).filter_map(|rest| rest.split('`').next()) {
        let is_word = |word: &&str| word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
        let mut words =
            command.split(' ').take_while(is_word).filter(|word| !word.starts_with('-'));
        let Some(subcommand) = words.next().filter(|word| *word != "man") else { continue };
        let name = format!("tercet-{subcommand}");
        assert!(pages.contains(&name), "there is no page {name}");
        let has_subcommands = pages.iter().any(|page| page.starts_with(&format!("{name}-")));
        if let Some(nested_subcommand) = words.next().filter(|_| has_subcommands) {
            let name = format!("{name}-{nested_subcommand}");
            assert!(pages.contains(&name), "there is no page {name}");
        }
    }
    if is_installed("groff") {
        let files = pages.iter().map(|page| folder.path().join(format!("{page}.1")));
        let mut groff = Command::new("groff");
        let groff = groff.args(["-man", "-Tascii", "-ww", "-z"]).args(files).output();
        let groff = groff.expect("run groff");
        let stderr = String::from_utf8_lossy(&groff.stderr);
        assert!(groff.status.success() && stderr.is_empty(), "{stderr}");
    }
}

#[test]
fn dashboards_and_alerts_are_valid_and_match_their_generator() {
    let dashboards =
        ["dashboard.json", "app.json"].map(|name| read(&format!("deploy/grafana/{name}")));
    for dashboard in &dashboards {
        let dashboard: Value = serde_json::from_str(dashboard).expect("JSON");
        for panel in dashboard["panels"].as_array().expect("panels") {
            let targets = panel["targets"].as_array().expect("targets");
            assert!(
                !targets.is_empty()
                    && targets.iter().all(|target| counts_queues_once(&target["expr"])),
                "{panel}"
            );
        }
    }
    let alerts: Value = serde_json::from_str(&read("deploy/grafana/alerts.json")).expect("JSON");
    let groups = alerts["groups"].as_array().expect("groups of rules");
    assert_eq!(groups.len(), 2, "one group for the queue and one for the app");
    for rule in groups.iter().flat_map(|group| group["rules"].as_array().expect("rules")) {
        for field in ["alert", "expr", "for"] {
            assert!(rule[field].is_string(), "{rule} lacks {field}");
        }
        assert!(
            rule["labels"]["severity"].is_string() && rule["annotations"]["summary"].is_string(),
            "{rule}"
        );
        assert!(counts_queues_once(&rule["expr"]), "{rule}");
    }
    if is_installed("python3") {
        let check = Command::new(root().join("deploy/grafana/generate"))
            .arg("--check")
            .output()
            .expect("run the generator");
        assert!(check.status.success(), "{}", String::from_utf8_lossy(&check.stderr));
    }
}

/// Whether a PromQL expression counts each queue once. All replicas report the same metric, so it
/// must take their maximum.
fn counts_queues_once(expr: &Value) -> bool {
    let expr = expr.as_str().expect("an expression");
    !expr.contains("tercet_queue_") || expr.starts_with("max by (queue) (")
}

//! External linters. Each runs only where it is installed, and none may use the network.

use regex_lite::Regex;
use serde_json::{Value, json};
use tercet_tests::repository::{read, root};

use super::support::lint;

/// All shell scripts.
const SCRIPTS: &[&str] = &[
    ".ci/run",
    ".github/install-micromamba",
    ".github/install-toolchains",
    "cluster/cargo",
    "cluster/demo",
    "bench/peers/ledgers",
    "bench/peers/run",
    "cluster/requirements.sh",
    "cluster/rocksdb",
    "cluster/setup.sh",
    "deploy/release",
    "deploy/third-party",
    "deploy/toolchain.sh",
    "tests/deploy/artifacts",
    "tests/fuzz/run",
    "tests/cmq/venv",
    "tests/deploy/hosts",
    "tests/deploy/install-guide",
    "tests/examples/build",
    "tests/macos",
    "tests/run",
    "tests/simulate",
    "tests/smoke-test",
    "tests/sqs/tofu/install",
    "tests/sqs/tofu/run",
];

const RUNBOOKS: &str = "file:///usr/share/doc/tercet/docs/runbooks";

#[test]
fn shellcheck_accepts_the_scripts() {
    lint("shellcheck", &[&["--severity=warning", "--external-sources"][..], SCRIPTS].concat());
}

/// The paths of all workflows.
fn workflows() -> Vec<String> {
    let files = std::fs::read_dir(root().join(".github/workflows")).expect("list the workflows");
    let names = files.map(|file| file.expect("a workflow").file_name());
    names.map(|name| format!(".github/workflows/{}", name.to_string_lossy())).collect()
}

#[test]
fn actionlint_accepts_the_workflows() {
    lint("actionlint", &workflows().iter().map(String::as_str).collect::<Vec<_>>());
}

/// The lines that name an action or an image by a tag or a branch, which its owner can move.
fn unpinned_lines(workflow: &str) -> Vec<&str> {
    let reference = Regex::new(r"^[^#]*\b(uses|image|container): ").expect("a valid pattern");
    let pinned = Regex::new(r"uses: \./|@[0-9a-f]{40} # v\d+\.\d+\.\d+$|@sha256:[0-9a-f]{64}$")
        .expect("a valid pattern");
    workflow.lines().filter(|line| reference.is_match(line) && !pinned.is_match(line)).collect()
}

#[test]
fn actions_and_images_are_pinned_by_hash() {
    for planted in ["- uses: a/b@v4", "uses: a/b@3d3c42e # v4.0.0", "image: a:1", "container: a"] {
        assert_eq!(unpinned_lines(planted), [planted]);
    }
    for path in workflows() {
        let workflow = read(&path);
        let lines = unpinned_lines(&workflow);
        assert!(lines.is_empty(), "{path}: write @COMMIT # vX.Y.Z or @sha256:DIGEST in {lines:?}");
    }
}

#[test]
fn just_accepts_the_justfile() {
    lint("just", &["--summary"]);
}

#[test]
fn promtool_accepts_the_alerts_and_queues_are_counted_once() {
    lint("promtool", &["check", "rules", "deploy/grafana/alerts.json"]);
    let dashboard: Value =
        serde_json::from_str(&read("deploy/grafana/dashboard.json")).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let visible_panel =
        panels.iter().find(|panel| panel["title"] == "Visible").expect("the panel exists");
    let series = |labels: &str, values: &str| {
        let series = format!(
            "tercet_queue_messages_visible{{cluster=\"$cluster\",queue=\"orders\",{labels}}}"
        );
        json!({ "series": series, "values": values })
    };
    // The queue has two replicas, and they differ.
    let input =
        [series(r#"shard="1",instance="a""#, "7 7"), series(r#"shard="1",instance="b""#, "7 6")];
    let case = json!({
        "expr": visible_panel["targets"][0]["expr"],
        "eval_time": "1m",
        "exp_samples": [{ "labels": r#"{queue="orders"}"#, "value": 7 }],
    });
    let test = json!({ "interval": "1m", "input_series": input, "promql_expr_test": [case] });
    run_promtool_test(&test);
}

#[test]
fn an_alert_names_each_quota_that_is_nearly_used_up() {
    let mut input = Vec::new();
    // A resource without a limit, or with a limit of zero, has no alert.
    for (quota, node, used, limit) in [
        ("full-*", "a", 85, Some(100)),
        ("full-*", "b", 90, Some(100)),
        ("half-*", "a", 50, Some(100)),
        ("closed-*", "a", 1, Some(0)),
        ("open-*", "a", 1_000, None),
    ] {
        let series = |name: &str, value: u32| {
            let labels =
                format!(r#"cluster="prod",quota="{quota}",resource="queues",instance="{node}""#);
            json!({ "series": format!("{name}{{{labels}}}"), "values": format!("{value}x10") })
        };
        input.push(series("tercet_quota_used", used));
        input.extend(limit.map(|limit| series("tercet_quota_limit", limit)));
    }
    let summary =
        "prod: 90% of the limit for queues of the quota full-* is in use. Run `tercet quota list`.";
    let alert = json!({
        "exp_labels": { "cluster": "prod", "severity": "warning", "quota": "full-*", "resource": "queues" },
        "exp_annotations": { "summary": summary, "runbook_url": format!("{RUNBOOKS}/limits.md#a-quota-is-nearly-used-up") },
    });
    let case =
        json!({ "alertname": "TercetQuotaNearLimit", "eval_time": "6m", "exp_alerts": [alert] });
    run_promtool_test(
        &json!({ "interval": "1m", "input_series": input, "alert_rule_test": [case] }),
    );
}

#[test]
fn an_outage_pages_within_two_minutes_and_a_failover_does_not() {
    // The values come every ten seconds, and change after a minute. The cluster `staging` stays as
    // it was.
    for (metric, usual, later, alert) in [
        (r#"up{job="tercet-queue","#, 1, "0x20", Some("TercetSilent")),
        (r#"up{job="tercet-app","#, 1, "stale", Some("TercetAppSilent")),
        (r#"up{job="tercet-load-balancer","#, 1, "0x20", Some("TercetLoadBalancerDown")),
        ("tercet_failed_calls_total{", 0, "5+5x20", Some("TercetCallsFailing")),
        ("tercet_failed_calls_total{", 0, "500x20", None),
        ("tercet_requests_shed_total{", 0, "1000+1000x20", Some("TercetOverloaded")),
        ("tercet_backup_age_seconds{", 5, "stale", Some("TercetBackupsEnded")),
    ] {
        let input = json!([
            { "series": format!(r#"{metric}cluster="prod"}}"#), "values": format!("{usual}x5 {later}") },
            { "series": format!(r#"{metric}cluster="staging"}}"#), "values": format!("{usual}x30") },
            { "series": r#"tercet_cluster_health{cluster="prod"}"#, "values": "0x30" },
        ]);
        let page = alert.map(
            |it| json!({ "labels": format!(r#"{{alertname="{it}",cluster="prod"}}"#), "value": 1 }),
        );
        let pages = r#"max by (alertname, cluster) (max_over_time(ALERTS{alertstate="firing",severity="critical"}[3m]))"#;
        let case =
            json!({ "expr": pages, "eval_time": "170s", "exp_samples": Vec::from_iter(page) });
        run_promtool_test(
            &json!({ "interval": "10s", "input_series": input, "promql_expr_test": [case] }),
        );
    }
}

#[test]
fn each_alert_links_to_its_runbook() {
    let alerts: Value = serde_json::from_str(&read("deploy/grafana/alerts.json")).expect("JSON");
    let groups = alerts["groups"].as_array().expect("groups of rules");
    for rule in groups.iter().flat_map(|group| group["rules"].as_array().expect("rules")) {
        let link = rule["annotations"]["runbook_url"]
            .as_str()
            .expect("a link")
            .replace(RUNBOOKS, "docs/runbooks");
        let (page, section) = link.split_once('#').unwrap_or((&link, ""));
        let text = read(page).to_lowercase().replace(' ', "-");

        assert!(section.contains("$labels") || text.contains(&format!("#-{section}")), "{link}");
        let name = rule["alert"].as_str().expect("a name").to_lowercase();
        assert!(
            text.contains(&name) || text.contains(&name.replace("app", "")),
            "{page} lacks {name}"
        );
    }
}

fn run_promtool_test(test: &Value) {
    let tests = json!({ "rule_files": [root().join("deploy/grafana/alerts.json")], "evaluation_interval": "10s", "tests": [test] });
    let folder = tempfile::tempdir().expect("create a temporary directory");
    let file = folder.path().join("tests.json");
    std::fs::write(&file, tests.to_string()).expect("write the tests");
    lint("promtool", &["test", "rules", file.to_str().expect("UTF-8")]);
}

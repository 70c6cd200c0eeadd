//! What others' checkers say of what is deployed, each where this machine has it.
//!
//! Must never: install one, or let one fetch what it needs: tests reach this machine alone.

use serde_json::{Value, json};
use tests::repository::read;

use super::look::judge;

/// Every script for a shell.
const SCRIPTS: [&str; 10] = [
    ".ci/run",
    "cluster/demo",
    "cluster/peers/ledgers",
    "cluster/peers/run",
    "cluster/rocksdb",
    "cluster/setup.sh",
    "deploy/debian/build",
    "fuzz/run",
    "tests/cmq/venv",
    "tests/run",
];
/// Names a folder of schemas for kubeconform, laid out as those that it would fetch.
const SCHEMAS: &str = "TERCET_KUBERNETES_SCHEMAS";

#[test]
fn shellcheck_takes_the_scripts() {
    judge("shellcheck", &[&["--severity=warning", "--external-sources"][..], &SCRIPTS].concat());
}

#[test]
fn hadolint_takes_the_container_file() {
    // Debian keeps the newest version of a package alone: one that is pinned is soon gone.
    judge("hadolint", &["--ignore", "DL3008", "deploy/container/Containerfile"]);
}

#[test]
fn kubeconform_takes_the_manifests() {
    let Ok(schemas) = std::env::var(SCHEMAS) else {
        eprintln!(
            "kubeconform was not asked: it would fetch its schemas; {SCHEMAS} may name a folder of them"
        );
        return;
    };
    let files = ["deploy/kubernetes/queue.yaml", "deploy/kubernetes/app.yaml"];
    judge(
        "kubeconform",
        &[&["-strict", "-summary", "-schema-location", &schemas][..], &files].concat(),
    );
}

#[test]
fn promtool_takes_the_alerts_and_counts_each_part_of_a_queue_once() {
    judge("promtool", &["check", "rules", "deploy/grafana/alerts.json"]);
    let board: Value = serde_json::from_str(&read("deploy/grafana/dashboard.json")).expect("JSON");
    let panels = board["panels"].as_array().expect("panels");
    let visible = panels
        .iter()
        .find(|panel| panel["title"] == "Visible")
        .expect("a panel of what is visible");
    let series = |labels: &str, values: &str| {
        let series = format!("tercet_queue_messages_visible{{queue=\"orders\",{labels}}}");
        json!({ "series": series, "values": values })
    };
    // Two copies of the first part, of which one is behind; two more parts that share a group.
    let input = [
        series(r#"group="1",instance="a""#, "7 7"),
        series(r#"group="1",instance="b""#, "7 6"),
        series(r#"partition="1",group="2",instance="a""#, "5 5"),
        series(r#"partition="2",group="2",instance="a""#, "4 4"),
    ];
    let told = json!({
        "expr": visible["targets"][0]["expr"],
        "eval_time": "1m",
        "exp_samples": [{ "labels": r#"{queue="orders"}"#, "value": 16 }],
    });
    let tests = json!({ "tests": [{ "interval": "1m", "input_series": input, "promql_expr_test": [told] }] });
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let file = folder.path().join("tests.json");
    std::fs::write(&file, tests.to_string()).expect("the tests can be written");
    judge("promtool", &["test", "rules", file.to_str().expect("UTF-8")]);
}

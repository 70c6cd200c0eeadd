//! `redpacket-app degrade` reaches the app nodes through their API.

use serde_json::{Value, json};
use tercet_tests::local::LocalCluster;

/// The exit code of `tercet` for an invalid command line.
const EXIT_USAGE: i32 = 2;
/// The exit code of `tercet` after an error.
const EXIT_ERROR: i32 = 3;

#[test]
fn degrade_changes_the_reachable_nodes_and_reports_the_others() {
    let cluster = LocalCluster::start_with_app();
    let row =
        |node: &str, degraded: &[&str]| json!({"node": node, "degraded": degraded, "error": null});
    cluster.run_ok(&["degrade", "set", "lists=off"]);
    let changed = cluster.run_json(&["degrade", "set", "grabs=9", "--node", "a2"]);
    assert_eq!(changed, json!([row("a2", &["lists=off", "grabs=9"])]));

    // The encoding adds 3 bytes, so the second setting is the longest that reaches the nodes.
    for (setting, error) in [
        ("grabs=some".to_owned(), "invalid setting"),
        ("x".repeat(1021), "invalid setting"),
        ("x".repeat(1022), "the limit is 1024 bytes"),
    ] {
        let invalid = cluster.run(&["degrade", "set", &setting]);
        assert_eq!(invalid.status.code(), Some(EXIT_USAGE), "{invalid:?}");
        let text = String::from_utf8_lossy(&invalid.stderr);
        assert!(text.contains(error) && !text.contains("repeat"), "{text}");
    }

    cluster.run_ok(&["dev", "kill", "a3"]);
    let output = cluster.run(&["degrade", "set", "lists=on", "-o", "json"]);
    assert_eq!(output.status.code(), Some(EXIT_ERROR), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("failed on a3;"), "{output:?}");
    let rows: Value = serde_json::from_slice(&output.stdout).expect("parse the output");
    assert!(rows[2]["degraded"].is_null() && rows[2]["error"].is_string(), "{rows}");

    cluster.run_ok(&["dev", "start", "a3"]);
    assert_eq!(
        cluster.run_json(&["degrade", "status"]),
        json!([row("a1", &[]), row("a2", &["grabs=9"]), row("a3", &["lists=off"])]),
        "a3 has missed the change, and has kept its settings across the restart"
    );
}

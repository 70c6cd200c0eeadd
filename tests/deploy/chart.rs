//! The Helm chart, and its guide.

use std::process::Command;

use tercet_tests::local::binary;
use tercet_tests::repository::{read, root};
use tercet_tests::skipped::report_skip;

/// Exit code of the script on a machine that cannot run it.
const EXIT_SKIPPED: i32 = 77;

#[test]
fn the_chart_works_as_its_guide_says() {
    let programs = binary("tercet").parent().expect("a directory").to_owned();
    let mut script = Command::new(root().join("tests/deploy/chart"));
    let status = script.arg(root().join("deploy/helm/tercet")).arg(programs).status();
    let status = status.expect("the script runs");
    if status.code() == Some(EXIT_SKIPPED) {
        report_skip("the Helm chart's test needs conda, and Linux namespaces");
        return;
    }
    assert!(status.success(), "the chart's test failed: {status}");
}

#[test]
fn the_chart_has_the_version_of_the_release() {
    let chart = read("deploy/helm/tercet/Chart.yaml");
    for key in ["version", "appVersion"] {
        let line = format!("\n{key}: {}\n", env!("CARGO_PKG_VERSION"));
        assert!(chart.contains(&line), "Chart.yaml lacks {line}");
    }
}

#[test]
fn the_charts_grants_cover_all_queues_of_the_app() {
    let plan = read("deploy/helm/tercet/templates/_plan.tpl");
    let lines = plan.lines().filter_map(|line| line.strip_suffix("=manage,send,receive\""));
    let grants: Vec<&str> = lines.filter_map(|line| line.split('"').nth(1)).collect();
    let source = read("redpacket-app/src/queues.rs");
    let queues =
        source.lines().filter(|line| line.contains("const ") && line.contains(": &str = \""));
    let queues: Vec<&str> = queues.filter_map(|line| line.split('"').nth(1)).collect();
    assert!(queues.contains(&"credits") && queues.len() >= 3, "{queues:?}");
    // Each name ends in the number of its set. The last one is a sample of the topics for webhooks.
    for queue in queues.iter().map(|queue| format!("{queue}-7")).chain(["webhooks-7-f".into()]) {
        let covers = |grant: &&str| {
            grant.strip_suffix('*').map_or(*grant == queue, |prefix| queue.starts_with(prefix))
        };
        assert!(grants.iter().any(covers), "{queue}: {grants:?}");
    }
}

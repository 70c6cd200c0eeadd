//! Checks that the metrics pages of both servers match `docs/metrics.md`, and that the dashboards
//! and alerts use only documented metrics.
//!
//! The first check needs a cluster that exports traces, so the test in `traces.rs` calls
//! [`assert_documented`] with its own cluster.

use std::collections::{BTreeMap, BTreeSet};

use tercet_tests::repository::read;

const APP_PREFIX: &str = "tercet_app_";

/// The type of each metric, such as "counter", by name.
type MetricTypes = BTreeMap<String, String>;

/// The documented metrics. A metric that both servers have is included twice: with the queue's
/// prefix and with the app's.
fn documented() -> MetricTypes {
    let (mut metrics, mut is_shared) = (MetricTypes::new(), false);
    for line in read("docs/metrics.md").lines() {
        if line.starts_with("## ") {
            is_shared = line == "## Both servers";
        }
        let cells: Vec<&str> = line.split('|').map(|cell| cell.trim_matches([' ', '`'])).collect();
        if let ["", name, kind, ..] = cells[..]
            && name.starts_with("tercet_")
        {
            metrics.insert(name.to_owned(), kind.to_owned());
            if is_shared {
                metrics.insert(name.replacen("tercet_", APP_PREFIX, 1), kind.to_owned());
            }
        }
    }
    metrics
}

/// Compares the metrics pages of a queue node and of an app node with the documentation. Both nodes
/// must run with `--otlp` and without TLS.
pub(crate) fn assert_documented(queue_page: &str, app_page: &str) {
    let mut served = MetricTypes::new();
    for (page, is_app) in [(queue_page, false), (app_page, true)] {
        for line in page.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
            let (name, kind) = line.split_once(' ').expect("a name and a type");
            assert_eq!(name.starts_with(APP_PREFIX), is_app, "{name}");
            assert_eq!(name.ends_with("_total"), kind == "counter", "{name}");
            assert!(page.contains(&format!("# HELP {name} ")), "{name} has no help");
            assert!(served.insert(name.to_owned(), kind.to_owned()).is_none(), "{name} twice");
        }
    }
    let mut expected = documented();
    expected.retain(|name, _| !name.contains("_tls_"));
    assert_eq!(served, expected);
}

/// The value of the series that begins with `series`.
pub(crate) fn value(page: &str, series: &str) -> Option<f64> {
    let line = page.lines().find(|line| line.starts_with(series))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[test]
fn dashboards_and_alerts_use_documented_metrics() {
    let documented = documented();
    for file in ["dashboard.json", "app.json", "alerts.json"] {
        let text = read(&format!("deploy/grafana/{file}"));
        let words = text.split(|c: char| !c.is_ascii_lowercase() && c != '_');
        let names: BTreeSet<&str> = words.filter(|word| word.starts_with("tercet_")).collect();
        assert!(names.len() > 15, "{file}: {names:?}");
        for name in names {
            let histogram_name =
                name.strip_suffix("_bucket").or_else(|| name.strip_suffix("_count"));
            let kind = documented.get(histogram_name.unwrap_or(name));
            let is_valid =
                kind.is_some_and(|kind| (kind == "histogram") == histogram_name.is_some());
            assert!(is_valid, "{file} uses {name}, which is not in docs/metrics.md");
        }
    }
}

//! Checks that the dashboards and alerts use only metrics of `docs/reference/metrics.md`, which is
//! generated from running nodes.

use std::collections::{BTreeMap, BTreeSet};

use tercet_tests::repository::read;

const APP_PREFIX: &str = "tercet_app_";

/// The type of each metric, such as "counter", by name.
type MetricTypes = BTreeMap<String, String>;

/// The documented metrics. A metric that both servers have is included twice: with the queue's
/// prefix and with the app's.
fn documented() -> MetricTypes {
    let (mut metrics, mut is_shared) = (MetricTypes::new(), false);
    for line in read("docs/reference/metrics.md").lines() {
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
            assert!(is_valid, "{file} uses {name}, which is not in docs/reference/metrics.md");
        }
    }
}

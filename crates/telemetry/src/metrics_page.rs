//! The response to one scrape of `/metrics`.
//!
//! There is no long-lived registry: each scrape builds a new page from the current state of the
//! node. The metrics of a deleted queue therefore disappear with it.

use std::fmt::{self, Debug};
use std::time::Duration;

pub use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
use prometheus_client::encoding::{EncodeGaugeValue, EncodeMetric, MetricEncoder, prometheus_text};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::{Metric, Registry};

/// The names and values of the labels of one series.
pub type Labels = Vec<(&'static str, String)>;

/// Converts milliseconds to seconds, the unit of all times in Prometheus.
#[must_use]
pub fn seconds(milliseconds: u64) -> f64 {
    Duration::from_millis(milliseconds).as_secs_f64()
}

/// Metrics under a common prefix. The encoder appends a period to each help text, and `_total` to
/// the name of each counter.
#[derive(Debug)]
pub struct MetricsPage(Registry);

impl MetricsPage {
    /// An empty page. Names will begin with `prefix` and an underscore.
    #[must_use]
    pub fn new(prefix: &str) -> Self {
        Self(Registry::with_prefix(prefix))
    }

    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.register(name, help, ConstCounter::new(value));
    }

    /// Adds a counter with one series for each set of labels.
    pub fn counters(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels, u64)>,
    ) {
        let series = series.into_iter().map(|(labels, value)| (labels, ConstCounter::new(value)));
        self.register(name, help, Series(series.collect()));
    }

    /// Adds a gauge without labels.
    pub fn gauge<V>(&mut self, name: &str, help: &str, value: V)
    where
        V: EncodeGaugeValue + Debug + Send + Sync + 'static,
    {
        self.register(name, help, ConstGauge::new(value));
    }

    /// Adds a gauge with one series for each set of labels.
    pub fn gauges<V>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels, V)>,
    ) where
        V: EncodeGaugeValue + Debug + Send + Sync + 'static,
    {
        let series = series.into_iter().map(|(labels, value)| (labels, ConstGauge::new(value)));
        self.register(name, help, Series(series.collect()));
    }

    /// Adds any metric of `prometheus-client`, such as a histogram.
    pub fn register(&mut self, name: &str, help: &str, metric: impl Metric) {
        self.0.register(name, help, metric);
    }

    /// The page in the format of [`CONTENT_TYPE`].
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text = String::new();
        if let Err(error) = prometheus_text::encode(&mut text, &self.0) {
            tracing::error!(%error, "cannot encode the metrics");
        }
        text
    }
}

/// Constant values with their labels. Unlike the `Family` of `prometheus-client`, this type keeps
/// their order, and its `HELP` and `TYPE` lines appear even without values.
#[derive(Debug)]
struct Series<M>(Vec<(Labels, M)>);

impl<M: EncodeMetric + TypedMetric> EncodeMetric for Series<M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(labels, metric)| metric.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_help_and_type_lines_and_escapes_label_values() {
        let mut page = MetricsPage::new("test");
        page.counter("sent", "Messages sent", 7);
        page.gauges("age_seconds", "Age", [(vec![("why", "\"a\"\nb".to_owned())], seconds(1_500))]);
        page.counters("empty", "No series", []);
        let expected = r#"# HELP test_sent_total Messages sent.
# TYPE test_sent_total counter
test_sent_total 7
# HELP test_age_seconds Age.
# TYPE test_age_seconds gauge
test_age_seconds{why="\"a\"\nb"} 1.5
# HELP test_empty_total No series.
# TYPE test_empty_total counter
"#;
        assert_eq!(page.encode(), expected);
    }
}

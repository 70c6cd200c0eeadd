//! The metrics that the queue server and the payment server both have: shards, disk, TLS and
//! traces. `docs/reference/metrics.md` lists them.

use std::fmt;
use std::sync::atomic::Ordering;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use tercet_admin::health::HealthReport;
use tercet_net::{Acceptor, TlsIdentity};
use tercet_replica::{FsyncDurations, RaftNode, Role, ShardStatus};

use crate::{MetricsPage, seconds, shard_label, span_counts};

impl MetricsPage {
    /// Adds the metrics that every node has.
    pub fn add_node(
        &mut self,
        replica: &RaftNode,
        identity: &TlsIdentity,
        listeners: &[&Acceptor],
    ) {
        let mut shards = replica.status();
        shards.retain(|shard| !shard.is_non_member);
        self.add_shards(&shards);
        self.add_disk(replica);
        let traffic = replica.peer_traffic();
        self.counter("peer_calls", "Calls to other nodes", traffic.calls.load(Ordering::Relaxed));
        let help = "Bytes of the calls to other nodes and of their responses";
        self.counter("peer_bytes", help, traffic.bytes.load(Ordering::Relaxed));
        self.add_tls(identity, listeners);
        if let Some(spans) = span_counts() {
            self.gauge("trace_spans_pending", "Spans that wait for export", spans.pending);
            self.counter("trace_spans_exported", "Spans sent to the collector", spans.exported);
            let help = "Spans lost because the queue was full or the export failed";
            self.counter("trace_spans_dropped", help, spans.dropped);
        }
    }

    /// Adds the health of the cluster, as this node sees it.
    pub fn add_health(&mut self, report: &HealthReport) {
        let level = u64::from(!report.is_healthy()) + u64::from(report.is_unavailable);
        self.gauge("cluster_health", "0 healthy, 1 degraded, 2 unavailable", level);
        let reasons = report.reasons.iter().map(|reason| (report.summary(), reason));
        let lines = reasons.chain(report.warnings.iter().map(|warning| ("warning", warning)));
        let series = lines.map(|(health, reason)| {
            (vec![("health", health.to_owned()), ("reason", reason.clone())], 1_u64)
        });
        self.gauges("cluster_problem", "1 for each reason and warning of the health", series);
    }

    fn add_shards(&mut self, shards: &[ShardStatus]) {
        let mut gauge = |name, help, value: fn(&ShardStatus) -> u64| {
            self.gauges(
                name,
                help,
                shards.iter().map(|status| (shard_label(status.shard), value(status))),
            );
        };
        gauge("shard_leader", "1 if this node leads the shard", |status| {
            (status.role == Role::Leader).into()
        });
        gauge("shard_term", "Raft term", |status| status.term);
        gauge("shard_last_index", "Last entry in the log of this node", |status| status.last);
        gauge("shard_applied_index", "Last entry applied on this node", |status| status.applied);
        gauge("shard_feature_level", "Feature level that all members support", |status| {
            status.feature_level.into()
        });
        gauge(
            "shard_repairing",
            "1 while a damaged replica is repaired from its peers",
            |status| status.repairing.is_some().into(),
        );
        let halted = shards.iter().map(|status| {
            let mut labels = shard_label(status.shard);
            labels.extend(status.halted.clone().map(|reason| ("reason", reason)));
            (labels, u64::from(status.halted.is_some()))
        });
        self.gauges("shard_halted", "1 while the replica applies no entries", halted);
    }

    fn add_disk(&mut self, replica: &RaftNode) {
        let fsyncs = FsyncMetric(replica.recent_fsyncs().durations());
        self.register("fsync_duration_seconds", "Duration of the fsyncs of the log", fsyncs);
        let (free_bytes, _) = replica.disk();
        self.gauge("disk_free_bytes", "Free space on the data disk", free_bytes);
        let scrub = replica.scrub_stats();
        self.counter("scrub_read_bytes", "Bytes read to verify their checksums", scrub.bytes);
        self.counter("scrub_errors", "Damaged log entries and stores found", scrub.damaged);
        let help = "When the last scrub completed; 0 if none has";
        self.gauge("scrub_completed_timestamp_seconds", help, seconds(scrub.passed_ms));
    }

    fn add_tls(&mut self, identity: &TlsIdentity, listeners: &[&Acceptor]) {
        let Some(status) = identity.status() else { return };
        let lifetimes =
            [("node", status.own_seconds_left), ("authority", status.authority_seconds_left)];
        self.gauges(
            "tls_certificate_expires_seconds",
            "Time until the certificate expires",
            lifetimes
                .map(|(name, seconds_left)| (vec![("certificate", name.to_owned())], seconds_left)),
        );
        self.counter("tls_reloads", "Reloads of changed certificate files", status.renewed);
        let help = "1 while the newest certificate files are invalid and the old ones stay in use";
        self.gauge("tls_reload_failed", help, u64::from(status.reload_error.is_some()));
        self.counters(
            "tls_refused",
            "Connections refused in the TLS handshake",
            listeners.iter().map(|listener| {
                (vec![("listener", listener.name().to_owned())], listener.refused())
            }),
        );
    }
}

/// Encodes the Raft log's own histogram of fsync durations.
#[derive(Debug)]
struct FsyncMetric(FsyncDurations);

impl EncodeMetric for FsyncMetric {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let FsyncDurations { buckets, total } = &self.0;
        let mut buckets: Vec<(f64, u64)> =
            buckets.iter().map(|(bound, count)| (bound.as_secs_f64(), *count)).collect();
        if let Some((bound, _)) = buckets.last_mut() {
            *bound = f64::INFINITY;
        }
        let count = buckets.iter().map(|(_, count)| count).sum();
        encoder.encode_histogram::<NoLabelSet>(total.as_secs_f64(), count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

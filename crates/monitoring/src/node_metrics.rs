//! The metrics that the queue server and the payment server both have: shards, disk, TLS and
//! traces. `docs/reference/metrics.md` lists them.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::Ordering;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use tercet_admin::health::HealthReport;
use tercet_machine::ShardId;
use tercet_net::{Acceptor, TlsIdentity};
use tercet_proto::admin::v1::Problem;
use tercet_replica::{FsyncDurations, RaftNode, Role, ShardStatus};
use tercet_telemetry::{
    Labels, MetricsPage, failed_authentications, failed_calls, seconds, span_counts,
};

/// The label `shard`.
#[must_use]
pub fn shard_label(shard: ShardId) -> Labels {
    vec![("shard", shard.0.to_string())]
}

/// Adds the metrics that every node has.
pub fn add_node_metrics(
    page: &mut MetricsPage,
    replica: &RaftNode,
    identity: &TlsIdentity,
    listeners: &[&Acceptor],
) {
    let mut shards = replica.status();
    shards.retain(|shard| !shard.is_non_member);
    add_shards(page, &shards);
    add_disk(page, replica);
    if let Some(bytes) = resident_bytes() {
        page.gauge("resident_memory_bytes", "Memory that this process uses", bytes);
    }

    let traffic = replica.peer_traffic();
    page.counter("peer_calls", "Calls to other nodes", traffic.calls.load(Ordering::Relaxed));
    let help = "Bytes of the calls to other nodes and of their responses";
    page.counter("peer_bytes", help, traffic.bytes.load(Ordering::Relaxed));

    let help = "Calls and sign-ins with a missing, wrong or expired credential";
    page.counter("authentication_failures", help, failed_authentications());
    page.counter("failed_calls", "Calls that have failed by a fault of the server", failed_calls());

    add_tls(page, identity, listeners);
    if let Some(spans) = span_counts() {
        page.gauge("trace_spans_pending", "Spans that wait for export", spans.pending);
        page.counter("trace_spans_exported", "Spans sent to the collector", spans.exported);
        let help = "Spans lost because the queue was full or the export failed";
        page.counter("trace_spans_dropped", help, spans.dropped);
    }
}

/// Returns `None` on a system without `/proc`.
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib * 1024)
}

/// Adds the health and the problems of the cluster, as this node sees them.
pub fn add_health_metrics(page: &mut MetricsPage, report: &HealthReport, problems: &[Problem]) {
    let level = u64::from(!report.is_healthy()) + u64::from(report.is_unavailable);
    page.gauge("cluster_health", "0 healthy, 1 degraded, 2 unavailable", level);

    let series: BTreeSet<Labels> = problems.iter().map(problem_labels).collect();
    let help = "1 for each problem that needs attention, in the whole cluster";
    page.gauges("problem", help, series.into_iter().map(|labels| (labels, 1_u64)));

    if let Some(backup) = &report.backup {
        let help = "Age of the last backup, or the uptime if there is none";
        page.gauge("backup_age_seconds", help, tercet_telemetry::seconds(backup.age_ms));
        let help = "The age from which the last backup is overdue";
        page.gauge("backup_max_age_seconds", help, tercet_telemetry::seconds(backup.max_age_ms()));
        let help = "Shards that the last backup lacks";
        page.gauge("backup_lacking_shards", help, backup.status.lacks.len() as u64);
    }
}

/// The labels of a problem. Its details and its command are left out: they change, and they name
/// tenants.
fn problem_labels(problem: &Problem) -> Labels {
    let mut labels = vec![("kind", problem.kind.clone()), ("severity", problem.severity.clone())];
    if !problem.queue.is_empty() {
        labels.push(("queue", problem.queue.clone()));
    }
    if !problem.topic.is_empty() {
        labels.push(("topic", problem.topic.clone()));
    }
    labels.push(("reason", problem.reason.clone()));
    labels
}

fn add_shards(page: &mut MetricsPage, shards: &[ShardStatus]) {
    let mut gauge = |name, help, value: fn(&ShardStatus) -> u64| {
        page.gauges(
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
    gauge(
        "shard_feature_level",
        "Feature level of the cluster, as far as this replica has applied it",
        |status| status.feature_level.into(),
    );
    gauge("shard_repairing", "1 while a damaged replica is repaired from its peers", |status| {
        status.repairing.is_some().into()
    });

    let halted = shards.iter().map(|status| {
        let mut labels = shard_label(status.shard);
        if let Some(reason) = &status.halted {
            labels.push(("reason", reason.clone()));
        }
        (labels, u64::from(status.halted.is_some()))
    });
    page.gauges("shard_halted", "1 while the replica applies no entries", halted);
}

fn add_disk(page: &mut MetricsPage, replica: &RaftNode) {
    let fsyncs = FsyncMetric(replica.recent_fsyncs().durations());
    page.register("fsync_duration_seconds", "Duration of the fsyncs of the log", fsyncs);

    let (free_bytes, _) = replica.disk();
    page.gauge("disk_free_bytes", "Free space on the data disk", free_bytes);

    let scrub = replica.scrub_stats();
    page.counter("scrub_read_bytes", "Bytes read to verify their checksums", scrub.bytes);
    page.counter(
        "scrub_errors",
        "Findings of damaged data, by the scrub or by a read",
        scrub.damaged,
    );
    let help = "When the last scrub completed; 0 if none has";
    page.gauge("scrub_completed_timestamp_seconds", help, seconds(scrub.passed_ms));
}

fn add_tls(page: &mut MetricsPage, identity: &TlsIdentity, listeners: &[&Acceptor]) {
    let Some(status) = identity.status() else { return };

    let lifetimes =
        [("node", status.own_seconds_left), ("authority", status.authority_seconds_left)];
    page.gauges(
        "tls_certificate_expires_seconds",
        "Time until the certificate expires",
        lifetimes
            .map(|(name, seconds_left)| (vec![("certificate", name.to_owned())], seconds_left)),
    );

    page.counter("tls_reloads", "Reloads of changed certificate files", status.renewed);
    let help = "1 while the newest certificate files are invalid and the old ones stay in use";
    page.gauge("tls_reload_failed", help, u64::from(status.reload_error.is_some()));

    page.counters(
        "tls_refused",
        "Connections refused in the TLS handshake",
        listeners
            .iter()
            .map(|listener| (vec![("listener", listener.name().to_owned())], listener.refused())),
    );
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

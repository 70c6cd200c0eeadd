//! State of a cluster at one moment, from the statuses of all its nodes. `tercet cluster status`,
//! `node list` and `shard list` print parts of it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use serde_json::{Value, json};
use tercet_admin::BackupHealth;
use tercet_admin::health::{HealthReport, disk_problem};
use tercet_admin::hosts::host_of;
use tercet_admin::placement::ShardMembers;
use tercet_admin::problem_list::CRITICAL;
use tercet_proto::admin::v1::{
    Problem, QueueOverview, QueuesRequest, Role, ShardKind, ShardStatus, StatusReply,
};
use tokio::time::{Instant, timeout};

use crate::admin::{self, NodeView};
use crate::cluster_dir::{ClusterFile, NodeEntry, NodeKind};
use crate::error::Error;
use crate::interrupt::interrupts;
use crate::limits::{STATUS_TIMEOUT, WATCH_INTERVAL};
use crate::output::{BAD, GOOD, Output, Record, WARNING, host_name, out, page, with_hosts};
use crate::target::{CommonOptions, PolledCluster};
use crate::time::{own_clock_warning, own_time_ms};
use crate::units::{SECONDS_PER_DAY, format_bytes, format_duration_ms};
use crate::warnings::warnings;

/// The number of queues that the page shows, unless it is wide.
const FULLEST_QUEUES: usize = 10;
/// Pause between two checks of `cluster status --wait`.
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The highest committed index that any node reports for each shard. The key includes the state
/// machine, because the queue server and the payment server number their shards separately.
type CommittedIndexes = BTreeMap<(&'static str, u32), u64>;

/// The statuses of all nodes.
#[derive(Clone, Debug)]
pub(crate) struct ClusterView {
    pub(crate) health: HealthReport,
    /// Empty until [`Self::with_problems`].
    problems: Vec<Problem>,
    /// The gRPC addresses by the names of their nodes.
    pub(crate) addresses: BTreeMap<String, String>,
    /// Queue nodes first.
    pub(crate) nodes: Vec<NodeView>,
    /// The queues by name.
    queues: BTreeMap<String, QueueOverview>,
    fetched_at: Instant,
}

impl ClusterView {
    /// Fetches the status of every node.
    pub(crate) async fn fetch(cluster: &ClusterFile) -> Self {
        let (queue, app) = join(
            admin::fetch_fresh_statuses(cluster.of(NodeKind::Queue)),
            admin::fetch_fresh_statuses(cluster.of(NodeKind::App)),
        )
        .await;
        let queues = fetch_queues(cluster.of(NodeKind::Queue), &queue).await;

        let mut view = Self::new(queue, app, queues);
        view.health.warnings.extend(own_clock_warning(&view.nodes, own_time_ms()));
        view.addresses =
            cluster.nodes().map(|(_, it)| (it.node.clone(), it.grpc.clone())).collect();
        view
    }

    async fn with_problems(self, options: &CommonOptions) -> Self {
        Self { problems: crate::problems::fetch(options, &self).await, ..self }
    }

    pub(crate) fn new(
        queue: Vec<NodeView>,
        app: Vec<NodeView>,
        queues: Vec<QueueOverview>,
    ) -> Self {
        let mut health = HealthReport::default();
        for (kind, views) in [("queue ", &queue), ("app ", &app)] {
            let states: Vec<_> =
                views.iter().map(|view| (view.node.as_str(), &view.reply)).collect();
            health.add_nodes(kind, &states);
        }

        let queues = queues.into_iter().map(|queue| (queue.queue.clone(), queue));
        let nodes: Vec<NodeView> = queue.into_iter().chain(app).collect();
        for mut warning in warnings(&nodes) {
            warning.reason = with_hosts(&warning.reason);
            health.warnings.push(warning);
        }

        Self {
            health,
            problems: Vec::new(),
            addresses: BTreeMap::new(),
            nodes,
            queues: queues.collect(),
            fetched_at: Instant::now(),
        }
    }

    pub(crate) const fn is_healthy(&self) -> bool {
        self.health.is_healthy()
    }

    /// The problems of one kind of nodes that `tercet cluster accept-time` ends.
    pub(crate) fn problems_of_time(&self, kind: NodeKind) -> impl Iterator<Item = String> {
        self.health.time_reasons(kind).map(ToString::to_string)
    }

    /// Whether the nodes are healthy, and no problem is critical.
    fn is_fine(&self) -> bool {
        self.is_healthy() && self.problems.iter().all(|problem| problem.severity != CRITICAL)
    }

    /// The verdict, and the last backup.
    fn summary(&self) -> String {
        let (colour, verdict) = if self.health.is_unavailable {
            (BAD, "unavailable")
        } else if self.health.is_unreachable() {
            (BAD, "unreachable for clients")
        } else if !self.is_healthy() {
            (WARNING, "degraded")
        } else if self.is_fine() {
            (GOOD, "healthy")
        } else {
            (BAD, "healthy nodes, but a critical problem")
        };

        let mut lines = vec![format!("{colour}{verdict}{colour:#}")];
        lines.extend(self.health.backup.iter().flat_map(backup_lines));
        lines.join("\n")
    }

    /// One record for each node. If an earlier view is given, the records include the rates since
    /// then.
    pub(crate) fn node_records(&self, before: Option<&Self>) -> Vec<Record> {
        let committed = self.committed_indexes();
        self.nodes.iter().map(|view| self.node_record(view, &committed, before)).collect()
    }

    fn node_record(
        &self,
        view: &NodeView,
        committed: &CommittedIndexes,
        before: Option<&Self>,
    ) -> Record {
        let is_up = view.reply.is_ok();
        let status = view.reply.clone().unwrap_or_default();
        let shards = &status.shards;
        let leads = shards.iter().filter(|shard| shard.role() == Role::Leader).count();
        let behind = shards.iter().map(|shard| entries_behind(committed, &view.node, shard)).max();
        let entries_per_s = before.and_then(|before| self.entries_per_s(view, before));
        let fsync = status.fsync.unwrap_or_default();

        let record = Record::default()
            .with("host", self.addresses.get(&view.node).map(|address| host_of(address)))
            .with("node", view.node.as_str())
            .with_text("up", is_up, if is_up { "up" } else { "down" })
            .with_text("leads", leads, format!("{leads} of {}", shards.len()))
            .with("behind", behind.unwrap_or_default())
            .with("entries_per_s", entries_per_s)
            .with_text("fsync_p50_us", fsync.p50_us, format_us(fsync.p50_us))
            .with_text("fsync_p99_us", fsync.p99_us, format_us(fsync.p99_us))
            .with_text(
                "disk_free_bytes",
                status.disk_free_bytes,
                format_bytes(status.disk_free_bytes),
            )
            .with("version", status.version.as_str())
            .with("problems", problems(view).join("; "));
        let record = with_details(record, &status);

        if is_up { record } else { record.unknown_except(&["host", "node", "up", "problems"]) }
    }

    /// The rate at which a node has applied entries since `before`, if it has responded both times.
    fn entries_per_s(&self, view: &NodeView, before: &Self) -> Option<u64> {
        let earlier = before.nodes.iter().find(|earlier| earlier.node == view.node)?;
        let elapsed = self.fetched_at - before.fetched_at;
        Some(rate(applied_entries(view)?, applied_entries(earlier)?, elapsed))
    }

    /// Each replica, with the name of its node.
    fn replicas(&self) -> impl Iterator<Item = (&str, &ShardStatus)> {
        admin::responding(&self.nodes)
            .flat_map(|(node, status)| status.shards.iter().map(move |shard| (node, shard)))
    }

    /// One record for each replica.
    fn replica_records(&self, node: &NodeView) -> Vec<Record> {
        let committed = self.committed_indexes();
        let shards = node.reply.as_ref().map(|status| status.shards.as_slice()).unwrap_or_default();

        let records = shards.iter().map(|shard| {
            Record::default()
                .with_text("node", node.node.as_str(), host_name(&node.node))
                .with("shard", shard.shard)
                .with("machine", state_machine(&node.node, shard))
                .with("role", role(shard))
                .with("term", shard.term)
                .with("last", shard.last_index)
                .with("committed", shard.committed_index)
                .with("applied", shard.applied_index)
                .with("behind", entries_behind(&committed, &node.node, shard))
                .with("snapshot", shard.snapshot_index)
                .with_text("leader", shard.leader.as_str(), host_name(&shard.leader))
                .with("feature_level", shard.feature_level)
                .with("halted", shard.halted.as_str())
                .with("repairing", shard.repairing.as_str())
                .with("read_only", shard.read_only)
                .with("restored", shard.restored)
                .with("lost_records", shard.lost_records)
        });
        records.collect()
    }

    /// One record for each shard, as its leader describes it.
    pub(crate) fn shard_records(&self) -> Vec<Record> {
        let mut leaders: BTreeMap<(&str, u32), Option<&ShardStatus>> = BTreeMap::new();
        for (node, shard) in self.replicas() {
            let leader = leaders.entry((state_machine(node, shard), shard.shard)).or_default();
            // If two nodes claim to lead, the one with the later term counts.
            let is_newer = leader.is_none_or(|leader| leader.term < shard.term);
            if shard.role() == Role::Leader && is_newer {
                *leader = Some(shard);
            }
        }

        leaders
            .into_iter()
            .map(|((machine, shard), leader)| shard_record(machine, shard, leader))
            .collect()
    }

    /// One record for each queue, the fullest first. If an earlier view is given, the records
    /// include the rates since then.
    pub(crate) fn queue_records(&self, before: Option<&Self>) -> Vec<Record> {
        let mut queues: Vec<&QueueOverview> = self.queues.values().collect();
        queues.sort_by_key(|queue| Reverse(queue.visible + queue.leased));
        queues.into_iter().map(|queue| self.queue_record(queue, before)).collect()
    }

    fn queue_record(&self, queue: &QueueOverview, before: Option<&Self>) -> Record {
        let mut in_per_s = None;
        let mut out_per_s = None;
        if let Some(before) = before
            && let Some(earlier) = before.queues.get(&queue.queue)
        {
            let elapsed = self.fetched_at - before.fetched_at;
            in_per_s = Some(rate(queue.sent, earlier.sent, elapsed));
            out_per_s = Some(rate(queue.acked, earlier.acked, elapsed));
        }

        Record::default()
            .with("queue", queue.queue.as_str())
            .with("shard", queue.shard)
            .with("visible", queue.visible)
            .with("in_flight", queue.leased)
            .with("delayed", queue.delayed)
            .with_duration("oldest_ms", queue.oldest_ms)
            .with("in_per_s", in_per_s)
            .with("out_per_s", out_per_s)
            .with("dead_lettered", queue.dead_lettered)
            .with("redelivered", queue.redelivered)
            .with("sent", queue.sent)
            .wide()
            .with("acked", queue.acked)
            .wide()
    }

    /// The whole view as JSON, for scripts.
    pub(crate) fn json(&self) -> Value {
        let nodes = self.nodes.iter().zip(self.node_records(None)).map(|(view, record)| {
            let mut node = record.json();
            node["shards"] = self.replica_records(view).iter().map(Record::json).collect();
            node
        });

        let queue_nodes =
            self.nodes.iter().filter(|view| NodeEntry::kind_of(&view.node) == NodeKind::Queue);
        let queue_nodes: Vec<NodeView> = queue_nodes.cloned().collect();
        let shards = admin::placement(&queue_nodes).shards;
        let placement = shards.iter().map(|(shard, members)| {
            let ShardMembers { leader, voters, learners } = members;
            json!({"shard": shard, "leader": leader, "voters": voters, "learners": learners})
        });

        json!({
            "health": self.health.summary(),
            "is_unreachable": self.health.is_unreachable(),
            "reasons": self.health.reasons,
            "warnings": self.health.all_warnings(),
            "problems": self.problems.iter().map(|it| crate::problems::record(it).json()).collect::<Vec<_>>(),
            "backup": self.health.backup.as_ref().map(backup_json),
            "nodes": nodes.collect::<Vec<_>>(),
            "placement": placement.collect::<Vec<_>>(),
            "queues": self.queue_records(None).iter().map(Record::json).collect::<Vec<_>>(),
        })
    }

    fn committed_indexes(&self) -> CommittedIndexes {
        let mut committed = BTreeMap::new();
        for (node, shard) in self.replicas() {
            let known: &mut u64 =
                committed.entry((state_machine(node, shard), shard.shard)).or_default();
            *known = (*known).max(shard.committed_index);
        }
        committed
    }

    fn text(&self, output: Output, before: Option<&Self>) -> String {
        if output == Output::Json {
            return self.json().to_string();
        }

        let mut parts = vec![self.summary()];
        parts.extend(self.problems.iter().map(crate::problems::paragraph));
        parts.push(output.table(&self.node_records(before)));
        parts.push(output.table(&self.shard_records()));

        let mut queues = self.queue_records(before);
        if output == Output::Wide {
            let replicas = self.nodes.iter().flat_map(|node| self.replica_records(node));
            parts.push(output.table(&replicas.collect::<Vec<_>>()));
        } else {
            queues.truncate(FULLEST_QUEUES);
        }
        parts.push(output.table(&queues));

        if self.health.is_unavailable && !queues.is_empty() {
            parts.push("The counts in a shard that does not serve may be out of date.".to_owned());
        }
        if queues.len() < self.queues.len() {
            parts.push(format!(
                "These are the fullest of {} queues; -o wide shows all.",
                self.queues.len()
            ));
        }

        parts.retain(|part| !part.is_empty());
        parts.join("\n\n")
    }
}

fn shard_record(state_machine: &str, shard: u32, leader: Option<&ShardStatus>) -> Record {
    let members = leader.map(ShardMembers::from_status).unwrap_or_default();
    Record::default()
        .with("shard", shard)
        .with("machine", state_machine)
        .with_text("leader", members.leader.clone(), host_names([&members.leader]))
        .with_text("voters", Vec::from_iter(members.voters.clone()), host_names(&members.voters))
        .with_text(
            "learners",
            Vec::from_iter(members.learners.clone()),
            host_names(&members.learners),
        )
        .with("term", leader.map(|leader| leader.term))
        .with("committed", leader.map(|leader| leader.committed_index))
}

/// The sum of the applied indexes of a node's replicas, if the node has responded.
fn applied_entries(view: &NodeView) -> Option<u64> {
    let status = view.reply.as_ref().ok()?;
    Some(status.shards.iter().map(|shard| shard.applied_index).sum())
}

fn host_names<'a>(nodes: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<String> =
        nodes.into_iter().filter(|node| !node.is_empty()).map(|node| host_name(node)).collect();
    if names.is_empty() { "-".to_owned() } else { names.join(",") }
}

fn format_us(duration_us: u64) -> String {
    format!("{}.{} ms", duration_us / 1_000, duration_us % 1_000 / 100)
}

/// The age of the last backup, and why the next one fails.
fn backup_lines(BackupHealth { status, age_ms }: &BackupHealth) -> Vec<String> {
    let last = match status.last_number {
        0 => "  last backup: none is known".to_owned(),
        number => format!(
            "  last backup: {}@{number}, {} ago",
            status.target,
            format_duration_ms(age_ms / 1000 * 1000)
        ),
    };

    let errors =
        [&status.error, &status.expiry_error].into_iter().filter(|error| !error.is_empty());
    std::iter::once(last).chain(errors.map(|error| format!("  backup error: {error}"))).collect()
}

fn backup_json(BackupHealth { status, age_ms }: &BackupHealth) -> Value {
    json!({
        "target": status.target,
        "number": status.last_number,
        "time_ms": status.last_ms,
        "age_ms": age_ms,
        "lacks": status.lacks,
        "error": status.error,
        "expiry_error": status.expiry_error,
    })
}

/// What a node reports of itself besides its shards. Only scripts and wide tables show it.
fn with_details(record: Record, status: &StatusReply) -> Record {
    let scrub = status.scrub.unwrap_or_default();
    let certificate = status.certificate.as_ref();
    let days_left = certificate.map(|it| it.seconds_left / SECONDS_PER_DAY);
    let authority_days_left = certificate.map(|it| it.authority_seconds_left / SECONDS_PER_DAY);
    let reload_error = certificate.map(|it| it.reload_error.as_str()).unwrap_or_default();

    record
        .with("zone", status.zone.as_str())
        .wide()
        .with_duration("uptime_ms", status.uptime_ms)
        .wide()
        .with("max_feature_level", status.max_feature_level)
        .wide()
        .with("drained", status.drained)
        .wide()
        .with_time("wall_ms", status.wall_ms)
        .wide()
        .with("scrub_bytes", scrub.bytes)
        .wide()
        .with("scrub_damaged", scrub.damaged)
        .wide()
        .with_time("scrub_passed_ms", scrub.passed_ms)
        .wide()
        .with("certificate_days_left", days_left)
        .wide()
        .with("authority_days_left", authority_days_left)
        .wide()
        .with("certificate_renewed", certificate.map(|it| it.renewed))
        .wide()
        .with("certificate_trouble", reload_error)
        .wide()
}

/// The problems of a node.
fn problems(view: &NodeView) -> Vec<String> {
    let status = match &view.reply {
        Ok(status) => status,
        Err(error) => return vec![error.to_string()],
    };

    let mut problems = Vec::from_iter(disk_problem(status));
    if let Some(certificate) = &status.certificate {
        problems.push(certificate.reload_error.clone());
    }
    if status.drained {
        problems.push("drained".to_owned());
    }
    for shard in &status.shards {
        problems
            .extend([&shard.halted, &shard.repairing, &shard.snapshot_error].map(String::clone));
    }

    problems.retain(|problem| !problem.is_empty());
    problems
}

/// Fetches the message counts of all queues. Several replicas report each queue, and the report of
/// the newest leader is preferred.
pub(crate) async fn fetch_queues(nodes: &[NodeEntry], views: &[NodeView]) -> Vec<QueueOverview> {
    let replies = join_all(nodes.iter().map(|entry| async move {
        let client = admin::client(&entry.grpc).ok();
        let call = async { client?.queues(QueuesRequest {}).await.ok() };
        let reply = timeout(STATUS_TIMEOUT, call).await.ok().flatten();
        (entry.node.as_str(), reply.map(tonic::Response::into_inner).unwrap_or_default().queues)
    }));

    // Each report is kept with the term in which its node leads the shard, or 0 if the node
    // follows.
    let mut queues: BTreeMap<String, (u64, QueueOverview)> = BTreeMap::new();
    for (node, overviews) in replies.await {
        for queue in overviews {
            let term = led_term(views, node, queue.shard);
            let kept_term = queues.get(&queue.queue).map(|(term, _)| *term);
            if kept_term.is_none_or(|kept_term| kept_term == 0 || kept_term < term) {
                queues.insert(queue.queue.clone(), (term, queue));
            }
        }
    }
    queues.into_values().map(|(_, queue)| queue).collect()
}

/// The term in which a node leads a shard; 0 if it does not.
fn led_term(views: &[NodeView], node: &str, shard: u32) -> u64 {
    let Some(view) = views.iter().find(|view| view.node == node) else { return 0 };
    let Ok(status) = &view.reply else { return 0 };

    match status.shards.iter().find(|replica| replica.shard == shard) {
        Some(replica) if replica.role() == Role::Leader => replica.term,
        _ => 0,
    }
}

/// The increase of a counter per second. It is 0 if the counter has begun again, as after a
/// restart.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a non-negative rate, only for display"
)]
fn rate(now: u64, before: u64, elapsed: Duration) -> u64 {
    let count = u32::try_from(now.saturating_sub(before)).unwrap_or(u32::MAX);
    (f64::from(count) / elapsed.as_secs_f64().max(0.001)).round() as u64
}

/// Committed entries that a replica has not applied.
fn entries_behind(committed: &CommittedIndexes, node: &str, shard: &ShardStatus) -> u64 {
    let committed_index =
        committed.get(&(state_machine(node, shard), shard.shard)).copied().unwrap_or_default();
    committed_index.saturating_sub(shard.applied_index)
}

fn role(shard: &ShardStatus) -> &'static str {
    match shard.role() {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Stopped => "stopped",
        Role::Unspecified => "unknown",
    }
}

fn state_machine(node: &str, shard: &ShardStatus) -> &'static str {
    match shard.kind() {
        ShardKind::Directory => match NodeEntry::kind_of(node) {
            NodeKind::Queue => "directory",
            NodeKind::App => "app directory",
        },
        ShardKind::Queue => "queue",
        ShardKind::Ledger => "ledger",
        ShardKind::Packets => "packets",
        ShardKind::Unspecified => "unknown",
    }
}

/// Prints the state again and again, until Ctrl-C. Returns `true` if all was fine at the end.
pub(crate) async fn watch(options: &CommonOptions) -> Result<bool, Error> {
    let output = options.output;
    let mut interrupts = interrupts()?;
    let mut cluster = PolledCluster::new(&options.cluster).await?;
    let mut before: Option<ClusterView> = None;

    loop {
        let view =
            async { ClusterView::fetch(cluster.nodes().await).await.with_problems(options).await };
        let is_fine = before.as_ref().is_some_and(ClusterView::is_fine);
        let view = tokio::select! {
            view = view => view,
            _ = interrupts.recv() => return Ok(is_fine),
        };

        page(&view.text(output, before.as_ref()));
        let is_fine = view.is_fine();
        before = Some(view);

        if timeout(WATCH_INTERVAL, interrupts.recv()).await.is_ok() {
            return Ok(is_fine);
        }
    }
}

/// Prints the state, after at most `wait` for healthy nodes. Returns the verdict.
pub(crate) async fn show(options: &CommonOptions, wait: Option<Duration>) -> Result<bool, Error> {
    let started = Instant::now();
    let view = loop {
        let is_last_try = started.elapsed() >= wait.unwrap_or_default();
        match options.cluster.nodes().await {
            Ok(cluster) => {
                let view = ClusterView::fetch(&cluster).await;
                if is_last_try || view.is_healthy() {
                    break view;
                }
            }
            Err(error) if is_last_try => return Err(error),
            // The nodes may still be starting.
            Err(_) => {}
        }
        tokio::time::sleep(HEALTH_POLL_INTERVAL).await;
    };

    let view = view.with_problems(options).await;
    out(&view.text(options.output, None));
    Ok(if wait.is_some() { view.is_healthy() } else { view.is_fine() })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A node with one replica of shard 1.
    pub(crate) fn view(node: &str, role: Role, applied: u64) -> NodeView {
        let shard = ShardStatus {
            shard: 1,
            role: role.into(),
            term: 4,
            leader: "1".to_owned(),
            committed_index: applied,
            applied_index: applied,
            ..ShardStatus::default()
        };
        let shards = vec![shard];
        let format_version = tercet_admin::FORMAT_VERSION.into();
        let status =
            StatusReply { node: node.to_owned(), shards, format_version, ..StatusReply::default() };
        NodeView { node: node.to_owned(), reply: Ok(status) }
    }

    pub(crate) fn cluster(applied: u64, sent: u64) -> ClusterView {
        let down = admin::tests::down("3");
        let nodes =
            vec![view("1", Role::Leader, applied), view("2", Role::Follower, applied - 10), down];
        let queue =
            |name: &str| QueueOverview { queue: name.to_owned(), sent, ..QueueOverview::default() };
        ClusterView::new(nodes, Vec::new(), vec![queue("orders"), queue("dead")])
    }

    #[test]
    fn rates_and_lags_come_from_two_views() {
        let before = cluster(100, 50);
        let mut now = cluster(300, 90);
        now.fetched_at = before.fetched_at + Duration::from_secs(2);
        let nodes = now.node_records(Some(&before));
        let fields = ["behind", "entries_per_s", "leads"];
        let numbers = |record: &Record| fields.map(|field| record.json()[field].clone());
        assert_eq!(numbers(&nodes[0]), [0, 100, 1]);
        assert_eq!(numbers(&nodes[1]), [10, 100, 0]);
        assert_eq!(nodes[2].json()["problems"], "cannot be reached");
        assert_eq!(["behind", "disk_free_bytes"].map(|field| nodes[2].text(field)), ["-", "-"]);
        assert_eq!(now.queue_records(Some(&before))[0].json()["in_per_s"], 20);
        assert_eq!(now.queue_records(None)[0].json()["in_per_s"], Value::Null);
    }

    #[test]
    fn counts_without_a_majority_are_called_out_of_date() {
        let serving = cluster(100, 50);
        assert!(!serving.text(Output::Wide, None).contains("out of date"));

        let queues = serving.queues.into_values().collect();
        let leaderless = ClusterView::new(vec![view("2", Role::Follower, 90)], Vec::new(), queues);
        assert!(leaderless.text(Output::Wide, None).contains("out of date"));
    }

    #[test]
    fn a_problem_of_time_belongs_to_the_server_of_its_node() {
        let mut app_node = view("a1", Role::Leader, 100);
        let status = app_node.reply.as_mut().expect("it is up");
        status.shards[0].kind = ShardKind::Ledger.into();
        status.shards[0].held = true;
        let view = ClusterView::new(cluster(100, 50).nodes, vec![app_node], Vec::new());

        assert_eq!(view.problems_of_time(NodeKind::Queue).count(), 0);
        let of_app: Vec<String> = view.problems_of_time(NodeKind::App).collect();
        assert!(matches!(&of_app[..], [line] if line.ends_with("accept-time --app")), "{of_app:?}");
    }

    #[test]
    fn the_json_has_the_fields_that_scripts_use() {
        let json = cluster(100, 50).json();
        assert_eq!(json["health"], "degraded");
        assert_eq!(
            json["reasons"][0],
            "node 3 is down: cannot be reached; start it, restart it if it hangs, check its \
             network, or replace it"
        );
        let shard = &json["nodes"][1]["shards"][0];
        let fields = ["shard", "role", "term", "committed", "applied", "behind", "halted"];
        let expected = json!([1, "follower", 4, 90, 90, 10, ""]);
        assert_eq!(json!(fields.map(|field| shard[field].clone())), expected);
        assert_eq!(json["nodes"][2]["shards"], json!([]));
        assert_eq!(json["queues"][0]["queue"], "dead");
    }

    #[test]
    fn the_text_begins_with_the_health_and_its_reasons() {
        let mut view = cluster(100, 50);
        view.problems = tercet_admin::problem_list::of_cluster(&view.health);
        let text = view.text(Output::Text, None);
        let text = anstream::adapter::strip_str(&text).to_string();
        assert!(text.starts_with("degraded\n\nwarning: node 3 is down"), "{text}");
        assert!(text.contains("\nHOST") && text.contains("\nQUEUE"), "{text}");
    }
}

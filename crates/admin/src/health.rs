//! The one check of a cluster's health, from the status of its nodes. It serves the command line,
//! the console and the metrics, and through them the alerts.
//!
//! A cluster is *healthy* if each shard can commit a write now and accepts sends, and every
//! replica is running and up to date. It is *unavailable* if some shard cannot commit or refuses
//! sends. With any other problem it is *degraded*.
//!
//! The file `problem.rs` lists all reasons.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use tercet_machine::{FORMAT_VERSION, ShardId};
use tercet_proto::admin::v1::{
    AddressProbe, DiskHealth, ReachedLimit, Role, ShardKind, ShardStatus, StatusReply,
};
use tercet_proto::limits::MIN_DISK_FREE_PERCENT;

use crate::backup_health::{self, BackupHealth};
use crate::finding::Finding;
use crate::hosts::NodeHosts;
use crate::node_kind::NodeKind;
use crate::placement::{Placement, REPLICAS};
use crate::problem::Problem;
use crate::public_address;
use crate::recovery::MissingMajority;

/// Nodes whose cluster times differ by more than this disagree.
const MAX_TIME_DIFFERENCE_MS: u64 = 120_000;
/// How long lost records are reported: a day.
const GAP_WARNING_MS: u64 = 86_400_000;

/// A certificate that expires within this many days should be renewed.
const MIN_CERTIFICATE_DAYS: u64 = 30;
const SECONDS_PER_DAY: u64 = 86_400;

/// The reason that operators read for a node that does not respond.
pub const UNREACHABLE: &str = "cannot be reached";

/// A node cannot get the status of another one. The node that has asked logs the cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{UNREACHABLE}")]
pub struct Unreachable;

/// A node's name, and its status or the reason why that could not be read. The reason is only
/// displayed.
pub type NodeState<'a, E> = (&'a str, &'a Result<StatusReply, E>);

/// The name and the status of a node that responds, and belongs to this cluster.
type RespondingNode<'a> = (&'a str, &'a StatusReply);

/// The name of a responding node, and its replica of one shard if it has one.
type NodeReplica<'a> = (&'a str, Option<&'a ShardStatus>);

/// The health of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthReport {
    /// One for each problem. Empty if the cluster is healthy.
    pub reasons: Vec<Finding>,
    /// What will become a problem, although the cluster may be healthy now.
    pub warnings: Vec<Finding>,
    /// Whether a shard cannot commit, or refuses sends.
    pub is_unavailable: bool,
    /// The scheduled backups, if there are any.
    pub backup: Option<BackupHealth>,
    /// The certificates that should be renewed.
    pub certificates: Vec<ExpiringCertificate>,
    /// The addresses of clients that fail from all nodes, although the shards serve.
    pub failing_addresses: Vec<AddressProbe>,
    /// The reasons that `tercet cluster accept-time` resolves. Each key is a position in `reasons`,
    /// and its value is the server whose time is wrong.
    time_reasons: BTreeMap<usize, NodeKind>,
}

/// A certificate that ends soon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiringCertificate {
    /// The node that uses it, as in "node 2 (queue2)".
    pub node: String,
    /// Such as "certificate" or "certificate authority".
    pub what: &'static str,
    /// Whole days.
    pub days_left: u64,
}

impl HealthReport {
    /// Whether there is no problem.
    #[must_use]
    pub const fn is_healthy(&self) -> bool {
        self.reasons.is_empty()
    }

    /// Whether an address of the clients has stopped working.
    #[must_use]
    pub fn is_unreachable(&self) -> bool {
        self.failing_addresses.iter().any(|address| address.has_worked)
    }

    /// The reasons that `tercet cluster accept-time` ends on this kind of nodes.
    pub fn time_reasons(&self, kind: NodeKind) -> impl Iterator<Item = &Finding> {
        let of_kind = self.time_reasons.iter().filter(move |(_, nodes)| **nodes == kind);
        of_kind.map(|(position, _)| &self.reasons[*position])
    }

    /// One word: healthy, degraded or unavailable.
    #[must_use]
    pub const fn summary(&self) -> &'static str {
        match (self.is_healthy(), self.is_unavailable) {
            (true, _) => "healthy",
            (false, false) => "degraded",
            (false, true) => "unavailable",
        }
    }

    /// The reasons, as people read them.
    #[must_use]
    pub fn reason_lines(&self) -> Vec<String> {
        self.reasons.iter().map(ToString::to_string).collect()
    }

    /// The warnings, and a line for each certificate that ends soon.
    #[must_use]
    pub fn all_warnings(&self) -> Vec<String> {
        let certificates =
            self.certificates.iter().map(|ExpiringCertificate { node, what, days_left }| {
                format!("{node}: the {what} expires in {days_left} days")
            });
        self.warnings.iter().map(ToString::to_string).chain(certificates).collect()
    }

    /// Adds the nodes of one kind of server. `kind` is `"queue "` or empty. It is put before the
    /// words "shard" and "node" in the reasons, as in "queue shard 1: no leader".
    pub fn add_nodes<E: Display>(&mut self, kind: &str, nodes: &[NodeState<E>]) {
        let statuses = nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
        let has_app_nodes = is_app(statuses.clone());
        ServerCheck { report: self, kind, has_app_nodes }.run(nodes);

        if !self.is_unavailable {
            self.failing_addresses.extend(public_address::failing(statuses.clone()));
        }

        let hosts = NodeHosts::of(statuses.clone());
        if !hosts.are_local() && !has_app_nodes {
            self.warnings.extend(backup_health::warnings_of_targets(statuses));
        }

        for finding in self.reasons.iter_mut().chain(&mut self.warnings) {
            finding.reason = hosts.add_to(&finding.reason);
            finding.advice = hosts.add_to(&finding.advice);
        }
        for certificate in &mut self.certificates {
            certificate.node = hosts.add_to(&certificate.node);
        }
    }
}

/// Checks the nodes of one kind of server, and adds what it finds to a report.
struct ServerCheck<'a> {
    report: &'a mut HealthReport,
    /// See [`HealthReport::add_nodes`].
    kind: &'a str,
    /// Whether they are payment nodes, for which a command needs the flag `--app`.
    has_app_nodes: bool,
}

impl ServerCheck<'_> {
    fn run<E: Display>(&mut self, nodes: &[NodeState<E>]) {
        let missing = MissingMajority::find(nodes);
        let responding = self.check_each_node(nodes, missing.is_some());

        self.check_cluster(&responding);
        self.check_backups(&responding);
        self.check_credits(&responding);
        self.check_placement(&responding);

        let shards = known_shards(statuses_of(&responding));
        // The directory of a new cluster exists before the other shards.
        let is_forming =
            statuses_of(&responding).all(|status| status.shards_per_unit > 0) && shards.len() == 1;
        if (shards.is_empty() || is_forming) && !nodes.is_empty() {
            self.add(&format!("no {}", self.kind), Problem::NoShards);
        }

        for shard in shards {
            let recover = missing
                .as_ref()
                .filter(|missing| missing.shards.contains(&shard))
                .map(|missing| missing.command.as_str());
            self.check_shard(shard, &responding, recover);
        }
    }

    fn add(&mut self, subject: &str, problem: Problem<'_>) {
        if problem.advises_accept_time() {
            let kind = if self.has_app_nodes { NodeKind::App } else { NodeKind::Queue };
            self.report.time_reasons.insert(self.report.reasons.len(), kind);
        }

        let mut finding = problem.finding().with_subject(subject);
        if self.has_app_nodes && problem.advises_accept_time() {
            finding.command.push_str(" --app");
        }

        self.report.is_unavailable |= problem.is_outage();
        self.report.reasons.push(finding);
    }

    fn warn(&mut self, reason: impl Into<String>, advice: &str) {
        self.report.warnings.push(Finding::new(reason, advice));
    }

    /// Checks each node by itself. Returns the nodes that respond, belong to this cluster and have
    /// this build's format version.
    fn check_each_node<'a, E: Display>(
        &mut self,
        nodes: &[NodeState<'a, E>],
        lacks_majority: bool,
    ) -> Vec<RespondingNode<'a>> {
        let cluster_id = most_common_cluster_id(nodes);
        let mut responding = Vec::new();

        for &(node, status) in nodes {
            let subject = format!("node {node} ");
            let status = match status {
                Ok(status) => status,
                Err(error) => {
                    let reason = &error.to_string();
                    let problem = if lacks_majority {
                        Problem::DownWithoutMajority { reason }
                    } else {
                        Problem::Down { reason }
                    };
                    self.add(&subject, problem);
                    continue;
                }
            };

            if status.cluster_id != 0 && status.cluster_id != cluster_id {
                self.add(&subject, Problem::OtherCluster);
            } else if let Some(version) = other_format_version(status) {
                // It cannot talk to the others, so its view of the shards would mislead.
                self.add(&subject, Problem::OtherFormat(version));
            } else {
                self.check_disk(node, status);
                self.check_credentials(node, status);
                self.check_tasks(node, status);
                responding.push((node, status));
            }
        }
        responding
    }

    fn check_disk(&mut self, node: &str, status: &StatusReply) {
        let free_percent =
            status.disk_free_bytes.saturating_mul(100).checked_div(status.disk_bytes);
        if let Some(problem) = problem_of_disk(status) {
            self.add(&format!("node {node}: "), problem);
        } else if free_percent.is_some_and(|percent| percent < MIN_DISK_FREE_PERCENT) {
            self.warn(
                format!("node {node}: less than {MIN_DISK_FREE_PERCENT} % of the disk is free"),
                "add space",
            );
        }
    }

    fn check_tasks(&mut self, node: &str, status: &StatusReply) {
        if status.panicked_tasks.is_empty() {
            return;
        }

        let tasks = status.panicked_tasks.join(", ");
        self.warn(
            format!("node {node}: a background task has panicked, and was started again ({tasks})"),
            "report this bug with the node's log",
        );
    }

    /// Adds the warnings about a node's certificates, and about the issuers of tokens.
    fn check_credentials(&mut self, node: &str, status: &StatusReply) {
        for text in &status.issuer_warnings {
            self.report.warnings.push(Finding::without_advice(format!("node {node}: {text}")));
        }

        let Some(certificate) = &status.certificate else { return };
        if !certificate.reload_error.is_empty() {
            let reason = format!(
                "node {node}: the new certificate files are invalid, so the old ones stay in use"
            );
            self.warn(reason, "see the reason with: tercet node list");
        }

        self.check_expiry(node, "certificate", certificate.seconds_left);
        self.check_expiry(node, "certificate authority", certificate.authority_seconds_left);
        if let Some(seconds_left) = certificate.load_balancer_seconds_left {
            self.check_expiry(node, "certificate of its load balancer", seconds_left);
        }
    }

    fn check_expiry(&mut self, node: &str, what: &'static str, seconds_left: u64) {
        let days_left = seconds_left / SECONDS_PER_DAY;
        if days_left < MIN_CERTIFICATE_DAYS {
            let node = format!("node {node}");
            self.report.certificates.push(ExpiringCertificate { node, what, days_left });
        }
    }

    /// Checks the directory's capacity, the links and clocks, the limits, and whether a restore is
    /// complete.
    fn check_cluster(&mut self, responding: &[RespondingNode]) {
        let kind = self.kind;
        if statuses_of(responding).any(|status| status.directory_full) {
            self.add("all ", Problem::DirectoryFull);
        }

        for (node, status) in responding {
            for problem in node_problems(status, responding) {
                self.add(&format!("node {node} "), problem);
            }
        }

        let reached_limits = statuses_of(responding).flat_map(|status| &status.reached_limits);
        for ReachedLimit { shard, text, names, chosen, reason, advice } in reached_limits {
            // A node of an older build sends only the text.
            let reason = if reason.is_empty() { text } else { reason };
            if !chosen {
                let problem = Problem::LimitReached { reason, advice };
                let name = shard_name(kind, *shard, self.has_app_nodes);
                self.add(&format!("{name} "), problem);
            }
            for name in names {
                self.warn(format!("{name}: {reason}"), advice);
            }
        }

        let times = statuses_of(responding).map(cluster_time_ms);
        if let (Some(earliest), Some(latest)) = (times.clone().min(), times.max())
            && latest - earliest > MAX_TIME_DIFFERENCE_MS
        {
            self.add(&format!("the {kind}"), Problem::TimesDiffer);
        }

        let mut replicas = statuses_of(responding).flat_map(|status| &status.shards);
        if replicas.any(|replica| replica.role() == Role::Leader && replica.restored) {
            self.add(&format!("the {kind}"), Problem::Restored);
        }
    }

    fn check_backups(&mut self, responding: &[RespondingNode]) {
        if let Some(backup) = BackupHealth::of(statuses_of(responding)) {
            self.report.warnings.extend(backup.warnings());
            self.report.backup = Some(backup);
        }

        let omits_app = self.report.backup.as_ref().is_some_and(|backup| !backup.status.covers_app);
        if omits_app && is_app(statuses_of(responding)) {
            self.warn(
                "the backups do not include the payment server",
                "name its nodes with --backup-with",
            );
        }

        if statuses_of(responding).any(|status| status.has_other_backup) {
            self.warn(
                "the queue and the payment server were not restored from the same backup, so webhooks may \
                 be missing or wrong",
                "restore both from one backup, or tell the merchants to reconcile",
);
        }
    }

    fn check_credits(&mut self, responding: &[RespondingNode]) {
        let count: u64 = statuses_of(responding).map(|status| status.undeliverable_credits).sum();
        if count > 0 {
            self.warn(
                format!("credits that cannot arrive in their accounts: {count}"),
                "list them with: redpacket-app ledger suspense list",
            );
        }
    }

    /// Checks that each set has a node that serves it, and that each shard survives the loss of a
    /// zone.
    fn check_placement(&mut self, responding: &[RespondingNode]) {
        let placement = Placement::from_statuses(statuses_of(responding));
        let nodes = responding.iter().map(|(node, _)| *node).collect();
        for set in placement.unserved_units(&nodes) {
            self.add(&format!("set {set}: "), Problem::Unserved);
        }

        let kind = self.kind;
        let flag = if self.has_app_nodes { " --app" } else { "" };
        let directory = Placement::of_directory(statuses_of(responding));
        for warning in directory.zone_warnings().into_iter().chain(placement.zone_warnings()) {
            self.warn(format!("{kind}{}", warning.reason), &format!("{}{flag}", warning.advice));
        }
    }

    /// Checks one shard and its replicas. `recover` is the command for the case that its majority
    /// is lost.
    fn check_shard(&mut self, shard: u32, responding: &[RespondingNode], recover: Option<&str>) {
        let name = shard_name(self.kind, shard, is_app(statuses_of(responding)));
        let subject = format!("{name}: ");
        let replicas: Vec<NodeReplica> = responding
            .iter()
            .map(|(node, status)| {
                (*node, status.shards.iter().find(|replica| replica.shard == shard))
            })
            .collect();
        let existing = replicas.iter().filter_map(|&(node, replica)| Some((node, replica?)));
        let leader = leader(existing.clone()).map(|(_, replica)| replica);
        let members = replicas.iter().filter(|member| is_member(member, leader));

        for (node, replica) in members.clone() {
            if replica.is_none() {
                self.add(&format!("{name}: node {node} "), Problem::NoReplica);
            }
        }

        self.check_single_leader(&subject, existing);
        if let Some(outage) = outage(leader, responding, recover) {
            self.add(&subject, outage);
        }
        if let Some(leader) = leader {
            self.check_leader(&name, leader, responding);
        }

        for &(node, replica) in members {
            let Some(replica) = replica else { continue };
            // A sick disk is reported already, and explains why a replica does not keep up with the
            // leader.
            let compared_with = if has_sick_disk(node, responding) { None } else { leader };
            for problem in replica_problems(node, replica, compared_with) {
                self.add(&format!("{name}: node {node} "), problem);
            }
        }
    }

    /// Checks that no two replicas of a shard lead in the same term.
    fn check_single_leader<'a>(
        &mut self,
        subject: &str,
        replicas: impl Iterator<Item = (&'a str, &'a ShardStatus)>,
    ) {
        let mut leaders_by_term: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
        for (node, replica) in replicas {
            if replica.role() == Role::Leader {
                leaders_by_term.entry(replica.term).or_default().push(node);
            }
        }

        for (term, nodes) in leaders_by_term {
            if nodes.len() > 1 {
                self.add(subject, Problem::TwoLeaders { term, nodes: &nodes.join(", ") });
            }
        }
    }

    /// Checks what a leader reports of its shard. `shard` is its name in the reasons, such as
    /// "queue shard 1".
    fn check_leader(&mut self, shard: &str, leader: &ShardStatus, responding: &[RespondingNode]) {
        let subject = format!("{shard}: ");
        let is_app = is_app(statuses_of(responding));
        if leader.held {
            self.add(&subject, Problem::ExpirySuspended);
        }
        if leader.time_ahead {
            self.add(&subject, if is_app { Problem::TimeSlowed } else { Problem::TimeAhead });
        }

        let now_ms = statuses_of(responding).map(cluster_time_ms).max().unwrap_or(0);
        self.report.warnings.extend(recovery_warnings(shard, leader, is_app, now_ms));

        // A halted or read-only leader makes the shard unavailable. `replica_problems` reports the
        // reason.
        if !leader.halted.is_empty() || leader.read_only {
            self.report.is_unavailable = true;
        }
    }
}

fn statuses_of<'a>(nodes: &[RespondingNode<'a>]) -> impl Iterator<Item = &'a StatusReply> + Clone {
    nodes.iter().map(|(_, status)| *status)
}

fn has_sick_disk(node: &str, responding: &[RespondingNode]) -> bool {
    responding.iter().any(|(other, status)| {
        *other == node && matches!(status.disk_health(), DiskHealth::Slow | DiskHealth::Hanging)
    })
}

/// The warnings about a shard that was recovered.
fn recovery_warnings(shard: &str, leader: &ShardStatus, is_app: bool, now_ms: u64) -> Vec<Finding> {
    let mut warnings = Vec::new();
    let voters = leader.members.iter().filter(|member| member.is_voter).count();
    if leader.recovered && voters < REPLICAS {
        let flag = if is_app { " --app" } else { "" };
        let reason = format!(
            "{shard}: has only {voters} of {REPLICAS} voters after its recovery, so the next loss may \
             be final"
        );
        warnings.push(Finding::new(reason, format!("add nodes with: tercet node add{flag}")));
    }

    let has_gap = leader.lost_records > 0 && now_ms < leader.last_gap_ms + GAP_WARNING_MS;
    // A ledger needs no warning: it is read-only until its lost payments are booked.
    if has_gap && leader.kind() == ShardKind::Packets {
        let reason = format!(
            "{shard}: {} notices of other sets were lost in its recovery, so some users' lists of red \
             packets and chats are incomplete",
            leader.lost_records
        );
        warnings.push(Finding::new(reason, "no money depends on them"));
    } else if has_gap && leader.kind() != ShardKind::Ledger {
        let reason = format!(
            "{shard}: {} records of other shards were lost in its recovery",
            leader.lost_records
        );
        warnings.push(Finding::new(reason, "see \"What may be lost\" in docs/operate/recover.md"));
    }
    warnings
}

/// A node's [`FORMAT_VERSION`], if it is not that of this build.
#[must_use]
pub fn other_format_version(status: &StatusReply) -> Option<u32> {
    let version = status.format_version.max(1);
    if version == u32::from(FORMAT_VERSION) { None } else { Some(version) }
}

/// What is wrong with a node's disk, and the next step.
#[must_use]
pub fn disk_problem(status: &StatusReply) -> Option<String> {
    problem_of_disk(status).map(|problem| problem.finding().to_string())
}

fn problem_of_disk(status: &StatusReply) -> Option<Problem<'static>> {
    match status.disk_health() {
        DiskHealth::Unspecified | DiskHealth::Healthy => None,
        DiskHealth::Slow => Some(Problem::DiskSlow),
        DiskHealth::NearlyFull => Some(Problem::DiskNearlyFull),
        DiskHealth::Hanging => Some(Problem::DiskHanging),
    }
}

/// Whether these are payment nodes.
fn is_app<'a>(statuses: impl Iterator<Item = &'a StatusReply>) -> bool {
    let mut replicas = statuses.flat_map(|status| &status.shards);
    replicas.any(|replica| matches!(replica.kind(), ShardKind::Ledger | ShardKind::Packets))
}

/// Whether a shard of the payment server is a ledger. The ledger of set N is shard 2N + 1.
#[must_use]
pub fn is_ledger_shard(shard: u32) -> bool {
    shard % 2 == 1
}

/// A shard's number, and what it contains unless that is queues. The operator of the payment server
/// thinks in sets. Each has a ledger shard and then a packet shard.
fn shard_name(kind: &str, shard: u32, is_app: bool) -> String {
    if shard == ShardId::DIRECTORY.0 {
        return format!("{kind}shard {shard} (directory)");
    }
    if !is_app {
        return format!("{kind}shard {shard}");
    }

    let content = if is_ledger_shard(shard) { "ledger" } else { "packets" };
    format!("{kind}shard {shard} ({content} of set {})", (shard - 1) / 2)
}

/// The id that most nodes report, and among equally common ones the highest. It is 0 if none has
/// one.
fn most_common_cluster_id<E>(nodes: &[NodeState<E>]) -> u64 {
    let statuses = nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
    let ids = statuses.map(|status| status.cluster_id).filter(|id| *id != 0);
    ids.clone().max_by_key(|id| (ids.clone().filter(|other| other == id).count(), *id)).unwrap_or(0)
}

/// The cluster time of a node, in milliseconds since the Unix epoch.
#[must_use]
pub const fn cluster_time_ms(status: &StatusReply) -> u64 {
    status.wall_ms.saturating_add_signed(status.clock_offset_ms.saturating_neg())
}

/// The problems of a node's links, of its clock, and of its view of the directory.
fn node_problems<'a>(status: &'a StatusReply, responding: &[RespondingNode]) -> Vec<Problem<'a>> {
    let mut problems = Vec::new();
    for fault in &status.link_faults {
        let peer = fault.node.as_str();
        if !fault.relay.is_empty() {
            problems.push(Problem::LinkRelayed { peer });
        } else if responding.iter().any(|(_, status)| status.node == peer) {
            // Otherwise the peer is reported as down.
            problems.push(Problem::LinkBroken { peer });
        }
    }

    for peer in &status.congested_links {
        problems.push(Problem::LinkCongested { peer });
    }

    if status.clock_offset_ms != 0 {
        let direction = if status.clock_offset_ms > 0 { "ahead of" } else { "behind" };
        problems.push(Problem::ClockOffset { direction });
    }
    if status.refuses_signatures {
        problems.push(Problem::SignaturesRefused);
    }
    if status.lacks_queue {
        problems.push(Problem::QueueUnreachable);
    }

    let is_directory_stale = status.shards.iter().any(|replica| {
        replica.shard == ShardId::DIRECTORY.0
            && replica.kind() == ShardKind::Directory
            && replica.cut_off
    });
    if is_directory_stale {
        problems.push(Problem::DirectoryStale);
    }
    problems
}

/// Why a shard with this leader cannot commit a write, or refuses sends.
fn outage<'a>(
    leader: Option<&ShardStatus>,
    responding: &[RespondingNode],
    recover: Option<&'a str>,
) -> Option<Problem<'a>> {
    let Some(leader) = leader else {
        return Some(Problem::NoLeader { recover });
    };

    let voters = leader.members.iter().filter(|member| member.is_voter);
    let disks: Vec<Option<DiskHealth>> = voters
        .map(|voter| {
            let (_, status) = responding.iter().find(|(node, _)| *node == voter.node)?;
            Some(status.disk_health())
        })
        .collect();
    let writable = disks.iter().flatten().filter(|disk| **disk != DiskHealth::Hanging).count();

    if disks.contains(&Some(DiskHealth::Hanging)) && writable <= disks.len() / 2 {
        Some(Problem::MajorityHanging)
    } else if leader.cut_off {
        Some(Problem::NoMajority { recover })
    } else if leader.stalled {
        Some(Problem::WritesStalled)
    } else if leader.lacks_space {
        Some(Problem::NoSpace)
    } else {
        None
    }
}

/// The shards that the nodes report. A shard with all its nodes down appears only among the remote
/// shards of other nodes.
#[must_use]
pub fn known_shards<'a>(statuses: impl Iterator<Item = &'a StatusReply>) -> BTreeSet<u32> {
    let mut shards = BTreeSet::new();
    for status in statuses {
        shards.extend(status.shards.iter().map(|replica| replica.shard));
        shards.extend(&status.remote_shards);
    }
    shards
}

/// The leader of a shard. If two replicas claim to lead, it is the one with the later term.
#[must_use]
pub fn leader<'a, N>(
    replicas: impl IntoIterator<Item = (N, &'a ShardStatus)>,
) -> Option<(N, &'a ShardStatus)> {
    let leaders = replicas.into_iter().filter(|(_, replica)| replica.role() == Role::Leader);
    leaders.min_by_key(|(_, replica)| Reverse(replica.term))
}

/// Whether a node is a member of the shard, according to the leader. Without a leader, every node
/// with a replica counts as a member.
fn is_member((node, replica): &NodeReplica, leader: Option<&ShardStatus>) -> bool {
    match leader {
        Some(leader) => {
            leader.members.is_empty() || leader.members.iter().any(|member| member.node == *node)
        }
        None => replica.is_some(),
    }
}

/// Whether the replica of `node` lacks an entry that was committed seconds ago, or has not applied
/// it.
#[must_use]
pub fn is_behind(node: &str, replica: &ShardStatus, leader: &ShardStatus) -> bool {
    replica.behind || leader.members.iter().any(|member| member.node == node && member.is_behind)
}

/// The problems of the replica on `node`. It is compared with `leader`, if that is given.
fn replica_problems<'a>(
    node: &str,
    replica: &'a ShardStatus,
    leader: Option<&ShardStatus>,
) -> Vec<Problem<'a>> {
    let mut problems = Vec::new();
    if !replica.halted.is_empty() {
        problems.push(Problem::Halted { reason: &replica.halted });
    }
    if !replica.repairing.is_empty() {
        problems.push(Problem::Repairing { damage: &replica.repairing });
    }
    if replica.read_only {
        problems.push(Problem::ReadOnly);
    }
    if matches!(replica.role(), Role::Stopped | Role::Unspecified) {
        problems.push(Problem::Stopped);
    }
    if !replica.snapshot_error.is_empty() {
        // This is also why it is behind.
        problems.push(Problem::SnapshotFailed { error: &replica.snapshot_error });
        return problems;
    }

    let Some(leader) = leader else { return problems };
    if replica.leader != leader.leader || (replica.cut_off && replica.role() != Role::Leader) {
        problems.push(Problem::NotFollowing);
    } else if replica.stalled && replica.role() != Role::Leader {
        problems.push(Problem::NotApplying);
    } else if is_behind(node, replica, leader) && replica.halted.is_empty() {
        problems.push(Problem::Behind);
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use tercet_proto::admin::v1::{CertificateStatus, LinkFault, Member};

    /// The reasons without their next steps, which all must have.
    fn causes(report: &HealthReport) -> Vec<&str> {
        assert!(report.reasons.iter().all(|finding| !finding.advice.is_empty()), "{report:?}");
        report.reasons.iter().map(|finding| finding.reason.as_str()).collect()
    }

    fn blank_status() -> StatusReply {
        StatusReply { format_version: FORMAT_VERSION.into(), ..StatusReply::default() }
    }

    fn link_to_2(relay: &str) -> Vec<LinkFault> {
        vec![LinkFault { node: "2".to_owned(), relay: relay.to_owned() }]
    }

    /// The report about three nodes with one shard that node 1 leads.
    fn report_after(change: fn(&mut [StatusReply; 3])) -> HealthReport {
        let names = ["1", "2", "3"];
        let members =
            names.map(|node| Member { node: node.to_owned(), is_voter: true, ..Member::default() });
        let mut statuses = [Role::Leader, Role::Follower, Role::Follower].map(|role| {
            let (role, leader, members) = (role.into(), "1".to_owned(), members.to_vec());
            let shards = vec![ShardStatus { role, leader, members, ..ShardStatus::default() }];
            StatusReply { shards, disk_free_bytes: 50, disk_bytes: 100, ..blank_status() }
        });
        change(&mut statuses);
        let statuses = statuses.map(Ok::<_, String>);
        let mut report = HealthReport::default();
        report.add_nodes("", &names.into_iter().zip(&statuses).collect::<Vec<_>>());
        report
    }

    #[test]
    fn healthy_means_that_each_shard_commits_and_accepts_sends() {
        type Change = fn(&mut [StatusReply; 3]);
        let table: [(Change, &str, &str); 26] = [
            (|[node, ..]| node.lacks_queue = true, "degraded", "no answer from the queue cluster"),
            (
                |[first, second, stranger]| {
                    (first.cluster_id, second.cluster_id, stranger.cluster_id) = (7, 7, 8);
                    stranger.shards[0].set_role(Role::Leader);
                },
                "degraded",
                "node 3 belongs to another cluster",
            ),
            (
                |[leader, other, _]| {
                    leader.shards[0].time_ahead = true;
                    other.shards[0].set_kind(ShardKind::Ledger);
                },
                "degraded",
                "runs a tenth slower",
            ),
            (
                |[_, node, _]| node.set_disk_health(DiskHealth::Hanging),
                "degraded",
                "node 2: the disk hangs",
            ),
            (|[_, node, _]| node.set_disk_health(DiskHealth::Slow), "degraded", "is slow"),
            (
                |[_, node, _]| node.set_disk_health(DiskHealth::NearlyFull),
                "degraded",
                "nearly full",
            ),
            (|[_, node, _]| node.shards[0].cut_off = true, "degraded", "does not follow"),
            (|[_, node, _]| node.shards[0].stalled = true, "degraded", "applies no entries"),
            (|[node, ..]| node.shards[0].members[2].is_behind = true, "degraded", "3 has fallen"),
            (|[node, ..]| node.shards[0].restored = true, "degraded", "restored from a backup"),
            (|[node, ..]| node.shards[0].held = true, "degraded", "do not expire"),
            (|[node, ..]| node.shards[0].time_ahead = true, "degraded", "time is far ahead"),
            (|[node, ..]| node.clock_offset_ms = -70_000, "degraded", "is far behind"),
            (|[node, ..]| node.refuses_signatures = true, "degraded", "refuses all signed calls"),
            (|[node, ..]| node.wall_ms = 3_600_000, "degraded", "disagree on the time"),
            (|[node, ..]| node.link_faults = link_to_2("3"), "degraded", "node 2 only through"),
            (|[node, ..]| node.congested_links = vec!["2".to_owned()], "degraded", "congested"),
            (
                |[node, peer, _]| {
                    peer.node = "2".to_owned();
                    node.link_faults = link_to_2("");
                },
                "degraded",
                "node 1 cannot reach node 2",
            ),
            (
                |[node, ..]| {
                    node.reached_limits.push(ReachedLimit {
                        reason: "a".into(),
                        advice: "b".into(),
                        ..Default::default()
                    });
                },
                "degraded",
                "shard 0 (directory) has reached a limit",
            ),
            (|[node, ..]| node.directory_full = true, "degraded", "all names are in use"),
            (|[node, ..]| node.shards[0].cut_off = true, "unavailable", "no majority answers"),
            (|[node, ..]| node.shards[0].stalled = true, "unavailable", "writes wait"),
            (|[node, ..]| node.shards[0].lacks_space = true, "unavailable", "sends are refused"),
            (|[node, ..]| node.shards[0].read_only = true, "unavailable", "read-only"),
            (|[node, ..]| node.shards[0].halted = "entry 7".to_owned(), "unavailable", "halted"),
            (
                |[_, others @ ..]| {
                    others.iter_mut().for_each(|node| node.set_disk_health(DiskHealth::Hanging));
                },
                "unavailable",
                "no majority can write",
            ),
        ];
        for (change, summary, cause) in table {
            let report = report_after(change);
            assert_eq!(report.summary(), summary, "{report:?}");
            assert!(causes(&report).iter().any(|text| text.contains(cause)), "{report:?}");
        }
        assert_eq!(report_after(|_| {}), HealthReport::default());
        let low = report_after(|[node, ..]| node.disk_free_bytes = 9);
        assert_eq!((low.summary(), low.warnings.len()), ("healthy", 1));
    }

    #[test]
    fn a_task_that_has_panicked_is_a_warning() {
        let report = report_after(|[node, ..]| node.panicked_tasks = vec!["schedules".to_owned()]);

        let [warning] = &report.all_warnings()[..] else { panic!("{report:?}") };
        assert!(warning.starts_with("node 1: ") && warning.contains("schedules"), "{warning}");
    }

    #[test]
    fn a_certificate_that_ends_soon_or_cannot_be_reloaded_is_a_warning() {
        let report = report_after(|[node, ..]| {
            node.certificate = Some(CertificateStatus {
                load_balancer_seconds_left: None,
                seconds_left: 29 * SECONDS_PER_DAY,
                authority_seconds_left: 30 * SECONDS_PER_DAY,
                reload_error: "no key".to_owned(),
                renewed: 0,
            });
        });
        let [reload, expiry] = &report.all_warnings()[..] else { panic!("{report:?}") };
        assert!(report.is_healthy() && reload.contains("files are invalid"), "{report:?}");
        assert_eq!(expiry, "node 1: the certificate expires in 29 days");
    }

    #[test]
    fn a_node_of_another_build_is_named_with_its_version_and_not_blamed_on_the_network() {
        let report = report_after(|[_, node, _]| {
            node.format_version = 0;
            node.shards[0].leader.clear();
        });
        assert_eq!(causes(&report), [format!("node 2 has format version 1, not {FORMAT_VERSION}")]);
    }

    #[test]
    fn without_a_majority_the_advice_is_to_recover_and_not_to_replace() {
        let voter =
            |node: &str| Member { node: node.to_owned(), is_voter: true, ..Member::default() };
        for role in [Role::Leader, Role::Candidate] {
            let replica = ShardStatus {
                role: role.into(),
                cut_off: true,
                last_index: 9,
                members: ["1", "2", "3"].map(voter).to_vec(),
                ..ShardStatus::default()
            };
            let up = Ok(StatusReply { shards: vec![replica], ..blank_status() });
            let down = Err("timeout".to_owned());
            let mut report = HealthReport::default();
            report.add_nodes("", &[("1", &up), ("2", &down), ("3", &down)]);
            let text = report.reason_lines().join("\n");
            assert!(text.contains("run: tercet recover --lost 2,3 --dry-run"), "{text}");
            assert!(!text.contains("replace"), "{text}");
        }
    }

    #[test]
    fn lost_records_are_explained_by_the_kind_of_their_shard() {
        for (kind, expected) in [
            (ShardKind::Queue, Some("What may be lost")),
            (ShardKind::Packets, Some("no money depends")),
            (ShardKind::Ledger, None),
        ] {
            let leader =
                ShardStatus { kind: kind.into(), lost_records: 5, ..ShardStatus::default() };
            let warnings = recovery_warnings("shard 1", &leader, false, 0);
            assert_eq!(warnings.len(), usize::from(expected.is_some()), "{warnings:?}");
            assert!(expected.is_none_or(|it| warnings[0].advice.contains(it)), "{warnings:?}");
        }
    }

    #[test]
    fn the_advice_to_rebalance_names_the_payment_server() {
        let report = report_after(|statuses| {
            for (node, status) in ["1", "2", "3"].into_iter().zip(statuses) {
                status.node = node.to_owned();
                status.zone = if node == "3" { "b" } else { "a" }.to_owned();
                status.shards[0].set_kind(ShardKind::Ledger);
            }
        });
        let warnings = report.all_warnings();
        assert!(
            warnings.iter().any(|line| line.ends_with("shard rebalance --app")),
            "{warnings:?}"
        );
    }

    #[test]
    fn a_shard_with_all_its_nodes_down_is_unavailable() {
        let shards = vec![ShardStatus { role: Role::Leader.into(), ..ShardStatus::default() }];
        let up = Ok(StatusReply { shards, remote_shards: vec![2], ..blank_status() });
        let down = Err("timeout".to_owned());
        let mut report = HealthReport::default();
        report.add_nodes("", &[("1", &up), ("2", &down)]);
        assert_eq!(causes(&report), ["node 2 is down: timeout", "shard 2: no leader"]);
        assert_eq!(report.summary(), "unavailable");
    }
}

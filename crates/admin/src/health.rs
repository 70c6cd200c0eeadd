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

use tercet_machine::{FORMAT_VERSION, ShardId};
use tercet_proto::admin::v1::{
    AddressProbe, DiskHealth, ReachedLimit, Role, ShardKind, ShardStatus, StatusReply,
};
use tercet_proto::limits::MIN_DISK_FREE_PERCENT;

use crate::backup_health::{self, BackupHealth};
use crate::hosts::NodeHosts;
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

/// Why a node has no status of another.
pub const UNREACHABLE: &str = "cannot be reached";

/// A node's name, and its status or the reason why that could not be read.
pub type NodeState<'a> = (&'a str, &'a Result<StatusReply, String>);

/// The name of a responding node, and its replica of one shard if it has one.
type NodeReplica<'a> = (&'a str, Option<&'a ShardStatus>);

/// The health of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthReport {
    /// One line for each problem. Empty if the cluster is healthy.
    pub reasons: Vec<String>,
    /// What will become a problem, although the cluster may be healthy now.
    pub warnings: Vec<String>,
    /// Whether a shard cannot commit, or refuses sends.
    pub is_unavailable: bool,
    /// The scheduled backups, if there are any.
    pub backup: Option<BackupHealth>,
    /// The certificates that should be renewed.
    pub certificates: Vec<ExpiringCertificate>,
    /// The addresses of clients that fail from all nodes, although the shards serve.
    pub failing_addresses: Vec<AddressProbe>,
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

    /// One word: healthy, degraded or unavailable.
    #[must_use]
    pub const fn summary(&self) -> &'static str {
        match (self.is_healthy(), self.is_unavailable) {
            (true, _) => "healthy",
            (false, false) => "degraded",
            (false, true) => "unavailable",
        }
    }

    /// The warnings, and a line for each certificate that ends soon.
    #[must_use]
    pub fn all_warnings(&self) -> Vec<String> {
        let certificates = self
            .certificates
            .iter()
            .map(|it| format!("{}: the {} expires in {} days", it.node, it.what, it.days_left));
        self.warnings.iter().cloned().chain(certificates).collect()
    }

    /// Adds the nodes of one kind of server. `kind` is `"queue "` or empty. It is put before the
    /// words "shard" and "node" in the reasons, as in "queue shard 1: no leader".
    pub fn add_nodes(&mut self, kind: &str, nodes: &[NodeState]) {
        let first_reason = self.reasons.len();
        self.add_problems(kind, nodes);
        if is_app(nodes.iter().filter_map(|(_, status)| status.as_ref().ok())) {
            let reasons = self.reasons[first_reason..].iter_mut();
            reasons.filter(|it| it.ends_with("accept-time")).for_each(|it| it.push_str(" --app"));
        }

        let statuses = nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
        if !self.is_unavailable {
            self.failing_addresses.extend(public_address::failing(statuses.clone()));
        }

        let hosts = NodeHosts::of(statuses.clone());
        if !hosts.are_local() && !is_app(statuses.clone()) {
            self.warnings.extend(backup_health::warnings_of_targets(statuses));
        }

        let of_certificates = self.certificates.iter_mut().map(|it| &mut it.node);
        for line in self.reasons.iter_mut().chain(&mut self.warnings).chain(of_certificates) {
            *line = hosts.add_to(line);
        }
    }

    fn add_problems(&mut self, kind: &str, nodes: &[NodeState]) {
        let mut responding: Vec<(&str, &StatusReply)> = Vec::new();
        let cluster_id = most_common_cluster_id(nodes);
        let missing = MissingMajority::find(nodes);
        for (node, status) in nodes {
            match status {
                Err(reason) if missing.is_some() => {
                    self.add(&format!("node {node} "), Problem::DownWithoutMajority { reason });
                }
                Err(reason) => self.add(&format!("node {node} "), Problem::Down { reason }),
                Ok(status) if ![0, cluster_id].contains(&status.cluster_id) => {
                    self.add(&format!("node {node} "), Problem::OtherCluster);
                }
                Ok(status) => match other_format_version(status) {
                    // It cannot talk to the others, so its view of the shards would mislead.
                    Some(version) => {
                        self.add(&format!("node {node} "), Problem::OtherFormat(version));
                    }
                    None => {
                        self.add_disk(node, status);
                        self.add_credentials(node, status);
                        responding.push((node, status));
                    }
                },
            }
        }
        if responding.iter().any(|(_, status)| status.directory_full) {
            self.add("all ", Problem::DirectoryFull);
        }
        for (node, status) in &responding {
            for problem in node_problems(status, &responding) {
                self.add(&format!("node {node} "), problem);
            }
        }
        for ReachedLimit { shard, text, names, chosen } in
            responding.iter().flat_map(|(_, status)| &status.reached_limits)
        {
            if !chosen {
                self.add(&format!("{kind}shard {shard} "), Problem::LimitReached { text });
            }
            self.warnings.extend(names.iter().map(|name| format!("{name}: {text}")));
        }
        let times = responding.iter().map(|(_, status)| cluster_time_ms(status));
        if times.clone().max() > times.min().map(|min| min + MAX_TIME_DIFFERENCE_MS) {
            self.add(&format!("the {kind}"), Problem::TimesDiffer);
        }
        let statuses = || responding.iter().map(|(_, status)| *status);
        let mut leaders =
            statuses().flat_map(|it| &it.shards).filter(|it| it.role() == Role::Leader);
        if leaders.any(|leader| leader.restored) {
            self.add(&format!("the {kind}"), Problem::Restored);
        }
        if let Some(backup) = BackupHealth::of(statuses()) {
            self.warnings.extend(backup.warnings());
            self.backup = Some(backup);
        }
        if is_app(statuses())
            && self.backup.as_ref().is_some_and(|backup| !backup.status.covers_app)
        {
            self.warnings.push(
                "the backups do not include the payment server; name its nodes with --backup-with"
                    .to_owned(),
            );
        }
        if statuses().any(|status| status.has_other_backup) {
            self.warnings.push(
                "the queue and the payment server were not restored from the same backup, so webhooks may \
                 be missing or wrong; restore both from one backup, or tell the merchants to reconcile"
                    .to_owned(),
            );
        }
        self.add_undeliverable_credits(statuses().map(|it| it.undeliverable_credits).sum());
        for set in Placement::from_statuses(statuses())
            .unserved_units(&responding.iter().map(|(node, _)| *node).collect())
        {
            self.add(&format!("set {set}: "), Problem::Unserved);
        }
        for placement in [Placement::of_directory(statuses()), Placement::from_statuses(statuses())]
        {
            let advice = if kind == "app " { " --app" } else { "" };
            let warnings = placement.zone_warnings().into_iter();
            self.warnings.extend(warnings.map(|warning| format!("{kind}{warning}{advice}")));
        }
        let shards = known_shards(responding.iter().map(|(_, status)| *status));
        // The directory of a new cluster exists before the other shards.
        let is_forming =
            responding.iter().all(|(_, status)| status.shards_per_unit > 0) && shards.len() == 1;
        if (shards.is_empty() || is_forming) && !nodes.is_empty() {
            self.add(&format!("no {kind}"), Problem::NoShards);
        }
        for shard in shards {
            let replicas = responding.iter().map(|(node, status)| {
                (*node, status.shards.iter().find(|replica| replica.shard == shard))
            });
            let replicas: Vec<NodeReplica> = replicas.collect();
            let missing = missing.as_ref().filter(|missing| missing.shards.contains(&shard));
            let recover = missing.map_or("tercet recover", |missing| &missing.command);
            let name = shard_name(kind, shard, is_app(statuses()));
            self.add_shard(&name, &replicas, &responding, recover);
        }
    }

    fn add_undeliverable_credits(&mut self, count: u64) {
        if count > 0 {
            self.warnings.push(format!(
                "credits that cannot arrive in their accounts: {count}; list them with: \
                 redpacket-app ledger suspense list"
            ));
        }
    }

    fn add(&mut self, subject: &str, problem: Problem<'_>) {
        self.is_unavailable |= problem.is_outage();
        self.reasons.push(format!("{subject}{problem}"));
    }

    fn add_disk(&mut self, node: &str, status: &StatusReply) {
        let free_percent =
            status.disk_free_bytes.saturating_mul(100).checked_div(status.disk_bytes);
        if let Some(problem) = problem_of_disk(status) {
            self.add(&format!("node {node}: "), problem);
        } else if free_percent.is_some_and(|percent| percent < MIN_DISK_FREE_PERCENT) {
            self.warnings.push(format!(
                "node {node}: less than {MIN_DISK_FREE_PERCENT} % of the disk is free; add space"
            ));
        }
    }

    /// Adds the warnings about a node's certificates, and about the issuers of tokens.
    fn add_credentials(&mut self, node: &str, status: &StatusReply) {
        let of_issuers = status.issuer_warnings.iter().map(|text| format!("node {node}: {text}"));
        self.warnings.extend(of_issuers);
        let Some(certificate) = &status.certificate else { return };
        if !certificate.reload_error.is_empty() {
            self.warnings.push(format!(
                "node {node}: the new certificate files are invalid, so the old ones stay in use; \
                 see the reason with: tercet node list"
            ));
        }
        for (what, seconds_left) in [
            ("certificate", certificate.seconds_left),
            ("certificate authority", certificate.authority_seconds_left),
            (
                "certificate of its load balancer",
                certificate.load_balancer_seconds_left.unwrap_or(u64::MAX),
            ),
        ] {
            let days_left = seconds_left / SECONDS_PER_DAY;
            if days_left < MIN_CERTIFICATE_DAYS {
                self.certificates.push(ExpiringCertificate {
                    node: format!("node {node}"),
                    what,
                    days_left,
                });
            }
        }
    }

    /// Adds the problems of one shard. `shard` is its name in the reasons, such as "queue shard 1".
    /// `recover` is the command for the case that its majority is lost.
    fn add_shard(
        &mut self,
        shard: &str,
        replicas: &[NodeReplica],
        responding: &[(&str, &StatusReply)],
        recover: &str,
    ) {
        let existing = replicas.iter().filter_map(|(node, replica)| Some((*node, (*replica)?)));
        let leaders: Vec<(&str, &ShardStatus)> =
            existing.filter(|(_, replica)| replica.role() == Role::Leader).collect();
        let leader = leader(leaders.iter().copied()).map(|(_, replica)| replica);
        let members: Vec<&NodeReplica> =
            replicas.iter().filter(|member| is_member(member, leader)).collect();
        for (node, _) in members.iter().filter(|(_, replica)| replica.is_none()) {
            self.add(&format!("{shard}: node {node} "), Problem::NoReplica);
        }
        let mut leaders_by_term: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
        for (node, replica) in leaders {
            leaders_by_term.entry(replica.term).or_default().push(node);
        }
        let subject = format!("{shard}: ");
        for (&term, nodes) in leaders_by_term.iter().filter(|(_, nodes)| nodes.len() > 1) {
            self.add(&subject, Problem::TwoLeaders { term, nodes: &nodes.join(", ") });
        }
        if let Some(outage) = outage(leader, responding, recover) {
            self.add(&subject, outage);
        }
        if leader.is_some_and(|leader| leader.held) {
            self.add(&subject, Problem::ExpiryHeld);
        }
        let is_app = is_app(responding.iter().map(|(_, status)| *status));
        if leader.is_some_and(|leader| leader.time_ahead) {
            self.add(&subject, if is_app { Problem::TimeSlowed } else { Problem::TimeAhead });
        }
        let now_ms =
            responding.iter().map(|(_, status)| cluster_time_ms(status)).max().unwrap_or(0);
        self.warnings
            .extend(leader.into_iter().flat_map(|it| recovery_warnings(shard, it, is_app, now_ms)));
        // These two are among the problems of the leader's replica.
        self.is_unavailable |=
            leader.is_some_and(|leader| !leader.halted.is_empty() || leader.read_only);
        for (node, replica) in
            members.iter().filter_map(|(node, replica)| Some((*node, (*replica)?)))
        {
            // A sick disk explains why a replica does not keep up with the leader.
            let has_sick_disk = responding.iter().any(|(other, status)| {
                *other == node
                    && matches!(status.disk_health(), DiskHealth::Slow | DiskHealth::Hanging)
            });
            for problem in replica_problems(node, replica, leader.filter(|_| !has_sick_disk)) {
                self.add(&format!("{shard}: node {node} "), problem);
            }
        }
    }
}

/// What a recovery has left to do or to know.
fn recovery_warnings(shard: &str, leader: &ShardStatus, is_app: bool, now_ms: u64) -> Vec<String> {
    let mut warnings = Vec::new();
    let voters = leader.members.iter().filter(|member| member.is_voter).count();
    if leader.recovered && voters < REPLICAS {
        let flag = if is_app { " --app" } else { "" };
        warnings.push(format!(
            "{shard}: has only {voters} of {REPLICAS} voters after its recovery, so the next loss may \
             be final; add nodes with: tercet node add{flag}"
        ));
    }
    let has_gap = leader.lost_records > 0 && now_ms < leader.last_gap_ms + GAP_WARNING_MS;
    // A ledger needs no warning: it is read-only until its lost payments are booked.
    if has_gap && leader.kind() == ShardKind::Packets {
        warnings.push(format!(
            "{shard}: {} notices of other sets were lost in its recovery, so some users' lists of red \
             packets and chats are incomplete; no money depends on them",
            leader.lost_records
        ));
    } else if has_gap && leader.kind() != ShardKind::Ledger {
        warnings.push(format!(
            "{shard}: {} records of other shards were lost in its recovery; see \"What may be lost\" \
             in docs/operate/recover.md",
            leader.lost_records
        ));
    }
    warnings
}

/// A node's [`FORMAT_VERSION`], if it is not that of this build.
#[must_use]
pub fn other_format_version(status: &StatusReply) -> Option<u32> {
    Some(status.format_version.max(1)).filter(|version| *version != u32::from(FORMAT_VERSION))
}

/// What is wrong with a node's disk, and the next step.
#[must_use]
pub fn disk_problem(status: &StatusReply) -> Option<String> {
    problem_of_disk(status).map(|problem| problem.to_string())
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

/// The operator of the payment server thinks in sets. Each has a ledger shard and then a packet shard.
fn shard_name(kind: &str, shard: u32, is_app: bool) -> String {
    if !is_app || shard == 0 {
        return format!("{kind}shard {shard}");
    }

    let content = if shard % 2 == 1 { "ledger" } else { "packets" };
    format!("{kind}shard {shard} ({content} of set {})", (shard - 1) / 2)
}

fn most_common_cluster_id(nodes: &[NodeState]) -> u64 {
    let statuses = nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
    let ids = statuses.map(|status| status.cluster_id).filter(|id| *id != 0);
    let count = |id: u64| ids.clone().filter(|other| *other == id).count();
    ids.clone().max_by_key(|id| (count(*id), *id)).unwrap_or(0)
}

/// The time by which a node works, in milliseconds since the Unix epoch.
#[must_use]
pub const fn cluster_time_ms(status: &StatusReply) -> u64 {
    status.wall_ms.saturating_add_signed(status.clock_offset_ms.saturating_neg())
}

/// The problems of a node's links, of its clock, and of its view of the directory.
fn node_problems<'a>(
    status: &'a StatusReply,
    responding: &[(&str, &StatusReply)],
) -> Vec<Problem<'a>> {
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
    let is_stale_directory = |replica: &ShardStatus| {
        replica.shard == ShardId::DIRECTORY.0
            && replica.kind() == ShardKind::Directory
            && replica.cut_off
    };
    if status.shards.iter().any(is_stale_directory) {
        problems.push(Problem::DirectoryStale);
    }
    problems
}

/// Why a shard with this leader cannot commit a write, or refuses sends.
fn outage<'a>(
    leader: Option<&ShardStatus>,
    responding: &[(&str, &StatusReply)],
    recover: &'a str,
) -> Option<Problem<'a>> {
    let Some(leader) = leader else {
        return Some(Problem::NoLeader { recover });
    };
    let voters = leader.members.iter().filter(|member| member.is_voter);
    let disk_of = |voter: &str| {
        responding.iter().find(|(node, _)| *node == voter).map(|(_, status)| status.disk_health())
    };
    let disks: Vec<_> = voters.map(|voter| disk_of(&voter.node)).collect();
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
        report.reasons.iter().map(|reason| reason.split_once("; ").expect(reason).0).collect()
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
        let statuses = statuses.map(Ok);
        let mut report = HealthReport::default();
        report.add_nodes("", &names.into_iter().zip(&statuses).collect::<Vec<_>>());
        report
    }

    #[test]
    fn healthy_means_that_each_shard_commits_and_accepts_sends() {
        type Change = fn(&mut [StatusReply; 3]);
        let table: [(Change, &str, &str); 25] = [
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
                    node.reached_limits
                        .push(ReachedLimit { text: "a; b".into(), ..Default::default() });
                },
                "degraded",
                "shard 0 has reached a limit",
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
            let text = report.reasons.join("\n");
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
            assert!(expected.is_none_or(|text| warnings[0].contains(text)), "{warnings:?}");
        }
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

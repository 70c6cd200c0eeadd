//! The kinds of problems that need attention, and the problems that follow from a cluster's health.
//! The queue server adds those of its queues and topics.

use tercet_proto::admin::v1::{AddressProbe, Problem};

use crate::finding::Finding;
use crate::health::{ExpiringCertificate, HealthReport};

/// From this many days before its end, a certificate is a critical problem.
const CRITICAL_CERTIFICATE_DAYS: u64 = 7;
/// If more queues or topics have one kind of problem, they become one entry, which names this many
/// of them.
const MAX_UNGROUPED: usize = 5;

/// The severity if service or messages are lost, or will be soon.
pub const CRITICAL: &str = "critical";
const WARNING: &str = "warning";
/// The severity of a state that an operator has chosen, and may forget.
const INFO: &str = "info";

/// A kind of problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemKind {
    /// A reason of the health while a shard does not serve.
    Unavailable,
    /// The address of the clients has stopped working.
    Unreachable,
    /// The oldest message has used up most of its retention.
    MessagesExpiring,
    /// Messages have outlived the retention.
    MessagesExpired,
    /// A reason of the health while all shards serve.
    Degraded,
    /// A certificate, a key pair or secret that is in use, or an override ends soon.
    Expiring,
    /// The target queue of dead letters or of a subscription takes no messages.
    NotDelivered,
    /// A subscription or a dead-letter policy is paused, and its messages pile up.
    FlowPaused,
    /// The endpoint of a subscription takes no messages.
    SubscriptionFailing,
    /// Half messages wait long for a commit or a rollback.
    UndecidedTransactions,
    /// A failing message blocks its message group.
    BlockedGroup,
    /// Messages are ready, and nobody receives them.
    NoConsumer,
    /// Most of a large backlog belongs to one tenant.
    TenantFlood,
    /// The consumers do not keep up.
    Backlog,
    /// A schedule has not sent its message.
    ScheduleLate,
    /// A dead-letter queue has messages.
    DeadLetters,
    /// A warning of the health.
    ClusterWarning,
    /// A queue is paused.
    QueuePaused,
    /// A tenant is paused.
    TenantPaused,
}

impl ProblemKind {
    /// All kinds, the most urgent first.
    pub const ALL: [Self; 19] = [
        Self::Unavailable,
        Self::Unreachable,
        Self::MessagesExpiring,
        Self::MessagesExpired,
        Self::Degraded,
        Self::Expiring,
        Self::NotDelivered,
        Self::FlowPaused,
        Self::SubscriptionFailing,
        Self::UndecidedTransactions,
        Self::BlockedGroup,
        Self::NoConsumer,
        Self::TenantFlood,
        Self::Backlog,
        Self::ScheduleLate,
        Self::DeadLetters,
        Self::ClusterWarning,
        Self::QueuePaused,
        Self::TenantPaused,
    ];

    /// Its name in replies and in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unavailable => "unavailable",
            Self::Unreachable => "unreachable",
            Self::MessagesExpiring => "messages_expiring",
            Self::MessagesExpired => "messages_expired",
            Self::Degraded => "degraded",
            Self::Expiring => "expiring",
            Self::NotDelivered => "not_delivered",
            Self::FlowPaused => "flow_paused",
            Self::SubscriptionFailing => "subscription_failing",
            Self::UndecidedTransactions => "undecided_transactions",
            Self::BlockedGroup => "blocked_group",
            Self::NoConsumer => "no_consumer",
            Self::TenantFlood => "tenant_flood",
            Self::Backlog => "backlog",
            Self::ScheduleLate => "schedule_late",
            Self::DeadLetters => "dead_letters",
            Self::ClusterWarning => "cluster_warning",
            Self::QueuePaused => "queue_paused",
            Self::TenantPaused => "tenant_paused",
        }
    }

    /// Whether a problem has this kind.
    #[must_use]
    pub fn matches(self, problem: &Problem) -> bool {
        problem.kind == self.name()
    }

    /// A problem of this kind with its usual severity, and no texts.
    #[must_use]
    pub fn problem(self) -> Problem {
        let severity = match self {
            Self::Unavailable
            | Self::Unreachable
            | Self::MessagesExpiring
            | Self::MessagesExpired => CRITICAL,
            Self::QueuePaused | Self::TenantPaused => INFO,
            _ => WARNING,
        };
        Problem {
            kind: self.name().to_owned(),
            severity: severity.to_owned(),
            ..Problem::default()
        }
    }
}

/// Puts the cluster's problems before those of queues and topics, and in both parts the most urgent
/// first. A kind that only a newer node knows comes last.
pub fn sort(problems: &mut [Problem]) {
    problems.sort_by_cached_key(|problem| {
        let rank = ProblemKind::ALL.iter().position(|kind| kind.matches(problem));
        (!subject_of(problem).is_empty(), problem.severity != CRITICAL, rank.unwrap_or(usize::MAX))
    });
}

/// The queue or topic of a problem. It is empty for one of the cluster.
#[must_use]
pub fn subject_of(problem: &Problem) -> &str {
    if problem.queue.is_empty() { &problem.topic } else { &problem.queue }
}

/// Merges many problems of one kind into one entry. The list must be sorted.
#[must_use]
pub fn group(problems: &[Problem]) -> Vec<Problem> {
    let mut grouped = Vec::new();
    for alike in problems.chunk_by(are_alike) {
        match alike {
            [first, ..] if alike.len() > MAX_UNGROUPED => grouped.push(summarize(first, alike)),
            _ => grouped.extend_from_slice(alike),
        }
    }
    grouped
}

fn are_alike(one: &Problem, other: &Problem) -> bool {
    !subject_of(one).is_empty() && one.kind == other.kind && one.severity == other.severity
}

fn summarize(first: &Problem, all: &[Problem]) -> Problem {
    let examples: Vec<&str> = all.iter().take(MAX_UNGROUPED).map(subject_of).collect();
    let kind = first.kind.replace('_', " ");
    Problem {
        kind: first.kind.clone(),
        severity: first.severity.clone(),
        reason: format!("{kind}, {} times: {} and others", all.len(), examples.join(", ")),
        command: "tercet cluster status -o wide".to_owned(),
        ..Problem::default()
    }
}

/// Quotes a text as one word for a shell. Any sender chooses the name of a tenant, and an operator
/// pastes it.
#[must_use]
pub fn quoted(text: &str) -> String {
    let is_plain =
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:".contains(&byte));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// The problems of a cluster's nodes and shards.
#[must_use]
pub fn of_cluster(health: &HealthReport) -> Vec<Problem> {
    let reasons = health.reasons.iter().map(|it| of_finding(kind_of_reasons(health), it));
    let warnings = health.warnings.iter().map(|it| of_finding(ProblemKind::ClusterWarning, it));
    let addresses = health.failing_addresses.iter().map(of_address);
    reasons
        .chain(addresses)
        .chain(health.certificates.iter().map(of_certificate))
        .chain(warnings)
        .collect()
}

/// Replaces [`of_cluster`] for a caller that may not read all names. It has only a summary.
#[must_use]
pub fn of_cluster_without_reasons(health: &HealthReport) -> Option<Problem> {
    if health.is_healthy() {
        return None;
    }

    Some(Problem {
        reason: format!("the cluster is {}", health.summary()),
        advice: "Tell the operator of the cluster.".to_owned(),
        ..kind_of_reasons(health).problem()
    })
}

const fn kind_of_reasons(health: &HealthReport) -> ProblemKind {
    if health.is_unavailable { ProblemKind::Unavailable } else { ProblemKind::Degraded }
}

/// The advice of a problem is a sentence of its own, which ends with a colon if a command follows.
fn of_finding(kind: ProblemKind, finding: &Finding) -> Problem {
    let Finding { reason, mut advice, command } = finding.clone();
    if let Some(first) = advice.get_mut(..1) {
        first.make_ascii_uppercase();
        advice.push(if command.is_empty() { '.' } else { ':' });
    }

    Problem { reason, advice, command, ..kind.problem() }
}

fn of_address(probe: &AddressProbe) -> Problem {
    let AddressProbe { address, has_worked, error } = probe;
    let details = format!("The last probe: {error}.");
    if *has_worked {
        return Problem {
            reason: format!("the clients' address {address} fails from all nodes"),
            details,
            advice: "Check the load balancer and DNS; see docs/runbooks/unreachable.md.".to_owned(),
            ..ProblemKind::Unreachable.problem()
        };
    }

    Problem {
        reason: format!("no node has ever reached the clients' address {address}"),
        details,
        advice: "Let the nodes reach the load balancer, or nobody is paged when it fails."
            .to_owned(),
        ..ProblemKind::ClusterWarning.problem()
    }
}

fn of_certificate(certificate: &ExpiringCertificate) -> Problem {
    let ExpiringCertificate { node, what, days_left } = certificate;
    let mut problem = Problem {
        reason: format!("{node}: the {what} expires soon"),
        details: format!("Whole days left: {days_left}. After that, nobody accepts it."),
        advice: "Write the bundles again with `tercet cluster bundle DIR`, and install them. With Helm, read \
                 the log of the admin pod, which renews them. For your own certificates, see docs/operate/certificates.md.".to_owned(),
        command: "tercet cert status".to_owned(),
        ..ProblemKind::Expiring.problem()
    };

    if *days_left < CRITICAL_CERTIFICATE_DAYS {
        CRITICAL.clone_into(&mut problem.severity);
    }
    problem
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_comes_first_and_many_problems_of_one_kind_are_one_entry() {
        let of_queue =
            |number| Problem { queue: format!("q{number}"), ..ProblemKind::NoConsumer.problem() };
        let mut problems: Vec<Problem> = (0..300).map(of_queue).collect();
        let warning = Finding::new("the disk fills up", "add space");
        problems.push(of_finding(ProblemKind::ClusterWarning, &warning));

        sort(&mut problems);
        let reasons: Vec<String> = group(&problems).into_iter().map(|it| it.reason).collect();
        assert_eq!(
            reasons,
            ["the disk fills up", "no consumer, 300 times: q0, q1, q2, q3, q4 and others"]
        );
    }

    #[test]
    fn a_finding_is_one_line_and_the_fields_of_a_problem() {
        let release = Finding::new("a; b", "run").with_command("tercet cluster release");
        for (finding, line, fields) in [
            (
                Finding::new("down: x", "start it"),
                "down: x; start it",
                ["down: x", "Start it.", ""],
            ),
            (
                release,
                "a; b; run: tercet cluster release",
                ["a; b", "Run:", "tercet cluster release"],
            ),
            (Finding::without_advice("a; b"), "a; b", ["a; b", "", ""]),
        ] {
            let problem = of_finding(ProblemKind::Degraded, &finding);
            assert_eq!(finding.to_string(), line);
            assert_eq!([problem.reason, problem.advice, problem.command], fields);
        }
    }

    #[test]
    fn a_caller_who_may_not_read_the_reasons_learns_the_verdict() {
        let mut health = HealthReport::default();
        assert_eq!(of_cluster_without_reasons(&health), None);

        health.reasons.push(Finding::new("node 2 is down", "start it"));
        for (is_unavailable, kind, reason) in [
            (false, ProblemKind::Degraded, "the cluster is degraded"),
            (true, ProblemKind::Unavailable, "the cluster is unavailable"),
        ] {
            health.is_unavailable = is_unavailable;
            let expected = Problem {
                reason: reason.to_owned(),
                advice: "Tell the operator of the cluster.".to_owned(),
                ..kind.problem()
            };
            assert_eq!(of_cluster_without_reasons(&health), Some(expected));
        }
    }
}

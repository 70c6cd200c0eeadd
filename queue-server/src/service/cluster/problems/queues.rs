//! The rules for one queue.

use std::collections::BTreeSet;

use tercet_admin::problem_list::ProblemKind;
use tercet_machine::TimestampMs;
use tercet_proto::admin::v1::Problem;
use tercet_queue_core::limits::{MAX_HALF_MESSAGES_PER_QUEUE, MAX_RETENTION_S, RETENTION_PARTS};
use tercet_queue_core::{
    QueueId, QueueMachine, QueueTotals, ReachedLimit, RedriveJob, RedriveState, TenantLoad,
};
use tercet_replica::{RaftGroup, View};

use super::texts::{command, duration, of_queue, plural, some_of};
use crate::node::Node;
use crate::service::error::ServiceResult;
use crate::service::metrics::samples::Trend;
use crate::service::parts::problem_list::ShardProblems;

/// What lasts less than this is no problem yet.
const PATIENCE_S: u64 = 60;
/// A backlog is a problem if its consumers need this long for it.
const MIN_WORK_S: u64 = 10 * 60;
/// A message that has waited this long is a problem, however fast the others are consumed.
const MAX_WAIT_S: u64 = 3_600;
const DAY_S: u64 = 86_400;
/// A tenant floods a queue with this many visible messages, if they are this share of all.
const MIN_FLOOD_MESSAGES: u64 = 1_000;
const MIN_FLOOD_PERCENT: u64 = 80;
/// Half messages are a problem at any age if they use more than this share of their limit.
const MAX_HALF_PERCENT: u64 = 25;

/// What the rules need to know of a queue.
#[derive(Clone, Debug, Default)]
struct QueueFacts {
    name: String,
    visible: u64,
    /// The age of the oldest visible message whose tenant is not paused.
    waited_s: u64,
    retention_s: u64,
    /// The time that its oldest message has left.
    expires_in_s: Option<u64>,
    recently_expired: u64,
    is_paused: bool,
    paused_tenants: Vec<String>,
    /// Those with the most messages. They are read only if a rule may need them.
    tenants: Vec<TenantLoad>,
    blocked_groups: u64,
    half_messages: u64,
    max_half_messages: u64,
    /// The half messages that are undecided [`PATIENCE_S`] after their first check was due.
    overdue_half_messages: u64,
    /// The names of the schedules that are late, each with its lateness in seconds.
    late_schedules: Vec<(String, u64)>,
    trend: Trend,
    totals: QueueTotals,
    /// The redrive that is running, with its age in seconds.
    redrive: Option<(RedriveJob, u64)>,
}

/// Each queue is read by itself, so that the shard can apply entries in between.
pub(super) fn add_to_report(
    node: &Node,
    shard: &RaftGroup<QueueMachine>,
    report: &mut ShardProblems,
) -> ServiceResult<()> {
    let ids: Vec<QueueId> =
        shard.with_machine(|machine| machine.queue_names().map(|(id, _)| id).collect())?;
    let is_restored = shard.is_restored();

    for id in ids {
        let Some(mut queue) = shard.read_stale(|view| QueueFacts::read(node, view, id))? else {
            continue;
        };
        if is_restored {
            // After a restore, expiry and schedules are suspended. The health report says so.
            queue.expires_in_s = None;
            queue.late_schedules.clear();
        }

        report.problems.extend(queue.problems());
        if queue.visible > 0 && queue.is_for_work() {
            report.work_queues.push(queue.name.clone());
        }
        // Dead letters that are being redriven need no further step.
        if queue.visible > 0 && queue.totals.arrived > 0 && queue.redrive.is_none() {
            report.visible.insert(queue.name, queue.visible);
        }
    }
    Ok(())
}

fn seconds_between(earlier: TimestampMs, later: TimestampMs) -> u64 {
    later.since(earlier) / 1_000
}

impl QueueFacts {
    /// Returns `None` if the queue is gone. A row that cannot be read is a problem of the replica,
    /// which reports it itself.
    fn read(node: &Node, view: &View<'_, QueueMachine>, id: QueueId) -> Option<Self> {
        let machine = view.machine;
        let now = view.now;
        let status = machine.status(id)?;
        let attributes = status.attributes.in_effect();

        let paused_tenants = attributes.tenants.iter().filter(|(_, limits)| limits.is_paused);
        let paused_tenants: Vec<String> = paused_tenants.map(|(name, _)| name.clone()).collect();

        let visible = status.counts.visible;
        let oldest_visible = machine.oldest_unpaused(view.rows, id).ok().flatten();
        let waited_s = oldest_visible.map_or(0, |oldest| seconds_between(oldest, now));

        let is_large_and_old = visible >= MIN_FLOOD_MESSAGES && waited_s >= PATIENCE_S;
        let needs_tenants = is_large_and_old || (visible > 0 && !paused_tenants.is_empty());
        let inspection = if needs_tenants { machine.inspect(view.rows, id).ok() } else { None };

        // With a time to live, the owner wants old messages to expire, though not because of a
        // pause. And messages that become dead letters at their expiry are not lost.
        let has_time_to_live = attributes.drop_expired && !attributes.is_paused;
        let expiry = match machine.oldest_unconsumed(view.rows, id) {
            Ok(Some(enqueued)) if !has_time_to_live && !machine.keeps_expired_messages(id) => {
                machine.expiry(id, enqueued)
            }
            _ => None,
        };

        let mut late_schedules = Vec::new();
        for schedule in machine.schedules(id) {
            let Some(due) = schedule.due() else { continue };
            let late_s = seconds_between(due, now);
            if late_s >= PATIENCE_S {
                late_schedules.push((schedule.name.clone(), late_s));
            }
        }

        let redrive = machine.redrives_of(id).find(|job| job.state == RedriveState::Running);
        Some(Self {
            visible,
            waited_s,
            retention_s: attributes.retention_s.into(),
            expires_in_s: expiry.map(|expiry| seconds_between(now, expiry)),
            recently_expired: if has_time_to_live { 0 } else { machine.recently_expired(id, now) },
            is_paused: attributes.is_paused,
            paused_tenants,
            tenants: inspection.map(|it| it.tenants).unwrap_or_default(),
            blocked_groups: machine.blocked_group_count(id),
            half_messages: status.counts.half,
            max_half_messages: attributes.max_messages.min(MAX_HALF_MESSAGES_PER_QUEUE),
            overdue_half_messages: machine.overdue_half_messages(id, now, PATIENCE_S * 1_000),
            late_schedules,
            trend: node.samples.trend(&status, waited_s),
            redrive: redrive.map(|job| (job.clone(), seconds_between(job.started, now))),
            totals: status.totals,
            name: status.name,
        })
    }

    /// Whether it should have consumers even if it takes dead letters: most of its messages were
    /// sent to it directly, or were consumed.
    const fn is_for_work(&self) -> bool {
        let QueueTotals { sent, arrived, acked, .. } = self.totals;
        sent > arrived || 2 * acked > sent + arrived
    }

    fn problems(&self) -> Vec<Problem> {
        let mut problems: Vec<Problem> = [
            self.expiring(),
            self.expired(),
            self.blocked_redrive(),
            self.undecided_transactions(),
            self.late_schedule(),
            self.paused_tenant(),
        ]
        .into_iter()
        .flatten()
        .collect();

        // A cause hides its effects: a paused queue has no consumer, and one without has a backlog.
        let causes: Vec<Problem> = match self.paused() {
            Some(paused) => vec![paused],
            None => self.blocked_group().into_iter().chain(self.no_consumer()).collect(),
        };
        if causes.is_empty() {
            problems.extend(self.flood().into_iter().chain(self.backlog()));
        }
        problems.extend(causes);
        problems
    }

    /// A problem whose next step is to inspect the queue.
    fn problem(&self, kind: ProblemKind, what: &str, details: String, advice: &str) -> Problem {
        Problem {
            details,
            advice: advice.to_owned(),
            command: command("queue inspect", &[&self.name], &[]),
            ..of_queue(kind, &self.name, what)
        }
    }

    /// The visible messages, without those of paused tenants, which are listed by themselves.
    fn unpaused(&self) -> u64 {
        let paused = self.tenants.iter().filter(|it| it.limit == Some(ReachedLimit::Paused));
        self.visible.saturating_sub(paused.map(|tenant| tenant.visible).sum())
    }

    fn waiting_text(&self) -> String {
        if self.unpaused() == 0 {
            return "No message is waiting.".to_owned();
        }
        let messages = plural(self.unpaused(), "message");
        format!("It has {messages} waiting, the oldest for {}.", duration(self.waited_s))
    }

    fn expiring(&self) -> Option<Problem> {
        let left_s = self.expires_in_s?;
        if left_s >= self.retention_s / RETENTION_PARTS {
            return None;
        }

        let details = format!(
            "The oldest message will be deleted in {}, at the end of the retention of {}.",
            duration(left_s),
            duration(self.retention_s)
        );
        let kind = ProblemKind::MessagesExpiring;
        let mut problem =
            self.problem(kind, "messages will expire soon", details, "Get them consumed now.");

        let longer_s = (2 * self.retention_s).next_multiple_of(DAY_S).min(MAX_RETENTION_S.into());
        if longer_s > self.retention_s {
            let days = format!("{}d", longer_s / DAY_S);
            "Raise the retention to gain time, and get them consumed."
                .clone_into(&mut problem.advice);
            problem.command = command("queue override", &[&self.name], &[("retention", &days)]);
        }
        Some(problem)
    }

    fn expired(&self) -> Option<Problem> {
        if self.recently_expired == 0 {
            return None;
        }

        let details = format!(
            "It has just lost {} that nobody consumed within the retention.",
            plural(self.recently_expired, "message")
        );
        let advice = "Find out why messages wait, and have the lost ones sent again.";
        Some(self.problem(ProblemKind::MessagesExpired, "messages have expired", details, advice))
    }

    fn blocked_redrive(&self) -> Option<Problem> {
        let (job, age_s) = self.redrive.as_ref()?;
        if *age_s < PATIENCE_S {
            return None;
        }

        let details = format!("It began {} ago, and waits: {}.", duration(*age_s), job.blocked?);
        let advice = "Create its target or make room there, or cancel the redrive.";
        Some(Problem {
            command: command("queue redrive status", &[&self.name], &[]),
            ..self.problem(ProblemKind::NotDelivered, "a redrive is blocked", details, advice)
        })
    }

    fn undecided_transactions(&self) -> Option<Problem> {
        let are_many = self.half_messages * 100 > self.max_half_messages * MAX_HALF_PERCENT;
        if self.overdue_half_messages == 0 && !are_many {
            return None;
        }

        let details = format!(
            "It has {}, {} of them overdue. At {} it refuses further ones.",
            plural(self.half_messages, "half message"),
            self.overdue_half_messages,
            self.max_half_messages
        );
        let advice = "Check that a producer answers the transaction checks. To decide by hand, follow \
                      docs/develop/transactions.md: a rollback must not overtake a running transaction.";
        let kind = ProblemKind::UndecidedTransactions;
        Some(Problem {
            command: command("message search", &[&self.name], &[("state", "half")]),
            ..self.problem(kind, "transactions are undecided", details, advice)
        })
    }

    fn late_schedule(&self) -> Option<Problem> {
        let late_s = self.late_schedules.iter().map(|(_, late_s)| *late_s).max()?;
        let names = some_of(self.late_schedules.iter().map(|(name, _)| name.as_str()));
        let details = format!("Overdue for up to {}: {names}.", duration(late_s));
        let advice = "Check whether the queue is full, or its quota is used up.";
        Some(Problem {
            command: command("schedule list", &[&self.name], &[]),
            ..self.problem(ProblemKind::ScheduleLate, "a schedule is late", details, advice)
        })
    }

    fn paused(&self) -> Option<Problem> {
        if !self.is_paused {
            return None;
        }

        let details = format!("Receives return nothing. {}", self.waiting_text());
        let advice = "Resume the queue when its workers are ready.";
        Some(Problem {
            command: command("queue resume", &[&self.name], &[]),
            ..self.problem(ProblemKind::QueuePaused, "it is paused", details, advice)
        })
    }

    fn paused_tenant(&self) -> Option<Problem> {
        let first = self.paused_tenants.first()?;
        let names = some_of(self.paused_tenants.iter().map(String::as_str));
        let details = format!("Nothing is delivered for {names}, and the retention goes on.");
        let advice = "Resume the tenant before its messages expire.";
        Some(Problem {
            command: command("queue resume", &[&self.name], &[("group", first)]),
            ..self.problem(ProblemKind::TenantPaused, "a tenant is paused", details, advice)
        })
    }

    fn blocked_group(&self) -> Option<Problem> {
        if self.blocked_groups == 0 {
            return None;
        }

        let groups = plural(self.blocked_groups, "message group");
        let details =
            format!("It has {groups} blocked by a failing message. {}", self.waiting_text());
        let advice = "Find the blocking message, and delete or move it.";
        Some(self.problem(ProblemKind::BlockedGroup, "a message group is blocked", details, advice))
    }

    fn no_consumer(&self) -> Option<Problem> {
        let unserved_s = self.trend.unserved_s;
        if unserved_s < PATIENCE_S {
            return None;
        }

        let details = format!(
            "Nobody has received a message for {}. {}",
            duration(unserved_s),
            self.waiting_text()
        );
        let advice = "Check that its workers run and can connect.";
        Some(self.problem(ProblemKind::NoConsumer, "it has no consumer", details, advice))
    }

    fn flood(&self) -> Option<Problem> {
        if self.waited_s < PATIENCE_S {
            return None;
        }

        let min_messages = MIN_FLOOD_MESSAGES.max(self.unpaused() * MIN_FLOOD_PERCENT / 100);
        let tenant = self.tenants.iter().find(|tenant| {
            tenant.visible >= min_messages && tenant.limit != Some(ReachedLimit::Paused)
        })?;

        let TenantLoad { name, visible, .. } = tenant;
        let details = format!("{visible} of the {} waiting messages are of {name}.", self.visible);
        let advice = "Look at its messages. Then limit or pause the tenant, or remove them.";
        Some(Problem {
            command: command("message search", &[&self.name], &[("group", name)]),
            ..self.problem(ProblemKind::TenantFlood, "a tenant floods it", details, advice)
        })
    }

    fn backlog(&self) -> Option<Problem> {
        let Trend { growth, span_s, consumed, shrunk, .. } = self.trend;
        let waiting = self.unpaused();
        // The growth may be that of a paused tenant.
        let growth = if waiting == self.visible { growth } else { 0 };

        // The time for the waiting messages at the present rate, if no further one arrived.
        let work_s = (waiting * span_s).checked_div(consumed);
        let is_slow = span_s >= PATIENCE_S && work_s.unwrap_or(self.waited_s) >= MIN_WORK_S;
        let is_old = self.waited_s >= MAX_WAIT_S;
        let is_behind = growth > 0 || is_slow || is_old;
        if waiting == 0 || !is_behind {
            return None;
        }

        let outlook = match (work_s, (waiting * span_s).checked_div(shrunk)) {
            _ if growth > 0 => format!("It has grown by {growth} in the last minutes."),
            (Some(_), Some(drain_s)) => format!("It will drain in about {}.", duration(drain_s)),
            (Some(work_s), None) => format!(
                "It does not shrink. Without new messages it would drain in about {}.",
                duration(work_s)
            ),
            (None, _) => "It does not drain, because no message is being deleted.".to_owned(),
        };

        let details = format!("{} {outlook}", self.waiting_text());
        let advice = "Add workers, or raise the limit that holds the messages back.";
        Some(self.problem(ProblemKind::Backlog, "its consumers do not keep up", details, advice))
    }
}

/// Whether a problem presumes that its queue should have consumers. A dead-letter queue need not.
pub(super) fn blames_consumers(problem: &Problem) -> bool {
    let kinds = [ProblemKind::NoConsumer, ProblemKind::Backlog, ProblemKind::TenantFlood];
    kinds.iter().any(|kind| kind.matches(problem))
}

/// The problem of a dead-letter queue with messages. `sources` are those that the caller may read.
pub(super) fn dead_letters(queue: &str, visible: u64, sources: &BTreeSet<&str>) -> Problem {
    let sources = match sources.len() {
        0 => "another queue or topic".to_owned(),
        _ => some_of(sources.iter().copied()),
    };
    Problem {
        details: format!(
            "It has {} as the dead-letter queue of {sources}.",
            plural(visible, "message")
        ),
        advice: "Fix the cause, then redrive them.".to_owned(),
        command: command("queue redrive start", &[queue], &[]),
        ..of_queue(ProblemKind::DeadLetters, queue, "it has dead letters")
    }
}

/// Removes the name of the tenant from the problem of a flood.
pub(super) fn hide_tenant(flood: &mut Problem) {
    flood.details.clear();
    "A key pair that may operate the queue sees which tenant it is.".clone_into(&mut flood.advice);
    flood.command = command("queue inspect", &[&flood.queue], &[]);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenant(visible: u64, limit: Option<ReachedLimit>) -> Vec<TenantLoad> {
        vec![TenantLoad { name: "acme".to_owned(), visible, in_flight: 0, retrying: 0, limit }]
    }

    #[test]
    fn a_queue_is_listed_with_the_cause_of_its_backlog() {
        type Change = fn(&mut QueueFacts);
        let table: [(Change, &[&str], &str); 20] = [
            (|it| it.half_messages = 25, &["backlog"], ""),
            (|it| it.half_messages = 26, &["undecided_transactions", "backlog"], "At 100"),
            (
                |it| it.overdue_half_messages = 1,
                &["undecided_transactions", "backlog"],
                "1 of them",
            ),
            (|_| {}, &["backlog"], "would drain in about 100 minutes"),
            (|it| it.trend.shrunk = 100, &["backlog"], "will drain in about 5 hours"),
            (|it| it.trend.growth = 7, &["backlog"], "has grown by 7"),
            (|it| it.trend.consumed = 0, &["backlog"], "no message is being deleted"),
            (|it| it.trend.consumed = 6_000, &[], ""),
            (|it| it.trend = Trend::default(), &[], ""),
            (|it| (it.trend.consumed, it.waited_s) = (6_000, MAX_WAIT_S), &["backlog"], ""),
            (|it| it.trend.unserved_s = PATIENCE_S, &["no_consumer"], ""),
            (|it| it.blocked_groups = 1, &["blocked_group"], ""),
            (|it| (it.is_paused, it.blocked_groups) = (true, 1), &["queue_paused"], ""),
            (|it| it.tenants = tenant(4_800, None), &["tenant_flood", "backlog"], "are of acme"),
            (|it| it.tenants = tenant(4_799, None), &["backlog"], ""),
            (|it| it.tenants = tenant(5_900, Some(ReachedLimit::Paused)), &[], ""),
            (
                |it| it.tenants = tenant(4_800, Some(ReachedLimit::Paused)),
                &["backlog"],
                "1200 messages",
            ),
            (
                |it| (it.blocked_groups, it.trend.unserved_s) = (1, PATIENCE_S),
                &["blocked_group", "no_consumer"],
                "",
            ),
            (|it| it.expires_in_s = Some(DAY_S), &["backlog"], ""),
            (|it| it.expires_in_s = Some(DAY_S - 1), &["messages_expiring", "backlog"], "23 hours"),
        ];
        for (change, kinds, text) in table {
            let mut queue = QueueFacts {
                visible: 6_000,
                max_half_messages: 100,
                waited_s: MIN_WORK_S,
                retention_s: 4 * DAY_S,
                trend: Trend { span_s: 300, consumed: 300, ..Trend::default() },
                ..QueueFacts::default()
            };
            change(&mut queue);
            let problems = queue.problems();
            assert_eq!(problems.iter().map(|it| &it.kind).collect::<Vec<_>>(), kinds, "{queue:?}");
            assert!(problems.first().is_none_or(|it| it.details.contains(text)), "{problems:?}");
        }
    }
}

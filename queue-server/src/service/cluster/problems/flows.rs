//! The rules for subscriptions, dead-letter policies and whatever else moves messages by itself.

use std::collections::{BTreeMap, BTreeSet};

use tercet_admin::problem_list::{CRITICAL, ProblemKind};
use tercet_machine::TimestampMs;
use tercet_proto::admin::v1::Problem;
use tercet_queue_core::{
    BlockedMessages, BlockedReason, Flow, QueueId, QueueMachine, SubscriptionStatus,
};
use tercet_replica::RaftGroup;

use super::texts::{command, duration, of_queue, of_topic, plural};
use crate::service::error::ServiceResult;
use crate::service::flows::list::subscription_or_policy;
use crate::service::parts::problem_list::{DeadLetterRoute, ShardProblems};

/// A subscription is failing once none of its deliveries has succeeded for this long.
const MIN_FAILING_MS: u64 = 60_000;

pub(super) fn add_to_report(
    shard: &RaftGroup<QueueMachine>,
    report: &mut ShardProblems,
) -> ServiceResult<()> {
    let problems = shard.read_stale(|view| {
        let machine = view.machine;
        let blocked = machine.blocked().into_iter().map(|it| not_delivered(&it, view.now));

        let subscriptions =
            machine.topic_names().flat_map(|(id, _)| machine.subscription_names(id));
        let failing = subscriptions.filter_map(|(queue, _)| {
            let status = machine.subscription_status(queue)?;
            dropping(&status, machine.recently_expired(queue, view.now))
                .or_else(|| failing(&status, view.now))
        });

        let paused = machine
            .flows()
            .filter(|(_, flow)| flow.is_paused)
            .map(|(id, flow)| paused(machine, id, &flow));

        one_for_each_reason(blocked.chain(failing).chain(paused))
    })?;

    report.problems.extend(problems);
    report.dead_letter_routes.extend(shard.with_machine(dead_letter_routes)?);
    Ok(())
}

fn dead_letter_routes(machine: &QueueMachine) -> BTreeSet<DeadLetterRoute> {
    let routes = machine.flows().filter_map(|(_, flow)| {
        let target = flow.dead_letters?.to_owned();
        Some(DeadLetterRoute { source: flow.source.to_owned(), target })
    });
    routes.collect()
}

/// Keeps the first problem with each reason, and adds the number of the others. A topic can have
/// hundreds of subscriptions with the same problem.
fn one_for_each_reason(problems: impl Iterator<Item = Problem>) -> Vec<Problem> {
    let mut by_reason: BTreeMap<String, (Problem, u64)> = BTreeMap::new();
    for problem in problems {
        let entry = by_reason.entry(problem.reason.clone());
        entry.and_modify(|(_, others)| *others += 1).or_insert((problem, 0));
    }

    let with_count = by_reason.into_values().map(|(first, others)| match others {
        0 => first,
        _ => Problem {
            details: format!("{} The same holds for {others} more.", first.details),
            ..first
        },
    });
    with_count.collect()
}

fn not_delivered(blocked: &BlockedMessages, now: TimestampMs) -> Problem {
    let BlockedMessages { topic, name, target, reason, since, waiting } = blocked;
    let (advice, next_command) = match reason {
        BlockedReason::QueueMissing => {
            ("Create that queue.", command("queue create", &[target], &[]))
        }
        BlockedReason::QueueFull => {
            ("Make room in that queue.", command("queue describe", &[target], &[]))
        }
        BlockedReason::OverQuota => {
            ("Make room, or raise the quota.", "tercet quota list".to_owned())
        }
    };

    // Expired messages stay visible meanwhile, and are not counted.
    let messages =
        if *waiting == 0 { "expired messages".to_owned() } else { plural(*waiting, "message") };

    let kind = ProblemKind::NotDelivered;
    let (source, mut problem) = match topic {
        Some(topic) => (
            format!("Subscription {name}"),
            of_topic(kind, topic, "a queue does not take the messages of a subscription"),
        ),
        None => ("It".to_owned(), of_queue(kind, name, "its dead-letter queue takes no messages")),
    };

    // This is critical because the publisher notices nothing, and the copies wait for a day at
    // most.
    if topic.is_some() && *reason != BlockedReason::QueueMissing {
        CRITICAL.clone_into(&mut problem.severity);
    }

    Problem {
        details: format!(
            "{source} has {messages} for queue {target}, and has waited for {}: {reason}.",
            duration(now.since(*since) / 1_000)
        ),
        advice: advice.to_owned(),
        command: next_command,
        ..problem
    }
}

/// As in SNS, a subscription without a dead-letter queue drops what it cannot deliver.
fn dropping(status: &SubscriptionStatus, dropped: u64) -> Option<Problem> {
    if dropped == 0 {
        return None;
    }

    let SubscriptionStatus { topic_name, name, .. } = status;
    Some(Problem {
        details: format!(
            "Subscription {name} has just dropped {} that it could not deliver.",
            plural(dropped, "message")
        ),
        advice: "Create its queue or repair its endpoint, and give it a dead-letter queue."
            .to_owned(),
        ..of_subscription(topic_name, name)
    })
}

/// The reason is the same whether the subscription retries or drops, so that its alert keeps
/// firing.
fn of_subscription(topic: &str, name: &str) -> Problem {
    Problem {
        command: command("subscription describe", &[topic, name], &[]),
        ..of_topic(ProblemKind::SubscriptionFailing, topic, "a subscription keeps failing")
    }
}

fn failing(status: &SubscriptionStatus, now: TimestampMs) -> Option<Problem> {
    // A blocked or paused subscription has a problem of its own.
    let failure = status.failing?;
    if failure.blocked.is_some() || status.is_paused {
        return None;
    }

    let failing_ms = now.since(failure.since);

    let SubscriptionStatus { topic_name, name, counts, .. } = status;
    let left = counts.visible + counts.leased + counts.delayed;
    // Without messages, no success could end the problem.
    if failing_ms < MIN_FAILING_MS || left == 0 {
        return None;
    }

    Some(Problem {
        details: format!(
            "No delivery of subscription {name} has succeeded for {}, in {}. It has {} left.",
            duration(failing_ms / 1_000),
            plural(failure.times.into(), "attempt"),
            plural(left, "message")
        ),
        advice: "Repair its endpoint, or delete the subscription.".to_owned(),
        ..of_subscription(topic_name, name)
    })
}

fn paused(machine: &QueueMachine, queue: QueueId, flow: &Flow<'_>) -> Problem {
    let source = subscription_or_policy(machine, queue, flow).shown.source;
    let kind = ProblemKind::FlowPaused;
    let (problem, show) = match flow.subscription {
        Some(_) => (of_topic(kind, flow.source, "a subscription is paused"), "subscription list"),
        None => (of_queue(kind, flow.source, "its dead-letter policy is paused"), "queue describe"),
    };

    Problem {
        details: format!("The messages of {source} pile up until it is resumed or deleted."),
        advice: format!("If you trust its target, run `tercet flow resume {source}`."),
        command: command(show, &[flow.source], &[]),
        ..problem
    }
}

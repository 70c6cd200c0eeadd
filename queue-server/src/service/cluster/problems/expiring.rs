//! The rules for what expires at a set time: key pairs, their former secrets, and overrides.
//! Certificates are checked by the cluster's health report.

use tercet_admin::problem_list::{CRITICAL, ProblemKind};
use tercet_machine::TimestampMs;
use tercet_proto::admin::v1::Problem;
use tercet_queue_core::{Override, QueueMachine};
use tercet_queue_directory::KeyPair;

use super::texts::{command, duration, of_queue};
use crate::node::Node;
use crate::service::convert::wire_override;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// As for a certificate, this long before a key pair expires there is a warning, which later
/// becomes critical.
const KEY_WARNING_MS: u64 = 30 * DAY_MS;
const KEY_CRITICAL_MS: u64 = 7 * DAY_MS;
/// A key pair counts as in use if it was used within this time. That covers a monthly job.
const KEY_IN_USE_MS: u64 = 35 * DAY_MS;
/// A former secret counts as in use if it was used within this time. That covers a daily job.
const SECRET_IN_USE_MS: u64 = DAY_MS + HOUR_MS;
/// There is a warning this long before a former secret expires.
const SECRET_WARNING_MS: u64 = 3 * DAY_MS;
/// A lifetime is divided into this many parts. Something short-lived becomes urgent only in the
/// last of them.
const LIFE_PARTS: u64 = 4;

pub(super) fn key_pairs(node: &Node) -> Vec<Problem> {
    let Some(directory) = node.directory() else { return Vec::new() };

    let read = directory.read_stale(|view| {
        let mut problems = Vec::new();
        for pair in view.machine.key_pairs() {
            problems.extend(key_pair(pair, view.now));
            problems.extend(former_secret(pair, view.now));
        }
        problems
    });
    read.unwrap_or_default()
}

/// The problem stays for a day after the expiry, because a program that is locked out shows nowhere
/// else.
fn key_pair(pair: &KeyPair, now: TimestampMs) -> Option<Problem> {
    let end = pair.expires?;
    let unused_ms = now.since(pair.last_used?);
    if end.since(now) >= KEY_WARNING_MS || now.since(end) >= DAY_MS || unused_ms >= KEY_IN_USE_MS {
        return None;
    }

    let is_close = end.since(now) < KEY_CRITICAL_MS.min(end.since(pair.created) / LIFE_PARTS);
    Some(Problem {
        reason: format!("key pair {} is in use, and expires", name_of(pair)),
        advice: "Extend it, or revoke it once its programs have another one.".to_owned(),
        command: command("key update", &[&pair.id], &[("expires", "90d")]),
        ..ending(end, now, unused_ms, is_close && unused_ms < DAY_MS)
    })
}

fn former_secret(pair: &KeyPair, now: TimestampMs) -> Option<Problem> {
    let ends = pair.former.iter().map(|(_, until)| *until).filter(|until| now < *until);
    let end = ends.min()?;
    let unused_ms = now.since(pair.former_last_used?);
    if end.since(now) >= SECRET_WARNING_MS || unused_ms >= SECRET_IN_USE_MS {
        return None;
    }

    let is_close = end.since(now) < end.since(pair.rotated) / LIFE_PARTS;
    let is_recently_used = unused_ms < now.since(pair.rotated) / LIFE_PARTS;
    Some(Problem {
        reason: format!("the former secret of key pair {} is in use, and expires", name_of(pair)),
        advice: "Give the new secret to all its programs.".to_owned(),
        command: "tercet key list".to_owned(),
        ..ending(end, now, unused_ms, is_close && is_recently_used)
    })
}

fn name_of(pair: &KeyPair) -> String {
    if pair.name.is_empty() { pair.id.clone() } else { format!("{} ({})", pair.name, pair.id) }
}

fn ending(end: TimestampMs, now: TimestampMs, unused_ms: u64, is_critical: bool) -> Problem {
    let when = if now < end {
        format!("It ends in {}", duration(end.since(now) / 1_000))
    } else {
        format!("It has ended {} ago", duration(now.since(end) / 1_000))
    };

    let mut problem = ProblemKind::Expiring.problem();
    problem.details =
        format!("{when}, and was last used about {} ago.", duration(unused_ms / 1_000));
    if is_critical {
        CRITICAL.clone_into(&mut problem.severity);
    }
    problem
}

/// One problem for each queue that has an override in the last part of its time.
pub(super) fn overrides(machine: &QueueMachine, now: TimestampMs) -> Vec<Problem> {
    let problems = machine.queue_names().filter_map(|(id, name)| {
        machine.attributes(id)?.overrides.iter().find_map(|it| ending_override(name, it, now))
    });
    problems.collect()
}

fn ending_override(queue: &str, overridden: &Override, now: TimestampMs) -> Option<Problem> {
    let end = overridden.until?;
    let left_ms = end.since(now);
    if left_ms >= DAY_MS.min(end.since(overridden.since) / LIFE_PARTS) {
        return None;
    }

    let shown = wire_override(overridden);
    Some(Problem {
        details: format!("{}={} ends in {}.", shown.name, shown.value, duration(left_ms / 1_000)),
        advice: "Set it again if its reason still holds.".to_owned(),
        command: command("queue override", &[queue], &[]),
        ..of_queue(ProblemKind::Expiring, queue, "an override ends soon")
    })
}

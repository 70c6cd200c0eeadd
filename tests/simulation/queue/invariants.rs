//! The guarantees of the queue, checked against the history of one run.
//!
//! A call takes effect at some time between its beginning and its end. A violation is reported only
//! if it holds for all such times. It begins with a label and the queue, as in "lost: jobs".

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tercet_queue_core::UniqueMode;

use super::history::{Delivery, History, Outcome, Sent};
use super::queues::{MAX_IN_FLIGHT, MAX_PER_SECOND, MIN_BACKOFF, Queue};

/// At most this many violations are listed for each invariant.
const MAX_LISTED: usize = 3;

/// Returns its violations.
type Invariant = fn(&Index<'_>) -> Vec<String>;

pub(crate) fn check(history: &History) -> Vec<String> {
    let index = Index::new(history);
    let timeless: [Invariant; 5] = [
        nothing_is_lost,
        only_sent_messages_arrive,
        message_ids_stay,
        receipts_rise,
        flow_pauses_hold,
    ];
    let timed: [Invariant; 11] = [
        nothing_is_stored_twice,
        deleted_messages_stay_deleted,
        visibility_timeouts_hold,
        delays_hold,
        groups_keep_their_order,
        dead_letters_stay_dead,
        limits_on_messages_in_flight_hold,
        rates_hold,
        backoffs_hold,
        pauses_hold,
        unique_keys_hold,
    ];
    let invariants = timeless.iter().chain(timed.iter().filter(|_| !history.may_have_time_jumps));
    invariants.flat_map(|check| check(&index).into_iter().take(MAX_LISTED)).collect()
}

/// The acknowledged messages that no consumer has tried to delete.
pub(crate) fn outstanding(history: &History) -> Vec<&Sent> {
    let deleted = history.deliveries.iter().filter(|delivery| delivery.deleted_from().is_some());
    let deleted: BTreeSet<_> = deleted.map(|it| (it.queue.origin(), it.number)).collect();
    let acknowledged = history.sent.iter().filter(|sent| sent.call.outcome == Outcome::Applied);
    let undeleted = acknowledged.filter(|sent| !deleted.contains(&(sent.queue, sent.number)));
    undeleted.filter(|sent| !has_substitute(history, sent)).collect()
}

/// Whether a consumer has finished another message that does the work of one with a unique key.
fn has_substitute(history: &History, sent: &Sent) -> bool {
    let Some(key) = sent.unique_key else { return false };
    let others = history.sent.iter().filter(|other| other.unique_key == Some(key));
    others.filter(|other| other.number != sent.number).any(|other| {
        let is_of_other = |it: &&Delivery| it.queue == other.queue && it.number == other.number;
        let deliveries = history.deliveries.iter().filter(is_of_other);
        deliveries.clone().filter(|it| it.deleted_from().is_some()).any(|finished| {
            // A jump of the time may have let a retry store a second copy, which takes the key
            // anew.
            let mut of_copy = deliveries.clone().filter(|it| it.message_id == finished.message_id);
            match key.mode {
                // Its run has begun after the work was asked for.
                UniqueMode::UntilDelivered => of_copy.all(|it| it.call.ended >= sent.call.began),
                UniqueMode::UntilDeleted => {
                    // A delete that seems to be in time may have done nothing, after a jump of the
                    // time. A later delivery shows that.
                    let is_void = of_copy.any(|it| finished.was_delete_answered_before(it));
                    let deleted_by = finished.deleted_by(history.time_tolerance);
                    !is_void && deleted_by.is_none_or(|at| at >= sent.call.began)
                }
                UniqueMode::Replace => {
                    other.number > sent.number || other.call.outcome == Outcome::Unknown
                }
            }
        })
    })
}

struct Index<'a> {
    history: &'a History,
    sent: BTreeMap<(Queue, u64), &'a Sent>,
    /// The deliveries of each message in each queue, in the order of their receipts.
    deliveries: BTreeMap<(Queue, u64), Vec<&'a Delivery>>,
}

impl<'a> Index<'a> {
    fn new(history: &'a History) -> Self {
        let sent = history.sent.iter().map(|sent| ((sent.queue, sent.number), sent)).collect();
        let mut deliveries: BTreeMap<_, Vec<&Delivery>> = BTreeMap::new();
        for delivery in &history.deliveries {
            deliveries.entry((delivery.queue, delivery.number)).or_default().push(delivery);
        }
        deliveries.values_mut().for_each(|list| list.sort_by_key(|delivery| delivery.receipt));
        Self { history, sent, deliveries }
    }

    fn send_of(&self, delivery: &Delivery) -> Option<&'a Sent> {
        self.sent.get(&(delivery.queue.origin(), delivery.number)).copied()
    }

    fn deliveries_of(&self, queue: Queue, number: u64) -> &[&'a Delivery] {
        self.deliveries.get(&(queue, number)).map_or(&[], Vec::as_slice)
    }

    /// The delivery of a message that had none before it.
    fn first_delivery_of(&self, sent: &Sent) -> Option<&'a Delivery> {
        self.deliveries_of(sent.queue, sent.number).iter().find(|it| it.receive_count == 1).copied()
    }

    /// The deliveries to consumers. A push has no receipt and no visibility timeout.
    fn receives(&self) -> impl Iterator<Item = &'a Delivery> + use<'a> {
        self.history.deliveries.iter().filter(|delivery| delivery.queue != Queue::Subscriber)
    }

    /// Each delivery to a consumer, with the next one of its message.
    fn successive(&self) -> impl Iterator<Item = (&'a Delivery, &'a Delivery)> {
        let lists = self.deliveries.iter().filter(|((queue, _), _)| *queue != Queue::Subscriber);
        lists.flat_map(|(_, list)| list.windows(2)).map(|pair| (pair[0], pair[1]))
    }

    /// The deliveries of the queue with limits, and of each tenant with limits, by their receipts.
    fn limited(&self) -> impl Iterator<Item = Vec<&'a Delivery>> + use<'a> {
        let mut by_subject: BTreeMap<_, Vec<&Delivery>> = BTreeMap::new();
        for delivery in
            self.receives().filter(|it| matches!(it.queue, Queue::Limited | Queue::Fair))
        {
            let tenant = self.send_of(delivery).and_then(|sent| sent.group);
            by_subject.entry((delivery.queue, tenant)).or_default().push(delivery);
        }
        by_subject.values_mut().for_each(|list| list.sort_by_key(|delivery| delivery.receipt));
        by_subject.into_values()
    }
}

fn violation(label: &str, delivery: &Delivery, detail: &str) -> String {
    let Delivery { queue, number, call, .. } = delivery;
    format!("{label}: {} delivered message {number} at {:?}, {detail}", queue.name(), call.ended)
}

fn message_ids_stay(index: &Index<'_>) -> Vec<String> {
    let check = |sent: &Sent| {
        let id = sent.message_id.as_ref()?;
        let deliveries = index.deliveries_of(sent.queue, sent.number);
        // A jump of the time may have let a retry store a second copy.
        let has_changed = deliveries.iter().all(|delivery| delivery.message_id != *id);
        let first = deliveries.first().filter(|_| has_changed)?;
        Some(violation("message id", first, &format!("as {} instead of {id}", first.message_id)))
    };
    index.history.sent.iter().filter_map(check).collect()
}

fn nothing_is_lost(index: &Index<'_>) -> Vec<String> {
    let lost =
        outstanding(index.history).into_iter().map(|Sent { queue, number, call, .. }| {
            format!(
                "lost: {} lacks message {number}, acknowledged at {:?}",
                queue.name(),
                call.ended
            )
        });
    lost.collect()
}

/// This also covers the filters of subscriptions, and that the status 503 means "not applied".
fn only_sent_messages_arrive(index: &Index<'_>) -> Vec<String> {
    let violations = index.history.deliveries.iter().filter_map(|it| match index.send_of(it) {
        None if it.queue.has_schedule() && index.history.may_have_time_jumps => None,
        None => Some(violation("unexpected", it, "which was not meant for it")),
        Some(sent) if sent.call.outcome == Outcome::NotApplied => {
            Some(violation("refused", it, "although its send was not applied"))
        }
        Some(_) => None,
    });
    violations.collect()
}

fn nothing_is_stored_twice(index: &Index<'_>) -> Vec<String> {
    let pairs = index.deliveries.values().flat_map(|list| list.windows(2));
    let differing = pairs.filter(|pair| pair[0].message_id != pair[1].message_id);
    differing.map(|pair| violation("duplicate", pair[1], "with a second id")).collect()
}

fn deleted_messages_stay_deleted(index: &Index<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    for first in index.receives().filter(|it| it.deleted_by(index.history.time_tolerance).is_some())
    {
        let in_queue = index.deliveries_of(first.queue, first.number).iter();
        let mut later = in_queue.filter(|delivery| delivery.receipt > first.receipt);
        let dead_letter = index.deliveries_of(Queue::DeadJobs, first.number).first();
        if let Some(again) = later.next().or(dead_letter.filter(|_| first.queue == Queue::Jobs)) {
            violations.push(violation("redelivered", again, "after it was deleted"));
        }
    }
    violations
}

fn visibility_timeouts_hold(index: &Index<'_>) -> Vec<String> {
    let overlapping = index.successive().filter(|(first, second)| {
        second.call.ended + index.history.time_tolerance < first.visible_from()
    });
    let violations = overlapping.map(|(first, second)| {
        violation("visibility", second, &format!("in flight until {:?}", first.visible_from()))
    });
    violations.collect()
}

fn receipts_rise(index: &Index<'_>) -> Vec<String> {
    let too_low = index.receives().filter(|later| {
        let mut earlier = index.receives().filter(|it| it.call.ended < later.call.began);
        earlier.any(|it| it.queue == later.queue && it.receipt >= later.receipt)
    });
    too_low.map(|it| violation("receipt", it, "with a receipt below an earlier one")).collect()
}

/// This also covers the due times of schedules.
fn delays_hold(index: &Index<'_>) -> Vec<String> {
    let violations = index.receives().filter_map(|delivery| {
        let due = index.send_of(delivery).map(|sent| sent.call.began + sent.delay)?;
        let is_early = delivery.call.ended + index.history.time_tolerance < due;
        is_early.then(|| violation("early", delivery, &format!("which is due at {due:?}")))
    });
    violations.collect()
}

/// A message is delivered only after its predecessor was deleted, or behind it in one batch.
fn groups_keep_their_order(index: &Index<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    let mut last_of_group = BTreeMap::new();
    for sent in index.sent.values().filter(|sent| sent.queue.is_fifo()) {
        let Some(previous) = last_of_group.insert((sent.queue, sent.group), sent.number) else {
            continue;
        };
        for delivery in index.deliveries_of(sent.queue, sent.number) {
            let is_in_order = index.deliveries_of(sent.queue, previous).iter().any(|before| {
                before.deleted_from().is_some_and(|deleted| deleted <= delivery.call.ended)
                    || (before.batch == delivery.batch && before.receipt < delivery.receipt)
            });
            if !is_in_order {
                violations.push(violation("order", delivery, &format!("before {previous}")));
            }
        }
    }
    violations
}

fn dead_letters_stay_dead(index: &Index<'_>) -> Vec<String> {
    let revived = index.receives().filter(|it| it.queue == Queue::Jobs).filter(|delivery| {
        let dead = index.deliveries_of(Queue::DeadJobs, delivery.number);
        dead.iter().any(|dead| dead.call.ended < delivery.call.began)
    });
    revived.map(|it| violation("dead letter", it, "which is a dead letter")).collect()
}

fn is_in_flight(index: &Index<'_>, delivery: &Delivery, time: Duration) -> bool {
    delivery.call.ended <= time
        && time + index.history.time_tolerance < delivery.visible_from()
        && delivery.deleted_from().is_none_or(|deleted| time < deleted)
}

fn limits_on_messages_in_flight_hold(index: &Index<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    for deliveries in index.limited() {
        for last in &deliveries {
            let count =
                deliveries.iter().filter(|it| is_in_flight(index, it, last.call.ended)).count();
            if count > MAX_IN_FLIGHT {
                violations.push(violation("in flight", last, &format!("as one of {count}")));
            }
        }
    }
    violations
}

fn rates_hold(index: &Index<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    for deliveries in index.limited() {
        for window in deliveries.windows(MAX_PER_SECOND + 1) {
            let last = window[MAX_PER_SECOND];
            let span = last.call.ended.saturating_sub(window[0].call.began);
            if span + index.history.time_tolerance < Duration::from_secs(1) {
                violations.push(violation("rate", last, &format!("{} in {span:?}", window.len())));
            }
        }
    }
    violations
}

fn pauses_hold(index: &Index<'_>) -> Vec<String> {
    let paused = index.receives().filter(|it| it.queue == Queue::Limited).filter(|delivery| {
        let mut pauses = index.history.pauses.iter();
        let ended = delivery.call.ended + index.history.time_tolerance;
        pauses.any(|pause| pause.start < delivery.call.began && ended < pause.end)
    });
    paused.map(|delivery| violation("pause", delivery, "while it was paused")).collect()
}

/// What is published while a subscription is paused arrives only afterwards.
fn flow_pauses_hold(index: &Index<'_>) -> Vec<String> {
    let leaked = index.receives().filter(|it| it.queue == Queue::Guest).filter(|delivery| {
        let published = index.send_of(delivery).map(|sent| sent.call.began);
        let mut flow_pauses = index.history.flow_pauses.iter();
        flow_pauses.any(|it| Some(it.start) < published && delivery.call.ended < it.end)
    });
    leaked.map(|it| violation("paused flow", it, "while its subscription was paused")).collect()
}

/// Only the first release of a message with a visibility timeout of 0 is no failure.
fn backoffs_hold(index: &Index<'_>) -> Vec<String> {
    let tolerance = index.history.time_tolerance;
    let early = index.successive().filter(|(first, second)| {
        let mut earlier = index.deliveries_of(first.queue, first.number).iter();
        let has_failed = first.change.is_none_or(|(_, visibility)| !visibility.is_zero())
            || earlier.any(|it| it.receipt < first.receipt && it.is_released(tolerance));
        first.queue == Queue::Limited
            && has_failed
            && second.call.ended + tolerance < first.visible_from() + MIN_BACKOFF
    });
    early.map(|(_, second)| violation("backoff", second, "during its backoff")).collect()
}

/// While a message holds its key, a send with that key stores nothing, or replaces it.
fn unique_keys_hold(index: &Index<'_>) -> Vec<String> {
    let is_applied = |sent: &&&Sent| sent.call.outcome == Outcome::Applied;
    let sends: Vec<_> =
        index.sent.values().filter(|sent| sent.unique_key.is_some()).filter(is_applied).collect();
    let mut violations = Vec::new();
    for holder in &sends {
        let (Some(key), Some(first)) = (holder.unique_key, index.first_delivery_of(holder)) else {
            continue;
        };
        let deletes = index.deliveries_of(holder.queue, holder.number).iter();
        let held_until = match key.mode {
            UniqueMode::UntilDeleted => deletes.filter_map(|it| it.deleted_from()).min(),
            UniqueMode::UntilDelivered | UniqueMode::Replace => Some(first.call.began),
        };
        let during = sends.iter().filter(|sent| {
            sent.unique_key == Some(key)
                && sent.number > holder.number
                && held_until.is_some_and(|end| sent.call.ended < end)
        });
        for sent in during {
            if key.mode == UniqueMode::Replace {
                violations.push(violation("replaced", first, &format!("after {}", sent.number)));
            } else if let Some(second) = index.deliveries_of(sent.queue, sent.number).first() {
                let detail = format!("whose key message {} held", holder.number);
                violations.push(violation("unique key", second, &detail));
            }
        }
    }
    violations
}

//! The queue's invariants, checked against the history of one simulation run. Each invariant is a
//! function that returns its violations.
//!
//! Events are ordered by log index, and the events of one entry are unordered. If an event is known
//! only within a range of indexes, a violation must hold for the whole range. An unknown outcome
//! never causes a violation.
//!
//! To settle a delivery means to ack or to release it. Machine time is the timestamp that the
//! leader writes into each log entry.

use std::collections::{BTreeMap, BTreeSet};

use tercet_machine::TimestampMs;
use tercet_queue_core::{DeliveryNumber, MessageId};

use crate::history::{
    DeliveryEvent, ExtendEvent, History, IndexRange, SendEvent, SettleEvent, Settlement, TestQueue,
};
use crate::run::QueueStats;

/// At most this many violations are listed for each invariant.
const MAX_LISTED_VIOLATIONS: usize = 5;

/// Shortens the violations of one invariant to a few examples and a count.
pub(crate) fn summarize(mut violations: Vec<String>) -> Vec<String> {
    let omitted = violations.len().saturating_sub(MAX_LISTED_VIOLATIONS);
    violations.truncate(MAX_LISTED_VIOLATIONS);
    violations.extend((omitted > 0).then(|| format!("and {omitted} more")));
    violations
}

/// Checks all invariants. The error has one violation per line. Each line starts with a label such
/// as "lost", on which the tests of planted bugs rely.
pub(crate) fn check_invariants(history: &History) -> Result<QueueStats, String> {
    let index = HistoryIndex::new(history);
    let mut violations = history.violations.clone();
    for invariant in [
        no_lost_messages,
        no_duplicates,
        no_delivery_after_ack,
        no_overlapping_leases,
        receipts_increase,
        no_early_delivery,
        groups_keep_order,
        dead_letters_stay_dead,
    ] {
        violations.extend(summarize(invariant(&index)));
    }
    if !violations.is_empty() {
        return Err(violations.join("\n"));
    }
    let dead_letters = history
        .delivered
        .iter()
        .filter(|delivery| delivery.test_queue == TestQueue::DeadLetters)
        .count() as u64;
    let (sent, delivered) = (history.sent.len() as u64, history.delivered.len() as u64);
    Ok(QueueStats {
        sent,
        delivered,
        dead_letters,
        unknown_outcomes: history.unknown_outcomes,
        faults: 0,
        fingerprint: 0,
    })
}

/// A history with lookup tables.
struct HistoryIndex<'a> {
    history: &'a History,
    /// The deliveries of each message, oldest first.
    delivered: BTreeMap<MessageId, Vec<&'a DeliveryEvent>>,
    settled: BTreeMap<DeliveryNumber, Vec<&'a SettleEvent>>,
    extended: BTreeMap<DeliveryNumber, Vec<&'a ExtendEvent>>,
    /// The successful acks of each message.
    acked: BTreeMap<MessageId, Vec<IndexRange>>,
    /// Messages with an ack of unknown outcome.
    maybe_acked: BTreeSet<MessageId>,
    /// The highest known machine time up to each log index.
    timestamps: BTreeMap<u64, TimestampMs>,
}

impl<'a> HistoryIndex<'a> {
    fn new(history: &'a History) -> Self {
        let mut index = Self {
            history,
            delivered: BTreeMap::new(),
            settled: BTreeMap::new(),
            extended: BTreeMap::new(),
            acked: BTreeMap::new(),
            maybe_acked: BTreeSet::new(),
            timestamps: BTreeMap::new(),
        };
        for delivery in &history.delivered {
            index.delivered.entry(delivery.id).or_default().push(delivery);
        }
        for deliveries in index.delivered.values_mut() {
            deliveries.sort_by_key(|delivery| (delivery.timestamp, delivery.receipt));
        }
        for settled in &history.settled {
            index.settled.entry(settled.receipt).or_default().push(settled);
            match (settled.settlement, settled.at) {
                (Settlement::Ack, Some(at)) => index.acked.entry(settled.id).or_default().push(at),
                (Settlement::Ack, None) => drop(index.maybe_acked.insert(settled.id)),
                (Settlement::Release { .. }, _) => {}
            }
        }
        for extended in &history.extended {
            index.extended.entry(extended.receipt).or_default().push(extended);
        }
        let mut timestamps = history.timestamps.clone();
        timestamps.sort_unstable();
        let mut latest = TimestampMs(0);
        for (log_index, timestamp) in timestamps {
            latest = latest.max(timestamp);
            index.timestamps.insert(log_index, latest);
        }
        index
    }

    /// A lower bound of the machine time of an entry.
    fn earliest_time_at(&self, log_index: u64) -> TimestampMs {
        self.timestamps
            .range(..=log_index)
            .next_back()
            .map_or(TimestampMs(0), |(_, timestamp)| *timestamp)
    }

    fn acked_at(&self, id: MessageId) -> Option<IndexRange> {
        self.acked.get(&id).and_then(|ranges| ranges.first().copied())
    }

    /// The deadline of a lease after all extensions before `later`. Returns `None` if an extension
    /// has an unknown outcome, or if its order relative to `later` is unknown.
    fn lease_deadline(&self, delivery: &DeliveryEvent, later: IndexRange) -> Option<TimestampMs> {
        let mut extensions: Vec<(IndexRange, TimestampMs)> = Vec::new();
        for extended in self.extended.get(&delivery.receipt).into_iter().flatten() {
            extensions.push(extended.outcome?);
        }
        if extensions.iter().any(|(at, _)| !at.is_before(later) && !later.is_before(*at)) {
            return None;
        }
        extensions.sort_unstable();
        let last = extensions.iter().rfind(|(at, _)| at.is_before(later));
        Some(last.map_or(delivery.deadline, |(_, deadline)| *deadline))
    }

    /// Whether the consumer may have ended the lease before `later` or in the same entry.
    fn may_be_settled(&self, delivery: &DeliveryEvent, later: IndexRange) -> bool {
        let settlements = self.settled.get(&delivery.receipt).into_iter().flatten();
        settlements
            .into_iter()
            .any(|settlement| settlement.at.is_none_or(|at| !later.is_before(at)))
    }
}

fn no_lost_messages(index: &HistoryIndex<'_>) -> Vec<String> {
    let is_lost = |sent: &&SendEvent| {
        !index.acked.contains_key(&sent.id) && !index.maybe_acked.contains(&sent.id)
    };
    let lost = index.history.sent.iter().filter(is_lost);
    lost.map(|sent| format!("lost: message {:x}, acknowledged at {}", sent.number, sent.at.to))
        .collect()
}

fn no_duplicates(index: &HistoryIndex<'_>) -> Vec<String> {
    let mut ids: BTreeMap<u64, BTreeSet<MessageId>> = BTreeMap::new();
    for sent in &index.history.sent {
        ids.entry(sent.number).or_default().insert(sent.id);
    }
    for delivery in &index.history.delivered {
        if let Some(number) = delivery.number {
            ids.entry(number).or_default().insert(delivery.id);
        }
    }
    let duplicates = ids.iter().filter(|(_, ids)| ids.len() > 1);
    let mut violations: Vec<String> = duplicates
        .map(|(number, ids)| format!("duplicated: {number:x} was stored as {ids:?}"))
        .collect();
    let acks = index.acked.iter().filter(|(_, at)| at.len() > 1);
    violations
        .extend(acks.map(|(id, at)| format!("duplicated: message {:x} was acked at {at:?}", id.0)));
    violations
}

fn no_delivery_after_ack(index: &HistoryIndex<'_>) -> Vec<String> {
    let is_after_ack = |delivery: &&DeliveryEvent| {
        index.acked_at(delivery.id).is_some_and(|acked| acked.is_before(delivery.at))
    };
    let deliveries = index.history.delivered.iter().filter(is_after_ack);
    deliveries
        .map(|delivery| {
            format!(
                "redelivered: message {:x} at {}, after its ack",
                delivery.id.0, delivery.at.from
            )
        })
        .collect()
}

fn no_overlapping_leases(index: &HistoryIndex<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    for pair in index.delivered.values().flat_map(|deliveries| deliveries.windows(2)) {
        let [first, second] = pair else { continue };
        let has_ended = index.may_be_settled(first, second.at)
            || index
                .lease_deadline(first, second.at)
                .is_none_or(|deadline| deadline <= second.timestamp);
        if !has_ended {
            let (receipt, deadline) = (first.receipt.0, first.deadline.0);
            violations.push(format!(
                "lease overlap: message {:x} was delivered at {} (time {}) with receipt {:x}, \
                 but lease {receipt:x} lasts until {deadline}",
                second.id.0, second.at.to, second.timestamp.0, second.receipt.0
            ));
        }
    }
    violations
}

fn receipts_increase(index: &HistoryIndex<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    for test_queue in TestQueue::ALL {
        let mut deliveries: Vec<_> = index
            .history
            .delivered
            .iter()
            .filter(|delivery| delivery.test_queue == test_queue)
            .collect();
        deliveries.retain(|delivery| delivery.at.is_exact());
        deliveries.sort_by_key(|delivery| (delivery.at, delivery.receipt));
        for pair in deliveries.windows(2) {
            if pair[0].receipt >= pair[1].receipt {
                let (at, receipt) = (pair[1].at.to, pair[1].receipt.0);
                violations.push(format!(
                    "receipt order: {receipt:x} at {at} is not above the previous receipt"
                ));
            }
        }
    }
    violations
}

fn no_early_delivery(index: &HistoryIndex<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    let mut check =
        |id: MessageId, log_index: u64, delay_ms: u64, next_delivery: Option<&&DeliveryEvent>| {
            let due = index.earliest_time_at(log_index).plus(delay_ms);
            if let Some(early) = next_delivery.filter(|delivery| delivery.timestamp < due) {
                violations.push(format!(
                    "delay: message {:x} was delivered at time {}, but is due at {}",
                    id.0, early.timestamp.0, due.0
                ));
            }
        };
    for sent in &index.history.sent {
        check(
            sent.id,
            sent.at.from,
            sent.delay_ms,
            index.delivered.get(&sent.id).and_then(|deliveries| deliveries.first()),
        );
    }
    for settled in &index.history.settled {
        if let (Settlement::Release { delay_ms }, Some(at)) = (settled.settlement, settled.at) {
            let deliveries = index.delivered.get(&settled.id).into_iter().flatten();
            // The delay of a release does not apply in the dead-letter queue.
            let mut later = deliveries.filter(|delivery| {
                delivery.receipt > settled.receipt && delivery.test_queue != TestQueue::DeadLetters
            });
            check(settled.id, at.from, delay_ms, later.next());
        }
    }
    violations
}

/// A message must not be delivered before the earlier messages of its message group are acked.
fn groups_keep_order(index: &HistoryIndex<'_>) -> Vec<String> {
    let mut groups: BTreeMap<u64, Vec<&SendEvent>> = BTreeMap::new();
    for sent in &index.history.sent {
        if let Some(group) = sent.group {
            groups.entry(group).or_default().push(sent);
        }
    }
    let mut violations = Vec::new();
    for sends in groups.values_mut() {
        sends.sort_by_key(|sent| sent.number);
        // The log position of the latest ack of an earlier message in this message group.
        let mut unblocked_at = IndexRange { from: 0, to: 0 };
        for sent in sends {
            let first = index.delivered.get(&sent.id).and_then(|deliveries| deliveries.first());
            if let Some(first) = first.filter(|first| first.at.is_before(unblocked_at)) {
                violations.push(format!(
                    "group order: {:x} was delivered at {}, before its predecessor's ack",
                    sent.number, first.at.to
                ));
            }
            if !index.maybe_acked.contains(&sent.id) {
                unblocked_at = unblocked_at.max(index.acked_at(sent.id).unwrap_or(unblocked_at));
            }
        }
    }
    violations
}

/// A message that was delivered from the dead-letter queue is never delivered from its source queue
/// again.
fn dead_letters_stay_dead(index: &HistoryIndex<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    for deliveries in index.delivered.values() {
        let dead_lettered_at = deliveries
            .iter()
            .find(|delivery| delivery.test_queue == TestQueue::DeadLetters)
            .map(|delivery| delivery.at);
        let is_in_source_queue = |delivery: &&&DeliveryEvent| {
            delivery.test_queue != TestQueue::DeadLetters
                && dead_lettered_at.is_some_and(|at| at.is_before(delivery.at))
        };
        if let Some(delivery) = deliveries.iter().find(is_in_source_queue) {
            violations.push(format!(
                "dead letter: {:x} was delivered from its source queue again at {}",
                delivery.id.0, delivery.at.to
            ));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exactly(log_index: u64) -> IndexRange {
        IndexRange { from: log_index, to: log_index }
    }

    fn delivered(
        test_queue: TestQueue,
        id: u64,
        receipt: u64,
        log_index: u64,
        leased_at_ms: u64,
        deadline_ms: u64,
    ) -> DeliveryEvent {
        let (timestamp, deadline) = (TimestampMs(leased_at_ms), TimestampMs(deadline_ms));
        let (id, receipt) = (MessageId(id), DeliveryNumber(receipt));
        DeliveryEvent {
            test_queue,
            id,
            number: Some(id.0),
            receipt,
            at: exactly(log_index),
            timestamp,
            deadline,
        }
    }

    fn acked(id: u64, receipt: u64, log_index: Option<u64>) -> SettleEvent {
        SettleEvent {
            id: MessageId(id),
            receipt: DeliveryNumber(receipt),
            settlement: Settlement::Ack,
            at: log_index.map(exactly),
        }
    }

    fn sent(id: u64, log_index: u64, group: Option<u64>) -> SendEvent {
        SendEvent { number: id, id: MessageId(id), at: exactly(log_index), delay_ms: 0, group }
    }

    fn check(name: &str, history: &History, expected: Option<&str>) {
        let result = check_invariants(history).err();
        let is_expected = match (&result, expected) {
            (None, None) => true,
            (Some(violations), Some(label)) => {
                violations.lines().all(|line| line.starts_with(label))
            }
            _ => false,
        };
        assert!(is_expected, "{name}: {result:?}");
    }

    #[test]
    fn each_invariant_reports_only_its_own_violation() {
        let standard = |receipt, log_index, leased_at_ms, deadline_ms| {
            delivered(TestQueue::Standard, 7, receipt, log_index, leased_at_ms, deadline_ms)
        };
        let base = History { sent: vec![sent(7, 1, None)], ..History::default() };
        let history_with = |delivered: Vec<DeliveryEvent>, settled: Vec<SettleEvent>| History {
            delivered,
            settled,
            ..base.clone()
        };
        check("lost", &base, Some("lost"));
        check(
            "consumed",
            &history_with(vec![standard(1, 2, 10, 20)], vec![acked(7, 1, Some(3))]),
            None,
        );
        check(
            "ack with an unknown outcome",
            &history_with(vec![standard(1, 2, 10, 20)], vec![acked(7, 1, None)]),
            None,
        );
        let twice = vec![standard(1, 2, 10, 20), standard(2, 4, 20, 30)];
        check("lease ran out", &history_with(twice.clone(), vec![acked(7, 2, Some(5))]), None);
        check(
            "delivered after its ack",
            &history_with(twice.clone(), vec![acked(7, 1, Some(3))]),
            Some("redelivered"),
        );
        check(
            "delivered after an unknown ack",
            &history_with(twice, vec![acked(7, 1, None)]),
            None,
        );
        let overlapping = vec![standard(1, 2, 10, 20), standard(2, 4, 19, 30)];
        check(
            "two leases",
            &history_with(overlapping, vec![acked(7, 2, Some(5))]),
            Some("lease overlap"),
        );
        let decreasing = vec![standard(2, 2, 10, 20), standard(1, 4, 20, 30)];
        check(
            "smaller receipt",
            &history_with(decreasing, vec![acked(7, 1, Some(5))]),
            Some("receipt order"),
        );
        let once = vec![standard(1, 2, 10, 20)];
        check(
            "consumed twice",
            &history_with(once, vec![acked(7, 1, Some(5)), acked(7, 1, Some(6))]),
            Some("duplicated"),
        );
        let revived =
            vec![delivered(TestQueue::DeadLetters, 7, 9, 2, 10, 20), standard(1, 4, 20, 30)];
        check(
            "back in the source queue",
            &history_with(revived, vec![acked(7, 1, Some(5))]),
            Some("dead letter"),
        );
    }

    #[test]
    fn group_order_and_delays_are_checked() {
        let settled = vec![acked(1, 1, Some(5)), acked(2, 2, Some(8))];
        let ordered = |second_delivery_index| {
            let first = delivered(TestQueue::Ordered, 1, 1, 3, 10, 20);
            vec![first, delivered(TestQueue::Ordered, 2, 2, second_delivery_index, 15, 25)]
        };
        let group = vec![sent(1, 1, Some(1)), sent(2, 2, Some(1))];
        let history = |second_delivery_index| History {
            sent: group.clone(),
            delivered: ordered(second_delivery_index),
            settled: settled.clone(),
            ..History::default()
        };
        check("in order", &history(6), None);
        check("too soon", &history(4), Some("group order"));
        let mut delayed = history(6);
        delayed.timestamps = vec![(1, TimestampMs(8))];
        delayed.sent[1].delay_ms = 7;
        check("waited", &delayed, None);
        delayed.sent[1].delay_ms = 8;
        check("early", &delayed, Some("delay"));
    }
}

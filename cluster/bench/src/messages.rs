//! Tracks every message of a run, to find messages that the queue loses or duplicates.
//!
//! The load generator numbers its messages. The queue *confirms* a send, and a consumer
//! *acknowledges* a delivery.
//!
//! ```text
//!  sent ──> confirmed ──> delivered (once or more) ──> acknowledged
//!     └──> no reply: the queue may hold the message, but not twice
//! ```

use std::time::{Duration, Instant};

use serde::Serialize;

/// The number of the first message.
const FIRST_NUMBER: u64 = 1;

#[derive(Clone, Copy, Debug, Default)]
struct MessageState {
    /// The id that the queue assigned to the message, or 0 if it is not known.
    id: u64,
    is_confirmed: bool,
    is_delivered: bool,
    is_acknowledged: bool,
    /// An acknowledgement was sent but got no reply, so the queue may have applied it.
    may_be_acknowledged: bool,
}

/// All messages of a run.
#[derive(Debug)]
pub struct MessageLog {
    messages: Vec<MessageState>,
    confirmed: u64,
    /// Confirmed messages that no consumer has acknowledged. An acknowledgement counts even if it
    /// got no reply.
    outstanding: u64,
    duplicates: u64,
    delivered_after_ack: u64,
    redelivered: u64,
    last_confirm: Instant,
    longest_gap: Duration,
}

/// What became of the messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MessageSummary {
    /// Messages sent.
    pub sent: u64,
    /// Sends that the queue confirmed.
    pub confirmed: u64,
    /// Sends without a reply.
    pub unknown: u64,
    /// Messages delivered and acknowledged by a consumer.
    pub consumed: u64,
    /// Repeated deliveries of messages that were not consumed yet.
    pub redelivered: u64,
    /// Confirmed messages that were never consumed.
    pub lost: u64,
    /// Messages that exist twice, or were consumed twice.
    pub duplicated: u64,
    /// Deliveries of messages that had been consumed.
    pub delivered_after_ack: u64,
    /// The longest time without a confirmed send. Units: milliseconds.
    pub longest_gap_ms: u64,
    /// Whether the queue was empty at the end.
    pub is_drained: bool,
}

impl MessageSummary {
    /// Whether no message was lost, duplicated or delivered after its acknowledgement, and the
    /// queue is empty.
    #[must_use]
    pub const fn is_correct(&self) -> bool {
        self.lost == 0 && self.duplicated == 0 && self.delivered_after_ack == 0 && self.is_drained
    }
}

impl Default for MessageLog {
    fn default() -> Self {
        Self {
            messages: Vec::new(),
            confirmed: 0,
            outstanding: 0,
            duplicates: 0,
            delivered_after_ack: 0,
            redelivered: 0,
            last_confirm: Instant::now(),
            longest_gap: Duration::ZERO,
        }
    }
}

impl MessageLog {
    /// Returns the number of the first of `count` messages that are about to be sent.
    pub(crate) fn start_send(&mut self, count: usize) -> u64 {
        let first = self.sent() + FIRST_NUMBER;
        self.messages.resize(self.messages.len() + count, MessageState::default());
        first
    }

    /// Records that the queue has confirmed these messages. `ids` are the ids that it assigned, in
    /// the same order. The slice is empty if the queue assigns no ids.
    pub(crate) fn confirm(&mut self, numbers: impl Iterator<Item = u64>, ids: &[u64]) {
        self.update_gap();
        self.last_confirm = Instant::now();
        for (index, number) in numbers.enumerate() {
            self.record_id(number, ids.get(index).copied().unwrap_or(0));
            let Some(message) = self.message_mut(number) else { continue };
            if !std::mem::replace(&mut message.is_confirmed, true) {
                let is_outstanding = !message.is_acknowledged && !message.may_be_acknowledged;
                self.confirmed += 1;
                self.outstanding += u64::from(is_outstanding);
            }
        }
    }

    /// Records a delivery. A message that was never sent counts as a duplicate.
    pub(crate) fn deliver(&mut self, number: u64, id: u64) {
        self.record_id(number, id);
        let Some(message) = self.message_mut(number) else {
            self.duplicates += 1;
            return;
        };
        let was_delivered = std::mem::replace(&mut message.is_delivered, true);
        if message.is_acknowledged {
            self.delivered_after_ack += 1;
        } else if was_delivered {
            self.redelivered += 1;
        }
    }

    /// Records an acknowledgement. `is_certain` is `false` if the consumer got no reply to it.
    pub(crate) fn acknowledge(&mut self, number: u64, is_certain: bool) {
        let Some(message) = self.message_mut(number) else { return };
        let was_outstanding =
            message.is_confirmed && !message.is_acknowledged && !message.may_be_acknowledged;
        let was_acknowledged = message.is_acknowledged;
        message.is_acknowledged |= is_certain;
        message.may_be_acknowledged |= !is_certain;
        self.duplicates += u64::from(is_certain && was_acknowledged);
        self.outstanding -= u64::from(was_outstanding);
    }

    fn message_mut(&mut self, number: u64) -> Option<&mut MessageState> {
        self.messages.get_mut(usize::try_from(number.checked_sub(FIRST_NUMBER)?).ok()?)
    }

    /// Stores the queue's id of a message. If the message already has a different id, the queue
    /// holds it twice, which counts as a duplicate.
    fn record_id(&mut self, number: u64, id: u64) {
        let Some(message) = self.message_mut(number) else { return };
        let is_second_id = id != 0 && message.id != 0 && message.id != id;
        message.id = if id == 0 { message.id } else { id };
        self.duplicates += u64::from(is_second_id);
    }

    fn update_gap(&mut self) {
        self.longest_gap = self.longest_gap.max(self.last_confirm.elapsed());
    }

    /// Measures the longest time without a confirmed send from `start` on.
    pub fn restart_gap(&mut self, start: Instant) {
        (self.longest_gap, self.last_confirm) = (Duration::ZERO, start);
    }

    /// The longest time without a confirmed send so far, including the current gap.
    pub fn longest_gap(&mut self) -> Duration {
        self.update_gap();
        self.longest_gap
    }

    fn sent(&self) -> u64 {
        count(self.messages.iter())
    }

    /// Messages that the queue has confirmed.
    #[must_use]
    pub const fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Confirmed messages that no consumer has acknowledged yet.
    #[must_use]
    pub const fn outstanding(&self) -> u64 {
        self.outstanding
    }

    /// Summarizes the run. `longest_gap` is the value that [`Self::longest_gap`] had when the last
    /// send ended.
    #[must_use]
    pub fn counts(&self, longest_gap: Duration, is_drained: bool) -> MessageSummary {
        let sent = self.sent();
        MessageSummary {
            sent,
            confirmed: self.confirmed,
            unknown: sent - self.confirmed,
            consumed: count(self.messages.iter().filter(|message| message.is_acknowledged)),
            redelivered: self.redelivered,
            lost: self.outstanding,
            duplicated: self.duplicates,
            delivered_after_ack: self.delivered_after_ack,
            longest_gap_ms: u64::try_from(longest_gap.as_millis()).unwrap_or(u64::MAX),
            is_drained,
        }
    }
}

fn count<T>(items: impl Iterator<Item = T>) -> u64 {
    u64::try_from(items.count()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Events = fn(&mut MessageLog);

    /// Message 1 is confirmed with id 10, message 2 is not.
    fn counts(events: Events) -> MessageSummary {
        let mut log = MessageLog::default();
        assert_eq!(log.start_send(2), 1);
        log.confirm(1..2, &[10]);
        events(&mut log);
        log.counts(Duration::ZERO, true)
    }

    #[test]
    fn losses_duplicates_and_deliveries_after_an_ack_are_counted() {
        // The expected numbers are `[lost, duplicated, delivered_after_ack]`.
        let table: [(&str, Events, [u64; 3]); 9] = [
            ("never delivered", |_| {}, [1, 0, 0]),
            ("delivered, never acknowledged", |log| log.deliver(1, 10), [1, 0, 0]),
            (
                "acknowledged",
                |log| {
                    log.deliver(1, 10);
                    log.acknowledge(1, true);
                },
                [0, 0, 0],
            ),
            ("acknowledgement without a reply", |log| log.acknowledge(1, false), [0, 0, 0]),
            (
                "an unconfirmed message is consumed too",
                |log| {
                    log.acknowledge(1, true);
                    log.acknowledge(2, true);
                },
                [0, 0, 0],
            ),
            (
                "two messages with one number",
                |log| {
                    log.deliver(1, 11);
                    log.acknowledge(1, true);
                },
                [0, 1, 0],
            ),
            (
                "acknowledged twice",
                |log| {
                    log.acknowledge(1, true);
                    log.acknowledge(1, true);
                },
                [0, 1, 0],
            ),
            (
                "delivered after the acknowledgement",
                |log| {
                    log.acknowledge(1, true);
                    log.deliver(1, 10);
                },
                [0, 0, 1],
            ),
            (
                "never sent",
                |log| {
                    log.acknowledge(1, true);
                    log.deliver(7, 70);
                },
                [0, 1, 0],
            ),
        ];
        for (name, events, expected) in table {
            let summary = counts(events);
            assert_eq!(
                [summary.lost, summary.duplicated, summary.delivered_after_ack],
                expected,
                "{name}: {summary:?}"
            );
            assert_eq!(summary.is_correct(), expected == [0, 0, 0], "{name}");
        }
    }

    #[test]
    fn message_that_is_acknowledged_before_its_send_is_confirmed_is_not_outstanding() {
        let mut log = MessageLog::default();
        log.start_send(1);
        log.deliver(1, 10);
        log.acknowledge(1, true);
        log.confirm(1..2, &[10]);
        assert_eq!((log.outstanding(), log.confirmed()), (0, 1));
    }
}

//! Tracks every message of a run, to find messages that the queue loses or duplicates.
//!
//! The load generator numbers its messages. The queue *confirms* a send, and a consumer
//! *acknowledges* a delivery.
//!
//! ```text
//!  sent ──> confirmed ──> delivered (once or more) ──> acknowledged
//!     ├──> no reply: the queue may hold the message, but not twice
//!     └──> refused: the queue must not hold the message
//! ```
//!
//! Memory depends on the messages that are under way, not on the length of the run.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// The number of the first message.
const FIRST_NUMBER: u64 = 1;
/// The states of this many consecutive messages are freed together.
const CHUNK_MESSAGES: usize = 1024;

#[derive(Clone, Copy, Debug, Default)]
struct MessageState {
    /// The id that the queue assigned to the message, or 0 if it is not known.
    id: u64,
    is_confirmed: bool,
    is_refused: bool,
    is_delivered: bool,
    is_acknowledged: bool,
    /// An acknowledgement was sent but got no reply, so the queue may have applied it.
    may_be_acknowledged: bool,
}

impl MessageState {
    /// The state of each message of a freed chunk. Any further delivery of it is an error.
    const FINISHED: Self = Self {
        id: 0,
        is_confirmed: true,
        is_refused: false,
        is_delivered: true,
        is_acknowledged: true,
        may_be_acknowledged: false,
    };

    const fn is_finished(self) -> bool {
        self.is_refused || self.is_confirmed && self.is_acknowledged
    }

    const fn is_outstanding(self) -> bool {
        self.is_confirmed && !self.is_acknowledged && !self.may_be_acknowledged
    }
}

/// Consecutive messages.
#[derive(Debug)]
struct MessageChunk {
    /// Empty when all messages are finished.
    states: Vec<MessageState>,
    finished: usize,
}

/// All messages of a run.
#[derive(Debug)]
pub struct MessageLog {
    chunks: Vec<MessageChunk>,
    sent: u64,
    confirmed: u64,
    refused: u64,
    consumed: u64,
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Messages that exist twice or although they were refused, or were consumed twice.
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
            chunks: Vec::new(),
            sent: 0,
            confirmed: 0,
            refused: 0,
            consumed: 0,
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
        let first = self.sent + FIRST_NUMBER;
        self.sent += count as u64;
        while ((self.chunks.len() * CHUNK_MESSAGES) as u64) < self.sent {
            let states = vec![MessageState::default(); CHUNK_MESSAGES];
            self.chunks.push(MessageChunk { states, finished: 0 });
        }
        first
    }

    /// Records that the queue has confirmed these messages. `ids` are the ids that it assigned, in
    /// the same order. The slice is empty if the queue assigns no ids.
    pub(crate) fn confirm(&mut self, numbers: impl Iterator<Item = u64>, ids: &[u64]) {
        self.update_gap();
        self.last_confirm = Instant::now();
        for (index, number) in numbers.enumerate() {
            self.record_id(number, ids.get(index).copied().unwrap_or(0));
            let before = self.update(number, |message| message.is_confirmed = true);
            self.confirmed += u64::from(before.is_some_and(|message| !message.is_confirmed));
        }
    }

    /// Records that the queue has certainly not stored a message.
    pub(crate) fn refuse(&mut self, number: u64) {
        let Some(before) = self.update(number, |message| message.is_refused = true) else { return };
        self.refused += 1;
        self.duplicates += u64::from(before.is_delivered);
    }

    /// Records a delivery. A message that was never sent, or was refused, counts as a duplicate.
    pub(crate) fn deliver(&mut self, number: u64, id: u64) {
        self.record_id(number, id);
        match self.update(number, |message| message.is_delivered = true) {
            None | Some(MessageState { is_refused: true, .. }) => self.duplicates += 1,
            Some(MessageState { is_acknowledged: true, .. }) => self.delivered_after_ack += 1,
            Some(before) => self.redelivered += u64::from(before.is_delivered),
        }
    }

    /// Records an acknowledgement. `is_certain` is `false` if the consumer got no reply to it.
    pub(crate) fn acknowledge(&mut self, number: u64, is_certain: bool) {
        let before = self.update(number, |message| {
            message.is_acknowledged |= is_certain;
            message.may_be_acknowledged |= !is_certain;
        });
        match before {
            Some(before) if is_certain && before.is_acknowledged => self.duplicates += 1,
            Some(_) if is_certain => self.consumed += 1,
            _ => {}
        }
    }

    /// Whether the queue has confirmed an acknowledgement of the message.
    pub(crate) fn is_acknowledged(&mut self, number: u64) -> bool {
        self.update(number, |_| {}).is_some_and(|message| message.is_acknowledged)
    }

    /// Changes the state of a message. Returns its previous state, or `None` if it was never sent.
    fn update(
        &mut self,
        number: u64,
        change: impl FnOnce(&mut MessageState),
    ) -> Option<MessageState> {
        let index = number.checked_sub(FIRST_NUMBER).filter(|index| *index < self.sent)?;
        let index = usize::try_from(index).ok()?;
        let chunk = &mut self.chunks[index / CHUNK_MESSAGES];
        let Some(message) = chunk.states.get_mut(index % CHUNK_MESSAGES) else {
            return Some(MessageState::FINISHED);
        };
        let before = *message;
        change(message);
        self.outstanding += u64::from(message.is_outstanding());
        self.outstanding -= u64::from(before.is_outstanding());
        chunk.finished += usize::from(message.is_finished() && !before.is_finished());
        if chunk.finished == CHUNK_MESSAGES {
            chunk.states = Vec::new();
        }
        Some(before)
    }

    /// Stores the queue's id of a message. If the message already has a different id, the queue
    /// holds it twice, which counts as a duplicate.
    fn record_id(&mut self, number: u64, id: u64) {
        if id != 0 {
            let before = self.update(number, |message| message.id = id);
            self.duplicates += u64::from(before.is_some_and(|old| old.id != 0 && old.id != id));
        }
    }

    fn update_gap(&mut self) {
        self.longest_gap = self.longest_gap.max(self.last_confirm.elapsed());
    }

    /// Measures the longest time without a confirmed send from `start` on.
    pub fn restart_gap(&mut self, start: Instant) {
        (self.longest_gap, self.last_confirm) = (Duration::ZERO, start);
    }

    /// Leaves the time since the last confirmed send out of the longest gap, because nothing was
    /// sent meanwhile.
    pub fn skip_gap(&mut self) {
        self.last_confirm = Instant::now();
    }

    /// The longest time without a confirmed send so far, including the current gap.
    pub fn longest_gap(&mut self) -> Duration {
        self.update_gap();
        self.longest_gap
    }

    /// The longest time between two confirmed sends.
    #[must_use]
    pub const fn longest_closed_gap(&self) -> Duration {
        self.longest_gap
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
        MessageSummary {
            sent: self.sent,
            confirmed: self.confirmed,
            unknown: self.sent - self.confirmed - self.refused,
            consumed: self.consumed,
            redelivered: self.redelivered,
            lost: self.outstanding,
            duplicated: self.duplicates,
            delivered_after_ack: self.delivered_after_ack,
            longest_gap_ms: u64::try_from(longest_gap.as_millis()).unwrap_or(u64::MAX),
            is_drained,
        }
    }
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
    fn finished_messages_take_no_memory_and_are_still_checked() {
        let (mut log, lost) = (MessageLog::default(), 5_000);
        for _ in 0..100 * CHUNK_MESSAGES {
            let number = log.start_send(1);
            if number.is_multiple_of(7) {
                log.refuse(number);
                continue;
            }
            log.confirm(number..number + 1, &[number]);
            if number != lost {
                log.deliver(number, number);
                log.acknowledge(number, true);
            }
        }
        let states: usize = log.chunks.iter().map(|chunk| chunk.states.capacity()).sum();
        assert_eq!(states, CHUNK_MESSAGES);
        log.deliver(1, 1);
        let counts = log.counts(Duration::ZERO, true);
        assert_eq!((counts.lost, counts.delivered_after_ack, counts.unknown), (1, 1, 0));
        assert_eq!(counts.consumed, counts.confirmed - 1);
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

//! Where a delayed message is stored, and how its delay is corrected when the time is set back.

use tercet_machine::{Tagged, TimestampMs};

use crate::limits::{MAX_CORRECTED_GROUP_DELAY_MS, MAX_SHARD_TIME_DIFFERENCE_MS};
use crate::model::ids::MessageId;
use crate::model::message::MessageRow;

/// The key of a delayed message within its queue. The rows are sorted by it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, bilrost::Message)]
pub struct DelayKey {
    /// The queue's delay generation when the message was sent. A purge starts a new generation, so
    /// a message of an older one was purged.
    #[bilrost(1)]
    pub generation: u32,
    /// The lane to which the message will be appended.
    #[bilrost(2)]
    pub lane: u32,
    /// When the delay ends.
    #[bilrost(3)]
    pub due: TimestampMs,
    /// The message.
    #[bilrost(4)]
    pub id: MessageId,
}

impl Tagged for DelayKey {}

impl DelayKey {
    /// A key below those of all messages of a generation.
    pub(crate) fn first_of(generation: u32) -> Self {
        Self { generation, ..Self::default() }
    }
}

/// A step by which the time of a shard was set back, because it had been ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct SetBack {
    /// The wrong time.
    #[bilrost(1)]
    from: TimestampMs,
    #[bilrost(2)]
    by_ms: u64,
}

impl SetBack {
    /// A set-back that has ended at `now`.
    pub(crate) const fn new(now: TimestampMs, by_ms: u64) -> Self {
        Self { from: now.plus(by_ms), by_ms }
    }

    /// The set-back that another shard had not made when it sent a record, if there is one.
    pub(crate) fn missed_at(sent_at: TimestampMs, now: TimestampMs) -> Option<Self> {
        let ahead_ms = sent_at.since(now);
        if ahead_ms <= MAX_SHARD_TIME_DIFFERENCE_MS {
            return None;
        }
        Some(Self::new(now, ahead_ms))
    }

    /// Whether a delay began at the wrong time. A date that the sender has chosen stays.
    pub(crate) fn is_misdated(self, row: &MessageRow, now: TimestampMs) -> bool {
        let was_sent_at_wrong_time = now < row.sent && row.sent <= self.from.min(row.enqueued);
        let has_chosen_date = row.deliver_at == row.enqueued;
        let is_long_group_delay =
            !row.group.is_empty() && row.enqueued.since(row.sent) > MAX_CORRECTED_GROUP_DELAY_MS;

        was_sent_at_wrong_time && !has_chosen_date && !is_long_group_delay
    }

    /// Whether this due time of a message group is probably a wrong one.
    pub(crate) fn is_near(self, due: TimestampMs) -> bool {
        due >= self.correct(self.from)
            && due.0.abs_diff(self.from.0) <= MAX_CORRECTED_GROUP_DELAY_MS
    }

    pub(crate) const fn correct(self, time: TimestampMs) -> TimestampMs {
        TimestampMs(time.0.saturating_sub(self.by_ms))
    }
}

//! The ages of messages: when they expire, become dead letters, or can no longer be rewound to.

use tercet_machine::TimestampMs;

use crate::model::message::MessageRow;
use crate::model::queue_kind::QueueKind;
use crate::queue::state::Queue;

/// Far later than any real time, and far from an overflow.
const NEVER: TimestampMs = TimestampMs(u64::MAX / 4);

impl Queue {
    /// When a message that is there since `since` reaches an age. While its expiry is suspended, it
    /// never does.
    ///
    /// In a subscription that was paused, or a queue whose paused policy was removed, the age
    /// counts from then.
    ///
    /// Invariant: an older message never reaches an age later than a newer one.
    pub(crate) fn time_of_age(&self, since: TimestampMs, age_ms: u64) -> TimestampMs {
        if since < self.counters.suspended_before || self.is_paused_subscription() {
            return NEVER;
        }
        since.max(self.counters.resumed_at).plus(age_ms)
    }

    /// Whether this is the queue of a subscription that keeps all its messages until it is resumed.
    pub(crate) fn is_paused_subscription(&self) -> bool {
        self.definition.attributes.is_flow_paused && self.kind != QueueKind::Named
    }

    /// When the retention of a message ends. A paused policy drops nothing, because its dead
    /// letters wait here.
    pub(crate) fn expiry(&self, enqueued: TimestampMs) -> TimestampMs {
        if self.definition.attributes.is_flow_paused && self.definition.attributes.drop_expired {
            return NEVER;
        }
        self.time_of_age(enqueued, self.definition.attributes.retention_ms())
    }

    /// Whether messages become dead letters at the end of the retention. Those of a subscription
    /// that was removed do not wait for ever for its dead-letter queue.
    pub(crate) const fn expires_to_dead_letters(&self) -> bool {
        self.definition.attributes.expires_to_dead_letters() && self.end.is_none()
    }

    /// When a message is deleted because of its age.
    fn deletion_time(&self, row: &MessageRow) -> TimestampMs {
        if self.expires_to_dead_letters() && !row.has_expired_before() {
            return NEVER;
        }
        self.expiry(row.enqueued)
    }

    /// When a message in transit no longer waits for the answer of the other shard.
    pub(super) fn transit_deadline(&self, enqueued: TimestampMs) -> TimestampMs {
        if self.expires_to_dead_letters() { NEVER } else { self.expiry(enqueued) }
    }

    /// Whether the end of the retention could delete a message although the queue has a dead-letter
    /// policy for it: one that has already expired in another queue does not become a dead letter
    /// again.
    pub(crate) const fn has_expired_arrivals(&self) -> bool {
        self.counters.has_expired_arrivals
    }

    /// When the next visible messages are deleted together because of their age.
    pub(super) fn next_expiry(&self) -> Option<TimestampMs> {
        if self.expires_to_dead_letters() {
            return None;
        }
        Some(self.expiry(self.lanes.oldest()?))
    }

    /// Whether the message at `seq` was dropped, or has to be deleted at `now` because of its age.
    pub(crate) fn has_expired(&self, seq: u64, row: &MessageRow, now: TimestampMs) -> bool {
        self.is_dropped(seq) || self.deletion_time(row) <= now
    }

    /// When an acked message can no longer be rewound to.
    pub(crate) fn rewind_end(&self, enqueued: TimestampMs) -> TimestampMs {
        self.time_of_age(enqueued, self.definition.attributes.rewind_ms())
    }

    /// Whether a message is a dead letter at `now` because of its age.
    pub(crate) fn is_too_old(&self, enqueued: TimestampMs, now: TimestampMs) -> bool {
        let age_ms = self.dead_letter_age_ms();
        age_ms.is_some_and(|age_ms| self.time_of_age(enqueued, age_ms) <= now)
    }

    /// Whether a message or a schedule waits until an operator accepts the time.
    pub(crate) fn has_suspended_work(&self) -> bool {
        let oldest = [self.lanes.oldest(), self.retained.oldest()];
        !self.definition.is_deleted
            && (oldest.into_iter().flatten().any(|time| time < self.counters.suspended_before)
                || self.schedules.iter().any(|schedule| schedule.is_suspended))
    }
}

//! Which messages of a queue are dead letters, and when they are tried. `transfer::dead_letter`
//! moves them.

use tercet_machine::{Rows, TimestampMs};

use crate::limits::{DEAD_LETTER_RETRY_MS, MIN_DEAD_LETTER_RETRY_MS};
use crate::model::address::BlockedReason;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::MessageId;
use crate::model::message::MessageRow;
use crate::model::position::lane_of;
use crate::queue::state::Queue;

/// What has to happen to a message that a tick has listed as a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeadLetterFate {
    /// It is no dead letter now.
    NotDue,
    /// It moves to the dead-letter queue.
    Moves,
    /// It has nowhere to go, see [`super::transfers::Transit::end_dead_letter`].
    Ends,
}

impl Queue {
    /// Why the dead-letter queue refused the last attempt, if it did.
    pub(crate) const fn dead_letter_blocked(&self) -> Option<BlockedReason> {
        self.counters.dead_letter_blocked
    }

    /// No dead letter is tried before this time.
    pub(crate) const fn dead_letter_retry_at(&self) -> TimestampMs {
        self.counters.dead_letter_retry_at
    }

    pub(crate) fn is_parked_dead_letter(&self, seq: u64) -> bool {
        self.waiting.parked.get(seq).is_some_and(|parking| parking.is_dead_letter)
    }

    /// Checks again a parked dead letter, or a visible message that was too old.
    pub(crate) fn dead_letter_fate(
        &self,
        seq: u64,
        row: &MessageRow,
        now: TimestampMs,
    ) -> DeadLetterFate {
        let attributes = &self.definition.attributes;
        if attributes.is_flow_paused {
            return DeadLetterFate::NotDue;
        }

        let moves = if self.is_parked_dead_letter(seq) {
            self.still_moves(seq, row, now)
        } else if self.is_visible(seq)
            && self.is_too_old(row.enqueued, now)
            && !self.would_overtake(seq)
        {
            // After an outage a message may be past both the age of its policy and the retention.
            attributes.dead_letter_age_ms().is_some() || !row.has_expired_before()
        } else {
            return DeadLetterFate::NotDue;
        };
        if moves { DeadLetterFate::Moves } else { DeadLetterFate::Ends }
    }

    /// Whether a parked dead letter still has to move to a dead-letter queue.
    pub(crate) fn still_moves(&self, seq: u64, row: &MessageRow, now: TimestampMs) -> bool {
        self.definition.attributes.dead_letter.is_some()
            && !self.has_expired(seq, row, now)
            && (self.has_exhausted_attempts(&self.attempts.get(seq))
                || self.is_too_old(row.enqueued, now))
    }

    /// Sets when dead letters are tried again. The delay grows with the time for which they have
    /// been blocked. A dead-letter queue that is being consumed accepts a message now and then,
    /// which starts that time again.
    pub(crate) fn postpone_dead_letters(&mut self, now: TimestampMs) {
        let counters = &mut self.counters;
        // All messages that were in transit at the first rejection come back, too. They cause one
        // retry.
        if counters.dead_letter_retry_at > now {
            return;
        }

        let blocked_ms = match counters.dead_letter_blocked {
            Some(_) => now.since(counters.dead_letter_blocked_since),
            None => 0,
        };
        counters.dead_letter_retry_at =
            now.plus(blocked_ms.clamp(MIN_DEAD_LETTER_RETRY_MS, DEAD_LETTER_RETRY_MS));
    }

    /// Stores why no dead letter can move, and since when.
    pub(super) fn block_dead_letters(&mut self, reason: BlockedReason, now: TimestampMs) {
        if self.counters.dead_letter_blocked.replace(reason).is_none() {
            self.counters.dead_letter_blocked_since = now;
        }
        self.postpone_dead_letters(now);
    }

    /// As [`Self::block_dead_letters`], after the dead letter `id` was rejected.
    pub(crate) fn record_dead_letter_blocked(
        &mut self,
        id: MessageId,
        reason: BlockedReason,
        now: TimestampMs,
        rows: &mut Rows,
    ) {
        self.block_dead_letters(reason, now);
        let retry_at = self.counters.dead_letter_retry_at;
        self.record_event(NewEvent::new(now, id, EventKind::DeadLetterBlocked, retry_at.0), rows);
    }

    /// Whether the flow is not paused, and the limits on messages in transit allow another dead
    /// letter.
    pub(crate) fn can_send_dead_letter(&self) -> bool {
        !self.definition.attributes.is_flow_paused
            && self.has_transit_capacity(self.counters.dead_letter_blocked.is_some())
    }

    /// When a parked dead letter is tried next.
    pub(super) fn next_parked_dead_letter(&self) -> Option<TimestampMs> {
        if self.waiting.parked.dead_letters() == 0 || !self.can_send_dead_letter() {
            return None;
        }
        Some(self.counters.dead_letter_retry_at)
    }

    /// The lanes whose visible messages may become dead letters by age, the oldest first. A message
    /// group waits for its message in flight, so that it arrives in order, unless the wait could
    /// let it expire.
    pub(crate) fn lanes_for_dead_letters(
        &self,
    ) -> Box<dyn Iterator<Item = (TimestampMs, u32)> + '_> {
        if self.expires_to_dead_letters() {
            Box::new(self.lanes.ready_by_age())
        } else {
            Box::new(self.lanes.by_age())
        }
    }

    /// Whether a consumer has taken an earlier message of its group since the tick was prepared.
    fn would_overtake(&self, seq: u64) -> bool {
        let lane = lane_of(seq);
        self.expires_to_dead_letters()
            && self.lanes.get(lane).is_some_and(|state| {
                state.ready(false) == 0 && state.leased > self.leases.in_transit_from(lane)
            })
    }

    /// When the next visible message is tried as a dead letter because of its age.
    pub(super) fn next_dead_letter_by_age(&self) -> Option<TimestampMs> {
        let age_ms = self.dead_letter_age_ms()?;
        if !self.can_send_dead_letter() {
            return None;
        }

        let (oldest, _) = self.lanes_for_dead_letters().next()?;
        Some(self.time_of_age(oldest, age_ms).max(self.counters.dead_letter_retry_at))
    }
}

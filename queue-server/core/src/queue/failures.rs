//! Failed deliveries from the queue of a subscription, and when they are retried.

use tercet_machine::TimestampMs;

use crate::limits::{
    MAX_FORWARD_RETRY_MS, MAX_MISSING_ENDPOINT_ATTEMPTS, MAX_QUOTA_RETRY_MS,
    REMOVED_SUBSCRIPTION_FAILURE_MS,
};
use crate::model::address::BlockedReason;
use crate::model::attempts::DeliveryAttempts;
use crate::model::attributes::DeadLetterCount;
use crate::model::message::MessageRow;
use crate::model::position::lane_of;
use crate::model::queue_kind::QueueKind;
use crate::model::subscription::{DeliveryFailure, SubscriptionEnd};
use crate::queue::state::Queue;

impl Queue {
    /// For the queue of a subscription: its failed deliveries since the last successful one.
    pub(crate) const fn delivery_failure(&self) -> Option<DeliveryFailure> {
        self.counters.failing
    }

    /// Lets a subscription deliver again at once, without waiting for its next retry.
    pub(crate) const fn forget_delivery_failure(&mut self) {
        self.counters.failing = None;
    }

    /// When the next message can be forwarded. After a failure, this is the time of the retry.
    /// Otherwise it is the enqueue time of the oldest message, which is in the past: forwarding is
    /// due at once.
    pub(super) fn next_forward(&self) -> Option<TimestampMs> {
        if self.is_paused_subscription() {
            return None;
        }

        let failure = self.counters.failing;
        let can_forward =
            self.kind == QueueKind::Forwarded && self.has_transit_capacity(failure.is_some());
        if !can_forward || !self.lanes.has_ready() {
            return None;
        }

        let oldest = self.lanes.oldest()?;
        match (failure, self.counters.set_back_to) {
            (Some(failure), _) => Some(failure.retry),
            (None, Some(set_back_to)) => Some(oldest.min(set_back_to)),
            (None, None) => Some(oldest),
        }
    }

    /// Whether a message with these attempts cannot be delivered any more.
    pub(crate) fn has_exhausted_attempts(&self, attempts: &DeliveryAttempts) -> bool {
        match self.kind {
            _ if attempts.is_rejected => true,
            QueueKind::Named => self.definition.attributes.has_exhausted_attempts(attempts),
            QueueKind::Pushed { max_attempts } => attempts.failed >= max_attempts,
            QueueKind::Forwarded | QueueKind::Topic => false,
        }
    }

    /// Whether a message with these attempts moves when its lease ends. If receives are counted, a
    /// lease is followed by a receive that passes the message over, as at AWS. A queue with a
    /// backoff does not wait for that.
    pub(super) fn moves_after_lease(&self, attempts: &DeliveryAttempts) -> bool {
        let attributes = &self.definition.attributes;
        self.has_exhausted_attempts(attempts)
            && (!attributes.counts_receives() || attributes.backoff_in_effect().min_ms > 0)
    }

    /// Whether this is the queue of a subscription whose endpoint queue stays missing.
    fn has_lost_its_endpoint(&self) -> bool {
        self.counters.failing.is_some_and(|failure| {
            failure.blocked == Some(BlockedReason::QueueMissing)
                && failure.times >= MAX_MISSING_ENDPOINT_ATTEMPTS
        })
    }

    /// The age at which a message becomes a dead letter, if there is one. Units: milliseconds.
    pub(crate) fn dead_letter_age_ms(&self) -> Option<u64> {
        let attributes = &self.definition.attributes;
        match attributes.dead_letter_age_ms() {
            Some(_) if self.has_lost_its_endpoint() => Some(0),
            None if self.expires_to_dead_letters() => Some(attributes.retention_ms()),
            age_ms => age_ms,
        }
    }

    /// Whether any message may be waiting for the dead-letter queue, or will be by the next
    /// attempt.
    pub(super) fn may_have_dead_letters(&self) -> bool {
        let counts_age = self.definition.attributes.dead_letter_age_ms().is_some();
        self.waiting.parked.dead_letters() > 0
            || self.leases.in_transit() > 0
            || (counts_age && self.lanes.visible() > 0)
            || self
                .lanes
                .oldest()
                .is_some_and(|it| self.is_too_old(it, self.counters.dead_letter_retry_at))
    }

    /// Lets the next tick try the dead letters, for example because they have another queue now.
    pub(crate) const fn unblock_dead_letters(&mut self) {
        self.counters.dead_letter_blocked = None;
        self.counters.dead_letter_retry_at = TimestampMs(0);
    }

    /// When the subscription of this queue is deleted.
    pub(crate) fn subscription_end(&self) -> Option<TimestampMs> {
        if self.is_paused_subscription() && self.count() > 0 {
            return None;
        }

        match self.end? {
            SubscriptionEnd::At(time) => Some(time),
            SubscriptionEnd::WhenDrained if self.count() == 0 => Some(TimestampMs(0)),
            // Its failed messages become dead letters. The retention ends those that cannot.
            SubscriptionEnd::WhenDrained if self.definition.attributes.dead_letter.is_some() => {
                None
            }
            SubscriptionEnd::WhenDrained => {
                Some(self.counters.failing?.since.plus(REMOVED_SUBSCRIPTION_FAILURE_MS))
            }
        }
    }

    /// Why a message with these attempts is a dead letter. Normally this is `count`, the criterion
    /// of the dead-letter policy. A message that a subscription gives up is `Failed`, even if the
    /// policy counts something else.
    pub(crate) fn dead_letter_reason(
        &self,
        attempts: &DeliveryAttempts,
        count: DeadLetterCount,
    ) -> DeadLetterCount {
        let is_given_up = self.has_exhausted_attempts(attempts) || self.has_lost_its_endpoint();
        if is_given_up && self.kind != QueueKind::Named {
            DeadLetterCount::Failed
        } else if is_given_up || count == DeadLetterCount::Age {
            count
        } else {
            DeadLetterCount::Expired
        }
    }

    /// Records that a subscription could not deliver a message.
    fn record_failure(
        &mut self,
        now: TimestampMs,
        blocked: Option<BlockedReason>,
        retry: TimestampMs,
    ) {
        let previous = self.counters.failing;
        let since = previous.map_or(now, |failure| failure.since);
        let times = previous.map_or(0, |failure| failure.times).saturating_add(1);
        self.counters.failing = Some(DeliveryFailure { since, times, retry, blocked });
    }

    /// Records a failed push. Does nothing unless the queue belongs to a push subscription.
    pub(super) fn record_push_failure(&mut self, now: TimestampMs) {
        if matches!(self.kind, QueueKind::Pushed { .. }) {
            self.record_failure(now, None, now);
        }
    }

    /// Whether the message at `seq` may be forwarded to the endpoint queue at `now`.
    pub(crate) fn can_forward(&self, seq: u64, row: &MessageRow, now: TimestampMs) -> bool {
        self.next_forward().is_some_and(|due| due <= now)
            && self.is_visible(seq)
            && !self.has_expired(seq, row, now)
    }

    /// Whether no earlier message of the same message group is still in this queue.
    pub(crate) fn leads_its_group(&self, seq: u64) -> bool {
        let lane = lane_of(seq);
        self.lanes.get(lane).is_none_or(|state| {
            !state.name.has_group()
                || (state.leased == 0 && self.first_visible(lane, 0) == Some(seq))
        })
    }

    /// Records that the endpoint did not accept a message, and doubles the time until the next
    /// attempt.
    pub(crate) fn record_forward_failure(&mut self, now: TimestampMs, blocked: BlockedReason) {
        let earlier_failures = self.counters.failing.map_or(0, |failure| failure.times);
        let max_ms = if blocked == BlockedReason::OverQuota {
            MAX_QUOTA_RETRY_MS
        } else {
            MAX_FORWARD_RETRY_MS
        };

        let wait_ms = 1_000_u64.saturating_mul(2_u64.saturating_pow(earlier_failures)).min(max_ms);
        self.record_failure(now, Some(blocked), now.plus(wait_ms));
    }
}

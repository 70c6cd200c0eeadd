//! The kinds of work that ticks do for a queue, and when each is due.

use std::collections::BTreeSet;

use tercet_machine::TimestampMs;

use crate::limits::{
    MAX_TICK_ERASES, MAX_TICK_EVENT_ERASES, MAX_TICK_LANE_STEPS, MAX_TICK_MIGRATIONS,
    MAX_TICK_REDRIVES,
};
use crate::model::ids::QueueId;
use crate::parts::waiting::Waiting;
use crate::queue::state::Queue;

/// The time of work that is due at once.
const AT_ONCE: TimestampMs = TimestampMs(0);

/// A kind of work. Those of one queue share its part of a tick, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WorkKind {
    Migration,
    Redrive,
    EndOverrides,
    RateSlots,
    ResumeLanes,
    CorrectDelays,
    EndSubscription,
    DedupPacks,
    Erase,
    Events,
    Leases,
    Wake,
    Delays,
    ParkedDeadLetters,
    DeadLettersByAge,
    Expire,
    ExpireRetained,
    Forwards,
    StaleDelays,
}

impl WorkKind {
    /// How many queues may do such work in one tick. There is a limit if one item is a large step.
    pub(super) const fn max_queues_per_tick(self) -> usize {
        match self {
            Self::Migration => MAX_TICK_MIGRATIONS,
            Self::Redrive => MAX_TICK_REDRIVES,
            Self::EndOverrides | Self::RateSlots | Self::ResumeLanes => MAX_TICK_LANE_STEPS,
            Self::CorrectDelays => 1,
            Self::Erase => MAX_TICK_ERASES,
            Self::Events => MAX_TICK_EVENT_ERASES,
            _ => usize::MAX,
        }
    }
}

impl Queue {
    /// Each kind of work that is pending, with its due time. Redrives and migrations belong to the
    /// shard, and are not listed.
    pub(super) fn due_times(&self) -> impl Iterator<Item = (WorkKind, TimestampMs)> {
        let Waiting { delays, parked } = &self.waiting;
        let is_deleted = self.definition.is_deleted;
        let has_stale = self.lanes.first_stale().is_some() || self.retained.stale() > 0;
        let has_remains = is_deleted && (self.leases.len() > 0 || self.throttle.windows() > 0);
        let pack_end = self.dedup.next_pack_end().map(|end| if is_deleted { AT_ONCE } else { end });
        let of_any_queue = [
            (WorkKind::DedupPacks, pack_end.filter(|_| is_deleted || !self.is_cut_over)),
            (WorkKind::Erase, (has_stale || has_remains).then_some(AT_ONCE)),
            (WorkKind::Events, self.events.next_due()),
            (WorkKind::StaleDelays, (delays.stale() > 0).then_some(AT_ONCE)),
        ];
        let of_live_queue = [
            (WorkKind::EndOverrides, self.definition.attributes.next_override_end()),
            (WorkKind::RateSlots, self.throttle.next_due()),
            (WorkKind::ResumeLanes, self.lanes.has_lanes_to_resume().then_some(AT_ONCE)),
            (WorkKind::CorrectDelays, delays.correction().map(|_| AT_ONCE)),
            (WorkKind::EndSubscription, self.subscription_end()),
            (WorkKind::Leases, self.leases.first_deadline()),
            (WorkKind::Wake, parked.next_due()),
            // A message must not overtake one whose due time is still wrong.
            (WorkKind::Delays, delays.next_due().filter(|_| delays.correction().is_none())),
            (WorkKind::ParkedDeadLetters, self.next_parked_dead_letter()),
            (WorkKind::DeadLettersByAge, self.next_dead_letter_by_age()),
            (WorkKind::Expire, self.next_expiry()),
            (
                WorkKind::ExpireRetained,
                self.retained.oldest().map(|oldest| self.rewind_end(oldest)),
            ),
            (WorkKind::Forwards, self.next_forward()),
        ];
        let is_live = !is_deleted && !self.is_cut_over;
        let all =
            of_any_queue.into_iter().chain(of_live_queue.into_iter().filter(move |_| is_live));
        all.filter_map(|(kind, due)| Some((kind, due?)))
    }

    /// When its next work is due, except for the endless retries of blocked dead letters.
    pub(crate) fn next_progress(&self) -> Option<TimestampMs> {
        let counters = &self.counters;
        let retry = counters.dead_letter_blocked.map(|_| counters.dead_letter_retry_at);
        let is_retry = |(kind, due): &(WorkKind, TimestampMs)| {
            matches!(kind, WorkKind::ParkedDeadLetters | WorkKind::DeadLettersByAge)
                && Some(*due) == retry
        };
        self.due_times().filter(|work| !is_retry(work)).map(|(_, due)| due).min()
    }

    /// Updates the entry of this queue in [`crate::QueueMachine::due_queues`].
    pub(crate) fn update_due_index(&mut self, due_queues: &mut BTreeSet<(TimestampMs, QueueId)>) {
        let due = self.due_times().map(|(_, due)| due).min();
        if due != self.indexed_due {
            self.indexed_due.map(|previous| due_queues.remove(&(previous, self.id)));
            due_queues.extend(due.map(|due| (due, self.id)));
            self.indexed_due = due;
        }
    }

    /// The time up to which packs of deduplication ids are deleted at `now`.
    pub(super) const fn dedup_expiry_time(&self, now: TimestampMs) -> TimestampMs {
        if self.definition.is_deleted { TimestampMs(u64::MAX) } else { now }
    }
}

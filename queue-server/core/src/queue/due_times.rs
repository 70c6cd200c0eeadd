//! The kinds of work that ticks do for a queue, and when each is due.

use std::collections::BTreeSet;

use tercet_machine::TimestampMs;

use crate::model::ids::QueueId;
use crate::model::schedule::Schedule;
use crate::parts::waiting::Waiting;
use crate::queue::state::Queue;

/// Queues by when a tick has to visit them, so that idle ones cost no time.
pub(crate) type DueIndex = BTreeSet<(TimestampMs, QueueId)>;

/// The time of work that is due at once.
const AT_ONCE: TimestampMs = TimestampMs(0);

/// A kind of work. Those of one queue share its part of a tick, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WorkKind {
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

impl Queue {
    /// Each kind of work that is pending, with its due time. Redrives and migrations have their
    /// own state, and are not listed.
    pub(crate) fn due_times(&self) -> impl Iterator<Item = (WorkKind, TimestampMs)> {
        let Waiting { delays, parked } = &self.waiting;
        let has_stale = self.lanes.first_stale().is_some() || self.retained.stale() > 0;
        let has_remains =
            self.definition.is_deleted && (self.leases.len() > 0 || self.throttle.windows() > 0);
        let of_any_queue = [
            (WorkKind::DedupPacks, self.next_dedup_pack_end()),
            (WorkKind::Erase, at_once_if(has_stale || has_remains)),
            (WorkKind::Events, self.events.next_due()),
            (WorkKind::StaleDelays, at_once_if(delays.stale() > 0)),
        ];

        // A message must not overtake one whose due time is still wrong.
        let is_correcting = delays.correction().is_some();
        let next_delay = if is_correcting { None } else { delays.next_due() };
        let of_live_queue = [
            (WorkKind::EndOverrides, self.definition.attributes.next_override_end()),
            (WorkKind::RateSlots, self.throttle.next_due()),
            (WorkKind::ResumeLanes, at_once_if(self.lanes.has_lanes_to_resume())),
            (WorkKind::CorrectDelays, at_once_if(is_correcting)),
            (WorkKind::EndSubscription, self.subscription_end()),
            (WorkKind::Leases, self.leases.first_deadline()),
            (WorkKind::Wake, parked.next_due()),
            (WorkKind::Delays, next_delay),
            (WorkKind::ParkedDeadLetters, self.next_parked_dead_letter()),
            (WorkKind::DeadLettersByAge, self.next_dead_letter_by_age()),
            (WorkKind::Expire, self.next_expiry()),
            (
                WorkKind::ExpireRetained,
                self.retained.oldest().map(|oldest| self.rewind_end(oldest)),
            ),
            (WorkKind::Forwards, self.next_forward()),
        ];

        let live_kinds = if self.is_live() { of_live_queue.len() } else { 0 };
        let all = of_any_queue.into_iter().chain(of_live_queue.into_iter().take(live_kinds));
        all.filter_map(|(kind, due)| Some((kind, due?)))
    }

    /// When the next pack of deduplication ids is deleted. A queue that was cut over keeps them
    /// until it is deleted.
    fn next_dedup_pack_end(&self) -> Option<TimestampMs> {
        let end = self.dedup.next_pack_end()?;
        if self.definition.is_deleted {
            return Some(AT_ONCE);
        }
        if self.is_cut_over { None } else { Some(end) }
    }

    /// When its next work is due, except for the endless retries of blocked dead letters.
    pub(crate) fn next_progress(&self) -> Option<TimestampMs> {
        let progress = self.due_times().filter(|&(kind, due)| !self.is_blocked_retry(kind, due));
        progress.map(|(_, due)| due).min()
    }

    fn is_blocked_retry(&self, kind: WorkKind, due: TimestampMs) -> bool {
        matches!(kind, WorkKind::ParkedDeadLetters | WorkKind::DeadLettersByAge)
            && self.counters.dead_letter_blocked.is_some()
            && due == self.counters.dead_letter_retry_at
    }

    /// When the earliest lease, delay, backoff or schedule ends.
    pub(crate) fn next_timer(&self) -> Option<TimestampMs> {
        let Waiting { delays, parked } = &self.waiting;
        let timers = [self.leases.first_deadline(), delays.next_due(), parked.next_due()];
        let schedules = self.schedules.iter().map(Schedule::due);
        timers.into_iter().chain(schedules).flatten().min()
    }

    /// Whether a tick has yet to end a lease or a backoff that was over at `now`, or to move a dead
    /// letter.
    pub(crate) fn has_due_lease(&self, now: TimestampMs) -> bool {
        let times = [
            self.leases.first_deadline(),
            self.waiting.parked.next_due(),
            self.next_parked_dead_letter(),
        ];
        times.into_iter().flatten().any(|time| time <= now)
    }

    /// Updates the entry of this queue in the shard's index of due queues.
    pub(crate) fn update_due_index(&mut self, index: &mut DueIndex) {
        let due = self.due_times().map(|(_, due)| due).min();
        if due == self.indexed_due {
            return;
        }

        self.leave_due_index(index);
        if let Some(due) = due {
            index.insert((due, self.id));
        }
        self.indexed_due = due;
    }

    pub(crate) fn leave_due_index(&mut self, index: &mut DueIndex) {
        if let Some(due) = self.indexed_due.take() {
            index.remove(&(due, self.id));
        }
    }

    /// The time up to which packs of deduplication ids are deleted at `now`.
    pub(crate) const fn dedup_expiry_time(&self, now: TimestampMs) -> TimestampMs {
        if self.definition.is_deleted { TimestampMs(u64::MAX) } else { now }
    }
}

const fn at_once_if(has_work: bool) -> Option<TimestampMs> {
    if has_work { Some(AT_ONCE) } else { None }
}

//! A queue keeps books: what came in = what is stored + what left, by reason.
//!
//! Invariant: every message that leaves is counted by [`Queue::count_departures`].

use tercet_machine::{Count as _, TimestampMs};

use crate::limits::RECENT_EXPIRY_MS;
use crate::model::departure::Departure;
use crate::model::totals::QueueTotals;
use crate::queue::state::Queue;

impl Queue {
    /// The cumulative counters of what came in and left.
    pub(crate) const fn totals(&self) -> &QueueTotals {
        &self.counters.totals
    }

    /// Books messages that leave this queue.
    pub(super) fn count_departures(&mut self, reason: Departure, count: u64, now: TimestampMs) {
        self.counters.totals.left_mut(reason).increase(count);

        if matches!(reason, Departure::Expired | Departure::GivenUp) {
            self.counters.recently_expired = self.recently_expired(now).plus(count);
            self.counters.last_expiry = now;
        }
    }

    /// How many messages have expired or were given up in a row, unless the last one was long
    /// before `now`.
    pub(crate) fn recently_expired(&self, now: TimestampMs) -> u64 {
        let is_recent = now.since(self.counters.last_expiry) < RECENT_EXPIRY_MS;
        if is_recent { self.counters.recently_expired } else { 0 }
    }

    /// Call this when a migration has brought all messages. If one of its shards was recovered
    /// meanwhile, some are lost, or have come without their totals.
    pub(super) fn book_migration_difference(&mut self, now: TimestampMs) {
        let entered = self.counters.totals.entered();
        let accounted_for = self.accounted_for();

        let lost = entered.saturating_sub(accounted_for);
        let unannounced = accounted_for.saturating_sub(entered);
        self.count_departures(Departure::Lost, lost, now);
        self.counters.totals.arrived.increase(unannounced);
    }

    /// The messages that are stored here or have left. That equals those that came in, except
    /// during a migration.
    pub(crate) fn accounted_for(&self) -> u64 {
        let left = Departure::ALL.map(|reason| self.counters.totals.left(reason));
        left.into_iter().fold(self.count(), u64::plus)
    }
}

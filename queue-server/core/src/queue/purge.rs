//! Purges a queue in two phases. The command *drops* the messages: it only marks them as deleted,
//! by raising the floor of each lane (see `lanes` and `lane_table`). Later ticks *erase* the rows
//! and bodies of these *stale* messages in small steps (see `tick_work`). So the command does not
//! visit each message or lane, only the leases and half messages.

use tercet_machine::{Count as _, Rows, TimestampMs};

use crate::model::departure::Departure;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{DeliveryNumber, MessageId};
use crate::parts::in_flight::Lease;
use crate::queue::state::Queue;

impl Queue {
    /// Drops all messages, and the acked ones that are retained for a rewind. Returns the number of
    /// messages.
    pub(crate) fn purge(&mut self, now: TimestampMs, rows: &mut Rows) -> u64 {
        let visible = self.lanes.visible();
        // This comes first, because it frees reservations of lanes.
        let half = self.drop_half_messages(rows);
        self.lanes.purge(self.waiting.parked.len());
        let waiting = self.waiting.purge();
        self.retained.drop_all();
        self.unblock_dead_letters();
        self.dedup.purge();

        let mut dropped = visible.plus(waiting).plus(half);
        self.count_departures(Departure::Purged, dropped, now);

        // A message in transit to another shard is dropped later if that shard rejects it.
        let leased = self.list_leases(usize::MAX, |lease| !lease.is_in_transit);
        dropped.increase(leased.len() as u64);
        for (delivery, seq) in leased {
            self.end_lease(delivery);
            self.drop_message(seq, now, rows);
        }

        self.record_event(NewEvent::of_queue(now, EventKind::Purged, 0), rows);
        dropped
    }

    /// Counts a message that an operator has deleted, by its id or by a filter.
    pub(super) fn count_deletion(&mut self, now: TimestampMs, id: MessageId, rows: &mut Rows) {
        self.count_departures(Departure::Deleted, 1, now);
        self.record_event(NewEvent::new(now, id, EventKind::Deleted, 0), rows);
    }

    /// The delivery number and position of up to `count` leases that match.
    pub(super) fn list_leases(
        &self,
        count: usize,
        matches: impl Fn(&Lease) -> bool,
    ) -> Vec<(DeliveryNumber, u64)> {
        let leases = self.leases.iter().filter(|(_, lease)| matches(lease));
        leases.map(|(delivery, lease)| (delivery, lease.seq)).take(count).collect()
    }
}

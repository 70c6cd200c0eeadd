//! Purges a queue in two phases. The command *drops* the messages: it only marks them as deleted,
//! by raising the floor of each lane (see `lanes` and `lane_table`). Later ticks *erase* the rows and
//! bodies of these *stale* messages in small steps. So the command does not visit each message or
//! lane, only the leases and half messages.

use tercet_machine::{Rows, TimestampMs};

use crate::limits::{MAX_ERASED_MESSAGES, max_lanes_per_step};
use crate::model::departure::Departure;
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{DeliveryNumber, MessageId};
use crate::model::position::lane_start;
use crate::model::work_outcome::WorkOutcome;
use crate::parts::in_flight::Lease;
use crate::queue::state::Queue;

impl Queue {
    /// Drops all messages, and the acked ones that are retained for a rewind. Returns the number of
    /// messages.
    pub(crate) fn purge(&mut self, now: TimestampMs, rows: &mut Rows) -> u64 {
        let visible = self.lanes.visible();
        // This comes first, because it releases reservations of lanes.
        let half = self.drop_half_messages(rows);
        self.lanes.purge(self.waiting.parked.len());
        let waiting = self.waiting.purge();
        self.retained.drop_all();
        self.unblock_dead_letters();
        self.dedup.purge();
        let dropped = visible.saturating_add(waiting).saturating_add(half);
        self.count_departures(Departure::Purged, dropped, now);
        // A message in transit to another shard is dropped later if that shard rejects it.
        let leased = self.list_leases(usize::MAX, |lease| !lease.is_in_transit);
        let dropped = dropped.saturating_add(u64::try_from(leased.len()).unwrap_or(u64::MAX));
        for (delivery, seq) in leased {
            self.end_lease(delivery);
            self.drop_message(seq, now, rows);
        }
        self.record_event(NewEvent::of_queue(now, EventKind::Purged, 0), rows);
        dropped
    }

    /// Counts a message that an operator has deleted, by its id or by a filter.
    pub(crate) fn count_deletion(&mut self, now: TimestampMs, id: MessageId, rows: &mut Rows) {
        self.count_departures(Departure::Deleted, 1, now);
        self.record_event(NewEvent::new(now, id, EventKind::Deleted, 0), rows);
    }

    /// Erases a limited number of dropped messages. If the queue is deleted, it also erases those
    /// in transit, and windows of rates.
    pub(crate) fn erase_batch(&mut self, rows: &mut Rows) -> WorkOutcome {
        let has_stale_lanes = self.lanes.first_stale().is_some();
        let mut stale = self.take_stale(MAX_ERASED_MESSAGES, rows);
        stale
            .append(&mut self.retained.take_stale(MAX_ERASED_MESSAGES.saturating_sub(stale.len())));
        let remaining = MAX_ERASED_MESSAGES.saturating_sub(stale.len());
        let leased = if self.definition.is_deleted {
            self.list_leases(remaining, |_| true)
        } else {
            Vec::new()
        };
        let windows = if self.definition.is_deleted { self.take_windows().len() } else { 0 };
        if !has_stale_lanes && stale.is_empty() && leased.is_empty() && windows == 0 {
            return WorkOutcome::NotDue;
        }
        for seq in stale {
            self.erase(seq, rows);
        }
        for (delivery, _) in leased {
            self.erase_leased(delivery, rows);
        }
        WorkOutcome::Done
    }

    /// The delivery number and position of up to `count` leases that match.
    fn list_leases(
        &self,
        count: usize,
        matches: impl Fn(&Lease) -> bool,
    ) -> Vec<(DeliveryNumber, u64)> {
        let leases = self.leases.iter().filter(|(_, lease)| matches(lease));
        leases.map(|(delivery, lease)| (delivery, lease.seq)).take(count).collect()
    }

    /// Takes up to `count` messages below the floors out of the ready and the parked ones,
    /// from a limited number of lanes.
    fn take_stale(&mut self, count: usize, rows: &mut Rows) -> Vec<u64> {
        let mut seqs = Vec::new();
        for _ in 0..max_lanes_per_step() {
            let Some(lane) = self.lanes.first_stale().filter(|_| seqs.len() < count) else { break };
            let span = (lane_start(lane), self.lanes.floor(lane));
            let wanted = count.saturating_sub(seqs.len());
            let mut stale = self.index.take_ready(span, wanted);
            let purged = self.waiting.parked.within((span.0, self.lanes.purged_below(lane)));
            for seq in purged.take(wanted.saturating_sub(stale.len())).collect::<Vec<_>>() {
                self.waiting.parked.remove(seq, rows);
                stale.push(seq);
            }
            self.lanes.take_stale(lane, u64::try_from(stale.len()).unwrap_or(u64::MAX));
            seqs.extend(stale);
        }
        seqs
    }
}

//! Counts the messages that a change of attributes would delete, so that tools can ask first.

use tercet_machine::{RowSource, StoreFailure, TimestampMs};

use crate::limits::{MAX_PREVIEWED_ROWS, RETENTION_PARTS};
use crate::model::attributes::Attributes;
use crate::model::ids::QueueId;
use crate::shard::state::QueueMachine;

/// The messages that a change would put past their retention, or into its last quarter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DroppedMessages {
    /// Messages that nobody has acknowledged.
    pub count: u64,
    /// Whether there may be more, because not all were looked at.
    pub is_lower_bound: bool,
}

impl QueueMachine {
    /// Whether the end of the retention makes dead letters of all messages of a queue, and deletes none.
    #[must_use]
    pub fn keeps_expired_messages(&self, id: QueueId) -> bool {
        self.live_queue(id).is_some_and(|queue| {
            queue.expires_to_dead_letters() && !queue.counters.has_expired_arrivals
        })
    }

    /// What a queue would lose if it had the attributes `new`. Errors: the store failed.
    pub fn preview_expiry(
        &self,
        rows: &dyn RowSource,
        id: QueueId,
        new: &Attributes,
        now: TimestampMs,
    ) -> Result<DroppedMessages, StoreFailure> {
        let mut dropped = DroppedMessages::default();
        let Some(queue) = self.live_queue(id) else { return Ok(dropped) };
        let keeps_all = new.expires_to_dead_letters() && !queue.counters.has_expired_arrivals;
        if keeps_all || !new.deletes_sooner_than(&queue.definition.attributes) {
            return Ok(dropped);
        }

        let soon = now.plus(new.retention_ms() / RETENTION_PARTS);
        let parked = queue.waiting.parked.after(None).map(|(seq, _)| seq);
        let leased = queue.leases.iter().map(|(_, lease)| lease.seq);
        let mut seqs: Vec<u64> =
            parked.take(MAX_PREVIEWED_ROWS).chain(leased.take(MAX_PREVIEWED_ROWS)).collect();
        if new.expires_to_dead_letters() {
            seqs.extend(queue.visible_from(0, MAX_PREVIEWED_ROWS));
        } else {
            let (count, is_exact) = self.count_older(rows, queue, new.retention_ms(), soon)?;
            dropped = DroppedMessages { count, is_lower_bound: !is_exact };
        }
        dropped.is_lower_bound |= seqs.len() >= MAX_PREVIEWED_ROWS;

        for row in self.messages(rows, id, &seqs)?.into_iter().flatten() {
            let becomes_dead_letter = new.expires_to_dead_letters() && !row.has_expired_before();
            if row.enqueued.plus(new.retention_ms()) <= soon && !becomes_dead_letter {
                dropped.count = dropped.count.saturating_add(1);
            }
        }
        Ok(dropped)
    }
}

//! Counts the messages that a change of attributes would delete, so that tools can ask first.

use tercet_machine::{Count as _, RowSource, StoreFailure, TimestampMs};

use crate::history::peek::QueueReader;
use crate::limits::{MAX_PREVIEWED_ROWS, RETENTION_PARTS};
use crate::model::attributes::Attributes;
use crate::queue::state::Queue;

/// The messages that a change would put past their retention, or into its last quarter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DroppedMessages {
    /// Messages that nobody has acknowledged.
    pub count: u64,
    /// Whether there may be more, because not all were looked at.
    pub is_lower_bound: bool,
}

/// What a queue would lose if it had the attributes `new`. Errors: the store failed, or a row is
/// damaged.
pub(crate) fn preview_expiry(
    queue: &Queue,
    rows: &dyn RowSource,
    new: &Attributes,
    now: TimestampMs,
) -> Result<DroppedMessages, StoreFailure> {
    let mut dropped = DroppedMessages::default();
    let keeps_all = new.expires_to_dead_letters() && !queue.has_expired_arrivals();
    if keeps_all || !new.deletes_sooner_than(queue.attributes()) {
        return Ok(dropped);
    }

    let soon = now.plus(new.retention_ms() / RETENTION_PARTS);
    let parked = queue.parts().parked.after(None).map(|(seq, _)| seq);
    let leased = queue.parts().leases.iter().map(|(_, lease)| lease.seq);
    let mut seqs: Vec<u64> =
        parked.take(MAX_PREVIEWED_ROWS).chain(leased.take(MAX_PREVIEWED_ROWS)).collect();
    if new.expires_to_dead_letters() {
        seqs.extend(queue.visible_from(0, MAX_PREVIEWED_ROWS));
    } else {
        let old = QueueReader::new(queue, rows).count_older(new.retention_ms(), soon)?;
        dropped = DroppedMessages { count: old.count, is_lower_bound: !old.is_exact };
    }
    dropped.is_lower_bound |= seqs.len() >= MAX_PREVIEWED_ROWS;

    for row in queue.read_messages(rows, &seqs)?.into_iter().flatten() {
        let becomes_dead_letter = new.expires_to_dead_letters() && !row.has_expired_before();
        if row.enqueued.plus(new.retention_ms()) <= soon && !becomes_dead_letter {
            dropped.count.increase(1);
        }
    }
    Ok(dropped)
}

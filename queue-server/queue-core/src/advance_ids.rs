//! Advances the id counters of a replica that has lost the latest log entries, because a majority
//! was lost or a backup was restored.
//!
//! Clients may still hold ids and receipts from the lost entries. To avoid assigning these again,
//! each counter skips a fixed fraction of its remaining numbers, far more than the lost entries can
//! have assigned. Because it skips only a fraction of what is left, repeated restores never exhaust
//! a counter.

use machine::{Layout, LoadError, RowSource, Rows};

use crate::ids::{QueueId, TopicId};
use crate::keys;
use crate::limits::{ID_SKIP_DIVISOR, MAX_QUEUE_ID, MESSAGE_BITS};
use crate::load::{machine_row, scan};
use crate::partition::last_delivery;
use crate::rows::{CountersRow, MachineRow};
use crate::topic::TopicCounters;

/// The largest value of the counter from which a queue or topic builds its message ids.
const MAX_MESSAGE_COUNT: u64 = (1 << MESSAGE_BITS) - 1;

/// Writes the advanced counters to `changes`. Errors: the store failed, or a row is damaged or was
/// written by a newer release.
pub(crate) fn advance_ids(rows: &dyn RowSource, changes: &mut Rows) -> Result<(), LoadError> {
    // The lost entries may have assigned queue ids, too. The counter advances only within the lower
    // half of the ids: a higher id would set the top bit of receipts, which marks the receipt of a
    // partition.
    let row = machine_row(rows)?;
    let last_queue = advance(row.last_queue.0.into(), u64::from(MAX_QUEUE_ID >> 1));
    let last_queue = QueueId(u32::try_from(last_queue).unwrap_or(MAX_QUEUE_ID));
    changes.put(keys::machine(), MachineRow { last_queue, ..row }.to_bytes());
    scan(rows, keys::TOPIC_COUNTERS, &mut |mut key, value| {
        let topic = TopicId::decode(&mut key)?;
        let previous = TopicCounters::from_bytes(value)?;
        let next_message = advance(previous.next_message, MAX_MESSAGE_COUNT);
        let skipped =
            previous.skipped.saturating_add(next_message.saturating_sub(previous.next_message));
        let counters = TopicCounters { next_message, skipped, ..previous };
        changes.put(keys::topic_counters(topic), counters.to_bytes());
        key.end()
    })?;
    scan(rows, keys::COUNTERS, &mut |mut key, value| {
        let queue = QueueId::decode(&mut key)?;
        let mut row = CountersRow::from_bytes(value)?;
        let counters = &mut row.counters;
        counters.next_message = advance(counters.next_message, MAX_MESSAGE_COUNT);
        counters.next_delivery = advance_deliveries(counters.next_delivery);
        changes.put(keys::counters(queue), row.to_bytes());
        key.end()
    })
}

/// Advances a delivery counter past every value that the lost entries may have used.
pub(crate) const fn advance_deliveries(count: u64) -> u64 {
    advance(count, last_delivery(count))
}

/// Skips a fixed fraction of the numbers between `count` and `max`.
const fn advance(count: u64, max: u64) -> u64 {
    count.saturating_add(max.saturating_sub(count).wrapping_div(ID_SKIP_DIVISOR))
}

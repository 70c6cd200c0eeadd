//! Advances the id counters of a replica that has lost the latest log entries, because a majority
//! was lost or a backup was restored.
//!
//! Clients may still hold ids and receipts from the lost entries. To avoid assigning these again,
//! each counter skips a fixed fraction of its remaining numbers, far more than the lost entries can
//! have assigned. Because it skips only a fraction of what is left, repeated restores never exhaust
//! a counter.

use tercet_machine::{Layout, LoadError, RowSource, Rows, scan_kind};

use crate::limits::{ID_SKIP_DIVISOR, MAX_ASSIGNED_QUEUE_ID, MESSAGE_BITS};
use crate::model::ids::{QueueId, is_pooled, last_delivery};
use crate::queue::rows::CountersRow;
use crate::shard::id_pool::POOL_BLOCKS;
use crate::shard::state::MachineRow;
use crate::storage::keys;

/// The largest value of the counter from which a queue or topic builds its message ids.
const MAX_MESSAGE_COUNT: u64 = (1 << MESSAGE_BITS) - 1;

/// Blocks of message ids that a restore skips: one for each of 130,000 lost creations.
const SKIPPED_BLOCKS: u64 = POOL_BLOCKS >> 12;

/// Writes the advanced counters to `changes`. Errors: the store failed, or a row is damaged or was
/// written by a newer release.
pub(crate) fn advance_ids(rows: &dyn RowSource, changes: &mut Rows) -> Result<(), LoadError> {
    // The lost entries may have assigned queue ids and blocks of message ids, too. Few queue ids
    // may be left to skip, so in the upper half of them new queues count as reusing an id.
    let mut machine = MachineRow::read(rows)?;
    let last_queue = advance(machine.last_queue.0.into(), MAX_ASSIGNED_QUEUE_ID.into());
    machine.last_queue = QueueId(u32::try_from(last_queue).unwrap_or(MAX_ASSIGNED_QUEUE_ID));
    machine.reuses_ids |= machine.last_queue.0 > MAX_ASSIGNED_QUEUE_ID / 2;
    machine.next_block = machine.next_block.saturating_add(SKIPPED_BLOCKS);
    let mut advance_messages = |count: u64| {
        if is_pooled(count) || count > MAX_MESSAGE_COUNT / 2 {
            // The first id is skipped: a counter at the start of its range has never advanced.
            machine.take_block().saturating_add(1)
        } else {
            advance(count, MAX_MESSAGE_COUNT)
        }
    };
    scan_kind(rows, keys::COUNTERS, &mut |mut key, value| {
        let queue = QueueId::decode(&mut key)?;
        let mut row = CountersRow::from_bytes(value)?;
        let counters = &mut row.counters;
        counters.next_message = advance_messages(counters.next_message);
        counters.next_delivery = advance_deliveries(counters.next_delivery);
        changes.put(keys::counters(queue), row.to_bytes());
        key.end()
    })?;
    changes.put(keys::machine(), machine.to_bytes());
    Ok(())
}

/// Advances a delivery counter past every value that the lost entries may have used.
pub(crate) const fn advance_deliveries(count: u64) -> u64 {
    advance(count, last_delivery(count))
}

/// Skips a fixed fraction of the numbers between `count` and `max`.
const fn advance(count: u64, max: u64) -> u64 {
    count.saturating_add(max.saturating_sub(count).wrapping_div(ID_SKIP_DIVISOR))
}

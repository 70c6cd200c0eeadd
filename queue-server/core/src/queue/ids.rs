//! The counters from which a queue builds message ids, receipts and FIFO sequence numbers.
//!
//! The shard assigns the ranges of message ids (see `shard::id_pool`). After a restore or a
//! recovery, each counter skips the values that the lost log entries may have used (see
//! `shard::resume`).

use tercet_machine::{ShardId, TimestampMs};

use crate::limits::{ID_BLOCK_BITS, ID_SKIP_DIVISOR, MAX_BATCH, MESSAGE_BITS};
use crate::model::ids::{
    DeliveryNumber, MessageId, delivery_count_after_migration, is_pooled, last_delivery,
};
use crate::model::message::MessageRow;
use crate::model::totals::QueueTotals;
use crate::queue::state::Queue;

/// A message counter from which no id can be built.
pub(crate) const EXHAUSTED: u64 = 1 << MESSAGE_BITS;
/// The largest value of the counter from which a queue or topic builds its message ids.
const MAX_MESSAGE_COUNT: u64 = (1 << MESSAGE_BITS) - 1;
/// More messages than one queue accepts in a millisecond.
const MESSAGES_PER_MS: u64 = 1 << 7;
/// More deliveries or FIFO sequence numbers than one queue assigns in a millisecond.
const NUMBERS_PER_MS: u64 = 1 << 10;
/// The fewest FIFO sequence numbers that are skipped, if the clock is behind.
const MIN_SKIPPED_SEQUENCES: u64 = 1 << 32;

/// The first and the last value of a message counter in its present range.
pub(super) const fn range_of(count: u64) -> (u64, u64) {
    const BLOCK_MASK: u64 = (1 << ID_BLOCK_BITS) - 1;
    if is_pooled(count) {
        (count & !BLOCK_MASK | 1, count | BLOCK_MASK)
    } else {
        (1, EXHAUSTED - 1)
    }
}

impl Queue {
    /// Starts the deliveries of a new queue at a count that follows from the token of its name,
    /// which is a time in milliseconds. An earlier queue with this name may have had the same id in
    /// another shard, and its receipts must not match a lease here.
    pub(crate) const fn offset_deliveries(&mut self, token: u64) {
        // 1,024 deliveries for each millisecond, in the lowest quarter of the counts.
        self.counters.next_delivery |= (token & 0xffff_ffff) << 10;
    }

    /// Whether the queue has too few message ids left for another batch.
    pub(crate) const fn needs_new_ids(&self) -> bool {
        let count = self.counters.next_message;
        let (_, last) = range_of(count);
        last.saturating_sub(count) <= MAX_BATCH as u64
    }

    /// Continues the message counter at `count`, in a range that the shard has assigned.
    pub(crate) const fn continue_ids_at(&mut self, count: u64) {
        self.counters.next_message = count;
    }

    /// The receipt that the next delivery gets, unless all are used up.
    pub(crate) fn next_receipt(&self) -> Option<DeliveryNumber> {
        DeliveryNumber::from_count(self.id, self.counters.next_delivery)
    }

    /// Where the target of a migration continues the delivery counter.
    pub(crate) fn delivery_count_for_target(&self) -> u64 {
        delivery_count_after_migration(self.id, self.counters.next_delivery)
    }

    /// Whether `id` is in the queue's present range of message ids. `shard` is this shard.
    pub(crate) fn has_id_in_range(&self, shard: ShardId, id: MessageId) -> bool {
        let (first, last) = range_of(self.counters.next_message);
        let Some(first_id) = MessageId::new(shard, self.id, first) else { return false };

        id.0.checked_sub(first_id.0).is_some_and(|offset| first.saturating_add(offset) <= last)
    }

    /// Gives a message a new id of this queue. It keeps its id if the queue has none left.
    pub(crate) fn renumber(&mut self, shard: ShardId, row: &mut MessageRow) {
        let count = self.counters.next_message;
        row.id = MessageId::new(shard, self.id, count).unwrap_or(row.id);
        self.counters.next_message = count.saturating_add(1);
    }

    /// A message counter beyond every value that the lost entries of `age_ms` may have used.
    /// Returns `None` if the present range is too small for that, so that the queue needs a new
    /// one.
    pub(crate) fn message_count_after_loss(&self, age_ms: u64) -> Option<u64> {
        let count = self.counters.next_message;
        if is_pooled(count) || count > MAX_MESSAGE_COUNT / 2 {
            return None;
        }

        Some(advance(count, MAX_MESSAGE_COUNT, age_ms.saturating_mul(MESSAGES_PER_MS)))
    }

    /// Skips the receipts and sequence numbers that the lost entries of `age_ms` may have used.
    pub(crate) fn skip_lost_numbers(&mut self, now: TimestampMs, age_ms: u64) {
        self.counters.next_delivery = advance_deliveries(self.counters.next_delivery, age_ms);
        skip_sequences(&mut self.counters.totals, now);
    }
}

/// Advances a delivery counter past every value that the lost entries of `age_ms` may have used.
pub(super) fn advance_deliveries(count: u64, age_ms: u64) -> u64 {
    advance(count, last_delivery(count), age_ms.saturating_mul(NUMBERS_PER_MS))
}

/// Advances the FIFO sequence numbers past every one that was assigned before `now`.
pub(super) fn skip_sequences(totals: &mut QueueTotals, now: TimestampMs) {
    let least = totals.skipped_sequences.saturating_add(MIN_SKIPPED_SEQUENCES);
    totals.skipped_sequences = now.0.saturating_mul(NUMBERS_PER_MS).max(least);
}

/// Skips a fixed fraction of the numbers between `count` and `max`, and up to as many again.
pub(crate) fn advance(count: u64, max: u64, extra: u64) -> u64 {
    count.saturating_add(skip(max.saturating_sub(count).wrapping_div(ID_SKIP_DIVISOR), extra))
}

/// A number from `least` to twice that.
pub(crate) fn skip(least: u64, extra: u64) -> u64 {
    least.saturating_add(extra.checked_rem(least).unwrap_or(0))
}

//! Assigns the ids of queues and topics, and the ranges of their message ids, so that neither runs
//! out. The numbers in the figure are widths in bits.
//!
//! ```text
//!  own range   shard 8 | 0 | queue 19 | count 36
//!  pool        shard 8 | 1 | block 29 | count 26
//! ```
//!
//! Queue ids wrap around, and skip those in use. Message ids never repeat: a dead letter can
//! outlive its queue. So only the first queue with an id has that id's own range. Later ones, and a
//! queue that has used up its range, take blocks from a pool. Their message counter then holds the
//! whole id without the shard.

use std::collections::BTreeSet;

use tercet_machine::{Rows, ShardId};

use crate::limits::{
    ID_BLOCK_BITS, MAX_ASSIGNED_QUEUE_ID, MAX_BATCH, MAX_MESSAGES_PER_QUEUE_LIFE, MESSAGE_BITS,
};
use crate::model::ids::{MessageId, POOL_START, QueueId, is_pooled};
use crate::queue::rows::QueueCounters;
use crate::queue::state::Queue;
use crate::shard::state::{MachineRow, QueueMachine};

/// The number of blocks in the pool.
pub(crate) const POOL_BLOCKS: u64 = POOL_START >> ID_BLOCK_BITS;
/// A message counter from which no id can be built.
const EXHAUSTED: u64 = 1 << MESSAGE_BITS;

/// A freed id is not assigned before this many others. Commands with it may still be on their way.
const MIN_IDS_BEFORE_REUSE: u32 = 4_096;

/// The first and the last value of a message counter in its present range.
pub(crate) const fn range_of(count: u64) -> (u64, u64) {
    const BLOCK_MASK: u64 = (1 << ID_BLOCK_BITS) - 1;
    if is_pooled(count) {
        (count & !BLOCK_MASK | 1, count | BLOCK_MASK)
    } else {
        (1, EXHAUSTED - 1)
    }
}

/// Whether a message counter has too few ids left for another batch.
const fn is_used_up(count: u64) -> bool {
    range_of(count).1.saturating_sub(count) <= MAX_BATCH as u64
}

impl MachineRow {
    /// Takes the next block. Returns the message counter at its start.
    pub(crate) fn take_block(&mut self) -> u64 {
        if self.next_block >= POOL_BLOCKS {
            return EXHAUSTED;
        }
        let count = POOL_START | self.next_block << ID_BLOCK_BITS | 1;
        self.next_block = self.next_block.saturating_add(1);
        count
    }
}

impl QueueCounters {
    /// Starts the deliveries of a new queue at a count that follows from the token of its name,
    /// which is a time in milliseconds. An earlier queue with this name may have had the same id in
    /// another shard, and its receipts must not match a lease here.
    pub(crate) const fn offset_deliveries(&mut self, token: u64) {
        // 1,024 deliveries for each millisecond, in the lowest quarter of the counts.
        self.next_delivery |= (token & 0xffff_ffff) << 10;
    }
}

impl QueueMachine {
    /// Assigns the next free id. Queues and topics share one counter, so the ids of their messages
    /// never collide.
    pub(crate) fn assign_id(&mut self, rows: &mut Rows) -> QueueId {
        let last = self.row.last_queue.0;
        let redirects: BTreeSet<QueueId> = self.outgoing.values().map(|out| out.queue).collect();
        let ids = (last.saturating_add(1)..=MAX_ASSIGNED_QUEUE_ID).chain(1..=last).map(QueueId);
        // The limits on queues, topics and migrations leave most ids free.
        let id =
            { ids }.find(|id| !self.has_id(id.0) && !redirects.contains(id)).unwrap_or_default();
        self.change_row(rows, |row| {
            row.reuses_ids |= id.0 <= last;
            row.last_queue = id;
        });
        id
    }

    /// Called when an id has become free. Skips it if it would soon be assigned.
    pub(crate) fn release_id(&mut self, id: u32, rows: &mut Rows) {
        let last = self.row.last_queue.0;
        let ahead = id.saturating_add(if id <= last { MAX_ASSIGNED_QUEUE_ID } else { 0 });
        if ahead.saturating_sub(last) <= MIN_IDS_BEFORE_REUSE {
            self.change_row(rows, |row| {
                row.reuses_ids |= id <= last;
                row.last_queue = QueueId(id);
            });
        }
    }

    /// Whether a topic or a queue has this id. The queue may be deleted and not erased yet.
    #[must_use]
    pub fn has_id(&self, id: u32) -> bool {
        self.queues.contains_key(&QueueId(id))
    }

    /// The message counter of a new queue or topic.
    pub(crate) fn first_message_count(&mut self, rows: &mut Rows) -> u64 {
        if self.row.reuses_ids { self.change_row(rows, MachineRow::take_block) } else { 1 }
    }

    /// Gives a queue new message ids if it needs them. Called after each send.
    pub(crate) fn renew_queue_ids(&mut self, id: QueueId, rows: &mut Rows) {
        let Some(counters) = self.queues.get(&id).map(|queue| &queue.counters) else { return };
        if !is_used_up(counters.next_message) {
            return;
        }
        let messages = counters.totals.sent.saturating_add(counters.totals.arrived);
        let count = if messages < MAX_MESSAGES_PER_QUEUE_LIFE {
            self.change_row(rows, MachineRow::take_block)
        } else {
            EXHAUSTED
        };
        self.change_queue(id, |queue| queue.counters.next_message = count);
    }
}

impl Queue {
    /// The value of the message counter that belongs to `id`, if the id is in the queue's present
    /// range. `shard` is this shard.
    pub(crate) fn count_of(&self, shard: ShardId, id: MessageId) -> Option<u64> {
        let (first, last) = range_of(self.counters.next_message);
        let count =
            first.checked_add(id.0.checked_sub(MessageId::new(shard, self.id, first)?.0)?)?;
        (count <= last).then_some(count)
    }
}

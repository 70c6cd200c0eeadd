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
//! queue that has used up its range, take blocks from a pool. Their message counter then contains
//! the whole id without the shard.

use std::collections::BTreeSet;

use tercet_machine::{Count as _, Rows};

use crate::limits::{ID_BLOCK_BITS, MAX_ASSIGNED_QUEUE_ID, MAX_MESSAGES_PER_QUEUE_LIFE};
use crate::model::ids::{POOL_START, QueueId};
use crate::queue::ids::EXHAUSTED;
use crate::shard::state::{MachineRow, Queues};

/// The number of blocks in the pool.
pub(super) const POOL_BLOCKS: u64 = POOL_START >> ID_BLOCK_BITS;

/// A freed id is not assigned before this many others. Commands with it may still be on their way.
const MIN_IDS_BEFORE_REUSE: u32 = 4_096;

impl MachineRow {
    /// Takes the next block. Returns the message counter at its start.
    pub(super) fn take_block(&mut self) -> u64 {
        if self.next_block >= POOL_BLOCKS {
            return EXHAUSTED;
        }

        let count = POOL_START | self.next_block << ID_BLOCK_BITS | 1;
        self.next_block.increase(1);
        count
    }
}

impl Queues {
    /// Assigns the next free id. Queues and topics share one counter, so the ids of their messages
    /// never collide.
    ///
    /// `reserved` has the ids that the redirects of migrated queues still use.
    pub(crate) fn assign_id(&mut self, reserved: &BTreeSet<QueueId>, rows: &mut Rows) -> QueueId {
        let last = self.row.last_queue.0;
        let mut ids = (last.saturating_add(1)..=MAX_ASSIGNED_QUEUE_ID).chain(1..=last).map(QueueId);
        // The limits on queues, topics and migrations leave most ids free.
        let id = ids
            .find(|id| !self.by_id.contains_key(id) && !reserved.contains(id))
            .unwrap_or_default();

        self.change_row(rows, |row| {
            row.reuses_ids |= id.0 <= last;
            row.last_queue = id;
        });
        id
    }

    /// Called when an id has become free. Skips it if it would soon be assigned.
    pub(super) fn free_id(&mut self, id: u32, rows: &mut Rows) {
        let last = self.row.last_queue.0;
        let ahead = id.saturating_add(if id <= last { MAX_ASSIGNED_QUEUE_ID } else { 0 });
        if ahead.saturating_sub(last) <= MIN_IDS_BEFORE_REUSE {
            self.change_row(rows, |row| {
                row.reuses_ids |= id <= last;
                row.last_queue = QueueId(id);
            });
        }
    }

    /// The message counter of a new queue or topic.
    pub(super) fn first_message_count(&mut self, rows: &mut Rows) -> u64 {
        if self.row.reuses_ids { self.change_row(rows, MachineRow::take_block) } else { 1 }
    }

    /// Gives a queue new message ids if it needs them. Called after each send.
    pub(crate) fn renew_message_ids(&mut self, id: QueueId, rows: &mut Rows) {
        let Some(queue) = self.get(id) else { return };
        if !queue.needs_new_ids() {
            return;
        }

        let messages = queue.totals().sent.plus(queue.totals().arrived);
        let count = if messages < MAX_MESSAGES_PER_QUEUE_LIFE {
            self.change_row(rows, MachineRow::take_block)
        } else {
            EXHAUSTED
        };
        self.change(id, |queue| queue.continue_ids_at(count));
    }
}

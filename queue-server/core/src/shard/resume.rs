//! Continues a shard from a copy that lacks the latest log entries, because a backup was restored
//! or a majority was lost.
//!
//! **Ids.** Clients may still have ids and receipts from the lost entries. Each counter skips a
//! fixed fraction of its remaining numbers, far more than the lost entries can have assigned, so
//! repeated restores never exhaust it. It skips more for an older copy, so that two restores of one
//! backup differ.
//!
//! **Other shards.** After a recovery they are ahead of this one:
//!
//! | what was lost                 | remedy                                                    |
//! |-------------------------------|-----------------------------------------------------------|
//! | that a message has left       | it leaves again, with a new id: a body is stored by its id |
//! | the answer to a transfer      | the message is given up after `DOUBTFUL_TRANSIT_MS`     |
//! | a step of a migration         | the target says what it has, and the source goes on or cancels |
//! | a queue that has migrated here | its source says what it was, and sends the rest |
//! | the creation of a queue       | the directory checks the names of the shard               |
//! | that a queue has left, or was deleted | the directory learns the name again, or the queue is merged into the one that has it now |

use tercet_machine::{Context, Resumption, Rows, ShardId, TimestampMs};

use crate::limits::MAX_ASSIGNED_QUEUE_ID;
use crate::model::ids::QueueId;
use crate::model::message::MessageRow;
use crate::queue::ids::{advance, skip};
use crate::queue::state::Queue;
use crate::queue::transfers::Transit;
use crate::shard::id_pool::POOL_BLOCKS;
use crate::shard::state::Queues;

/// The blocks of message ids that a restore skips. That is enough if the lost entries have created
/// up to 130,000 queues, each of which takes one block.
const SKIPPED_BLOCKS: u64 = POOL_BLOCKS >> 12;

impl Queues {
    /// Records that the shard continues from a copy.
    pub(crate) fn begin_resumption(
        &mut self,
        now: TimestampMs,
        resumption: Resumption,
        rows: &mut Rows,
    ) {
        self.change_row(rows, |row| {
            row.is_restored |= resumption.is_restore;
            if resumption.is_behind {
                row.recovered_at = now;
            }
        });
    }

    /// Whether `time` is before the last recovery of this shard, so that lost entries may follow
    /// it.
    pub(crate) fn is_before_recovery(&self, time: TimestampMs) -> bool {
        time < self.row.recovered_at
    }

    /// Waits for `peers` to report the queues that they have migrated here in the lost entries.
    /// Must be called before [`Self::advance_ids`].
    pub(crate) fn await_shards(&mut self, peers: &[ShardId], rows: &mut Rows) {
        self.change_row(rows, |row| {
            // An earlier recovery may still wait for its answers.
            if row.awaited_shards.is_empty() {
                row.last_known_queue = row.last_queue;
            }
            row.awaited_shards = peers.to_vec();
        });
    }

    pub(crate) fn stop_awaiting(&mut self, peer: ShardId, rows: &mut Rows) {
        self.change_row(rows, |row| row.awaited_shards.retain(|shard| *shard != peer));
    }

    /// The shards that have not reported yet.
    pub(crate) fn awaited_shards(&self) -> &[ShardId] {
        &self.row.awaited_shards
    }

    /// The last id that was assigned in the copy from which the shard was recovered.
    pub(crate) const fn last_known_queue(&self) -> QueueId {
        self.row.last_known_queue
    }

    /// Skips all ids and numbers that the lost entries may have assigned.
    pub(crate) fn advance_ids(
        &mut self,
        context: &Context,
        resumption: Resumption,
        rows: &mut Rows,
    ) {
        let age_ms = context.now.since(resumption.copy_time);
        // A shard that begins empty does not know how many blocks it has used.
        let blocks = if resumption.copy_time.0 == 0 { POOL_BLOCKS >> 2 } else { SKIPPED_BLOCKS };

        self.change_row(rows, |row| {
            let last_queue = advance(row.last_queue.0.into(), MAX_ASSIGNED_QUEUE_ID.into(), age_ms);
            row.last_queue = QueueId(u32::try_from(last_queue).unwrap_or(MAX_ASSIGNED_QUEUE_ID));
            row.reuses_ids = true;
            let skipped = skip(blocks, age_ms.wrapping_div(1_000));
            row.next_block = row.next_block.saturating_add(skipped);
        });

        for id in self.by_id.keys().copied().collect::<Vec<_>>() {
            let Some(queue) = self.get(id) else { continue };
            let next_message = match queue.message_count_after_loss(age_ms) {
                Some(count) => count,
                // The first id is skipped: a counter at the start of its range has never advanced.
                None => self.change_row(rows, |row| row.take_block().saturating_add(1)),
            };
            self.change(id, |queue| {
                queue.continue_ids_at(next_message);
                queue.skip_lost_numbers(context.now, age_ms);
            });
        }
    }

    /// Limits the wait for the answers to the transfers that are on their way to `peer`, or to any
    /// shard.
    pub(crate) fn doubt_transfers(&mut self, now: TimestampMs, peer: Option<ShardId>) {
        let waiting = self.iter().filter(|queue| queue.in_transit() > 0);
        for id in waiting.map(Queue::id).collect::<Vec<_>>() {
            self.change(id, |queue| Transit::of(queue).doubt_transfers(now, peer));
        }
    }

    /// Gives a new id to a message from before this shard's recovery that leaves or enters the
    /// shard. The lost entries may have moved it, and two messages with one id must never meet.
    pub(crate) fn renumber_if_doubtful(
        &mut self,
        context: &Context,
        queue: QueueId,
        row: &mut MessageRow,
        rows: &mut Rows,
    ) {
        if !self.is_before_recovery(row.sent) {
            return;
        }

        self.change(queue, |queue| queue.renumber(context.shard, row));
        self.renew_message_ids(queue, rows);
    }
}

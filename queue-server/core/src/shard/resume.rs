//! Continues a shard from a copy that lacks the latest log entries, because a backup was restored or
//! a majority was lost.
//!
//! **Ids.** Clients may still hold ids and receipts from the lost entries. Each counter skips a fixed
//! fraction of its remaining numbers, far more than the lost entries can have assigned, so repeated
//! restores never exhaust it. It skips more for an older copy, so that two restores of one backup
//! differ.
//!
//! **Other shards.** After a recovery they are further than this one:
//!
//! | what was lost                 | remedy                                                    |
//! |-------------------------------|-----------------------------------------------------------|
//! | that a message has left       | it leaves again, with a new id: a body is stored by its id |
//! | the answer to a transfer      | the message is given up after [`DOUBTFUL_TRANSIT_MS`]     |
//! | a step of a migration         | the target says what it has, and the source goes on or cancels |
//! | a queue that has migrated here | its source says what it was, and sends the rest |
//! | the creation of a queue       | the directory checks the names of the shard               |
//! | that a queue has left, or was deleted | the directory learns the name again, or the queue is merged into the one that has it now |

use tercet_machine::{
    Context, Destination, Layout as _, OutboxStream, Resumption, Rows, ShardId, TimestampMs,
};

use crate::commands::outbox_record::OutboxRecord;
use crate::limits::{DOUBTFUL_TRANSIT_MS, ID_SKIP_DIVISOR, MAX_ASSIGNED_QUEUE_ID, MESSAGE_BITS};
use crate::model::ids::{MessageId, QueueId, is_pooled, last_delivery};
use crate::model::message::MessageRow;
use crate::model::totals::QueueTotals;
use crate::parts::in_flight::Lease;
use crate::shard::id_pool::POOL_BLOCKS;
use crate::shard::state::QueueMachine;

/// The largest value of the counter from which a queue or topic builds its message ids.
const MAX_MESSAGE_COUNT: u64 = (1 << MESSAGE_BITS) - 1;
/// Blocks of message ids that a restore skips: one for each of 130,000 lost creations.
const SKIPPED_BLOCKS: u64 = POOL_BLOCKS >> 12;
/// More messages than one queue accepts in a millisecond.
const MESSAGES_PER_MS: u64 = 1 << 7;
/// More deliveries or FIFO sequence numbers than one queue assigns in a millisecond.
const NUMBERS_PER_MS: u64 = 1 << 10;
/// The fewest FIFO sequence numbers that are skipped, if the clock is behind.
const MIN_SKIPPED_SEQUENCES: u64 = 1 << 32;

impl QueueMachine {
    /// See [`tercet_machine::Machine::resume`].
    pub(crate) fn resume_from_copy(
        &mut self,
        context: &Context,
        resumption: Resumption,
        rows: &mut Rows,
    ) {
        self.change_row(rows, |row| {
            row.is_restored |= resumption.is_restore;
            if resumption.is_behind {
                row.recovered_at = context.now;
            }
        });
        if !resumption.is_behind {
            return self.advance_ids(context, resumption, rows);
        }
        let peers = (1..=resumption.shard_count).map(ShardId).filter(|it| *it != context.shard);
        self.ask_for_reminders(peers.clone().collect(), rows);
        self.advance_ids(context, resumption, rows);
        self.report_names(context, 0, rows);
        for shard in peers {
            let to = Destination { shard, stream: OutboxStream(0) };
            rows.post(to, OutboxRecord::PeerRecovered {}.to_bytes());
        }
        self.doubt_transfers(context, None);
        self.resume_migrations(context.now, None, rows);
    }

    /// The shard `peer` has lost entries, so it may never answer what it was asked.
    pub(crate) fn on_peer_recovered(&mut self, context: &Context, peer: ShardId, rows: &mut Rows) {
        rows.probe_streams(peer, OutboxRecord::Probe {}.to_bytes());
        self.ask_if_awaited(peer, rows);
        self.doubt_transfers(context, Some(peer));
        self.resume_migrations(context.now, Some(peer), rows);
    }

    fn advance_ids(&mut self, context: &Context, resumption: Resumption, rows: &mut Rows) {
        let age_ms = context.now.0.saturating_sub(resumption.copy_time.0);
        // A shard that begins empty does not know how many blocks it has used.
        let blocks = if resumption.copy_time.0 == 0 { POOL_BLOCKS >> 2 } else { SKIPPED_BLOCKS };
        self.change_row(rows, |row| {
            let last_queue = advance(row.last_queue.0.into(), MAX_ASSIGNED_QUEUE_ID.into(), age_ms);
            row.last_queue = QueueId(u32::try_from(last_queue).unwrap_or(MAX_ASSIGNED_QUEUE_ID));
            row.reuses_ids = true;
            let skipped = skip(blocks, age_ms.wrapping_div(1_000));
            row.next_block = row.next_block.saturating_add(skipped);
        });
        for id in self.queues.keys().copied().collect::<Vec<_>>() {
            let Some(count) = self.queues.get(&id).map(|it| it.counters.next_message) else {
                continue;
            };
            let next_message = if is_pooled(count) || count > MAX_MESSAGE_COUNT / 2 {
                // The first id is skipped: a counter at the start of its range has never advanced.
                self.change_row(rows, |row| row.take_block().saturating_add(1))
            } else {
                advance(count, MAX_MESSAGE_COUNT, age_ms.saturating_mul(MESSAGES_PER_MS))
            };
            self.change_queue(id, |queue| {
                let counters = &mut queue.counters;
                counters.next_message = next_message;
                counters.next_delivery = advance_deliveries(counters.next_delivery, age_ms);
                skip_sequences(&mut counters.totals, context.now);
            });
        }
    }

    /// Limits the wait for the answers to the transfers that are on their way to `peer`, or to any shard.
    fn doubt_transfers(&mut self, context: &Context, peer: Option<ShardId>) {
        let waiting = self.queues.values().filter(|queue| queue.leases.in_transit() > 0);
        for id in waiting.map(|queue| queue.id).collect::<Vec<_>>() {
            self.change_queue(id, |queue| {
                let leases = queue.leases.iter().filter(|(_, lease)| {
                    lease.is_in_transit && peer.is_none_or(|peer| peer.0 == lease.length_ms)
                });
                for (delivery, lease) in leases.collect::<Vec<_>>() {
                    let length_ms = DOUBTFUL_TRANSIT_MS;
                    let deadline = context.now.plus(length_ms.into());
                    queue.put_lease(delivery, Lease { deadline, length_ms, ..lease });
                }
            });
        }
    }

    /// Gives a new id to a message from before this shard's recovery that leaves or enters the shard.
    /// The lost entries may have moved it, and two messages with one id must never meet.
    pub(crate) fn renumber_if_doubtful(
        &mut self,
        context: &Context,
        queue: QueueId,
        row: &mut MessageRow,
        rows: &mut Rows,
    ) {
        if row.sent >= self.row.recovered_at {
            return;
        }
        self.change_queue(queue, |queue| {
            let count = &mut queue.counters.next_message;
            row.id = MessageId::new(context.shard, queue.id, *count).unwrap_or(row.id);
            *count = count.saturating_add(1);
        });
        self.renew_queue_ids(queue, rows);
    }
}

/// Advances a delivery counter past every value that the lost entries of `age_ms` may have used.
pub(crate) fn advance_deliveries(count: u64, age_ms: u64) -> u64 {
    advance(count, last_delivery(count), age_ms.saturating_mul(NUMBERS_PER_MS))
}

/// Advances the FIFO sequence numbers past every one that was assigned before `now`.
pub(crate) fn skip_sequences(totals: &mut QueueTotals, now: TimestampMs) {
    let least = totals.skipped_sequences.saturating_add(MIN_SKIPPED_SEQUENCES);
    totals.skipped_sequences = now.0.saturating_mul(NUMBERS_PER_MS).max(least);
}

/// Skips a fixed fraction of the numbers between `count` and `max`, and up to as many again.
fn advance(count: u64, max: u64, extra: u64) -> u64 {
    count.saturating_add(skip(max.saturating_sub(count).wrapping_div(ID_SKIP_DIVISOR), extra))
}

/// A number from `least` to twice that.
fn skip(least: u64, extra: u64) -> u64 {
    least.saturating_add(extra.checked_rem(least).unwrap_or(0))
}

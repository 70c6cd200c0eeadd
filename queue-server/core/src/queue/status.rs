//! The status of a queue: its counts and totals. It is built from memory, without reading rows.

use tercet_machine::{Count as _, TimestampMs};

use crate::commands::volume::MessageVolume;
use crate::limits::MESSAGE_OVERHEAD_BYTES;
use crate::model::address::BlockedReason;
use crate::model::attributes::Attributes;
use crate::model::ids::QueueId;
use crate::model::totals::QueueTotals;
use crate::queue::state::Queue;

/// The status of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueStatus {
    /// Its id.
    pub queue: QueueId,
    /// Its name.
    pub name: String,
    /// Its attributes.
    pub attributes: Attributes,
    /// When it was created.
    pub created: TimestampMs,
    /// When its attributes were last changed.
    pub modified: TimestampMs,
    /// Its messages by state.
    pub counts: MessageCounts,
    /// Its cumulative counters.
    pub totals: QueueTotals,
    /// Set if its dead-letter queue was missing or full at the last attempt.
    pub dead_letter_blocked: Option<BlockedReason>,
    /// Dead letters that the dead-letter queue does not accept. It is `None` unless
    /// `dead_letter_blocked` is set.
    pub blocked_dead_letters: Option<BlockedDeadLetters>,
    /// Its use of memory.
    pub memory: MemoryUsage,
}

/// Dead letters that the dead-letter queue does not accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockedDeadLetters {
    /// Their number. Visible messages past the age limit do not count, since they can still be
    /// received.
    pub waiting: u64,
    /// Since when dead letters cannot move.
    pub since: TimestampMs,
}

/// Messages of a queue by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageCounts {
    /// Ready, including messages that wait for an earlier one of their message group.
    pub visible: u64,
    /// Leased. An expired lease counts until the next tick.
    pub leased: u64,
    /// Sent or nacked with a delay, in backoff, or waiting for the dead-letter queue.
    pub delayed: u64,
    /// Undecided half messages.
    pub half: u64,
    /// Acked, and retained for a rewind. They do not count as messages of the queue.
    pub rewindable: u64,
    /// Purged or expired, but their rows and bodies are not deleted yet.
    pub stale: u64,
    /// Messages that a running migration has not brought here yet.
    pub arriving: u64,
}

/// What a queue has in memory. It does not grow with the backlog, only with its lanes, with gaps in
/// it and with messages that are being processed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    /// Ranges of ready positions.
    pub ranges: usize,
    /// Ranges of consecutive message ids.
    pub runs: usize,
    /// Lanes besides the default one.
    pub lanes: u64,
    /// Ranges of retained positions.
    pub retained_ranges: usize,
    /// Leases and half messages.
    pub unsettled: u64,
    /// Messages that were received before, and are not in flight now.
    pub attempts: u64,
    /// The distinct times, lane by lane, at which delayed messages are due.
    pub due_times: usize,
}

/// What a queue's counters tell about its stored messages. An ack reads no row, so they do not tell
/// the bytes; see [`crate::QueueMachine::measure`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredMessages {
    /// The messages that are stored now, including those that are retained for a rewind.
    pub count: u64,
    /// All messages that have entered the queue. Only the bodies of sent ones are in its bytes.
    pub added: MessageVolume,
}

impl QueueStatus {
    /// `arriving` is the number of messages that a migration has yet to bring.
    pub(crate) fn of(queue: &Queue, arriving: u64) -> Self {
        let definition = &queue.definition;
        let dead_letter_blocked = queue.counters.dead_letter_blocked;

        Self {
            queue: queue.id,
            name: definition.name.clone(),
            attributes: definition.attributes.clone(),
            created: definition.created,
            modified: definition.modified,
            counts: MessageCounts { arriving, ..MessageCounts::of(queue) },
            totals: queue.counters.totals,
            dead_letter_blocked,
            blocked_dead_letters: dead_letter_blocked.map(|_| BlockedDeadLetters::of(queue)),
            memory: MemoryUsage::of(queue),
        }
    }
}

impl BlockedDeadLetters {
    /// The dead letters that wait for the dead-letter queue. One may be in transit, as a probe.
    pub(crate) fn of(queue: &Queue) -> Self {
        let waiting = queue.waiting.parked.dead_letters().plus(queue.leases.in_transit());
        Self { waiting, since: queue.counters.dead_letter_blocked_since }
    }
}

impl MessageCounts {
    fn of(queue: &Queue) -> Self {
        Self {
            visible: queue.lanes.visible(),
            leased: queue.leases.leased_to_consumers(),
            delayed: queue.waiting.len().plus(queue.leases.in_transit()),
            half: queue.half_messages.len(),
            rewindable: queue.retained.len(),
            stale: queue.stale(),
            arriving: 0,
        }
    }
}

impl MemoryUsage {
    fn of(queue: &Queue) -> Self {
        let (ranges, runs) = queue.index.pieces();
        Self {
            ranges,
            runs,
            lanes: queue.lanes.count(),
            retained_ranges: queue.retained.ranges(),
            unsettled: queue.leases.len().plus(queue.half_messages.len()),
            attempts: queue.attempts.len(),
            due_times: queue.waiting.delays.due_times(),
        }
    }
}

impl StoredMessages {
    /// What a quota counts of this queue.
    pub(crate) fn of(queue: &Queue) -> Self {
        let totals = &queue.counters.totals;
        let count = totals.sent.plus(totals.arrived);
        let bytes = count.saturating_mul(MESSAGE_OVERHEAD_BYTES).saturating_add(totals.sent_bytes);

        Self {
            count: queue.count().plus(queue.retained.len()),
            added: MessageVolume { count, bytes },
        }
    }
}

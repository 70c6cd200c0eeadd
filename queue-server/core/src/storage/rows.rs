//! The rows that describe a queue: its definition and its counters. Other rows are defined where
//! they are used.

use tercet_machine::{Tagged, TimestampMs};

use crate::limits::MAX_LANES;
use crate::model::address::BlockedReason;
use crate::model::attributes::Attributes;
use crate::model::ids::{MessageId, QueueId};
use crate::model::subscription::DeliveryFailure;
use crate::model::totals::QueueTotals;
use crate::order::lane::{ServiceTime, Watermarks};

/// The row of the state machine itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct MachineRow {
    /// The last assigned id of a queue or topic.
    pub(crate) last_queue: QueueId,
    /// A create with a lower fencing token is refused, see `naming::records`.
    pub(crate) min_token: u64,
    /// The greatest token or revision that this shard has seen.
    pub(crate) last_revision: u64,
    /// Whether an id that is assigned now may have been that of an earlier queue or topic.
    pub(crate) reuses_ids: bool,
    /// The next block of message ids, see `id_pool`.
    pub(crate) next_block: u64,
    pub(crate) lane_limit: LaneLimit,
    /// Messages from before this time do not expire, see `time_jumps`. Normally it is 0.
    pub(crate) held_before: TimestampMs,
}

impl Tagged for MachineRow {}

/// The limit on the lanes of all queues of a shard. It is stored, so that the replicas
/// refuse the same sends even while their releases have different defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct LaneLimit {
    pub(crate) lanes: u64,
}

impl Default for LaneLimit {
    fn default() -> Self {
        Self { lanes: MAX_LANES }
    }
}

/// The state of a queue that only management commands change.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct QueueDefinition {
    pub(crate) name: String,
    pub(crate) attributes: Attributes,
    pub(crate) created: TimestampMs,
    pub(crate) modified: TimestampMs,
    /// Whether the queue was deleted. Its rows stay until all its messages are erased.
    pub(crate) is_deleted: bool,
}

impl Tagged for QueueDefinition {}

/// Summary of the deduplication ids and idempotency keys that a queue remembers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct DedupSummary {
    /// The number of packs, see `dedup_store`.
    pub(crate) packs: u64,
    /// When a tick has to look for expired keys next. A key that was stored while the last tick
    /// was on its way may expire earlier. Its rows then stay until this time, or the next key.
    pub(crate) next_expiry: TimestampMs,
    /// Keys are numbered in the order in which they are stored. This is the next number.
    pub(crate) next_number: u64,
    /// Deduplication ids with a lower number were purged.
    pub(crate) purged_below: u64,
    pub(crate) lookup_rows: u64,
    /// The number of the newest pack.
    pub(crate) last_pack: u64,
    /// The pack that takes the next keys of the index, if they end when it does.
    pub(crate) open_pack: Option<(TimestampMs, u64)>,
    /// No key of the index is in a pack that ends later.
    pub(crate) last_indexed_end: TimestampMs,
}

/// The row that changes with almost every command: the counters, and the state of the default lane
/// (see `lanes`).
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct CountersRow {
    pub(crate) counters: QueueCounters,
    pub(crate) default_lane: (Watermarks, ServiceTime),
    /// See [`crate::order::lanes::Lanes::new_lane_start`].
    pub(crate) new_lane_start: u64,
    /// See [`crate::order::lane::NameHash`].
    pub(crate) hash_key: u64,
    /// See `lane_table`.
    pub(crate) lane_generation: u32,
    /// See `retained`.
    pub(crate) retained_generation: u32,
}

impl Tagged for CountersRow {}

/// The time was set back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct SetBack {
    /// The wrong time.
    pub(crate) from: TimestampMs,
    pub(crate) by_ms: u64,
    /// The due time and the id from which the delayed messages have yet to be checked. A corrected
    /// one moves before it, so none is corrected twice.
    pub(crate) unchecked: (TimestampMs, MessageId),
}

/// Counters over all lanes of a queue.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct QueueCounters {
    /// The counter from which the next message id is built.
    pub(crate) next_message: u64,
    /// The counter from which the next receipt is built.
    pub(crate) next_delivery: u64,
    /// When to try again to move messages that are dead letters because of their age, after an
    /// attempt was blocked.
    pub(crate) age_retry_at: TimestampMs,
    /// The number of purges that dropped delayed messages. It is part of the key of a delayed
    /// message, so a message with a lower generation was purged.
    pub(crate) delay_generation: u32,
    /// Delayed messages of earlier generations that have not been erased yet.
    pub(crate) stale_delays: u64,
    /// Set if the dead-letter queue was missing or full at the last attempt.
    pub(crate) dead_letter_blocked: Option<BlockedReason>,
    /// Since when dead letters cannot move.
    pub(crate) dead_letter_blocked_since: TimestampMs,
    /// For the queue of a subscription: its failed deliveries since the last successful one.
    pub(crate) failing: Option<DeliveryFailure>,
    pub(crate) dedup_ids: DedupSummary,
    pub(crate) totals: QueueTotals,
    /// A copy of [`MachineRow::held_before`].
    pub(crate) held_before: TimestampMs,
    /// The time was set back to this, and the queue has not been empty since. So its messages may
    /// have times in the future.
    pub(crate) set_back_to: Option<TimestampMs>,
    /// The last set-back, until the delays that began at the wrong time are corrected.
    pub(crate) misdated_delays: Option<SetBack>,
}

impl Default for QueueCounters {
    fn default() -> Self {
        Self {
            next_message: 1,
            next_delivery: 1,
            age_retry_at: TimestampMs(0),
            delay_generation: 0,
            stale_delays: 0,
            dead_letter_blocked: None,
            dead_letter_blocked_since: TimestampMs(0),
            failing: None,
            dedup_ids: DedupSummary::default(),
            totals: QueueTotals::default(),
            held_before: TimestampMs(0),
            set_back_to: None,
            misdated_delays: None,
        }
    }
}

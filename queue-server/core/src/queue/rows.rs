//! The rows that describe a queue: its definition and its counters. Other rows are defined where
//! they are used.

use tercet_machine::{Tagged, TimestampMs};

use crate::model::address::BlockedReason;
use crate::model::attributes::Attributes;
use crate::model::subscription::DeliveryFailure;
use crate::model::totals::QueueTotals;
use crate::parts::dedup::store::DedupSummary;
use crate::parts::ready::lanes::LanesSummary;
use crate::parts::throttle::ThrottleSummary;
use crate::parts::waiting::WaitingSummary;

/// The state of a queue that only management commands change.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct QueueDefinition {
    #[bilrost(1)]
    pub(crate) name: String,
    #[bilrost(2)]
    pub(crate) attributes: Attributes,
    #[bilrost(3)]
    pub(crate) created: TimestampMs,
    #[bilrost(4)]
    pub(crate) modified: TimestampMs,
    /// Whether the queue was deleted. Its rows stay until all its messages are erased.
    #[bilrost(5)]
    pub(crate) is_deleted: bool,
}

impl Tagged for QueueDefinition {}

/// The row that changes with almost every command: the counters, and a summary of each part.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct CountersRow {
    #[bilrost(1)]
    pub(crate) counters: QueueCounters,
    #[bilrost(2)]
    pub(crate) lanes: LanesSummary,
    #[bilrost(3)]
    pub(crate) waiting: WaitingSummary,
    #[bilrost(4)]
    pub(crate) throttle: ThrottleSummary,
    #[bilrost(5)]
    pub(crate) dedup: DedupSummary,
    /// See `retained`.
    #[bilrost(6)]
    pub(crate) retained_generation: u32,
}

impl Tagged for CountersRow {}

/// Counters over all lanes of a queue.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct QueueCounters {
    /// The counter from which the next message id is built.
    #[bilrost(1)]
    pub(crate) next_message: u64,
    /// The counter from which the next receipt is built.
    #[bilrost(2)]
    pub(crate) next_delivery: u64,
    /// When to try again to move dead letters, after an attempt was blocked.
    #[bilrost(3)]
    pub(crate) dead_letter_retry_at: TimestampMs,
    /// Set if the dead-letter queue was missing or full at the last attempt.
    #[bilrost(4)]
    pub(crate) dead_letter_blocked: Option<BlockedReason>,
    /// Since when dead letters cannot move.
    #[bilrost(5)]
    pub(crate) dead_letter_blocked_since: TimestampMs,
    /// For the queue of a subscription: its failed deliveries since the last successful one.
    #[bilrost(6)]
    pub(crate) failing: Option<DeliveryFailure>,
    #[bilrost(7)]
    pub(crate) totals: QueueTotals,
    /// Messages from before this time do not expire. It is a copy of the shard's value.
    #[bilrost(8)]
    pub(crate) suspended_before: TimestampMs,
    /// The time was set back to this, and the queue has not been empty since. So its messages may
    /// have times in the future.
    #[bilrost(9)]
    pub(crate) set_back_to: Option<TimestampMs>,
    /// For the queue of a subscription: the end of its last pause.
    #[bilrost(10)]
    pub(crate) resumed_at: TimestampMs,
    /// When a message last expired, or was given up by a subscription.
    #[bilrost(11)]
    pub(crate) last_expiry: TimestampMs,
    /// The messages that had expired until then, since the last gap of `RECENT_EXPIRY_MS`.
    #[bilrost(12)]
    pub(crate) recently_expired: u64,
    /// Whether a message that has expired in another queue has arrived since this one was last
    /// empty.
    #[bilrost(13)]
    pub(crate) has_expired_arrivals: bool,
}

impl Default for QueueCounters {
    fn default() -> Self {
        Self {
            next_message: 1,
            next_delivery: 1,
            dead_letter_retry_at: TimestampMs(0),
            dead_letter_blocked: None,
            dead_letter_blocked_since: TimestampMs(0),
            failing: None,
            totals: QueueTotals::default(),
            suspended_before: TimestampMs(0),
            set_back_to: None,
            resumed_at: TimestampMs(0),
            last_expiry: TimestampMs(0),
            recently_expired: 0,
            has_expired_arrivals: false,
        }
    }
}

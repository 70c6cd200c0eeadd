//! The history of one simulation run: the replies that the queue's clients received. It contains
//! nothing of the replicas' internal state. `invariants` checks it at the end of the run.
//!
//! Machine time is the timestamp that the leader writes into each log entry. It is the only clock
//! of the state machine.

use tercet_machine::TimestampMs;
use tercet_queue_core::{DeliveryNumber, MessageId};

/// The log indexes at which a command may have been applied, inclusive.
///
/// The reply to a first attempt has the exact index. A retry may get the memoized reply of an
/// earlier attempt. Its command then lies somewhere between the last index that any client saw
/// before the call, and the retry's own entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IndexRange {
    pub(crate) from: u64,
    pub(crate) to: u64,
}

impl IndexRange {
    /// Whether all of this range is before `later`.
    pub(crate) const fn is_before(self, later: Self) -> bool {
        self.to < later.from
    }

    pub(crate) const fn is_exact(self) -> bool {
        self.from == self.to
    }
}

/// The number in a message's body, which identifies the message. The high 32 bits are the
/// producer's id, and the low 32 bits are a counter.
pub(crate) type MessageNumber = u64;

/// The queues of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TestQueue {
    /// Has delays, deduplication and a dead-letter policy.
    Standard,
    /// Has message groups.
    Ordered,
    /// Receives the dead letters of `Standard`.
    DeadLetters,
}

impl TestQueue {
    /// In the order of creation. The dead-letter queue must exist first.
    pub(crate) const ALL: [Self; 3] = [Self::DeadLetters, Self::Standard, Self::Ordered];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Standard => "standard",
            Self::Ordered => "ordered",
            Self::DeadLetters => "dead",
        }
    }
}

/// An acknowledged send of one message.
#[derive(Clone, Debug)]
pub(crate) struct SendEvent {
    pub(crate) number: MessageNumber,
    pub(crate) id: MessageId,
    pub(crate) at: IndexRange,
    pub(crate) delay_ms: u64,
    /// The message group. The messages of one group must be delivered in order.
    pub(crate) group: Option<u64>,
}

/// The delivery of a message to a consumer.
#[derive(Clone, Debug)]
pub(crate) struct DeliveryEvent {
    pub(crate) test_queue: TestQueue,
    pub(crate) id: MessageId,
    /// The number in the body, or `None` if no running replica had the body.
    pub(crate) number: Option<MessageNumber>,
    pub(crate) receipt: DeliveryNumber,
    pub(crate) at: IndexRange,
    /// The machine time of the entry that delivered the message.
    pub(crate) timestamp: TimestampMs,
    /// The end of the lease.
    pub(crate) deadline: TimestampMs,
}

/// How a consumer ends a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settlement {
    /// The message is deleted.
    Ack,
    /// The message becomes visible again after the delay.
    Release { delay_ms: u64 },
}

/// An ack or a release. `at` is `None` if the outcome is unknown.
#[derive(Clone, Debug)]
pub(crate) struct SettleEvent {
    pub(crate) id: MessageId,
    pub(crate) receipt: DeliveryNumber,
    pub(crate) settlement: Settlement,
    pub(crate) at: Option<IndexRange>,
}

/// A lease extension.
#[derive(Clone, Debug)]
pub(crate) struct ExtendEvent {
    pub(crate) receipt: DeliveryNumber,
    /// The position in the log and the new deadline, or `None` if the outcome is unknown.
    pub(crate) outcome: Option<(IndexRange, TimestampMs)>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub(crate) sent: Vec<SendEvent>,
    pub(crate) delivered: Vec<DeliveryEvent>,
    pub(crate) settled: Vec<SettleEvent>,
    pub(crate) extended: Vec<ExtendEvent>,
    /// Log indexes with their machine time, taken from replies.
    pub(crate) timestamps: Vec<(u64, TimestampMs)>,
    /// Violations found during the run.
    pub(crate) violations: Vec<String>,
    /// Number of requests that were given up with an unknown outcome.
    pub(crate) unknown_outcomes: u64,
}

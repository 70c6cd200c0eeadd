//! The events that a queue records if its `trace` attribute is set: what happened to a message, or
//! to the queue as a whole.

use tercet_machine::{Tagged, TimestampMs};

use crate::model::ids::{MessageId, QueueId};

/// What happened. Each variant documents the meaning of [`QueueEvent::detail`] ("Detail") and
/// [`QueueEvent::other`] ("Other queue"). A *position* locates a message in its queue, and a *lane*
/// is an ordered list of messages within a queue.
///
/// A detail that is a time or a deadline is in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, bilrost::Enumeration)]
pub enum EventKind {
    /// Sent. Detail: its position, or 0 if it is delayed.
    Sent = 1,
    /// Sent with a delay. Detail: when the delay ends.
    Delayed = 2,
    /// Became visible after a delay or a nack. Detail: its position.
    Visible = 3,
    /// Received. Detail: the receipt.
    Received = 4,
    /// Its lease was extended or shortened. Detail: the new deadline.
    Extended = 5,
    /// Nacked (the API calls it released), not as a failure. Detail: the delay in milliseconds.
    Nacked = 6,
    /// Nacked as a failure. Detail: the delay in milliseconds.
    Failed = 7,
    /// Its lease expired. Detail: the receipt.
    LeaseEnded = 8,
    /// Moved to a dead-letter queue. Detail: the limit that it reached, 0 for receives, 1 for
    /// failures, 2 for age and 3 for the retention. Other queue: the dead-letter queue.
    DeadLettered = 9,
    /// Came from another queue. Detail: its position, or 0 if it is delayed. Other queue: where
    /// it came from.
    Arrived = 10,
    /// Moved back from a dead-letter queue. Other queue: where it went.
    Redriven = 11,
    /// Acked. Detail: 1 if it is kept for a rewind, else 0.
    Acked = 12,
    /// Made visible again by a rewind. Recorded for the whole queue. Detail: a position; the
    /// retained messages of its lane were restored from there on.
    Rewound = 13,
    /// Purged. If it is recorded for the whole queue, it applies to all its messages.
    Purged = 14,
    /// Outlived the retention. If it is recorded for the whole queue, the detail is a position, and
    /// the visible messages below it in its lane have expired.
    Expired = 15,
    /// Sent as a half message. Detail: when the first transaction check is due.
    HalfSent = 16,
    /// Committed. Detail: its position.
    Committed = 17,
    /// Rolled back.
    RolledBack = 18,
    /// It was checked with its producer. Detail: the number of checks so far.
    Checked = 19,
    /// Sent again, and not stored twice. The event is recorded for the original message.
    Duplicate = 21,
    /// Could not move to its dead-letter queue. Detail: when it is tried again.
    DeadLetterBlocked = 22,
    /// Deleted by an operator: by its id, or by a redrive.
    Deleted = 23,
    /// Retried by its id.
    Retried = 24,
    /// Moved by its id. Other queue: where it went.
    Moved = 25,
}

bilrost::empty_state_via_for_overwrite!(EventKind);

/// One event of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueEvent {
    /// The queue.
    pub queue: QueueId,
    /// Its number in the queue. Later events have higher numbers.
    pub number: u64,
    /// When it happened.
    pub time: TimestampMs,
    /// The message, or `None` for an event of the whole queue.
    pub message: Option<MessageId>,
    /// What happened.
    pub kind: EventKind,
    /// A number that depends on the kind, see [`EventKind`].
    pub detail: u64,
    /// The queue that the message came from or moved to, see [`EventKind`].
    pub other: Option<QueueId>,
}

/// An event without its number. This is also the value of its row.
#[derive(Clone, Copy, Debug, bilrost::Message)]
pub(crate) struct NewEvent {
    #[bilrost(1)]
    pub(crate) time: TimestampMs,
    /// The message, or 0 for an event of the whole queue.
    #[bilrost(2)]
    pub(crate) id: MessageId,
    #[bilrost(3)]
    pub(crate) kind: EventKind,
    #[bilrost(4)]
    pub(crate) detail: u64,
    /// The queue that the message came from or moved to, or 0 if there is none in this shard.
    #[bilrost(5)]
    pub(crate) other: QueueId,
}

impl Tagged for NewEvent {}

impl NewEvent {
    pub(crate) const fn new(
        time: TimestampMs,
        id: MessageId,
        kind: EventKind,
        detail: u64,
    ) -> Self {
        Self { time, id, kind, detail, other: QueueId(0) }
    }

    /// An event of the whole queue.
    pub(crate) const fn of_queue(time: TimestampMs, kind: EventKind, detail: u64) -> Self {
        Self::new(time, MessageId(0), kind, detail)
    }

    pub(crate) const fn with_other(self, other: QueueId) -> Self {
        Self { other, ..self }
    }

    pub(crate) fn into_event(self, queue: QueueId, number: u64) -> QueueEvent {
        let Self { time, id, kind, detail, other } = self;
        let message = if id == MessageId(0) { None } else { Some(id) };
        let other = if other == QueueId(0) { None } else { Some(other) };
        QueueEvent { queue, number, time, message, kind, detail, other }
    }
}

//! What the source and the target of a migration send each other. A migration moves a queue to
//! another shard (see `migration`). The records go through the outbox, which delivers
//! each exactly once. All records of one queue use the same outbox stream, so they arrive in order.
//! In the records, `target` is the id of the queue at the target, and `number` identifies the
//! migration at its source.
//!
//! ```text
//!  source ─ create ───────────────────────────────────────────> target
//!         <─────────────────────────── created, or rejected ─
//!         ─ dedup ids… messages (leased, half) open ──────────> ── location ──> directory
//!         ─ messages (ready, waiting) … done ─────────────────>
//!         ─ cancel ───────────────────────────────────────────>
//! ```

use bytes::Bytes;
use tercet_machine::{Key, TimestampMs};

use crate::model::attempts::DeliveryAttempts;
use crate::model::delay::DelayKey;
use crate::model::handover::{Handover, NewQueueRequest};
use crate::model::ids::{DeliveryNumber, MessageId, QueueId};
use crate::model::message::MessageRow;
use crate::model::refusal::Refusal;
use crate::model::schedule::Schedule;
use crate::model::totals::QueueTotals;
use crate::parts::dedup::DedupEntry;
use crate::parts::dedup::store::DedupSummary;
use crate::parts::throttle::windows::RateWindow;
use crate::parts::waiting::parked::Parking;
use crate::storage::keys;

/// A record between the two shards. Tags 1, 10 to 12, 14 and 16 are used by
/// [`crate::commands::outbox_record::OutboxRecord`].
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub(crate) enum MigrationMessage {
    /// Requests that the target create the queue.
    #[bilrost(2)]
    Create(NewQueueRequest),
    /// The target has created the queue.
    #[bilrost(tag(3), message)]
    Created {
        #[bilrost(1)]
        number: u64,
        #[bilrost(2)]
        name: String,
        #[bilrost(3)]
        target: QueueId,
    },
    /// The target cannot take the queue.
    #[bilrost(tag(4), message)]
    Rejected {
        #[bilrost(1)]
        number: u64,
        #[bilrost(2)]
        refusal: Refusal,
    },
    /// The migration was cancelled. The target deletes its copy, and the queue stays at the source.
    #[bilrost(tag(5), message)]
    Cancel {
        #[bilrost(1)]
        target: QueueId,
    },
    /// Deduplication ids and idempotency keys that the queue remembers.
    #[bilrost(tag(6), message)]
    DedupIds {
        #[bilrost(1)]
        target: QueueId,
        #[bilrost(2)]
        ids: Vec<DedupEntry>,
    },
    /// One message of the queue.
    #[bilrost(7)]
    Message(Box<MigratedMessage>),
    /// From now on the target owns the queue.
    #[bilrost(8)]
    Open(OpenQueueRequest),
    /// All messages were sent.
    #[bilrost(tag(9), message)]
    Done {
        #[bilrost(1)]
        target: QueueId,
    },
    /// Some of the queue's rate windows and schedules. The schedules arrive before the queue is
    /// opened, and so do the windows unless there are very many.
    #[bilrost(tag(13), message)]
    Controls {
        #[bilrost(1)]
        target: QueueId,
        #[bilrost(2)]
        windows: Vec<RateWindow>,
        #[bilrost(3)]
        schedules: Vec<Schedule>,
    },
    /// After the recovery of either shard: the target still waits for the rest of this queue.
    #[bilrost(15)]
    Arriving(WaitingTarget),
    /// After a recovery: the sender has a queue whose name is said to belong to this shard. See
    /// `migration::strays`.
    #[bilrost(17)]
    Claim(Claim),
    /// The sender was recovered, and has forgotten the queues that it created after this one. See
    /// `migration::forgotten`.
    #[bilrost(tag(18), message)]
    Forgotten {
        #[bilrost(1)]
        last_known: QueueId,
    },
    /// The answer to `Forgotten`, once for each such queue that the sender has handed over.
    #[bilrost(tag(19), message)]
    Reminder {
        #[bilrost(1)]
        target: QueueId,
        #[bilrost(2)]
        handover: Box<Handover>,
    },
    /// The end of the answer to `Forgotten`.
    #[bilrost(tag(20), message)]
    Reminded {},
}

impl MigrationMessage {
    /// The queue at the target, if this record is part of its contents.
    pub(crate) fn target_mut(&mut self) -> Option<&mut QueueId> {
        match self {
            Self::Cancel { target }
            | Self::DedupIds { target, .. }
            | Self::Controls { target, .. }
            | Self::Open(OpenQueueRequest { target, .. })
            | Self::Done { target } => Some(target),
            Self::Message(message) => Some(&mut message.target),
            _ => None,
        }
    }
}

tercet_machine::tagged_enum!(MigrationMessage::Cancel { target });

/// See [`MigrationMessage::Arriving`].
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct WaitingTarget {
    #[bilrost(1)]
    pub(crate) name: String,
    #[bilrost(2)]
    pub(crate) target: QueueId,
    #[bilrost(3)]
    pub(crate) is_open: bool,
    /// See [`crate::OutgoingMigration::revision`].
    #[bilrost(4)]
    pub(crate) revision: u64,
}

/// See [`MigrationMessage::Claim`].
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct Claim {
    #[bilrost(1)]
    pub(crate) name: String,
    #[bilrost(2)]
    pub(crate) modified: TimestampMs,
    #[bilrost(3)]
    pub(crate) revision: u64,
    /// A migration keeps this time, so it tells an old copy from another queue with the same name.
    #[bilrost(4)]
    pub(crate) created: TimestampMs,
}

/// The counters with which the target continues.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct OpenQueueRequest {
    #[bilrost(1)]
    pub(crate) target: QueueId,
    #[bilrost(2)]
    pub(crate) next_delivery: u64,
    /// The number of messages that the source has not sent yet.
    #[bilrost(3)]
    pub(crate) left: u64,
    #[bilrost(4)]
    pub(crate) totals: QueueTotals,
    #[bilrost(5)]
    pub(crate) dedup_ids: DedupSummary,
    /// Whether some of the messages that are left were received before.
    #[bilrost(6)]
    pub(crate) has_received_left: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct MigratedMessage {
    #[bilrost(1)]
    pub(crate) target: QueueId,
    #[bilrost(2)]
    pub(crate) state: MigratedState,
    #[bilrost(3)]
    pub(crate) row: MessageRow,
    #[bilrost(4)]
    pub(crate) body: Bytes,
    /// The time of the source.
    #[bilrost(5)]
    pub(crate) sent_at: TimestampMs,
}

/// The state of a message that is migrated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
pub(crate) enum MigratedState {
    #[bilrost(tag(1), message)]
    Ready {
        #[bilrost(1)]
        attempts: DeliveryAttempts,
    },
    #[bilrost(tag(2), message)]
    Delayed,
    #[bilrost(tag(3), message)]
    Leased {
        #[bilrost(1)]
        delivery: DeliveryNumber,
        #[bilrost(2)]
        deadline: TimestampMs,
        #[bilrost(3)]
        attempts: DeliveryAttempts,
        #[bilrost(4)]
        length_ms: u32,
    },
    /// An uncommitted transactional message. `next` is when it is checked next.
    #[bilrost(tag(4), message)]
    Half {
        #[bilrost(1)]
        next: TimestampMs,
        #[bilrost(2)]
        checks: u32,
        #[bilrost(3)]
        first_check: TimestampMs,
    },
    #[bilrost(tag(5), message)]
    Parked {
        #[bilrost(1)]
        attempts: DeliveryAttempts,
        #[bilrost(2)]
        parking: Parking,
    },
}

tercet_machine::tagged_enum!(MigratedState::Delayed);

/// One step of a migration.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct MigrationBatch {
    /// The number of earlier steps. The batch is ignored if the migration has advanced since.
    #[bilrost(1)]
    pub step: u64,
    /// Whether `packs` ends with the last one that has to be sent.
    #[bilrost(2)]
    pub is_last_pack: bool,
    /// Packs of deduplication ids, in order.
    #[bilrost(3)]
    pub packs: Vec<(TimestampMs, u64)>,
    /// Messages, in the order in which they are sent.
    #[bilrost(4)]
    pub messages: Vec<MigratingMessage>,
}

/// A message of a migration batch, with its body. The body is empty if a recovery has lost it.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum MigratingMessage {
    /// A visible or parked message.
    #[bilrost(tag(1), message)]
    Unleased {
        /// Its position.
        #[bilrost(1)]
        seq: u64,
        /// Its body.
        #[bilrost(2)]
        body: Bytes,
    },
    /// A delayed message.
    #[bilrost(tag(2), message)]
    Delayed {
        /// Its key.
        #[bilrost(1)]
        key: DelayKey,
        /// Its body.
        #[bilrost(2)]
        body: Bytes,
    },
    /// A leased message.
    #[bilrost(tag(3), message)]
    Leased {
        /// The delivery.
        #[bilrost(1)]
        delivery: DeliveryNumber,
        /// Its position.
        #[bilrost(2)]
        seq: u64,
        /// Its body.
        #[bilrost(3)]
        body: Bytes,
    },
    /// A half message.
    #[bilrost(tag(4), message)]
    Half {
        /// Its id.
        #[bilrost(1)]
        id: MessageId,
        /// Its body.
        #[bilrost(2)]
        body: Bytes,
    },
}

tercet_machine::tagged_enum!(MigratingMessage::Unleased { seq, body });

impl MigratingMessage {
    /// Adds the keys to prefetch for the message.
    fn keys(&self, queue: QueueId, prefetch: &mut Vec<Key>) {
        match self {
            Self::Unleased { seq, .. } | Self::Leased { seq, .. } => {
                keys::prefetch_message(queue, *seq, prefetch);
            }
            Self::Delayed { key, .. } => prefetch.push(keys::delayed(queue, *key)),
            Self::Half { id, .. } => prefetch.push(keys::half(queue, *id)),
        }
    }

    pub(crate) const fn body(&self) -> &Bytes {
        match self {
            Self::Unleased { body, .. }
            | Self::Delayed { body, .. }
            | Self::Leased { body, .. }
            | Self::Half { body, .. } => body,
        }
    }
}

impl MigrationBatch {
    /// Adds the keys to prefetch: the rows that `apply` may read.
    pub(crate) fn keys(&self, queue: QueueId, prefetch: &mut Vec<Key>) {
        prefetch.extend(self.packs.iter().map(|pack| keys::dedup_pack(queue, *pack)));
        for message in &self.messages {
            message.keys(queue, prefetch);
        }
    }
}

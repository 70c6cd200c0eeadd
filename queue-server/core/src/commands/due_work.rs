//! The items of a tick. The leader finds the work that is due (see `work_finder`). Each replica
//! then checks every item again, against its state and the timestamp of the log entry.
//!
//! An item identifies the rows that `apply` may read, since a replica reads the rows of a batch in
//! advance. An item does nothing if its message was acked, extended or purged meanwhile.

use bytes::Bytes;
use tercet_machine::{Key, TimestampMs};

use crate::commands::migration::MigrationBatch;
use crate::limits::{
    MAX_CORRECTED_DELAYS, MAX_ERASED_EVENTS, MAX_FORWARD_BATCH, MAX_MIGRATION_DEDUP_IDS,
    MAX_MIGRATION_MESSAGES, MAX_REDRIVE_CANDIDATES, MAX_TICK_DEDUP_IDS,
};
use crate::model::address::BlockedReason;
use crate::model::delay::DelayKey;
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::storage::keys;

/// One item of a tick.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum DueWork {
    /// A lease has expired.
    #[bilrost(tag(1), message)]
    Lease {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The delivery.
        #[bilrost(2)]
        delivery: DeliveryNumber,
        /// The message's position.
        #[bilrost(3)]
        seq: u64,
    },
    /// The delay of a sent message has ended, or the queue was purged.
    #[bilrost(tag(2), message)]
    Delay {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The message.
        #[bilrost(2)]
        key: DelayKey,
    },
    /// The message at `seq` and all before it in its lane have outlived the retention. The leader
    /// also lists the first message that has not expired. That item drops nothing, and only sets
    /// when a tick visits the lane next.
    #[bilrost(tag(3), message)]
    Expire {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The message's position.
        #[bilrost(2)]
        seq: u64,
    },
    /// The rows and bodies of purged or expired messages can be deleted.
    #[bilrost(tag(4), message)]
    Erase {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
    },
    /// Packs of deduplication ids and idempotency keys have ended. The leader also lists the first
    /// pack that has not. That one is not deleted, and only sets when a tick looks at the packs
    /// next.
    #[bilrost(tag(5), message)]
    DedupPacks {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The end and the number of each pack, in order.
        #[bilrost(2)]
        packs: Vec<(TimestampMs, u64)>,
    },
    /// As `Expire`, for acked messages that are retained for a rewind.
    #[bilrost(tag(7), message)]
    ExpireRetained {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The message's position.
        #[bilrost(2)]
        seq: u64,
    },
    /// Erases the oldest events of a queue, which exceed the age or count limit. The range may
    /// include the first event that is kept; its timestamp sets the next due time.
    #[bilrost(tag(8), message)]
    Events {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The number of the first event that is not erased yet.
        #[bilrost(2)]
        from: u64,
        /// The end of the range, exclusive.
        #[bilrost(3)]
        to: u64,
    },
    /// The message at `seq` is parked as a dead letter, or it is visible and too old.
    #[bilrost(tag(9), message)]
    DeadLetter {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The message's position.
        #[bilrost(2)]
        seq: u64,
        /// Its body, if the dead-letter queue is in another shard.
        #[bilrost(3)]
        body: Option<Bytes>,
    },
    /// A message of a subscription is ready to be forwarded to the endpoint queue.
    #[bilrost(tag(10), message)]
    Forward {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The message's position.
        #[bilrost(2)]
        seq: u64,
        /// Its body, if the endpoint is in another shard.
        #[bilrost(3)]
        body: Option<Bytes>,
        /// Its deduplication id, if it has one and the endpoint is in this shard.
        #[bilrost(4)]
        lookup: Option<DedupLookup>,
    },
    /// The next step of a redrive.
    #[bilrost(tag(11), message)]
    Redrive {
        /// The queue that is redriven.
        #[bilrost(1)]
        queue: QueueId,
        /// The messages.
        #[bilrost(2)]
        batch: RedriveBatch,
    },
    /// The next step of a migration to another shard.
    #[bilrost(tag(12), message)]
    Migrate {
        /// The queue that is migrated.
        #[bilrost(1)]
        queue: QueueId,
        /// The messages.
        #[bilrost(2)]
        batch: MigrationBatch,
    },
    /// A migration to this shard has ended, and further message groups can deliver the
    /// messages that were sent meanwhile.
    #[bilrost(tag(13), message)]
    ResumeLanes {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
    },
    /// A subscription was not confirmed in time, or was removed and delivers nothing more.
    #[bilrost(tag(14), message)]
    EndSubscription {
        /// Its queue.
        #[bilrost(1)]
        queue: QueueId,
    },
    /// Deliveries no longer count towards their rates.
    #[bilrost(tag(15), message)]
    RateSlots {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
    },
    /// The time was set back, and these delays began at the wrong time.
    #[bilrost(tag(16), message)]
    CorrectDelays {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The messages.
        #[bilrost(2)]
        delayed: Vec<DelayKey>,
        /// Where the search for them has begun.
        #[bilrost(3)]
        from: DelayKey,
        /// Where it continues, unless it has reached the end.
        #[bilrost(4)]
        next: Option<DelayKey>,
    },
    /// The backoff of a parked message has ended, or the delay with which it was nacked.
    #[bilrost(tag(17), message)]
    Wake {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The message's position.
        #[bilrost(2)]
        seq: u64,
    },
    /// The first messages of a message group in a subscription are ready to be forwarded to another
    /// shard.
    #[bilrost(tag(18), message)]
    ForwardBatch {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The position and the body of each, in order.
        #[bilrost(2)]
        copies: Vec<(u64, Bytes)>,
    },
    /// Removes the overrides whose time is over.
    #[bilrost(tag(19), message)]
    EndOverrides {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
    },
    /// The leader does not let messages leave the queue now. The later items of the tick move none.
    #[bilrost(tag(20), message)]
    Block {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// Why.
        #[bilrost(2)]
        reason: BlockedReason,
        /// Whether this concerns the copies that a subscription delivers, and not dead letters.
        #[bilrost(3)]
        is_forward: bool,
    },
    /// A message cannot be delivered or moved to another shard, because a recovery has lost its
    /// body. It is dropped even if it is leased, and counted as lost.
    #[bilrost(tag(21), message)]
    MissingBody {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The message's position.
        #[bilrost(2)]
        seq: u64,
    },
}

tercet_machine::tagged_enum!(DueWork::Erase { queue });

/// A deduplication id that is looked up when a message enters a queue.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct DedupLookup {
    /// The queue.
    #[bilrost(1)]
    pub queue: QueueId,
    /// The message group.
    #[bilrost(2)]
    pub group: String,
    /// The deduplication id.
    #[bilrost(3)]
    pub id: String,
}

/// The part of a queue that one step of a redrive has scanned.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct RedriveBatch {
    /// The position at which the scan started. It must equal the cursor of the job, or the step is
    /// ignored.
    #[bilrost(1)]
    pub from: u64,
    /// The position at which the scan ended, exclusive. It is `u64::MAX` if the scan reached the
    /// end of the queue.
    #[bilrost(2)]
    pub to: u64,
    /// The messages that match, in the order of positions.
    #[bilrost(3)]
    pub candidates: Vec<RedriveCandidate>,
}

/// A message that matches the filter of a redrive.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct RedriveCandidate {
    /// Its position.
    #[bilrost(1)]
    pub seq: u64,
    /// Its body, if it moves to another shard.
    #[bilrost(2)]
    pub body: Option<Bytes>,
}

impl DueWork {
    /// Whether a list is longer than any that a leader proposes.
    pub(crate) const fn is_too_large(&self) -> bool {
        match self {
            Self::DedupPacks { packs, .. } => packs.len() > MAX_TICK_DEDUP_IDS,
            Self::CorrectDelays { delayed, .. } => delayed.len() > MAX_CORRECTED_DELAYS,
            Self::ForwardBatch { copies, .. } => copies.len() > MAX_FORWARD_BATCH,
            Self::Redrive { batch, .. } => batch.candidates.len() > MAX_REDRIVE_CANDIDATES,
            Self::Migrate { batch, .. } => {
                batch.packs.len() > MAX_MIGRATION_DEDUP_IDS
                    || batch.messages.len() > MAX_MIGRATION_MESSAGES
            }
            _ => false,
        }
    }

    /// How much of a tick's budget it uses. Units: messages.
    pub(crate) const fn cost(&self) -> usize {
        match self {
            Self::ForwardBatch { copies, .. } => copies.len(),
            _ => 1,
        }
    }

    /// The position of the message, if the item is about one that has a position.
    pub(crate) const fn position(&self) -> Option<(QueueId, u64)> {
        match self {
            Self::Lease { queue, seq, .. }
            | Self::Wake { queue, seq }
            | Self::Expire { queue, seq }
            | Self::ExpireRetained { queue, seq }
            | Self::DeadLetter { queue, seq, .. }
            | Self::Forward { queue, seq, .. } => Some((*queue, *seq)),
            Self::Delay { .. }
            | Self::DedupPacks { .. }
            | Self::Erase { .. }
            | Self::Events { .. }
            | Self::Redrive { .. }
            | Self::ResumeLanes { .. }
            | Self::RateSlots { .. }
            | Self::EndOverrides { .. }
            | Self::MissingBody { .. }
            | Self::Block { .. }
            | Self::ForwardBatch { .. }
            | Self::CorrectDelays { .. }
            | Self::EndSubscription { .. }
            | Self::Migrate { .. } => None,
        }
    }

    /// Adds the keys to prefetch: the rows that `apply` may read for this item, besides those of a
    /// [`DedupLookup`].
    pub(crate) fn keys(&self, prefetch: &mut Vec<Key>) {
        match self {
            Self::Redrive { queue, batch } => {
                for candidate in &batch.candidates {
                    keys::prefetch_message(*queue, candidate.seq, prefetch);
                }
            }
            Self::Delay { queue, key } => prefetch.push(keys::delayed(*queue, *key)),
            Self::CorrectDelays { queue, delayed, .. } => {
                prefetch.extend(delayed.iter().map(|key| keys::delayed(*queue, *key)));
            }
            Self::ForwardBatch { queue, copies } => {
                for (seq, _) in copies {
                    keys::prefetch_message(*queue, *seq, prefetch);
                }
            }
            Self::DedupPacks { queue, packs } => {
                prefetch.extend(packs.iter().map(|pack| keys::dedup_pack(*queue, *pack)));
            }
            Self::Migrate { queue, batch } => batch.keys(*queue, prefetch),
            Self::Events { queue, from, to } => {
                let to = (*to).min(from.saturating_add(MAX_ERASED_EVENTS));
                prefetch.extend((*from..to).map(|number| keys::event(*queue, number)));
            }
            _ => {
                if let Some((queue, seq)) = self.position() {
                    keys::prefetch_message(queue, seq, prefetch);
                }
            }
        }
    }
}

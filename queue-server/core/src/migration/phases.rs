//! The state of a queue's migration to another shard, as its source and its target
//! store it.
//!
//! ```text
//!  source   Requested ──accepted──> DedupIds ──cutover──> Leases ──open──> Backlog ──> Done
//!             ├── rejected ──> Rejected     │ from the cutover on, the target owns the queue
//!             └── cancelled ─> Cancelled <──┘ until the cutover
//!  target           created ────────────────────────────> open ──────────────────> complete
//! ```
//!
//! The *cutover* is the point at which the source stops serving the queue and the migration can no
//! longer be cancelled. A finished migration stays as a redirect to the new shard, until a queue
//! with this name is migrated back, or the name is freed.

use tercet_machine::{Destination, ShardId, Tagged, TimestampMs};

use crate::model::handover::Handover;
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::refusal::Refusal;
use crate::queue::duplicates::DedupCopyTarget;
use crate::shard::outbox::outbox_stream;
use crate::storage::keys::DedupPack;

/// The progress of a migration at its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum MigrationPhase {
    /// Waiting for the target to create the queue. The source still serves clients.
    #[bilrost(tag(1), message)]
    Requested,
    /// Deduplication ids are being sent. The source still serves clients.
    #[bilrost(tag(2), message)]
    DedupIds,
    /// After the cutover, the messages that clients may settle are sent: received and half ones.
    /// Clients cannot use the queue until the target opens it.
    #[bilrost(tag(3), message)]
    Leases,
    /// The target serves clients; the remaining messages are being sent.
    #[bilrost(tag(4), message)]
    Backlog,
    /// The target has all messages.
    #[bilrost(tag(5), message)]
    Done,
    /// The target cannot take the queue, which stayed here.
    #[bilrost(6)]
    Rejected(Refusal),
    /// The migration was cancelled, or the queue was deleted.
    #[bilrost(tag(7), message)]
    Cancelled,
}

tercet_machine::tagged_enum!(MigrationPhase::Requested);

impl MigrationPhase {
    /// Whether the migration has not ended.
    #[must_use]
    pub const fn is_running(self) -> bool {
        matches!(self, Self::Requested) || self.is_sending()
    }

    /// Whether the target owns the queue.
    #[must_use]
    pub const fn is_cut_over(self) -> bool {
        matches!(self, Self::Leases | Self::Backlog | Self::Done)
    }

    /// Whether the source is sending the contents of the queue, at most one batch in each tick.
    pub(super) const fn is_sending(self) -> bool {
        matches!(self, Self::DedupIds | Self::Leases | Self::Backlog)
    }
}

/// A migration to another shard, and its row.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct OutgoingMigration {
    /// The id of the queue in this shard.
    #[bilrost(1)]
    pub queue: QueueId,
    /// The queue's name.
    #[bilrost(2)]
    pub name: String,
    /// The target shard.
    #[bilrost(3)]
    pub to: ShardId,
    /// Its progress.
    #[bilrost(4)]
    pub phase: MigrationPhase,
    /// When it was requested.
    #[bilrost(5)]
    pub started: TimestampMs,
    /// When the last batch was sent, or the phase changed.
    #[bilrost(6)]
    pub changed: TimestampMs,
    /// Messages that were sent.
    #[bilrost(7)]
    pub sent_messages: u64,
    /// The id of the queue in the target shard, or 0 until the target has created it.
    #[bilrost(8)]
    pub(super) target: QueueId,
    /// Identifies this migration in its shard.
    #[bilrost(9)]
    pub(super) number: u64,
    /// Number of batches that were sent. A proposed batch contains this number, and is ignored if
    /// the number has changed since.
    #[bilrost(10)]
    pub(super) step: u64,
    /// The sort key of the last deduplication id that was sent. The ids are sent in the order in
    /// which they expire.
    #[bilrost(11)]
    pub(super) cursor: DedupPack,
    /// At least the revision of the queue's location here, and less than that at the target.
    #[bilrost(12)]
    pub revision: u64,
    /// Whether the queue was deleted and its name freed. The row is then deleted when the migration
    /// ends.
    #[bilrost(13)]
    pub(super) is_name_freed: bool,
    /// Known from the cutover on.
    #[bilrost(14)]
    pub(super) handover: Option<Box<Handover>>,
}

impl Tagged for OutgoingMigration {}

impl OutgoingMigration {
    pub(super) fn destination(&self) -> Destination {
        Destination { shard: self.to, stream: outbox_stream(&self.name) }
    }

    /// Where the queue sends new deduplication ids in the current phase.
    pub(super) fn dedup_copy_target(&self) -> Option<DedupCopyTarget> {
        if self.phase != MigrationPhase::DedupIds {
            return None;
        }
        Some(DedupCopyTarget { destination: self.destination(), queue: self.target })
    }

    /// Whether it is running, and has not reached the cutover.
    pub(super) const fn is_cancellable(&self) -> bool {
        self.phase.is_running() && !self.phase.is_cut_over()
    }
}

/// A migration from another shard, and its row. It is deleted when all messages have
/// arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct IncomingMigration {
    /// The source shard.
    #[bilrost(1)]
    pub from: ShardId,
    /// Whether the queue can be used here.
    #[bilrost(2)]
    pub is_open: bool,
    /// Messages that have not arrived yet. Known once the queue is open.
    #[bilrost(3)]
    pub left: u64,
    /// See [`OutgoingMigration::revision`].
    #[bilrost(4)]
    pub(super) revision: u64,
    /// Whether the queue was purged during the migration. If so, messages that still arrive are
    /// dropped.
    #[bilrost(5)]
    pub(super) is_purged: bool,
    /// Whether the queue is open, and takes in the contents of another one with its name.
    #[bilrost(6)]
    pub(super) is_merge: bool,
    /// The id that the source uses for the queue, if this shard had forgotten it. See
    /// `migration::forgotten`.
    #[bilrost(7)]
    pub(super) forgotten_id: Option<QueueId>,
    /// The message of a delivery with a lower number may not have arrived yet.
    #[bilrost(8)]
    pub(super) awaited_below: DeliveryNumber,
}

impl Tagged for IncomingMigration {}

impl IncomingMigration {
    /// A migration whose queue is not open yet.
    pub(super) const fn new(from: ShardId, revision: u64) -> Self {
        Self {
            from,
            is_open: false,
            left: 0,
            revision,
            is_purged: false,
            is_merge: false,
            forgotten_id: None,
            awaited_below: DeliveryNumber(0),
        }
    }
}

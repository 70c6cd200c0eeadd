//! The records that shards send each other through the outbox. Each is delivered
//! exactly once. A *transfer* moves a message to a queue of another shard, which answers with
//! `Accepted` or `Rejected` (see `transfer::remote`).

use bytes::Bytes;
use tercet_machine::{DecodeError, Key, Layout, Reader, ShardId, Tagged, TimestampMs, Writer};

use crate::commands::directory_records::FromDirectory;
use crate::commands::migration::MigrationMessage;
use crate::model::address::{BlockedReason, TransferTarget};
use crate::model::attributes::DeadLetterCount;
use crate::model::ids::{DeliveryNumber, MessageId, QueueId};
use crate::model::message::MessageRow;
use crate::storage::keys;

/// A record from one shard to another.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
#[expect(clippy::large_enum_variant, reason = "a record is encoded at once, and never kept")]
pub(crate) enum OutboxRecord {
    /// Messages for queues of the other shard. Each queue rejects all that follow a rejected one,
    /// so they keep their order.
    #[bilrost(1)]
    Transfer(Vec<TransferRecord>),
    /// These transfers were accepted.
    #[bilrost(10)]
    Accepted(Vec<TransferSource>),
    /// A transfer was rejected. The body returns to the source, which did not keep a copy.
    #[bilrost(tag(11), message)]
    Rejected {
        #[bilrost(1)]
        source: TransferSource,
        #[bilrost(2)]
        reason: BlockedReason,
        #[bilrost(3)]
        body: Bytes,
    },
    /// A record of the migration of a whole queue.
    #[bilrost(2)]
    Migration(MigrationMessage),
    /// A record from the directory.
    #[bilrost(12)]
    Directory(FromDirectory),
    /// The sender has lost entries, see `resume`.
    #[bilrost(tag(14), message)]
    PeerRecovered {},
    /// Does nothing. It lets a recovered shard count the records that it has lost before this one.
    #[bilrost(tag(16), message)]
    Probe {},
}

tercet_machine::tagged_enum!(OutboxRecord::Transfer(records));
impl Tagged for OutboxRecord {}

/// A record that a shard of queues gets. Its content is private to this crate.
#[derive(Debug)]
pub struct QueueRecord(pub(crate) OutboxRecord);

impl Layout for QueueRecord {
    fn encode(&self, out: &mut Writer) {
        self.0.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        OutboxRecord::decode(input).map(Self)
    }
}

/// A message on its way to another shard.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct TransferRecord {
    #[bilrost(1)]
    pub(crate) source: TransferSource,
    /// The id of the queue in the other shard, or 0 to look it up by name.
    #[bilrost(2)]
    pub(crate) id: QueueId,
    #[bilrost(3)]
    pub(crate) name: String,
    #[bilrost(4)]
    pub(crate) row: MessageRow,
    #[bilrost(5)]
    pub(crate) body: Bytes,
}

impl TransferRecord {
    /// The queue in the shard that has got the record.
    pub(crate) fn target(&self) -> TransferTarget<'_> {
        TransferTarget { shard: None, id: self.id, name: &self.name }
    }
}

/// Why a message moves to another queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
pub(crate) enum TransferCause {
    #[bilrost(1)]
    DeadLetter(DeadLetterCount),
    #[bilrost(tag(2), message)]
    Forward,
    #[bilrost(tag(3), message)]
    Redrive,
    /// By its id, see `change_message`. `due` is the end of its delay, or 0 if it has none.
    #[bilrost(tag(4), message)]
    Move {
        #[bilrost(1)]
        seq: u64,
        #[bilrost(2)]
        due: TimestampMs,
    },
}

tercet_machine::tagged_enum!(TransferCause::Forward);

/// The source queue and lease of a message in transit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct TransferSource {
    #[bilrost(1)]
    pub(crate) shard: ShardId,
    #[bilrost(2)]
    pub(crate) queue: QueueId,
    /// The delivery under which the message is leased in the source queue.
    #[bilrost(3)]
    pub(crate) delivery: DeliveryNumber,
    #[bilrost(4)]
    pub(crate) cause: TransferCause,
    /// The id under which the body is shared again if it comes back; see
    /// [`crate::TopicOrigin::content`].
    #[bilrost(5)]
    pub(crate) content: Option<MessageId>,
}

impl TransferSource {
    /// Adds the keys of the rows that a rejection may read.
    pub(crate) fn keys(&self, prefetch: &mut Vec<Key>) {
        if let TransferCause::Move { seq, .. } = self.cause {
            keys::prefetch_message(self.queue, seq, prefetch);
        }
    }
}

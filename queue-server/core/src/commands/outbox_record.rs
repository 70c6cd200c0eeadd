//! The records that shards send each other through the outbox. Each is delivered
//! exactly once. A *transfer* moves one message to a queue of another shard, which answers with
//! `Accepted` or `Rejected` (see `transfer::remote`).

use bytes::Bytes;
use tercet_machine::Tagged;

use crate::migration::messages::MigrationMessage;
use crate::model::address::BlockedReason;
use crate::model::ids::QueueId;
use crate::model::message::MessageRow;
use crate::naming::records::FromDirectory;
use crate::transfer::remote::TransferSource;

/// A record from one shard to another.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub(crate) enum OutboxRecord {
    /// A message for a queue of the other shard.
    #[bilrost(1)]
    Transfer(Box<TransferRecord>),
    /// These transfers were accepted.
    #[bilrost(10)]
    Accepted(Vec<TransferSource>),
    /// A transfer was rejected. The body returns to the source, which did not keep a copy.
    #[bilrost(tag(11), message)]
    Rejected { source: TransferSource, reason: BlockedReason, body: Bytes },
    /// A record of the migration of a whole queue.
    #[bilrost(2)]
    Migration(MigrationMessage),
    /// A record from the directory.
    #[bilrost(12)]
    Directory(FromDirectory),
}

tercet_machine::tagged_enum!(OutboxRecord::Transfer(transfer_record));
impl Tagged for OutboxRecord {}

/// A message on its way to another shard.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct TransferRecord {
    pub(crate) source: TransferSource,
    /// The id of the queue in the other shard, or 0 to look it up by name.
    pub(crate) id: QueueId,
    pub(crate) name: String,
    pub(crate) row: MessageRow,
    pub(crate) body: Bytes,
}

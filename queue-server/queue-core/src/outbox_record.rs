//! The records that replication groups send each other through the outbox. Each is delivered
//! exactly once. A *transfer* moves one message to a queue of another group, which answers with
//! `Accepted` or `Rejected` (see `remote_transfer`).

use bytes::Bytes;
use machine::{DecodeError, Layout, Reader, Writer};

use crate::address::BlockedReason;
use crate::ids::QueueId;
use crate::message::MessageRow;
use crate::migration_messages::MigrationMessage;
use crate::name_records::FromDirectory;
use crate::remote_transfer::TransferSource;

/// The tag of [`OutboxRecord::Accepted`].
pub(crate) const ACCEPTED: u8 = 10;

/// A record from one replication group to another.
#[derive(Clone, Debug, PartialEq, Eq, Layout)]
pub(crate) enum OutboxRecord {
    /// A message for a queue of the other replication group.
    #[layout(tag = 1)]
    Transfer(Box<TransferRecord>),
    /// These transfers were accepted. The list is encoded without a length, so that further
    /// transfers can be appended to an encoded record.
    #[layout(tag = ACCEPTED)]
    Accepted(#[layout(with = until_end)] Vec<TransferSource>),
    /// A transfer was rejected. The body returns to the source, which did not keep a copy.
    #[layout(tag = 11)]
    Rejected { source: TransferSource, reason: BlockedReason, body: Bytes },
    /// A record of the migration of a whole queue.
    #[layout(flatten)]
    Migration(MigrationMessage),
    /// A record from the directory.
    #[layout(tag = 12)]
    Directory(FromDirectory),
}

/// A message on its way to another replication group.
#[derive(Clone, Debug, PartialEq, Eq, Layout)]
pub(crate) struct TransferRecord {
    pub(crate) source: TransferSource,
    /// The id of the queue in the other replication group, or 0 to look it up by name.
    pub(crate) id: QueueId,
    pub(crate) name: String,
    pub(crate) row: MessageRow,
    pub(crate) body: Bytes,
}

/// A list without a length: it ends with the record.
mod until_end {
    use super::{DecodeError, Layout, Reader, TransferSource, Writer};

    pub(super) fn encode(sources: &[TransferSource], out: &mut Writer) {
        sources.iter().for_each(|source| source.encode(out));
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Vec<TransferSource>, DecodeError> {
        let mut sources = Vec::new();
        while input.left() > 0 {
            sources.push(TransferSource::decode(input)?);
        }
        Ok(sources)
    }
}

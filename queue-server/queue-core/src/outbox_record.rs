//! The records that replication groups send each other through the outbox. Each is delivered
//! exactly once.

use bytes::Bytes;
use machine::{DecodeError, Layout, Reader, Writer};

use crate::address::BlockedReason;
use crate::ids::QueueId;
use crate::message::MessageRow;
use crate::migration_messages::MigrationMessage;
use crate::remote_transfer::TransferSource;

/// The tag of [`OutboxRecord::Accepted`].
pub(crate) const ACCEPTED: u8 = 10;

/// A record from one replication group to another.
#[derive(Clone, Debug, PartialEq, Eq, Layout)]
pub(crate) enum OutboxRecord {
    /// A message for a queue of the other replication group.
    #[layout(tag = 1)]
    Transfer(Box<TransferRecord>),
    /// These transfers were accepted. More can be appended to an encoded record.
    #[layout(tag = ACCEPTED)]
    Accepted(#[layout(with = until_end)] Vec<TransferSource>),
    /// A transfer was rejected.
    #[layout(tag = 11)]
    Rejected { source: TransferSource, reason: BlockedReason, body: Bytes },
    #[layout(flatten)]
    Migration(MigrationMessage),
}

/// A message on its way to another replication group.
#[derive(Clone, Debug, PartialEq, Eq, Layout)]
pub(crate) struct TransferRecord {
    pub(crate) source: TransferSource,
    /// The queue's id in the other replication group; 0: found by name.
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

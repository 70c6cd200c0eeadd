//! The rows that a [`crate::Host`] keeps beside those of its state machine: client sessions, the
//! outbox and inbox for records between shards, the time, the feature level, and the topology.

use bytes::Bytes;

use crate::Layout;
use crate::contract::LoadError;
use crate::ids::{Destination, LogIndex};
use crate::key::{Key, prefix_end};
use crate::layout::DecodeError;
use crate::rows::{RowSource, Rows};

/// Key prefixes of the rows that [`load_all`] scans.
pub(crate) const SESSION: u8 = 0x01;
pub(crate) const REPLIES: u8 = 0x02;
pub(crate) const OUTBOX_STREAM: u8 = 0x04;
pub(crate) const INBOX_STREAM: u8 = 0x05;

/// The key of a row of the host. The comment of each variant names the value of the row.
///
/// Invariant: the first byte is below 0x10. Higher bytes belong to the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostKey {
    /// A client session. Value: `session::SessionRow`.
    Session { id: u64 },
    /// The replies to a session's commands in one entry. Value: a list of `session::CachedReply`.
    Replies { session: u64, index: LogIndex },
    /// A record that its target has not acknowledged. Value: the bytes of the record.
    OutboxRecord { target: Destination, sequence: u64 },
    /// A stream to another shard. Value: `outbox::SendPosition`.
    OutboxStream { target: Destination },
    /// A stream from another shard. Value: `outbox::ReceivePosition`.
    InboxStream { source: Destination },
    /// The incarnation of the outbox. Value: `u64`. Without this row, the incarnation is 1.
    OutboxIncarnation,
    /// The time of the last applied entry. Value: `TimestampMs`.
    Time,
    /// Value: the shard's `FeatureLevel`. Without this row, the shard has the first level.
    FeatureLevel,
    /// Value: `Topology`. Only the directory has this row.
    Topology,
    /// Value: the `u64` epoch of the last accepted time. Without this row it is 0.
    TimeEpoch,
    /// Value: `RecoveryState`. Only a shard that was restored or recovered has this row.
    Recovery,
}

crate::layout!(enum HostKey {
    SESSION => Session { id },
    REPLIES => Replies { session, index },
    0x03 => OutboxRecord { target, sequence },
    OUTBOX_STREAM => OutboxStream { target },
    INBOX_STREAM => InboxStream { source },
    0x06 => OutboxIncarnation,
    0x07 => Time,
    0x08 => FeatureLevel,
    0x09 => Topology,
    0x0a => TimeEpoch,
    0x0b => Recovery,
});

impl HostKey {
    /// Reads and decodes this row.
    pub(crate) fn load<V: Layout>(self, rows: &dyn RowSource) -> Result<Option<V>, LoadError> {
        let key = self.to_bytes();
        let Some(value) = rows.get(&key)? else { return Ok(None) };
        V::from_bytes(&value).map(Some).map_err(|error| LoadError::row(&key, error))
    }

    /// Writes this row.
    pub(crate) fn put(self, value: &impl Layout, rows: &mut Rows) {
        rows.put(self.to_bytes(), value.to_bytes());
    }

    /// Deletes this row.
    pub(crate) fn delete(self, rows: &mut Rows) {
        rows.delete(self.to_bytes());
    }
}

/// Decodes all rows with keys that begin with `first_byte`, in key order. `visit` gets the key, the
/// value, and the encoded size of the value in bytes.
pub(crate) fn load_all<V: Layout>(
    rows: &dyn RowSource,
    first_byte: u8,
    mut visit: impl FnMut(HostKey, V, usize),
) -> Result<(), LoadError> {
    let mut result = Ok(());
    rows.scan(&[first_byte], &prefix_end(&[first_byte]), &mut |key, value| {
        match decode_row(key, value) {
            Ok((key, row)) => visit(key, row, value.len()),
            Err(error) => result = Err(LoadError::row(key, error)),
        }
        result.is_ok()
    })?;
    result
}

fn decode_row<V: Layout>(key: &[u8], value: &[u8]) -> Result<(HostKey, V), DecodeError> {
    let key = HostKey::from_bytes(&Key::copy_from_slice(key))?;
    let value = V::from_bytes(&Bytes::copy_from_slice(value))?;
    Ok((key, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DecodeError;

    #[test]
    fn no_key_begins_with_a_byte_of_the_state_machine() {
        for first_byte in 0x10..=u8::MAX {
            let key = HostKey::from_bytes(&Bytes::from(vec![first_byte]));
            assert!(matches!(key, Err(DecodeError::Unknown { .. })), "{first_byte:#x}: {key:?}");
        }
    }
}

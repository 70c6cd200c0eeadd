//! Encodes the changes that share one fsync as log records (see `record` for the format), and
//! checks that the entries of each shard stay consecutive.
//!
//! Large payloads are not copied: the bytes that were received from the network are written to the
//! disk.

use std::collections::BTreeMap;
use std::io;

use bytes::{BufMut as _, Bytes, BytesMut};
use tercet_machine::ShardId;

use super::disk::damaged;
use super::index::SegmentIndex;
use super::record::{ALIGNMENT, EncodedRecord, LogChange, RECORD_HEADER_BYTES, RecordHeader};
use crate::codec::CHECKSUM_BYTES;
use crate::log::engine::{LogOp, purged_id};

/// Payloads up to this size are copied into one buffer, which is cheaper than another slice in the
/// vectored write.
const MAX_COPIED_BYTES: usize = 1024;

/// The change that a record makes, and where the record is in its segment.
pub(super) struct RecordedChange {
    pub shard: ShardId,
    pub change: LogChange,
    pub offset: u32,
}

/// Records that are written with one call and become durable together.
pub(super) struct RecordBatch {
    salt: u64,
    /// Where the next record begins in the segment.
    offset: u64,
    /// The slices of the vectored write.
    parts: Vec<Bytes>,
    /// Collects headers and small payloads. It becomes one slice of `parts` before the next large
    /// payload, or when the batch is finished.
    small_parts: BytesMut,
    changes: Vec<RecordedChange>,
}

/// A finished batch.
pub(super) struct EncodedBatch {
    pub parts: Vec<Bytes>,
    /// One item for each record.
    pub changes: Vec<RecordedChange>,
    /// The end of the last record in the segment.
    pub end: u64,
}

impl RecordBatch {
    /// A batch at `offset` of a segment with `salt`.
    pub(super) fn new(salt: u64, offset: u64) -> Self {
        Self { salt, offset, parts: Vec::new(), small_parts: BytesMut::new(), changes: Vec::new() }
    }

    /// Adds a record. Fails if the segment would reach 4 GiB.
    pub(super) fn add(&mut self, shard: ShardId, op: &LogOp) -> io::Result<()> {
        let EncodedRecord { change, kind, frame } = LogChange::encode(op);
        let (Ok(offset), Ok(frame_bytes)) =
            (u32::try_from(self.offset), u32::try_from(frame.len()))
        else {
            return Err(io::Error::other("a segment or record reaches 4 GiB"));
        };
        let checksum = frame.head.get(..CHECKSUM_BYTES);
        let checksum = checksum.ok_or_else(|| io::Error::other("a frame has no checksum"))?;

        let is_first = self.changes.is_empty();
        let header = RecordHeader { kind, is_first, shard, frame_bytes };
        self.small_parts.put_slice(&header.to_bytes(self.salt, offset, checksum));
        self.small_parts.put_slice(&frame.head);

        let padding = header.record_bytes() - RECORD_HEADER_BYTES - frame.len();
        if frame.payload.len() <= MAX_COPIED_BYTES {
            self.small_parts.put_slice(&frame.payload);
        } else {
            self.parts.push(self.small_parts.split().freeze());
            self.parts.push(frame.payload);
        }
        self.small_parts.put_slice(&[0; ALIGNMENT][..padding]);

        self.offset += header.record_bytes() as u64;
        self.changes.push(RecordedChange { shard, change, offset });
        Ok(())
    }

    pub(super) fn finish(mut self) -> EncodedBatch {
        self.parts.push(self.small_parts.freeze());
        EncodedBatch { parts: self.parts, changes: self.changes, end: self.offset }
    }
}

/// The index that the next entry of each shard must have, after the operations of the batch so far.
/// `None` allows any index, because the shard's log is empty.
#[derive(Default)]
pub(super) struct NextIndexes(BTreeMap<ShardId, Option<u64>>);

impl NextIndexes {
    /// Applies an operation. Fails if entries would not be consecutive; then nothing of the batch
    /// may be written.
    pub(super) fn apply(
        &mut self,
        segment_index: &SegmentIndex,
        shard: ShardId,
        op: &LogOp,
    ) -> io::Result<()> {
        let next = self.0.entry(shard).or_insert_with(|| segment_index.next_index(shard));
        match op {
            LogOp::Append { index, .. } => {
                if next.is_some_and(|next| next != *index) {
                    return Err(damaged(format!(
                        "shard {}: the log would have a gap before entry {index}",
                        shard.0
                    )));
                }
                *next = Some(index + 1);
            }
            LogOp::TruncateFrom { index } => {
                *next = next.map(|next| next.min(*index)).filter(|next| *next > 0);
            }
            LogOp::Purge { upto } => {
                *next = purged_id(*upto)
                    .map(|upto| next.unwrap_or(0).max(upto.index.saturating_add(1)));
            }
            LogOp::Vote(_) | LogOp::Committed(_) | LogOp::Cleared(_) => {}
        }
        Ok(())
    }
}

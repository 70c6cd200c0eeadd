//! The footer of a log segment. It is appended when the segment is full, which seals the segment.
//! It lists where the entries of each shard are, so that a starting process need not read the
//! records.
//!
//! ```text
//!  list of `ShardFooter`
//!  tail: offset of the footer u32 | length of the list u32 | "SEAL" | crc32 u32        (16 bytes)
//! ```
//! The checksum covers the segment's header, the list and the tail. A golden test fixes the bytes.

use bytes::Bytes;
use tercet_machine::{DecodeError, Layout, Reader, ShardId, Writer};

use super::record::SegmentHeader;
use crate::codec;
use crate::raft_types::{LogId, Vote};

const FOOTER_MAGIC: u32 = u32::from_be_bytes(*b"SEAL");
pub(super) const TAIL_BYTES: usize = 16;
/// The value of [`ShardFooter::truncated_from`] if the shard's log was not truncated.
pub(super) const NOT_TRUNCATED: u64 = u64::MAX;

/// The vote of a shard, and its last committed, purged and cleared entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ShardMetadata {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub cleared: Option<LogId>,
}

/// Written by hand, because the fields have types of openraft.
impl Layout for ShardMetadata {
    fn encode(&self, out: &mut Writer) {
        out.bool(self.vote.is_some());
        if let Some(vote) = &self.vote {
            codec::write_vote(out, vote);
        }
        codec::write_optional_log_id(out, self.committed.as_ref());
        codec::write_optional_log_id(out, self.purged.as_ref());
        codec::write_optional_log_id(out, self.cleared.as_ref());
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            vote: if input.bool()? { Some(codec::read_vote(input)?) } else { None },
            committed: codec::read_optional_log_id(input)?,
            purged: codec::read_optional_log_id(input)?,
            cleared: codec::read_optional_log_id(input)?,
        })
    }
}

/// The content of a segment for one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ShardFooter {
    pub shard: ShardId,
    /// The lowest index from which the log was truncated while this segment was written. Entries
    /// with this or a higher index in earlier segments no longer count.
    pub truncated_from: u64,
    /// Index of the first entry in this segment.
    pub first_index: u64,
    /// The offsets of consecutive entries.
    pub offsets: Vec<u32>,
    /// The metadata after the last record of the segment.
    pub metadata: ShardMetadata,
}

tercet_machine::layout!(struct ShardFooter { shard, truncated_from, first_index, offsets, metadata });

/// Encodes a footer that is to be written at `offset` of the segment with `header`.
pub(super) fn encode(shards: &[ShardFooter], header: SegmentHeader, offset: u32) -> Bytes {
    let mut out = Writer::default();
    out.list(shards);
    with_tail(out.as_slice(), header, offset)
}

/// Appends the tail to an encoded list.
pub(super) fn with_tail(shards: &[u8], header: SegmentHeader, offset: u32) -> Bytes {
    let mut out = Writer::with_capacity(shards.len() + TAIL_BYTES);
    out.raw(shards);
    out.u32(offset);
    out.len(shards.len());
    out.u32(FOOTER_MAGIC);
    let checksum = checksum(out.as_slice(), header);
    out.u32(checksum);
    out.finish()
}

/// Reads the offset of the footer from `tail`, the last bytes of a file of length `file_bytes`.
/// Returns `None` if they are not the tail of a footer.
pub(super) fn offset_from_tail(tail: &Bytes, file_bytes: u64) -> Option<u32> {
    let mut input = Reader::new(tail.clone());
    let offset = input.u32().ok()?;
    let list_bytes = input.u32().ok()?;
    let magic = input.u32().ok()?;

    let end = u64::from(offset) + u64::from(list_bytes) + TAIL_BYTES as u64;
    if magic == FOOTER_MAGIC && end == file_bytes { Some(offset) } else { None }
}

/// Decodes a footer, from its offset to the end of the file.
pub(super) fn decode(
    bytes: &Bytes,
    header: SegmentHeader,
) -> Result<Vec<ShardFooter>, DecodeError> {
    let covered = bytes.len().checked_sub(codec::CHECKSUM_BYTES).ok_or(DecodeError::Short)?;
    if Reader::new(bytes.slice(covered..)).u32()? != checksum(&bytes[..covered], header) {
        return Err(DecodeError::Invalid("checksum of a footer"));
    }

    let list_bytes = bytes.len().checked_sub(TAIL_BYTES).ok_or(DecodeError::Short)?;
    Vec::from_bytes(&bytes.slice(..list_bytes))
}

fn checksum(covered: &[u8], header: SegmentHeader) -> u32 {
    let mut hash = crc32fast::Hasher::new();
    hash.update(&header.to_bytes());
    hash.update(covered);
    hash.finalize()
}

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;

    const HEADER: SegmentHeader = SegmentHeader { number: 3, salt: 0x0102_0304_0506_0708 };

    fn sample() -> Vec<ShardFooter> {
        let leader_id = LeaderId { term: 2, node_id: 1 };
        let metadata = ShardMetadata {
            vote: Some(Vote { leader_id, committed: true }),
            committed: Some(LogId::new(leader_id, 8)),
            purged: None,
            cleared: None,
        };
        let idle = ShardFooter {
            shard: ShardId(0),
            truncated_from: NOT_TRUNCATED,
            first_index: 0,
            offsets: vec![],
            metadata: ShardMetadata::default(),
        };
        let busy = ShardFooter {
            shard: ShardId(7),
            truncated_from: 5,
            first_index: 5,
            offsets: vec![32, 104],
            metadata,
        };
        vec![idle, busy]
    }

    #[test]
    fn footer_has_golden_bytes() {
        let bytes = encode(&sample(), HEADER, 176);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let golden = concat!(
            "00000002",
            "00000000ffffffffffffffff00000000000000000000000000000000",
            "0000000700000000000000050000000000000005000000020000002000000068",
            "010000000000000002000000000000000101010000000000000002000000000000000100000000000000080000",
            "000000b00000006d5345414c3b7a6bf2"
        );
        assert_eq!(hex, golden);
        let tail = bytes.slice(bytes.len() - TAIL_BYTES..);
        assert_eq!(offset_from_tail(&tail, 176 + bytes.len() as u64), Some(176));
        assert_eq!(decode(&bytes, HEADER), Ok(sample()));
    }

    #[test]
    fn checksum_covers_every_bit() {
        let bytes = encode(&sample(), HEADER, 176);
        for bit in 0..bytes.len() * 8 {
            let mut broken = bytes.to_vec();
            broken[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&Bytes::from(broken), HEADER).is_err(), "bit {bit}");
        }
        for length in 0..bytes.len() {
            assert!(decode(&bytes.slice(..length), HEADER).is_err(), "truncated to {length}");
        }
        assert!(decode(&bytes, SegmentHeader { salt: 1, ..HEADER }).is_err(), "another segment");
    }
}

//! The binary format of the log's files (segments) and their records. A record contains one change
//! to the log of one shard. Golden tests fix the bytes.
//!
//! ```text
//!  segment   header | record | record | … | footer, if the segment is sealed
//!
//!  header    "TERCETLG" | version u32 = 1 | number u64 | salt u64 | crc32 u32               (32 B)
//!  record    0x7e5e u16 | kind u8 | is first u8 | shard u32 | frame bytes u32 | crc32 u32   (16 B)
//!            frame: crc32 u32 | payload
//!            zeros up to a multiple of 8
//! ```
//! The checksum in a record's header covers the segment's salt, the record's offset, the header and
//! the checksum of the frame. So a record is valid only at one offset of one segment, and old
//! records in a reused file are invalid.
//!
//! `is first` marks the first record of each write. A write begins only after the one before was
//! synced. So a valid first record proves that everything before it was synced.

use bytes::Bytes;
use tercet_machine::{DecodeError, Layout, Reader, ShardId, Writer};

use crate::codec::{self, CHECKSUM_BYTES, Frame};
use crate::log::engine::LogOp;
use crate::raft_types::{LogId, Vote};

const MAGIC: [u8; 8] = *b"TERCETLG";
const VERSION: u32 = 1;
/// The first bytes of every record.
pub(super) const RECORD_MAGIC: [u8; 2] = [0x7e, 0x5e];

pub(super) const SEGMENT_HEADER_BYTES: usize = 32;
/// Bytes of a record before its frame.
pub(super) const RECORD_HEADER_BYTES: usize = 16;
/// Bytes that are needed to validate a record's header: the header and the frame's checksum.
pub(super) const RECORD_PREFIX_BYTES: usize = RECORD_HEADER_BYTES + CHECKSUM_BYTES;
/// Records begin at multiples of this.
pub(super) const ALIGNMENT: usize = 8;

/// Identifies a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    /// Segments are numbered consecutively.
    pub number: u64,
    /// A random number that distinguishes the records of this segment from older ones in a reused
    /// file.
    pub salt: u64,
}

tercet_machine::layout!(struct SegmentHeader { number, salt });

impl SegmentHeader {
    /// Encodes the header as it is stored in the file, with magic bytes, version and checksum.
    pub(super) fn to_header_bytes(self) -> Bytes {
        let mut out = Writer::with_capacity(SEGMENT_HEADER_BYTES);
        out.raw(&MAGIC);
        out.u32(VERSION);
        self.encode(&mut out);
        let checksum = crc32fast::hash(out.as_slice());
        out.u32(checksum);
        out.finish()
    }

    pub(super) fn read(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes.clone());
        if input.array()? != MAGIC || input.u32()? != VERSION {
            return Err(DecodeError::Invalid("header of a segment"));
        }

        let header = Self::decode(&mut input)?;
        if input.u32()? != crc32fast::hash(&bytes[..SEGMENT_HEADER_BYTES - CHECKSUM_BYTES]) {
            return Err(DecodeError::Invalid("checksum of a segment's header"));
        }
        Ok(header)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordKind {
    Entry = 1,
    Vote = 2,
    Committed = 3,
    Truncate = 4,
    Purge = 5,
    Cleared = 6,
}

impl RecordKind {
    fn from_tag(tag: u8) -> Option<Self> {
        [Self::Entry, Self::Vote, Self::Committed, Self::Truncate, Self::Purge, Self::Cleared]
            .into_iter()
            .find(|kind| *kind as u8 == tag)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub kind: RecordKind,
    /// Whether this is the first record of a write.
    pub is_first: bool,
    pub shard: ShardId,
    pub frame_bytes: u32,
}

impl RecordHeader {
    /// Encodes the header of a record at `offset` of a segment with `salt`.
    pub(super) fn to_bytes(
        self,
        salt: u64,
        offset: u32,
        frame_checksum: &[u8],
    ) -> [u8; RECORD_HEADER_BYTES] {
        let mut header = [0; RECORD_HEADER_BYTES];
        header[..2].copy_from_slice(&RECORD_MAGIC);
        header[2] = self.kind as u8;
        header[3] = u8::from(self.is_first);
        header[4..8].copy_from_slice(&self.shard.0.to_be_bytes());
        header[8..12].copy_from_slice(&self.frame_bytes.to_be_bytes());

        let checksum = header_checksum(&header[..12], salt, offset, frame_checksum);
        header[12..].copy_from_slice(&checksum.to_be_bytes());
        header
    }

    /// Decodes the first [`RECORD_PREFIX_BYTES`] of a record. Returns `None` if there is no record
    /// of this segment at `offset`, or it is damaged.
    pub(super) fn read(prefix: &[u8], salt: u64, offset: u32) -> Option<Self> {
        if prefix.len() < RECORD_PREFIX_BYTES || prefix[..2] != RECORD_MAGIC {
            return None;
        }
        if u32_at(prefix, 12) != header_checksum(&prefix[..12], salt, offset, &prefix[16..20]) {
            return None;
        }

        let frame_bytes = u32_at(prefix, 8);
        if (frame_bytes as usize) < CHECKSUM_BYTES {
            return None;
        }

        Some(Self {
            kind: RecordKind::from_tag(prefix[2])?,
            is_first: prefix[3] == 1,
            shard: ShardId(u32_at(prefix, 4)),
            frame_bytes,
        })
    }

    /// The size of the whole record with its padding.
    pub(super) const fn record_bytes(&self) -> usize {
        (RECORD_HEADER_BYTES + self.frame_bytes as usize).next_multiple_of(ALIGNMENT)
    }
}

/// The big-endian number at this offset.
fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_be_bytes([bytes[offset], bytes[offset + 1], bytes[offset + 2], bytes[offset + 3]])
}

fn header_checksum(header: &[u8], salt: u64, offset: u32, frame_checksum: &[u8]) -> u32 {
    let mut hash = crc32fast::Hasher::new();
    hash.update(&salt.to_be_bytes());
    hash.update(&offset.to_be_bytes());
    hash.update(header);
    hash.update(frame_checksum);
    hash.finalize()
}

/// The change that a record makes to the log of its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogChange {
    Entry { index: u64 },
    Vote(Vote),
    Committed(Option<LogId>),
    Truncate { from: u64 },
    Purge { upto: LogId },
    Cleared(LogId),
}

/// An operation, encoded for its record.
pub(super) struct EncodedRecord {
    /// The change that the operation makes.
    pub change: LogChange,
    pub kind: RecordKind,
    pub frame: Frame,
}

impl LogChange {
    pub(super) fn encode(op: &LogOp) -> EncodedRecord {
        let mut body = Writer::default();
        let (change, kind) = match op {
            LogOp::Append { index, frame } => {
                let change = Self::Entry { index: *index };
                return EncodedRecord { change, kind: RecordKind::Entry, frame: frame.clone() };
            }
            LogOp::Vote(vote) => {
                codec::write_vote(&mut body, vote);
                (Self::Vote(*vote), RecordKind::Vote)
            }
            LogOp::Committed(id) => {
                codec::write_optional_log_id(&mut body, id.as_ref());
                (Self::Committed(*id), RecordKind::Committed)
            }
            LogOp::TruncateFrom { index } => {
                body.u64(*index);
                (Self::Truncate { from: *index }, RecordKind::Truncate)
            }
            LogOp::Purge { upto } => {
                codec::write_log_id(&mut body, upto);
                (Self::Purge { upto: *upto }, RecordKind::Purge)
            }
            LogOp::Cleared(id) => {
                codec::write_log_id(&mut body, id);
                (Self::Cleared(*id), RecordKind::Cleared)
            }
        };

        EncodedRecord { change, kind, frame: Frame::small(&body.finish()) }
    }

    /// Decodes a frame and checks its checksum.
    pub(super) fn decode(kind: RecordKind, frame: &Bytes) -> Result<Self, DecodeError> {
        let mut input = codec::verify_checksum(frame)?;
        let change = match kind {
            RecordKind::Entry => {
                return Ok(Self::Entry { index: codec::read_log_id(&mut input)?.index });
            }
            RecordKind::Vote => Self::Vote(codec::read_vote(&mut input)?),
            RecordKind::Committed => Self::Committed(codec::read_optional_log_id(&mut input)?),
            RecordKind::Truncate => Self::Truncate { from: input.u64()? },
            RecordKind::Purge => Self::Purge { upto: codec::read_log_id(&mut input)? },
            RecordKind::Cleared => Self::Cleared(codec::read_log_id(&mut input)?),
        };
        input.end()?;
        Ok(change)
    }
}

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;

    const SALT: u64 = 0x0102_0304_0506_0708;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn id(index: u64) -> LogId {
        LogId::new(LeaderId { term: 2, node_id: 1 }, index)
    }

    fn record(op: &LogOp, is_first: bool) -> Vec<u8> {
        let EncodedRecord { kind, frame, .. } = LogChange::encode(op);
        let frame = frame.join();
        let frame_bytes = u32::try_from(frame.len()).expect("short");
        let header = RecordHeader { kind, is_first, shard: ShardId(7), frame_bytes };
        let mut out = header.to_bytes(SALT, 64, &frame[..4]).to_vec();
        out.extend_from_slice(&frame);
        out.resize(header.record_bytes(), 0);
        out
    }

    #[test]
    fn segment_header_has_golden_bytes() {
        let header = SegmentHeader { number: 3, salt: SALT };
        let bytes = header.to_header_bytes();
        assert_eq!(hex(&bytes), "5445524345544c470000000100000000000000030102030405060708349956e4");
        assert_eq!(SegmentHeader::read(&bytes), Ok(header));
        for bit in 0..bytes.len() * 8 {
            let mut broken = bytes.to_vec();
            broken[bit / 8] ^= 1 << (bit % 8);
            assert!(SegmentHeader::read(&Bytes::from(broken)).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn records_have_golden_bytes() {
        let entry =
            crate::raft_types::Entry { log_id: id(9), payload: openraft::EntryPayload::Blank };
        let vote = Vote { leader_id: LeaderId { term: 2, node_id: 1 }, committed: true };
        let table = [
            (
                LogOp::Append { index: 9, frame: Frame::of(&entry) },
                true,
                concat!(
                    "7e5e0101000000070000001daf7eb083",
                    "d21bb57b0000000000000002000000000000000100000000",
                    "0000000900000000"
                ),
            ),
            (
                LogOp::Vote(vote),
                false,
                concat!(
                    "7e5e02000000000700000015c76ae27a",
                    "a30620570000000000000002000000000000000101000000"
                ),
            ),
            (
                LogOp::Committed(Some(id(8))),
                false,
                concat!(
                    "7e5e0300000000070000001d7c789a20",
                    "81d892370100000000000000020000000000000001000000",
                    "0000000008000000"
                ),
            ),
            (
                LogOp::TruncateFrom { index: 9 },
                false,
                concat!("7e5e0400000000070000000c037c8303", "1cfe67cd000000000000000900000000"),
            ),
            (
                LogOp::Purge { upto: id(5) },
                false,
                concat!(
                    "7e5e0500000000070000001cd618c14e",
                    "10ecba2b0000000000000002000000000000000100000000",
                    "0000000500000000"
                ),
            ),
        ];
        for (op, is_first, golden) in table {
            let bytes = record(&op, is_first);
            assert_eq!(hex(&bytes), golden);
            let header = RecordHeader::read(&bytes, SALT, 64).expect("a record has a header");
            assert_eq!(
                (header.is_first, header.shard, header.record_bytes()),
                (is_first, ShardId(7), bytes.len())
            );
            let end = RECORD_HEADER_BYTES + header.frame_bytes as usize;
            let frame = Bytes::copy_from_slice(&bytes[RECORD_HEADER_BYTES..end]);
            assert_eq!(LogChange::decode(header.kind, &frame), Ok(LogChange::encode(&op).change));
        }
    }

    #[test]
    fn record_is_valid_only_at_its_offset_and_in_its_segment() {
        let bytes = record(&LogOp::TruncateFrom { index: 9 }, true);
        assert!(RecordHeader::read(&bytes, SALT, 64).is_some());
        assert_eq!(RecordHeader::read(&bytes, SALT, 72), None, "another offset");
        assert_eq!(RecordHeader::read(&bytes, SALT + 1, 64), None, "another segment");
        assert_eq!(RecordHeader::read(&bytes[..19], SALT, 64), None, "truncated");
        for bit in 0..RECORD_PREFIX_BYTES * 8 {
            let mut broken = bytes.clone();
            broken[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(RecordHeader::read(&broken, SALT, 64), None, "bit {bit}");
        }
    }
}

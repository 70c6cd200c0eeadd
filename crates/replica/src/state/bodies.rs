//! Message bodies: their locations in the log, and the file with the bodies of a snapshot.
//!
//! A body is a slice of the log entry that brought it, and is not written again. Bodies that are
//! still needed when the log is purged are copied into the store (see `body_relocation`). A
//! snapshot sends the bodies that are in the log as a file, which no node stores (see
//! `snapshot_bodies`):
//!
//! ```text
//!  bodies.log   { id u64 | length u32 | crc32 u32 | bytes } …      sorted by id
//! ```

use std::io;

use bytes::{Buf as _, Bytes};
use tercet_machine::{BodyRef, DecodeError, LogIndex, Reader, StoreFailure, Writer};

use crate::limits::{BACKUP_CHUNK_BYTES, MAX_BODY_BYTES};
use crate::log::BodyLocation;

pub(crate) const BODIES_FILE: &str = "bodies.log";
/// The bytes before each body in [`BODIES_FILE`].
const HEADER_BYTES: usize = 8 + 4 + 4;
/// 2^64 divided by the golden ratio, the multiplier of Fibonacci hashing.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
/// The size of an encoded [`BodyIndexEntry`].
const INDEX_ENTRY_BYTES: usize = 8 + 4 + 4 + 4;

/// Where the log has a body, and the checksum of its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BodyIndexEntry {
    pub location: BodyLocation,
    pub checksum: u32,
}

impl BodyIndexEntry {
    pub(super) fn matches(&self, bytes: &[u8]) -> bool {
        crc32fast::hash(bytes) == self.checksum
    }

    /// The bytes of the body's record in [`BODIES_FILE`].
    pub(super) fn record_bytes(&self) -> u64 {
        u64::from(self.location.bytes) + HEADER_BYTES as u64
    }

    /// Returns an array to avoid an allocation, because a flush encodes thousands of entries.
    pub(super) fn to_bytes(self) -> [u8; INDEX_ENTRY_BYTES] {
        let BodyLocation { index, offset, bytes } = self.location;
        let location = u128::from(index) << 64 | u128::from(offset) << 32 | u128::from(bytes);
        let mut entry = [0; INDEX_ENTRY_BYTES];
        entry[..16].copy_from_slice(&location.to_be_bytes());
        entry[16..].copy_from_slice(&self.checksum.to_be_bytes());
        entry
    }
}

/// Decodes an entry of the body index.
pub(super) fn decode_index_entry(mut bytes: &[u8]) -> Result<BodyIndexEntry, StoreFailure> {
    if bytes.len() != INDEX_ENTRY_BYTES {
        return Err(StoreFailure::new(format!(
            "an entry of the body index has {} bytes",
            bytes.len()
        )));
    }

    let location =
        BodyLocation { index: bytes.get_u64(), offset: bytes.get_u32(), bytes: bytes.get_u32() };
    Ok(BodyIndexEntry { location, checksum: bytes.get_u32() })
}

/// Decodes the key of a body.
pub(super) fn decode_body_ref(key: &[u8]) -> Result<BodyRef, StoreFailure> {
    let number = <[u8; 8]>::try_from(key)
        .map_err(|_| StoreFailure::new("the key of a body is not 8 bytes long".to_owned()))?;
    Ok(BodyRef(u64::from_be_bytes(number)))
}

/// The memory address ranges of a batch of log entries. A body is a slice of its entry's buffer, so
/// its address shows the entry and the offset.
pub(super) struct EntrySlices(Vec<EntrySlice>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct EntrySlice {
    start: usize,
    end: usize,
    index: u64,
}

impl EntrySlices {
    pub(super) fn new(entries: &[(LogIndex, Bytes)]) -> Self {
        let slices = entries.iter().map(|(index, bytes)| {
            let start = bytes.as_ptr().addr();
            EntrySlice { start, end: start + bytes.len(), index: index.0 }
        });
        let mut slices: Vec<_> = slices.collect();
        slices.sort_unstable();
        Self(slices)
    }

    /// Where the log has `bytes`, or `None` if they are not a slice of one of the entries.
    pub(super) fn locate(&self, bytes: &Bytes) -> Option<BodyLocation> {
        let start = bytes.as_ptr().addr();
        let after = self.0.partition_point(|entry| entry.start <= start);
        let entry = self.0.get(after.checked_sub(1)?)?;
        if start + bytes.len() > entry.end {
            return None;
        }

        Some(BodyLocation {
            index: entry.index,
            offset: u32::try_from(start - entry.start).ok()?,
            bytes: u32::try_from(bytes.len()).ok()?,
        })
    }

    /// Copies `bytes` if they are a slice of an entry, because the slice would keep the whole entry
    /// in memory.
    pub(super) fn detach(&self, bytes: Bytes) -> Bytes {
        if self.locate(&bytes).is_some() { Bytes::copy_from_slice(&bytes) } else { bytes }
    }
}

/// Appends a record of [`BODIES_FILE`].
pub(super) fn encode_body(out: &mut Writer, body: BodyRef, checksum: u32, bytes: &[u8]) {
    out.u64(body.0);
    out.len(bytes.len());
    out.u32(checksum);
    out.raw(bytes);
}

/// What precedes the bytes of a body in [`BODIES_FILE`].
struct RecordHeader {
    body: BodyRef,
    body_bytes: usize,
    checksum: u32,
}

impl RecordHeader {
    fn decode(header: &[u8; HEADER_BYTES]) -> Result<Self, DecodeError> {
        let mut fields = Reader::new(Bytes::copy_from_slice(header));
        Ok(Self {
            body: BodyRef(fields.u64()?),
            body_bytes: fields.count(MAX_BODY_BYTES)?,
            checksum: fields.u32()?,
        })
    }
}

/// Bodies with their bytes, in the order of [`BODIES_FILE`].
pub(super) type DecodedBodies<'a> = Vec<(BodyRef, &'a [u8])>;

/// Decodes the whole records at the start of `input`. Returns them, and the rest of the input.
/// Fails with `InvalidData` if a length or a checksum is wrong.
pub(super) fn decode_bodies(mut input: &[u8]) -> io::Result<(DecodedBodies<'_>, &[u8])> {
    let mut bodies = Vec::new();
    while let Some((header, rest)) = input.split_first_chunk::<HEADER_BYTES>() {
        // The header is complete, so only the length can be invalid.
        let RecordHeader { body, body_bytes, checksum } =
            RecordHeader::decode(header).map_err(|_| damaged("a body is too large"))?;

        let Some((bytes, rest)) = rest.split_at_checked(body_bytes) else { break };
        if crc32fast::hash(bytes) != checksum {
            return Err(damaged("a checksum is wrong"));
        }

        bodies.push((body, bytes));
        input = rest;
    }
    Ok((bodies, input))
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("bodies of a snapshot: {what}"))
}

/// Whether a chunk of [`BODIES_FILE`] ends after this body.
///
/// The ids of the bodies decide where a chunk ends, and not a number of bytes. So the same bodies
/// make the same chunks, no matter what was deleted before them or added later, and incremental
/// backups share them. Multiplying by the golden ratio spreads consecutive numbers evenly, so that
/// chunks have [`BACKUP_CHUNK_BYTES`] on average.
pub(super) fn ends_chunk(body: BodyRef, record_bytes: u64) -> bool {
    // The hash of the id is spread evenly over 0..2^32. So a body ends its chunk with the
    // probability `record_bytes / BACKUP_CHUNK_BYTES`.
    let hash = body.0.wrapping_mul(GOLDEN_RATIO) >> 32;
    hash * BACKUP_CHUNK_BYTES < record_bytes << 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_entry_has_golden_bytes() {
        let location = BodyLocation { index: 9, offset: 40, bytes: 3 };
        let entry = BodyIndexEntry { location, checksum: 0x0102_0304 };
        let bytes = entry.to_bytes();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "0000000000000009000000280000000301020304");
        assert_eq!(decode_index_entry(&bytes), Ok(entry));
    }

    #[test]
    fn body_is_located_in_the_entry_of_which_it_is_a_slice() {
        let (first, second) = (Bytes::from(vec![1; 100]), Bytes::from(vec![2; 50]));
        let entries =
            EntrySlices::new(&[(LogIndex(4), first.clone()), (LogIndex(5), second.clone())]);
        let location = |index, offset, bytes| Some(BodyLocation { index, offset, bytes });
        assert_eq!(entries.locate(&first.slice(10..30)), location(4, 10, 20));
        assert_eq!(entries.locate(&second), location(5, 0, 50));
        assert_eq!(entries.locate(&second.slice(49..)), location(5, 49, 1));
        assert_eq!(entries.locate(&Bytes::from(vec![1; 10])), None, "equal bytes elsewhere");
    }

    #[test]
    fn bodies_make_the_same_chunks_after_others_were_deleted_and_added() {
        const RECORD_BYTES: u64 = 16 * 1024;
        let chunks = |bodies: std::ops::Range<u64>| {
            let bodies: Vec<u64> = bodies.collect();
            let chunks = bodies.split_inclusive(|body| ends_chunk(BodyRef(*body), RECORD_BYTES));
            chunks.map(<[u64]>::to_vec).collect::<Vec<_>>()
        };
        let before = chunks(1000..3000);
        assert!((4..=16).contains(&before.len()), "32 MiB make about 8 chunks: {}", before.len());
        let bytes = |chunk: &Vec<u64>| chunk.len() as u64 * RECORD_BYTES;
        assert!(before.iter().all(|chunk| bytes(chunk) < 4 * BACKUP_CHUNK_BYTES));
        let after = chunks(1300..3300);
        let common = before.iter().filter(|chunk| after.contains(chunk)).count();
        assert!(common + 3 >= before.len(), "{common} of {} chunks are the same", before.len());
    }

    #[test]
    fn bodies_of_a_snapshot_have_golden_bytes_and_checksums() {
        let bodies = [(BodyRef(7), b"hi".as_slice()), (BodyRef(8), b"")];
        let mut out = Writer::default();
        for (body, bytes) in bodies {
            encode_body(&mut out, body, crc32fast::hash(bytes), bytes);
        }
        let bytes = out.finish();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let golden = concat!(
            "000000000000000700000002",
            "d8932aac",
            "6869",
            "0000000000000008",
            "0000000000000000"
        );
        assert_eq!(hex, golden);
        assert_eq!(decode_bodies(&bytes).expect("intact"), (bodies.to_vec(), &[][..]));
        let (whole, rest) = decode_bodies(&bytes[..bytes.len() - 1]).expect("intact so far");
        assert_eq!((whole.len(), rest.len()), (1, HEADER_BYTES - 1));
        let mut flipped = bytes.to_vec();
        flipped[17] ^= 1;
        assert!(decode_bodies(&flipped).is_err(), "a flipped bit");
    }
}

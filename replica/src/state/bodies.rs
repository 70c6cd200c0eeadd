//! Message bodies: their locations in the log, and the file with the bodies of a snapshot.
//!
//! A body is a slice of the log entry that brought it, and is not written again. Bodies that are
//! still needed when the log is purged are copied into the store (see `body_relocation`). A
//! snapshot gets the bodies that are in the log as a file:
//!
//! ```text
//!  bodies.log   { id u64 | length u32 | crc32 u32 | bytes } …      sorted by id
//! ```

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use machine::{BodyRef, DecodeError, LogIndex, Reader, StoreFailure, Writer};

use crate::limits::{BACKUP_CHUNK_BYTES, MAX_BODY_BYTES};
use crate::log::BodyLocation;

pub(super) const BODIES_FILE: &str = "bodies.log";
/// The bytes before each body in [`BODIES_FILE`].
const HEADER_BYTES: usize = 8 + 4 + 4;
/// 2^64 divided by the golden ratio, the multiplier of Fibonacci hashing.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
/// The size of an encoded [`BodyIndexEntry`].
const INDEX_ENTRY_BYTES: usize = 8 + 4 + 4 + 4;
/// The buffer for reading or writing [`BODIES_FILE`].
const FILE_BUFFER_BYTES: usize = 1024 * 1024;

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
pub(super) fn decode_index_entry(bytes: &[u8]) -> Result<BodyIndexEntry, StoreFailure> {
    let mut input = Reader::new(Bytes::copy_from_slice(bytes));
    let mut decode = || {
        let location =
            BodyLocation { index: input.u64()?, offset: input.u32()?, bytes: input.u32()? };
        let entry = BodyIndexEntry { location, checksum: input.u32()? };
        input.end().map(|()| entry)
    };
    decode().map_err(|error: DecodeError| {
        StoreFailure(format!("an entry of the body index does not decode: {error}"))
    })
}

/// Decodes the key of a body.
pub(super) fn decode_body_ref(key: &[u8]) -> Result<BodyRef, StoreFailure> {
    let number = <[u8; 8]>::try_from(key)
        .map_err(|_| StoreFailure("the key of a body is not 8 bytes long".to_owned()))?;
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
        let slice = |(index, bytes): &(LogIndex, Bytes)| {
            let start = bytes.as_ptr().addr();
            EntrySlice { start, end: start + bytes.len(), index: index.0 }
        };
        let mut slices: Vec<_> = entries.iter().map(slice).collect();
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

/// Writes the bodies of a snapshot.
pub(super) struct BodiesWriter(BufWriter<File>);

impl BodiesWriter {
    pub(super) fn create(dir: &Path) -> io::Result<Self> {
        Ok(Self(BufWriter::with_capacity(FILE_BUFFER_BYTES, File::create(dir.join(BODIES_FILE))?)))
    }

    pub(super) fn add(&mut self, body: BodyRef, bytes: &[u8]) -> io::Result<()> {
        let mut header = Writer::with_capacity(HEADER_BYTES);
        header.u64(body.0);
        header.len(bytes.len());
        header.u32(crc32fast::hash(bytes));
        self.0.write_all(&header.finish())?;
        self.0.write_all(bytes)
    }

    pub(super) fn finish(self) -> io::Result<()> {
        self.0.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()
    }
}

/// Visits the bodies of the snapshot in `dir`. Fails if the file is truncated or a checksum is
/// wrong, or with the first error of `visit`.
pub(super) fn read_bodies(
    dir: &Path,
    visit: &mut dyn FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let file = File::open(dir.join(BODIES_FILE))?;
    let bytes = file.metadata()?.len();
    decode_bodies(BufReader::with_capacity(FILE_BUFFER_BYTES, file), bytes, visit)
}

/// As [`read_bodies`], for the next `remaining_bytes` of `input`.
pub(super) fn decode_bodies(
    mut input: impl Read,
    mut remaining_bytes: u64,
    visit: &mut dyn FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let damaged = |what: &str| {
        io::Error::new(io::ErrorKind::InvalidData, format!("bodies of a snapshot: {what}"))
    };
    let mut bytes = Vec::new();
    while remaining_bytes > 0 {
        let mut header = [0; HEADER_BYTES];
        input.read_exact(&mut header)?;
        let mut fields = Reader::new(Bytes::copy_from_slice(&header));
        let truncated = |_: DecodeError| damaged("the file is truncated");
        let body = fields.u64().map_err(truncated)?;
        let body_bytes =
            fields.count(MAX_BODY_BYTES).map_err(|_| damaged("a body is too large"))?;
        let checksum = fields.u32().map_err(truncated)?;
        bytes.resize(body_bytes, 0);
        input.read_exact(&mut bytes)?;
        if crc32fast::hash(&bytes) != checksum {
            return Err(damaged("a checksum is wrong"));
        }
        visit(body, &bytes)?;
        remaining_bytes = remaining_bytes.saturating_sub((HEADER_BYTES + body_bytes) as u64);
    }
    Ok(())
}

/// Splits [`BODIES_FILE`] into chunks for incremental backups. Returns the end of the chunk that
/// begins at offset `from`, which is at most `end`.
///
/// The ids of the bodies decide where a chunk ends, and not a number of bytes. So the same bodies
/// make the same chunks, no matter what was deleted before them or added later. Multiplying by the
/// golden ratio spreads consecutive numbers evenly, so that chunks have [`BACKUP_CHUNK_BYTES`] on
/// average.
pub(super) fn bodies_chunk_end(file: &File, from: u64, end: u64) -> io::Result<u64> {
    let mut offset = from;
    while offset < end {
        let mut header = [0; HEADER_BYTES];
        file.read_exact_at(&mut header, offset)?;
        let mut fields = Reader::new(Bytes::copy_from_slice(&header));
        let invalid =
            |error: DecodeError| io::Error::new(io::ErrorKind::InvalidData, error.to_string());
        let (body, body_bytes) = (fields.u64().map_err(invalid)?, fields.u32().map_err(invalid)?);
        let record_bytes = u64::from(body_bytes) + HEADER_BYTES as u64;
        offset += record_bytes;
        // The hash of the id is spread evenly over 0..2^32. So a body ends its chunk with the
        // probability `record_bytes / BACKUP_CHUNK_BYTES`.
        if (body.wrapping_mul(GOLDEN_RATIO) >> 32) * BACKUP_CHUNK_BYTES < record_bytes << 32 {
            break;
        }
    }
    Ok(offset.min(end))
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

    /// The chunks of a file with these bodies.
    fn chunks(bodies: impl Iterator<Item = u64>) -> Vec<Vec<u8>> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut writer = BodiesWriter::create(dir.path()).expect("created");
        bodies.for_each(|body| writer.add(BodyRef(body), &[7; 16 * 1024]).expect("written"));
        writer.finish().expect("synced");
        let bytes = std::fs::read(dir.path().join(BODIES_FILE)).expect("read");
        let file = File::open(dir.path().join(BODIES_FILE)).expect("opened");
        let (mut chunks, mut from) = (Vec::new(), 0);
        while from < bytes.len() {
            let end = bodies_chunk_end(&file, from as u64, bytes.len() as u64).expect("read");
            let end = usize::try_from(end).expect("small");
            chunks.push(bytes[from..end].to_vec());
            from = end;
        }
        chunks
    }

    #[test]
    fn bodies_make_the_same_chunks_after_others_were_deleted_and_added() {
        let before = chunks(1000..3000);
        assert!((4..=16).contains(&before.len()), "32 MiB make about 8 chunks: {}", before.len());
        assert!(before.iter().all(|chunk| (chunk.len() as u64) < 4 * BACKUP_CHUNK_BYTES));
        let after = chunks(1300..3300);
        let common = before.iter().filter(|chunk| after.contains(chunk)).count();
        assert!(common + 3 >= before.len(), "{common} of {} chunks are the same", before.len());
    }

    #[test]
    fn bodies_of_a_snapshot_have_golden_bytes_and_checksums() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut writer = BodiesWriter::create(dir.path()).expect("created");
        writer.add(BodyRef(7), b"hi").expect("written");
        writer.add(BodyRef(8), b"").expect("written");
        writer.finish().expect("synced");
        let path = dir.path().join(BODIES_FILE);
        let bytes = std::fs::read(&path).expect("read");
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let golden = concat!(
            "000000000000000700000002",
            "d8932aac",
            "6869",
            "0000000000000008",
            "0000000000000000"
        );
        assert_eq!(hex, golden);
        let read = || {
            let mut found = Vec::new();
            read_bodies(dir.path(), &mut |body, bytes| {
                found.push((body, bytes.to_vec()));
                Ok(())
            })
            .map(|()| found)
        };
        assert_eq!(read().expect("intact"), [(7, b"hi".to_vec()), (8, Vec::new())]);
        std::fs::write(&path, &bytes[..bytes.len() - 1]).expect("written");
        assert!(read().is_err(), "truncated");
        let mut flipped = bytes;
        flipped[17] ^= 1;
        std::fs::write(&path, flipped).expect("written");
        assert!(read().is_err(), "a flipped bit");
    }
}

//! Reads the checksums of RocksDB's table and blob files from its manifest. Its Rust bindings do
//! not expose them.
//!
//! ```text
//!  block of 32 KiB   { masked crc32c u32 | length u16 | kind u8 | fragment of a record } …
//!  record            { tag varint | the fields of that tag } …
//! ```
//! Source: `db/log_format.h` and `VersionEdit::EncodeTo` in RocksDB 11.

use std::collections::BTreeMap;

use crc_fast::{CrcAlgorithm, checksum};

const BLOCK_BYTES: usize = 32 * 1024;
const HEADER_BYTES: usize = 4 + 2 + 1;
const CRC_MASK_DELTA: u32 = 0xa282_ead8;

const COMPARATOR: u64 = 1;
const LOG_NUMBER: u64 = 2;
const NEXT_FILE_NUMBER: u64 = 3;
const LAST_SEQUENCE: u64 = 4;
const COMPACT_CURSOR: u64 = 5;
const DELETED_FILE: u64 = 6;
const PREVIOUS_LOG_NUMBER: u64 = 9;
const MIN_LOG_NUMBER: u64 = 10;
const NEW_FILE: u64 = 103;
const FAMILY: u64 = 200;
const FAMILY_ADD: u64 = 201;
const FAMILY_DROP: u64 = 202;
const MAX_FAMILY: u64 = 203;
const IN_ATOMIC_GROUP: u64 = 300;
const NEW_BLOB_FILE: u64 = 400;
const BLOB_GARBAGE: u64 = 401;
/// A tag with this bit is followed by one string, which a reader may skip.
const IGNORABLE: u64 = 1 << 13;

/// Tags of the optional fields that end the entry of a file.
const END_OF_BLOB_FILE: u64 = 0;
const END_OF_FILE: u64 = 1;
const FILE_CHECKSUM: u64 = 7;

/// The CRC-32C of each file that the manifest has ever listed, by name. Returns `None` if the
/// manifest is damaged.
pub(super) fn checksums(manifest: &[u8]) -> Option<BTreeMap<String, u32>> {
    let records = join_fragments(manifest)?;
    let mut fields = Fields { unread: &records };
    let mut checksums = BTreeMap::new();

    while !fields.unread.is_empty() {
        match fields.number()? {
            NEW_FILE => {
                let (name, crc) = fields.table_file()?;
                checksums.insert(name, crc);
            }
            NEW_BLOB_FILE => {
                let (name, crc) = fields.blob_file()?;
                checksums.insert(name, crc);
            }
            tag => fields.skip_entry(tag)?,
        }
    }
    Some(checksums)
}

/// Verifies all fragments. A record ends with a whole entry, so its bounds do not matter.
fn join_fragments(manifest: &[u8]) -> Option<Vec<u8>> {
    let mut records = Vec::new();
    for mut block in manifest.chunks(BLOCK_BYTES) {
        while let Some(&[a, b, c, d, low, high, _kind]) = block.first_chunk::<HEADER_BYTES>() {
            let length = usize::from(u16::from_le_bytes([low, high]));
            let (fragment, rest) = block.split_at_checked(HEADER_BYTES + length)?;

            let crc = u32::from_le_bytes([a, b, c, d]).wrapping_sub(CRC_MASK_DELTA).rotate_left(15);
            // The checksum covers the kind too.
            if checksum(CrcAlgorithm::Crc32Iscsi, &fragment[HEADER_BYTES - 1..]) != u64::from(crc) {
                return None;
            }

            records.extend_from_slice(&fragment[HEADER_BYTES..]);
            block = rest;
        }
    }
    Some(records)
}

/// Reads the fields of the records, one after the other.
struct Fields<'a> {
    unread: &'a [u8],
}

impl<'a> Fields<'a> {
    fn number(&mut self) -> Option<u64> {
        prost::encoding::decode_varint(&mut self.unread).ok()
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        let (string, rest) = self.unread.split_at_checked(length)?;
        self.unread = rest;
        Some(string)
    }

    fn skip_numbers(&mut self, count: usize) -> Option<()> {
        (0..count).try_for_each(|_| self.number().map(drop))
    }

    fn optional_fields(&mut self, end: u64) -> Option<BTreeMap<u64, &'a [u8]>> {
        let mut fields = BTreeMap::new();
        loop {
            let tag = self.number()?;
            if tag == end {
                return Some(fields);
            }
            fields.insert(tag, self.string()?);
        }
    }

    fn table_file(&mut self) -> Option<(String, u32)> {
        let _level = self.number()?;
        let number = self.number()?;
        let _size = self.number()?;
        let _key_range = self.string()?..self.string()?;
        let _sequence_range = self.number()?..self.number()?;
        let crc = self.optional_fields(END_OF_FILE)?.remove(&FILE_CHECKSUM)?;
        Some((format!("{number:06}.sst"), u32::from_be_bytes(crc.try_into().ok()?)))
    }

    fn blob_file(&mut self) -> Option<(String, u32)> {
        let number = self.number()?;
        let _count = self.number()?;
        let _size = self.number()?;
        let _method = self.string()?;
        let crc = self.string()?;
        self.optional_fields(END_OF_BLOB_FILE)?;
        Some((format!("{number:06}.blob"), u32::from_be_bytes(crc.try_into().ok()?)))
    }

    fn skip_entry(&mut self, tag: u64) -> Option<()> {
        match tag {
            FAMILY_DROP => Some(()),
            LOG_NUMBER | NEXT_FILE_NUMBER | LAST_SEQUENCE | PREVIOUS_LOG_NUMBER
            | MIN_LOG_NUMBER | FAMILY | MAX_FAMILY | IN_ATOMIC_GROUP => self.skip_numbers(1),
            DELETED_FILE => self.skip_numbers(2),
            COMPARATOR | FAMILY_ADD => self.string().map(drop),
            COMPACT_CURSOR => {
                self.skip_numbers(1)?;
                self.string().map(drop)
            }
            BLOB_GARBAGE => {
                self.skip_numbers(3)?;
                self.optional_fields(END_OF_BLOB_FILE).map(drop)
            }
            _ if tag & IGNORABLE != 0 => self.string().map(drop),
            _ => None,
        }
    }
}

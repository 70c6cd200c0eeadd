//! Fuzzes the headers, records and footers of a log segment. Records and footers are also tried
//! with a valid checksum, because random input would rarely pass that check.

#[path = "../../../../crates/replica/src/log/segment/footer.rs"]
mod footer;
#[path = "../../../../crates/replica/src/log/segment/record.rs"]
mod record;

use bytes::Bytes;

use crate::codec;
use record::{LogChange, RecordHeader, RecordKind, SegmentHeader};

/// An arbitrary salt of the segment, and an arbitrary position in its file.
const SALT: u64 = 7;
const OFFSET: u32 = 32;

const KINDS: [RecordKind; 5] = [
    RecordKind::Entry,
    RecordKind::Vote,
    RecordKind::Committed,
    RecordKind::Truncate,
    RecordKind::Purge,
];

pub(crate) fn fuzz(bytes: Bytes) {
    let _ = SegmentHeader::read(&bytes);
    let _ = RecordHeader::read(&bytes, SALT, OFFSET);
    for kind in KINDS {
        let _ = LogChange::decode(kind, &bytes);
        let _ = LogChange::decode(kind, &codec::with_checksum(&bytes));
    }
    let _ = footer::offset_from_tail(&bytes, bytes.len() as u64);
    let header = SegmentHeader { number: 3, salt: SALT };
    let _ = footer::decode(&bytes, header);
    // The input as the contents of a footer with a valid tail.
    if let Ok(shards) = footer::decode(&footer::with_tail(&bytes, header, OFFSET), header) {
        let encoded = footer::encode(&shards, header, OFFSET);
        assert_eq!(
            footer::decode(&encoded, header).as_ref(),
            Ok(&shards),
            "the footer survives a round trip"
        );
    }
}

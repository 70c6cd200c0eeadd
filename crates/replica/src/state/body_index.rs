//! The body index: for each message body that is stored only in the Raft log, its place there.
//!
//! ```text
//!  body id u64 -> log index u64 | offset in the payload u32 | length u32 | crc32 u32
//! ```
//! Each replica purges its log at its own pace, so the index differs between replicas and is not
//! part of the hash by which replicas compare their state. The index in a received snapshot points
//! into the sender's log, so the receiver deletes it.

use parking_lot::MutexGuard;
use rocksdb::{DB, WriteBatch};
use tercet_machine::{BodyRef, StoreFailure};

use super::bodies::{BodyIndexEntry, decode_body_ref, decode_index_entry};
use super::flush::WriteState;
use super::packed_rows::{PackedRows, StoredChange};

/// The index entry of a body, or `None` if the body is not in the log.
pub(super) fn find(db: &DB, body: BodyRef) -> Result<Option<BodyIndexEntry>, StoreFailure> {
    let entry = PackedRows::of_body_index(db)?.get(&body.0.to_be_bytes())?;
    entry.map(|entry| decode_index_entry(&entry)).transpose()
}

/// As [`find`], for many bodies.
pub(super) fn find_many(
    db: &DB,
    bodies: impl Iterator<Item = BodyRef>,
) -> Result<Vec<Option<BodyIndexEntry>>, StoreFailure> {
    let keys = bodies.map(|body| body.0.to_be_bytes());
    PackedRows::of_body_index(db)?.decode_many(keys, decode_index_entry)
}

/// Adds changes of the index to a write batch. `changes` must be sorted by body. Each item has the
/// body and its new index entry; `None` deletes it.
pub(super) fn change(
    db: &DB,
    write_lock: &MutexGuard<'_, WriteState>,
    batch: &mut WriteBatch,
    changes: impl Iterator<Item = (BodyRef, Option<BodyIndexEntry>)>,
) -> Result<(), StoreFailure> {
    let changes = changes.map(|(body, entry)| StoredChange {
        key: body.0.to_be_bytes(),
        value: entry.map(BodyIndexEntry::to_bytes),
        // All entries are packed, so a new one replaces any older one.
        has_older: entry.is_none(),
    });
    PackedRows::of_body_index(db)?.change(write_lock, batch, changes)
}

/// Visits all entries in the order of the bodies, until `visit` fails.
pub(super) fn visit(
    db: &DB,
    visit: &mut dyn FnMut(BodyRef, BodyIndexEntry) -> Result<(), StoreFailure>,
) -> Result<(), StoreFailure> {
    PackedRows::of_body_index(db)?.scan_all().try_for_each(|row| {
        let (key, entry) = row?;
        visit(decode_body_ref(&key)?, decode_index_entry(&entry)?)
    })
}

/// Visits the entries of the bodies after `after`, or of all bodies, while `visit` returns true.
pub(super) fn visit_after(
    db: &DB,
    after: Option<BodyRef>,
    visit: &mut dyn FnMut(BodyRef, BodyIndexEntry) -> Result<bool, StoreFailure>,
) -> Result<(), StoreFailure> {
    // Keys have 8 bytes, so each is below `to`.
    let from = after.map_or(0, |body| body.0).to_be_bytes();
    let to = [u8::MAX; 9];
    let is_descending = false;
    let is_one_time = true;

    for row in PackedRows::of_body_index(db)?.scan(Some((&from, &to)), is_descending, is_one_time) {
        let (key, entry) = row?;
        let body = decode_body_ref(&key)?;
        if Some(body) != after && !visit(body, decode_index_entry(&entry)?)? {
            break;
        }
    }
    Ok(())
}

//! Turns the changed bodies of a memtable into changes of the links, the body index, the stored
//! bodies and the live bytes.

use parking_lot::MutexGuard;
use rocksdb::{DB, WriteBatch};
use tercet_machine::{BodyRef, StoreFailure};

use super::body_links::{ContentFate, LinkChanges};
use super::flush::WriteState;
use super::memtable::{BodyState, ChangedBody, Memtable};
use super::tables::{BODIES, family};
use super::{body_index, live_bytes};

/// Adds the changes to `batch`. Returns whether a body is deleted that was not in the log.
pub(super) fn write(
    db: &DB,
    write_lock: &mut MutexGuard<'_, WriteState>,
    batch: &mut WriteBatch,
    memtable: &Memtable,
) -> Result<bool, StoreFailure> {
    let older = memtable.bodies().filter(|changed| changed.has_older);
    let older: Vec<BodyRef> = older.map(|changed| changed.body).collect();

    let mut links = LinkChanges::default();
    let mut removed = links.remove(db, &older)?;
    for ChangedBody { body, state, .. } in memtable.bodies() {
        if let BodyState::Link(content) = state {
            links.add(body, *content);
        }
    }
    let known_contents = links.write(db, write_lock, batch)?;

    // A content is deleted with its last link.
    let unused = known_contents.iter().filter(|(_, fate)| **fate == ContentFate::Unused);
    removed.extend(unused.map(|(content, _)| *content));
    removed.sort();
    removed.dedup();

    let stored = family(db, BODIES)?;
    let mut live_bytes = live_bytes::read(db)?;
    let mut index_changes = Vec::new();
    let mut has_deleted_stored = false;
    for (body, entry) in removed.iter().zip(body_index::find_many(db, removed.iter().copied())?) {
        if let Some(entry) = entry {
            live_bytes -= u64::from(entry.location.bytes);
            index_changes.push((*body, None));
        } else if write_lock.has_bodies {
            batch.delete_cf(stored, body.0.to_be_bytes());
            has_deleted_stored = true;
        }
    }

    for ChangedBody { body, state, .. } in memtable.bodies() {
        // RocksDB has this content already.
        if known_contents.contains_key(&body) {
            continue;
        }

        match state {
            BodyState::InLog(entry) => {
                live_bytes += u64::from(entry.location.bytes);
                index_changes.push((body, Some(*entry)));
            }
            BodyState::Stored(bytes) => {
                write_lock.has_bodies = true;
                batch.put_cf(stored, body.0.to_be_bytes(), bytes);
            }
            BodyState::Link(_) | BodyState::Dropped => {}
        }
    }

    // The sort is stable, so the new entry of a body follows the deletion of its old one.
    index_changes.sort_by_key(|(body, _)| *body);
    body_index::change(db, write_lock, batch, index_changes.into_iter())?;
    live_bytes::write(db, batch, live_bytes)?;
    Ok(has_deleted_stored)
}

//! Copies message bodies from the Raft log into the row store before the log is purged. This is
//! called relocation. The body index lists the bodies that are in the log. A damaged body is
//! quarantined, that is, listed for repair from another replica.
//!
//! Invariant: the index entry of a body is deleted in the same batch that stores it. A body that is
//! deleted while it is being copied is not stored.

use std::thread;
use std::time::Instant;

use bytes::Bytes;
use rocksdb::{DB, WriteBatch};
use tercet_machine::{BodyRef, Rows, StoreFailure};

use super::bodies::BodyIndexEntry;
use super::body_index;
use super::engine::RowEngine;
use super::flush::RowStore;
use super::live_bytes;
use super::quarantine::Quarantine;
use super::tables::{BODIES, failed, family};
use crate::limits::{MAX_RELOCATION_PAUSE, RELOCATION_BATCH_BODIES, RELOCATION_BATCH_BYTES};
use crate::log::ShardLog;

/// Reads a body from the log. Returns `None` if the log does not have the entry any more.
pub(super) fn read_log_body(
    log: &ShardLog,
    body: BodyRef,
    entry: &BodyIndexEntry,
) -> Result<Option<Bytes>, StoreFailure> {
    let Some(bytes) = log.body(&entry.location).map_err(failed)? else { return Ok(None) };
    if entry.matches(&bytes) {
        return Ok(Some(bytes));
    }
    Err(StoreFailure::new(format!(
        "body {} in entry {} of the log has a wrong checksum",
        body.0, entry.location.index
    )))
}

pub(super) fn missing(body: BodyRef) -> StoreFailure {
    StoreFailure::new(format!("body {} is not in the log any more", body.0))
}

/// Copies the bodies of entries up to `upto` from the log into the store. Damaged bodies stay in
/// the index, and are quarantined.
pub(super) fn relocate(
    db: &DB,
    log: &ShardLog,
    upto: u64,
    store: &RowStore,
    quarantine: &Quarantine,
) -> Result<(), StoreFailure> {
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    let mut throttle = Throttle::start();

    body_index::visit(db, &mut |body, entry| {
        if entry.location.index > upto {
            return Ok(());
        }

        let bytes = match read_log_body(log, body, &entry) {
            Ok(Some(bytes)) => bytes,
            // The body was deleted since the scan began, and its log entry was purged.
            Ok(None) if body_index::find(db, body)?.is_none() => return Ok(()),
            Ok(None) => {
                quarantine.add(body, entry, &missing(body));
                return Ok(());
            }
            Err(failure) => {
                quarantine.add(body, entry, &failure);
                return Ok(());
            }
        };

        batch_bytes += bytes.len();
        batch.push((body, bytes));
        if batch_bytes >= RELOCATION_BATCH_BYTES || batch.len() >= RELOCATION_BATCH_BODIES {
            batch_bytes = 0;
            store_bodies(db, std::mem::take(&mut batch), store)?;
            throttle.pause();
        }
        Ok(())
    })?;

    store_bodies(db, batch, store)
}

/// Deletes the bodies in the quarantine, and returns their number. Nothing else may commit
/// meanwhile.
pub(super) fn drop_damaged_bodies(rows: &dyn RowEngine) -> Result<usize, StoreFailure> {
    let damaged = rows.quarantine();
    let mut changes = Rows::default();
    for (body, _) in &damaged {
        changes.drop_body(*body);
    }

    rows.commit(Some(changes), &[], &rows.position()?)?;
    Ok(damaged.len())
}

/// Limits background work to half of the time, so that commits continue.
struct Throttle {
    step_began: Instant,
}

impl Throttle {
    fn start() -> Self {
        Self { step_began: Instant::now() }
    }

    /// Sleeps for as long as the last step took.
    fn pause(&mut self) {
        thread::sleep(self.step_began.elapsed().min(MAX_RELOCATION_PAUSE));
        self.step_began = Instant::now();
    }
}

/// Writes bodies into the store and deletes their index entries. Skips bodies that were deleted
/// meanwhile.
pub(super) fn store_bodies(
    db: &DB,
    bodies: Vec<(BodyRef, Bytes)>,
    store: &RowStore,
) -> Result<(), StoreFailure> {
    let family = family(db, BODIES)?;
    let mut state = store.write_lock.lock();
    let mut live_bytes = live_bytes::read(db)?;
    let mut batch = WriteBatch::default();
    let mut index_deletions = Vec::with_capacity(bodies.len());

    let entries = body_index::find_many(db, bodies.iter().map(|(body, _)| *body))?;
    for ((body, bytes), entry) in bodies.into_iter().zip(entries) {
        if let Some(entry) = entry {
            state.has_bodies = true;
            batch.put_cf(family, body.0.to_be_bytes(), bytes);
            index_deletions.push((body, None));
            live_bytes -= u64::from(entry.location.bytes);
        }
    }

    body_index::change(db, &state, &mut batch, index_deletions.into_iter())?;
    live_bytes::write(db, &mut batch, live_bytes)?;
    store.write_batch(db, batch, &mut state)
}

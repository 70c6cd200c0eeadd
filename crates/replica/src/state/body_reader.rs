//! Reads message bodies. A body is either in the Raft log, where an entry of the body index locates
//! it, or in the row store. Recent changes to both are in the memtables.
//!
//! A body can move from the log to the store while it is read, so both are searched before it
//! counts as missing. A damaged body is quarantined, that is, listed for repair from another
//! replica.

use std::io::ErrorKind;

use bytes::Bytes;
use tercet_machine::{BodyRef, StoreFailure};

use super::bodies::BodyIndexEntry;
use super::body_relocation::read_log_body;
use super::memtable::BodyState;
use super::rocks::RocksRows;
use super::tables::{BODIES, failed, family, read_options};
use super::{body_index, body_links};
use crate::limits::MAX_READ_BUFFER_GAP_BYTES;
use crate::log::BodyLocation;

impl RocksRows {
    /// The index entry of a body. Returns `None` if the body is not in the log.
    pub(super) fn index_entry(
        &self,
        body: BodyRef,
    ) -> Result<Option<BodyIndexEntry>, StoreFailure> {
        match self.store.memtables.body(body) {
            Some(BodyState::InLog(entry)) => Ok(Some(entry)),
            Some(BodyState::Stored(_) | BodyState::Link(_) | BodyState::Dropped) => Ok(None),
            None => body_index::find(&self.db(), body),
        }
    }

    /// As [`Self::index_entry`], for many bodies. Bodies with adjacent ids are looked up together.
    pub(super) fn index_entries(
        &self,
        bodies: &[BodyRef],
    ) -> Result<Vec<Option<BodyIndexEntry>>, StoreFailure> {
        let in_memtables = self.store.memtables.bodies(bodies);
        let flushed = bodies.iter().zip(&in_memtables).filter(|(_, state)| state.is_none());
        let flushed = flushed.map(|(body, _)| *body);
        let mut flushed = body_index::find_many(&self.db(), flushed)?.into_iter();

        let entries = in_memtables.into_iter().map(|state| match state {
            Some(BodyState::InLog(entry)) => Some(entry),
            Some(BodyState::Stored(_) | BodyState::Link(_) | BodyState::Dropped) => None,
            None => flushed.next().flatten(),
        });
        Ok(entries.collect())
    }

    /// Reads bodies from the log, with one read for adjacent ones. A body is `None` if the log does
    /// not have it intact. Fails only if the disk is needed, and this thread must not wait for it.
    pub(super) fn read_neighbours(
        &self,
        mut entries: &[Option<BodyIndexEntry>],
    ) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        let mut bodies = Vec::with_capacity(entries.len());
        while let Some(first) = entries.split_off_first() {
            let Some(first) = first else {
                bodies.push(None);
                continue;
            };

            let (span, count) = span_with_neighbours(first.location, entries);
            let bytes = match self.log.body(&span) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Err(failed(error)),
                // The caller reads each missing body again, and then reports its error.
                Err(_) => None,
                Ok(bytes) => bytes,
            };

            let neighbours = entries.split_off(..count).expect("they were counted");
            for entry in std::iter::once(first).chain(neighbours.iter().flatten()) {
                let start = (entry.location.offset - span.offset) as usize;
                let body = bytes
                    .as_ref()
                    .map(|bytes| bytes.slice(start..start + entry.location.bytes as usize));
                bodies.push(body.filter(|body| entry.matches(body)));
            }
        }
        Ok(bodies)
    }

    /// A body that is in the store, and not in the log.
    pub(super) fn stored_body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        match self.store.memtables.body(body) {
            Some(BodyState::Stored(bytes)) => return Ok(Some(bytes)),
            Some(BodyState::Link(_) | BodyState::Dropped) => return Ok(None),
            Some(BodyState::InLog(_)) | None => {}
        }

        let db = self.db();
        let bytes = db.get_cf_opt(family(&db, BODIES)?, body.0.to_be_bytes(), &read_options());
        Ok(bytes.map_err(failed)?.map(Bytes::from))
    }

    /// The content of a body that shares its bytes with others.
    pub(super) fn content_of(&self, body: BodyRef) -> Result<Option<BodyRef>, StoreFailure> {
        match self.store.memtables.body(body) {
            Some(BodyState::Link(content)) => Ok(Some(content)),
            Some(_) => Ok(None),
            None => self.store.read_or_report(|db| body_links::find(db, body)),
        }
    }

    /// Reads a body. Calls `quarantine` before it returns an error that a repair can remove.
    pub(super) fn read_body(
        &self,
        body: BodyRef,
        quarantine: impl FnOnce(BodyIndexEntry, &StoreFailure),
    ) -> Result<Option<Bytes>, StoreFailure> {
        let Some(entry) = self.index_entry(body)? else { return self.stored_body(body) };

        match read_log_body(&self.log, body, &entry) {
            Ok(Some(bytes)) => return Ok(Some(bytes)),
            Ok(None) => {}
            Err(failure) if self.index_entry(body)?.is_some() => {
                quarantine(entry, &failure);
                return Err(failure);
            }
            // The body was deleted or repaired meanwhile.
            Err(_) => return self.stored_body(body),
        }

        // The log was purged: the body was relocated or deleted meanwhile.
        if let Some(stored) = self.stored_body(body)? {
            return Ok(Some(stored));
        }
        if self.index_entry(body)?.is_none() {
            return Ok(None);
        }

        let missing = StoreFailure::new(format!(
            "body {} is missing: entry {} is not in the log any more",
            body.0, entry.location.index
        ));
        quarantine(entry, &missing);
        Err(missing)
    }
}

/// Extends `span` over the following bodies of the same log entry, as far as the read buffer serves
/// it. Returns the new span, and the number of bodies that were added.
fn span_with_neighbours(
    mut span: BodyLocation,
    following: &[Option<BodyIndexEntry>],
) -> (BodyLocation, usize) {
    let mut count = 0;
    for BodyIndexEntry { location, .. } in following.iter().map_while(Option::as_ref) {
        if location.index != span.index || location.offset < span.offset + span.bytes {
            break;
        }
        let bytes = location.offset - span.offset + location.bytes;
        if bytes as usize > MAX_READ_BUFFER_GAP_BYTES {
            break;
        }

        span.bytes = bytes;
        count += 1;
    }
    (span, count)
}

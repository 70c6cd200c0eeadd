//! Bodies that share their bytes, as the copies of a published message do.
//!
//! ```text
//!  body 11 ─┐
//!  body 27 ─┼─ links ─> content 5, with its number of links ─> in the log, or in the store
//!  body 43 ─┘
//! ```
//! A *content* is stored, relocated, sent and repaired like any body. It is deleted with its last
//! link.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::MutexGuard;
use rocksdb::{DB, WriteBatch};
use tercet_machine::{BodyRef, Layout as _, StoreFailure};

use super::flush::WriteState;
use super::packed_rows::{PackedRows, StoredChange};
use super::tables::failed;

/// What is stored under the id of a body or of a content.
#[derive(Clone, Copy)]
enum LinkRow {
    Link(BodyRef),
    Count(u64),
}

tercet_machine::layout!(enum LinkRow {
    0 => Link(content),
    1 => Count(links),
});

fn read_rows(db: &DB, bodies: &[BodyRef]) -> Result<Vec<Option<LinkRow>>, StoreFailure> {
    let keys = bodies.iter().map(|body| body.0.to_be_bytes());
    PackedRows::of_body_links(db)?
        .decode_many(keys, |row| LinkRow::from_bytes(&Bytes::copy_from_slice(row)).map_err(failed))
}

/// The content of a body that is a link.
pub(super) fn find(db: &DB, body: BodyRef) -> Result<Option<BodyRef>, StoreFailure> {
    Ok(match read_rows(db, &[body])?[0] {
        Some(LinkRow::Link(content)) => Some(content),
        Some(LinkRow::Count(_)) | None => None,
    })
}

/// The changes of one flush.
#[derive(Default)]
pub(super) struct LinkChanges {
    rows: BTreeMap<BodyRef, Option<LinkRow>>,
    /// The links that each content gains or loses.
    differences: BTreeMap<BodyRef, i64>,
}

/// What happens to a content that is already in RocksDB.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ContentFate {
    Stays,
    Unused,
}

impl LinkChanges {
    /// Removes those of `bodies` that are links. Returns the others.
    pub(super) fn remove(
        &mut self,
        db: &DB,
        bodies: &[BodyRef],
    ) -> Result<Vec<BodyRef>, StoreFailure> {
        let mut others = Vec::new();
        for (body, row) in bodies.iter().zip(read_rows(db, bodies)?) {
            if let Some(LinkRow::Link(content)) = row {
                self.rows.insert(*body, None);
                *self.differences.entry(content).or_default() -= 1;
            } else {
                others.push(*body);
            }
        }
        Ok(others)
    }

    pub(super) fn add(&mut self, body: BodyRef, content: BodyRef) {
        self.rows.insert(body, Some(LinkRow::Link(content)));
        *self.differences.entry(content).or_default() += 1;
    }

    /// Adds the changes to `batch`. Returns the fate of each affected content that is already in
    /// RocksDB.
    pub(super) fn write(
        mut self,
        db: &DB,
        write_lock: &MutexGuard<'_, WriteState>,
        batch: &mut WriteBatch,
    ) -> Result<BTreeMap<BodyRef, ContentFate>, StoreFailure> {
        let contents: Vec<BodyRef> = self.differences.keys().copied().collect();
        let mut fates = BTreeMap::new();
        for ((content, difference), row) in
            self.differences.into_iter().zip(read_rows(db, &contents)?)
        {
            let before = if let Some(LinkRow::Count(links)) = row { links } else { 0 };
            let after = before.checked_add_signed(difference);
            let after = after.ok_or_else(|| failed("a content loses more links than it has"))?;

            let count_row = if after > 0 { Some(LinkRow::Count(after)) } else { None };
            self.rows.insert(content, count_row);
            if before > 0 {
                fates.insert(
                    content,
                    if after > 0 { ContentFate::Stays } else { ContentFate::Unused },
                );
            }
        }

        let changes = self.rows.into_iter().map(|(body, row)| StoredChange {
            key: body.0.to_be_bytes(),
            value: row.map(|row| row.to_bytes()),
            has_older: true,
        });
        PackedRows::of_body_links(db)?.change(write_lock, batch, changes)?;
        Ok(fates)
    }
}

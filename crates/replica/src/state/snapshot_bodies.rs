//! Streams the bodies of a snapshot that are in the sender's log. They travel as the last file of
//! the snapshot (see `bodies`), but neither side stores that file.
//!
//! ```text
//!  sender     body index of the checkpoint ─> log ─> one chunk in memory
//!  receiver   chunk ─> check against that index ─> the received database
//! ```
//! Invariant: a received database is complete only with every body that its index lists. The index
//! is then deleted, because it points into the sender's log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::{DB, WriteBatch};
use sha2::{Digest as _, Sha256};
use tercet_machine::{BodyRef, DenseKeyRange, StoreFailure, Writer};

use super::bodies::{BodyIndexEntry, decode_bodies, encode_body, ends_chunk};
use super::body_relocation::{missing, read_log_body};
use super::damage::is_corruption;
use super::flush::RowStore;
use super::offline_reader::open_read_only;
use super::quarantine::Quarantine;
use super::snapshot::{BackupChunk, BodiesReader, BodiesSink, SnapshotOrigin, SnapshotWriter};
use super::tables::{
    BODIES, BODY_INDEX, RocksBudget, failed, family, flush_families, no_wal, open_db,
};
use super::{body_index, live_bytes};
use crate::limits::MAX_BACKUP_CHUNK_BYTES;
use crate::log::ShardLog;

/// The log and the store that a checkpoint was made of.
pub(super) struct CheckpointOrigin {
    checkpoint_dir: PathBuf,
    /// The database with which the checkpoint shares its files.
    db_dir: PathBuf,
    log: ShardLog,
    /// Has the bodies that were relocated or repaired after the checkpoint.
    store: Weak<RowStore>,
    quarantine: Arc<Quarantine>,
    /// The chunks of the file. They are found when the checkpoint is first sent.
    chunks: OnceLock<Arc<[BodiesChunk]>>,
    has_failed: AtomicBool,
}

impl CheckpointOrigin {
    pub(super) fn new(
        checkpoint_dir: PathBuf,
        db_dir: &Path,
        log: ShardLog,
        store: &Arc<RowStore>,
        quarantine: Arc<Quarantine>,
    ) -> Self {
        let store = Arc::downgrade(store);
        Self {
            checkpoint_dir,
            db_dir: db_dir.to_owned(),
            log,
            store,
            quarantine,
            chunks: OnceLock::new(),
            has_failed: false.into(),
        }
    }

    /// Opens the checkpoint's body index, and returns it with the chunks of the file.
    fn open_index(&self) -> Result<(DB, Arc<[BodiesChunk]>), StoreFailure> {
        let index = open_read_only(&self.checkpoint_dir, &[BODY_INDEX]).map_err(failed)?;
        let chunks = match self.chunks.get() {
            Some(chunks) => Arc::clone(chunks),
            None => find_chunks(&index)?,
        };
        Ok((index, Arc::clone(self.chunks.get_or_init(|| chunks))))
    }

    /// Reads a body. A damaged one is quarantined, so that a later attempt finds it repaired.
    fn read_body(&self, body: BodyRef, entry: BodyIndexEntry) -> Result<Bytes, StoreFailure> {
        let failure = match read_log_body(&self.log, body, &entry) {
            Ok(Some(bytes)) => return Ok(bytes),
            Ok(None) => missing(body),
            Err(failure) => failure,
        };

        // The body may have been relocated or repaired since the checkpoint.
        let db = self.store.upgrade().ok_or_else(|| failed("the replica has stopped"))?.db();
        let stored = db.get_cf(family(&db, BODIES)?, body.0.to_be_bytes()).map_err(failed)?;
        if let Some(bytes) = stored
            && entry.matches(&bytes)
        {
            return Ok(bytes.into());
        }

        if body_index::find(&db, body)? != Some(entry) {
            return Err(failed(
                "the log was purged during the copy: the disk is nearly full, or a snapshot was \
                 slower than the new writes; try again",
            ));
        }
        self.quarantine.add(body, entry, &failure);
        Err(failure)
    }
}

impl SnapshotOrigin for CheckpointOrigin {
    fn open(self: Arc<Self>) -> io::Result<Box<dyn BodiesReader>> {
        let (index, chunks) = self.open_index().map_err(|failure| self.fail(None, failure))?;
        let cursor = Mutex::default();
        Ok(Box::new(LogBodiesReader { source: self, index, chunks, cursor }))
    }

    fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    fn fail(&self, file: Option<&str>, failure: StoreFailure) -> io::Error {
        self.has_failed.store(true, Ordering::Relaxed);
        if is_corruption(&failure)
            && let Some(store) = self.store.upgrade()
        {
            store.report_damage_in(&self.db_dir, file, &failure);
        }
        io::Error::other(failure)
    }
}

struct LogBodiesReader {
    source: Arc<CheckpointOrigin>,
    index: DB,
    chunks: Arc<[BodiesChunk]>,
    /// Where the last read ended.
    cursor: Mutex<BodiesCursor>,
}

/// A position between two records of the file.
#[derive(Clone, Copy, Default)]
struct BodiesCursor {
    offset: u64,
    /// The body before that offset.
    after: Option<BodyRef>,
}

/// Consecutive records of the file; see [`ends_chunk`].
struct BodiesChunk {
    start: BodiesCursor,
    /// The offset after its last record.
    end: u64,
    /// A hash of the ids, lengths and checksums of its bodies.
    id: Bytes,
}

/// Divides the file into chunks. It reads only the index.
fn find_chunks(index: &DB) -> Result<Arc<[BodiesChunk]>, StoreFailure> {
    let mut chunks = Vec::new();
    let mut start = BodiesCursor::default();
    let mut end = 0;
    let mut hash = Sha256::new();

    body_index::visit(index, &mut |body, entry| {
        hash.update(body.0.to_be_bytes());
        hash.update(entry.location.bytes.to_be_bytes());
        hash.update(entry.checksum.to_be_bytes());
        end += entry.record_bytes();

        let is_full = end - start.offset >= MAX_BACKUP_CHUNK_BYTES as u64;
        if is_full || ends_chunk(body, entry.record_bytes()) {
            let id = Bytes::copy_from_slice(&hash.finalize_reset());
            chunks.push(BodiesChunk { start, end, id });
            start = BodiesCursor { offset: end, after: Some(body) };
        }
        Ok(())
    })?;

    if end > start.offset {
        chunks.push(BodiesChunk { start, end, id: Bytes::copy_from_slice(&hash.finalize()) });
    }
    Ok(chunks.into())
}

impl LogBodiesReader {
    /// Moves to the first record at or after `offset`. A resumed transfer and a backup skip
    /// records.
    fn seek(&self, cursor: &mut BodiesCursor, offset: u64) -> Result<(), StoreFailure> {
        if cursor.offset != offset {
            let after = self.chunks.partition_point(|chunk| chunk.start.offset <= offset);
            *cursor = self.chunks[..after].last().map(|chunk| chunk.start).unwrap_or_default();
        }
        if cursor.offset == offset {
            return Ok(());
        }

        body_index::visit_after(&self.index, cursor.after, &mut |body, entry| {
            *cursor =
                BodiesCursor { offset: cursor.offset + entry.record_bytes(), after: Some(body) };
            Ok(cursor.offset < offset)
        })
    }

    fn read_chunk(&self, cursor: &mut BodiesCursor, count: usize) -> Result<Bytes, StoreFailure> {
        let mut out = Writer::default();
        let mut last = cursor.after;
        let mut damage = None;

        body_index::visit_after(&self.index, cursor.after, &mut |body, entry| {
            match self.source.read_body(body, entry) {
                Ok(bytes) => encode_body(&mut out, body, entry.checksum, &bytes),
                // The read continues, so that the other damaged bodies of the chunk are quarantined
                // too.
                Err(failure) => {
                    damage.get_or_insert(failure);
                }
            }
            last = Some(body);
            Ok(out.as_slice().len() < count && !ends_chunk(body, entry.record_bytes()))
        })?;
        if let Some(failure) = damage {
            return Err(failure);
        }

        let chunk = out.finish();
        *cursor = BodiesCursor { offset: cursor.offset + chunk.len() as u64, after: last };
        Ok(chunk)
    }
}

impl BodiesReader for LogBodiesReader {
    fn file_bytes(&self) -> u64 {
        self.chunks.last().map_or(0, |chunk| chunk.end)
    }

    fn chunks(&self) -> Vec<BackupChunk> {
        let chunks = self.chunks.iter().map(|chunk| BackupChunk {
            range: chunk.start.offset..chunk.end,
            id: chunk.id.clone(),
        });
        chunks.collect()
    }

    fn read(&self, offset: u64, count: usize) -> io::Result<Bytes> {
        let mut cursor = self.cursor.lock();
        self.seek(&mut cursor, offset).map_err(|failure| self.source.fail(None, failure))?;
        if cursor.offset != offset {
            return Err(io::Error::other(format!("no body begins at offset {offset}")));
        }

        self.read_chunk(&mut cursor, count).map_err(|failure| self.source.fail(None, failure))
    }
}

/// A writer that receives a snapshot into the new directory `dir`.
pub(super) fn snapshot_writer(
    dir: PathBuf,
    budget: RocksBudget,
    dense: Option<DenseKeyRange>,
) -> io::Result<SnapshotWriter> {
    let loader = BodyLoader::new(dir.clone(), budget, dense, None);
    SnapshotWriter::of_dir(dir, Box::new(loader))
}

/// Writes arriving bodies into the received database.
pub(super) struct BodyLoader {
    dir: PathBuf,
    budget: RocksBudget,
    dense: Option<DenseKeyRange>,
    /// Opened with the first body, when all other files have arrived.
    db: Option<DB>,
    /// The beginning of a record that has not arrived completely.
    partial: Vec<u8>,
    last: Option<BodyRef>,
}

impl BodyLoader {
    /// `last` is the last body that the database has already.
    pub(super) const fn new(
        dir: PathBuf,
        budget: RocksBudget,
        dense: Option<DenseKeyRange>,
        last: Option<BodyRef>,
    ) -> Self {
        Self { dir, budget, dense, db: None, partial: Vec::new(), last }
    }

    pub(super) const fn is_between_bodies(&self) -> bool {
        self.partial.is_empty()
    }

    /// Makes the bodies durable, and returns the last one.
    pub(super) fn flush(&self) -> Result<Option<BodyRef>, StoreFailure> {
        if let Some(db) = &self.db {
            flush_families(db)?;
        }
        Ok(self.last)
    }

    fn take_db(&mut self) -> Result<DB, StoreFailure> {
        match self.db.take() {
            Some(db) => Ok(db),
            None => open_db(&self.dir, &self.budget, self.dense).map_err(failed),
        }
    }

    fn load(&mut self, db: &DB) -> Result<(), StoreFailure> {
        let (bodies, rest) = decode_bodies(&self.partial).map_err(failed)?;
        let stored = family(db, BODIES)?;

        // The bodies must arrive in the order of the index, and with its checksums.
        let mut batch = WriteBatch::default();
        let mut unlisted = bodies.iter().peekable();
        body_index::visit_after(db, self.last, &mut |listed, entry| {
            let arrived = unlisted.next_if(|(body, bytes)| *body == listed && entry.matches(bytes));
            let Some((body, bytes)) = arrived else { return Ok(false) };
            batch.put_cf(stored, body.0.to_be_bytes(), bytes);
            Ok(true)
        })?;

        if let Some((body, _)) = unlisted.next() {
            return Err(failed(format!("body {} differs from the snapshot's index", body.0)));
        }

        db.write_opt(batch, &no_wal()).map_err(failed)?;
        self.last = bodies.last().map(|(body, _)| *body).or(self.last);
        let loaded_bytes = self.partial.len() - rest.len();
        self.partial.drain(..loaded_bytes);
        Ok(())
    }
}

impl BodiesSink for BodyLoader {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let db = self.take_db().map_err(io::Error::other)?;
        self.partial.extend_from_slice(bytes);
        let loaded = self.load(&db);
        self.db = Some(db);
        loaded.map_err(io::Error::other)
    }

    fn finish(&mut self) -> io::Result<()> {
        let mut db = self.take_db().map_err(io::Error::other)?;

        // Any entry of the index after the last body is one that has not arrived.
        body_index::visit_after(&db, self.last, &mut |body, _| {
            Err(failed(format!("body {} is missing", body.0)))
        })
        .map_err(io::Error::other)?;

        let mut batch = WriteBatch::default();
        live_bytes::write(&db, &mut batch, 0).map_err(io::Error::other)?;
        db.write_opt(batch, &no_wal()).map_err(io::Error::other)?;
        flush_families(&db).map_err(io::Error::other)?;

        // The index points into the sender's log. The next opening creates an empty one.
        db.drop_cf(BODY_INDEX).map_err(io::Error::other)
    }
}

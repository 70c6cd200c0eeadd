//! Reads of the state machine and its rows that never wait for the disk under the shard's lock.
//!
//! ```text
//!  lock ─> read from memory ─> unlock ── nothing was missed ──> result
//!   ^                            └────── load what was missed, without the lock ─┐
//!   └────────────────────────────────────────────────────────────────────────────┘
//! ```
//! The result comes from one attempt under the lock, so it is consistent whatever was applied
//! between the attempts. Rows are loaded into the block cache, and looked up again. Bodies are kept
//! by the read itself: the bytes of a body never change.
//!
//! What is not in memory seems not to exist. The attempt then continues, and collects further
//! misses for the same trip to the disk. Its result is discarded.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tercet_machine::{BodyRef, Host, Key, Machine, RowSource, RowVisitor, ScanRange, StoreFailure};
use tercet_runtime::run_in_place;

use super::applied_state::AppliedState;
use super::engine::RowEngine;
use crate::limits::{MAX_READ_ATTEMPTS, MAX_READ_MISSES, READ_AHEAD_BODY_BYTES};
use crate::memory_only::{self, KeyRange};

/// Bodies that are loaded with one call.
const BODIES_AT_ONCE: usize = 8;
/// Rows that are loaded for a scan at first. The number doubles with each attempt in which a scan
/// misses, up to `MAX_PREFETCH_ROWS`.
const MIN_PREFETCH_ROWS: usize = 32;
const MAX_PREFETCH_ROWS: usize = 65_536;

/// The reads of this process that had to use the disk under the lock. They come in bursts, so only
/// some are logged.
static READS_UNDER_LOCK: AtomicU64 = AtomicU64::new(0);

impl<M: Machine> AppliedState<M> {
    /// Runs `read` with the host and its rows at one index. It may be run several times.
    pub(crate) fn read<T>(&self, read: impl Fn(&Host<M>, &dyn RowSource) -> T) -> T {
        let mut rows = RowsInMemory::new(&*self.rows);
        for _ in 0..MAX_READ_ATTEMPTS {
            let result = read(&self.read_host(), &rows);
            if rows.misses.get_mut().is_empty() {
                return result;
            }
            // The failure may be in a row that the read does not need. The read under the lock will
            // show that.
            if run_in_place(|| rows.load_misses()).is_err() {
                break;
            }
        }

        let reads = READS_UNDER_LOCK.fetch_add(1, Ordering::Relaxed) + 1;
        if reads.is_power_of_two() {
            tracing::warn!(
                shard = self.shard.0,
                reads,
                "the cache is full, so reads use the disk under the shard's lock; if this goes on, \
                 raise --row-store-mib"
            );
        }
        run_in_place(|| read(&self.read_host(), &*self.rows))
    }
}

/// What an attempt did not find in memory.
enum Miss {
    Rows(Vec<Key>),
    Scan { range: KeyRange, is_descending: bool },
    Bodies(Vec<BodyRef>),
}

/// The rows and bodies that are in memory.
struct RowsInMemory<'a> {
    engine: &'a dyn RowEngine,
    misses: RefCell<Vec<Miss>>,
    /// The bodies that were loaded, or found damaged.
    bodies: BTreeMap<BodyRef, Result<Bytes, StoreFailure>>,
    prefetch_rows: usize,
}

impl<'a> RowsInMemory<'a> {
    fn new(engine: &'a dyn RowEngine) -> Self {
        Self {
            engine,
            misses: RefCell::default(),
            bodies: BTreeMap::new(),
            prefetch_rows: MIN_PREFETCH_ROWS,
        }
    }

    /// Records a miss. Fails once the attempt has collected enough of them, which ends it.
    fn record(&self, miss: Miss) -> Result<(), StoreFailure> {
        let mut misses = self.misses.borrow_mut();
        if misses.len() >= MAX_READ_MISSES {
            return Err(StoreFailure::new("the rows are not in memory".to_owned()));
        }
        misses.push(miss);
        Ok(())
    }

    /// Loads what the last attempt has missed. Also fails if the cache has evicted some of it at
    /// once, as happens while write buffers fill its shards. Further attempts would then be in
    /// vain, and take seconds.
    fn load_misses(&mut self) -> Result<(), StoreFailure> {
        let mut bodies = Vec::new();
        let mut has_scans = false;
        for miss in self.misses.take() {
            match miss {
                Miss::Rows(keys) => {
                    self.engine.get_many(&keys)?;
                    memory_only::run(|| self.engine.get_many(&keys))?;
                }
                Miss::Scan { range: (from, to), is_descending } => {
                    let range = ScanRange { from: &from, to: &to, is_descending };
                    self.engine.prefetch(range, self.prefetch_rows)?;
                    memory_only::run(|| self.engine.prefetch(range, self.prefetch_rows))?;
                    has_scans = true;
                }
                Miss::Bodies(missed) => bodies.extend(missed),
            }
        }

        if has_scans {
            self.prefetch_rows = MAX_PREFETCH_ROWS.min(2 * self.prefetch_rows);
        }
        self.load_bodies(&bodies);
        Ok(())
    }

    /// An attempt cannot count the bytes of missed bodies, and so may ask for far more than the
    /// read will use. Only the first ones are loaded.
    fn load_bodies(&mut self, bodies: &[BodyRef]) {
        let mut loaded_bytes = 0;
        for bodies in bodies.chunks(BODIES_AT_ONCE) {
            let results: Vec<_> = match self.engine.bodies(bodies) {
                Ok(found) => found.into_iter().map(Ok).collect(),
                Err(_) => bodies.iter().map(|body| self.engine.body(*body)).collect(),
            };

            for (body, result) in bodies.iter().zip(results) {
                // A deleted body is not kept: it may return, as a rejected dead letter does.
                let Some(result) = result.transpose() else { continue };
                loaded_bytes += result.as_ref().map_or(0, Bytes::len);
                self.bodies.insert(*body, result);
            }

            if loaded_bytes >= READ_AHEAD_BODY_BYTES {
                return;
            }
        }
    }

    fn unloaded_bodies(&self, bodies: &[BodyRef]) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        match memory_only::run(|| self.engine.bodies(bodies)) {
            Ok(found) => Ok(found),
            Err(_) => {
                self.record(Miss::Bodies(bodies.to_vec()))?;
                Ok(vec![None; bodies.len()])
            }
        }
    }
}

impl RowSource for RowsInMemory<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        match memory_only::run(|| self.engine.get(key)) {
            Ok(row) => Ok(row),
            Err(_) => {
                self.record(Miss::Rows(vec![Key::copy_from_slice(key)]))?;
                Ok(None)
            }
        }
    }

    fn get_many(&self, keys: &[Key]) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        match memory_only::run(|| self.engine.get_many(keys)) {
            Ok(rows) => Ok(rows),
            Err(_) => {
                self.record(Miss::Rows(keys.to_vec()))?;
                Ok(vec![None; keys.len()])
            }
        }
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        let mut last_key = Vec::new();
        let scanned = memory_only::run(|| {
            self.engine.scan_range(range, &mut |key, value| {
                key.clone_into(&mut last_key);
                visit(key, value)
            })
        });

        let stored_range = memory_only::take_last_scan();
        if scanned.is_ok() {
            return Ok(());
        }

        let (mut from, mut to) =
            stored_range.unwrap_or_else(|| (range.from.to_vec(), range.to.to_vec()));
        // The rows up to the last visited one are in memory.
        if from < last_key && last_key < to {
            if range.is_descending {
                to = last_key;
            } else {
                from = last_key;
            }
        }

        self.record(Miss::Scan { range: (from, to), is_descending: range.is_descending })
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        Ok(self.bodies(&[body])?.pop().flatten())
    }

    fn bodies(&self, bodies: &[BodyRef]) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        if self.bodies.is_empty() {
            return self.unloaded_bodies(bodies);
        }

        let unloaded = bodies.iter().copied().filter(|body| !self.bodies.contains_key(body));
        let mut unloaded = self.unloaded_bodies(&unloaded.collect::<Vec<_>>())?.into_iter();
        let found = bodies.iter().map(|body| match self.bodies.get(body) {
            Some(loaded) => loaded.clone().map(Some),
            None => Ok(unloaded.next().flatten()),
        });
        found.collect()
    }
}

#[cfg(test)]
mod tests;

//! Counts the live bytes of the Raft log: the bytes of the message bodies in it that are still
//! needed.
//!
//! While at least half of the log is live, old segments are kept, and no body is copied out of
//! them.
//!
//! Invariant: each database stores the sum of its body index, and changes both in one batch. The
//! memtables add their new bodies to that. The deletion of an older body counts once it is flushed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rocksdb::{DB, WriteBatch};
use tercet_machine::{Layout as _, StoreFailure};

use super::tables::{POSITION, failed, family};

/// The key of the sum, next to the position.
const KEY: &str = "live_bytes";

/// The sum of the body index.
pub(super) fn read(db: &DB) -> Result<u64, StoreFailure> {
    match db.get_cf(family(db, POSITION)?, KEY).map_err(failed)? {
        Some(value) => u64::from_bytes(&value.into()).map_err(failed),
        None => Ok(0),
    }
}

pub(super) fn write(db: &DB, batch: &mut WriteBatch, bytes: u64) -> Result<(), StoreFailure> {
    batch.put_cf(family(db, POSITION)?, KEY, bytes.to_bytes());
    Ok(())
}

/// The live bytes of all shards of a process.
#[derive(Clone, Debug, Default)]
pub(super) struct LiveBytes(Arc<AtomicU64>);

impl LiveBytes {
    pub(super) fn total(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn new_part(&self) -> LivePart {
        LivePart { total: self.clone(), bytes: 0 }
    }
}

/// What one database or memtable adds to the total, until it is dropped.
#[derive(Default)]
pub(super) struct LivePart {
    total: LiveBytes,
    bytes: u64,
}

impl LivePart {
    pub(super) const fn get(&self) -> u64 {
        self.bytes
    }

    pub(super) fn set(&mut self, bytes: u64) {
        // The addition wraps around too, so this can lower the total.
        self.total.0.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for LivePart {
    fn drop(&mut self) {
        self.set(0);
    }
}

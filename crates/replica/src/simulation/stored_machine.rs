//! A state machine on the real row store, without Raft and with a clock that the caller sets. It
//! counts the rows that are read, so that a test can compare the cost of commands over months.

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tercet_machine::{
    Answer, BodyRef, Command, EntryWriter, FeatureLevel, Host, Layout as _, LogIndex, Machine,
    RequestId, RowSource, RowVisitor, ScanRange, ShardId, StoreFailure, TimestampMs,
};

use crate::log::{SegmentLog, ShardLog};
use crate::state::{Position, RocksBudget, RocksRows, RowEngine as _};

/// A state machine with its rows in memtables and RocksDB. Use it from one thread only, because
/// RocksDB counts for each thread.
pub struct StoredMachine<M> {
    host: Host<M>,
    rows: CountedRows,
    last_index: u64,
}

impl<M: Machine> StoredMachine<M> {
    /// Creates an empty state machine in `dir`.
    pub fn create(dir: &Path, shard: ShardId) -> io::Result<Self> {
        // The log stays empty. Message bodies are therefore stored with the rows.
        let log =
            SegmentLog::open_on(crate::Volume::unlimited(), &dir.join("log"), Arc::default())?;
        let log = ShardLog::open(shard, Arc::new(log))?;
        let store = RocksRows::open(&dir.join("rows"), RocksBudget::default(), log, M::DENSE_KEYS)?;

        let host = Host::load(shard, &store, FeatureLevel::LATEST).map_err(io::Error::other)?;
        Ok(Self { host, rows: CountedRows { store, lookups: Cell::new(0) }, last_index: 0 })
    }

    /// Applies a command in an entry of its own, and commits it.
    pub fn apply(&mut self, now: TimestampMs, command: &M::Command) -> io::Result<M::Reply> {
        self.last_index += 1;
        let mut entry = EntryWriter::default();
        entry.push(RequestId::NONE, &Command::Machine(command.to_bytes()));
        let entries = [(LogIndex(self.last_index), entry.finish(now, self.last_index))];

        let applied = self.host.apply(&entries, &self.rows).map_err(io::Error::other)?;
        let committed = self.rows.store.commit(Some(applied.rows), &[], &Position::default());
        committed.map_err(io::Error::other)?;

        match applied.answers.into_iter().flatten().next() {
            Some(Answer::Reply(reply)) => M::Reply::from_bytes(&reply).map_err(io::Error::other),
            _ => Err(io::Error::other(format!("no reply; halted: {:?}", applied.halted))),
        }
    }

    /// Moves the changes in the memtable to RocksDB, as a full memtable does.
    pub fn flush(&self) -> Result<(), StoreFailure> {
        self.rows.store.flush_memtable()
    }

    /// The state machine, for reads.
    pub const fn machine(&self) -> &M {
        self.host.machine()
    }

    /// The rows, for reads.
    pub fn rows(&self) -> &dyn RowSource {
        &self.rows
    }

    /// The rows that were looked up or passed by a scan so far, including tombstones.
    pub fn visited_rows(&self) -> u64 {
        self.rows.lookups.get() + self.rows.store.scanned_rows()
    }

    /// Makes the store forget which ranges it has found empty, as a restart does.
    pub fn forget_gaps(&self) {
        self.rows.store.forget_gaps();
    }
}

struct CountedRows {
    store: RocksRows,
    lookups: Cell<u64>,
}

impl RowSource for CountedRows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        self.lookups.update(|lookups| lookups + 1);
        self.store.get(key)
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        self.store.scan_range(range, visit)
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        self.store.body(body)
    }
}

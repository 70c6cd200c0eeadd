//! The interface of a row store, which stores the state of a shard: its rows (key-value pairs) and
//! its message bodies. It is implemented over RocksDB, and in memory for simulations.
//!
//! Most bodies are not copied into the store, but stay in the Raft log entries that brought them.
//! Scrubbing means reading stored data in the background to find damage.

use std::collections::BTreeSet;

use bytes::Bytes;
use tercet_machine::{
    BodyRef, DecodeError, Layout, LogIndex, Reader, RowSource, Rows, StoreFailure, Writer,
};

use super::snapshot::{SnapshotData, SnapshotWriter};
use crate::codec;
use crate::raft_types::{LogId, SnapshotMeta, StoredMembership};
use crate::volume::Volume;

/// The last applied entry and the members at that entry. Committed together with the rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
}

impl Position {
    pub(crate) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }
}

/// Written by hand, because both fields have types of openraft.
impl Layout for Position {
    fn encode(&self, out: &mut Writer) {
        codec::write_optional_log_id(out, self.applied.as_ref());
        codec::write_stored_membership(out, &self.membership);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            applied: codec::read_optional_log_id(input)?,
            membership: codec::read_stored_membership(input)?,
        })
    }
}

/// The space that the rows and bodies of one shard take on the volume.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Footprint {
    pub file_bytes: u64,
    /// Its flushed part of [`RowEngine::live_log_bytes`].
    pub live_log_bytes: u64,
}

/// One pass over the files of a store. Each step verifies a file, and returns its size in bytes.
pub(crate) type RowScrub = Box<dyn Iterator<Item = Result<u64, StoreFailure>> + Send>;

/// The rows and message bodies of a shard, and their position in the log.
///
/// Invariant: commits are atomic. After a crash the store opens at the state of an earlier commit.
pub(crate) trait RowEngine: RowSource + Send + Sync + 'static {
    /// Commits a batch, or only a new position. `entries` are the applied entries: a body that is a
    /// slice of one need not be written again, because the log has it. The changes become durable
    /// later, and never before their entries.
    fn commit(
        &self,
        rows: Option<Rows>,
        entries: &[(LogIndex, Bytes)],
        position: &Position,
    ) -> Result<(), StoreFailure>;

    /// Loads the first `rows` stored rows of a range into the cache. Commits do not wait for it.
    fn prefetch(
        &self,
        _range: tercet_machine::ScanRange<'_>,
        _rows: usize,
    ) -> Result<(), StoreFailure> {
        Ok(())
    }

    /// Whether [`Self::read_snapshot`] would have to wait for the disk before it takes its view.
    fn is_flushing(&self) -> bool {
        false
    }

    /// The position of the last commit.
    fn position(&self) -> Result<Position, StoreFailure>;

    /// Copies the bodies of entries up to `upto` from the log into the store. They are durable
    /// after the next checkpoint.
    fn relocate_bodies(&self, upto: u64) -> Result<(), StoreFailure>;

    /// The live bytes of the log: the size of all bodies in it that are still needed, over all
    /// shards of the process.
    fn live_log_bytes(&self) -> u64 {
        0
    }

    /// Whether bodies were deleted whose space [`Self::reclaim_space`] may free.
    fn has_dead_bodies(&self) -> bool {
        false
    }

    /// Frees the space of deleted bodies, and if `volume` is short of space also that of deleted
    /// rows. This is slow. Returns whether files were replaced; another call may then free more.
    fn reclaim_space(&self, _volume: &Volume) -> Result<bool, StoreFailure> {
        Ok(false)
    }

    /// Describes damage that only [`Self::install`] repairs, if there is any.
    fn damage(&self) -> Option<String>;

    /// Describes a damaged file that no read has failed on so far.
    fn latent_damage(&self) -> Option<String> {
        None
    }

    /// Turns [`Self::latent_damage`] into [`Self::damage`].
    fn escalate_latent_damage(&self) {}

    /// The bodies that are known to be damaged, each with its error. Readers cannot get them until
    /// they are repaired. The call also forgets damaged bodies that were deleted meanwhile.
    fn quarantine(&self) -> Vec<(BodyRef, String)>;

    /// Restores a damaged body. Returns false if `bytes` are not its original bytes.
    fn repair(&self, body: BodyRef, bytes: &Bytes) -> Result<bool, StoreFailure>;

    /// Checks the bodies in these damaged entries of the log, and quarantines those that are
    /// damaged.
    fn scrub_entries(&self, entries: &BTreeSet<u64>) -> Result<(), StoreFailure>;

    /// Begins a pass over the files. What it finds becomes [`Self::latent_damage`].
    fn scrub(&self) -> Result<RowScrub, StoreFailure> {
        Ok(Box::new(std::iter::empty()))
    }

    /// Makes all commits durable, and returns a copy of the store.
    fn checkpoint(&self) -> Result<(Position, SnapshotData), StoreFailure>;

    /// Replaces all content by a received snapshot, and takes over its files. After a crash the
    /// store has either the old or the new content.
    fn install(&self, data: &SnapshotData) -> Result<(), StoreFailure>;

    /// Deletes all content. After a crash the store has either all of it or none.
    fn clear(&self) -> Result<(), StoreFailure>;

    /// Deletes all content but `position`, to make room for a snapshot. Until one is installed, the
    /// store has [`Self::damage`], also after a restart.
    fn discard(&self, _position: &Position) -> Result<(), StoreFailure> {
        Err(StoreFailure::new("rows in memory take no space on the disk".to_owned()))
    }

    /// Whether the rows were discarded, and no snapshot was installed since. Reads then find no
    /// rows.
    fn is_discarded(&self) -> bool {
        false
    }

    /// The size of the files with large bodies that are in use. It reads no disk.
    fn blob_bytes(&self) -> u64 {
        0
    }

    /// The space that this shard takes.
    fn footprint(&self) -> Footprint {
        Footprint::default()
    }

    /// Begins to receive a snapshot.
    fn receive(&self) -> Result<SnapshotWriter, StoreFailure>;

    /// Takes a consistent view of the rows, calls `on_snapshot_taken`, and then calls `read` with
    /// the view. The caller must block commits until `on_snapshot_taken` is called, which happens
    /// almost at once. Later commits neither wait for `read` nor change what it sees.
    fn read_snapshot(
        &self,
        on_snapshot_taken: &mut dyn FnMut(),
        read: &mut dyn FnMut(&dyn RowSource) -> Result<(), StoreFailure>,
    ) -> Result<(), StoreFailure>;
}

/// Visits all rows in key order.
pub(crate) fn visit_all(
    rows: &dyn RowSource,
    visit: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<(), StoreFailure> {
    // No key begins with 0xff.
    rows.scan(&[], &[u8::MAX], &mut |key, value| {
        visit(key, value);
        true
    })
}

/// Decodes a stored position.
pub(crate) fn read_position(value: Vec<u8>) -> Result<Position, StoreFailure> {
    Position::from_bytes(&Bytes::from(value)).map_err(|error| {
        StoreFailure::new(format!("the position of the rows does not decode: {error}"))
    })
}

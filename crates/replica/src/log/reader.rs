//! Reads the log for Raft. Entries that are damaged on this disk come from another member.
//!
//! ```text
//!  Raft ─> cache ─> disk ─ intact ──────────────────> entries
//!                        ├ damaged, committed ──────> another member sends the entry
//!                        └ damaged, not committed ──> error, the replica stops
//! ```
//! Committed entries are equal on all members. An uncommitted entry may exist only on this replica.
//!
//! Raft reads (prefetches) committed entries ahead of the apply loop, and limits only their number.
//! So it gets large entries without their commands, and the apply loop completes them.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use futures::stream::{self, Stream, StreamExt as _};
use openraft::storage::RaftLogReader;
use openraft::{EntryPayload, OptionalSend};

use super::shard_log::{RemoteLog, ShardLog};
use crate::codec::payload_bytes;
use crate::limits::{MAX_PREFETCHED_ENTRY_BYTES, max_append_bytes};
use crate::raft_types::{Config, Entry, Payload, Vote};

impl ShardLog {
    /// Sets where damaged entries are read from. It is set again when this node rejoins the shard,
    /// because the members have changed.
    pub(crate) fn set_remote_log(&self, remote: Arc<dyn RemoteLog>) {
        *self.remote.lock() = Some(remote);
    }

    /// Reads the commands of an entry that Raft has prefetched, if they were left out.
    pub(crate) async fn complete_prefetched(&self, entry: Entry) -> io::Result<Entry> {
        // Real commands are never empty, because they begin with a header.
        if !matches!(&entry.payload, EntryPayload::Normal(payload) if payload.bytes().is_empty()) {
            return Ok(entry);
        }

        let index = entry.log_id.index;
        match self.read_or_fetch(index, index + 1, usize::MAX).await?.pop() {
            Some(complete) if complete.log_id == entry.log_id => Ok(complete),
            _ => Err(missing_entry(index)),
        }
    }

    /// All entries in `range` that the log has. They are read in parts of about `part_bytes`, and
    /// `shrink` changes each one before the next part is read.
    async fn read_range(
        &self,
        range: Range<u64>,
        part_bytes: usize,
        shrink: fn(&mut Entry),
    ) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut from = range.start;
        while from < range.end {
            let mut part = self.read_or_fetch(from, range.end, part_bytes).await?;
            part.iter_mut().for_each(shrink);
            let Some(last) = part.last() else { break };
            from = last.log_id.index + 1;

            // Usually the first part has all entries.
            if entries.is_empty() {
                entries = part;
            } else {
                entries.extend(part);
            }
        }
        Ok(entries)
    }

    /// As [`Self::read`]; if the first entry is damaged, it is fetched from another member.
    async fn read_or_fetch(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        match self.read(from, to, max_bytes) {
            Err(error) if is_damage(&error) => {
                self.fetch_damaged_entry(from, error).await.map(|entry| vec![entry])
            }
            result => result,
        }
    }

    /// Fetches the first unpurged entry at or after `from` from another member. Returns the error
    /// `damage` if that entry is not committed, or if no member sends it.
    async fn fetch_damaged_entry(&self, from: u64, damage: io::Error) -> io::Result<Entry> {
        let state = self.state();
        // `read` begins after the purged entries.
        let index = state.purged.map_or(from, |purged| from.max(purged.index + 1));
        let is_committed = state.committed.is_some_and(|committed| committed.index >= index);

        let remote = self.remote.lock().clone();
        let Some(remote) = remote else { return Err(damage) };
        if !is_committed {
            return Err(damage);
        }

        tracing::error!(index, %damage, "a log entry is damaged: fetching it from another member");
        self.record_damage(index);
        remote.fetch(index).await.ok_or(damage)
    }
}

impl RaftLogReader<Config> for ShardLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry>, io::Error> {
        self.read_range(to_range(&range), usize::MAX, |_| ()).await
    }

    /// Raft calls this only to prefetch entries for the apply loop.
    async fn entries_stream<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend {
        let read = self.read_range(to_range(&range), max_append_bytes(), leave_out_large_commands);
        match read.await {
            Ok(entries) => stream::iter(entries).map(Ok).left_stream(),
            Err(error) => stream::iter([Err(error)]).right_stream(),
        }
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.state().vote)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let result = self.read_or_fetch(start, end, max_append_bytes()).await;
        // Raft can purge entries while it still reads them for a follower that has disconnected.
        // The result would then be later entries, or an error that stops the replica. So no entries
        // are returned instead.
        let is_purged = self.state().purged.is_some_and(|purged| purged.index >= start);
        if is_purged { Ok(Vec::new()) } else { result }
    }
}

fn to_range(bounds: &impl RangeBounds<u64>) -> Range<u64> {
    let from = match bounds.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let to = match bounds.end_bound() {
        Bound::Included(index) => index + 1,
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    from..to
}

fn leave_out_large_commands(entry: &mut Entry) {
    if payload_bytes(entry) > MAX_PREFETCHED_ENTRY_BYTES
        && let EntryPayload::Normal(payload) = &mut entry.payload
    {
        *payload = Payload::default();
    }
}

/// The error for a committed entry that has to be applied, and is not in the log.
pub(crate) fn missing_entry(index: u64) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("entry {index} is missing from the log"))
}

/// Whether the disk did not return what was written: a wrong checksum, a truncated file or an IO
/// error.
fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
        || error.raw_os_error().is_some()
}

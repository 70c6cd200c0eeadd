//! Reads the log for Raft. Entries that are damaged on this disk come from another member.
//!
//! ```text
//!  Raft ─> cache ─> disk ─ intact ──────────────────> entries
//!                        ├ damaged, committed ──────> another member sends the entry
//!                        └ damaged, not committed ──> error, the replica stops
//! ```
//! Committed entries are equal on all members. An uncommitted entry may exist only on this replica.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::OptionalSend;
use openraft::storage::RaftLogReader;

use super::shard_log::{RemoteLog, ShardLog};
use crate::limits::max_append_bytes;
use crate::raft_types::{Config, Entry, Vote};

impl ShardLog {
    /// Sets where damaged entries are read from. It is set again when this node rejoins the shard,
    /// because the members have changed.
    pub(crate) fn set_remote_log(&self, remote: Arc<dyn RemoteLog>) {
        *self.remote.lock() = Some(remote);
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
        let mut from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };

        let mut entries = Vec::new();
        while from < to {
            let part = self.read_or_fetch(from, to, usize::MAX).await?;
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

/// Whether the disk did not return what was written: a wrong checksum, a truncated file or an IO
/// error.
fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
        || error.raw_os_error().is_some()
}

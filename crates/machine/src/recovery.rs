//! What a shard remembers of a restore from a backup, and of a recovery after the loss of its
//! majority.
//!
//! ```text
//!  restored  ──> suspended ──── `tercet cluster release` ──> running
//!  recovered ──> read-only ──── an audit unlocks it ───────> running      if its machine asks for that
//! ```
//! In both cases the shard continues from a copy that may lack entries which clients have seen. Its
//! machine learns of that with the first entry that has a time; see
//! [`crate::Machine::continue_from_copy`].

use crate::Tagged;
use crate::contract::LoadError;
use crate::host_rows::HostKey;
use crate::ids::TimestampMs;
use crate::rows::{RowSource, Rows};

/// How a shard continues from a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct Resumption {
    /// The copy is from a backup, so the shard is suspended.
    #[bilrost(1)]
    pub is_restore: bool,
    /// The other shards are ahead of the copy: they may have got records that it has not sent,
    /// and it may lack records that they have sent.
    #[bilrost(2)]
    pub is_behind: bool,
    /// The time of the last entry in the copy. It is 0 for a shard that begins empty.
    #[bilrost(3)]
    pub copy_time: TimestampMs,
    /// The number of shards in the cluster, without the directory.
    #[bilrost(4)]
    pub shard_count: u32,
}

/// The part of a shard's state that a restore or a recovery sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct RecoveryState {
    /// The shard was restored from a backup, and an operator has not activated it yet. Until then
    /// it starts no work by itself that cannot be undone.
    #[bilrost(1)]
    pub is_restored: bool,
    /// The shard was recovered, and accepts no commands until it is checked.
    #[bilrost(2)]
    pub is_read_only: bool,
    /// The shard has once continued from a copy that was behind the other shards. Its inbox then
    /// skips missing records instead of waiting for them.
    #[bilrost(3)]
    pub is_recovered: bool,
    /// The records of other shards that were lost in such gaps.
    #[bilrost(4)]
    pub lost_records: u64,
    /// When the last gap was found.
    #[bilrost(5)]
    pub last_gap: TimestampMs,
    /// The resumption that has not been passed to the machine yet.
    #[bilrost(6)]
    pub(crate) pending: Option<Resumption>,
}

impl Tagged for RecoveryState {}

impl RecoveryState {
    /// Reads it from the rows of a shard. Errors: the store failed, or the row does not decode.
    pub fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        Ok(HostKey::Recovery.load(rows)?.unwrap_or_default())
    }

    /// Writes its row.
    pub fn put(&self, rows: &mut Rows) {
        HostKey::Recovery.put(self, rows);
    }

    /// Whether the machine has yet to be told that it continues from a copy. That happens with the
    /// next entry that has a time.
    #[must_use]
    pub const fn must_continue_from_copy(&self) -> bool {
        self.pending.is_some()
    }

    /// Records that the shard continues from a copy. `needs_check` is
    /// [`crate::Machine::IS_CHECKED_AFTER_RECOVERY`].
    pub fn begin(&mut self, resumption: Resumption, needs_check: bool) {
        self.is_restored |= resumption.is_restore;
        self.is_recovered |= resumption.is_behind;
        self.is_read_only |= resumption.is_behind && needs_check;

        let earlier = self.pending.unwrap_or_default();
        self.pending = Some(Resumption {
            is_restore: resumption.is_restore || earlier.is_restore,
            is_behind: resumption.is_behind || earlier.is_behind,
            ..resumption
        });
    }
}

//! Why a record of a migration cannot be applied yet.

use std::fmt;

/// The outbox of the sender keeps such a record, and delivers it again later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordDelayed {
    /// A message needs a new lane, and the limit on lanes is reached.
    TooManyLanes,
    /// The queue that a stray would be merged into is still arriving from a third shard.
    StillArriving,
    /// Another migration of a queue with the same name has to end first.
    OtherMigrationRunning,
    /// The record is for an unknown queue, and its sender may yet remind this recovered shard of
    /// it.
    AwaitingReminder,
}

impl fmt::Display for RecordDelayed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::TooManyLanes => "too many lanes",
            Self::StillArriving => "the queue is still arriving from another shard",
            Self::OtherMigrationRunning => "another migration of the queue has not ended",
            Self::AwaitingReminder => "this shard was recovered, and may have forgotten the queue",
        })
    }
}

impl std::error::Error for RecordDelayed {}

//! The record that informs the directory about the new location of a migrated queue.

use machine::Layout;

use crate::directory_command::QueueLocation;

/// The new location of a queue.
///
/// Two migrations of a queue are reported by two replication groups, and the later report may
/// arrive first. The epoch is a timestamp that is later than the start of the migration at its
/// source, so the location with the greater epoch is the newer one.
#[derive(Clone, Debug, PartialEq, Eq, Layout)]
#[layout(version = 1)]
pub(crate) struct LocationUpdate {
    pub(crate) name: String,
    pub(crate) location: QueueLocation,
}

//! The record that informs the directory about the new location of a migrated queue.

use machine::Layout;

use crate::directory_command::QueueLocation;

/// The new location of a queue.
///
/// If a queue migrates twice, two different replication groups report its location, and the later
/// report may arrive first. The directory keeps the location with the greater epoch. The epoch is a
/// timestamp that the target chooses to be later than the start of the migration.
#[derive(Clone, Debug, PartialEq, Eq, Layout)]
#[layout(version = 1)]
pub(crate) struct LocationUpdate {
    pub(crate) name: String,
    pub(crate) location: QueueLocation,
}

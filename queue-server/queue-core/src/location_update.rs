//! The record that informs the directory about the new location of a migrated queue.

use machine::Layout;

use crate::directory_command::QueueLocation;

/// The new location of a queue.
///
/// If a queue migrates twice, two different replication groups report its location, and the later
/// report may arrive first. So each location has a version, its *epoch*, and the directory keeps
/// the location with the greater one. The epoch is a timestamp that the new group of the queue
/// chooses to be later than the start of the migration.
#[derive(Clone, Debug, PartialEq, Eq, Layout)]
#[layout(version = 1)]
pub(crate) struct LocationUpdate {
    pub(crate) name: String,
    pub(crate) location: QueueLocation,
}

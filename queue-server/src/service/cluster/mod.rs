//! The operators' calls about nodes, their state and their backups.

pub(super) mod backups;
pub(super) mod nodes;
pub(crate) mod overview;

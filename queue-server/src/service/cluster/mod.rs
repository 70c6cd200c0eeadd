//! The operators' calls about nodes, their state, backups, key pairs and quotas.

pub(super) mod api_keys;
pub(super) mod backups;
pub(super) mod data_keys;
mod flow_choice;
pub(super) mod nodes;
pub(crate) mod overview;
pub(crate) mod problems;
pub(super) mod quotas;
pub(crate) mod stored_queue;

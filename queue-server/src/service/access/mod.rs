//! Who calls, what the caller may do, and the record of it.

pub(super) mod audit_log;
pub(super) mod author;
pub(super) mod caller;
pub(super) mod cluster_key;
pub(super) mod data_keys;
pub(super) mod key_file;
pub(super) mod key_ring;
pub(super) mod permissions;
pub(super) mod rate_limits;
pub(super) mod resource_policy;
pub(super) mod session;

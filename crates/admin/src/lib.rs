//! What the servers and the operator's command must agree on to manage a cluster: its health, the
//! placement and the comparison of replicas, and the files of a backup.

pub mod backup;
pub mod health;
pub mod placement;
mod problem;
pub mod replica_check;

pub use tercet_machine::{FORMAT_VERSION, IDENTITY_FILE, format_version_of};

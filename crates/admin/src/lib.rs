//! What the servers and the operator's command must agree on to manage a cluster: its health and
//! problems, and the placement and the comparison of replicas.

mod backup_health;
mod finding;
pub mod health;
pub mod hex;
pub mod hosts;
mod node_kind;
pub mod placement;
mod problem;
pub mod problem_list;
mod public_address;
pub mod recovery;
pub mod replica_check;

pub use backup_health::BackupHealth;
pub use finding::Finding;
pub use node_kind::NodeKind;
pub use tercet_machine::{FORMAT_VERSION, IDENTITY_FILE, format_version_of};

//! All limits of the directory. A comment that names only a thing gives the maximum number of that
//! thing.

/// Names of queues and topics in the directory: about 200 bytes of memory each.
pub const MAX_NAMES: usize = 100_000;
/// How long after its assignment, or after its queue or topic was deleted, a name is checked and
/// freed if it is unused. Until then, a retry of the call still finds the shard with its reply.
pub const NAME_CHECK_DELAY_MS: u64 = 60_000;
/// Names that one tick of the directory checks.
pub const MAX_TICK_NAME_CHECKS: usize = 256;
/// Key pairs and roles of a cluster.
pub const MAX_KEY_PAIRS: usize = 1_000;
/// Grants of one key pair.
pub const MAX_GRANTS: usize = 64;
/// The credentials that a key pair remembers as having changed it.
pub const MAX_EDITORS: usize = 16;
/// Former secrets of a key pair that are still valid.
pub const MAX_FORMER_SECRETS: usize = 4;
/// Bytes of a key's id.
pub const MAX_KEY_ID_BYTES: usize = 64;
/// Bytes of a role's name. Source: IAM.
pub const MAX_ROLE_NAME_BYTES: usize = 64;
/// Bytes of the issuer, the audience, the claim or the subject that a role trusts.
pub const MAX_TRUST_TEXT_BYTES: usize = 255;
/// The shortest limit that a role can have for its sessions. Units: seconds.
pub const MIN_SESSION_S: u32 = 60;
/// The longest limit that a role can have for its sessions. Units: seconds. Source: IAM.
pub const MAX_SESSION_S: u32 = 12 * 3_600;
/// Hosts and networks to which a quota allows pushes.
pub const MAX_PUSH_DESTINATIONS: usize = 64;
/// How often the use of a key pair is recorded.
pub const KEY_USE_INTERVAL_MS: u64 = 60_000;
/// Data keys of a cluster: one for each week of 19 years.
pub const MAX_DATA_KEYS: usize = 1_000;
/// Quotas of a cluster.
pub const MAX_QUOTAS: usize = 1_000;
/// Bytes of a command for the directory.
pub const MAX_DIRECTORY_COMMAND_BYTES: usize = 128 * 1024;
/// Bytes of the command that sets the data keys. It contains all of them, about 150 bytes for each,
/// and so needs more than other commands.
pub const MAX_DATA_KEYS_COMMAND_BYTES: usize = 256 * 1024;

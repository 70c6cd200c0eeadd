//! All limits of the directory. A comment that names only a thing gives the maximum number of that
//! thing.

/// Names of queues and topics in the directory: about 200 bytes of memory each.
pub const MAX_NAMES: usize = 100_000;
/// How long after its assignment, or after its queue or topic was deleted, a name is checked and
/// freed if it is unused. Until then, a retry of the call still finds the shard with its reply.
pub const NAME_CHECK_DELAY_MS: u64 = 60_000;
/// Names that one tick of the directory checks.
pub const MAX_TICK_NAME_CHECKS: usize = 256;
/// Key pairs of a cluster.
pub const MAX_KEY_PAIRS: usize = 1_000;
/// Grants of one key pair.
pub const MAX_GRANTS: usize = 64;
/// Bytes of a key's id.
pub const MAX_KEY_ID_BYTES: usize = 64;
/// How often the use of a key pair is recorded.
pub const KEY_USE_INTERVAL_MS: u64 = 60_000;
/// Quotas of a cluster.
pub const MAX_QUOTAS: usize = 1_000;
/// Bytes of a command for the directory.
pub const MAX_DIRECTORY_COMMAND_BYTES: usize = 128 * 1024;

//! The limits and timeouts of backups.

use std::time::Duration;

/// The longest write pause of each attempt to begin a backup. Only the last attempt omits shards.
pub(crate) const WRITE_PAUSES: [Duration; 4] = [
    Duration::from_millis(500),
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(4),
];
/// The least time between two such attempts.
pub(crate) const ATTEMPT_GAP: Duration = Duration::from_secs(1);
/// How long a backup waits for shards that have no working leader, before it omits them. A slow
/// disk or an overloaded host can stop a shard for several seconds.
pub(crate) const MAX_OUTAGE_WAIT: Duration = Duration::from_secs(20);
/// The time to connect to a node, and for its status.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval of pings to a node, and the time for its answer.
pub(crate) const KEEPALIVE: Duration = Duration::from_secs(10);
/// How long the source of a copy may lag without applying an entry.
pub(crate) const SOURCE_STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often such a source is asked.
pub(crate) const SOURCE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The largest message in the stream of a copy: a part ends with a whole body.
pub(crate) const MAX_PART_BYTES: usize = 32 * 1024 * 1024;
/// The largest chunk that a node may send. It is buffered in memory.
pub(crate) const MAX_CHUNK_BYTES: u64 = 64 * 1024 * 1024;
/// The maximum number of chunks that are reported to a node as already stored. Their ids must fit
/// into one gRPC message.
pub(crate) const MAX_KNOWN_CHUNKS: usize = 400_000;
/// Chunks that are written or read at the same time.
pub const CONCURRENT_CHUNKS: usize = 4;
/// The nodes pin their logs until their copies are read, so a backup times out after this time.
pub(crate) const MAX_BACKUP_TIME: Duration = Duration::from_secs(6 * 3600);
/// How often a full backup begins if other backups overtake it. The first of those may be
/// incremental, and the second is full, so the later attempts have little to store.
pub(crate) const FULL_BACKUP_ATTEMPTS: usize = 5;
/// The time to connect to a bucket.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for one request to a bucket, with its response.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a failed request is retried.
pub(crate) const REQUEST_RETRIES: usize = 3;
/// How long a failed request is retried during a transfer. Its signature expires soon after this
/// time.
pub(crate) const TRANSFER_RETRY_TIME: Duration = Duration::from_secs(5 * 60);
/// How many replicas a backup tries, if each fails while it is copied.
pub(crate) const SOURCE_ATTEMPTS: usize = 3;
/// The time for one operation on a target, with its retries. A mounted directory can hang, too.
pub(crate) const OPERATION_TIMEOUT: Duration = Duration::from_secs(150);
/// The largest object that is read.
pub(crate) const MAX_OBJECT_BYTES: u64 = 512 * 1024 * 1024;
/// The header of a manifest lies within this many bytes.
pub(crate) const MAX_HEADER_BYTES: u64 = 64 * 1024;
/// The shortest interval of scheduled backups.
pub const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// How often the scheduler checks whether a backup is due.
pub(crate) const SCHEDULE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A failed backup is retried after this time, or after its interval if that is shorter.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// At most this many old backups are deleted after a new one, so that the next backup is not late.
pub(crate) const MAX_EXPIRED_AT_ONCE: usize = 100;
/// Looking for unneeded and for missing chunks lists them all, so it is done only this often.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
/// How often each node checks whether it shares the target directory with the others.
pub(crate) const DIRECTORY_CHECK_INTERVAL: Duration = Duration::from_secs(30);

// An id has 32 bytes, a tag and a length.
const _: () = assert!(MAX_KNOWN_CHUNKS * 34 < tercet_proto::limits::MAX_WIRE_BYTES);

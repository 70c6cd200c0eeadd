//! The limits, timeouts and defaults of the `tercet` command. A local cluster is one that runs as
//! processes on this machine (`tercet dev up`).

use std::time::Duration;

/// Maximum number of queue nodes in a local cluster, and of app nodes (the payment server).
pub const MAX_NODES: u64 = 64;
/// Default number of queue nodes, and of app nodes.
pub const DEFAULT_NODES: u64 = 3;
/// The number of shards that a local cluster has for queues, and of sets of the payment server.
pub const SHARDS: u32 = 2;
/// The number of the first shard for queues, and of the first for accounts.
pub const FIRST_SHARD: u32 = 1;

/// gRPC port of `tercet dev`.
pub(crate) const DEV_GRPC_PORT: u16 = 7101;
/// How long a command with a current context looks for a test server at that port.
pub(crate) const DEV_PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum time until a cluster or a node is ready.
pub const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two polls.
pub const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Pause between two polls that each fetch the status of all nodes, while members change.
pub(crate) const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node that has not ended this long after SIGTERM gets SIGKILL.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time until a killed process has ended.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of last lines of a node's log that an error message shows.
pub(crate) const LOG_TAIL_LINES: usize = 15;
/// Bytes at the end of a log that are searched for these lines.
pub(crate) const LOG_TAIL_BYTES: u64 = 16 * 1024;

/// A node that does not respond within this time is shown as down. It includes a new connection,
/// with TLS and one lost packet.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// A command acts as if a node were down only after it has been silent for this long.
pub const DOWN_AFTER: Duration = Duration::from_secs(10);
/// The balancer of a local cluster ends the connections to a node that does not answer for this
/// long. It is shorter than the timeout of a TLS handshake, whose failure would count as an answer.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time until an app node has stored its degradation settings.
pub const DEGRADE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time of one attempt to change the members of a shard.
pub(crate) const CHANGE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(12);
/// Maximum time to change the members of a shard, including all attempts.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time until a new member has copied a shard.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How long a node that is catching up may be down.
pub(crate) const RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// Time between two pages of `cluster status --watch`.
pub(crate) const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two searches of `queue tail --follow`.
pub(crate) const TAIL_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two of its requests for the latest deliveries.
pub(crate) const DELIVERIES_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum time to hash all replicas.
pub(crate) const VERIFY_TIMEOUT: Duration = Duration::from_secs(3600);
/// Items per page of a list.
pub(crate) const LIST_PAGE_SIZE: u32 = 50;
/// How many queues or topics are read at once.
pub(crate) const CONCURRENT_READS: usize = 16;
/// `queue list` shows no counts for a queue that does not respond within this time.
pub(crate) const COUNTS_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of messages in one send, receive or change by ids.
pub(crate) const MAX_MESSAGES_PER_CALL: usize = tercet_proto::limits::MAX_MESSAGES_PER_CALL;
/// With `--lines`, a batch is sent as soon as its bodies have this size. A call may have four times
/// as much.
pub(crate) const FULL_SEND_BYTES: usize = tercet_proto::limits::MAX_BODY_BYTES_PER_CALL / 4;
/// A table shows at most this many characters of a message body.
pub(crate) const BODY_CHARS_SHOWN: usize = 120;

/// Maximum time until a node responds to an admin call.
pub(crate) const ADMIN_CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time in which an audit compares the replicas.
pub const AUDIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time of a call with all attempts.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// `tercet run` adds no further receive to a batch whose bodies have this size, Lambda's limit.
pub(crate) const MAX_BATCH_BYTES: usize = 6 * 1024 * 1024;
/// The largest response of a handler, as at Lambda.
pub(crate) const MAX_HANDLER_RESPONSE_BYTES: usize = 6 * 1024 * 1024;
/// Maximum time from the start of a handler's process until it asks for an event.
pub(crate) const HANDLER_START_TIMEOUT: Duration = Duration::from_secs(60);
/// A handler's process that has not ended this long after SIGTERM gets SIGKILL.
pub(crate) const HANDLER_STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The admin pod of the Helm chart repeats a plan that has failed after this time.
pub(crate) const PLAN_RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// It checks the secrets this often.
pub(crate) const SECRETS_CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// It renews a certificate that ends within this time, long before the nodes warn of it.
pub(crate) const RENEW_CERTIFICATES_WITHIN: Duration = Duration::from_secs(120 * 24 * 3600);

/// The fewest hosts of a new installation. Fewer survive no failure.
pub(crate) const MIN_HOSTS: usize = 3;
/// How long `tercet install` waits until it can restart a node, and then until that answers.
pub(crate) const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);
/// How often it says what it waits for.
pub(crate) const INSTALL_NOTE_INTERVAL: Duration = Duration::from_secs(30);
/// After this time, a call that a node has admitted has usually ended.
pub(crate) const RUNNING_CALLS_TIME: Duration = Duration::from_secs(3);
/// How long `backup restore-queue` waits for the consumers of a full queue to take a message.
pub(crate) const RESTORE_ROOM_TIMEOUT: Duration = Duration::from_secs(20);
/// How long `dev start` waits for a majority of the nodes to run, as a script may start them at
/// once.
pub(crate) const MAJORITY_WAIT: Duration = Duration::from_secs(10);

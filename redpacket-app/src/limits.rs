//! Limits of the payment server. The limits on amounts and packets are in the crates `ledger` and
//! `packets`. The crate documentation defines the terms, such as *credit*.

mod calls;

pub(crate) use calls::*;

use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::time::Duration;

use tercet_net::ConnectionTimeouts;

const MIB: usize = 1024 * 1024;

// Commands and reads of a shard.

/// Timeout of a command with its retries.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout of one attempt; the leader may change before the next one.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// A shard is stalled if it applies nothing for this long while background work waits for it.
pub(crate) const STALLED_AFTER: Duration = ATTEMPT_TIMEOUT;
/// Pause between two attempts.
pub(crate) const COMMAND_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Size of a node's retry budget for one unresponsive shard, shared by all callers.
pub(crate) const MAX_RETRY_BURST: u64 = 1024;
/// Retries per second to an unresponsive shard once the budget is used up. A single caller retries
/// at the same rate.
pub(crate) const RETRIES_PER_S: u64 = 50;
/// Retry tokens that each reply adds to the budget. More than one, so that all waiting calls are
/// soon served.
pub(crate) const RETRIES_PER_REPLY: u64 = 2;
/// Timeout of a read.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum age of the shard's time on a follower, for reads that depend on the current time.
pub(crate) const TIME_REFRESH_EVERY: Duration = Duration::from_secs(1);
/// Timeout for refreshing the shard's time. A refresh fails if the shard accepts no commands, and
/// the read then uses the old time.
pub(crate) const TIME_REFRESH_TIMEOUT: Duration = Duration::from_millis(300);

// Sets.

/// How long a call waits for a set without a leader: longer than an election.
pub(crate) const SET_LEADER_TIMEOUT: Duration = Duration::from_secs(4);
/// Requests of a node that wait for sets without a leader. Further ones fail at once.
pub(crate) const MAX_WAITING_FOR_SETS: usize = MAX_REQUESTS_IN_FLIGHT / 4;
/// Timeout of a request or call at another node: it covers the slowest one.
pub(crate) const FORWARD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node may still answer after it has ceased to lead the set.
pub(crate) const FORMER_LEADER_GRACE: Duration = Duration::from_secs(1);
/// A forwarded response is passed on in parts of about this size.
pub(crate) const FORWARDED_PART_BYTES: usize = 256 * 1024;
/// How long a read of a forwarded stream waits for data.
pub(crate) const STREAM_READ_WAIT: Duration = Duration::from_secs(10);
/// A forwarded stream ends if it is not read for this long.
pub(crate) const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The reply to a change of a chat waits this long for the sets of its members.
pub(crate) const CHAT_NOTICE_TIMEOUT: Duration = Duration::from_secs(1);
/// A statement waits this long for the subjects of orders from other sets.
pub(crate) const ORDER_SUBJECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Sets that one request or audit calls concurrently.
pub(crate) const MAX_SETS_IN_FLIGHT: usize = 32;
/// Audits of all sets whose state a node keeps for the operators who wait for them.
pub(crate) const MAX_CLUSTER_AUDITS: NonZeroUsize =
    NonZeroUsize::new(64).expect("the number is not zero");

// Batches of the ledger.

/// Maximum number of batches that a node has in flight to one ledger shard.
pub(crate) const MAX_BATCHES_IN_FLIGHT: u32 = 2;
/// A batch is large if its first request has at least this many operations. Only large batches are
/// pipelined. A small batch is sent alone, so that more requests collect for the next one: a log
/// entry costs the same regardless of its size.
pub(crate) const LARGE_BATCH_OPERATIONS: usize = 1024;
/// Capacity of the queue of requests that wait for a batch. Callers block while it is full.
pub(crate) const MAX_BATCH_REQUESTS_WAITING: usize = 4096;
/// Maximum size of a batch.
pub(crate) const MAX_BATCH_BYTES: usize = 2 * MIB;

// Credits, packets and refunds.

/// A credit that is not booked within this time goes to the queue. It is many times what a booking
/// usually takes, because a queued credit costs three times as much work.
pub(crate) const IMMEDIATE_CREDIT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long an open waits for the queue to confirm its credit.
pub(crate) const QUEUE_CONFIRMATION_WAIT: Duration = Duration::from_millis(300);
/// While a node is so overloaded that it throttles opens, a worker delays a credit until it has
/// been in the queue for this long. So a peak that does not end delays credits, but does not stop
/// them.
pub(crate) const MAX_PEAK_PAUSE: Duration = Duration::from_secs(10);
/// How long a worker waits until the user's set has a credit.
pub(crate) const WORKER_DELIVERY_TIMEOUT: Duration = Duration::from_millis(1500);
/// Timeout for a change of the index of pending credits. No request waits for it.
pub(crate) const PENDING_INDEX_TIMEOUT: Duration = Duration::from_millis(1500);
/// Timeout for queueing a credit. After it, the sweep queues the credit.
pub(crate) const QUEUE_SEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a worker for one credit. After it, the worker nacks the message, which is redelivered
/// later.
pub(crate) const WORKER_CREDIT_TIMEOUT: Duration = Duration::from_secs(4);
/// A packet that is not created within this time after its payment is created by a worker.
/// A call for a packet that is paid waits as long for its creation.
pub(crate) const PACKET_CREATION_TIMEOUT: Duration = Duration::from_millis(1500);
/// How often such a call checks whether the packet exists.
pub(crate) const PACKET_CREATION_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for booking a payer's pending credits before a payment is refused.
pub(crate) const PENDING_CREDITS_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of pending credits that are booked to cover one payment.
pub(crate) const MAX_CREDITS_PER_PAYMENT: usize = 128;
/// Maximum number of payers in one batch for which pending credits are booked concurrently.
pub(crate) const MAX_CONCURRENT_PAYERS: usize = 16;
/// Capacity of the queue of commands that mark a credit as booked. Further commands are dropped;
/// the sweep ([`crate::packet::sweep`]) catches up on them.
pub(crate) const MAX_STATUS_UPDATES_WAITING: usize = 8192;
/// Maximum number of those commands in flight.
pub(crate) const MAX_STATUS_UPDATES_IN_FLIGHT: usize = 512;
/// How often a leader looks for unfinished credits and refunds.
pub(crate) const SWEEP_EVERY: Duration = Duration::from_millis(500);
/// A credit that is already queued is sent again after this multiple of `--resend-after-ms`, unless
/// the queue is empty.
pub(crate) const RESEND_AGAIN_FACTOR: u64 = 10;
/// How often a leader reads all credits in suspense again. It finds new ones with each sweep.
pub(crate) const SUSPENSE_SCAN_EVERY: Duration = Duration::from_secs(10);
/// Number of claims or refunds that the sweep reads at a time.
pub(crate) const SWEEP_BATCH: usize = 256;
/// Maximum number of refunds in flight.
pub(crate) const MAX_REFUNDS_IN_FLIGHT: usize = 32;
/// Number of searches for orphaned payments (payments for a packet that was never created) in each
/// period of `--orphaned-after-ms`. With the default of a day, there is one search per hour.
pub(crate) const ORPHAN_SEARCHES: u64 = 24;
/// Payments that this search reads in one step, which takes a few hundred microseconds.
pub(crate) const ORPHAN_SEARCH_ROWS: usize = 512;
/// Pause after a step, as a multiple of the step's duration: 2 % of a CPU core.
pub(crate) const ORPHAN_SEARCH_PAUSE_FACTOR: u32 = 50;
/// Default of `--packet-retention-ms`: 90 days.
pub(crate) const DEFAULT_PACKET_RETENTION_MS: u64 = 90 * 24 * 3_600_000;
/// A payment or refund between shards that is not settled within this time is reported as in
/// transit.
pub(crate) const SETTLEMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of attempts of one payer to pay one order. A new attempt is made only after the
/// previous payment was returned.
pub(crate) const MAX_PAYMENT_ATTEMPTS: u32 = 16;
/// Maximum amount of one top-up: 10 million yuan.
pub(crate) const MAX_FUND_FEN: i64 = 1_000_000_000;

// Queues and workers.

/// Messages of one queue that a node processes concurrently.
pub(crate) const WORKER_CONCURRENCY: usize = 64;
/// Lease of a worker; it is extended while the work continues.
pub(crate) const WORKER_LEASE: Duration = Duration::from_secs(15);
/// Long-poll timeout of a receive.
pub(crate) const WORKER_WAIT: Duration = Duration::from_secs(10);
/// First and maximum retry delay of a failed message.
pub(crate) const RETRY_FIRST: Duration = Duration::from_millis(250);
pub(crate) const RETRY_CAP: Duration = Duration::from_secs(10);
/// Maximum number of messages in one send call.
pub(crate) const MAX_SEND_MESSAGES: usize = 128;
/// Maximum number of messages in a queue: so many that only the disk limits it.
pub(crate) const MAX_QUEUE_MESSAGES: u64 = 1_000_000_000;
/// How long a queue keeps a message, in seconds: 15 days, the maximum of the queue server.
pub(crate) const QUEUE_RETENTION_S: u32 = 1_296_000;
/// How often a leader checks its outbox without a notification, and how often a follower checks
/// whether it has become the leader.
pub(crate) const OUTBOX_POLL: Duration = Duration::from_millis(250);
/// Webhooks that are published concurrently.
pub(crate) const MAX_WEBHOOKS_IN_FLIGHT: usize = 16;

// The journal.

/// Open streams of statements and journals on a node. This is below the stream limit of one gRPC
/// connection, so that a connection with all of them can still make other calls.
pub(crate) const MAX_STREAMS: usize = 3072;
/// Memory that a reconciliation file takes while it is sent: one page of rows.
pub(crate) const RECONCILIATION_FILE_BYTES: usize = 160 * 1024;
/// Memory for all reconciliation files, and the quota of one merchant.
pub(crate) const MAX_RECONCILIATION_BYTES: usize = 256 * RECONCILIATION_FILE_BYTES;
pub(crate) const MAX_RECONCILIATION_MERCHANT_BYTES: usize = 4 * RECONCILIATION_FILE_BYTES;
/// Statement lines in one message of a `WatchAccount` stream.
pub(crate) const MAX_WATCH_LINES: usize = 100;
/// Maximum staleness that a read may request: an hour.
pub(crate) const MAX_STALE_MS: u64 = 3_600_000;
/// Journal entries in one message of the published journal. With this number a message fits the
/// smallest body limit that a topic can have.
pub(crate) const JOURNAL_MESSAGE_POSTINGS: usize = 256;
/// Maximum number of journal messages in one publish call.
pub(crate) const MAX_JOURNAL_MESSAGES: usize = 8;
/// Pause after a failed publish.
pub(crate) const JOURNAL_RETRY_AFTER: Duration = Duration::from_secs(1);

// Audits.

/// Grace period after `--resend-after-ms` before an audit reports a claim as late.
pub(crate) const AUDIT_GRACE_MS: u64 = 60_000;
/// Pause between two periodic audits. With a shorter `--packet-retention-ms` it is that time, but
/// at least `MIN_AUDIT_PAUSE`.
pub(crate) const AUDIT_EVERY: Duration = Duration::from_secs(60);
pub(crate) const MIN_AUDIT_PAUSE: Duration = Duration::from_secs(1);
/// Rows that an audit reads in one step, which takes a few milliseconds.
pub(crate) const AUDIT_STEP_ROWS: u64 = 1024;
/// Pause after a step of a periodic audit, as a multiple of the step's duration: 5 % of a CPU core.
pub(crate) const AUDIT_PAUSE_FACTOR: u32 = 20;
/// Longest pause after a step. It bounds the delay when the node stops or an operator waits.
pub(crate) const MAX_AUDIT_PAUSE: Duration = Duration::from_millis(500);
/// A periodic audit that has not ended after this time makes no more pauses. It would otherwise
/// fall further and further behind a busy ledger.
pub(crate) const AUDIT_SLOW_FOR: Duration = Duration::from_secs(300);
/// A request for an audit waits this long for the result, and then returns the progress.
pub(crate) const AUDIT_POLL: Duration = Duration::from_secs(2);
/// Maximum number of violations that a report describes for each invariant.
pub(crate) const MAX_AUDIT_DETAILS: usize = 5;
/// Maximum number of packets that a report names because the ledger disagrees about them.
pub(crate) const MAX_DIFFERING_PACKETS: usize = 1000;
/// Maximum number of audits of one set in one unlock. Each finds further packets to void.
pub(crate) const MAX_UNLOCK_AUDITS: u32 = 100;
/// Maximum number of differences in the reply to an unlock. The log has all that are booked.
pub(crate) const MAX_LISTED_DIFFERENCES: usize = 10_000;
/// Attempts to read the clearing accounts and the outbox without a payment in between.
pub(crate) const CLEARING_READ_ATTEMPTS: u32 = 100;

// Sessions, passwords and risk.

/// A device's name is cut to this many characters.
pub(crate) const MAX_DEVICE_NAME_CHARS: usize = 48;
/// Length of a username.
pub(crate) const USERNAME_BYTES: RangeInclusive<usize> = 3..=32;
/// Length of an account's password.
pub(crate) const ACCOUNT_PASSWORD_CHARS: RangeInclusive<usize> = 10..=128;
/// Slots for sign-in attempt counters in each ledger shard. A new counter takes a random slot and
/// evicts the counter in it.
pub(crate) const SIGN_IN_COUNT_SLOTS: u32 = 1 << 20;
/// Maximum number of attempts to write a user's login record while other requests change it too.
pub(crate) const MAX_LOGIN_WRITE_ATTEMPTS: usize = 8;
/// Wrong guesses of packet passphrases after which a user is locked out, and for how long.
pub(crate) const MAX_GUESSES: u32 = 5;
pub(crate) const LOCKOUT: Duration = Duration::from_secs(60);
/// Passwords of accounts that are hashed concurrently. Each takes 19 MiB and tens of milliseconds.
pub(crate) const MAX_PASSWORD_CHECKS: usize = 2;
/// Maximum number of password checks that wait for their turn, and how long each may wait.
pub(crate) const MAX_PASSWORDS_WAITING: usize = 100;
pub(crate) const PASSWORD_PERMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// For this time at most, a user who was removed from a chat may open its packets at another node
/// of the user's set, and the details of a packet may lack the shares of others.
pub(crate) const MAX_STALENESS: Duration = Duration::from_secs(1);
/// Ended packets of other sets whose details a set keeps on this node. Each takes up to 15 KB.
pub(crate) const MAX_CACHED_DETAILS: NonZeroUsize =
    NonZeroUsize::new(4096).expect("the number is not zero");
/// Timeout of the risk system.
pub(crate) const RISK_TIMEOUT: Duration = Duration::from_millis(500);
/// Largest payment that is allowed if the risk system does not answer: 200 yuan.
pub(crate) const MAX_RISK_FAIL_OPEN_FEN: i64 = 20_000;
/// Largest payment of an order: 50,000 yuan.
pub(crate) const MAX_RISK_PAYMENT_FEN: i64 = 5_000_000;
/// Burst size of the limit of one order payment per second and user: the payments of this duration
/// may be made at once.
pub(crate) const RISK_BURST: Duration = Duration::from_secs(10);

// Admission control.

/// Above this delay of the run queues, fewer people may send a packet. DAGOR has 20 ms.
pub(crate) const MAX_DELAY_FOR_SENDS: Duration = Duration::from_millis(15);
/// Above this delay, fewer may tap a packet or read a list. An open takes about five times the
/// delay.
pub(crate) const MAX_DELAY_FOR_TAPS: Duration = Duration::from_millis(80);
/// A user who was admitted for a packet can make further calls about it for this long. That is as
/// long as the page retries.
pub(crate) const PASS_LIFETIME: Duration = Duration::from_secs(60);
/// Minimum and maximum retry-after time of a person in the waiting room.
pub(crate) const MIN_LINE_RETRY_AFTER: Duration = Duration::from_millis(200);
pub(crate) const MAX_LINE_RETRY_AFTER: Duration = Duration::from_secs(10);
/// A person who has not retried for this long loses the place in line.
pub(crate) const PLACE_LIFETIME: Duration = Duration::from_secs(30);
/// Requests of phones that are processed concurrently. Further ones are refused.
pub(crate) const MAX_REQUESTS_IN_FLIGHT: usize = 1024;
/// Retry-after time of a request that is rejected because a resource is exhausted.
pub(crate) const BUSY_RETRY_AFTER_MS: u64 = 1000;
/// Burst size of the rate limits, as a duration at the permitted rate.
pub(crate) const RATE_BURST: Duration = Duration::from_secs(2);
/// Capacity of each cache of recent requests, password guesses or sessions.
pub(crate) const MAX_CACHE_KEYS: NonZeroUsize =
    NonZeroUsize::new(65_536).expect("the number is not zero");

// Event streams of phones.

/// Maximum number of event streams at a node.
pub(crate) const MAX_SUBSCRIBERS: usize = 20_000;
/// Maximum number of streams of one user at a node. It is enough for a phone, a tablet, and two
/// stale connections. A further stream evicts the oldest.
pub(crate) const MAX_SUBSCRIBERS_PER_USER: usize = 4;
/// Maximum number of streams of one user that were evicted and have not closed yet.
pub(crate) const MAX_SUBSCRIBERS_CLOSING: usize = 4;
/// Changes are batched for this time, and then sent in one write to each phone.
pub(crate) const NOTIFY_EVERY: Duration = Duration::from_millis(50);
/// If all phones must reload their state, this many do so in each such interval.
pub(crate) const MAX_RELOADS_AT_ONCE: usize = 50;
/// Changes that wait for the next batch. Beyond this number, the phones of the set reload their
/// state.
pub(crate) const MAX_PENDING_CHANGES: usize = 1 << 18;
/// Updates that wait for a phone that does not read. Beyond this number, it reloads its state
/// instead.
pub(crate) const MAX_UNREAD_UPDATES: usize = 128;
/// A stream watches this many shares that have not arrived, and checks their status this often.
pub(crate) const MAX_WATCHED_SHARES: usize = 100;
pub(crate) const SHARE_CHECK_EVERY: Duration = Duration::from_secs(1);
/// A stream sends a comment this often, so that the phone and proxies know that it is alive.
pub(crate) const EVENT_KEEPALIVE_EVERY: Duration = Duration::from_secs(15);
/// A stream ends after a random time between half of this and all of it. The phone then opens
/// another one, and its session is checked again.
pub(crate) const EVENT_STREAM_LIFETIME: Duration = Duration::from_secs(600);
/// Number of items of each list, newest first, in the state that is sent to a phone.
pub(crate) const STATE_ITEMS: usize = 20;

// Connections.

/// Connections of the HTTP and gRPC listeners together. Each event stream takes one. A low limit of
/// open files reduces it.
pub(crate) const MAX_CONNECTIONS: usize = 32_768;
/// Connections of one user that are protected from eviction, because anyone can sign up.
pub(crate) const MAX_PROTECTED_CONNECTIONS_PER_USER: usize = 16;
/// A client that reads nothing for this long is disconnected.
pub(crate) const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// No timeout for the first bytes: [`HTTP_HEADER_TIMEOUT`] covers them.
pub(crate) const HTTP_CONNECTION_TIMEOUTS: ConnectionTimeouts =
    ConnectionTimeouts { first_bytes: None, blocked_write: WRITE_STALL_TIMEOUT };
/// `first_bytes` is the timeout for the 24 bytes of the HTTP/2 connection preface.
pub(crate) const GRPC_CONNECTION_TIMEOUTS: ConnectionTimeouts = ConnectionTimeouts {
    first_bytes: Some((24, Duration::from_secs(10))),
    blocked_write: WRITE_STALL_TIMEOUT,
};
/// Timeout for the headers of an HTTP request, counted from the end of the previous one. It closes
/// idle connections too.
pub(crate) const HTTP_HEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// Size of the request line and the headers.
pub(crate) const MAX_HTTP_HEADER_BYTES: usize = 16 * 1024;
/// Interval of gRPC keepalives.
pub(crate) const GRPC_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Time for the answer. On a slow network a ping waits behind large replies, such as a backup.
pub(crate) const GRPC_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Concurrent gRPC calls of one connection, and calls that it may cancel at once.
pub(crate) const MAX_GRPC_STREAMS: u32 = 4096;
/// Size of a call's headers.
pub(crate) const MAX_GRPC_HEADER_BYTES: u32 = 16 * 1024;
/// Flow control window of a call. A whole batch fits into it.
pub(crate) const GRPC_STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// Flow control window of a connection.
pub(crate) const GRPC_CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// Timeout of a gRPC call that is not a stream: it covers the slowest command plus a slow
/// connection.
pub(crate) const GRPC_CALL_TIMEOUT: Duration = Duration::from_secs(45);
/// Timeout for the body of a gRPC call.
pub(crate) const GRPC_BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Memory for the requests and unread responses of all programs and operators. Further calls are
/// rejected. The HTTP API has its own budgets of the same sizes.
pub(crate) const MAX_TRUSTED_BYTES: usize = 512 * 1024 * 1024;
/// The part of it that one certificate or address may use.
pub(crate) const MAX_TRUSTED_SHARE_BYTES: usize = MAX_TRUSTED_BYTES / 4;
/// The same for all users and merchants, and for each of them.
pub(crate) const MAX_CUSTOMER_BYTES: usize = 256 * 1024 * 1024;
pub(crate) const MAX_CUSTOMER_SHARE_BYTES: usize = 4 * 1024 * 1024;
/// The same for all callers without credentials, and for each address.
pub(crate) const MAX_ANONYMOUS_BYTES: usize = 32 * 1024 * 1024;
pub(crate) const MAX_ANONYMOUS_SHARE_BYTES: usize = MAX_ANONYMOUS_BYTES / 16;
/// The bytes that a call is charged besides its headers and messages. They cover a response up to
/// that size.
pub(crate) const CALL_BYTES: usize = 4 * 1024;
/// The bytes that a header is charged besides its name and value.
pub(crate) const HEADER_BYTES: usize = 128;
/// Retry-after time of a call that is rejected because its body arrives too slowly or there is no
/// memory for it.
pub(crate) const GRPC_RETRY_AFTER: Duration = Duration::from_millis(100);
/// Size of requests without credentials, and of those for reflection.
pub(crate) const MAX_GRPC_OPEN_BYTES: usize = 4 * 1024;
/// Size of the text of a QR code.
pub(crate) const MAX_QR_TEXT_BYTES: usize = 512;
/// Size of requests from phones and merchants.
pub(crate) const MAX_REQUEST_BYTES: usize = 64 * 1024;

const _: () = assert!(MAX_STREAMS + 256 <= MAX_GRPC_STREAMS as usize);
const _: () = assert!(MAX_SUBSCRIBERS + MAX_REQUESTS_IN_FLIGHT < MAX_CONNECTIONS);
const _: () = assert!(GRPC_CALL_TIMEOUT.as_millis() > 2 * COMMAND_TIMEOUT.as_millis());
const _: () = assert!(MAX_PASSWORDS_WAITING * 4 < MAX_REQUESTS_IN_FLIGHT);
const _: () = assert!(STATE_ITEMS <= redpacket_packets::limits::MAX_PAGE_ITEMS);
const _: () = assert!(IMMEDIATE_CREDIT_TIMEOUT.as_millis() < QUEUE_SEND_TIMEOUT.as_millis());
const _: () = assert!(SETTLEMENT_TIMEOUT.as_millis() < COMMAND_TIMEOUT.as_millis());
const _: () = assert!(MAX_RISK_FAIL_OPEN_FEN < MAX_RISK_PAYMENT_FEN);
const _: () = assert!(ATTEMPT_TIMEOUT.as_millis() < COMMAND_TIMEOUT.as_millis());
const _: () = assert!(WORKER_CREDIT_TIMEOUT.as_millis() < WORKER_LEASE.as_millis());
const _: () = assert!(MAX_SEND_MESSAGES <= tercet_client::limits::MAX_SEND_MESSAGES);
const _: () = assert!(SWEEP_BATCH <= redpacket_packets::limits::MAX_SWEEP_ITEMS);
const _: () = assert!(MAX_BATCH_BYTES < tercet_machine::limits::MAX_COMMAND_BYTES);
const _: () = assert!(MAX_WATCH_LINES <= redpacket_ledger::limits::MAX_PAGE_ITEMS);
const _: () = assert!(JOURNAL_MESSAGE_POSTINGS <= redpacket_ledger::limits::MAX_PAGE_ITEMS);
const _: () = assert!(MAX_JOURNAL_MESSAGES <= MAX_SEND_MESSAGES);

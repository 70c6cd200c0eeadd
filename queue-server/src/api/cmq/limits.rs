//! The limits of CMQ's protocols.
//!
//! Source: CMQ documentation 406/5832 to 5841, 7405, 7411, 7414, 8128, 5903;
//! `docs/decisions/protocols.md` for the limits that are specific to this server.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Messages of one batch, and elements of any repeated parameter.
pub(crate) const MAX_BATCH: usize = 16;
/// Bytes of the bodies of one batch. Exceeding it is CMQ's error 10300.
pub(crate) const MAX_BATCH_BYTES: usize = 1_048_576;
/// Bytes of one request, decoded: 1 MB of bodies, plus the other parameters. Exceeding it
/// is CMQ's error 10420.
pub(crate) const MAX_REQUEST_BYTES: usize = MAX_BATCH_BYTES + 64 * 1024;
/// Bytes of one request, encoded: percent-encoding may triple them.
pub(crate) const MAX_ENCODED_BYTES: usize = 3 * MAX_REQUEST_BYTES;
/// Parameters of one request.
pub(crate) const MAX_PARAMS: usize = 256;
/// Bytes of a parameter's name.
pub(crate) const MAX_PARAM_NAME_BYTES: usize = 128;

/// Characters of the name of a new queue, topic or subscription.
pub(crate) const MAX_NAME_CHARS: usize = 64;
/// `maxMsgHeapNum`: how many messages a queue may store.
pub(crate) const HEAP_MESSAGES: RangeInclusive<u64> = 1_000_000..=1_000_000_000;
/// `visibilityTimeout`, seconds.
pub(crate) const VISIBILITY_S: RangeInclusive<u64> = 1..=43_200;
/// `maxMsgSize`, bytes.
pub(crate) const MESSAGE_BYTES: RangeInclusive<u64> = 1_024..=1_048_576;
/// The default of `maxMsgSize`. That of the service is larger.
pub(crate) const MESSAGE_BYTES_DEFAULT: u32 = 65_536;
/// `msgRetentionSeconds` of a queue.
pub(crate) const RETENTION_S: RangeInclusive<u64> = 60..=1_296_000;
/// `rewindSeconds`.
pub(crate) const REWIND_S: RangeInclusive<u64> = 0..=1_296_000;
/// `maxReceiveCount` of a dead-letter policy.
pub(crate) const RECEIVE_COUNT: RangeInclusive<u64> = 1..=1_000;
/// `maxTimeToLive` of a dead-letter policy, seconds.
pub(crate) const TIME_TO_LIVE_S: RangeInclusive<u64> = 300..=43_200;
/// `firstQueryInterval` of a transaction queue or a half message, seconds.
pub(crate) const QUERY_INTERVAL_S: RangeInclusive<u64> = 1..=3_600;
/// `maxQueryCount` of a transaction queue.
pub(crate) const QUERY_COUNT: RangeInclusive<u64> = 1..=1_000;
/// `msgRetentionSeconds` of a topic.
pub(crate) const TOPIC_RETENTION_S: RangeInclusive<u64> = 60..=86_400;
/// Longest wait of a receive, seconds. Longer and negative waits are clamped.
pub(crate) const MAX_POLL_S: u64 = 30;
/// Longest delay, seconds: the limit in Tencent's Go SDK (the documentation has 3,600).
pub(crate) const MAX_DELAY_S: u64 = 6_048_000;
/// Elements of a page. The documentation has 100 for subscriptions and 50 for the rest; the sample
/// of the Java TCP SDK requests 100 queues.
pub(crate) const PAGE: RangeInclusive<u64> = 0..=100;
/// Elements of a page if the request has no `limit`.
pub(crate) const PAGE_DEFAULT: u32 = 20;
/// Largest offset of a page.
pub(crate) const MAX_OFFSET: u64 = 1_000_000;

/// Tags of a message, filter tags or binding keys of a subscription.
pub(crate) const MAX_TAGS: usize = 5;
/// Characters of a tag.
pub(crate) const MAX_TAG_CHARS: usize = 16;
/// Bytes of a routing key or a binding key.
pub(crate) const MAX_ROUTING_KEY_BYTES: usize = 64;
/// Dots in a routing key or a binding key.
pub(crate) const MAX_ROUTING_KEY_DOTS: usize = 15;
/// Bytes of an endpoint.
pub(crate) const MAX_ENDPOINT_BYTES: usize = 500;

/// Timeout of an action, excluding its long poll. It is just below the 3 s that
/// clients wait in addition to the poll.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_millis(2_900);

const _: () = assert!(MAX_PARAMS * MAX_PARAM_NAME_BYTES <= MAX_REQUEST_BYTES);
const _: () = assert!(MAX_BATCH_BYTES < MAX_REQUEST_BYTES);
const _: () = assert!(MAX_BATCH <= tercet_proto::limits::MAX_MESSAGES_PER_CALL);

//! All limits of the queue state machine, and how they depend on each other. An API may have
//! stricter ones.
//!
//! A comment that names only a thing, such as "Headers of one message", gives the maximum number of
//! that thing. Parentheses give the limit of Amazon SQS or Tencent CMQ for comparison. The crate
//! documentation defines the terms lane, position, tick and half message.

use tercet_machine::shrinkable;

/// Queues of one shard: a queue takes about 5 KiB of memory.
pub const MAX_QUEUES: usize = 10_000;
/// Topics of one shard (CMQ: 1000 per account).
pub const MAX_TOPICS: usize = 1_000;
/// Subscriptions of one topic (CMQ, 2023: 500).
pub const MAX_SUBSCRIPTIONS_PER_TOPIC: usize = 500;
/// Subscriptions of one topic that one guest has: a subscriber who does not manage the topic.
pub const MAX_GUEST_SUBSCRIPTIONS: usize = 50;
/// All guests of a topic together may have this many times the subscriptions and comparisons of
/// one.
pub const GUEST_SHARES: usize = 2;
/// Subscriptions of one shard: each has a queue.
pub const MAX_SUBSCRIPTIONS: usize = 10_000;
/// Live queues, those of topics and subscriptions, and deleted queues that are not erased yet.
pub const MAX_QUEUE_SLOTS: usize = 2 * (MAX_QUEUES + MAX_TOPICS + MAX_SUBSCRIPTIONS);
/// Characters of a queue's name.
pub const MAX_NAME_CHARS: usize = 80;
/// Characters of a topic's name.
pub const MAX_TOPIC_NAME_CHARS: usize = 256;
/// Bytes of a topic's ARN.
pub const MAX_ARN_BYTES: usize = MAX_TOPIC_NAME_CHARS + 128;
/// Bytes of the origin in the filter of a redrive. The longest origin is `topic/subscription`.
pub const MAX_ORIGIN_BYTES: usize = MAX_TOPIC_NAME_CHARS + 1 + MAX_NAME_CHARS;
/// Bits of a queue id in a message id and in a delivery number.
pub const QUEUE_ID_BITS: u32 = 20;
/// Largest queue id.
pub const MAX_QUEUE_ID: u32 = (1 << QUEUE_ID_BITS) - 1;
/// Largest id that is assigned to a queue or topic; the next one is the lowest free id. The upper
/// half of the ids marks message ids from the pool (see `id_pool`).
pub const MAX_ASSIGNED_QUEUE_ID: u32 = MAX_QUEUE_ID >> 1;
/// Bits of the counter in a block of message ids from the pool.
pub const ID_BLOCK_BITS: u32 = 26;
/// Messages after which a queue gets no further ids, so that its positions cannot
/// overflow: 412 billion, or 3,000 a second for four years.
pub const MAX_MESSAGES_PER_QUEUE_LIFE: u64 = (1 << LANE_NUMBER_BITS) - (2 << MESSAGE_BITS);
/// Largest total that a migration carries over. No queue reaches it, and 63 of them add up without
/// an overflow.
pub const MAX_MIGRATED_TOTAL: u64 = 1 << 58;
/// Bits of the shard in a message id.
pub const SHARD_BITS: u32 = 8;
/// Shards of queues in a cluster. Shard 0 is the directory.
pub const MAX_QUEUE_SHARDS: u32 = (1 << SHARD_BITS) - 1;
/// Bits of the per-queue counter in a message id.
pub const MESSAGE_BITS: u32 = 36;
/// Bits of the per-queue counter in a delivery number.
pub const DELIVERY_BITS: u32 = 44;
/// After a restore from a copy that may lack the latest ids, each counter advances by its remaining
/// ids divided by this number: about four billion for the message ids of a queue. Repeated restores
/// therefore never exhaust the ids.
pub const ID_SKIP_DIVISOR: u64 = 16;
/// After the recovery of a shard, a message in transit waits this long for an answer that may be
/// lost.
pub const DOUBTFUL_TRANSIT_MS: u32 = 60_000;
/// Bits of the lane in a position.
pub const LANE_BITS: u32 = 25;
/// Bits of the number within the lane in a position.
pub const LANE_NUMBER_BITS: u32 = 39;
/// Lanes of all queues of a shard together, besides their default lanes: 40 to 70 bytes
/// of memory each. Each combination of priority, tenant and message group that has messages needs
/// one. A unique key counts as one, and so does a tenant with a delivery in the current period of
/// its rate. A single queue can use at most half of the lanes that the others leave.
pub const MAX_LANES: u64 = 32_000_000;
/// Lanes that one step changes, of work that concerns all lanes of a queue: erasing after a purge,
/// and resuming after a migration.
pub const MAX_LANES_PER_STEP: usize = 1_024;
/// The highest priority; 0 is the lowest.
pub const MAX_PRIORITY: u8 = 9;
/// Priority of a message that has none (JMS: 4).
pub const PRIORITY_DEFAULT: u8 = 4;
/// Bytes of a tenant's name.
pub const MAX_TENANT_BYTES: usize = 128;
/// Bytes of a message group's name.
pub const MAX_MESSAGE_GROUP_BYTES: usize = 128;
/// Bytes of a deduplication id, a unique key, an idempotency key, or the id of a redrive.
pub const MAX_DEDUP_ID_BYTES: usize = 128;
/// Maximum of `dedup_window_s`.
pub const MAX_DEDUP_WINDOW_S: u32 = 86_400;
/// How long an idempotency key is remembered. Units: seconds.
pub const IDEMPOTENCY_WINDOW_S: u32 = 300;
/// The longest window of a key that is found by an index in memory. It covers all keys of SQS.
/// Units: seconds.
pub const MAX_INDEXED_WINDOW_S: u32 = IDEMPOTENCY_WINDOW_S;
/// No more keys are appended to a row of deduplication ids and idempotency keys once it has this
/// size.
pub const DEDUP_PACK_BYTES: usize = 2_048;
/// Ended deduplication ids and idempotency keys are deleted together at multiples of this time.
/// Otherwise each send would later cause a tick of its own.
pub const DEDUP_EXPIRY_INTERVAL_MS: u64 = 100;

/// Minimum of `max_messages`. The minimum of CMQ is 1,000,000, which its API enforces.
pub const MAX_MESSAGES_LOWER_BOUND: u64 = 1;
/// Maximum of `max_messages`.
pub const MAX_MESSAGES_UPPER_BOUND: u64 = 1_000_000_000;
/// Default of `max_messages`.
pub const MAX_MESSAGES_DEFAULT: u64 = 100_000_000;
/// Maximum of `polling_wait_s`.
pub const MAX_POLLING_WAIT_S: u32 = 30;
/// Maximum of `visibility_timeout_s`.
pub const MAX_VISIBILITY_TIMEOUT_S: u32 = 43_200;
/// Default of `visibility_timeout_s`.
pub const VISIBILITY_TIMEOUT_S_DEFAULT: u32 = 30;
/// Minimum of `max_message_bytes`.
pub const MAX_MESSAGE_BYTES_LOWER_BOUND: u32 = 1_024;
/// Maximum of `max_message_bytes`.
pub const MAX_MESSAGE_BYTES_UPPER_BOUND: u32 = 1_048_576;
/// Default of a queue's `max_message_bytes`, as in SQS.
pub const MAX_MESSAGE_BYTES_DEFAULT: u32 = 1_048_576;
/// Default of a topic's `max_message_bytes`, as in SNS.
pub const MAX_PUBLICATION_BYTES_DEFAULT: u32 = 262_144;
/// For how long a queue reports that messages have expired.
pub const RECENT_EXPIRY_MS: u64 = 15 * 60_000;
/// Minimum of `retention_s`.
pub const MIN_RETENTION_S: u32 = 60;
/// Maximum of `retention_s`.
pub const MAX_RETENTION_S: u32 = 1_296_000;
/// Default of `retention_s`.
pub const RETENTION_S_DEFAULT: u32 = 345_600;
/// Maximum of `delay_s` (SQS: 15 minutes).
pub const MAX_DELAY_S: u32 = 900;
/// Keys in the metadata of a queue.
pub const MAX_METADATA_KEYS: usize = 256;
/// Bytes of a key in the metadata.
pub const MAX_METADATA_KEY_BYTES: usize = 1_024;
/// Bytes of the keys and values in the metadata of one queue.
pub const MAX_METADATA_BYTES_PER_QUEUE: usize = 128 * 1024;
/// Bytes of the keys and values in the metadata of one subscription.
pub const MAX_METADATA_BYTES_PER_SUBSCRIPTION: usize = 16 * 1024;
/// Bytes of the metadata and filter policies of a shard, which are kept in memory. A queue
/// that is migrated here is accepted even if it exceeds this limit.
pub const MAX_METADATA_BYTES: usize = 32 * 1024 * 1024;
/// Maximum and default of a topic's `retention_s` (CMQ: one day).
pub const MAX_TOPIC_RETENTION_S: u32 = 86_400;
/// Largest `limit` of a dead-letter policy that counts receives or failures.
pub const MAX_DEAD_LETTER_LIMIT: u32 = 1_000;
/// Smallest `limit` of a dead-letter policy by age (CMQ: MaxTimeToLive). Units: seconds.
pub const MIN_DEAD_LETTER_AGE_S: u32 = 300;
/// Largest `limit` of a dead-letter policy by age (CMQ: MaxTimeToLive). Units: seconds.
pub const MAX_DEAD_LETTER_AGE_S: u32 = 43_200;
/// Minimum of `first_check_s`.
pub const MIN_FIRST_CHECK_S: u32 = 1;
/// Maximum of `first_check_s`.
pub const MAX_FIRST_CHECK_S: u32 = 3_600;
/// Maximum of `max_checks`.
pub const MAX_TRANSACTION_CHECKS: u32 = 100;

/// Deliveries in one period of a rate.
pub const MAX_RATE_COUNT: u32 = 1_000_000;
/// Longest period of a rate. Units: seconds.
pub const MAX_RATE_PERIOD_S: u32 = 86_400;
/// The parts into which a rate's period is divided. A delivery counts for up to one part too long.
pub const RATE_SLOTS: u64 = 16;
/// Longest wait of a backoff.
pub const MAX_BACKOFF_MS: u32 = 86_400_000;
/// Tenants of one queue that have limits of their own.
pub const MAX_TENANTS_WITH_LIMITS: usize = 100;
/// What the limits of such a tenant, or an override, count as metadata, besides the tenant's name.
pub const TENANT_LIMITS_BYTES: usize = 128;
/// Overrides of the tenants of one queue.
pub const MAX_TENANT_OVERRIDES: usize = 100;
/// All overrides of one queue, which has seven attributes that can be overridden.
pub const MAX_OVERRIDES: usize = MAX_TENANT_OVERRIDES + 7;
/// A subscription with a dead-letter queue gives its messages up when this many attempts in a row
/// have not found its queue. The first ones make the directory say whether the queue is in another
/// shard.
pub const MAX_MISSING_ENDPOINT_ATTEMPTS: u32 = 3;
/// The retention is divided into this many parts. In the last one, a message is about to expire.
pub const RETENTION_PARTS: u64 = 4;
/// The most rows that the dry run of a change reads of the messages in each state.
pub(crate) const MAX_PREVIEWED_ROWS: usize = 5_000;
/// How long a removed subscription keeps an expired message that its dead-letter queue does not
/// accept. Units: seconds.
pub const DEAD_LETTER_GRACE_S: u32 = MAX_RETENTION_S - MAX_TOPIC_RETENTION_S;
/// Lanes whose ready messages are counted for waiting receives, if tenants have limits.
pub const READY_LANES_COUNTED: usize = 32;
/// Schedules of one queue.
pub const MAX_SCHEDULES_PER_QUEUE: usize = 1_000;
/// Bytes of the body and the attributes of a schedule, which are kept in memory.
pub const MAX_SCHEDULE_BYTES: usize = 8 * 1024;
/// What a schedule counts as metadata, besides its texts.
pub const SCHEDULE_OVERHEAD_BYTES: usize = 256;
/// Schedules that one step of a migration sends.
pub const MAX_MIGRATION_SCHEDULES: usize = 32;
/// Receives after which the first message of a group counts as blocking it.
pub const BLOCKING_RECEIVES: u32 = 3;
/// Lanes, and leases, that an inspection looks at for the tenants of a queue.
pub const MAX_INSPECTED_LANES: usize = 10_000;
/// Tenants, and blocked groups, that an inspection lists.
pub const MAX_INSPECTION_ITEMS: usize = 10;
/// Attributes in the filter of a search or a redrive.
pub const MAX_FILTER_ATTRIBUTES: usize = 10;

/// Tags of a message, and tags or binding keys of a subscription.
pub const MAX_TAGS: usize = 5;
/// Characters of a tag.
pub const MAX_TAG_CHARS: usize = 16;
/// Bytes of a routing or binding key.
pub const MAX_ROUTING_KEY_BYTES: usize = 64;
/// Dots of a routing or binding key.
pub const MAX_ROUTING_KEY_DOTS: usize = 15;
/// Bytes of a filter policy (SNS: the same).
pub const MAX_FILTER_POLICY_BYTES: usize = 256 * 1024;
/// How often a filter policy counts as metadata: its compiled form is larger than its text.
pub const FILTER_POLICY_WEIGHT: usize = 8;
/// Bytes that each value of a filter policy counts in addition: a compiled rule has a fixed size.
pub const FILTER_VALUE_BYTES: usize = 128;
/// Filter policies of one topic (SNS: the same).
pub const MAX_FILTER_POLICIES_PER_TOPIC: usize = 200;
/// Keys with rules in a filter policy (SNS: the same).
pub const MAX_FILTER_KEYS: usize = 5;
/// Bytes of a key in a filter policy, with the keys that lead to it.
pub const MAX_FILTER_PATH_BYTES: usize = 1_024;
/// Combinations of values in a filter policy (SNS: the same).
pub const MAX_FILTER_COMPLEXITY: usize = 150;
/// Comparisons of a filter policy. All exact values of a key are one, and each other pattern is
/// one.
pub const MAX_FILTER_COMPARISONS: usize = 150;
/// Ignoring the case of a value costs as much as this many comparisons.
pub(crate) const LOWER_CASE_COMPARISONS: usize = 15;
/// Comparisons of all filter policies that one guest has on a topic.
pub const MAX_GUEST_COMPARISONS: usize = 2 * MAX_FILTER_COMPARISONS;
/// Stars in one `wildcard` rule.
pub const MAX_WILDCARDS: usize = 3;
/// Nesting of a filter policy, and of a body that it can match.
pub const MAX_JSON_DEPTH: u32 = 64;
/// Values that the filters of one publish visit or compare: about a tenth of a second.
pub const MAX_FILTER_STEPS: usize = 1 << 23;
/// The same for the filters of all guests together.
pub const MAX_GUEST_FILTER_STEPS: usize = MAX_FILTER_STEPS / 8;
/// Bytes of a text that count as one more such step.
pub const FILTER_BYTES_PER_STEP: usize = 16;
/// Bytes of the URL of a subscription.
pub const MAX_URL_BYTES: usize = 2_048;
/// Bytes that one publish writes: each message once for each matching subscription, except those of
/// guests.
pub const MAX_PUBLISH_BYTES: usize = 64 * 1024 * 1024;
/// Copies that one publish makes.
pub const MAX_PUBLISH_COPIES: usize = 16_384;
/// Deduplication ids that one publish looks up in the queues that it forwards to.
pub const MAX_PREFETCHED_COPIES: usize = 8_192;
/// Retries of a delivery policy (SNS: the same).
pub const MAX_POLICY_RETRIES: u32 = 100;
/// How long a subscription waits for its confirmation (SNS: two days).
pub const CONFIRMATION_MS: u64 = 2 * 86_400_000;
/// A removed subscription delivers its waiting messages, unless it has failed for this long.
pub const REMOVED_SUBSCRIPTION_FAILURE_MS: u64 = 60_000;
/// Retries of the strategy `Backoff` (CMQ 406/4552: three).
pub const BACKOFF_RETRIES: u32 = 3;
/// Retries of the strategy `ExponentialDecay` (CMQ 406/4552: 176, about a day).
pub const DECAY_RETRIES: u32 = 176;
/// If the target queue of a subscription is missing or full, forwarding is retried after 1 s, 2 s,
/// 4 s and so on, up to this.
pub const MAX_FORWARD_RETRY_MS: u64 = 60_000;
/// The same if a quota is exceeded. It is shorter, since that ends as soon as the subscriber's
/// workers catch up.
pub(crate) const MAX_QUOTA_RETRY_MS: u64 = 4_000;
/// How long pushes are also signed with the previous secret after a rotation, so that subscribers
/// have time to switch.
pub const SECRET_OVERLAP_MS: u64 = 86_400_000;

/// Redrives that a queue remembers, including the last one.
pub const REDRIVES_KEPT: usize = 10;
/// Messages that one step of a redrive reads.
pub const MAX_REDRIVE_SCAN: usize = 1_024;
/// Messages that one step of a redrive moves.
pub const MAX_REDRIVE_CANDIDATES: usize = 64;
/// Maximum rate of a redrive. Units: messages per second.
pub const MAX_REDRIVE_RATE: u32 = 100_000;
/// How often a redrive checks whether other shards have replied.
pub const REDRIVE_POLL_MS: u64 = 1_000;
/// Delay after which a redrive tries again if its target is missing or full.
pub const REDRIVE_RETRY_MS: u64 = 5_000;
/// Outgoing migrations of one shard, each with the attributes of its queue. Finished ones count,
/// since they stay as redirects to the new shard until their queues are deleted.
pub const MAX_MIGRATIONS: usize = 10_000;
/// Messages that one step of a migration sends.
pub const MAX_MIGRATION_MESSAGES: usize = 128;
/// A migration sends the messages that were received before, and the windows of rates, while the
/// queue is closed. If there are more than this, they follow after it has opened.
pub const MAX_MIGRATED_BEFORE_OPENING: u64 = 10_000;
/// Deduplication ids that one step of a migration sends.
pub const MAX_MIGRATION_DEDUP_IDS: usize = 1_024;
/// Deduplication ids in one outbox record.
pub const MAX_RECORD_DEDUP_IDS: usize = 256;

/// Messages of one send or receive, and receipts of one ack.
pub const MAX_BATCH: usize = 128;
/// Bytes of one send: bodies and headers.
pub const MAX_SEND_BYTES: usize = 16 * 1024 * 1024;
/// Headers of one message.
pub const MAX_HEADERS: usize = 16;
/// Bytes of a header's name.
pub const MAX_HEADER_NAME_BYTES: usize = 128;
/// Bytes of a header's value.
pub const MAX_HEADER_VALUE_BYTES: usize = 2_048;
/// Attributes of one message (SQS: 10; SNS names no limit).
pub const MAX_MESSAGE_ATTRIBUTES: usize = 64;
/// Bytes of the name, and of the type, of a message attribute (SQS: 256 characters).
pub const MAX_ATTRIBUTE_NAME_BYTES: usize = 1_024;
/// Longest delay of a message: 400 days.
pub const MAX_DELAY_MS: u64 = 400 * 86_400_000;
/// Longest lease. `Settle` cannot extend a lease beyond this time after the receive.
pub const MAX_LEASE_MS: u64 = MAX_VISIBILITY_TIMEOUT_S as u64 * 1_000;

/// Messages of one queue that are leased to consumers (SQS: 120,000).
pub const MAX_IN_FLIGHT_PER_QUEUE: u64 = 200_000;
/// Leased messages of all queues of a shard together: about 150 bytes of memory each.
pub const MAX_IN_FLIGHT: u64 = 2_000_000;
/// Half messages of one queue.
pub const MAX_HALF_MESSAGES_PER_QUEUE: u64 = 10_000;
/// Half messages of all queues of a shard together: about 150 bytes of memory each.
pub const MAX_HALF_MESSAGES: u64 = 500_000;
/// Longest time between two checks of a half message.
pub const MAX_CHECK_INTERVAL_MS: u64 = 3_600_000;
/// Commits and rollbacks that a queue remembers, so that repeating one succeeds.
pub const MAX_TRANSACTION_OUTCOMES: usize = 1_024;
/// Lanes that one round of a rewind looks at. Its command has at most one position for each.
pub const MAX_REWIND_POSITIONS: usize = 1_024;

/// Events that one queue keeps.
pub const MAX_EVENTS_PER_QUEUE: u64 = 1_000_000;
/// How long an event is kept: three days.
pub const EVENT_RETENTION_MS: u64 = 3 * 86_400_000;
/// Events that one item of a tick erases.
pub const MAX_ERASED_EVENTS: u64 = 1_024;
/// Events that a message trace contains: of the message, and of its queue.
pub const MAX_TRACE_EVENTS: usize = 1_000;
/// Rows that one search reads.
pub const MAX_SEARCH_ROWS: usize = 1_000;
/// Bytes of bodies that one search reads.
pub const MAX_SEARCH_BODY_BYTES: usize = 16 * 1024 * 1024;
/// A page of a search ends at this many bytes of bodies and headers. With its last message, it
/// still fits into the 4 MiB that gRPC's stubs accept.
pub const FULL_SEARCH_PAGE_BYTES: usize = 2 * 1024 * 1024;
/// Bytes of the search text.
pub const MAX_SEARCH_TEXT_BYTES: usize = 256;
/// Messages or events in one page of a list.
pub const MAX_LIST_ITEMS: usize = 128;

/// What a message counts towards a quota besides its body and headers: its row and index entries.
pub const MESSAGE_OVERHEAD_BYTES: u64 = 128;
/// Bytes of a command for a queue or topic that carries no messages and no metadata.
pub const MAX_SMALL_COMMAND_BYTES: usize = 16 * 1024;
/// What the server adds to a body when it seals it.
pub const SEAL_BYTES: usize = 40;
/// Bytes of an encrypted secret.
pub const MAX_SECRET_BYTES: usize = 192;

/// The messages and steps that the queues share in one tick.
pub const TICK_BUDGET: usize = 512;
/// The smallest share of a tick's budget for a team or a queue whose turn it is.
pub const MIN_TICK_SHARE: usize = 16;
/// Work items of one tick. The last queue may exceed the budget, because each kind of its work gets
/// a part.
pub const MAX_TICK_ITEMS: usize = TICK_BUDGET + 64;
/// Lanes of a queue that get a part of one tick, for one kind of work.
pub const MAX_LANES_PER_TURN: usize = 256;
/// Deduplication ids and idempotency keys that one tick deletes. Ticks follow each other, so at
/// 20 ms for a commit they delete 400,000 a second.
pub const MAX_TICK_DEDUP_IDS: usize = 8_192;
/// When the time is set back, the delays of a message group are corrected only up to this length. A
/// longer one may wait for an earlier message, whose due time is right.
pub(crate) const MAX_CORRECTED_GROUP_DELAY_MS: u64 = 3_600_000;
/// How far the times of two shards differ while their clocks are right.
pub(crate) const MAX_CLOCK_SKEW_MS: u64 = 2_000;
/// A shard whose time is further ahead of another's has missed that the time was set back.
pub(crate) const MAX_SHARD_TIME_DIFFERENCE_MS: u64 = 60_000;
/// The delays that one tick corrects.
pub(crate) const MAX_CORRECTED_DELAYS: usize = 256;
/// The delays that are read to find those.
pub(crate) const MAX_CHECKED_DELAYS: usize = 4_096;
/// Copies of one message group that are sent to another shard in one batch. With a round trip of
/// 125 ms, that is 2,000 a second.
pub const MAX_FORWARD_BATCH: usize = 256;
/// Bytes of such a batch, unless it has only one copy.
pub const MAX_FORWARD_BATCH_BYTES: usize = 1024 * 1024;
/// Items of one tick that are steps of redrives.
pub const MAX_TICK_REDRIVES: usize = 8;
/// Items of one tick that migrate queues.
pub const MAX_TICK_MIGRATIONS: usize = 4;
/// Items of one tick that erase events.
pub const MAX_TICK_EVENT_ERASES: usize = 4;
/// Items of one tick that end or update the windows of rates, or resume lanes.
pub const MAX_TICK_LANE_STEPS: usize = 4;
/// Items of one tick that erase messages.
pub const MAX_TICK_ERASES: usize = 4;
/// Messages that one item of a tick erases.
pub const MAX_ERASED_MESSAGES: usize = 1_024;
/// Bytes of the bodies that one tick sends to other shards. The last body may exceed
/// the limit.
pub const MAX_TICK_BYTES: usize = 4 * 1024 * 1024;
/// The same for the bodies that a tick omits, because it contains them already. If the copies are
/// rejected, each comes back with its own.
pub const MAX_TICK_SHARED_BYTES: usize = 32 * 1024 * 1024;
/// Bytes of an outbox record with the copies of a topic. The largest body leaves room for many
/// rows.
pub const MAX_FAN_OUT_RECORD_BYTES: usize = 1536 * 1024;
/// Messages of one queue on their way to other shards. Further ones wait in the queue.
pub const MAX_IN_TRANSIT: usize = 10_000;
/// Transfers that one outbox record accepts. The record is encoded again for each.
pub const MAX_ACCEPTED_PER_RECORD: usize = 16;
/// How long a message stays in its queue after a last delivery with a lease of zero duration.
pub const MIN_LAST_LEASE_MS: u64 = 250;
/// Longest delay before retrying a dead letter that the dead-letter queue rejected. The delay is
/// the time for which the queue's dead letters have been blocked, so it doubles with each attempt.
pub const DEAD_LETTER_RETRY_MS: u64 = 30_000;
/// Shortest such delay.
pub const MIN_DEAD_LETTER_RETRY_MS: u64 = 500;

/// Positions in one page of the message index. A page is stored as a unit.
pub const PAGE: u64 = 4_096;
/// Ranges of positions, or of message ids, in the row of a page. In the worst case each position
/// needs its own.
pub const MAX_PAGE_PIECES: usize = 4_096;
/// Consecutive messages, or deliveries, that may share a row.
pub const PACK_SIZE: u64 = 32;

/// Bytes of a message in a command besides its body and headers, with room for the rest of the
/// command.
const MESSAGE_FRAME_BYTES: usize = 4_096;
/// Rows that a command reads for each message.
const ROWS_PER_MESSAGE: usize = 2;
/// Rows that a command reads to look up one deduplication id.
const ROWS_PER_DEDUP_ID: usize = 6;
/// Rows that one tick reads, without migrations.
const MAX_TICK_ROWS: u64 = (ROWS_PER_MESSAGE * MAX_TICK_ITEMS + MAX_TICK_DEDUP_IDS) as u64
    + (ROWS_PER_DEDUP_ID * MAX_TICK_ITEMS) as u64
    + MAX_TICK_EVENT_ERASES as u64 * MAX_ERASED_EVENTS;

/// [`MAX_IN_FLIGHT_PER_QUEUE`], which a simulation may shrink.
pub(crate) fn max_in_flight_per_queue() -> u64 {
    shrinkable("MAX_IN_FLIGHT_PER_QUEUE", MAX_IN_FLIGHT_PER_QUEUE, 20)
}

/// [`MAX_IN_TRANSIT`], which a simulation may shrink.
pub(crate) fn max_in_transit() -> usize {
    shrinkable("MAX_IN_TRANSIT", MAX_IN_TRANSIT, 3)
}

/// [`TICK_BUDGET`], which a simulation may shrink.
pub(crate) fn tick_budget() -> usize {
    shrinkable("TICK_BUDGET", TICK_BUDGET, 4)
}

/// [`MAX_MIGRATED_BEFORE_OPENING`], which a simulation may shrink.
pub(crate) fn max_migrated_before_opening() -> u64 {
    shrinkable("MAX_MIGRATED_BEFORE_OPENING", MAX_MIGRATED_BEFORE_OPENING, 2)
}

/// [`MAX_MIGRATION_MESSAGES`], which a simulation may shrink.
pub(crate) fn max_migration_messages() -> usize {
    shrinkable("MAX_MIGRATION_MESSAGES", MAX_MIGRATION_MESSAGES, 3)
}

/// [`MAX_MIGRATION_DEDUP_IDS`], which a simulation may shrink.
pub(crate) fn max_migration_dedup_ids() -> usize {
    shrinkable("MAX_MIGRATION_DEDUP_IDS", MAX_MIGRATION_DEDUP_IDS, 4)
}

/// [`MAX_LANES_PER_STEP`], which a simulation may shrink.
pub(crate) fn max_lanes_per_step() -> usize {
    shrinkable("MAX_LANES_PER_STEP", MAX_LANES_PER_STEP, 2)
}

// Ids.
const _: () = assert!(SHARD_BITS + QUEUE_ID_BITS + MESSAGE_BITS == u64::BITS);
const _: () = assert!(QUEUE_ID_BITS + DELIVERY_BITS == u64::BITS);
const _: () = assert!(LANE_BITS + LANE_NUMBER_BITS == u64::BITS && MAX_LANES < 1 << LANE_BITS);
const _: () = assert!(MESSAGE_BITS < LANE_NUMBER_BITS);
const _: () = assert!(MAX_QUEUE_SLOTS < MAX_QUEUE_ID as usize);
const _: () = assert!(MAX_QUEUE_SLOTS + MAX_MIGRATIONS < MAX_ASSIGNED_QUEUE_ID as usize);

// Rows. Offsets within a page are u16, including the one after its last number.
const _: () = assert!(PAGE.is_power_of_two() && PAGE < 1 << LANE_NUMBER_BITS);
const _: () = assert!(PAGE <= u16::MAX as u64 && MAX_PAGE_PIECES as u64 == PAGE);
const _: () = assert!(PAGE.is_multiple_of(PACK_SIZE) && PACK_SIZE <= u8::MAX as u64);

// Attributes.
const _: () = assert!(PRIORITY_DEFAULT <= MAX_PRIORITY);
const _: () = assert!(MAX_HALF_MESSAGES_PER_QUEUE < MAX_HALF_MESSAGES);
const _: () = assert!(MAX_IN_FLIGHT_PER_QUEUE <= MAX_IN_FLIGHT);
const _: () = assert!(MAX_FIRST_CHECK_S as u64 * 1_000 <= MAX_CHECK_INTERVAL_MS);
const _: () = assert!(
    MIN_DEAD_LETTER_AGE_S <= MAX_DEAD_LETTER_AGE_S && MAX_DEAD_LETTER_AGE_S < MAX_RETENTION_S
);
const _: () =
    assert!(MIN_RETENTION_S <= RETENTION_S_DEFAULT && RETENTION_S_DEFAULT <= MAX_RETENTION_S);
const _: () = assert!(
    MAX_MESSAGES_LOWER_BOUND <= MAX_MESSAGES_DEFAULT
        && MAX_MESSAGES_DEFAULT <= MAX_MESSAGES_UPPER_BOUND
);
const _: () =
    assert!(DECAY_RETRIES < MAX_DEAD_LETTER_LIMIT && BACKOFF_RETRIES < MAX_DEAD_LETTER_LIMIT);

// Bytes and rows of one command.
const _: () = assert!(MAX_MESSAGE_BYTES_UPPER_BOUND as usize <= MAX_SEND_BYTES);
const _: () = assert!(
    MAX_SEND_BYTES + MAX_BATCH * MESSAGE_FRAME_BYTES < tercet_machine::limits::MAX_COMMAND_BYTES
);
const _: () = assert!(MAX_TICK_ROWS <= tercet_machine::limits::MAX_ROWS_PER_COMMAND as u64);
const _: () = assert!(
    ROWS_PER_MESSAGE * MAX_REWIND_POSITIONS <= tercet_machine::limits::MAX_ROWS_PER_COMMAND
);
const _: () = assert!(
    ROWS_PER_DEDUP_ID * (MAX_PREFETCHED_COPIES + MAX_BATCH + 1)
        <= tercet_machine::limits::MAX_ROWS_PER_COMMAND
);
const _: () = assert!(MAX_TICK_ERASES <= MAX_TICK_ITEMS);
const _: () = assert!(MAX_TICK_REDRIVES < MAX_TICK_ITEMS);
const _: () = assert!(
    ROWS_PER_MESSAGE * (MAX_TICK_ITEMS + MAX_TICK_REDRIVES * MAX_REDRIVE_CANDIDATES)
        <= tercet_machine::limits::MAX_ROWS_PER_COMMAND
);
const _: () = assert!(
    MAX_TICK_ROWS
        + (MAX_TICK_MIGRATIONS
            * (ROWS_PER_MESSAGE * MAX_MIGRATION_MESSAGES + MAX_MIGRATION_DEDUP_IDS))
            as u64
        <= tercet_machine::limits::MAX_ROWS_PER_COMMAND as u64
);
// The bodies in a tick exceed `MAX_TICK_BYTES` by at most one body.
const _: () = assert!(
    MAX_TICK_BYTES + MAX_MESSAGE_BYTES_UPPER_BOUND as usize + MAX_TICK_ITEMS * MESSAGE_FRAME_BYTES
        < tercet_machine::limits::MAX_COMMAND_BYTES
);
const _: () = assert!(
    MAX_FORWARD_BATCH_BYTES + MAX_FORWARD_BATCH * MESSAGE_FRAME_BYTES / 4
        <= tercet_machine::limits::MAX_OUTBOX_RECORD_BYTES
);

// Bytes of one outbox record: a batch of deduplication ids, or a message with all its headers.
const _: () = assert!(
    MAX_RECORD_DEDUP_IDS * (MAX_BATCH * 32 + MESSAGE_FRAME_BYTES / 2)
        <= tercet_machine::limits::MAX_OUTBOX_RECORD_BYTES
);
const _: () = assert!(
    MAX_MESSAGE_BYTES_UPPER_BOUND as usize
        + MAX_HEADERS * (MAX_HEADER_NAME_BYTES + MAX_HEADER_VALUE_BYTES + 8)
        + MESSAGE_FRAME_BYTES
        <= tercet_machine::limits::MAX_OUTBOX_RECORD_BYTES
);
const _: () =
    assert!(2 * MAX_METADATA_BYTES_PER_QUEUE <= tercet_machine::limits::MAX_OUTBOX_RECORD_BYTES);
const _: () = assert!(MAX_FAN_OUT_RECORD_BYTES < tercet_machine::limits::MAX_OUTBOX_RECORD_BYTES);

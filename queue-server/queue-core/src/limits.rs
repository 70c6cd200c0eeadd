//! All limits of the queue state machine, and how they depend on each other. An API may have
//! stricter ones.

/// Queues of one group: a queue takes about 4 KiB of memory.
pub const QUEUES_MAX: usize = 10_000;
/// Topics of one group (CMQ: 1000 per account).
pub const TOPICS_MAX: usize = 1_000;
/// Subscriptions of one topic (CMQ, 2023: 500).
pub const SUBSCRIPTIONS_PER_TOPIC_MAX: usize = 500;
/// Subscriptions of one group: each has a queue.
pub const SUBSCRIPTIONS_MAX: usize = 10_000;
/// Live queues, queues of subscriptions, and deleted queues that are not erased yet.
pub const QUEUE_SLOTS_MAX: usize = 2 * (QUEUES_MAX + SUBSCRIPTIONS_MAX);
/// Characters of a queue's name.
pub const NAME_CHARS_MAX: usize = 80;
/// Partitions of one queue.
pub const PARTITIONS_MAX: u32 = 64;
/// Bits of a queue id in a message id and in a delivery number.
pub const QUEUE_ID_BITS: u32 = 20;
/// Largest queue id.
pub const QUEUE_ID_MAX: u32 = (1 << QUEUE_ID_BITS) - 1;
/// Bits of the group in a message id.
pub const GROUP_BITS: u32 = 8;
/// Bits of the message number of a queue in a message id.
pub const MESSAGE_BITS: u32 = 36;
/// Bits of the delivery count of a queue in a delivery number.
pub const DELIVERY_BITS: u32 = 44;
/// After a restore from a copy that may lack the latest ids, a counter skips one in this many of
/// its remaining ids: about four billion messages of a queue. The ids never run out, however often
/// this happens.
pub const ID_SKIP_DIVISOR: u64 = 16;
/// Bits of a lane in a sequence number.
pub const LANE_BITS: u32 = 24;
/// Bits of the number within the lane in a sequence number.
pub const LANE_NUMBER_BITS: u32 = 40;
/// Lanes of one queue besides the default ones: tenants and message groups with messages. The
/// migration of a queue from another group may create more.
pub const LANES_PER_QUEUE_MAX: u64 = 100_000;
/// The same over all queues: about 400 bytes of memory each.
pub const LANES_MAX: u64 = 500_000;
/// The highest priority; 0 is the lowest.
pub const PRIORITY_MAX: u8 = 9;
/// Priority of a message that has none (JMS: 4).
pub const PRIORITY_DEFAULT: u8 = 4;
/// Bytes of a tenant's name.
pub const TENANT_BYTES_MAX: usize = 128;
/// Bytes of a message group's name.
pub const GROUP_BYTES_MAX: usize = 128;
/// Bytes of a deduplication id, an idempotency key, or the id of a redrive.
pub const DEDUP_ID_BYTES_MAX: usize = 128;
/// Maximum of `dedup_window_s`.
pub const DEDUP_WINDOW_S_MAX: u32 = 86_400;
/// Shortest time for which an idempotency key is remembered. Units: seconds.
pub const IDEMPOTENCY_WINDOW_S: u32 = 300;
/// Deduplication ids and idempotency keys that one queue remembers; they are rows, not memory.
pub const DEDUP_IDS_PER_QUEUE_MAX: u64 = 10_000_000;

/// Minimum of `max_messages`. The minimum of CMQ is 1,000,000, which its API enforces.
pub const MAX_MESSAGES_MIN: u64 = 1;
/// Maximum of `max_messages`.
pub const MAX_MESSAGES_MAX: u64 = 1_000_000_000;
/// Default of `max_messages`.
pub const MAX_MESSAGES_DEFAULT: u64 = 100_000_000;
/// Maximum of `polling_wait_s`.
pub const POLLING_WAIT_S_MAX: u32 = 30;
/// Maximum of `visibility_timeout_s`.
pub const VISIBILITY_TIMEOUT_S_MAX: u32 = 43_200;
/// Default of `visibility_timeout_s`.
pub const VISIBILITY_TIMEOUT_S_DEFAULT: u32 = 30;
/// Minimum of `max_message_bytes`.
pub const MAX_MESSAGE_BYTES_MIN: u32 = 1_024;
/// Maximum of `max_message_bytes`.
pub const MAX_MESSAGE_BYTES_MAX: u32 = 1_048_576;
/// Default of `max_message_bytes`.
pub const MAX_MESSAGE_BYTES_DEFAULT: u32 = 65_536;
/// Minimum of `retention_s`.
pub const RETENTION_S_MIN: u32 = 60;
/// Maximum of `retention_s`.
pub const RETENTION_S_MAX: u32 = 1_296_000;
/// Default of `retention_s`.
pub const RETENTION_S_DEFAULT: u32 = 345_600;
/// Maximum of `delay_s` (SQS: 15 minutes).
pub const DELAY_S_MAX: u32 = 900;
/// Keys in the metadata of a queue.
pub const METADATA_KEYS_MAX: usize = 256;
/// Bytes of such a key.
pub const METADATA_KEY_BYTES_MAX: usize = 1_024;
/// Bytes of the keys and values in the metadata of one queue.
pub const METADATA_BYTES_PER_QUEUE_MAX: usize = 128 * 1024;
/// The same over all queues; it is in memory. The migration of a queue may exceed it.
pub const METADATA_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum and default of a topic's `retention_s` (CMQ: one day).
pub const TOPIC_RETENTION_S_MAX: u32 = 86_400;
/// Maximum limit of a dead-letter policy.
pub const DEAD_LETTER_LIMIT_MAX: u32 = 1_000;
/// Minimum limit of a dead-letter policy by age (CMQ: MaxTimeToLive). Units: seconds.
pub const DEAD_LETTER_AGE_S_MIN: u32 = 300;
/// Maximum limit of a dead-letter policy by age (CMQ: MaxTimeToLive). Units: seconds.
pub const DEAD_LETTER_AGE_S_MAX: u32 = 43_200;
/// Minimum of `first_check_s`.
pub const MIN_FIRST_CHECK_S: u32 = 1;
/// Maximum of `first_check_s`.
pub const MAX_FIRST_CHECK_S: u32 = 3_600;
/// Maximum of `max_checks`.
pub const MAX_TRANSACTION_CHECKS: u32 = 100;

/// Tags of a message, and tags or binding keys of a subscription.
pub const TAGS_MAX: usize = 5;
/// Characters of a tag.
pub const TAG_CHARS_MAX: usize = 16;
/// Bytes of a routing or binding key.
pub const ROUTING_KEY_BYTES_MAX: usize = 64;
/// Dots of a routing or binding key.
pub const ROUTING_KEY_DOTS_MAX: usize = 15;
/// Bytes of the URL of a subscription.
pub const URL_BYTES_MAX: usize = 2_048;
/// Bytes that one publish writes: each message once for each matching subscription.
pub const PUBLISH_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Copies that one publish makes.
pub const PUBLISH_COPIES_MAX: usize = 16_384;
/// Retries of the strategy `Backoff` (CMQ 406/4552: three).
pub const BACKOFF_RETRIES: u32 = 3;
/// Shortest and longest delay before such a retry.
pub const BACKOFF_MS: (u64, u64) = (10_000, 20_000);
/// Retries of the strategy `ExponentialDecay` (CMQ 406/4552: 176, about a day).
pub const DECAY_RETRIES: u32 = 176;
/// Longest delay before such a retry.
pub const DECAY_MS_MAX: u64 = 512_000;
/// If the target queue of a subscription is missing or full, forwarding is retried after 1 s, 2 s,
/// 4 s and so on, up to this.
pub const FORWARD_RETRY_MS_MAX: u64 = 60_000;
/// For how long pushes are also signed with the secret before the last change, so that subscribers
/// can change to the new one.
pub const SECRET_OVERLAP_MS: u64 = 86_400_000;

/// Redrives that a queue remembers, including the last one.
pub const REDRIVES_KEPT: usize = 10;
/// Messages that one item of a redrive reads.
pub const REDRIVE_SCAN_MAX: usize = 1_024;
/// Messages that one item of a redrive moves.
pub const REDRIVE_PICKS_MAX: usize = 64;
/// Maximum rate of a redrive. Units: messages per second.
pub const REDRIVE_RATE_MAX: u32 = 100_000;
/// How often a redrive checks whether other groups have replied.
pub const REDRIVE_POLL_MS: u64 = 1_000;
/// Delay after which a redrive tries again if its target is missing or full.
pub const REDRIVE_RETRY_MS: u64 = 5_000;
/// Migrations from one group to others, including finished ones, which redirect to the new group:
/// about 150 bytes each.
pub const MIGRATIONS_MAX: usize = 10_000;
/// Messages that one item of a migration sends.
pub const MIGRATION_MESSAGES_MAX: usize = 128;
/// Deduplication ids that one item of a migration sends.
pub const MIGRATION_DEDUP_IDS_MAX: usize = 1_024;
/// Deduplication ids in one outbox record.
pub const RECORD_DEDUP_IDS_MAX: usize = 256;

/// Messages of one send or receive, and receipts of one ack.
pub const BATCH_MAX: usize = 128;
/// Bytes of one send: bodies and headers.
pub const SEND_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Headers of one message.
pub const HEADERS_MAX: usize = 16;
/// Bytes of a header's name.
pub const HEADER_NAME_BYTES_MAX: usize = 128;
/// Bytes of a header's value.
pub const HEADER_VALUE_BYTES_MAX: usize = 2_048;
/// Attributes of one message (SQS: 10).
pub const MESSAGE_ATTRIBUTES_MAX: usize = 16;
/// Bytes of the name, and of the type, of such an attribute (SQS: 256 characters).
pub const ATTRIBUTE_NAME_BYTES_MAX: usize = 1_024;
/// Longest delay of a message: 400 days.
pub const DELAY_MS_MAX: u64 = 400 * 86_400_000;
/// Longest lease, and longest time from a receive to the end of a lease that `Settle` has changed.
pub const LEASE_MS_MAX: u64 = VISIBILITY_TIMEOUT_S_MAX as u64 * 1_000;

/// Delayed messages of one queue (CMQ, 2020: 1,000,000).
pub const DELAYED_PER_QUEUE_MAX: u64 = 1_000_000;
/// Messages of one queue that were received and are not acked: leased, or ready again.
pub const UNSETTLED_PER_QUEUE_MAX: u64 = 200_000;
/// The same over all queues: about 150 bytes of memory each.
pub const UNSETTLED_MAX: u64 = 2_000_000;
/// Half messages of one queue. They count as unsettled, too, which limits them over all queues.
pub const HALF_MESSAGES_PER_QUEUE_MAX: u64 = 10_000;
/// Longest time between two checks of a half message.
pub const MAX_CHECK_INTERVAL_MS: u64 = 3_600_000;
/// Decisions about half messages that a queue remembers to recognize repeated ones.
pub const DECISIONS_MAX: usize = 1_024;
/// Positions in one rewind command: at most one for each lane.
pub const REWIND_POSITIONS_MAX: usize = 1_024;

/// Events that one queue keeps.
pub const EVENTS_PER_QUEUE_MAX: u64 = 1_000_000;
/// How long an event is kept: three days.
pub const EVENT_MS_MAX: u64 = 3 * 86_400_000;
/// Events that one item of a tick erases.
pub const EVENTS_ERASE_MAX: u64 = 1_024;
/// Events that a message trace contains: of the message, and of its queue.
pub const TRACE_EVENTS_MAX: usize = 1_000;
/// Rows that one search, or the lookup of one message, reads.
pub const SEARCH_ROWS_MAX: usize = 1_000;
/// Bytes of bodies that one search reads.
pub const SEARCH_BODY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Bytes of the text for which a search looks.
pub const SEARCH_BYTES_MAX: usize = 256;
/// Messages, queues, topics or subscriptions in one page of a list.
pub const LIST_MAX: usize = 128;

/// Key pairs of a cluster.
pub const KEY_PAIRS_MAX: usize = 1_000;
/// Grants of one key pair.
pub const GRANTS_MAX: usize = 64;
/// Bytes of a key's id.
pub const KEY_ID_BYTES_MAX: usize = 64;
/// Bytes of a secret.
pub const SECRET_BYTES_MAX: usize = 128;

/// Work items of one tick.
pub const TICK_ITEMS_MAX: usize = 256;
/// Items of one tick that forward messages.
pub const TICK_FORWARDS_MAX: usize = 128;
/// Items of one tick that redrive.
pub const TICK_REDRIVES_MAX: usize = 8;
/// Items of one tick that migrate queues.
pub const TICK_MIGRATIONS_MAX: usize = 4;
/// Items of one tick that erase events.
pub const TICK_EVENT_ERASES_MAX: usize = 4;
/// Items of one tick that erase messages.
pub const TICK_ERASES_MAX: usize = 4;
/// Messages that one item of a tick erases.
pub const ERASE_MAX: usize = 4_096;
/// Bytes of the bodies that one tick sends to other groups. A larger body is sent alone. Forwarded
/// and redriven messages, and dead letters by age, use at most half of it.
pub const TICK_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Messages of one queue on their way to other groups. Further ones wait in the queue.
pub const IN_TRANSIT_MAX: usize = 10_000;
/// Delay before retrying a dead letter that the dead-letter queue rejected.
pub const DEAD_LETTER_RETRY_MS: u64 = 30_000;

/// Consecutive sequence numbers that share a row.
pub const PAGE: u64 = 4_096;
/// Ranges or runs in the row of a page: at worst one for each number.
pub const PAGE_PIECES_MAX: usize = 4_096;
/// Consecutive messages, or deliveries, that may share a row.
pub const PACK_SIZE: u64 = 32;
/// Delayed messages are counted in memory for spans of 2 to this power milliseconds.
pub const DELAY_SPAN_BITS: u32 = 10;

/// Bytes of a message in a command besides its body and headers, with room for the rest of the
/// command.
const MESSAGE_FRAME_BYTES: usize = 2_048;
/// Rows that a command reads for each message.
const ROWS_OF_MESSAGE: usize = 2;
/// Rows that one tick reads, without migrations.
const TICK_ROWS_MAX: u64 =
    (ROWS_OF_MESSAGE * TICK_ITEMS_MAX) as u64 + TICK_EVENT_ERASES_MAX as u64 * EVENTS_ERASE_MAX;

// Ids.
const _: () = assert!(GROUP_BITS + QUEUE_ID_BITS + MESSAGE_BITS == u64::BITS);
const _: () = assert!(QUEUE_ID_BITS + DELIVERY_BITS == u64::BITS);
const _: () = assert!(LANE_BITS + LANE_NUMBER_BITS == u64::BITS && LANES_MAX < 1 << LANE_BITS);
const _: () = assert!(MESSAGE_BITS < LANE_NUMBER_BITS);
const _: () = assert!(QUEUE_SLOTS_MAX < QUEUE_ID_MAX as usize);
const _: () = assert!(TOPICS_MAX * 2 + QUEUE_SLOTS_MAX < QUEUE_ID_MAX as usize);

// Rows. Offsets within a page are u16, including the one after its last number.
const _: () = assert!(PAGE.is_power_of_two() && PAGE < 1 << LANE_NUMBER_BITS);
const _: () = assert!(PAGE <= u16::MAX as u64 && PAGE_PIECES_MAX as u64 == PAGE);
const _: () = assert!(PAGE.is_multiple_of(PACK_SIZE) && PACK_SIZE <= u8::MAX as u64);

// A migrated queue has at worst two lanes for each former one, and half as many new ones.
const _: () = assert!(2 * LANES_PER_QUEUE_MAX + LANES_PER_QUEUE_MAX / 2 <= LANES_MAX);

// Attributes.
const _: () = assert!(PRIORITY_DEFAULT <= PRIORITY_MAX);
const _: () = assert!(HALF_MESSAGES_PER_QUEUE_MAX < UNSETTLED_PER_QUEUE_MAX);
const _: () = assert!(UNSETTLED_PER_QUEUE_MAX <= UNSETTLED_MAX);
const _: () = assert!(MAX_FIRST_CHECK_S as u64 * 1_000 <= MAX_CHECK_INTERVAL_MS);
const _: () = assert!(
    DEAD_LETTER_AGE_S_MIN <= DEAD_LETTER_AGE_S_MAX && DEAD_LETTER_AGE_S_MAX < RETENTION_S_MAX
);
const _: () =
    assert!(RETENTION_S_MIN <= RETENTION_S_DEFAULT && RETENTION_S_DEFAULT <= RETENTION_S_MAX);
const _: () =
    assert!(MAX_MESSAGES_MIN <= MAX_MESSAGES_DEFAULT && MAX_MESSAGES_DEFAULT <= MAX_MESSAGES_MAX);
const _: () =
    assert!(DECAY_RETRIES < DEAD_LETTER_LIMIT_MAX && BACKOFF_RETRIES < DEAD_LETTER_LIMIT_MAX);

// Bytes and rows of one command.
const _: () = assert!(MAX_MESSAGE_BYTES_MAX as usize <= SEND_BYTES_MAX);
const _: () =
    assert!(SEND_BYTES_MAX + BATCH_MAX * MESSAGE_FRAME_BYTES < machine::limits::COMMAND_BYTES_MAX);
const _: () = assert!(TICK_ROWS_MAX <= machine::limits::ROWS_PER_COMMAND_MAX as u64);
const _: () =
    assert!(ROWS_OF_MESSAGE * REWIND_POSITIONS_MAX <= machine::limits::ROWS_PER_COMMAND_MAX);
const _: () = assert!(TICK_ERASES_MAX <= TICK_ITEMS_MAX);
const _: () = assert!(TICK_FORWARDS_MAX < TICK_ITEMS_MAX && TICK_REDRIVES_MAX < TICK_ITEMS_MAX);
const _: () = assert!(
    ROWS_OF_MESSAGE * (TICK_ITEMS_MAX + TICK_REDRIVES_MAX * REDRIVE_PICKS_MAX)
        <= machine::limits::ROWS_PER_COMMAND_MAX
);
const _: () = assert!(
    TICK_ROWS_MAX
        + (TICK_MIGRATIONS_MAX
            * (ROWS_OF_MESSAGE * MIGRATION_MESSAGES_MAX + MIGRATION_DEDUP_IDS_MAX))
            as u64
        <= machine::limits::ROWS_PER_COMMAND_MAX as u64
);
// A tick stops after the body that exceeds its limit, so it contains at most one more. Forwarded
// messages are counted separately.
const _: () = assert!(
    2 * (TICK_BYTES_MAX + MAX_MESSAGE_BYTES_MAX as usize) + TICK_ITEMS_MAX * MESSAGE_FRAME_BYTES
        < machine::limits::COMMAND_BYTES_MAX
);

// Bytes of one outbox record: a batch of deduplication ids, or a message with all its headers.
const _: () = assert!(
    RECORD_DEDUP_IDS_MAX * (BATCH_MAX * 32 + MESSAGE_FRAME_BYTES)
        <= machine::limits::OUTBOX_RECORD_BYTES_MAX
);
const _: () = assert!(
    MAX_MESSAGE_BYTES_MAX as usize
        + HEADERS_MAX * (HEADER_NAME_BYTES_MAX + HEADER_VALUE_BYTES_MAX + 8)
        + MESSAGE_FRAME_BYTES
        <= machine::limits::OUTBOX_RECORD_BYTES_MAX
);
const _: () = assert!(2 * METADATA_BYTES_PER_QUEUE_MAX <= machine::limits::OUTBOX_RECORD_BYTES_MAX);

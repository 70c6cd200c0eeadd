//! Ids of queues, topics, messages and deliveries. The numbers in the figure are widths in bits.
//!
//! ```text
//!  message id       shard 8 | origin queue 20 | the queue's own count 36
//!  delivery number  queue 20 | the queue's own count 44
//! ```
//!
//! Each queue has its own counter, so its messages get consecutive ids even if sends to other
//! queues come in between. The ids of a long backlog then take a single range in memory (see
//! `run_map`). A queue that is deleted and created again gets another id, and so other
//! delivery numbers. See `id_pool` for what happens at the end of a counter.
//!
//! The upper 20 bits of a delivery number are its *prefix*. A queue keeps its prefix when it
//! migrates, so its delivery counter then contains the whole number.
//!
//! Invariant: no message id is used twice.

use tercet_machine::{BodyRef, ShardId};

use crate::limits::{DELIVERY_BITS, MAX_QUEUE_ID, MESSAGE_BITS, QUEUE_ID_BITS, SHARD_BITS};

/// The first value of a message counter that is in the pool, see `id_pool`.
pub(crate) const POOL_START: u64 = 1 << (QUEUE_ID_BITS + MESSAGE_BITS - 1);

/// Whether a message counter is in a block of the pool.
pub(crate) const fn is_pooled(count: u64) -> bool {
    count & !(POOL_START - 1) == POOL_START
}

/// The bits of a delivery number below its prefix.
const DELIVERY_COUNT_MASK: u64 = (1 << DELIVERY_BITS) - 1;
/// The count in the receipts of a migrated queue starts at this value or above. A lower value
/// therefore shows that the count has overflowed into the prefix.
const MIN_PREFIXED_COUNT: u64 = 1 << 20;

/// Whether a delivery counter is a complete receipt: it includes the prefix, and its lower bits
/// have not overflowed. That is the case for migrated queues. Others use their id as the prefix.
const fn has_prefix(count: u64) -> bool {
    count >> DELIVERY_BITS != 0 && count & DELIVERY_COUNT_MASK >= MIN_PREFIXED_COUNT
}

/// The largest value that a delivery counter can reach without changing its prefix. If the counter
/// has overflowed already, the result is less than `count`.
pub(crate) const fn last_delivery(count: u64) -> u64 {
    if has_prefix(count) { count | DELIVERY_COUNT_MASK } else { DELIVERY_COUNT_MASK }
}

/// The delivery count with which a queue continues after a migration. Its prefix is the queue's old
/// id, since the new one may be smaller, and receipts must keep growing.
pub(crate) fn delivery_count_after_migration(queue: QueueId, count: u64) -> u64 {
    if has_prefix(count) {
        return count;
    }
    u64::from(queue.0) << DELIVERY_BITS | count.max(MIN_PREFIXED_COUNT)
}

/// Id of a queue, from 1 on. A queue that is created again under the same name gets another id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId(pub u32);

tercet_machine::newtype!(QueueId(u32));

/// Id of a topic. Topics and queues share one counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicId(pub u32);

tercet_machine::newtype!(TopicId(u32));

impl TopicId {
    /// The queue that has the topic's counters and deduplication ids.
    pub(crate) const fn queue(self) -> QueueId {
        QueueId(self.0)
    }
}

/// Id of a message. It stays the same when the message moves to a dead-letter queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId(pub u64);

tercet_machine::newtype!(MessageId(u64));

/// The number of one delivery of one message. The consumer gets it as its receipt. The numbers of a
/// queue only grow, so a receipt can also serve as a fencing token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DeliveryNumber(pub u64);

tercet_machine::newtype!(DeliveryNumber(u64));

impl MessageId {
    /// The id of the `count`-th message of `queue`. Returns `None` if a component does not fit its
    /// bits.
    pub(crate) fn new(shard: ShardId, queue: QueueId, count: u64) -> Option<Self> {
        if shard.0 >> SHARD_BITS != 0 {
            return None;
        }

        let shard_bits = u64::from(shard.0) << (QUEUE_ID_BITS + MESSAGE_BITS);
        if is_pooled(count) {
            return Some(Self(shard_bits | count));
        }

        if queue.0 > MAX_QUEUE_ID || count >> MESSAGE_BITS != 0 {
            return None;
        }
        Some(Self(shard_bits | u64::from(queue.0) << MESSAGE_BITS | count))
    }

    /// The queue that assigned this id, unless the id is from the pool.
    pub(crate) const fn origin_queue(self) -> QueueId {
        // The mask leaves 20 bits.
        QueueId((self.0 >> MESSAGE_BITS & MAX_QUEUE_ID as u64) as u32)
    }

    /// The key of the message's body.
    #[must_use]
    pub const fn body(self) -> BodyRef {
        BodyRef(self.0)
    }

    /// The id `steps` after this one.
    pub(crate) const fn plus(self, steps: u64) -> Self {
        Self(self.0.saturating_add(steps))
    }
}

impl DeliveryNumber {
    /// The number of the delivery that is `steps` later.
    pub(crate) const fn plus(self, steps: u64) -> Self {
        Self(self.0.saturating_add(steps))
    }

    /// The number of the next delivery of `queue`, which has this delivery count.
    pub(crate) fn from_count(queue: QueueId, count: u64) -> Option<Self> {
        if has_prefix(count) { Some(Self(count)) } else { Self::new(queue, count) }
    }

    /// The number of the `count`-th delivery of `queue`. Returns `None` if a component does not fit
    /// its bits.
    pub(crate) fn new(queue: QueueId, count: u64) -> Option<Self> {
        if queue.0 > MAX_QUEUE_ID || count >> DELIVERY_BITS != 0 {
            return None;
        }
        Some(Self(u64::from(queue.0) << DELIVERY_BITS | count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_id_consists_of_shard_queue_and_count() {
        let rows = [
            (0, 1, 1, Some(0x0000_0010_0000_0001)),
            (0xab, 0x1_2345, 0x7, Some(0xab12_3450_0000_0007)),
            (255, MAX_QUEUE_ID, (1 << 36) - 1, Some(u64::MAX)),
            (256, 1, 1, None),
            (0, MAX_QUEUE_ID + 1, 1, None),
            (0, 1, 1 << 36, None),
        ];
        for (shard, queue, count, id) in rows {
            assert_eq!(MessageId::new(ShardId(shard), QueueId(queue), count), id.map(MessageId));
        }
    }

    #[test]
    fn delivery_number_consists_of_queue_and_count() {
        let rows = [
            (1, 1, Some(0x0000_1000_0000_0001)),
            (MAX_QUEUE_ID, (1 << 44) - 1, Some(u64::MAX)),
            (MAX_QUEUE_ID + 1, 1, None),
            (1, 1 << 44, None),
        ];
        for (queue, count, number) in rows {
            assert_eq!(DeliveryNumber::new(QueueId(queue), count), number.map(DeliveryNumber));
        }
    }

    #[test]
    fn delivery_count_ends_before_its_prefix_would_change() {
        let max_count = (1 << DELIVERY_BITS) - 1;
        let prefixed = 5 << DELIVERY_BITS;
        let table = [
            (1, max_count),
            (max_count, max_count),
            (max_count + 1, max_count),
            (prefixed | MIN_PREFIXED_COUNT, prefixed | max_count),
            ((prefixed | max_count) + 1, max_count),
        ];
        for (count, last) in table {
            assert_eq!(last_delivery(count), last, "{count:#x}");
        }
    }
}

//! Partitions: a partitioned queue consists of several queues in different shards.
//!
//! ```text
//!  name      orders            the first partition: the queue that was partitioned
//!            orders.1 …        the others; clients cannot choose a name with a dot
//!            orders.0          address of the first partition alone
//!  receipt   1 | partition 6 | day 13 | count 44        of every partition but the first
//! ```
//!
//! An ack contains only the receipt, so the receipt has to identify the partition. The queue id
//! cannot do that, because each shard assigns its own ids, and two partitions may have
//! the same. The receipt also contains the day on which the partition was created, and its count
//! starts at a value derived from the time of day. So a partition that is deleted and created again
//! has higher receipts than before.
//!
//! The numbers in the figure are widths in bits. The upper 20 bits of a receipt are called its
//! *prefix*.

use tercet_machine::TimestampMs;

use crate::limits::{DELIVERY_BITS, ID_SKIP_DIVISOR, MAX_PARTITIONS, MAX_QUEUE_ID};
use crate::model::ids::{DeliveryNumber, QueueId};
use crate::model::names::is_queue_name;

const PARTITION_BITS: u32 = 6;
const DAY_BITS: u32 = 13;
const DAY_MS: u64 = 86_400_000;
/// Upper bound for the deliveries of one queue in a millisecond.
const DELIVERIES_PER_MS: u64 = 10_000;
/// The 44-bit count in a partition's receipts starts at this value or above. A lower value
/// therefore shows that the count has overflowed into the bits of the day.
const MIN_COUNT: u64 = 1 << 20;

const _: () = assert!(1 + PARTITION_BITS + DAY_BITS + DELIVERY_BITS == u64::BITS);
const _: () = assert!(MAX_PARTITIONS == 1 << PARTITION_BITS);
// After a restore, the count skips more than a day's worth of numbers, so a partition that is
// recreated on that day reuses no receipt.
const _: () =
    assert!(MIN_COUNT + DAY_MS * DELIVERIES_PER_MS < (1 << DELIVERY_BITS) / ID_SKIP_DIVISOR);

/// Splits the name of a partition into the name of its queue and its number. The number is `None`
/// if the name is that of a whole queue.
#[must_use]
pub fn split_partition_name(name: &str) -> (&str, Option<u32>) {
    let Some((queue, digits)) = name.rsplit_once('.') else { return (name, None) };
    let is_canonical = digits == "0" || !digits.starts_with(['0', '+']);
    match digits.parse().ok().filter(|number| is_canonical && *number < MAX_PARTITIONS) {
        Some(number) => (queue, Some(number)),
        None => (name, None),
    }
}

/// The name under which a partition is stored.
#[must_use]
pub fn partition_name(queue: &str, partition: u32) -> String {
    if partition == 0 { queue.to_owned() } else { format!("{queue}.{partition}") }
}

/// The address of a single partition. For the first partition this is `orders.0`, because its
/// stored name, `orders`, addresses the whole queue.
#[must_use]
pub fn partition_address(queue: &str, partition: u32) -> String {
    format!("{queue}.{partition}")
}

/// Whether `name` is that of a partition other than the first.
pub(crate) fn is_partition_name(name: &str) -> bool {
    let (queue, partition) = split_partition_name(name);
    partition.is_some_and(|number| number > 0) && is_queue_name(queue)
}

/// Whether a queue can be stored under `name`: a valid name, or a partition of one.
pub(crate) fn is_storable_name(name: &str) -> bool {
    is_queue_name(name) || is_partition_name(name)
}

/// The initial delivery count of a queue. For a partition, the count is the whole receipt,
/// including the prefix.
pub(crate) fn first_delivery(name: &str, now: TimestampMs) -> u64 {
    let (_, Some(partition @ 1..)) = split_partition_name(name) else { return 1 };
    let (day, time_of_day) = (now.0.wrapping_div(DAY_MS), now.0.wrapping_rem(DAY_MS));
    let day = day & ((1 << DAY_BITS) - 1);
    let prefix = 1 << (PARTITION_BITS + DAY_BITS) | u64::from(partition) << DAY_BITS | day;
    let count = MIN_COUNT.saturating_add(time_of_day.saturating_mul(DELIVERIES_PER_MS));
    prefix << DELIVERY_BITS | count
}

/// Whether a delivery counter is a complete receipt: it includes the prefix, the upper 20 bits, and
/// its lower bits have not overflowed. That is the case for partitions and migrated queues. Other
/// queues use their id as the prefix.
pub(crate) const fn has_prefix(count: u64) -> bool {
    count >> DELIVERY_BITS != 0 && count & ((1 << DELIVERY_BITS) - 1) >= MIN_COUNT
}

/// The largest value that a delivery counter can reach without changing its prefix. If the counter
/// has overflowed already, the result is less than `count`.
pub(crate) const fn last_delivery(count: u64) -> u64 {
    let mask = (1 << DELIVERY_BITS) - 1;
    if has_prefix(count) { count | mask } else { mask }
}

impl DeliveryNumber {
    /// The number of the next delivery of `queue`, which has this delivery count.
    pub(crate) fn from_count(queue: QueueId, count: u64) -> Option<Self> {
        if has_prefix(count) { Some(Self(count)) } else { Self::new(queue, count) }
    }
}

/// The delivery count with which a queue continues after a migration. Its prefix is the queue's old
/// id, since the new one may be smaller, and receipts must keep growing.
pub(crate) fn delivery_count_after_migration(queue: QueueId, count: u64) -> u64 {
    // Clear the top bit, which marks the receipts of partitions.
    let prefix = u64::from(queue.0 & (MAX_QUEUE_ID >> 1));
    if has_prefix(count) { count } else { prefix << DELIVERY_BITS | count.max(MIN_COUNT) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_names_end_with_the_number() {
        let table = [
            ("orders", ("orders", None), false),
            ("orders.0", ("orders", Some(0)), false),
            ("orders.1", ("orders", Some(1)), true),
            ("orders.63", ("orders", Some(63)), true),
            ("orders.64", ("orders.64", None), false),
            ("orders.01", ("orders.01", None), false),
            ("orders.+1", ("orders.+1", None), false),
            ("orders.x", ("orders.x", None), false),
            ("orders.", ("orders.", None), false),
            (".1", ("", Some(1)), false),
            ("a.b.1", ("a.b", Some(1)), false),
        ];
        for (name, expected, is_partition) in table {
            assert_eq!(
                (split_partition_name(name), is_partition_name(name)),
                (expected, is_partition),
                "{name}"
            );
        }
        assert_eq!([partition_name("q", 0), partition_name("q", 7)], ["q", "q.7"]);
    }

    #[test]
    fn recreated_partition_continues_after_all_receipts_of_its_predecessor() {
        let noon = TimestampMs(20_000 * DAY_MS + DAY_MS / 2);
        let first = first_delivery("q.3", noon);
        assert_eq!(first >> DELIVERY_BITS, 1 << 19 | 3 << 13 | (20_000 & 0x1fff));
        let after_busy_minute = first + 60_000 * 1_000;
        assert!(
            first_delivery("q.3", noon.plus(60_000)) > after_busy_minute,
            "after a million deliveries per second"
        );
        assert!(first_delivery("q.3", noon.plus(DAY_MS / 2)) > after_busy_minute, "at midnight");
        assert!(
            has_prefix(first) && !has_prefix((first | ((1 << DELIVERY_BITS) - 1)) + 1),
            "after an overflow"
        );
        assert_eq!([first_delivery("q", noon), first_delivery("q.0", noon)], [1, 1]);
    }

    #[test]
    fn delivery_count_ends_before_its_prefix_would_change() {
        let max_count = (1 << DELIVERY_BITS) - 1;
        let prefixed = 5 << DELIVERY_BITS;
        let table = [
            (1, max_count),
            (max_count, max_count),
            (max_count + 1, max_count),
            (prefixed | MIN_COUNT, prefixed | max_count),
            ((prefixed | max_count) + 1, max_count),
        ];
        for (count, last) in table {
            assert_eq!(last_delivery(count), last, "{count:#x}");
        }
    }
}

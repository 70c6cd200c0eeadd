//! Maps messages and receipts to the partitions of a queue, in the same way for clients and
//! servers. A partitioned queue consists of ordinary queues, its partitions. A receipt is the
//! number that identifies one delivery of a message.
//!
//! | | partition |
//! |---|---|
//! | message with a message group or deduplication id | by hash |
//! | other message with a unique key | the first, which also takes the messages of topics |
//! | other message | round-robin |
//! | receipt | encoded in the receipt |
//!
//! The hash must never change. Otherwise the messages of one message group could be split over two
//! partitions, and a duplicate could go to a partition that has not seen its deduplication id.

use std::collections::BTreeMap;

use crate::admin::v1::QueueOverview;
use crate::controls::UNIQUE_KEY;
use crate::queue::v1::NewMessage;

/// The name of a partition in calls.
#[must_use]
pub fn partition_address(queue: &str, partition: u32) -> String {
    format!("{queue}.{partition}")
}

/// The queue that a partition belongs to.
#[must_use]
pub fn queue_of(name: &str) -> &str {
    let partition = name.rsplit_once('.').filter(|(_, number)| number.parse::<u32>().is_ok());
    partition.map_or(name, |(queue, _)| queue)
}

/// The partition that issued a receipt. If bit 63 of the receipt is set, bits 62 to 57 hold the
/// partition. The result is 0 if bit 63 is clear or that partition does not exist.
#[must_use]
pub fn partition_of_receipt(receipt: u64, partitions: u32) -> u32 {
    let partition = if receipt >> 63 == 1 { (receipt >> 57 & 0x3f) as u32 } else { 0 };
    if partition < partitions { partition } else { 0 }
}

/// The partition that a message must go to, or `None` if it may go to any. The message group takes
/// precedence over the deduplication id, since the messages of a group must stay together.
#[must_use]
pub fn partition_of_message(message: &NewMessage, partitions: u32) -> Option<u32> {
    match [&message.group, &message.dedup_id].into_iter().find(|key| !key.is_empty()) {
        Some(key) => partition_of_key(key, partitions),
        None => message.attributes.iter().any(|it| it.name == UNIQUE_KEY).then_some(0),
    }
}

/// The partition of a message group, a deduplication id or an idempotency key.
///
/// Uses rendezvous hashing with FNV-1a: when partitions are added, a key keeps its partition or
/// moves to a new one. Returns `None` only if `partitions` is 0.
#[must_use]
pub fn partition_of_key(key: &str, partitions: u32) -> Option<u32> {
    const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;
    const SPLITMIX_INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;
    let add_byte = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME);
    let hash = key.as_bytes().iter().fold(FNV_OFFSET_BASIS, add_byte);
    (0..partitions).max_by_key(|partition| {
        mix_bits(hash.wrapping_add(u64::from(*partition).wrapping_mul(SPLITMIX_INCREMENT)))
    })
}

/// Mixes all bits. Source: the final steps of SplitMix64.
pub(crate) const fn mix_bits(bits: u64) -> u64 {
    let bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

/// Groups the indexes of `messages` by partition. The key of a message is its message group or its
/// deduplication id. Messages without a key go to the partition of the first message with a key, so
/// that a send is split as rarely as possible. If no message has a key, all go to partition
/// `round_robin % partitions`.
#[must_use]
pub fn messages_by_partition(
    messages: &[NewMessage],
    partitions: u32,
    round_robin: u32,
) -> BTreeMap<u32, Vec<usize>> {
    let required_partitions: Vec<Option<u32>> =
        messages.iter().map(|message| partition_of_message(message, partitions)).collect();
    let fallback = required_partitions
        .iter()
        .flatten()
        .next()
        .copied()
        .unwrap_or(round_robin % partitions.max(1));
    if messages.is_empty() {
        // An empty send is still sent to one partition, so that the caller gets the server's
        // refusal.
        return BTreeMap::from([(fallback, Vec::new())]);
    }
    let mut indexes: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    for (index, partition) in required_partitions.into_iter().enumerate() {
        indexes.entry(partition.unwrap_or(fallback)).or_default().push(index);
    }
    indexes
}

/// Groups the indexes of `receipts` by partition. An empty list is assigned to partition 0, so that
/// the caller gets the server's refusal.
#[must_use]
pub fn receipts_by_partition(receipts: &[u64], partitions: u32) -> BTreeMap<u32, Vec<usize>> {
    if receipts.is_empty() {
        return BTreeMap::from([(0, Vec::new())]);
    }
    let mut indexes: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    for (index, receipt) in receipts.iter().enumerate() {
        indexes.entry(partition_of_receipt(*receipt, partitions)).or_default().push(index);
    }
    indexes
}

/// Merges the overviews of each queue's partitions into one overview with the summed counts. The
/// queues stay in the order in which they first appear.
#[must_use]
pub fn sum_partitions(overviews: Vec<QueueOverview>) -> Vec<QueueOverview> {
    let mut indexes: BTreeMap<String, usize> = BTreeMap::new();
    let mut sums: Vec<QueueOverview> = Vec::new();
    for overview in overviews {
        let name = queue_of(&overview.queue).to_owned();
        let Some(sum) = indexes.get(&name).and_then(|index| sums.get_mut(*index)) else {
            indexes.insert(name, sums.len());
            sums.push(QueueOverview { queue: queue_of(&overview.queue).to_owned(), ..overview });
            continue;
        };
        // `partitions` is still 0 before the first merge, when the sum covers one partition.
        sum.partitions = sum.partitions.max(1) + 1;
        sum.visible += overview.visible;
        sum.leased += overview.leased;
        sum.delayed += overview.delayed;
        sum.oldest_ms = sum.oldest_ms.max(overview.oldest_ms);
        sum.sent += overview.sent;
        sum.acked += overview.acked;
        sum.redelivered += overview.redelivered;
        sum.dead_lettered += overview.dead_lettered;
        sum.blocked_groups += overview.blocked_groups;
        sum.consumers = sum.consumers.max(overview.consumers);
        sum.backlog_growth += overview.backlog_growth;
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(group: &str, dedup_id: &str) -> NewMessage {
        NewMessage {
            group: group.to_owned(),
            dedup_id: dedup_id.to_owned(),
            ..NewMessage::default()
        }
    }

    #[test]
    fn the_hash_of_a_key_is_pinned_and_reaches_every_partition() {
        let table =
            [("a", 3, 2), ("b", 3, 2), ("order-1", 3, 0), ("order-3", 3, 1), ("order-1", 64, 61)];
        for (key, partitions, partition) in table {
            assert_eq!(
                partition_of_message(&message(key, ""), partitions),
                Some(partition),
                "{key} of {partitions}"
            );
            assert_eq!(
                partition_of_message(&message("", key), partitions),
                Some(partition),
                "{key} of {partitions}"
            );
            assert_eq!(
                partition_of_message(&message(key, "other"), partitions),
                Some(partition),
                "the message group takes precedence"
            );
        }
        assert_eq!(partition_of_message(&message("", ""), 3), None);
        for partitions in [1, 2, 3, 64] {
            let mut counts = vec![0_u32; partitions as usize];
            for key in 0..6_400 {
                counts[partition_of_message(&message(&format!("user-{key}"), ""), partitions)
                    .expect("it has a key") as usize] += 1;
            }
            let (min, max) = (6_400 / partitions / 2, 6_400 / partitions * 3 / 2);
            assert!(
                counts.iter().all(|count| (min..=max).contains(count)),
                "{partitions}: {counts:?}"
            );
        }
    }

    #[test]
    fn a_key_stays_where_it_was_or_goes_to_a_new_partition() {
        for key in 0..1_000 {
            let message = message(&format!("user-{key}"), "");
            let (before, after) =
                (partition_of_message(&message, 3), partition_of_message(&message, 5));
            assert!(before == after || after >= Some(3), "{key}: {before:?} to {after:?}");
        }
    }

    #[test]
    fn a_send_is_split_only_if_its_keys_map_to_several_partitions() {
        let (unkeyed, keyed, other) = (message("", ""), message("a", ""), message("order-1", ""));
        let table = [
            (vec![unkeyed.clone(), unkeyed.clone()], BTreeMap::from([(1, vec![0, 1])])),
            (vec![unkeyed.clone(), keyed.clone()], BTreeMap::from([(2, vec![0, 1])])),
            (vec![other, unkeyed, keyed], BTreeMap::from([(0, vec![0, 1]), (2, vec![2])])),
            (vec![], BTreeMap::from([(1, vec![])])),
        ];
        for (messages, expected) in table {
            assert_eq!(messages_by_partition(&messages, 3, 7), expected);
        }
    }

    #[test]
    fn a_receipt_names_its_partition() {
        let (of_partition_2, of_partition_63) = (1 << 63 | 2 << 57 | 99, u64::MAX);
        for (receipt, partitions, partition) in [
            (99, 3, 0),
            (of_partition_2, 3, 2),
            (of_partition_2, 2, 0),
            (of_partition_63, 64, 63),
            (of_partition_63, 1, 0),
        ] {
            assert_eq!(
                partition_of_receipt(receipt, partitions),
                partition,
                "{receipt:x} of {partitions}"
            );
        }
        assert_eq!(
            receipts_by_partition(&[of_partition_2, 1, of_partition_2], 3),
            BTreeMap::from([(0, vec![1]), (2, vec![0, 2])])
        );
    }

    #[test]
    fn the_counts_of_partitions_are_added_up() {
        let overview = |queue: &str, sent, oldest_ms| QueueOverview {
            queue: queue.to_owned(),
            sent,
            oldest_ms,
            ..QueueOverview::default()
        };
        let sums = sum_partitions(vec![
            overview("a", 1, 5),
            overview("a.fifo", 7, 1),
            overview("b.1", 2, 9),
            overview("b", 3, 1),
            overview("b.2", 4, 1),
        ]);
        let shown: Vec<_> = sums
            .iter()
            .map(|sum| (sum.queue.as_str(), sum.partitions, sum.sent, sum.oldest_ms))
            .collect();
        assert_eq!(shown, [("a", 0, 1, 5), ("a.fifo", 0, 7, 1), ("b", 3, 9, 9)]);
    }
}

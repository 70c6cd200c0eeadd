//! Partitions: a partitioned queue consists of several queues, named `orders`, `orders.1` and so
//! on. The receipts of all but the first contain the number of the partition.

use tercet_queue_core::{Attributes, Command, DeliveryNumber, Refusal, Reply};

use crate::test_shard::TestShard;

/// The top bit of a receipt, which marks partitions, and the number of the partition.
fn partition_bits(receipt: DeliveryNumber) -> (u64, u64) {
    (receipt.0 >> 63, receipt.0 >> 57 & 63)
}

#[test]
fn receipts_of_a_partition_contain_its_number() {
    let (mut test, first_partition) = TestShard::with_queue(Attributes::default());
    let partitions = [1, 2, 63]
        .map(|part: u64| (part, test.create(&format!("orders.{part}"), Attributes::default())));
    test.send(first_partition, &[("a", 0)]);
    assert_eq!(
        partition_bits(test.receive(first_partition, 1, 1_000)[0].receipt).0,
        0,
        "the first partition is the existing queue"
    );
    for (number, queue) in partitions {
        test.send(queue, &[("a", 0), ("b", 0)]);
        let deliveries = test.receive(queue, 2, 1_000);
        assert_eq!(
            deliveries.iter().map(|delivery| partition_bits(delivery.receipt)).collect::<Vec<_>>(),
            [(1, number); 2]
        );
        assert!(deliveries[1].receipt > deliveries[0].receipt);
        assert_eq!(test.ack(queue, &[deliveries[0].receipt, deliveries[1].receipt]), [None, None]);
    }
}

#[test]
fn recreated_partition_rejects_old_receipts() {
    let mut test = TestShard::new();
    let mut old_receipts = Vec::new();
    for _ in 0..3 {
        let queue = test.create("orders.1", Attributes::default());
        test.send(queue, &[("a", 0), ("b", 0), ("c", 0)]);
        let deliveries = test.receive(queue, 3, 60_000);
        let stale = vec![Some(Refusal::StaleReceipt); old_receipts.len()];
        assert!(
            old_receipts.is_empty() || test.ack(queue, &old_receipts) == stale,
            "{old_receipts:?}"
        );
        old_receipts.extend(deliveries.iter().map(|delivery| delivery.receipt));
        assert_eq!(test.run(&Command::DeleteQueue { name: "orders.1".to_owned() }), Reply::Done);
        test.advance_ms(1);
    }
}

#[test]
fn name_of_a_partition_ends_with_its_number() {
    let mut test = TestShard::new();
    for name in ["orders.0", "orders.64", "orders.x", "a b.1", ".1"] {
        let command = Command::CreateQueue {
            name: name.to_owned(),
            attributes: Attributes::default(),
            token: 0,
        };
        assert_eq!(test.run(&command), Reply::Refused(Refusal::NameInvalid), "{name}");
    }
}

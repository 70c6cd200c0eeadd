//! Calls to a queue with three partitions, `q.0` to `q.2`. The message groups `order-1`, `order-3`
//! and `a` hash to partitions 0, 1 and 2.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tercet_client::{Client, Error, NewMessage, Producer, ProducerConfig, Receive, RequestId};
use tercet_proto::outcome::{self, Hint};
use tokio::sync::Notify;

use crate::fake::{Node, Scripted, client, expect_unknown, message, with_test_timeout};

const PARTITIONS: u32 = 3;

fn partitioned_node() -> Node {
    let node = Node::start();
    *node.state.partitions.lock() = PARTITIONS;
    node
}

/// The receipt number `count` of a partition. Except in partition 0, the top bit is set and the
/// next six bits hold the partition.
fn receipt(partition: u64, count: u64) -> u64 {
    if partition == 0 { count } else { 1 << 63 | partition << 57 | count }
}

fn called_queues(node: &Node, call: &str) -> Vec<String> {
    node.calls(call).into_iter().map(|recorded| recorded.queue).collect()
}

fn message_in_group(group: &str) -> NewMessage {
    NewMessage { group: group.to_owned(), ..message(1) }
}

#[tokio::test]
async fn sends_go_round_robin_but_a_message_group_stays_in_one_partition() {
    let node = partitioned_node();
    let client = client(&[&node]);
    for _ in 0..PARTITIONS {
        with_test_timeout(client.send("q", vec![message(1), message(1)])).await.expect("send");
    }
    let used: BTreeSet<String> = called_queues(&node, "Send").into_iter().collect();
    assert_eq!(used, BTreeSet::from(["q.0", "q.1", "q.2"].map(str::to_owned)));
    for _ in 0..3 {
        with_test_timeout(client.send("q", vec![message_in_group("a")])).await.expect("send");
    }
    assert_eq!(called_queues(&node, "Send")[3..], ["q.2"; 3]);
}

#[tokio::test]
async fn messages_for_several_partitions_return_their_ids_in_order() {
    let node = partitioned_node();
    let sent = with_test_timeout(client(&[&node]).send(
        "q",
        vec![message_in_group("order-1"), message_in_group("a"), message_in_group("order-1")],
    ))
    .await;
    let sent = sent.expect("send");
    let mut calls: Vec<(String, u64)> = node
        .calls("Send")
        .into_iter()
        .map(|recorded| (recorded.queue, recorded.numbers[0]))
        .collect();
    calls.sort();
    assert_eq!(calls, [("q.0".to_owned(), 2), ("q.2".to_owned(), 1)]);
    assert_eq!(
        (sent.ids[2], sent.ids.len()),
        (sent.ids[0] + 1, 3),
        "the ids of one send must be consecutive"
    );
    assert_ne!(sent.ids[1] / 1000, sent.ids[0] / 1000);
    assert_eq!(sent.sequences, sent.ids, "the sequence numbers must be in the same order");
}

#[tokio::test]
async fn a_partly_applied_send_is_unknown() {
    let node = partitioned_node();
    node.script(
        "Send",
        Scripted::Fail(outcome::refused(tonic::Code::InvalidArgument, 8, "a body is empty")),
    );
    let sent = with_test_timeout(
        client(&[&node]).send("q", vec![message_in_group("order-1"), message_in_group("a")]),
    )
    .await;
    assert!(matches!(sent, Err(Error::Unknown { .. })), "{sent:?}");
    node.script(
        "Send",
        Scripted::Fail(outcome::refused(tonic::Code::InvalidArgument, 8, "a body is empty")),
    );
    let sent = with_test_timeout(client(&[&node]).send("q", vec![message_in_group("a")])).await;
    assert!(matches!(sent, Err(Error::Refused { number: 8, .. })), "{sent:?}");
}

#[tokio::test]
async fn a_producer_splits_batches_by_partition() {
    let node = partitioned_node();
    let producer = Producer::new(&client(&[&node]), "q", ProducerConfig::default());
    let mut submissions = Vec::new();
    for group in ["order-1", "a", "order-1", "a", "order-3"] {
        submissions.push(
            with_test_timeout(producer.submit(message_in_group(group))).await.expect("submit"),
        );
    }
    for submission in submissions {
        with_test_timeout(submission.sent()).await.expect("send");
    }
    let partitions: BTreeSet<String> = called_queues(&node, "Send").into_iter().collect();
    assert_eq!(partitions, BTreeSet::from(["q.0", "q.1", "q.2"].map(str::to_owned)));
}

#[tokio::test]
async fn receipts_are_settled_in_their_partitions() {
    let node = partitioned_node();
    let receipts = [receipt(2, 5), receipt(0, 5), receipt(2, 6)];
    node.state.expired_receipts.lock().push(receipts[2]);
    let results = with_test_timeout(client(&[&node]).ack("q", &receipts)).await.expect("ack");
    let settled: Vec<(u64, bool)> =
        results.iter().map(|result| (result.receipt, result.refusal == 0)).collect();
    assert_eq!(settled, [(receipts[0], true), (receipts[1], true), (receipts[2], false)]);
    let mut calls: Vec<_> =
        node.calls("Ack").into_iter().map(|recorded| (recorded.queue, recorded.numbers)).collect();
    calls.sort();
    assert_eq!(
        calls,
        [("q.0".to_owned(), vec![receipts[1]]), ("q.2".to_owned(), vec![receipts[0], receipts[2]])]
    );
}

async fn receive(client: &Client, wait: Duration) -> Vec<u64> {
    let received = with_test_timeout(client.receive("q", Receive { wait, ..Receive::default() }))
        .await
        .expect("the call succeeds");
    received.into_iter().map(|message| message.receipt).collect()
}

#[tokio::test]
async fn a_receive_finds_messages_of_any_partition() {
    let node = partitioned_node();
    let client = client(&[&node]);
    for partition in 0..PARTITIONS.into() {
        node.add_message(receipt(partition, 1), 0);
        assert_eq!(
            receive(&client, Duration::ZERO).await,
            [receipt(partition, 1)],
            "a receive without a wait must search all partitions"
        );
    }
    assert_eq!(receive(&client, Duration::ZERO).await, [0; 0]);
    let waiting = tokio::spawn(async move { receive(&client, Duration::from_secs(15)).await });
    let searches = node.calls("FindReady").len();
    node.wait_for_calls("FindReady", searches + 1).await;
    node.add_message(receipt(2, 2), 0);
    assert_eq!(with_test_timeout(waiting).await.expect("join the task"), [receipt(2, 2)]);
}

#[tokio::test]
async fn a_hanging_partition_delays_no_other_and_its_late_messages_are_released() {
    let node = partitioned_node();
    (0..PARTITIONS.into()).for_each(|partition| node.add_message(receipt(partition, 1), 0));
    // Delays the partition that is tried first.
    let resume = Arc::new(Notify::new());
    node.script("Receive", Scripted::After(Arc::clone(&resume)));
    let received = receive(&client(&[&node]), Duration::from_secs(15)).await;
    resume.notify_one();
    let released = node.wait_for_calls("Release", 1).await;
    assert_eq!((received.len(), released[0].numbers.len(), released[0].failed), (1, 1, false));
    assert_ne!(received, released[0].numbers);
    assert_eq!(released[0].queue, node.calls("Receive")[0].queue);
}

#[tokio::test]
async fn new_partitions_are_discovered() {
    let node = Node::start();
    let client = client(&[&node]);
    with_test_timeout(client.send("q", vec![message(1)])).await.expect("send");
    assert_eq!(called_queues(&node, "Send"), ["q"]);
    assert_eq!(with_test_timeout(client.scale_queue("q", PARTITIONS)).await, Ok(vec![1, 2, 3]));
    with_test_timeout(client.send("q", vec![message_in_group("a")])).await.expect("send");
    assert_eq!(called_queues(&node, "Send")[1..], ["q.2"]);
    node.script("FindReady", Scripted::Fail(outcome::not_applied("not now", Hint::default())));
    node.add_message(receipt(1, 9), 0);
    assert_eq!(
        receive(&client, Duration::from_secs(1)).await,
        [receipt(1, 9)],
        "the client must fall back to trying each partition"
    );
}

#[tokio::test]
async fn scaling_without_a_reply_is_unknown() {
    let node = Node::start();
    node.script("ScaleQueue", Scripted::Hang);
    let scaled = with_test_timeout(
        client(&[&node]).with_timeout(Duration::from_millis(300)).scale_queue("q", PARTITIONS),
    )
    .await;
    assert!(matches!(scaled, Err(Error::Unknown { .. })), "{scaled:?}");
}

#[tokio::test]
async fn a_send_without_a_request_id_is_not_repeated() {
    let node = partitioned_node();
    let error = with_test_timeout(
        client(&[&node]).repeating(RequestId::default()).send("q", vec![message(1)]),
    )
    .await;
    assert_eq!(
        (expect_unknown(error.expect_err("the outcome is unknown")), node.calls("Send").len()),
        (RequestId::default(), 0)
    );
}

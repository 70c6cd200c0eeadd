//! The producer: batches, refusals and bounds. The fake node delays calls for as long as a test
//! needs.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tercet_client::limits::{MAX_PRODUCER_BYTES, SOFT_MAX_BATCH_BYTES};
use tercet_client::{Error, NewMessage, Producer, ProducerConfig, SendResult};
use tercet_proto::limits::MAX_MESSAGES_PER_CALL;
use tercet_proto::outcome::{self, Hint};
use tokio::sync::Notify;

use crate::fake::{Node, Scripted, client, expect_unknown, message, with_test_timeout};

const SEQUENTIAL: ProducerConfig = ProducerConfig { max_sends: 1 };
/// Long enough for a call on loopback, short enough to wait out.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

/// A producer with one send call in flight, which the node delays. Also returns the `Notify` that
/// makes the node answer, and the result of that first message.
async fn blocked_producer(node: &Node) -> (Producer, Arc<Notify>, SendResult) {
    let resume = Arc::new(Notify::new());
    node.script("Send", Scripted::After(Arc::clone(&resume)));
    let producer = Producer::new(&client(&[node]), "q", SEQUENTIAL);
    let first = producer.submit(message(1)).await.expect("submit");
    node.wait_for_calls("Send", 1).await;
    (producer, resume, first)
}

fn batch_sizes(node: &Node) -> Vec<u64> {
    node.calls("Send").iter().map(|send| send.numbers[0]).collect()
}

#[tokio::test]
async fn messages_submitted_during_a_send_share_the_next_one() {
    let node = Node::start();
    let (producer, resume, first) = blocked_producer(&node).await;
    let mut submissions = vec![first];
    for _ in 0..300 {
        submissions.push(producer.submit(message(1)).await.expect("submit"));
    }
    resume.notify_one();
    let mut ids = Vec::new();
    for submission in submissions {
        ids.push(with_test_timeout(submission.sent()).await.expect("send").id);
    }
    let full_batch = MAX_MESSAGES_PER_CALL as u64;
    assert_eq!(batch_sizes(&node), [1, full_batch, full_batch, 300 - 2 * full_batch]);
    assert!(ids.windows(2).all(|pair| pair[0] < pair[1]), "sequential sends must keep the order");
}

// With one worker the producer's task runs as soon as the first sender has woken it.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn senders_that_become_ready_together_share_a_call() {
    const SENDERS: usize = 16;
    let node = Node::start();
    let producer = Producer::new(&client(&[&node]), "q", ProducerConfig::default());
    producer.send(message(1)).await.expect("send");
    let senders = tokio::spawn(async move {
        let senders = (0..SENDERS).map(|_| {
            let producer = producer.clone();
            tokio::spawn(async move { producer.send(message(1)).await.expect("send") })
        });
        futures::future::join_all(senders.collect::<Vec<_>>()).await
    });
    with_test_timeout(senders).await.expect("the senders finish");
    // The runtime polls its sockets from time to time, which can start a call early.
    let calls = batch_sizes(&node).split_off(1);
    assert!(calls.len() <= 2, "{SENDERS} messages were sent as {calls:?}");
}

#[tokio::test]
async fn batches_are_limited_in_bytes() {
    let node = Node::start();
    let (producer, resume, first) = blocked_producer(&node).await;
    let mut submissions = vec![first];
    for bytes in
        [SOFT_MAX_BATCH_BYTES / 2, SOFT_MAX_BATCH_BYTES / 2, 1, SOFT_MAX_BATCH_BYTES + 1, 1]
    {
        submissions.push(producer.submit(message(bytes)).await.expect("submit"));
    }
    resume.notify_one();
    for submission in submissions {
        with_test_timeout(submission.sent()).await.expect("send");
    }
    assert_eq!(batch_sizes(&node), [1, 2, 1, 1, 1]);
}

#[tokio::test]
async fn full_producer_makes_its_senders_wait() {
    let node = Node::start();
    let (producer, resume, first) = blocked_producer(&node).await;
    let large_body_bytes = MAX_PRODUCER_BYTES as usize / 8;
    let mut submissions = vec![first];
    for _ in 0..7 {
        submissions.push(producer.submit(message(large_body_bytes)).await.expect("submit"));
    }
    let mut eighth = Box::pin(producer.submit(message(large_body_bytes)));
    assert!(eighth.as_mut().now_or_never().is_none(), "the producer is full, so submit must wait");
    resume.notify_one();
    submissions.push(with_test_timeout(eighth).await.expect("submit once there is room"));
    for submission in submissions {
        with_test_timeout(submission.sent()).await.expect("send");
    }
}

#[tokio::test]
async fn an_invalid_message_does_not_fail_its_batch() {
    let node = Node::start();
    let (producer, resume, first) = blocked_producer(&node).await;
    let mut submissions = Vec::new();
    for bytes in [1, 0, 1] {
        submissions.push(producer.submit(message(bytes)).await.expect("submit"));
    }
    resume.notify_one();
    with_test_timeout(first.sent()).await.expect("send");
    let mut results = Vec::new();
    for submission in submissions {
        results.push(with_test_timeout(submission.sent()).await);
    }
    assert!(
        matches!(&results[..], [Ok(_), Err(Error::Refused { number: 8, .. }), Ok(_)]),
        "{results:?}"
    );
    assert_eq!(batch_sizes(&node), [1, 3, 1, 1, 1]);
}

#[tokio::test]
async fn messages_of_a_refused_batch_share_one_timeout() {
    let node = Node::start();
    let (resume, already_notified) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    already_notified.notify_one();
    for behaviour in
        [Scripted::After(Arc::clone(&resume)), Scripted::After(already_notified), Scripted::Hang]
    {
        node.script("Send", behaviour);
    }
    let producer = Producer::new(&client(&[&node]).with_timeout(SHORT_TIMEOUT), "q", SEQUENTIAL);
    let mut submissions = Vec::new();
    for bytes in [1, 1, 0, 1] {
        submissions.push(producer.submit(message(bytes)).await.expect("submit"));
        // The first message is sent alone.
        node.wait_for_calls("Send", 1).await;
    }
    resume.notify_one();
    for submission in submissions.into_iter().skip(1) {
        with_test_timeout(submission.sent()).await.expect_err("the batch has timed out");
    }
    assert_eq!(batch_sizes(&node), [1, 3, 1]);
}

#[tokio::test]
async fn messages_of_a_group_are_not_reordered() {
    let node = Node::start();
    let retry_later = Hint { retry_after: Some(SHORT_TIMEOUT), ..Hint::default() };
    node.script("Send", Scripted::Fail(outcome::not_applied("overloaded", retry_later)));
    let producer = Producer::new(&client(&[&node]), "q", ProducerConfig::default());
    let mut submissions = Vec::new();
    for _ in 0..2 {
        let message = NewMessage { group: "a".to_owned(), ..message(1) };
        submissions.push(producer.submit(message).await.expect("submit"));
        node.wait_for_calls("Send", 1).await;
    }
    for submission in submissions {
        with_test_timeout(submission.sent()).await.expect("send");
    }
    let sends = node.calls("Send");
    assert_eq!((sends.len(), &sends[0]), (3, &sends[1]));
}

#[tokio::test]
async fn repeating_a_batched_message_never_returns_the_result_of_another() {
    let node = Node::start();
    let resume = Arc::new(Notify::new());
    node.script("Send", Scripted::After(Arc::clone(&resume)));
    node.script("Send", Scripted::Hang);
    let client = client(&[&node]);
    let producer = Producer::new(&client.with_timeout(SHORT_TIMEOUT), "q", SEQUENTIAL);
    let mut submissions = Vec::new();
    for _ in 0..3 {
        submissions.push(producer.submit(message(1)).await.expect("submit"));
        // The first message is sent alone.
        node.wait_for_calls("Send", 1).await;
    }
    resume.notify_one();
    for submission in submissions.into_iter().skip(1) {
        let request = expect_unknown(
            with_test_timeout(submission.sent()).await.expect_err("the call times out"),
        );
        let again = with_test_timeout(client.repeating(request).send("q", vec![message(1)])).await;
        assert!(
            matches!(again, Err(Error::Unknown { .. })),
            "{again:?} may be the result of another message"
        );
    }
}

#[tokio::test]
async fn unknown_batch_is_repeated_unchanged() {
    let node = Node::start();
    node.script(
        "Send",
        Scripted::Fail(outcome::unknown("the leader has changed", Hint::default())),
    );
    let producer = Producer::new(&client(&[&node]), "q", ProducerConfig::default());
    let sent = with_test_timeout(producer.send(message(1))).await.expect("the retry succeeds");
    let sends = node.calls("Send");
    assert_eq!(sends[0], sends[1]);
    assert_eq!((sent.durability.term, sent.durability.replicas), (1, 2));
}

#[tokio::test]
async fn submitted_messages_are_sent_after_the_producer_is_dropped() {
    let node = Node::start();
    let (producer, resume, first) = blocked_producer(&node).await;
    let last = producer.submit(message(1)).await.expect("submit");
    drop(producer);
    resume.notify_one();
    with_test_timeout(first.sent()).await.expect("send");
    with_test_timeout(last.sent()).await.expect("send");
}

#[tokio::test]
async fn an_unanswered_batch_is_unknown_for_each_sender() {
    let node = Node::start();
    node.script("Send", Scripted::Hang);
    let client = client(&[&node]).with_timeout(Duration::from_millis(300));
    let producer = Producer::new(&client, "q", SEQUENTIAL);
    let error = with_test_timeout(producer.send(message(1))).await;
    assert!(matches!(error, Err(Error::Unknown { .. })), "{error:?}");
}

#[tokio::test]
async fn any_number_of_concurrent_sends_is_accepted() {
    let node = Node::start();
    for max_sends in [0, usize::MAX] {
        let producer = Producer::new(&client(&[&node]), "q", ProducerConfig { max_sends });
        with_test_timeout(producer.send(message(1))).await.expect("send");
    }
}

//! A message that fails too often moves to the dead-letter queue, with a record of its origin.

use std::time::Duration;

use bytes::Bytes;
use tercet_client::{
    DeadLetterCount, DeadLetterPolicy, Error, Message, NewMessage, QueueAttributes, Receive,
    Release,
};
use tercet_tests::local::LocalCluster;
use tercet_tests::single_node::SingleNode;

#[tokio::test(flavor = "multi_thread")]
async fn message_that_failed_twice_is_dead_lettered_with_its_origin() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    client.create_queue("dead", QueueAttributes::default()).await.expect("create the queue");
    let policy = DeadLetterPolicy {
        queue: "dead".into(),
        count: DeadLetterCount::Failed.into(),
        max_times: 2,
    };
    let attributes = QueueAttributes { dead_letter: Some(policy), ..QueueAttributes::default() };
    client.create_queue("work", attributes).await.expect("create the queue");
    let sent = client
        .send(
            "work",
            vec![NewMessage { body: Bytes::from_static(b"poison"), ..NewMessage::default() }],
        )
        .await
        .expect("send");

    let options =
        || Receive { max_messages: 1, wait: Duration::from_secs(30), ..Receive::default() };
    for _ in 0..2 {
        let messages = client.receive("work", options()).await.expect("receive");
        let receipt = &messages.first().expect("the message is redelivered").receipt;
        let failed = Release { failed: true, ..Release::default() };
        client.release("work", &[receipt], failed).await.expect("release");
    }
    let dead = client.receive("dead", options()).await.expect("receive");
    let dead = dead.first().expect("the message was dead-lettered");
    assert_eq!((Some(&dead.id), &dead.body[..]), (sent.ids.first(), &b"poison"[..]));
    let origin = dead.origin.as_ref().expect("a dead letter has an origin");
    assert_eq!((origin.queue.as_str(), origin.times_failed), ("work", 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_above_the_size_limit_of_their_queue_can_be_received() {
    const BATCHES: usize = 8;
    const BATCH: usize = 3;
    let node = SingleNode::keyless(&[]).wait_until_ready();
    let client = node.client().await;
    client.create_queue("dead", QueueAttributes::default()).await.expect("create the queue");
    let policy = DeadLetterPolicy {
        queue: "dead".into(),
        count: DeadLetterCount::Failed.into(),
        max_times: 1,
    };
    let attributes = QueueAttributes {
        dead_letter: Some(policy),
        max_message_bytes: Some(1 << 20),
        ..QueueAttributes::default()
    };
    client.create_queue("work", attributes).await.expect("create the queue");
    let large = NewMessage { body: Bytes::from(vec![b'x'; 1 << 20]), ..NewMessage::default() };
    let options = || Receive { wait: Duration::from_secs(20), ..Receive::default() };
    let receipts = |messages: &[Message]| {
        messages.iter().map(|message| message.receipt.clone()).collect::<Vec<_>>()
    };
    for _ in 0..BATCHES {
        client.send("work", vec![large.clone(); BATCH]).await.expect("send");
        let messages = client.receive("work", options()).await.expect("receive");
        assert_eq!(messages.len(), BATCH);
        let failed = Release { failed: true, ..Release::default() };
        client.release("work", &receipts(&messages), failed).await.expect("release");
    }
    let mut received_count = 0;
    while received_count < BATCHES * BATCH {
        let messages = client.receive("dead", options()).await.expect("receive");
        assert!(!messages.is_empty(), "only {received_count} dead letters were received");
        client.ack("dead", &receipts(&messages)).await.expect("ack");
        received_count += messages.len();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_are_refused_and_change_nothing() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    client.create_queue("q", QueueAttributes::default()).await.expect("create the queue");
    let message_of_size = |bytes: usize| {
        vec![NewMessage { body: Bytes::from(vec![b'x'; bytes]), ..NewMessage::default() }]
    };
    let assert_refused = |result: Result<(), Error>, what: &str| match result {
        Err(Error::Refused { text, .. }) => {
            assert!(!text.is_empty(), "{what}: the error has no text");
        }
        other => panic!("{what}: expected a refusal, got {other:?}"),
    };
    assert_refused(
        client.create_queue("q", QueueAttributes::default()).await.map(drop),
        "a name that is taken",
    );
    assert_refused(
        client.create_queue("a q", QueueAttributes::default()).await.map(drop),
        "an invalid name",
    );
    assert_refused(client.send("none", message_of_size(1)).await.map(drop), "an unknown queue");
    assert_refused(client.send("q", message_of_size(0)).await.map(drop), "an empty body");
    assert_refused(
        client.send("q", message_of_size(1_048_577)).await.map(drop),
        "a body that is too large",
    );
    assert_refused(client.send("q", Vec::new()).await.map(drop), "an empty batch");
    assert_refused(client.ack("q", &["1"]).await.map(drop), "an invalid receipt");
    let counters = client.get_queue("q").await.expect("get the queue").counters.expect("counters");
    assert_eq!(
        (counters.visible, counters.sent, counters.received),
        (0, 0, 0),
        "a refused request changed the counters"
    );
}

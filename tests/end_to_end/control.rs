//! Control of delivery: limits, pauses, unique keys, schedules, and changes of messages by their
//! ids. The programs of the unmodified clients are in `tests/sqs`.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

use tercet_client::{
    ChangeMessagesRequest, Client, Error, MessageAttribute, MessageChange, MessageState,
    NewMessage, QueueAttributes, Receive, Schedule,
};
use tercet_proto::controls::UNIQUE_KEY;
use tercet_queue_core::Refusal;
use tercet_tests::local::LocalCluster;
use tercet_tests::single_node::SingleNode;

use crate::fixtures::{bodies, message, numbered_message};
use crate::sns::run;
use crate::sqs::{ClientProcess, TIMEOUT, install, nodes, program, start_load_balancer};

const QUEUE: &str = "orders";

#[cfg(feature = "slow")]
#[test]
fn boto3_controls_delivery_with_tags_and_attributes() {
    run(&mut program(&install("tests/sqs/venv"), "test_control.py"), &[], TIMEOUT);
}

#[cfg(feature = "slow")]
#[test]
fn limits_hold_and_a_schedule_sends_once_while_leaders_are_killed() {
    let python = install("tests/sqs/venv");
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--queue-shards", "1"]);
    let addresses = nodes(&cluster).into_iter().map(|(_, address)| address).collect();
    let (runtime, url) = start_load_balancer(addresses);
    let first_due_ms = runtime.block_on(async {
        let client = cluster.client().await;
        client.create_queue("ticks", QueueAttributes::default()).await.expect("create the queue");
        let schedule = Schedule {
            name: "each-second".into(),
            cron: "* * * * * *".into(),
            body: "<tercet.due-at>".into(),
            ..Schedule::default()
        };
        client.put_schedule("ticks", schedule).await.expect("create the schedule")
    });

    let mut load = program(&python, "load_control.py");
    load.arg(first_due_ms.to_string());
    let mut load = ClientProcess::start_with_url(cluster.path(), "load", &url, &mut load);
    for _ in 0..2 {
        load.wait_for_progress(2);
        let victim = cluster.kill_leader();
        load.wait_for_progress(2);
        cluster.run_ok(&["dev", "start", &victim]);
        cluster.wait_until_healthy();
    }
    load.close_stdin();
    load.finish_within(TIMEOUT);
}

/// A node with two shards and an empty queue. The next queue is created in the other shard.
async fn node_with_queue() -> (SingleNode, Client) {
    let node = SingleNode::keyless(&["--shards", "2"]).wait_until_ready();
    let client = node.client().await;
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("create the queue");
    (node, client)
}

/// Sends `count` messages, and returns their bodies.
async fn fill(client: &Client, count: u64) -> BTreeSet<String> {
    for number in 0..count {
        client.send(QUEUE, vec![numbered_message(number)]).await.expect("send");
    }
    (0..count).map(|number| number.to_string()).collect()
}

/// Receives `count` messages, and returns their bodies.
async fn receive(client: &Client, queue: &str, count: usize) -> BTreeSet<String> {
    let mut received = BTreeSet::new();
    while received.len() < count {
        let options = Receive { wait: Duration::from_secs(30), ..Receive::default() };
        let messages = client.receive(queue, options).await.expect("receive");
        assert!(!messages.is_empty(), "received only {received:?}");
        received.extend(bodies(&messages));
    }
    received
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_queue_keeps_its_messages_until_it_is_resumed() {
    let (_node, client) = node_with_queue().await;
    let pause = async |is_paused| {
        let attributes = QueueAttributes { paused: Some(is_paused), ..QueueAttributes::default() };
        client.set_queue_attributes(QUEUE, attributes).await.expect("pause or resume");
    };
    pause(true).await;
    let sent = fill(&client, 6).await;
    let briefly = Receive { wait: Duration::from_millis(300), ..Receive::default() };
    assert_eq!(client.receive(QUEUE, briefly).await, Ok(Vec::new()));
    pause(false).await;
    assert_eq!(receive(&client, QUEUE, sent.len()).await, sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_unique_key_is_free_when_its_message_is_deleted_by_id() {
    let (_node, client) = node_with_queue().await;
    let (name, data_type) = (UNIQUE_KEY.to_owned(), "String".to_owned());
    let attributes = vec![MessageAttribute { name, data_type, value: "key".into() }];
    let unique = NewMessage { attributes, ..message("report") };
    let first = client.send(QUEUE, vec![unique.clone()]).await.expect("send");
    let again = client.send(QUEUE, vec![message("other"), unique.clone()]).await.expect("send");
    assert_eq!((again.ids[1], again.duplicates), (first.ids[0], vec![1]));

    let deleted = change(&client, vec![first.ids[0].to_string()], MessageChange::Delete, "").await;
    assert_eq!(deleted, [0]);
    let next = client.send(QUEUE, vec![unique]).await.expect("send");
    assert!(next.duplicates.is_empty(), "the key is still taken: {next:?}");
}

/// Returns the number of each message's refusal, or 0.
async fn change(client: &Client, ids: Vec<String>, change: MessageChange, to: &str) -> Vec<u32> {
    let (queue, change, target) = (QUEUE.to_owned(), change.into(), to.to_owned());
    let request =
        ChangeMessagesRequest { queue, ids, change, target, scope: None, allow_all_refused: true };
    let results = client.change_messages(request).await.expect("change the messages");
    results.iter().map(|result| result.refusal).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_changed_by_id_and_move_to_another_shard() {
    let (_node, client) = node_with_queue().await;
    client.create_queue("parked", QueueAttributes::default()).await.expect("create the queue");
    let sent = fill(&client, 6).await;
    let peek = async |queue, state| {
        let messages = client.peek(queue, state, &[], 100).await.expect("peek").messages;
        messages.into_iter().map(|it| it.message_id).collect::<Vec<_>>()
    };
    let ids = peek(QUEUE, MessageState::Visible).await;
    assert_eq!(receive(&client, QUEUE, 6).await, sent);
    assert_eq!(change(&client, ids.clone(), MessageChange::Retry, "").await, [0; 6]);
    assert_eq!(peek(QUEUE, MessageState::Visible).await, ids);

    // The target is in another shard.
    assert_eq!(receive(&client, QUEUE, 6).await, sent);
    assert_eq!(change(&client, ids.clone(), MessageChange::Move, "parked").await, [0; 6]);
    let moved = peek("parked", MessageState::Visible).await;
    assert_eq!(BTreeSet::from_iter(&moved), BTreeSet::from_iter(&ids));
    assert_eq!(receive(&client, "parked", 6).await, sent);

    fill(&client, 3).await;
    let mut deleted = peek(QUEUE, MessageState::Visible).await;
    deleted.insert(1, ids[0].clone());
    let missing = Refusal::MessageMissing.number().into();
    assert_eq!(change(&client, deleted, MessageChange::Delete, "").await, [0, missing, 0, 0]);
    let counters = client.get_queue(QUEUE).await.expect("get the queue").counters;
    assert_eq!(counters.map(|it| (it.visible, it.leased, it.delayed)), Some((0, 0, 0)));
}

fn yearly(body: String) -> Schedule {
    Schedule {
        name: "yearly".to_owned(),
        cron: "@yearly".to_owned(),
        body: body.into(),
        ..Schedule::default()
    }
}

#[track_caller]
fn assert_unusable<T: Debug>(result: Result<T, Error>, reason: &str) {
    let error = result.expect_err("the call is refused");
    assert!(
        matches!(error, Error::Refused { .. }) && error.to_string().contains(reason),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_is_refused_if_its_filled_body_is_too_large() {
    let (_node, client) = node_with_queue().await;
    let small = QueueAttributes { max_message_bytes: Some(1_024), ..QueueAttributes::default() };
    client.create_queue("small", small).await.expect("create the queue");
    // Each placeholder of 13 bytes becomes 36.
    let put =
        async |count| client.put_schedule("small", yearly("<tercet.uuid>".repeat(count))).await;
    put(28).await.expect("1,008 bytes fit");
    assert_unusable(put(29).await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_of_a_standard_queue_cannot_move_to_a_fifo_queue() {
    let (_node, client) = node_with_queue().await;
    client.create_queue("jobs.fifo", QueueAttributes::default()).await.expect("create the queue");
    let sent = client.send(QUEUE, vec![message("without a group")]).await.expect("send");
    let (ids, change) = (vec![sent.ids[0].to_string()], MessageChange::Move.into());
    let (queue, target) = (QUEUE.to_owned(), "jobs.fifo".to_owned());
    let request =
        ChangeMessagesRequest { queue, ids, change, target, scope: None, allow_all_refused: true };
    assert_unusable(client.change_messages(request).await, "only the messages of a FIFO queue");
}

//! Half messages, rewinds, redrives of dead letters, and the timeline of a message.
//!
//! A half message is invisible until its producer commits it, and the server hands out transaction
//! checks for those that stay undecided. A rewind makes acknowledged messages visible again. A
//! redrive moves dead letters back to their source queue. A timeline lists the events of one
//! message.

use std::time::Duration;

use tercet_client::{
    Client, DeadLetterCount, DeadLetterPolicy, Error, Message, MessageFilter, MessageState,
    NewMessage, QueueAttributes, Receive, Release, SearchRequest, StartRedriveRequest,
    TransactionPolicy,
};
use tercet_tests::local::LocalCluster;
use tercet_wait::Wait;
use tokio::task::JoinSet;

use crate::fixtures::{bodies, message};

async fn receive(client: &Client, queue: &str, wait: Duration) -> Vec<Message> {
    let options = Receive { max_messages: 10, wait, ..Receive::default() };
    client.receive(queue, options).await.expect("receive")
}

const WAIT: Duration = Duration::from_secs(10);

async fn half_messages_wait_for_a_commit(client: &Client) {
    let transaction = Some(TransactionPolicy { first_check_s: 1, max_checks: 3 });
    let attributes = QueueAttributes { transaction, ..QueueAttributes::default() };
    client.create_queue("transactional", attributes).await.expect("create the queue");
    let half = |body: &str| NewMessage { half: true, ..message(body) };
    let ids = client.send("transactional", vec![half("yes"), half("no")]).await.expect("send").ids;
    let [commit_id, rollback_id] = ids[..] else { panic!("two ids for two messages") };
    assert!(
        receive(client, "transactional", Duration::ZERO).await.is_empty(),
        "a half message was delivered"
    );
    let checked =
        client.take_transaction_checks("transactional", 10, WAIT).await.expect("take the checks");
    assert_eq!(checked.len(), 2, "both half messages must be checked: {:?}", bodies(&checked));
    let committed =
        client.confirm_half("transactional", &[commit_id], true).await.expect("confirm");
    let rolled_back =
        client.confirm_half("transactional", &[rollback_id], false).await.expect("confirm");
    assert!(
        committed.iter().chain(&rolled_back).all(|result| result.refusal == 0),
        "{committed:?} {rolled_back:?}"
    );
    assert_eq!(bodies(&receive(client, "transactional", WAIT).await), ["yes"]);
}

async fn rewind_restores_acknowledged_messages(client: &Client) {
    let attributes = QueueAttributes { rewind_s: Some(600), ..QueueAttributes::default() };
    client.create_queue("rewindable", attributes).await.expect("create the queue");
    client.send("rewindable", vec![message("one"), message("two")]).await.expect("send");
    let received = receive(client, "rewindable", WAIT).await;
    let (first_enqueued_ms, receipts): (u64, Vec<_>) =
        (received[0].enqueued_ms, received.iter().map(|message| message.receipt.clone()).collect());
    client.ack("rewindable", &receipts).await.expect("ack");
    assert!(
        receive(client, "rewindable", Duration::ZERO).await.is_empty(),
        "acknowledged, but delivered again"
    );
    assert_eq!(client.rewind("rewindable", first_enqueued_ms).await.expect("rewind"), 2);
    assert_eq!(bodies(&receive(client, "rewindable", WAIT).await), ["one", "two"]);
    client.create_queue("plain", QueueAttributes::default()).await.expect("create the queue");
    let refused = client.rewind("plain", first_enqueued_ms).await;
    assert!(
        matches!(refused, Err(Error::Refused { .. })),
        "a queue without a rewind window was rewound: {refused:?}"
    );
}

/// Starts four consumers. Each stops after two seconds without a message and returns how many it
/// has consumed.
fn start_consumers(client: &Client, queue: &'static str) -> JoinSet<usize> {
    let mut consumers = JoinSet::new();
    for _ in 0..4 {
        let client = client.clone();
        consumers.spawn(async move {
            let mut count = 0;
            loop {
                let messages = receive(&client, queue, Duration::from_secs(2)).await;
                if messages.is_empty() {
                    return count;
                }
                let receipts: Vec<_> =
                    messages.iter().map(|message| message.receipt.clone()).collect();
                client.ack(queue, &receipts).await.expect("ack");
                count += messages.len();
            }
        });
    }
    consumers
}

async fn rewind_with_running_consumers_delivers_each_message_once_more(client: &Client) {
    const MESSAGES: usize = 2_000;
    let attributes = QueueAttributes { rewind_s: Some(600), ..QueueAttributes::default() };
    client.create_queue("busy", attributes).await.expect("create the queue");
    for _ in 0..MESSAGES / 100 {
        client.send("busy", vec![message("x"); 100]).await.expect("send");
    }
    let counts_before_rewind = start_consumers(client, "busy").join_all().await;
    assert_eq!(counts_before_rewind.iter().sum::<usize>(), MESSAGES);
    let running_consumers = start_consumers(client, "busy");
    // The timestamp of 1 ms is before all sends.
    assert_eq!(client.rewind("busy", 1).await.expect("rewind"), MESSAGES as u64);
    assert_eq!(
        running_consumers.join_all().await.iter().sum::<usize>(),
        MESSAGES,
        "each message must be delivered exactly once more"
    );
}

async fn dead_letter_is_found_and_redriven(client: &Client) {
    client.create_queue("dead", QueueAttributes::default()).await.expect("create the queue");
    let policy = DeadLetterPolicy {
        queue: "dead".into(),
        count: DeadLetterCount::Failed.into(),
        max_times: 1,
    };
    let attributes = QueueAttributes {
        dead_letter: Some(policy),
        trace: Some(true),
        ..QueueAttributes::default()
    };
    client.create_queue("work", attributes).await.expect("create the queue");
    let mut poison = message("poison");
    poison.headers.insert("cause".to_owned(), "price".to_owned());
    let id = client.send("work", vec![poison, message("other")]).await.expect("send").ids[0];
    let receipts: Vec<_> =
        receive(client, "work", WAIT).await.iter().map(|message| message.receipt.clone()).collect();
    let failed = Release { failed: true, ..Release::default() };
    client.release("work", &receipts, failed).await.expect("release");
    assert_eq!(client.dead_letter_sources("dead").await.expect("list the sources"), ["work"]);

    let filter = MessageFilter {
        header_name: "cause".into(),
        header_value: "price".into(),
        ..Default::default()
    };
    let search = SearchRequest {
        queue: "dead".into(),
        state: MessageState::Visible.into(),
        filter: Some(filter.clone()),
        ..SearchRequest::default()
    };
    let wait = Wait::up_to(WAIT * 6);
    let dead_letter = loop {
        let page = client.search(search.clone()).await.expect("search");
        if let Some(result) = page.messages.into_iter().next() {
            break result.message.expect("search result has a message");
        }
        wait.check("the dead letter did not arrive");
        tokio::task::yield_now().await;
    };
    assert_eq!(dead_letter.id, id);

    let redrive = StartRedriveRequest {
        queue: "dead".into(),
        filter: Some(filter),
        ..StartRedriveRequest::default()
    };
    client.start_redrive(redrive).await.expect("start the redrive");
    assert_eq!(
        bodies(&receive(client, "work", WAIT).await),
        ["poison"],
        "only the matching message must be redriven"
    );
    let progress = client.get_redrive("dead").await.expect("get the redrive's progress");
    assert_eq!((progress.matched, progress.moved), (1, 1));

    let timeline = client.explain("work", id).await.expect("get the timeline");
    let kinds: Vec<&str> = timeline.events.iter().map(|event| event.kind.as_str()).collect();
    for expected in ["sent", "received", "failed", "dead-lettered"] {
        assert!(kinds.contains(&expected), "{expected} is missing from the timeline: {kinds:?}");
    }
    assert!(timeline.message.is_some(), "the redriven message must be in its queue again");
}

#[tokio::test(flavor = "multi_thread")]
async fn half_messages_rewinds_redrives_and_timelines_work() {
    let cluster = LocalCluster::start();
    let client = cluster.client().await;
    half_messages_wait_for_a_commit(&client).await;
    rewind_restores_acknowledged_messages(&client).await;
    rewind_with_running_consumers_delivers_each_message_once_more(&client).await;
    dead_letter_is_found_and_redriven(&client).await;
}

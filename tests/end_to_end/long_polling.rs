//! Long polling on one node. A message wakes exactly one waiting receive, and so does the end of a
//! delay or a lease.

use std::time::Duration;

use bytes::Bytes;
use tercet_client::{Client, Error, Message, NewMessage, QueueAttributes, Receive};
use tercet_proto::queue::v1::queue_client::QueueClient;
use tercet_proto::queue::v1::{
    LocateReply, LocateRequest, OpenSessionReply, OpenSessionRequest, ReceiveReply, ReceiveRequest,
    RequestId, SendRequest,
};
use tercet_tests::raw_grpc::RawClient;
use tercet_tests::single_node::SingleNode;
use tercet_wait::Wait;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Endpoint;

const QUEUE: &str = "waited-for";
const POLL_WAIT: Duration = Duration::from_secs(28);
/// A woken receive returns within this time, even on a busy machine.
const WAKE_TIMEOUT: Duration = Duration::from_secs(14);

type WaitingReceives = JoinSet<Result<Vec<Message>, Error>>;

async fn start_node() -> (SingleNode, Client) {
    let node = SingleNode::keyless(&[]).wait_until_ready();
    let client = node.client().await;
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("create the queue");
    (node, client)
}

/// The number of single-message receives that have reached the node.
fn receive_count(node: &SingleNode) -> usize {
    let page = node.http_get("/metrics").expect("connect");
    let line = page.lines().find(|line| line.starts_with("tercet_queue_receive_requests_total{"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or(0)
}

/// Starts receives and waits until they have reached the node. A `lease` of `None` is the queue's
/// default.
async fn start_receives(
    node: &SingleNode,
    client: &Client,
    count: usize,
    lease: Option<Duration>,
) -> WaitingReceives {
    let (before, mut waiting) = (receive_count(node), WaitingReceives::new());
    for _ in 0..count {
        let client = client.clone();
        let receive = Receive { max_messages: 1, wait: POLL_WAIT, lease, ..Receive::default() };
        waiting.spawn(async move { client.receive(QUEUE, receive).await });
    }
    wait_for_receive_count(node, before + count).await;
    waiting
}

async fn wait_for_receive_count(node: &SingleNode, count: usize) {
    let wait = Wait::up_to(WAKE_TIMEOUT).every(Duration::from_millis(10));
    while receive_count(node) < count {
        wait.sleep("the receives did not reach the node").await;
    }
}

/// Calls a method by its path.
async fn call<T: prost::Message + Default>(
    raw: &mut RawClient,
    rpc: &'static str,
    message: &impl prost::Message,
) -> T {
    let reply = raw
        .call(rpc, message.encode_to_vec().into())
        .await
        .expect("call")
        .expect("the response has a message");
    T::decode(reply).expect("decode the reply")
}

async fn next_result(waiting: &mut WaitingReceives) -> Result<Vec<Message>, Error> {
    let result =
        timeout(WAKE_TIMEOUT, waiting.join_next()).await.expect("a receive returns in time");
    result.expect("a receive is waiting").expect("join the task")
}

fn message_with_delay(delay_ms: u64) -> NewMessage {
    NewMessage { body: Bytes::from_static(b"x"), delay_ms: Some(delay_ms), ..NewMessage::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_receives_leave_room_for_other_calls_on_their_connection() {
    // More than the limit of waiting receives per connection.
    const REQUESTS: usize = 900;
    const MIN_WAITING: usize = 600;
    let (node, _client) = start_node().await;
    let endpoint = Endpoint::from_shared(format!("http://{}", node.grpc)).expect("address");
    let client = QueueClient::new(endpoint.connect().await.expect("connect"));
    let mut receives = JoinSet::new();
    for _ in 0..REQUESTS {
        let (mut client, queue, wait_ms) = (client.clone(), QUEUE.to_owned(), Some(28_000));
        let call = ReceiveRequest { queue, max_messages: 1, wait_ms, ..ReceiveRequest::default() };
        receives.spawn(async move { client.receive(call).await });
    }
    wait_for_receive_count(&node, MIN_WAITING).await;
    let message = tercet_proto::queue::v1::NewMessage { body: "x".into(), ..Default::default() };
    let send =
        SendRequest { queue: QUEUE.to_owned(), messages: vec![message], ..Default::default() };
    let sent = timeout(WAKE_TIMEOUT, client.clone().send(send)).await;
    sent.expect("the send is not blocked").expect("send");
    let (mut received, mut refused) = (0, 0);
    while let Ok(Some(result)) = timeout(Duration::from_secs(1), receives.join_next()).await {
        match result.expect("join the task") {
            Ok(reply) => received += reply.into_inner().messages.len(),
            Err(status) => {
                assert!(status.message().contains("this connection already has"), "{status:?}");
                refused += 1;
            }
        }
    }
    assert_eq!(received, 1);
    assert!((1..=REQUESTS - MIN_WAITING).contains(&refused), "{refused} receives were refused");
}

#[tokio::test(flavor = "multi_thread")]
async fn message_wakes_exactly_one_waiting_receive() {
    const WAITING: usize = 20;
    let (node, client) = start_node().await;
    let mut waiting = start_receives(&node, &client, WAITING, None).await;
    for _ in 0..WAITING {
        client.send(QUEUE, vec![message_with_delay(0)]).await.expect("send");
        let received = next_result(&mut waiting).await.expect("receive");
        let receipts: Vec<_> = received.iter().map(|message| message.receipt.clone()).collect();
        assert_eq!(receipts.len(), 1, "a receive was woken without a message");
        client.ack(QUEUE, &receipts).await.expect("ack");
    }
    assert_eq!(receive_count(&node), WAITING, "a receive was retried");
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_delays_and_leases_wake_receives_and_deleting_the_queue_ends_them() {
    let (node, client) = start_node().await;
    let mut waiting = start_receives(&node, &client, 5, Some(Duration::from_millis(500))).await;
    let sent = client.send(QUEUE, vec![message_with_delay(300)]).await.expect("send").ids;
    // Without an ack, the message is delivered after its delay and again after each lease.
    for _ in 0..3 {
        let received = next_result(&mut waiting).await.expect("receive");
        assert_eq!(received.iter().map(|message| message.id).collect::<Vec<_>>(), sent);
    }
    client.purge_queue(QUEUE).await.expect("purge");
    client.delete_queue(QUEUE).await.expect("delete");
    while !waiting.is_empty() {
        match next_result(&mut waiting).await {
            Err(Error::Refused { .. }) => {}
            // The message may have been delivered once more before the purge.
            Ok(received) => assert_eq!(received.len(), 1, "a receive returned empty"),
            Err(other) => panic!("{other}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_during_a_waiting_first_attempt_gets_the_same_message() {
    let (node, client) = start_node().await;
    let mut raw = RawClient::connect(&node.grpc, None).await;
    let locate = LocateRequest { queue: QUEUE.to_owned(), ..LocateRequest::default() };
    let LocateReply { shard, .. } = call(&mut raw, "/tercet.queue.v1.Queue/Locate", &locate).await;
    let OpenSessionReply { session, .. } =
        call(&mut raw, "/tercet.queue.v1.Queue/OpenSession", &OpenSessionRequest { shard }).await;
    let mut waiting = JoinSet::new();
    // The first attempt and its retry have the same request id.
    for count in 1..=2 {
        let receive = ReceiveRequest {
            request: Some(RequestId { session, sequence: 1, shard, ..RequestId::default() }),
            queue: QUEUE.to_owned(),
            max_messages: 1,
            wait_ms: Some(10_000),
            ..ReceiveRequest::default()
        };
        let mut raw = raw.clone();
        waiting.spawn(async move {
            call::<ReceiveReply>(&mut raw, "/tercet.queue.v1.Queue/Receive", &receive).await
        });
        wait_for_receive_count(&node, count).await;
    }
    client.send(QUEUE, vec![message_with_delay(0)]).await.expect("send");
    let mut receipts_per_attempt = Vec::new();
    while let Some(reply) = waiting.join_next().await {
        receipts_per_attempt.push(
            reply
                .expect("join the task")
                .messages
                .iter()
                .map(|message| message.receipt.clone())
                .collect::<Vec<_>>(),
        );
    }
    assert_eq!(receipts_per_attempt[0].len(), 1);
    assert_eq!(receipts_per_attempt[0], receipts_per_attempt[1]);
}

//! Receives that wait, at one node: a message is taken by one of them and ends no other wait; what becomes visible by time wakes
//! one, too.

use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::queue::v1::queue_client::QueueClient;
use proto::queue::v1::{
    LocateReply, LocateRequest, OpenSessionReply, OpenSessionRequest, ReceiveReply, ReceiveRequest,
    RequestId, SendRequest,
};
use queue_client::{Client, ClientConfig, Error, Message, NewMessage, QueueAttributes, Receive};
use tests::lone::LoneNode;
use tests::raw::Raw;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;

const QUEUE: &str = "waited-for";
/// How long a receive waits.
const LONG: Duration = Duration::from_secs(28);
/// Whoever is woken is answered within this, with room for a machine under load.
const SOON: Duration = Duration::from_secs(14);

type Waiting = JoinSet<Result<Vec<Message>, Error>>;

async fn open() -> (LoneNode, Client) {
    let node = LoneNode::keyless(&[]).ready();
    let client = Client::connect(ClientConfig::new([&node.grpc])).await.expect("the node serves");
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("the queue is made");
    (node, client)
}

/// Receives of one message that came to the node.
fn asked(node: &LoneNode) -> usize {
    let page = node.page("/metrics").expect("the node answers");
    let line = page.lines().find(|line| line.starts_with("tercet_queue_receive_requests_total{"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or(0)
}

/// Starts receives, each under such a lease (`None`: the queue's), and lets them come to the node.
async fn wait(node: &LoneNode, client: &Client, count: usize, lease: Option<Duration>) -> Waiting {
    let (before, mut waiting) = (asked(node), Waiting::new());
    for _ in 0..count {
        let client = client.clone();
        let receive = Receive { messages_max: 1, wait: LONG, lease, cancel: None };
        waiting.spawn(async move { client.receive(QUEUE, receive).await });
    }
    until_asked(node, before + count).await;
    waiting
}

async fn until_asked(node: &LoneNode, count: usize) {
    let until = Instant::now() + SOON;
    while asked(node) < count {
        assert!(Instant::now() < until, "they come to the node");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Makes a call by its path.
async fn call<T: prost::Message + Default>(
    raw: &mut Raw,
    rpc: &'static str,
    message: &impl prost::Message,
) -> T {
    let reply = raw
        .call(rpc, message.encode_to_vec().into())
        .await
        .expect("it is answered")
        .expect("with a message");
    T::decode(reply).expect("of the contract")
}

async fn next(waiting: &mut Waiting) -> Result<Vec<Message>, Error> {
    let ended = timeout(SOON, waiting.join_next()).await.expect("one is woken in time");
    ended.expect("one waits").expect("its task ends")
}

fn message(delay_ms: u64) -> NewMessage {
    NewMessage { body: Bytes::from_static(b"x"), delay_ms: Some(delay_ms), ..NewMessage::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_receives_leave_room_for_other_calls_on_their_connection() {
    // More than may wait on one connection.
    const ASKED: usize = 900;
    const WAITING_MIN: usize = 600;
    let (node, _client) = open().await;
    let endpoint = Endpoint::from_shared(format!("http://{}", node.grpc)).expect("an address");
    let client = QueueClient::new(endpoint.connect().await.expect("the node listens"));
    let mut receives = JoinSet::new();
    for _ in 0..ASKED {
        let (mut client, queue, wait_ms) = (client.clone(), QUEUE.to_owned(), Some(28_000));
        let call = ReceiveRequest { queue, messages_max: 1, wait_ms, ..ReceiveRequest::default() };
        receives.spawn(async move { client.receive(call).await });
    }
    until_asked(&node, WAITING_MIN).await;
    let message = proto::queue::v1::NewMessage { body: "x".into(), ..Default::default() };
    let send =
        SendRequest { queue: QUEUE.to_owned(), messages: vec![message], ..Default::default() };
    let sent = timeout(SOON, client.clone().send(send)).await;
    sent.expect("no receive holds up the send").expect("it is sent");
    let (mut received, mut refused) = (0, 0);
    while let Ok(Some(ended)) = timeout(Duration::from_secs(1), receives.join_next()).await {
        match ended.expect("its task ends") {
            Ok(reply) => received += reply.into_inner().messages.len(),
            Err(status) => {
                assert!(status.message().contains("wait on this connection"), "{status:?}");
                refused += 1;
            }
        }
    }
    assert_eq!(received, 1);
    assert!((1..=ASKED - WAITING_MIN).contains(&refused), "{refused} receives are refused at once");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_taken_by_one_receive_and_ends_no_other_wait() {
    const WAITING: usize = 20;
    let (node, client) = open().await;
    let mut waiting = wait(&node, &client, WAITING, None).await;
    for _ in 0..WAITING {
        client.send(QUEUE, vec![message(0)]).await.expect("it is sent");
        let taken = next(&mut waiting).await.expect("it is received");
        let receipts: Vec<u64> = taken.iter().map(|message| message.receipt).collect();
        assert_eq!(receipts.len(), 1, "nobody is told that there was nothing");
        client.ack(QUEUE, &receipts).await.expect("it is acknowledged");
    }
    assert_eq!(asked(&node), WAITING, "nobody had to ask again");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_time_makes_visible_wakes_who_waits_and_a_deleted_queue_lets_everybody_go() {
    let (node, client) = open().await;
    let mut waiting = wait(&node, &client, 5, Some(Duration::from_millis(500))).await;
    let sent = client.send(QUEUE, vec![message(300)]).await.expect("it is sent").ids;
    // Nobody acknowledges it: it comes when its delay has ended, and again when each lease has.
    for _ in 0..3 {
        let taken = next(&mut waiting).await.expect("it is received");
        assert_eq!(taken.iter().map(|message| message.id).collect::<Vec<_>>(), sent);
    }
    client.purge_queue(QUEUE).await.expect("it is emptied");
    client.delete_queue(QUEUE).await.expect("it is deleted");
    while !waiting.is_empty() {
        match next(&mut waiting).await {
            Err(Error::Refused { .. }) => {}
            // Its last lease may have ended before.
            Ok(taken) => assert_eq!(taken.len(), 1, "the wait goes on until there is no queue"),
            Err(other) => panic!("{other}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_that_waits_beside_its_first_attempt_is_given_what_that_one_took() {
    let (node, client) = open().await;
    let mut raw = Raw::connect(&node.grpc, None).await;
    let locate = LocateRequest { queue: QUEUE.to_owned(), ..LocateRequest::default() };
    let LocateReply { group, .. } = call(&mut raw, "/tercet.queue.v1.Queue/Locate", &locate).await;
    let OpenSessionReply { session, .. } =
        call(&mut raw, "/tercet.queue.v1.Queue/OpenSession", &OpenSessionRequest { group }).await;
    let mut waiting = JoinSet::new();
    for count in 1..=2 {
        let receive = ReceiveRequest {
            request: Some(RequestId { session, sequence: 1, group, ..RequestId::default() }),
            queue: QUEUE.to_owned(),
            messages_max: 1,
            wait_ms: Some(10_000),
            ..ReceiveRequest::default()
        };
        let mut raw = raw.clone();
        waiting.spawn(async move {
            call::<ReceiveReply>(&mut raw, "/tercet.queue.v1.Queue/Receive", &receive).await
        });
        until_asked(&node, count).await;
    }
    client.send(QUEUE, vec![message(0)]).await.expect("it is sent");
    let mut taken = Vec::new();
    while let Some(reply) = waiting.join_next().await {
        taken.push(
            reply
                .expect("its task ends")
                .messages
                .iter()
                .map(|message| message.receipt)
                .collect::<Vec<_>>(),
        );
    }
    assert_eq!(taken[0].len(), 1);
    assert_eq!(taken[0], taken[1]);
}

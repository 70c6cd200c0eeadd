//! Tests the protocol on a real node, with test vectors from the Java SDK and with each command.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use bytes::Bytes;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha1::Sha1;
use tercet_proto::queue::v1::*;
use tercet_queue_directory::Grant;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

use super::connection::serve;
use super::wire::{
    Auth, BatchDelete, BatchPublish, BatchPull, BatchSend, Confirm, ConfirmItem, Delete,
    DeleteResult, Envelope, Publish, Pull, Query, Send,
};
use super::{cmd, frame};
use crate::api::budget::ApiBudgets;
use crate::api::cmq::Cmq;
use crate::service::test_node::TestNode;
use crate::service::{Caller, KeyRing, Origin, ServiceOperation, pair};

const AUTH_FRAME: &str = "000050000000080110fc07ba0c420a05414b494478121c3942342b74513746592f6768463675736b4b7250627268634331733d\
                          1a113132372e302e302e314044454641554c542208486d616353484131";
const SEND_FRAME: &str = "000018000000080210fd07c20c0a0a027131120268691800";
const HEARTBEAT_FRAME: &str = "00000b0000000803109008";

fn from_hex(hex: &str) -> Vec<u8> {
    let digit =
        |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("the vector is hexadecimal");
    (0..hex.len()).step_by(2).map(digit).collect()
}

fn request(seqno: i64, cmd: i32) -> Envelope {
    Envelope { seqno, cmd, ..Envelope::default() }
}

fn auth(secret_id: &str, key: &[u8]) -> Envelope {
    let mac = Hmac::<Sha1>::new_from_slice(key)
        .expect("a key of any length")
        .chain_update(format!("me{secret_id}"));
    let auth = Auth {
        secret_id: secret_id.to_owned(),
        signature: base64::engine::general_purpose::STANDARD.encode(mac.finalize().into_bytes()),
        client_id: "me".to_owned(),
        signature_method: "HmacSHA1".to_owned(),
    };
    Envelope { auth: Some(auth), ..request(1, cmd::AUTH) }
}

/// A node with the queues `q`, `q1` and `half`, which takes half messages, and the topic `t`.
async fn node() -> TestNode {
    let node = TestNode::start().await;
    for queue in ["q", "q1"] {
        run_operation(&node, CreateQueueRequest { queue: queue.to_owned(), ..Default::default() })
            .await;
    }
    let transaction = Some(TransactionPolicy { first_check_s: 1, max_checks: 5 });
    let attributes = Some(QueueAttributes { transaction, ..Default::default() });
    let half = CreateQueueRequest { queue: "half".to_owned(), attributes, ..Default::default() };
    run_operation(&node, half).await;
    run_operation(&node, CreateTopicRequest { topic: "t".to_owned(), ..Default::default() }).await;
    let endpoint = Some(subscription::Endpoint::Queue("q1".to_owned()));
    let subscription = Some(Subscription { endpoint, ..Default::default() });
    let (topic, name) = ("t".to_owned(), "s".to_owned());
    run_operation(&node, SubscribeRequest { request: None, topic, name, subscription }).await;
    node
}

async fn run_operation<O: ServiceOperation>(node: &TestNode, operation: O) {
    let done = node.service.call(&Caller::keyless("test", Origin::LOCAL), operation).await;
    assert_eq!(done.err(), None, "{}", O::NAME);
}

/// A client's connection to a node.
struct Client {
    stream: DuplexStream,
}

impl Client {
    fn new(node: &TestNode) -> Self {
        Self::with_budgets(node, Arc::new(ApiBudgets::new()))
    }

    fn with_budgets(node: &TestNode, budgets: Arc<ApiBudgets>) -> Self {
        let receive = vec![Grant { pattern: "q".to_owned(), permissions: 2 }];
        let keys = KeyRing::of(vec![
            pair("AKIDx", "key", vec![Grant::everything()]),
            pair("AKIDfull", "key", vec![Grant::everything()]),
            pair("AKIDtake", "key", receive),
        ]);
        let cmq = Cmq { service: node.service.clone(), tcp_addresses: Vec::new() };
        let (stream, server_stream) = tokio::io::duplex(64 * 1024);
        tokio::spawn(serve(
            server_stream,
            tercet_net::PeerInfo::default(),
            cmq,
            Arc::new(keys),
            budgets,
        ));
        Self { stream }
    }

    async fn logged_in(node: &TestNode) -> Self {
        Self::new(node).log_in("AKIDx").await
    }

    async fn log_in(mut self, key_id: &str) -> Self {
        assert_eq!(self.call(&auth(key_id, b"key")).await.result, Some(0));
        self
    }

    async fn send_request(&mut self, envelope: &Envelope) {
        let frame = frame::write(envelope).expect("the request fits into a frame");
        self.stream.write_all(&frame).await.expect("the server reads");
    }

    async fn read_response(&mut self) -> Envelope {
        let admit = |head| Ok((frame::body_bytes(head, 1 << 20)?, Some(())));
        let read = frame::read(&mut self.stream, Duration::from_secs(10), admit).await;
        let (body, _) = read.expect("the server answers").expect("the connection is open");
        frame::envelope(body).expect("the response is an envelope")
    }

    async fn call(&mut self, envelope: &Envelope) -> Envelope {
        self.send_request(envelope).await;
        self.read_response().await
    }

    /// Whether the server closes the connection without sending anything.
    async fn is_closed(&mut self) -> bool {
        let mut rest = Vec::new();
        let read =
            tokio::time::timeout(Duration::from_secs(10), self.stream.read_to_end(&mut rest)).await;
        matches!(read, Ok(Ok(0)))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_vectors_of_the_java_sdk_are_understood() {
    let node = node().await;
    let mut client = Client::new(&node);
    for hex in [AUTH_FRAME, SEND_FRAME, HEARTBEAT_FRAME] {
        client.stream.write_all(&from_hex(hex)).await.expect("the server reads");
    }
    let mut answers =
        [client.read_response().await, client.read_response().await, client.read_response().await];
    answers.sort_by_key(|answer| answer.seqno);
    let heads = answers.clone().map(|answer| (answer.seqno, answer.cmd, answer.result));
    assert_eq!(heads, [(1, 1020, Some(0)), (2, 1021, Some(0)), (3, 1040, Some(0))]);
    let received = client.call(&pull("q1")).await.pull_rsp.expect("there is a message");
    assert_eq!(
        (received.msg_id, received.body.as_deref()),
        (answers[1].msgids[0], Some(&b"hi"[..]))
    );
}

#[test]
fn our_frames_are_those_of_the_java_sdk() {
    let body = Some(Bytes::from_static(b"hi"));
    let send =
        Send { queue_name: "q1".to_owned(), body, delay_seconds: Some(0), ..Send::default() };
    let send = Envelope { send: Some(send), ..request(2, cmd::SEND) };
    assert_eq!(frame::write(&send).as_deref(), Some(&from_hex(SEND_FRAME)[..]));
    assert_eq!(
        frame::write(&request(3, cmd::HEARTBEAT)).as_deref(),
        Some(&from_hex(HEARTBEAT_FRAME)[..])
    );
}

fn pull(queue: &str) -> Envelope {
    let pull = Pull { queue_name: queue.to_owned(), ..Pull::default() };
    Envelope { pull: Some(pull), ..request(2, cmd::PULL) }
}

fn send(queue: &str, is_half: bool) -> Envelope {
    let (queue_name, body) = (queue.to_owned(), Some(Bytes::from_static(b"m")));
    let send =
        Send { queue_name, body, is_transaction: Some(i32::from(is_half)), ..Send::default() };
    Envelope { send: Some(send), ..request(2, cmd::SEND) }
}

fn batch_delete(receipt_handle: Vec<u64>) -> Envelope {
    let delete = BatchDelete { queue_name: "q".to_owned(), receipt_handle };
    Envelope { batch_delete: Some(delete), ..request(2, cmd::BATCH_DELETE) }
}

/// One or more requests for each command, with their expected results. The order matters.
fn every_command() -> Vec<(Envelope, i32)> {
    let body = || Bytes::from_static(b"m");
    let batch_send = BatchSend {
        queue_name: "q".to_owned(),
        body: vec![body(), body()],
        ..BatchSend::default()
    };
    let batch_pull = BatchPull { queue_name: "q".to_owned(), num_msg: 2, ..BatchPull::default() };
    let delete = Delete { queue_name: "q".to_owned(), receipt_handle: 7 };
    let (topic_name, tag) = ("t".to_owned(), vec!["a".to_owned()]);
    let publish = Publish { topic_name: topic_name.clone(), body: body(), tag, routing_key: None };
    let batch_publish =
        BatchPublish { topic_name, body: vec![body()], tag: Vec::new(), routing_key: None };
    let confirm =
        Confirm { queue_name: "half".to_owned(), item: vec![ConfirmItem { msg_id: 7, state: 2 }] };
    vec![
        (pull("q"), 10_200),
        (pull("none"), 4440),
        (send("q", false), 0),
        (send("q", true), 4490),
        (send("half", true), 0),
        (Envelope { batch_send: Some(batch_send), ..request(2, cmd::BATCH_SEND) }, 0),
        (pull("q"), 0),
        (Envelope { publish: Some(publish), ..request(2, cmd::PUBLISH) }, 0),
        (Envelope { batch_publish: Some(batch_publish), ..request(2, cmd::BATCH_PUBLISH) }, 0),
        (Envelope { batch_pull: Some(batch_pull), ..request(2, cmd::BATCH_PULL) }, 0),
        (Envelope { delete: Some(delete), ..request(2, cmd::DELETE) }, 4430),
        (batch_delete(vec![7]), 6020),
        (Envelope { confirm: Some(confirm), ..request(2, cmd::CONFIRM) }, 0),
        (request(2, cmd::SEND), 4000),
        (request(2, 1), 4000),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_is_answered() {
    let node = node().await;
    let mut client = Client::logged_in(&node).await;
    for (envelope, result) in every_command() {
        let answer = client.call(&envelope).await;
        assert_eq!((answer.seqno, answer.cmd), (2, envelope.cmd), "{envelope:?}");
        assert_eq!(answer.result, Some(result), "{envelope:?}: {answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_contain_all_fields_of_messages_and_failed_deletes() {
    let node = node().await;
    let mut client = Client::logged_in(&node).await;
    let id = client.call(&send("q", false)).await.msgids[0];
    let received = client.call(&pull("q")).await.pull_rsp.expect("there is a message");
    assert_eq!((received.msg_id, received.body.as_deref()), (id, Some(&b"m"[..])));
    assert_eq!((received.dequeue_count, received.enqueue_time > Some(0)), (Some(1), true));
    assert_eq!(received.next_visible_time, received.first_dequeue_time.map(|first| first + 30));
    let handle = received.receipt_handle.expect("it can be deleted");
    let err_msg = "(10260)receipt handle is invalid".to_owned();
    let failed = DeleteResult { receipt_handle: 7, err_code: 4430, err_msg };
    let answer = client.call(&batch_delete(vec![handle, 7])).await;
    assert_eq!((answer.result, answer.del_result), (Some(6010), vec![failed]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_delays_no_other_call_and_ends_with_its_connection() {
    let node = node().await;
    let mut client = Client::logged_in(&node).await;
    let pull =
        Pull { queue_name: "q".to_owned(), poll_wait_seconds: Some(30), visible_timeout: None };
    client.send_request(&Envelope { pull: Some(pull), ..request(2, cmd::PULL) }).await;
    assert_eq!(client.call(&send("q1", false)).await.cmd, cmd::SEND);
    client.stream.shutdown().await.expect("it is open");
    let answer = client.read_response().await;
    assert_eq!((answer.cmd, answer.result), (cmd::PULL, Some(10_200)));
    assert!(client.is_closed().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_need_a_login_and_a_permission() {
    let node = node().await;
    let mut client = Client::new(&node);
    assert_eq!(client.call(&send("q1", false)).await.result, Some(306));
    for (secret_id, key, result) in [
        ("AKIDx", "wrong", 4100),
        ("AKIDnobody", "key", 4100),
        ("x", "key", 4000),
        ("AKIDtake", "key", 0),
        ("AKIDtake", "key", 307),
    ] {
        let answer = client.call(&auth(secret_id, key.as_bytes())).await;
        assert_eq!(answer.result, Some(result), "{secret_id} {key}");
    }
    assert_eq!(client.call(&send("q1", false)).await.result, Some(4000));
    assert_eq!(Client::logged_in(&node).await.call(&pull("q1")).await.result, Some(10_200));
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_do_not_extend_the_time_to_log_in() {
    let node = TestNode::start().await;
    let connection = async {
        let (began, mut client) = (tokio::time::Instant::now(), Client::new(&node));
        for _ in 0..3 {
            tokio::time::sleep(Duration::from_secs(3)).await;
            assert_eq!(client.call(&request(1, cmd::HEARTBEAT)).await.result, Some(0));
        }
        assert!(client.is_closed().await);
        assert_eq!(began.elapsed().as_secs(), 10);
    };
    // The node needs several threads, and a paused clock needs a runtime with only one.
    tokio::task::block_in_place(|| {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().expect("a runtime");
        runtime.block_on(connection);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_or_oversized_frame_closes_the_connection() {
    let node = node().await;
    let table = [
        ("a wrong magic number", "010018000000"),
        ("a length shorter than the header", "000005000000"),
        ("a large frame before the login", "000000ffff00"),
        ("no envelope", "00000800000000ff"),
    ];
    for (what, hex) in table {
        let mut client = Client::new(&node);
        client.stream.write_all(&from_hex(hex)).await.expect("the server reads");
        assert!(client.is_closed().await, "{what}");
    }
    let mut client = Client::logged_in(&node).await;
    client.stream.write_all(&from_hex("000000ffffff")).await.expect("the server reads");
    assert!(client.is_closed().await, "a large frame");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_is_too_large_to_decode_is_not_throttled() {
    let node = node().await;
    let mut client = Client::logged_in(&node).await;
    let body = vec![Bytes::new(); 100_000];
    let batch = BatchSend { queue_name: "q".to_owned(), body, ..BatchSend::default() };
    let batch = Envelope { batch_send: Some(batch), ..request(2, cmd::BATCH_SEND) };
    let answer = client.call(&batch).await;
    assert_eq!((answer.seqno, answer.result), (2, Some(4000)), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_receives_transaction_checks_and_confirms_without_a_response() {
    let node = node().await;
    let mut client = Client::logged_in(&node).await;
    let id = client.call(&send("half", true)).await.msgids[0];
    let query = client.read_response().await;
    let (queue_name, msg_id) = ("half".to_owned(), id);
    assert_eq!(
        (query.cmd, query.query),
        (cmd::QUERY, Some(Query { queue_name: queue_name.clone(), msg_id }))
    );
    let confirm = Confirm { queue_name, item: vec![ConfirmItem { msg_id, state: 1 }] };
    let one_way =
        Envelope { confirm: Some(confirm), is_oneway: Some(1), ..request(3, cmd::CONFIRM) };
    client.send_request(&one_way).await;
    let pull =
        Pull { queue_name: "half".to_owned(), poll_wait_seconds: Some(9), visible_timeout: None };
    let answer = client.call(&Envelope { pull: Some(pull), ..request(4, cmd::PULL) }).await;
    assert_eq!((answer.seqno, answer.cmd), (4, cmd::PULL), "a one-way call has no answer");
    assert_eq!(answer.pull_rsp.map(|message| message.msg_id), Some(id));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_half_message_that_would_get_no_checks_is_refused() {
    let node = TestNode::start().await;
    let mut client = Client::logged_in(&node).await;
    for number in 1..=65 {
        let queue = format!("half{number}");
        let transaction = Some(TransactionPolicy { first_check_s: 600, max_checks: 5 });
        let attributes = Some(QueueAttributes { transaction, ..Default::default() });
        let create = CreateQueueRequest { queue: queue.clone(), attributes, ..Default::default() };
        run_operation(&node, create).await;

        let result = if number <= 64 { 0 } else { 4490 };
        assert_eq!(client.call(&send(&queue, true)).await.result, Some(result), "{queue}");
    }

    assert_eq!(client.call(&send("half1", true)).await.result, Some(0));
    let mut other = Client::logged_in(&node).await;
    assert_eq!(other.call(&send("half65", true)).await.result, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_pair_over_its_memory_share_does_not_affect_others() {
    let (node, budgets) = (node().await, Arc::new(ApiBudgets::new()));
    let request_permit = budgets.exhaust_requests("AKIDfull");
    let response_permit = budgets.exhaust_responses("AKIDfull");
    let connect = || Client::with_budgets(&node, Arc::clone(&budgets));
    let (mut full, mut other) =
        (connect().log_in("AKIDfull").await, connect().log_in("AKIDx").await);
    let body = Some(Bytes::from(vec![b'x'; 8 * 1024]));
    let send = Send { queue_name: "q".to_owned(), body, ..Send::default() };
    let send = Envelope { send: Some(send), ..request(2, cmd::SEND) };

    assert_eq!(full.call(&send).await.result, Some(4420));
    assert_eq!(other.call(&pull("q")).await.result, Some(10_200), "nothing was sent");
    for _ in 0..2 {
        assert_eq!(other.call(&send).await.result, Some(0));
    }

    drop(request_permit);
    assert_eq!(full.call(&send).await.result, Some(0));
    assert_eq!(full.call(&pull("q")).await.result, Some(6000));
    assert_eq!(other.call(&pull("q")).await.result, Some(0));

    drop(response_permit);
    assert_eq!(full.call(&pull("q")).await.result, Some(0));
    // A call's permits are released just after its response is written.
    let requests = budgets.requests(&Caller::keyless("test", Origin::LOCAL));
    let released = async {
        while requests.used_bytes() > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), released).await.expect("no permit is kept");
    drop((budgets.exhaust_requests("AKIDfull"), budgets.exhaust_responses("AKIDfull")));
}

#[tokio::test(flavor = "multi_thread")]
async fn small_responses_count_until_they_are_written() {
    const PULLS: usize = 64;
    let (node, budgets) = (node().await, Arc::new(ApiBudgets::new()));
    let messages = vec![NewMessage { body: vec![b'x'; 3_500].into(), ..Default::default() }; PULLS];
    run_operation(&node, SendRequest { queue: "q".to_owned(), messages, ..Default::default() })
        .await;
    let mut client = Client::with_budgets(&node, Arc::clone(&budgets)).log_in("AKIDx").await;
    for _ in 0..PULLS {
        client.send_request(&pull("q")).await;
    }
    let caller = Caller::keyless("test", Origin::LOCAL);
    loop {
        let queue = node.service.call(&caller, GetQueueRequest { queue: "q".to_owned() }).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        if queue.expect("the queue exists").counters.unwrap_or_default().visible == 0 {
            break;
        }
    }
    // The stream takes 64 KiB, which is less than half of the responses.
    assert!(budgets.requests(&caller).used_bytes() >= PULLS / 2 * 3_500);
}

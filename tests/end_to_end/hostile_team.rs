//! One team does its worst with every call, while all calls of another team succeed.

use std::time::Duration;

use prost::Message as _;
use serde_json::{Value, json};
use tercet_client::Credentials;
use tercet_proto::outcome::{Outcome, outcome_of};
use tercet_proto::queue::v1::{
    NewMessage, NewPublication, OpenSessionRequest, PublishRequest, SendRequest,
};
use tercet_tests::raw_grpc::RawClient;
use tercet_tests::single_node::SingleNode;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Code;

use crate::every_call::{cmq_calls, grpc_calls, sns_calls, sqs_calls, tcp_calls};
use crate::fixtures::raise_open_file_limit;
use crate::polling_clients::{HttpClient, Node, Protocol, poll_as};
use crate::signed_calls::{TcpClient, TcpCommand, bytes_field, cmq, number_field, sns, sqs};
use crate::teams::{MIB, call, consume, create, create_key, list, operate, operate_line, send};
use crate::topics::WebhookReceiver;

/// An error names at most a short part of an oversized value.
const MAX_ERROR_BYTES: usize = 4 * 1024;
const POLLS_PER_PROTOCOL: usize = 100;

/// Creates the queues and the topic that the requests of [`crate::every_call`] name.
pub(crate) fn create_targets(node: &SingleNode) {
    for line in [
        "queue create evil-dead",
        "queue create evil-q --trace --rewind 1m --dedup-window 1m --dedup-per-group",
        "topic create evil-t --routing",
        "subscription create evil-t s --queue evil-dead --filter #",
    ] {
        operate_line(node, line);
    }
}

/// Sends, receives and acknowledges one message of `good-q` in each protocol, without a retry.
pub(crate) async fn make_honest_calls(node: &Node, key: &Credentials) {
    let mut grpc = RawClient::connect(&node.grpc, Some(key)).await;
    send(&mut grpc, "good-q", 1_000).await.expect("the honest send succeeds");
    consume(&mut grpc, "good-q", 1).await;

    let mut http = HttpClient::connect(&node.http).await;
    let mut post = async |request: String| {
        let answer = http.call(&request).await;
        let body: Value = serde_json::from_str(&answer.body).unwrap_or_default();
        assert!(answer.status == 200 && body["code"].as_u64().unwrap_or(0) == 0, "{answer:?}");
        body
    };
    let sqs = |action, mut body: Value| {
        body["QueueUrl"] = json!("good-q");
        sqs(key, &node.http, action, &body.to_string())
    };
    post(sqs("SendMessage", json!({"MessageBody": "x", "MessageGroupId": "g"}))).await;
    let received = post(sqs("ReceiveMessage", json!({}))).await;
    let handle = received["Messages"][0]["ReceiptHandle"].as_str().expect("a message");
    post(sqs("DeleteMessage", json!({"ReceiptHandle": handle}))).await;

    let cmq = |action: &str| cmq(key, &node.http, &format!("queueName=good-q&Action={action}"));
    post(cmq("SendMessage&msgBody=x")).await;
    let received = post(cmq("ReceiveMessage")).await;
    let handle = received["receiptHandle"].as_str().expect("a message");
    post(cmq(&format!("DeleteMessage&receiptHandle={handle}"))).await;

    let mut tcp = TcpClient::log_in(key, &node.tcp).await.expect("log in");
    let mut call = async |command, field| {
        let response = tcp.call(command, &[bytes_field(1, "good-q"), field]).await.expect("call");
        assert_eq!(response.result, 0, "{response:?}");
        response.message
    };
    call(TcpCommand::SEND, bytes_field(2, "x")).await;
    let message = call(TcpCommand::PULL, Vec::new()).await.expect("a message");
    call(TcpCommand::DELETE, number_field(2, message.receipt_handle)).await;
}

async fn oversize_grpc(node: Node, key: Credentials) {
    let mut client = RawClient::connect(&node.grpc, Some(&key)).await;
    for call in grpc_calls() {
        for request in call.oversized.into_iter().chain([call.valid]) {
            let Err(status) = client.call(&call.name, request.into()).await else { continue };
            let is_broken = match outcome_of(&status) {
                Outcome::Unknown(_) => matches!(
                    status.code(),
                    Code::Internal | Code::Unknown | Code::Unavailable | Code::Cancelled
                ),
                Outcome::Refused { .. } | Outcome::NotApplied(_) => false,
            };
            let text = status.message();
            assert!(!is_broken && text.len() < MAX_ERROR_BYTES, "{}: {text:.300}", call.name);
        }
    }
}

async fn oversize_http(node: Node, key: Credentials) {
    let (host, mut requests) = (&node.http, Vec::new());
    for call in sqs_calls() {
        let sign = |body: &String| (call.name.clone(), sqs(&key, host, &call.name, body));
        requests.extend(call.oversized.iter().chain([&call.valid]).map(sign));
    }
    for (calls, sign) in [(sns_calls(), sns as fn(_, _, &str) -> _), (cmq_calls(), cmq)] {
        for call in calls {
            let sign = |pairs: &String| (call.name.clone(), sign(&key, host, pairs));
            requests.extend(call.oversized.iter().chain([&call.valid]).map(sign));
        }
    }
    for (action, request) in requests {
        let answer = HttpClient::connect(host).await.call(&request).await;
        let (status, body) = (answer.status, answer.body);
        let is_broken = !(200..500).contains(&status) || body.starts_with(r#"{"code":6000"#);
        let is_error = status != 200 || body.contains(r#""code":4"#);
        let is_long = is_error && body.len() >= MAX_ERROR_BYTES;
        assert!(!is_broken && !is_long, "{action}: {status}, {} bytes: {body:.300}", body.len());
    }
}

async fn oversize_tcp(node: Node, key: Credentials) {
    let mut client = TcpClient::log_in(&key, &node.tcp).await.expect("log in");
    for call in tcp_calls() {
        for frame in call.oversized.iter().chain([&call.valid]) {
            client.stream.write_all(frame).await.expect("write");
            let response = client.read().await.expect("a response");
            let is_broken = response.result == 6_000 || response.error.len() >= MAX_ERROR_BYTES;
            assert!(!is_broken, "{}: {:.300}", call.name, response.error);
        }
    }
}

/// Takes queues, message groups, sessions and bytes until it is refused, or has many.
async fn hoard(mut client: RawClient, number: usize) {
    let queue = format!("evil-{}", number % 10);
    let _ = create(&mut client, &queue).await;
    let message = |index| {
        let name = format!("{number}-{index}");
        NewMessage { body: "x".into(), group: name.clone(), tenant: name, ..Default::default() }
    };
    let messages = (0..128).map(message).collect();
    let groups = SendRequest { queue: queue.clone(), messages, ..Default::default() };
    let _ = call!(client, "Send", groups).await;
    for bytes in [60_000; 10].into_iter().chain([2 << 20]) {
        let _ = send(&mut client, &queue, bytes).await;
        let _ = call!(client, "OpenSession", OpenSessionRequest { shard: 1 }).await;
    }
}

async fn publish(client: &mut RawClient, topic: &str, count: usize) {
    let messages = vec![NewPublication { body: "x".into(), ..Default::default() }; count];
    let request = PublishRequest { topic: topic.to_owned(), messages, ..Default::default() };
    client
        .call("/tercet.queue.v1.Topics/Publish", request.encode_to_vec().into())
        .await
        .expect("publish");
}

/// Asks for more pushes than the node has memory for, to a subscriber that never responds. Returns
/// their connections once the team has its share.
async fn stall_pushes(node: &SingleNode, client: &mut RawClient) -> (TcpListener, Vec<TcpStream>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let url = format!("http://{}/", listener.local_addr().expect("an address"));
    // Each push counts with 1 MiB, and a subscription has 16 at a time.
    for topic in ["evil-slow1", "evil-slow2", "evil-slow3"] {
        operate(node, &["topic", "create", topic, "--max-message-bytes", "1048576"]);
        for name in ["a", "b", "c", "d", "e", "f"] {
            operate(
                node,
                &["subscription", "create", topic, name, "--url", &url, "--format", "cmq"],
            );
        }
        publish(client, topic, 16).await;
    }
    let mut pushes = Vec::new();
    while pushes.len() < 128 {
        let accepted = timeout(Duration::from_secs(60), listener.accept()).await;
        pushes.push(accepted.expect("a push arrives").expect("accept").0);
    }
    (listener, pushes)
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn one_team_does_its_worst_with_every_call_and_no_call_of_another_fails() {
    raise_open_file_limit();
    let server = SingleNode::with_keys(&[]).wait_until_ready();
    let [evil, good] = ["evil", "good"]
        .map(|team| create_key(&server, &["--grant", &format!("{team}-*=send,receive,manage")]));
    let mut webhook = WebhookReceiver::listen(200).await;
    create_targets(&server);
    for line in [
        "quota set evil-* --queues 10 --stored-bytes 20000000",
        "queue create evil-idle",
        "queue create good-q",
        "topic create good-t",
        &format!("subscription create good-t s --format cmq --url {}", webhook.url),
    ] {
        operate_line(&server, line);
    }
    let (node, before) = (Node::of(&server), server.resident_bytes());
    let mut attacker = RawClient::connect(&node.grpc, Some(&evil)).await;
    let mut honest = RawClient::connect(&node.grpc, Some(&good)).await;

    let _pushes = stall_pushes(&server, &mut attacker).await;
    publish(&mut honest, "good-t", 1).await;
    // The stalled pushes end after 15 s.
    timeout(Duration::from_secs(10), webhook.next()).await.expect("the honest push does not wait");

    let mut polls = JoinSet::new();
    for protocol in Protocol::ALL.repeat(POLLS_PER_PROTOCOL) {
        polls.spawn(poll_as(evil.clone(), protocol, node.clone(), "evil-idle"));
    }
    let mut attacks = JoinSet::new();
    attacks.spawn(oversize_grpc(node.clone(), evil.clone()));
    attacks.spawn(oversize_http(node.clone(), evil.clone()));
    attacks.spawn(oversize_tcp(node.clone(), evil.clone()));
    // The quota would refuse the oversized requests before their other checks, so this comes last.
    for numbers in [0..0, 0..50] {
        for number in numbers {
            attacks.spawn(hoard(attacker.clone(), number));
        }
        while !attacks.is_empty() {
            make_honest_calls(&node, &good).await;
            while let Some(attack) = attacks.try_join_next() {
                attack.expect("each hostile call gets a proper answer");
            }
        }
    }
    create(&mut honest, "good-2").await.expect("the honest team has room");
    call!(honest, "OpenSession", OpenSessionRequest { shard: 1 }).await.expect("open a session");
    assert_eq!(list(&server, "quota")[0]["queues"], 10);
    assert!(server.resident_bytes() < before + 256 * MIB);
    assert!(!server.log().contains("panicked") && !server.log().contains("ERROR"));
}

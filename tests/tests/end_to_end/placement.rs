//! Groups that live on some of the nodes: a cluster of three grows to five while programs send, every group keeps three copies,
//! and every door of every node serves every queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::queue::v1::queue_client::QueueClient;
use proto::queue::v1::{
    AckRequest, ConfirmHalfRequest, GetQueueRequest, ReceiveRequest, SendRequest, TransactionPolicy,
};
use queue_client::{Client, ClientConfig, NewMessage, QueueAttributes, Receive};
use serde_json::Value;
use tests::local::LocalCluster;
use tonic::transport::Endpoint;

use crate::hostile::{cmq, fate, signed};
use crate::operators::{QUEUES, Traffic, drain, must};

/// Queues that only this test's own calls use: of two that are made one after the other, each stands in another group.
const QUIET: [&str; 2] = ["quiet-0", "quiet-1"];

/// A queue in two parts, each in a group of its own.
const WIDE: &str = "wide";

/// The nodes that hold each queue group.
pub(crate) fn holders(cluster: &LocalCluster) -> BTreeMap<u64, BTreeSet<String>> {
    let output = cluster.run(&["cluster", "status", "-o", "json"]);
    let status: Value = serde_json::from_slice(&output.stdout).expect("the status is JSON");
    let groups = status["placement"].as_array().expect("it says who holds what");
    let names = |group: &Value| {
        let voters = group["voters"].as_array().expect("a list").iter();
        voters.filter_map(|node| node.as_str().map(str::to_owned)).collect()
    };
    groups.iter().map(|group| (group["group"].as_u64().expect("a number"), names(group))).collect()
}

/// The body of an answer of CMQ's API; it must be a yes.
async fn said(http: &str, pairs: &str) -> Value {
    let answer = cmq(http, signed(http, pairs).as_bytes()).await;
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    let body: Value =
        serde_json::from_str(body).unwrap_or_else(|error| panic!("{pairs}: {error}: {answer}"));
    assert_eq!(body["code"], 0, "{http}: {pairs}: {body}");
    body
}

/// Every verb that reads goes its own way where the group is not held: through one node alone, CMQ's API and gRPC both.
async fn serves(grpc: &str, http: &str) {
    let client = Client::connect(ClientConfig::new([grpc])).await.expect("the node serves");
    for queue in QUIET {
        let found = said(http, &format!("Action=GetQueueAttributes&queueName={queue}")).await;
        assert_eq!(found["queueName"], queue);
        said(http, &format!("Action=SetQueueAttributes&queueName={queue}&pollingWaitSeconds=1"))
            .await;
        said(http, &format!("Action=SendMessage&queueName={queue}&msgBody=hello")).await;
        let taken =
            said(http, &format!("Action=ReceiveMessage&queueName={queue}&pollingWaitSeconds=3"))
                .await;
        assert_eq!(taken["msgBody"], "hello", "{taken}");
        let handle = taken["receiptHandle"].as_str().expect("a handle");
        said(http, &format!("Action=DeleteMessage&queueName={queue}&receiptHandle={handle}")).await;

        let message = NewMessage { body: Bytes::from_static(b"hello"), ..NewMessage::default() };
        client.send(queue, vec![message]).await.expect("it is sent");
        let taken = client.receive(queue, Receive::default()).await.expect("it is received");
        client.ack(queue, &[taken[0].receipt]).await.expect("it is acknowledged");
    }
    let listed = said(http, "Action=ListQueue&searchWord=quiet").await;
    assert_eq!(listed["totalCount"], QUIET.len(), "{listed}");
    assert_eq!(
        client.list_queues("quiet", "", 10).await.expect("they are listed").queues.len(),
        QUIET.len()
    );
    said(http, "Action=PublishMessage&topicName=news&msgBody=hello").await;
    let taken = said(http, "Action=ReceiveMessage&queueName=quiet-1&pollingWaitSeconds=2").await;
    let handle = taken["receiptHandle"].as_str().expect("a handle");
    said(http, &format!("Action=DeleteMessage&queueName=quiet-1&receiptHandle={handle}")).await;
}

/// A queue in parts whose groups no node need hold all of: through one node alone, for a caller who knows nothing of parts.
async fn serves_whole(grpc: &str) {
    let endpoint = Endpoint::from_shared(format!("http://{grpc}")).expect("it is an address");
    let mut node = QueueClient::new(endpoint.connect().await.expect("the node answers"));
    let (queue, mut halves) = (|| WIDE.to_owned(), Vec::new());
    for half in [false, false, true, true] {
        let message =
            NewMessage { body: Bytes::from_static(b"hello"), half, ..NewMessage::default() };
        let sent = node
            .send(SendRequest { queue: queue(), messages: vec![message], ..Default::default() })
            .await;
        let ids = sent.expect("it is sent").into_inner().ids;
        halves.extend(ids.into_iter().filter(|_| half));
    }
    let confirm = ConfirmHalfRequest { request: None, queue: queue(), ids: halves, commit: true };
    let told = node.confirm_half(confirm).await.expect("it is answered").into_inner().results;
    assert!(told.len() == 2 && told.iter().all(|result| result.refusal == 0), "{told:?}");
    let whole =
        node.get_queue(GetQueueRequest { queue: queue() }).await.expect("it is there").into_inner();
    assert_eq!(
        (whole.parts.len(), whole.counters.map(|counters| counters.visible)),
        (2, Some(4)),
        "{whole:?}"
    );
    let mut receipts = Vec::new();
    while receipts.len() < 4 {
        let call = ReceiveRequest {
            queue: queue(),
            messages_max: 4,
            wait_ms: Some(5_000),
            ..Default::default()
        };
        let taken = node.receive(call).await.expect("it is answered").into_inner().messages;
        assert!(!taken.is_empty(), "a long poll reaches every part");
        receipts.extend(taken.iter().map(|message| message.receipt));
    }
    let acked = node
        .ack(AckRequest { queue: queue(), receipts, request: None })
        .await
        .expect("it is answered");
    assert!(acked.into_inner().results.iter().all(|result| result.refusal == 0));
    let call =
        ReceiveRequest { queue: queue(), messages_max: 4, wait_ms: Some(0), ..Default::default() };
    assert!(
        node.receive(call)
            .await
            .expect("an empty queue is no failure")
            .into_inner()
            .messages
            .is_empty()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn five_nodes_hold_three_copies_of_each_group_and_each_serves_every_queue() {
    let cluster = Arc::new(LocalCluster::start(false));
    let client = Client::connect(ClientConfig::new(cluster.queue_addresses()))
        .await
        .expect("the cluster serves");
    for queue in QUEUES.into_iter().chain(QUIET) {
        client.create_queue(queue, QueueAttributes::default()).await.expect("the queue is made");
    }
    let transaction = Some(TransactionPolicy { first_query_s: 60, queries_max: 3 });
    let attributes = QueueAttributes { transaction, ..QueueAttributes::default() };
    client.create_spread_queue(WIDE, 2, attributes).await.expect("the queue is made");
    let traffic = Traffic::start(&client);
    must(&cluster, &["node", "add"]).await;
    must(&cluster, &["node", "add"]).await;
    let holders = holders(&cluster);
    assert!(holders.values().all(|nodes| nodes.len() == 3), "{holders:?}");
    assert_eq!(
        holders.values().flatten().collect::<BTreeSet<_>>().len(),
        5,
        "every node has its share: {holders:?}"
    );
    must(&cluster, &["cluster", "health"]).await;

    let file = cluster.file();
    let nodes = file["queue"].as_array().expect("the file lists the queue nodes");
    let address = |node: &Value, door: &str| node[door].as_str().expect("an address").to_owned();
    let first = address(&nodes[0], "http");
    said(&first, "Action=CreateTopic&topicName=news").await;
    let subscribe =
        "Action=Subscribe&topicName=news&subscriptionName=all&protocol=queue&endpoint=quiet-1";
    said(&first, &format!("{subscribe}&notifyContentFormat=SIMPLIFIED")).await;
    for node in nodes {
        serves(&address(node, "grpc"), &address(node, "http")).await;
        serves_whole(&address(node, "grpc")).await;
    }
    // Replicas that are written to are never at one index by themselves.
    must(&cluster, &["check", "replicas"]).await;
    let sent = traffic.end().await;
    let found = drain(&client).await;
    let lost: Vec<_> = sent.difference(&found).take(10).collect();
    assert!(lost.is_empty(), "lost: {lost:?} of {}", sent.len());
    must(&cluster, &["check", "replicas"]).await;
    misses_nobody(&first).await;

    // Who lacks a group cannot go on alone, and is told what can be done.
    let mut groups = holders.values();
    let (one, other) = (groups.next().expect("a group"), groups.next().expect("another group"));
    let node = one.difference(other).next().expect("no two groups have the same nodes");
    cluster.must(&["dev", "kill", node]);
    let refused = cluster.run(&["recover", "run", node]);
    let text = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && text.contains("restore a backup"), "{text}");
}

/// What a node's console answers.
async fn look(http: &str, what: &str) -> Value {
    let ask =
        format!("GET /console/api/{what} HTTP/1.1\r\nhost: {http}\r\nconnection: close\r\n\r\n");
    let answer = fate(http, ask.as_bytes()).await;
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    serde_json::from_str(body).unwrap_or_else(|error| panic!("{what}: {error}: {answer}"))
}

/// The console knows who is to hold each group, and compares its copies there.
async fn misses_nobody(http: &str) {
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        let (cluster, audit) = (look(http, "cluster").await, look(http, "audit").await);
        let groups = |seen: &Value| seen["groups"].as_array().cloned().unwrap_or_default();
        let holders = |group: &Value| group["members"].as_array().map_or(0, Vec::len);
        let is_directory = |group: &Value| group["group"] == 0;
        let is_known = groups(&cluster)
            .iter()
            .all(|group| holders(group) == if is_directory(group) { 5 } else { 3 });
        let is_equal = groups(&audit).iter().all(|group| group["finding"] == "agree");
        if is_known && is_equal && groups(&audit).len() > 1 {
            return;
        }
        assert!(Instant::now() < until, "{cluster} {audit}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Runs on until the status shows it.
fn wait_for(
    cluster: &LocalCluster,
    what: &str,
    is_so: impl Fn(&BTreeMap<u64, BTreeSet<String>>) -> bool,
) {
    let until = Instant::now() + Duration::from_secs(60);
    while !is_so(&holders(cluster)) {
        assert!(Instant::now() < until, "{what}: {:?}", holders(cluster));
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stands_by_takes_the_place_of_one_that_is_gone_and_nobody_is_asked() {
    let (name, seconds) = ("TERCET_REPLACE_AFTER_S", "2");
    let cluster = LocalCluster::blank();
    cluster.must_with(&["dev", "up"], name, seconds);
    cluster.must_with(&["node", "add", "--standby"], name, seconds);
    assert!(holders(&cluster).values().all(|nodes| !nodes.contains("4")), "it stands by");
    let client = Client::connect(ClientConfig::new(cluster.queue_addresses()))
        .await
        .expect("the cluster serves");
    client.create_queue("kept", QueueAttributes::default()).await.expect("the queue is made");
    let message = || vec![NewMessage { body: Bytes::from_static(b"x"), ..NewMessage::default() }];
    client.send("kept", message()).await.expect("it is sent");

    cluster.must(&["dev", "kill", "3"]);
    let full = |nodes: &BTreeSet<String>| nodes.iter().map(String::as_str).eq(["1", "2", "4"]);
    wait_for(&cluster, "its place is taken", |holders| {
        holders.len() == 2 && holders.values().all(full)
    });
    // Now another one may go, and nothing is lost.
    cluster.must(&["node", "check-stop", "2", "--wait", "30s"]);
    client.send("kept", message()).await.expect("it is sent");
    assert_eq!(
        client
            .receive("kept", Receive { messages_max: 9, ..Receive::default() })
            .await
            .expect("ok")
            .len(),
        2
    );

    // Who comes back finds his place taken, and stands by.
    cluster.must(&["dev", "start", "3"]);
    cluster.heals();
    wait_for(&cluster, "nothing moves back", |holders| holders.values().all(full));
}

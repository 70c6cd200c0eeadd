//! Counts the work of three nodes for a call of SQS, so that no change loses speed unnoticed.
//!
//! The calls go to all nodes in turn, so two of three are forwarded. Many run at once, are batched
//! and share log entries, as on a busy server. The counts include the simulated sockets, but not
//! the content of the simulated files.
//!
//! If a change lowers a count, lower its bound. A failure prints the counts.

use std::cell::RefCell;
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tokio::runtime::Handle;

use super::queues::{parameter, subscribe_with};
use super::sdk::{Sdk, queue_arn, topic_arn};
use crate::harness::allocations::count_allocations;
use crate::harness::cluster::Cluster;
use crate::harness::http_client::HttpClient;
use crate::harness::plan::ClusterPlan;
use crate::harness::server::Server;
use crate::harness::world::{Summary, run_world};

const CLIENTS: u64 = 90;
const QUEUE: &str = "orders";
/// The copies of a body follow from the difference between these sizes.
const BODY_BYTES: usize = 1_000;
const LARGER_BODY_BYTES: usize = 3_000;

/// The work for one call.
#[derive(Clone, Copy, Debug)]
struct Cost {
    allocations: u64,
    allocated_bytes: u64,
    /// The tasks that a hundred calls spawn.
    tasks_per_100: u64,
}

/// The most that a call may take.
struct Bounds {
    action: &'static str,
    allocations: u64,
    /// How many bytes are allocated for each byte of the body. A copy into a reused buffer does not
    /// count.
    copies: u64,
    tasks_per_100: u64,
}

const BOUNDS: [Bounds; 3] = [
    Bounds { action: "SendMessage", allocations: 78, copies: 14, tasks_per_100: 20 },
    Bounds { action: "ReceiveMessage", allocations: 88, copies: 10, tasks_per_100: 20 },
    Bounds { action: "DeleteMessage", allocations: 68, copies: 2, tasks_per_100: 20 },
];

/// Runs `check` with three healthy nodes, and clients that call them in turn.
fn with_clients(check: impl AsyncFnOnce(&[Sdk<'static>]) + Send + 'static) {
    let report = run_world(1, String::new(), async move |world| {
        let cluster = Cluster::start(&world, ClusterPlan::quiet(Server::Queue, 2, Duration::ZERO));
        cluster.wait_until_healthy().await.expect("the cluster starts");
        let clients: Vec<_> = (0..CLIENTS).map(|client| Sdk::of_node(client % 3 + 1)).collect();
        check(&clients).await;
        Summary::default()
    });
    assert!(report.violations.is_empty(), "{report}");
}

/// Each client makes one call, with its parameters. Returns the results too.
async fn call_all(clients: &[Sdk<'_>], action: &str, parameters: Vec<Value>) -> (Cost, Vec<Value>) {
    let results = RefCell::new(Vec::new());
    let calls = clients.iter().zip(parameters).map(async |(client, parameters)| {
        let reply = client.sqs(action, QUEUE, parameters).await;
        assert!(reply.result.is_ok(), "{action}: {:?}", reply.result);
        results.borrow_mut().push(reply.json());
    });
    let metrics = Handle::current().metrics();
    let tasks_before = metrics.spawned_tasks_count();
    let allocations = count_allocations(async { drop(join_all(calls).await) }).await;
    let cost = Cost {
        allocations: allocations.count / CLIENTS,
        allocated_bytes: allocations.bytes / CLIENTS,
        tasks_per_100: (metrics.spawned_tasks_count() - tasks_before) * 100 / CLIENTS,
    };
    (cost, results.take())
}

/// The costs of a send, a receive and a delete.
async fn measure(clients: &[Sdk<'_>], body_bytes: usize) -> [Cost; 3] {
    let send = json!({"MessageBody": "x".repeat(body_bytes)});
    let (send, _) = call_all(clients, "SendMessage", vec![send; clients.len()]).await;
    let receive = json!({"WaitTimeSeconds": 20});
    let (receive, results) =
        call_all(clients, "ReceiveMessage", vec![receive; clients.len()]).await;
    let deletes =
        results.iter().map(|it| json!({"ReceiptHandle": it["Messages"][0]["ReceiptHandle"]}));
    let (delete, _) = call_all(clients, "DeleteMessage", deletes.collect()).await;
    [send, receive, delete]
}

#[test]
fn a_call_stays_within_its_allocations_copies_and_tasks() {
    with_clients(async |clients| {
        clients[0].sqs("CreateQueue", QUEUE, json!({})).await.result.expect("a queue");
        // Connections and buffers are made in the first rounds.
        for _ in 0..3 {
            measure(clients, LARGER_BODY_BYTES).await;
        }
        let usual = measure(clients, BODY_BYTES).await;
        let larger = measure(clients, LARGER_BODY_BYTES).await;

        let mut exceeded = Vec::new();
        for ((bounds, usual), larger) in BOUNDS.iter().zip(usual).zip(larger) {
            let extra_bytes = larger.allocated_bytes.saturating_sub(usual.allocated_bytes);
            let copies = extra_bytes.div_ceil((LARGER_BODY_BYTES - BODY_BYTES) as u64);
            eprintln!("{}: {usual:?}, {copies} copies", bounds.action);

            if usual.allocations > bounds.allocations
                || copies > bounds.copies
                || usual.tasks_per_100 > bounds.tasks_per_100
            {
                exceeded.push(bounds.action);
            }
        }
        assert!(exceeded.is_empty(), "these exceed their bounds: {exceeded:?}");
    });
}

/// The signatures that all nodes have made.
async fn signature_count() -> u64 {
    let mut count = 0;
    for node in 1..=3 {
        let address = Server::Queue.http_address(node);
        let request = http::Request::get("/metrics").header("host", address.to_string());
        let request = request.body(bytes::Bytes::new()).expect("the request is valid");
        let page = HttpClient::new(address).send(request).await.expect("the node answers");
        let page = String::from_utf8_lossy(page.body()).into_owned();
        let value = page.lines().find_map(|line| {
            line.strip_prefix("tercet_notification_signatures_total ")?.parse::<u64>().ok()
        });
        count += value.expect("the metric exists");
    }
    count
}

#[test]
fn a_notification_is_signed_once_and_before_its_first_receive() {
    const MESSAGES: u64 = 6;
    with_clients(async |clients| {
        let queues = ["a", "b", "c"];
        clients[0].sns("CreateTopic", &[parameter("Name", "news")]).await.result.expect("a topic");
        for queue in queues {
            clients[0].sqs("CreateQueue", queue, json!({})).await.result.expect("a queue");
            let raw = [("RawMessageDelivery", "false")];
            let subscribed = subscribe_with(&clients[0], "news", queue_arn(queue), &raw).await;
            subscribed.expect("a subscription");
        }
        for (number, client) in (0..MESSAGES).zip(clients) {
            let mut parameters = vec![
                parameter("TopicArn", topic_arn("news")),
                parameter("Message", number.to_string()),
            ];
            if number % 2 == 1 {
                parameters.extend([
                    parameter("Subject", "odd"),
                    parameter("MessageAttributes.entry.1.Name", "parity"),
                    parameter("MessageAttributes.entry.1.Value.DataType", "String"),
                    parameter("MessageAttributes.entry.1.Value.StringValue", "1"),
                ]);
            }
            client.sns("Publish", &parameters).await.result.expect("it is published");
        }
        assert_eq!(signature_count().await, MESSAGES);
        for (queue, client) in queues.into_iter().zip(clients) {
            for _ in 0..MESSAGES {
                let reply =
                    client.sqs("ReceiveMessage", queue, json!({"WaitTimeSeconds": 5})).await;
                let body = reply.json()["Messages"][0]["Body"].to_string();
                assert!(body.contains("SigningCertURL"), "{body}");
            }
        }
        assert_eq!(signature_count().await, MESSAGES);
    });
}

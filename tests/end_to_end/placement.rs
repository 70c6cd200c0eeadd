//! Shards that have replicas on only some of the nodes. A cluster grows from three nodes to
//! five under load. Each shard keeps three replicas, and each node serves each queue over gRPC and
//! over the HTTP API of Tencent's CMQ.
//!
//! A second test covers the standby node, which hosts no queue shard until it replaces a dead node.
//! A third adds shards to a cluster with zones.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::Value;
use tercet_client::{Client, ClientConfig, NewMessage, QueueAttributes, Receive};
use tercet_proto::queue::v1::queue_client::QueueClient;
use tercet_proto::queue::v1::{ConfirmHalfRequest, GetQueueRequest, TransactionPolicy};
use tercet_tests::local::{LocalCluster, binary, output_text};
use tercet_wait::{Wait, lazy, wait_until};
use tonic::transport::Endpoint;

use crate::hostile::{post_cmq, send_until_closed, sign_cmq};
use crate::operations::run_blocking;
use crate::traffic::{QUEUES, Traffic, drain};

/// Queues without background traffic. Queues created in succession are in different shards.
const IDLE_QUEUES: [&str; 2] = ["quiet-0", "quiet-1"];

/// A queue that takes half messages.
const TRANSACTIONAL_QUEUE: &str = "halves";

/// The voters of each queue shard.
pub(crate) fn voters_by_shard(cluster: &LocalCluster) -> BTreeMap<u64, BTreeSet<String>> {
    let status = cluster.run_json(&["cluster", "status"]);
    let shards = status["placement"].as_array().expect("placement in the status");
    let names = |shard: &Value| {
        let voters = shard["voters"].as_array().expect("JSON array").iter();
        voters.filter_map(|node| node.as_str().map(str::to_owned)).collect()
    };
    shards.iter().map(|shard| (shard["shard"].as_u64().expect("number"), names(shard))).collect()
}

/// Makes a CMQ call that must succeed. Returns the response body.
async fn cmq_ok(http: &str, pairs: &str) -> Value {
    let response = post_cmq(http, sign_cmq(http, pairs).as_bytes()).await;
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    let body: Value =
        serde_json::from_str(body).unwrap_or_else(|error| panic!("{pairs}: {error}: {response}"));
    assert_eq!(body["code"], 0, "{http}: {pairs}: {body}");
    body
}

/// Uses the queues through one node, over CMQ and gRPC. The node forwards the calls for shards that
/// it does not host.
async fn check_node(grpc: &str, http: &str) {
    let client = Client::connect(ClientConfig::new([grpc])).await.expect("connect");
    for queue in IDLE_QUEUES {
        let result = cmq_ok(http, &format!("Action=GetQueueAttributes&queueName={queue}")).await;
        assert_eq!(result["queueName"], queue);
        cmq_ok(http, &format!("Action=SetQueueAttributes&queueName={queue}&pollingWaitSeconds=1"))
            .await;
        cmq_ok(http, &format!("Action=SendMessage&queueName={queue}&msgBody=hello")).await;
        let received =
            cmq_ok(http, &format!("Action=ReceiveMessage&queueName={queue}&pollingWaitSeconds=3"))
                .await;
        assert_eq!(received["msgBody"], "hello", "{received}");
        let handle = received["receiptHandle"].as_str().expect("receipt handle");
        cmq_ok(http, &format!("Action=DeleteMessage&queueName={queue}&receiptHandle={handle}"))
            .await;

        let message = NewMessage { body: Bytes::from_static(b"hello"), ..NewMessage::default() };
        client.send(queue, vec![message]).await.expect("send");
        let received = client.receive(queue, Receive::default()).await.expect("receive");
        client.ack(queue, &[&received[0].receipt]).await.expect("ack");
    }
    let listed = cmq_ok(http, "Action=ListQueue&searchWord=quiet").await;
    assert_eq!(listed["totalCount"], IDLE_QUEUES.len(), "{listed}");
    assert_eq!(
        client.list_queues("quiet", "", 10).await.expect("list the queues").queues.len(),
        IDLE_QUEUES.len()
    );
    cmq_ok(http, "Action=PublishMessage&topicName=news&msgBody=hello").await;
    let received =
        cmq_ok(http, "Action=ReceiveMessage&queueName=quiet-1&pollingWaitSeconds=2").await;
    let handle = received["receiptHandle"].as_str().expect("receipt handle");
    cmq_ok(http, &format!("Action=DeleteMessage&queueName=quiet-1&receiptHandle={handle}")).await;
}

/// Uses the transactional queue through one node with a plain gRPC client. The node may not host
/// the queue's shard; it forwards the calls.
async fn check_transactional_queue(client: &Client, grpc: &str) {
    let endpoint = Endpoint::from_shared(format!("http://{grpc}")).expect("address");
    let mut node = QueueClient::new(endpoint.connect().await.expect("connect"));
    let queue = || TRANSACTIONAL_QUEUE.to_owned();
    let mut half_ids = Vec::new();
    // Send two ordinary messages and two half messages, which stay invisible until they are
    // committed.
    for half in [false, false, true, true] {
        let message =
            NewMessage { body: Bytes::from_static(b"hello"), half, ..NewMessage::default() };
        let ids = client.send(TRANSACTIONAL_QUEUE, vec![message]).await.expect("send").ids;
        half_ids.extend(ids.into_iter().filter(|_| half));
    }
    let confirm = ConfirmHalfRequest { request: None, queue: queue(), ids: half_ids, commit: true };
    let results = node.confirm_half(confirm).await.expect("call").into_inner().results;
    assert!(results.len() == 2 && results.iter().all(|result| result.refusal == 0), "{results:?}");
    let described = node
        .get_queue(GetQueueRequest { queue: queue() })
        .await
        .expect("get the queue")
        .into_inner();
    assert_eq!(described.counters.map(|counters| counters.visible), Some(4), "{described:?}");
    let received = client.receive(TRANSACTIONAL_QUEUE, Receive::default()).await.expect("receive");
    let receipts: Vec<_> = received.iter().map(|message| message.receipt.clone()).collect();
    let results = client.ack(TRANSACTIONAL_QUEUE, &receipts).await.expect("ack");
    assert!(results.len() == 4 && results.iter().all(|result| result.refusal == 0), "{results:?}");
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn five_nodes_keep_three_replicas_per_shard_and_each_serves_all_queues() {
    let cluster = Arc::new(LocalCluster::start());
    let client = cluster.client().await;
    for queue in QUEUES.into_iter().chain(IDLE_QUEUES) {
        client.create_queue(queue, QueueAttributes::default()).await.expect("create the queue");
    }
    let transaction = Some(TransactionPolicy { first_check_s: 60, max_checks: 3 });
    let attributes = QueueAttributes { transaction, ..QueueAttributes::default() };
    client.create_queue(TRANSACTIONAL_QUEUE, attributes).await.expect("create the queue");
    let traffic = Traffic::start(&client);
    run_blocking(&cluster, &["node", "add"]).await;
    run_blocking(&cluster, &["node", "add"]).await;
    let replicas = voters_by_shard(&cluster);
    assert!(replicas.values().all(|nodes| nodes.len() == 3), "{replicas:?}");
    assert_eq!(
        replicas.values().flatten().collect::<BTreeSet<_>>().len(),
        5,
        "a node has no replica: {replicas:?}"
    );
    run_blocking(&cluster, &["cluster", "status"]).await;

    let file = cluster.cluster_file();
    let nodes = file["queue"].as_array().expect("list of nodes");
    let address =
        |node: &Value, protocol: &str| node[protocol].as_str().expect("address").to_owned();
    let first_http = address(&nodes[0], "http");
    cmq_ok(&first_http, "Action=CreateTopic&topicName=news").await;
    let subscribe =
        "Action=Subscribe&topicName=news&subscriptionName=all&protocol=queue&endpoint=quiet-1";
    cmq_ok(&first_http, &format!("{subscribe}&notifyContentFormat=SIMPLIFIED")).await;
    for node in nodes {
        check_node(&address(node, "grpc"), &address(node, "http")).await;
        check_transactional_queue(&client, &address(node, "grpc")).await;
    }
    // Under load the replicas are at different indexes, so the check has to align them.
    run_blocking(&cluster, &["check", "replicas"]).await;
    let sent = traffic.stop().await;
    let received = drain(&client).await;
    let lost: Vec<_> = sent.difference(&received).take(10).collect();
    assert!(lost.is_empty(), "lost: {lost:?} of {}", sent.len());
    run_blocking(&cluster, &["check", "replicas"]).await;
    check_console(&first_http).await;
}

/// Gets a resource of the console's API.
pub(crate) async fn console_api(http: &str, what: &str) -> Value {
    let request =
        format!("GET /console/api/{what} HTTP/1.1\r\nhost: {http}\r\nconnection: close\r\n\r\n");
    let response = send_until_closed(http, request.as_bytes()).await;
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    serde_json::from_str(body).unwrap_or_else(|error| panic!("{what}: {error}: {response}"))
}

/// Waits until the console shows all members of each shard and reports equal replicas.
async fn check_console(http: &str) {
    let wait = Wait::up_to(Duration::from_secs(60)).every(Duration::from_millis(100));
    loop {
        let (cluster, audit) =
            (console_api(http, "cluster").await, console_api(http, "audit").await);
        let shards = |view: &Value| view["shards"].as_array().cloned().unwrap_or_default();
        let member_count = |shard: &Value| shard["members"].as_array().map_or(0, Vec::len);
        // Shard 0 is the directory, which maps queue names to shards. All five nodes host it.
        let is_directory = |shard: &Value| shard["shard"] == 0;
        let is_complete = shards(&cluster)
            .iter()
            .all(|shard| member_count(shard) == if is_directory(shard) { 5 } else { 3 });
        let is_equal = shards(&audit).iter().all(|shard| shard["result"] == "equal");
        if is_complete && is_equal && shards(&audit).len() > 1 {
            return;
        }
        wait.sleep(format!("{cluster} {audit}")).await;
    }
}

/// Waits until `condition` holds for the placement.
fn wait_for_placement(
    cluster: &LocalCluster,
    what: &str,
    condition: impl Fn(&BTreeMap<u64, BTreeSet<String>>) -> bool,
) {
    let wait = Wait::up_to(Duration::from_secs(60)).every(Duration::from_millis(100));
    while !condition(&voters_by_shard(cluster)) {
        wait.sleep_blocking(lazy(|| format!("waiting for {what}: {:?}", voters_by_shard(cluster))));
    }
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn standby_node_replaces_a_dead_node_automatically() {
    let env = [("TERCET_REPLACE_AFTER_S", "2")];
    let cluster = LocalCluster::empty();
    cluster.run_ok_with_env(&["dev", "up"], &env);
    cluster.run_ok_with_env(&["node", "add", "--standby"], &env);
    assert!(
        voters_by_shard(&cluster).values().all(|nodes| !nodes.contains("4")),
        "the standby has replicas"
    );
    let client = cluster.client().await;
    client.create_queue("kept", QueueAttributes::default()).await.expect("create the queue");
    let message = || vec![NewMessage { body: Bytes::from_static(b"x"), ..NewMessage::default() }];
    client.send("kept", message()).await.expect("send");

    cluster.run_ok(&["dev", "kill", "3"]);
    let is_replaced =
        |nodes: &BTreeSet<String>| nodes.iter().map(String::as_str).eq(["1", "2", "4"]);
    wait_for_placement(&cluster, "the replacement", |replicas| {
        replicas.len() == 2 && replicas.values().all(is_replaced)
    });
    // The shards have three replicas again, so another node may stop.
    cluster.run_ok(&["node", "check-stop", "2", "--wait", "30s"]);
    client.send("kept", message()).await.expect("send");
    assert_eq!(
        client
            .receive("kept", Receive { max_messages: 9, ..Receive::default() })
            .await
            .expect("receive")
            .len(),
        2
    );

    // The replaced node returns as a standby.
    cluster.run_ok(&["dev", "start", "3"]);
    cluster.wait_until_healthy();
    wait_for_placement(&cluster, "an unchanged placement", |replicas| {
        replicas.values().all(is_replaced)
    });
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn shards_are_added_under_load_take_busy_queues_and_survive_a_zone() {
    let cluster = Arc::new(LocalCluster::empty());
    let up = ["dev", "up", "--nodes", "6", "--zones", "3", "--queue-shards", "1"];
    cluster.run_ok_with_env(&up, &[("TERCET_REPLACE_AFTER_S", "2")]);
    let client = cluster.client().await;
    for queue in QUEUES {
        client.create_queue(queue, QueueAttributes::default()).await.expect("create the queue");
    }
    let (traffic, mut since) = (Traffic::start(&client), Instant::now());
    traffic.check_gap("no operation", &mut since).await;
    let crowded = cluster.run(&["shard", "add", "--on", "1,4,2"]);
    assert!(String::from_utf8_lossy(&crowded.stderr).contains("zone z1 would hold a majority"));
    run_blocking(&cluster, &["shard", "add"]).await;
    let replicas = voters_by_shard(&cluster);
    assert!(replicas[&1].is_disjoint(&replicas[&2]), "{replicas:?}");
    run_blocking(&cluster, &["shard", "rebalance"]).await;
    let status = cluster.run_json(&["cluster", "status"]);
    let queues = status["queues"].as_array().expect("list of queues");
    let shards: BTreeSet<_> = queues.iter().filter_map(|queue| queue["shard"].as_u64()).collect();
    assert_eq!(shards, [1, 2].into(), "no busy queue has moved: {status}");
    run_blocking(&cluster, &["shard", "move", "2", "--to", "4,5,6"]).await;
    run_blocking(&cluster, &["shard", "move", "1", "--to", "1,2,3"]).await;
    traffic.check_gap("adding and moving", &mut since).await;

    let has_files =
        |shard: u64, node: &u64| cluster.path().join(format!("{node}/shard-{shard}")).exists();
    wait_for_placement(&cluster, "files on the members only", |replicas| {
        replicas.iter().all(|(shard, voters)| {
            (1..=6).all(|node| has_files(*shard, &node) == voters.contains(&node.to_string()))
        })
    });
    assert!(!cluster.run_ok(&["cluster", "status"]).contains("zone"));

    // Zone z1 has both leaders. Its replicas are not replaced, because that would crowd another.
    let replicas = voters_by_shard(&cluster);
    for node in ["1", "4"] {
        cluster.run_ok(&["dev", "kill", node]);
    }
    traffic.check_gap("the loss of a zone", &mut since).await;
    client.create_queue("late", QueueAttributes::default()).await.expect("the directory serves");
    let sent = traffic.stop().await;
    let received = drain(&client).await;
    let lost: Vec<_> = sent.difference(&received).take(10).collect();
    assert!(lost.is_empty(), "lost: {lost:?} of {}", sent.len());
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(voters_by_shard(&cluster), replicas);

    // A node of that zone takes the replica of the other one.
    cluster.run_ok(&["dev", "start", "4"]);
    wait_for_placement(&cluster, "the replacement", |replicas| {
        replicas.get(&1).is_some_and(|voters| voters.iter().eq(["2", "3", "4"]))
    });
}

#[cfg(feature = "slow")]
#[test]
fn a_cluster_grows_past_sixteen_shards_and_warns_if_a_zone_has_a_majority() {
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--zones", "2", "--queue-shards", "16"]);
    cluster.run_ok(&["shard", "add"]);
    let health = cluster.run_ok(&["cluster", "status", "--wait", "30s"]);
    assert!(health.contains("queue shard 17: zone z1 holds a majority"), "{health}");
}

#[cfg(feature = "slow")]
#[test]
fn a_change_of_the_nodes_that_gives_a_zone_a_majority_has_to_be_forced() {
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--zones", "3", "--queue-shards", "1"]);
    // Nodes 1 and 4 are in zone z1.
    cluster.run_ok(&["node", "add", "--standby"]);
    let (before, address) = (voters_by_shard(&cluster), cluster.queue_addresses().remove(3));
    let replace = ["node", "replace", "2", "--address", &address, "--yes"];
    for command in [&["node", "remove", "2", "--yes"][..], &replace] {
        let output = cluster.run(command);
        let text = output_text(&output);
        assert!(!output.status.success() && text.contains("z1 would hold a majority"), "{text}");
        assert_eq!(voters_by_shard(&cluster), before);
    }
    cluster.run_ok(&[&replace[..], &["--force"]].concat());
    assert!(voters_by_shard(&cluster)[&1].iter().eq(["1", "3", "4"]));
    let health = output_text(&cluster.run(&["cluster", "status"]));
    assert!(health.contains("zone z1 holds a majority") && !health.contains("node 2"), "{health}");
}

/// Fills a socket with spaces, so that the next write to it waits for a read.
fn fill(mut writer: UnixStream) {
    writer.set_nonblocking(true).expect("set the mode");
    while writer.write(&[b' '; 1_024]).is_ok() {}
    writer.set_nonblocking(false).expect("set the mode");
}

#[cfg(feature = "slow")]
#[test]
fn a_move_says_that_one_of_its_new_members_has_died() {
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--nodes", "6", "--queue-shards", "1"]);
    let old = voters_by_shard(&cluster).remove(&1).expect("the shard has voters");
    let new: Vec<String> =
        (1..=6).map(|it| it.to_string()).filter(|it| !old.contains(it)).collect();
    // The node that is added first is not the new leader, so no later step needs it.
    let to = new.iter().rev().cloned().collect::<Vec<_>>().join(",");
    let (progress, stderr) = UnixStream::pair().expect("a pair of sockets");
    let mut moving = Command::new(binary("tercet"))
        .args(["shard", "move", "1", "--to", &to, "--dir"])
        .arg(cluster.path())
        .stderr(OwnedFd::from(stderr.try_clone().expect("a second descriptor")))
        .spawn()
        .expect("run tercet");
    // After it has named its cluster, the command cannot end before its progress is read.
    let mut progress = BufReader::new(progress);
    progress.read_line(&mut String::new()).expect("read the name of the cluster");
    fill(stderr);
    let replica = cluster.path().join(&new[0]).join("shard-1");
    wait_until("the move begins", || replica.exists());
    cluster.run_ok(&["dev", "kill", &new[0]]);

    let mut output = String::new();
    progress.read_to_string(&mut output).expect("read the progress");
    let rest = output.trim_start();
    assert!(!moving.wait().expect("it ends").success(), "{rest}");
    assert!(rest.contains(&format!("node {} went down during the move", new[0])), "{rest}");
}

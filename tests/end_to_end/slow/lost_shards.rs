//! `tercet recover` for the queue server: a shard that has lost its majority continues from its
//! survivor, the others serve meanwhile, and the lost nodes cannot return.

use std::collections::BTreeSet;
use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::Value;
use tercet_client::{Client, NewMessage, QueueAttributes, Receive};
use tercet_proto::admin::v1::members_client::MembersClient;
use tercet_proto::admin::v1::{AddMemberRequest, PromoteMemberRequest, RemoveMemberRequest};
use tercet_tests::local::{LocalCluster, output_text};
use tercet_wait::Wait;
use tonic::Status;
use tonic::transport::Endpoint;

use crate::placement::voters_by_shard;

const MESSAGES: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `tercet`, which must end with this exit code. Returns its standard output and error.
fn expect_exit(cluster: &LocalCluster, code: i32, args: &[&str]) -> String {
    let output = cluster.run(args);
    assert_eq!(output.status.code(), Some(code), "tercet {args:?}: {}", output_text(&output));
    output_text(&output)
}

async fn create_and_fill(client: &Client, queue: &str) {
    client.create_queue(queue, QueueAttributes::default()).await.expect("create the queue");
    let message = |number| NewMessage { body: format!("{number}").into(), ..NewMessage::default() };
    for first in (0..MESSAGES).step_by(50) {
        client.send(queue, (first..first + 50).map(message).collect()).await.expect("send");
    }
}

/// The number of different messages that can be received.
async fn drain(client: &Client, queue: &str) -> usize {
    let mut bodies = BTreeSet::<Bytes>::new();
    loop {
        let options = Receive { max_messages: 64, ..Receive::default() };
        let messages = client.receive(queue, options).await.expect("receive");
        if messages.is_empty() {
            return bodies.len();
        }
        bodies.extend(messages.into_iter().map(|message| message.body));
    }
}

/// Starts a queue node with its configuration from before the recovery. Returns its log once it has
/// exited with an error.
fn start_with_old_members(cluster: &LocalCluster, old_cluster_file: &Value, node: &str) -> String {
    let nodes = old_cluster_file["queue"].as_array().expect("list of nodes");
    let field_of = |node: &Value, field: &str| node[field].as_str().unwrap_or_default().to_owned();
    let entry = nodes.iter().find(|entry| entry["node"] == node).expect("the node was a member");
    let mut command = tercet_tests::local::server("tercet");
    command.args(["--shards", "2", "--keyless", "--local-key", "--node", node]);
    for (flag, field) in [("--grpc", "grpc"), ("--http", "http"), ("--tcp", "tcp")] {
        command.args([flag, &field_of(entry, field)]);
    }
    for member in nodes {
        let member = format!("{}={}", field_of(member, "node"), field_of(member, "grpc"));
        command.args(["--member", &member]);
    }
    let log = cluster.path().join("back.log");
    let log_file = fs::File::create(&log).expect("create the log file");
    command.arg("--data").arg(cluster.path().join(node)).stdin(Stdio::null()).stderr(log_file);
    let mut child = command.spawn().expect("start the node");
    let deadline = Instant::now() + TIMEOUT;
    while child.try_wait().expect("poll the process").is_none() {
        if Instant::now() > deadline {
            child.kill().expect("kill the node");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    fs::read_to_string(&log).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_of_three_nodes_serves_alone_grows_again_and_rejects_the_lost_ones() {
    let cluster = LocalCluster::start();
    let old_cluster_file = cluster.cluster_file();
    create_and_fill(&cluster.client().await, "kept").await;
    assert!(expect_exit(&cluster, 0, &["check", "replicas"]).contains("3  equal"));

    let recover = ["recover", "--lost", "1,2", "--yes"];
    cluster.run_ok(&["dev", "kill", "1"]);
    assert!(expect_exit(&cluster, 3, &recover).contains("node 2 is running"));
    cluster.run_ok(&["dev", "kill", "2"]);
    assert!(expect_exit(&cluster, 3, &["recover", "--lost", "1"]).contains("node 2 is down"));
    let plan = expect_exit(&cluster, 0, &["recover", "--lost", "1,2", "--dry-run"]);
    assert!(
        plan.contains("shard 0 continues from node 3") && plan.contains("may be lost"),
        "{plan}"
    );
    assert!(expect_exit(&cluster, 3, &recover[..3]).contains("--yes"));
    let report = expect_exit(&cluster, 0, &recover);
    assert!(report.contains("shards recovered: 3") && report.contains("node add"), "{report}");
    assert!(expect_exit(&cluster, 0, &recover).contains("shards recovered: 0"));
    assert!(expect_exit(&cluster, 3, &["recover", "--lost", "9"]).contains("not found"));

    cluster.wait_until_healthy();
    assert!(expect_exit(&cluster, 0, &["cluster", "status"]).contains("only 1 of 3 voters"));
    let log = start_with_old_members(&cluster, &old_cluster_file, "1");
    assert!(log.contains("was given up as lost"), "{log}");

    cluster.run_ok(&["node", "add"]);
    cluster.run_ok(&["node", "add"]);
    cluster.wait_until_healthy();
    // With three replicas again, any node may die, even the recovered one.
    cluster.run_ok(&["dev", "kill", "3"]);
    assert_eq!(drain(&cluster.client().await, "kept").await, MESSAGES);
}

/// Six nodes, on which two shards have no node in common. Returns a queue of each, and the nodes of
/// the first.
async fn start_six_nodes(cluster: &LocalCluster) -> ([String; 2], Vec<String>) {
    (0..3).for_each(|_| drop(cluster.run_ok(&["node", "add", "--standby"])));
    cluster.run_ok(&["shard", "move", "2", "--to", "4,5,6"]);
    // Until a former member has deleted its replica, that would be a survivor.
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));
    while replicas_of(cluster, 2) > 3 {
        wait.sleep("a former member keeps its replica").await;
    }
    let client = cluster.client().await;
    for queue in ["first", "second"] {
        create_and_fill(&client, queue).await;
    }
    let mut queues = client.list_queues("", "", 10).await.expect("list the queues").queues;
    queues.sort_by_key(|queue| std::cmp::Reverse(queue.shard));
    assert_eq!((queues[0].shard, queues[1].shard), (2, 1));
    expect_exit(cluster, 0, &["check", "replicas"]);
    let nodes = voters_by_shard(cluster)[&2].iter().cloned().collect();
    ([queues[0].queue.clone(), queues[1].queue.clone()], nodes)
}

fn replicas_of(cluster: &LocalCluster, shard: u32) -> usize {
    let status = cluster.run_json(&["cluster", "status"]);
    let nodes = status["nodes"].as_array().expect("a list of nodes");
    let replicas = nodes.iter().filter_map(|node| node["shards"].as_array()).flatten();
    replicas.filter(|replica| replica["shard"] == shard).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_six_lost_disks_cost_nothing_that_the_survivor_has() {
    let cluster = LocalCluster::start();
    let ([hit, spared], nodes) = start_six_nodes(&cluster).await;
    nodes[..2].iter().for_each(|node| drop(cluster.run_ok(&["dev", "kill", node])));

    let client = cluster.client().await;
    let listed = client.list_queues("", "", 10).await.expect("the list works meanwhile");
    assert_eq!(listed.total, 2);
    for queue in ["new-1", "new-2", "new-3"] {
        create_and_fill(&client, queue).await;
    }
    let export = expect_exit(&cluster, 1, &["export"]);
    assert!(export.contains(&format!("[queues.{spared}]")), "{export}");
    assert!(export.contains(&format!("queue {hit} is left out")), "{export}");

    let advice = format!(" recover --lost {} --dry-run", nodes[..2].join(","));
    let health = expect_exit(&cluster, 1, &["cluster", "status"]);
    assert!(health.contains(&advice) && !health.contains("replace"), "{health}");
    for command in ["replace", "remove"] {
        let refusal = expect_exit(&cluster, 3, &["node", command, &nodes[0], "--yes"]);
        assert!(refusal.contains(&advice), "{refusal}");
    }

    let report = expect_exit(&cluster, 0, &["recover", "--lost", &nodes[..2].join(","), "--yes"]);
    assert!(report.contains("shards recovered: 1"), "{report}");
    cluster.wait_until_healthy();
    assert!(voters_by_shard(&cluster).values().all(|voters| voters.len() == 3));
    let client = cluster.client().await;
    for queue in [&hit, &spared, "new-1"] {
        assert_eq!(drain(&client, queue).await, MESSAGES, "{queue}");
    }
    expect_exit(&cluster, 0, &["check", "replicas"]);
}

/// Moves a replica of shard 2. `tercet shard move` refuses that while a voter is down.
async fn move_from_4_to_1(cluster: &LocalCluster) -> Result<(), Status> {
    cluster.run_ok(&["shard", "transfer-leader", "2", "--to", "5"]);
    let addresses = cluster.queue_addresses();
    let leader = Endpoint::try_from(format!("http://{}", addresses[4])).expect("an address");
    let mut members = MembersClient::new(leader.connect_lazy());
    let grpc = addresses[0].clone();
    members.add_member(AddMemberRequest { shard: 2, node: "1".to_owned(), grpc }).await?;
    members.promote_member(PromoteMemberRequest { shard: 2, node: "1".to_owned() }).await?;
    let remove = RemoveMemberRequest { shard: 2, node: "4".to_owned(), ..Default::default() };
    members.remove_member(remove).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_that_has_missed_a_move_of_its_shard_is_recovered() {
    let cluster = LocalCluster::start();
    let ([hit, _], _) = start_six_nodes(&cluster).await;
    cluster.run_ok(&["dev", "kill", "6"]);
    let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(50));
    while let Err(status) = move_from_4_to_1(&cluster).await {
        wait.check(status);
    }
    while !fs::read_to_string(cluster.path().join("4.log"))
        .expect("a log")
        .contains("deleted the replica")
    {
        wait.sleep("node 4 keeps its replica").await;
    }
    cluster.run_ok(&["dev", "kill", "1"]);
    cluster.run_ok(&["dev", "kill", "5"]);
    cluster.run_ok(&["dev", "start", "6"]);

    // Node 6 takes 4, 5 and 6 for the voters, and node 4 is running.
    let report = expect_exit(&cluster, 0, &["recover", "--lost", "1,5", "--yes"]);
    assert!(report.contains("shard 2 continues from node 6"), "{report}");
    cluster.wait_until_healthy();
    assert_eq!(drain(&cluster.client().await, &hit).await, MESSAGES);
    expect_exit(&cluster, 0, &["check", "replicas"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_without_a_survivor_can_be_abandoned() {
    let cluster = LocalCluster::start();
    let ([hit, spared], nodes) = start_six_nodes(&cluster).await;
    nodes.iter().for_each(|node| drop(cluster.run_ok(&["dev", "kill", node])));
    let recover = ["recover", "--lost", &nodes.join(","), "--yes", "--abandon"];
    assert!(expect_exit(&cluster, 3, &recover[..4]).contains("--abandon starts it"));
    expect_exit(&cluster, 0, &[&recover[..3], &["--dry-run", "--abandon"]].concat());
    let plan = expect_exit(&cluster, 3, &[&recover[..3], &["--dry-run"]].concat());
    assert!(plan.contains("--abandon") && plan.contains(&format!("queue {hit} is lost")), "{plan}");
    assert!(!plan.contains(&spared), "{plan}");
    assert!(expect_exit(&cluster, 0, &recover).contains("all its data is lost"));
    cluster.wait_until_healthy();
    let client = cluster.client().await;
    assert_eq!(drain(&client, &spared).await, MESSAGES);
    assert!(client.get_queue(&hit).await.is_err());
    create_and_fill(&client, &hit).await;
    assert_eq!(drain(&client, &hit).await, MESSAGES);
    for node in &nodes {
        fs::remove_dir_all(cluster.path().join(node)).expect("remove the lost disk");
    }
    assert!(cluster.run_ok(&["node", "add", "--standby"]).contains("node 7 is a standby"));
    expect_exit(&cluster, 0, &["check", "replicas"]);
}

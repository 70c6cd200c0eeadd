//! Many connections, and what happens to waiting polls when a node stops or hangs.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tercet_client::QueueAttributes;
use tercet_tests::local::{LocalCluster, binary, output_text, signal};
use tercet_tests::single_node::resident_bytes;
use tercet_tests::skipped::report_skip;
use tercet_wait::Wait;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::fixtures::{LONG_TIMEOUTS, raise_open_file_limit};
use crate::polling_clients::{Answer, HttpClient, Node, Protocol, poll, sqs_request};

const QUEUE: &str = "polled";
/// How often an AWS SDK tries a call, each time with the same invocation id.
const SDK_ATTEMPTS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(120);
/// A poll waits for 20 s. One that ends within this time was ended by the node.
const EARLY: Duration = Duration::from_secs(15);

fn nodes(cluster: &LocalCluster, kind: &str) -> Vec<Node> {
    let file = cluster.cluster_file();
    let text = |node: &Value, name: &str| node[name].as_str().unwrap_or_default().to_owned();
    let node = |node: &Value| Node {
        pid: node["pid"].to_string().parse().expect("a pid"),
        grpc: text(node, "grpc"),
        http: text(node, "http"),
        tcp: text(node, "tcp"),
    };
    file[kind].as_array().expect("nodes in cluster.json").iter().map(node).collect()
}

async fn get(node: &Node, path: &str) -> Answer {
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n");
    HttpClient::connect(&node.http).await.call(&request).await
}

/// The receives that have reached this node while it led the queue.
async fn receive_count(node: &Node) -> usize {
    let page = get(node, "/metrics").await.body;
    let line = page.lines().find(|line| line.starts_with("tercet_queue_receive_requests_total{"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or(0)
}

/// Waits until the nodes together have got `count` receives.
async fn wait_for_receives(nodes: &[&Node], count: usize) {
    Wait::up_to(TIMEOUT)
        .until("the polls reach the leader", async || {
            let mut sum = 0;
            for node in nodes {
                sum += receive_count(node).await;
            }
            sum >= count
        })
        .await;
}

/// Creates the queue. Returns its leader and the two followers. The leader has counted one receive.
async fn create_queue(cluster: &LocalCluster) -> [Node; 3] {
    let client = cluster.client().await;
    client.create_queue(QUEUE, QueueAttributes::default()).await.expect("create the queue");
    leader_first(cluster).await
}

/// As [`create_queue`], for a queue that exists.
async fn leader_first(cluster: &LocalCluster) -> [Node; 3] {
    cluster.wait_until_healthy();
    let mut nodes = nodes(cluster, "queue");
    let receive = sqs_request(&nodes[0], "ReceiveMessage", QUEUE, r#""WaitTimeSeconds":0"#);
    HttpClient::connect(&nodes[0].http).await.call(&receive).await;
    for index in 1..3 {
        if receive_count(&nodes[index]).await > 0 {
            nodes.swap(0, index);
        }
    }
    nodes.try_into().expect("three nodes")
}

/// Sends a message as an AWS SDK does, but only once.
async fn send(node: &Node) -> Answer {
    let request = sqs_request(node, "SendMessage", QUEUE, r#""MessageBody":"x""#);
    HttpClient::connect(&node.http).await.call(&request).await
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_serves_15000_long_polls_from_one_address_and_sends_besides() {
    const POLLS: usize = 15_000;
    const POLLS_AT_ONCE: usize = 500;
    const MAX_BYTES_PER_POLL: u64 = 64 * 1024;
    if raise_open_file_limit() < POLLS + 3_000 {
        return report_skip("the hard limit of open files is below 18,000");
    }
    let cluster = LocalCluster::empty();
    cluster.run_ok_with_env(&["dev", "up"], &[LONG_TIMEOUTS]);
    let [leader, follower, other] = &create_queue(&cluster).await;
    let memory = || [leader, follower].map(|node| resident_bytes(node.pid));
    let before = memory();
    let request = sqs_request(follower, "ReceiveMessage", QUEUE, r#""WaitTimeSeconds":20"#);
    let mut pollers = JoinSet::new();
    for count in 1..=POLLS {
        let (mut client, request) = (HttpClient::connect(&follower.http).await, request.clone());
        client.write(&request).await;
        pollers.spawn(async move {
            loop {
                let answer = client.read().await;
                if !answer.is_empty {
                    return answer;
                }
                client.write(&request).await;
            }
        });
        if count.is_multiple_of(POLLS_AT_ONCE) {
            wait_for_receives(&[leader, follower, other], count).await;
            assert_eq!(pollers.try_join_next().map(Result::ok), None, "{count} polls");
        }
    }
    for (name, (now, before)) in ["leader", "follower"].iter().zip(memory().into_iter().zip(before))
    {
        let bytes_per_poll = now.saturating_sub(before) / POLLS as u64;
        eprintln!("{name}: {bytes_per_poll} bytes for each poll");
        assert!(bytes_per_poll < MAX_BYTES_PER_POLL, "{name}: {bytes_per_poll} bytes");
    }
    for node in [follower, leader, follower] {
        assert_eq!(send(node).await.status, 200);
        let answer = timeout(TIMEOUT, pollers.join_next()).await.expect("a poll gets the message");
        let answer = answer.expect("polls wait").expect("join the task");
        assert!(answer.body.contains("ReceiptHandle"), "{answer:?}");
    }
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn each_protocol_serves_many_polls_from_one_address_while_strangers_fill_the_node() {
    const POLLS: usize = 1_100;
    const POLLS_AT_ONCE: usize = 100;
    const STRANGERS: usize = 2_000;
    if raise_open_file_limit() < 8_000 {
        return report_skip("the hard limit of open files is below 8,000");
    }
    // This leaves room for about 1,300 connections.
    let cluster = start_with_file_limit(3_200, &[]);
    let [leader, ..] = &create_queue(&cluster).await;
    for protocol in Protocol::ALL {
        let (before, mut polls) = (receive_count(leader).await, JoinSet::new());
        for count in 1..=POLLS {
            polls.spawn(poll(protocol, leader.clone(), QUEUE));
            if count.is_multiple_of(POLLS_AT_ONCE) {
                Wait::up_to(TIMEOUT)
                    .until("the polls reach the leader", async || {
                        while let Some(answer) = polls.try_join_next() {
                            let answer = answer.expect("join the task");
                            assert!(answer.is_empty, "{protocol:?}: a poll has failed: {answer:?}");
                        }
                        receive_count(leader).await >= before + count
                    })
                    .await;
            }
        }
        let mut strangers = Vec::new();
        for address in [&leader.http, &leader.tcp, &leader.grpc].iter().cycle().take(STRANGERS) {
            strangers.push(TcpStream::connect(address).await.expect("connect"));
        }
        Wait::up_to(TIMEOUT)
            .until("a send passes", async || send(leader).await.status == 200)
            .await;
        let answer = polls.join_next().await.expect("polls wait").expect("join the task");
        assert_eq!(answer.status, 200, "{protocol:?}: {answer:?}");
        while let Some(answer) = polls.try_join_next() {
            assert!(answer.expect("join the task").is_empty, "{protocol:?}: a poll was evicted");
        }
        polls.shutdown().await;
        drop(strangers);
        let descriptors = format!("/proc/{}/fd", leader.pid);
        let open_files = || fs::read_dir(&descriptors).expect("the node runs").count();
        Wait::up_to(TIMEOUT).until("the connections close", async || open_files() < 200).await;
    }
}

/// Starts a cluster with this hard limit of open files, and a lower soft one.
fn start_with_file_limit(limit: usize, args: &[&str]) -> LocalCluster {
    let cluster = LocalCluster::empty();
    let script = format!(r#"ulimit -Sn 128 && ulimit -Hn {limit} && exec "$0" dev up "$@""#);
    let mut command = Command::new("sh");
    command.args(["-c", &script]).arg(binary("tercet")).args(args).arg("--dir").arg(cluster.path());
    let output = command.envs([LONG_TIMEOUTS]).output().expect("run tercet");
    assert!(output.status.success(), "{}", output_text(&output));
    cluster
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn connections_leave_descriptors_to_the_log_under_a_low_limit() {
    const LIMIT: usize = 256;
    raise_open_file_limit();
    let cluster = start_with_file_limit(LIMIT, &["--app"]);
    let [queue_node, ..] = create_queue(&cluster).await;
    for node in [&queue_node, &nodes(&cluster, "app")[0]] {
        let limits = fs::read_to_string(format!("/proc/{}/limits", node.pid)).expect("it runs");
        let line = limits.lines().find(|line| line.starts_with("Max open files"));
        assert_eq!(line.expect("a limit").matches(&LIMIT.to_string()).count(), 2, "{limits}");
        let mut strangers = Vec::new();
        for address in [&node.http, &node.grpc, &node.tcp].into_iter().filter(|at| !at.is_empty()) {
            for _ in 0..LIMIT {
                strangers.push(TcpStream::connect(address).await.expect("connect"));
            }
        }
        Wait::up_to(TIMEOUT)
            .until("a probe passes", async || get(node, "/healthz").await.status == 200)
            .await;
        let open_files = fs::read_dir(format!("/proc/{}/fd", node.pid)).expect("it runs").count();
        assert!(open_files < LIMIT * 3 / 4, "{open_files} files are open");
        let log = fs::read_to_string(format!("/proc/{}/fd/2", node.pid)).expect("read the log");
        assert!(log.contains("the limit of open files allows few connections"), "{log}");
        Wait::up_to(TIMEOUT)
            .until("a send passes", async || send(&queue_node).await.status == 200)
            .await;
    }
}

fn start_with_shutdown_delay(args: &[&str]) -> LocalCluster {
    let cluster = LocalCluster::empty();
    let args = [&["dev", "up"], args].concat();
    cluster.run_ok_with_env(&args, &[("TERCET_SHUTDOWN_DELAY_MS", "3000")]);
    cluster
}

/// Sends SIGTERM, and waits until a check without a `Host` header, as HAProxy's, fails.
async fn begin_shutdown(node: &Node) {
    let check =
        async || HttpClient::connect(&node.http).await.call("GET /readyz HTTP/1.0\r\n\r\n").await;
    Wait::up_to(TIMEOUT).until("the node is ready", async || check().await.status == 200).await;
    signal(node.pid, Signal::TERM);
    Wait::up_to(TIMEOUT)
        .until("/readyz fails", async || check().await.body == "the node is stopping\n")
        .await;
}

async fn wait_for_exit(node: &Node) {
    let program = format!("/proc/{}/exe", node.pid);
    Wait::up_to(TIMEOUT).until("the node exits", async || !Path::new(&program).exists()).await;
}

/// Kills the nodes, so that the end of the test does not wait for their shutdown delay.
fn kill(nodes: &[Node]) {
    nodes.iter().for_each(|node| signal(node.pid, Signal::KILL));
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_node_fails_readiness_first_and_then_answers_polls_as_empty() {
    for stops_leader in [true, false] {
        let cluster = start_with_shutdown_delay(&[]);
        let [leader, follower, other] = create_queue(&cluster).await;
        let (mut own, mut forwarded) = (JoinSet::new(), JoinSet::new());
        let (stopping, staying) =
            if stops_leader { (&leader, &follower) } else { (&follower, &leader) };
        for protocol in Protocol::ALL {
            // Over gRPC a follower redirects a receive.
            let is_forwarded = protocol != Protocol::Grpc;
            if stops_leader || is_forwarded {
                let polled = poll(protocol, stopping.clone(), QUEUE);
                own.spawn(async move { (protocol, polled.await) });
            }
            if stops_leader && is_forwarded {
                forwarded.spawn(poll(protocol, follower.clone(), QUEUE));
            }
        }
        wait_for_receives(&[&leader], 1 + own.len() + forwarded.len()).await;
        begin_shutdown(stopping).await;
        let lookup = sqs_request(stopping, "GetQueueAttributes", QUEUE, r#""AttributeNames":[]"#);
        let served = HttpClient::connect(&stopping.http).await.call(&lookup).await;
        assert_eq!(served.status, 200, "calls are served while the load balancer notices");
        for (protocol, answer) in timeout(EARLY, own.join_all()).await.expect("the polls end") {
            let is_http = matches!(protocol, Protocol::Sqs | Protocol::CmqHttp);
            assert!(answer.is_empty && answer.closes == is_http, "{protocol:?}: {answer:?}");
        }
        wait_for_exit(stopping).await;
        // A forwarded poll has ended empty, or waits at the new leader.
        for _ in 0..forwarded.len() {
            Wait::up_to(TIMEOUT)
                .until("a send passes", async || send(&other).await.status == 200)
                .await;
        }
        for answer in forwarded.join_all().await {
            assert_eq!(answer.status, 200, "{answer:?}");
        }
        kill(&[staying.clone(), other]);
    }
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_app_node_fails_readiness_first_and_then_ends_event_streams() {
    let cluster = start_with_shutdown_delay(&["--app"]);
    let (apps, user) = (nodes(&cluster, "app"), format!("{:032x}", 1));
    let body = format!(r#"{{"user":"{user}","name":"one","fund_fen":0}}"#);
    let register = format!(
        "POST /api/register HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    let register = async || HttpClient::connect(&apps[0].http).await.call(&register).await;
    Wait::up_to(TIMEOUT)
        .until("the user is registered", async || register().await.status == 200)
        .await;
    let mut events = TcpStream::connect(&apps[0].http).await.expect("connect");
    let subscribe = format!("GET /api/events?user={user} HTTP/1.1\r\nhost: localhost\r\n\r\n");
    events.write_all(subscribe.as_bytes()).await.expect("write the request");
    events.read_u8().await.expect("the stream begins");
    begin_shutdown(&apps[0]).await;
    assert_eq!(get(&apps[0], "/api/settings").await.status, 200, "calls are still served");
    let mut text = String::new();
    timeout(EARLY, events.read_to_string(&mut text)).await.expect("it ends").expect("read it");
    assert!(text.contains(" 200 ") && text.ends_with("\r\n0\r\n\r\n"), "no clean end: {text}");
    wait_for_exit(&apps[0]).await;
    kill(&[&apps[1..], &nodes(&cluster, "queue")].concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_calls_follow_the_new_leader_when_the_old_one_hangs() {
    let cluster = LocalCluster::start();
    // A busy machine may need several elections, and one of them may lose the reply of a lease.
    // The simulation shows that a quiet one needs neither this nor the retries below.
    cluster.run_ok(&["queue", "create", QUEUE, "--visibility-timeout", "3s"]);
    let [leader, follower, other] = &leader_first(&cluster).await;

    // CMQ has no retries of its own.
    let waiting = tokio::spawn(poll(Protocol::CmqHttp, follower.clone(), QUEUE));
    wait_for_receives(&[leader], 2).await;
    signal(leader.pid, Signal::STOP);
    let request = sqs_request(other, "SendMessage", QUEUE, r#""MessageBody":"x""#);
    let mut sent = Answer::default();
    for _ in 0..SDK_ATTEMPTS {
        sent = HttpClient::connect(&other.http).await.call(&request).await;
        if sent.status < 500 {
            break;
        }
    }

    let received = waiting.await.expect("join the task");
    signal(leader.pid, Signal::CONT);
    assert_eq!(sent.status, 200, "{sent:?}");
    assert!(received.body.contains("receiptHandle"), "{received:?}");
    // The old leader reads the first attempt of the send now.
    cluster.wait_until_healthy();
    let queue = cluster.client().await.get_queue(QUEUE).await.expect("read the queue");
    assert_eq!(queue.counters.unwrap_or_default().sent, 1);
}

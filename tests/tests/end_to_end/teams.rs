//! Teams share a node: quotas, key pairs, the cluster key, the audit log, and a hostile neighbour.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use serde_json::Value;
use tercet_proto::credentials::Credentials;
use tercet_proto::queue::v1::exchange_request::Call;
use tercet_proto::queue::v1::queue_client::QueueClient;
use tercet_proto::queue::v1::{
    AckRequest, CreateQueueRequest, DeleteQueueRequest, ExchangeRequest, GetQueueRequest,
    ListQueuesReply, ListQueuesRequest, MessageState, NewMessage, PeekRequest, PurgeQueueRequest,
    ReceiveReply, ReceiveRequest, SendRequest, SettleRequest, Settlement,
};
use tercet_tests::local::{binary, output_text, temp_dir};
use tercet_tests::raw_grpc::RawClient;
use tercet_tests::single_node::SingleNode;
use tokio_stream::StreamExt as _;
use tonic::{Code, Status};

const MIB: u64 = 1 << 20;

/// Calls the method of the service `Queue` with this name.
macro_rules! call {
    ($client:expr, $method:literal, $request:expr) => {
        $client.call(concat!("/tercet.queue.v1.Queue/", $method), $request.encode_to_vec().into())
    };
}

#[track_caller]
fn operate(node: &SingleNode, args: &[&str]) -> String {
    let output = node.run(args, Some(&node.operator_key()));
    assert!(output.status.success(), "{args:?}: {}", output_text(&output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn list(node: &SingleNode, noun: &str) -> Value {
    serde_json::from_str(&operate(node, &[noun, "list", "-o", "json"])).expect("a list in JSON")
}

fn create_key(node: &SingleNode, flags: &[&str]) -> Credentials {
    let created = operate(node, &[&["key", "create"], flags].concat());
    let (id, secret) = created.trim().split_once(' ').expect("an id and a secret");
    Credentials::new(id, secret)
}

async fn team(node: &SingleNode, grant: &str) -> RawClient {
    RawClient::connect(&node.grpc, Some(&create_key(node, &["--grant", grant]))).await
}

async fn create(client: &mut RawClient, queue: &str) -> Result<(), Status> {
    let request = CreateQueueRequest { queue: queue.to_owned(), ..Default::default() };
    call!(client, "CreateQueue", request).await.map(drop)
}

async fn send(client: &mut RawClient, queue: &str, bytes: usize) -> Result<(), Status> {
    let messages = vec![NewMessage { body: vec![b'x'; bytes].into(), ..NewMessage::default() }];
    let request = SendRequest { queue: queue.to_owned(), messages, ..Default::default() };
    call!(client, "Send", request).await.map(drop)
}

/// Receives and acknowledges `count` messages.
async fn consume(client: &mut RawClient, queue: &str, count: u32) {
    let queue = queue.to_owned();
    let request =
        ReceiveRequest { queue: queue.clone(), max_messages: count, ..Default::default() };
    let reply = call!(client, "Receive", request).await.expect("receive").unwrap_or_default();
    let messages = ReceiveReply::decode(reply).expect("a reply").messages;
    assert_eq!(messages.len(), count as usize);
    let receipts = messages.iter().map(|message| message.receipt).collect();
    call!(client, "Ack", AckRequest { queue, receipts, request: None }).await.expect("ack");
}

#[track_caller]
fn wait_until(what: &str, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !is_done() {
        assert!(Instant::now() < deadline, "{what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Status>, code: Code, text: &str) {
    let status = result.map(drop).expect_err("the call is refused");
    assert!(status.code() == code && status.message().contains(text), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_limits_queues_bytes_and_sends_of_its_prefix_only() {
    let node = SingleNode::with_keys(&["--shards", "2"]).wait_until_ready();
    let mut client = team(&node, "*=send,receive,manage").await;
    operate(&node, &["quota", "set", "bill-*", "--queues", "2", "--stored-bytes", "200000"]);
    for queue in ["bill-1", "bill-2", "other"] {
        create(&mut client, queue).await.expect("within the quota");
    }
    assert_refused(create(&mut client, "bill-3").await, Code::ResourceExhausted, "bill-*");
    let delete = DeleteQueueRequest { queue: "bill-2".to_owned(), request: None };
    call!(client, "DeleteQueue", delete).await.expect("delete");
    create(&mut client, "bill-3").await.expect("a deleted queue does not count");

    for bytes in [60_000, 60_000, 60_000, 1, 1, 1] {
        send(&mut client, "bill-1", bytes).await.expect("within the quota");
    }
    assert_refused(send(&mut client, "bill-3", 60_000).await, Code::ResourceExhausted, "bill-*");
    send(&mut client, "other", 60_000).await.expect("another prefix");
    consume(&mut client, "bill-1", 3).await;
    let stored = || list(&node, "quota")[0]["stored_bytes"] == 3 * 129;
    wait_until("only the small messages count", stored);
    send(&mut client, "bill-3", 60_000).await.expect("there is room again");

    operate(&node, &["quota", "set", "bill-*", "--sends-per-second", "5"]);
    let (started, mut admitted) = (Instant::now(), 0.0);
    for _ in 0..60 {
        match send(&mut client, "bill-1", 1).await {
            Ok(()) => admitted += 1.0,
            refused => assert_refused(refused, Code::ResourceExhausted, "bill-*"),
        }
    }
    assert!((5.0..=6.0 + 5.0 * started.elapsed().as_secs_f64()).contains(&admitted), "{admitted}");
    let metrics = node.http_get("/metrics").unwrap_or_default();
    assert!(
        metrics.contains(r#"tercet_quota_limit{quota="bill-*",resource="queues"} 2"#),
        "{metrics}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reading_key_sees_its_queues_but_no_message_until_it_expires() {
    let node = SingleNode::with_keys(&[]).wait_until_ready();
    for queue in ["bill-1", "other"] {
        operate(&node, &["queue", "create", queue]);
    }
    let key = create_key(&node, &["--grant", "bill-*=read", "--name", "dashboard"]);
    assert_eq!(list(&node, "key")[0]["name"], "dashboard");
    let unused = list(&node, "key");
    let mut reader = RawClient::connect(&node.grpc, Some(&key)).await;
    let listed = call!(reader, "ListQueues", ListQueuesRequest::default()).await.expect("list");
    let listed = ListQueuesReply::decode(listed.unwrap_or_default()).expect("a reply");
    assert_eq!((listed.total, listed.queues[0].queue.as_str()), (1, "bill-1"));
    let queue = || "bill-1".to_owned();
    call!(reader, "GetQueue", GetQueueRequest { queue: queue() })
        .await
        .expect("settings and counts");
    let peek = PeekRequest { queue: queue(), ..Default::default() };
    assert_refused(call!(reader, "Peek", peek).await, Code::PermissionDenied, "manage");
    let purge = PurgeQueueRequest { queue: queue(), request: None };
    assert_refused(call!(reader, "PurgeQueue", purge).await, Code::PermissionDenied, "manage");
    wait_until("the use is recorded", || list(&node, "key") != unused);
    operate(&node, &["key", "update", key.id(), "--expires", "1s"]);
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    let expired = call!(reader, "GetQueue", GetQueueRequest { queue: queue() }).await;
    assert_refused(expired, Code::Unauthenticated, "expired");
}

fn contains(folder: &Path, wanted: &[u8]) -> bool {
    std::fs::read_dir(folder).expect("list the folder").flatten().any(|entry| {
        let has = |bytes: Vec<u8>| bytes.windows(wanted.len()).any(|window| window == wanted);
        if entry.path().is_dir() {
            contains(&entry.path(), wanted)
        } else {
            std::fs::read(entry.path()).is_ok_and(has)
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_no_secret_and_another_cluster_key_costs_no_message() {
    let folders = [temp_dir(), temp_dir()];
    let [first_key, second_key] = folders.each_ref().map(|folder| {
        let mut init = std::process::Command::new(binary("tercet"));
        assert!(
            init.args(["key", "init"])
                .arg(folder.path().join("o.key"))
                .output()
                .expect("run")
                .status
                .success()
        );
        folder.path().join("cluster.key").display().to_string()
    });
    let node = SingleNode::with_keys(&["--cluster-key", &first_key]).wait_until_ready();
    let key = create_key(&node, &["--grant", "*=send,receive,manage"]);
    let mut client = RawClient::connect(&node.grpc, Some(&key)).await;
    create(&mut client, "orders").await.expect("create");
    send(&mut client, "orders", 10).await.expect("send");
    let backup = folders[0].path().join("backup");
    operate(&node, &["backup", "create", &backup.display().to_string()]);
    assert!(contains(&backup, &key.id().as_bytes()[8..]), "the search finds what is stored");
    assert!(!contains(&backup, key.secret().as_bytes()));

    let node = node.restart_with_keys(&["--cluster-key", &second_key]).wait_until_ready();
    let mut client = RawClient::connect(&node.grpc, Some(&key)).await;
    assert_refused(send(&mut client, "orders", 10).await, Code::Unauthenticated, "--cluster-key");
    let status = output_text(&node.run(&["cluster", "status"], Some(&node.operator_key())));
    assert!(status.contains("cannot decrypt"), "{status}");
    let rotated = Credentials::new(key.id(), operate(&node, &["key", "rotate", key.id()]).trim());
    consume(&mut RawClient::connect(&node.grpc, Some(&rotated)).await, "orders", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_names_key_and_address_and_believes_only_named_proxies() {
    for (proxy, address) in [("127.0.0.1", "192.0.2.7"), ("10.0.0.1", "127.0.0.1")] {
        let folder = temp_dir();
        let file = folder.path().join("audit").display().to_string();
        let node =
            SingleNode::with_keys(&["--audit-log", &file, "--proxy", proxy]).wait_until_ready();
        let key = create_key(&node, &["--grant", "orders=manage"]);
        let mut client = RawClient::connect(&node.grpc, Some(&key)).await;
        create(&mut client, "orders").await.expect("create");
        let state = MessageState::Visible.into();
        for _ in 0..20 {
            let peek = PeekRequest { queue: "orders".to_owned(), state, ..Default::default() };
            call!(client, "Peek", peek).await.expect("peek");
            assert_refused(send(&mut client, "orders", 1).await, Code::PermissionDenied, "send");
        }
        let wrong = Credentials::new(key.id(), "not-the-secret").header();
        let headers = format!("authorization: {wrong}\r\nx-forwarded-for: 192.0.2.7\r\n");
        let page = node.http_get_with_headers("/console/api/cluster", &headers).unwrap_or_default();
        assert!(page.contains(" 401 "), "{page}");
        let mut stream = TcpStream::connect(&node.http).expect("connect");
        let request = "PROXY TCP4 192.0.2.8 10.0.0.2 4711 80\r\nGET /healthz HTTP/1.0\r\n\r\n";
        stream.write_all(request.as_bytes()).expect("write");
        let mut page = String::new();
        let _ = stream.read_to_string(&mut page);
        assert_eq!(page.contains("alive"), proxy == "127.0.0.1", "{page}");

        let log = std::fs::read_to_string(&file).expect("read the audit log");
        let lines = log.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let summary =
            |line: Value| format!("{} {} {}", line["operation"], line["outcome"], line["address"]);
        let own: Vec<_> = lines.filter(|line| line["caller"] == key.id()).map(summary).collect();
        let expected = [
            r#""CreateQueue" "done" "127.0.0.1""#,
            r#""Peek" "done" "127.0.0.1""#,
            r#""Send" "refused" "127.0.0.1""#,
            &format!(r#""Authenticate" "refused" "{address}""#),
        ];
        assert_eq!(own, expected);
        assert!(!log.contains("not-the-secret") && !node.log().contains("Peek"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_team_takes_little_memory_and_fails_no_call_of_another() {
    let node = SingleNode::with_keys(&[]).wait_until_ready();
    let key = create_key(&node, &["--grant", "evil-*=send,receive,manage"]);
    let mut honest = team(&node, "good-*=send,receive,manage").await;
    create(&mut honest, "good-1").await.expect("create");
    operate(&node, &["quota", "set", "evil-*", "--queues", "5", "--stored-bytes", "20000000"]);
    let before = node.resident_bytes();

    // Each stream carries one large message, and then stays idle.
    let mut streams = Vec::new();
    for _ in 0..20 {
        let call = Some(Call::Ack(AckRequest::default()));
        let message = ExchangeRequest { correlation: 1, call, traceparent: "x".repeat(19 << 20) };
        let mut request =
            tonic::Request::new(tokio_stream::once(message).chain(tokio_stream::pending()));
        request.metadata_mut().insert("authorization", key.header().parse().expect("a header"));
        let endpoint = tonic::transport::Endpoint::new(format!("http://{}", node.grpc));
        let mut client = QueueClient::new(endpoint.expect("an address").connect_lazy());
        let mut replies = client.exchange(request).await.expect("open a stream").into_inner();
        assert!(replies.message().await.expect("a reply").is_some());
        streams.push(replies);
    }
    wait_until("idle streams hold no memory", || node.resident_bytes() < before + 128 * MIB);

    let mut evil = RawClient::connect(&node.grpc, Some(&key)).await;
    let entries = SettleRequest { settlements: vec![Settlement::default()], ..Default::default() };
    let entries = Bytes::from(entries.encode_to_vec().repeat(9 << 20));
    let settled = evil.call("/tercet.queue.v1.Queue/Settle", entries).await;
    assert_refused(settled, Code::InvalidArgument, "too many");
    let mut attacks = tokio::task::JoinSet::new();
    for number in 0..100 {
        let mut evil = evil.clone();
        attacks.spawn(async move {
            let queue = format!("evil-{}", number % 10);
            let _ = create(&mut evil, &queue).await;
            for bytes in [60_000; 20].into_iter().chain([2 << 20]) {
                let _ = send(&mut evil, &queue, bytes).await;
            }
        });
    }
    while !attacks.is_empty() {
        send(&mut honest, "good-1", 1_000).await.expect("the honest send succeeds");
        consume(&mut honest, "good-1", 1).await;
        while attacks.try_join_next().is_some() {}
    }
    create(&mut honest, "good-2").await.expect("the honest team has room");
    assert_eq!(list(&node, "quota")[0]["queues"], 5);
}

//! Teams share a node: quotas, key pairs and the audit log.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use prost::Message as _;
use serde_json::{Value, json};
use tercet_proto::credentials::Credentials;
use tercet_proto::queue::v1::*;
use tercet_tests::local::{output_text, temp_dir};
use tercet_tests::raw_grpc::RawClient;
use tercet_tests::single_node::SingleNode;
use tercet_wait::wait_until;
use tokio::io::AsyncWriteExt as _;
use tonic::{Code, Status};

use crate::every_call::{cmq_calls, names_in, sns_calls, sqs_calls, tcp_calls};
use crate::hostile_team::create_targets;
use crate::polling_clients::{HttpClient, Node, Protocol, poll_as};
use crate::signed_calls::{TcpClient, TcpCommand, cmq, sns, sqs};

pub(crate) const MIB: u64 = 1 << 20;

/// Calls the method of the service `Queue` with this name.
macro_rules! call {
    ($client:expr, $method:literal, $request:expr) => {
        $client.call(concat!("/tercet.queue.v1.Queue/", $method), $request.encode_to_vec().into())
    };
}
pub(crate) use call;

#[track_caller]
pub(crate) fn operate(node: &SingleNode, args: &[&str]) -> String {
    let output = node.run(args, Some(&node.operator_key()));
    assert!(output.status.success(), "{args:?}: {}", output_text(&output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// As [`operate`], for a command line without quotes.
#[track_caller]
pub(crate) fn operate_line(node: &SingleNode, line: &str) -> String {
    operate(node, &line.split(' ').collect::<Vec<_>>())
}

pub(crate) fn list(node: &SingleNode, noun: &str) -> Value {
    serde_json::from_str(&operate(node, &[noun, "list", "-o", "json"])).expect("a list in JSON")
}

pub(crate) fn create_key(node: &SingleNode, flags: &[&str]) -> Credentials {
    let created = operate(node, &[&["key", "create"], flags].concat());
    let (id, secret) = created.trim().split_once(' ').expect("an id and a secret");
    Credentials::new(id, secret)
}

async fn team(node: &SingleNode, grant: &str) -> RawClient {
    RawClient::connect(&node.grpc, Some(&create_key(node, &["--grant", grant]))).await
}

pub(crate) async fn create(client: &mut RawClient, queue: &str) -> Result<(), Status> {
    let request = CreateQueueRequest { queue: queue.to_owned(), ..Default::default() };
    call!(client, "CreateQueue", request).await.map(drop)
}

pub(crate) async fn send(client: &mut RawClient, queue: &str, bytes: usize) -> Result<(), Status> {
    let messages = vec![NewMessage { body: vec![b'x'; bytes].into(), ..NewMessage::default() }];
    let request = SendRequest { queue: queue.to_owned(), messages, ..Default::default() };
    call!(client, "Send", request).await.map(drop)
}

/// Receives and acknowledges `count` messages.
pub(crate) async fn consume(client: &mut RawClient, queue: &str, count: u32) {
    let queue = queue.to_owned();
    let request =
        ReceiveRequest { queue: queue.clone(), max_messages: count, ..Default::default() };
    let reply = call!(client, "Receive", request).await.expect("receive").unwrap_or_default();
    let messages = ReceiveReply::decode(reply).expect("a reply").messages;
    assert_eq!(messages.len(), count as usize);
    let receipts = messages.iter().map(|message| message.receipt.clone()).collect();
    call!(client, "Ack", AckRequest { queue, receipts, request: None }).await.expect("ack");
}

#[track_caller]
pub(crate) fn assert_refused<T>(result: Result<T, Status>, code: Code, text: &str) {
    let status = result.map(drop).expect_err("the call is refused");
    assert!(status.code() == code && status.message().contains(text), "{status:?}");
}

#[test]
fn an_export_fails_if_its_key_may_not_read_the_schedules() {
    let node = SingleNode::with_keys(&[]).wait_until_ready();
    operate_line(&node, "queue create work");
    let mut file = tempfile::NamedTempFile::new().expect("a private file");
    let created = operate_line(&node, "key create --grant *=read");
    file.write_all(created.as_bytes()).expect("write the key");

    let output = node.run(&["export"], Some(file.path()));

    let text = output_text(&output);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("the schedules of queue work are left out"), "{text}");
    assert!(text.contains("[queues.work]"), "{text}");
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
    // A measurement misses a send that is admitted and not applied yet. The next one counts it.
    let stored = || list(&node, "quota")[0]["stored_bytes"] == 3 * 60_128 + 3 * 129;
    wait_until("all messages count", stored);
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

#[test]
fn the_audit_log_has_backups_but_no_comparisons_of_replicas() {
    let folder = temp_dir();
    let file = folder.path().join("audit").display().to_string();
    let node = SingleNode::with_keys(&["--audit-log", &file]).wait_until_ready();
    let audited_shards = || {
        let log = std::fs::read_to_string(&file).expect("read the audit log");
        let lines = log.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        lines
            .filter(|line| line["operation"] == "Backup")
            .map(|line| line["details"].to_string())
            .collect::<Vec<_>>()
    };
    operate(&node, &["check", "replicas"]);
    assert!(audited_shards().is_empty());
    operate(&node, &["backup", "create", &folder.path().join("backup").display().to_string()]);
    assert!(audited_shards().iter().any(|it| it.contains("shard=1")), "{:?}", audited_shards());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_counts_queues_and_copies_and_follows_messages_that_move() {
    let node = SingleNode::with_keys(&["--shards", "2"]).wait_until_ready();
    let key = create_key(&node, &["--grant", "bill-*=send,receive,manage"]);
    let mut client = RawClient::connect(&node.grpc, Some(&key)).await;
    let run = |line: &str| operate_line(&node, line);
    let assert_over_quota = |line: &str| {
        let output = node.run(&line.split(' ').collect::<Vec<_>>(), Some(&node.operator_key()));
        let text = output_text(&output);
        assert!(!output.status.success() && text.contains("quota bill-*"), "{line:.50}: {text}");
    };
    run("quota set bill-* --queues 2 --stored-bytes 100000");
    run("queue create bill-dead");
    run("queue create bill-1 --dead-letter-queue bill-dead --dead-letter-after 1");
    assert_over_quota("queue create bill-2");
    assert_eq!(list(&node, "quota")[0]["queues"], 2, "a refusal leaves no name behind");

    // Three copies of this message exceed the quota.
    run("topic create bill-t");
    for name in ["a", "b", "c"] {
        run(&format!("subscription create bill-t {name} --queue bill-dead"));
    }
    assert_over_quota(&format!("topic publish bill-t {}", "x".repeat(40_000)));

    send(&mut client, "bill-1", 60_000).await.expect("within the quota");
    let assert_counted_in = async |queue: &str| {
        let describe =
            || serde_json::from_str::<Value>(&run(&format!("queue describe {queue} -o json")));
        wait_until("the message arrives", || describe().expect("JSON")["visible"] == 1);
        // A measurement from before the move must not be taken for the new one.
        tokio::time::sleep(Duration::from_millis(500)).await;
        wait_until("it counts once", || list(&node, "quota")[0]["stored_bytes"] == 60_128);
        let refused = send(&mut client.clone(), "bill-1", 60_000).await;
        assert_refused(refused, Code::ResourceExhausted, "bill-*");
        describe().expect("JSON")["shard"].as_u64().expect("a shard")
    };
    let shard = assert_counted_in("bill-1").await;
    run(&format!("queue migrate start bill-1 --to {} --wait", 3 - shard));
    assert_counted_in("bill-1").await;
    let queue = "bill-1".to_owned();
    let receive = ReceiveRequest { queue: queue.clone(), max_messages: 1, ..Default::default() };
    let reply = call!(client.clone(), "Receive", receive.clone()).await.expect("receive");
    let receipts = vec![
        ReceiveReply::decode(reply.unwrap_or_default()).expect("a reply").messages[0]
            .receipt
            .clone(),
    ];
    let release = ReleaseRequest { queue, receipts, failed: true, ..Default::default() };
    call!(client.clone(), "Release", release).await.expect("release");
    call!(client.clone(), "Receive", receive).await.expect("pass the dead letter over");
    assert_counted_in("bill-dead").await;
    run("queue redrive start bill-dead");
    assert_counted_in("bill-1").await;

    let log = node.log();
    let is_denial = |line: &&str| line.contains(key.id()) && line.contains("the quota bill-*");
    assert_eq!(log.lines().filter(is_denial).count(), 1, "repeats are only counted: {log}");
}

/// A request of the console's page. With a `form` it is a POST.
fn console_request(key: &Credentials, host: &str, path: &str, form: Option<&Value>) -> String {
    let (method, body) = form.map_or(("GET", String::new()), |form| ("POST", form.to_string()));
    format!(
        "{method} /console/api{path} HTTP/1.1\r\nhost: {host}\r\norigin: http://{host}\r\n\
         authorization: {}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        key.header(),
        body.len()
    )
}

/// `permissions.rs` has the same for gRPC.
#[tokio::test(flavor = "multi_thread")]
async fn a_reading_key_changes_nothing_and_gets_no_body_in_any_api() {
    let node = SingleNode::with_keys(&[]).wait_until_ready();
    create_targets(&node);
    let (key, host) = (create_key(&node, &["--grant", "*=read"]), &node.http);
    let mut http = HttpClient::connect(host).await;
    let mut requests = Vec::new();
    // A handle of a task names its queue, so only a valid one gets as far as the permission.
    for call in sqs_calls().into_iter().filter(|call| call.name != "CancelMessageMoveTask") {
        requests.push((sqs(&key, host, &call.name, &call.valid), call.name, "AccessDenied"));
    }
    requests.extend(
        sns_calls()
            .into_iter()
            .map(|call| (sns(&key, host, &call.valid), call.name, "AuthorizationError")),
    );
    requests.extend(
        cmq_calls().into_iter().map(|call| (cmq(&key, host, &call.valid), call.name, "(10461)")),
    );
    let mut wrong = Vec::new();
    for (request, action, denial) in requests {
        let reads = ["Get", "List", "QueryQueue", "QueryTopic", "DescribeDeadLetter"];
        let answer = http.call(&request).await;
        let is_done = answer.status == 200 && !answer.body.contains(r#""message":"("#);
        let is_read = reads.iter().any(|start| action.starts_with(start));
        // A create of what exists changes nothing; `least_privilege.rs` has those cases.
        let is_repeat = action.starts_with("Create") && !denial.starts_with('(');
        if !is_repeat && !(if is_read { is_done } else { answer.body.contains(denial) }) {
            wrong.push((action, answer));
        }
    }

    let form = json!({
        "queue": "evil-q", "confirmation": "evil-q", "body": "x", "receipt": "1", "topic": "evil-t",
        "name": "s", "endpoint": "evil-q", "tags": [], "filters": [], "is_dry_run": false, "id": key.id(),
        "ids": ["1"], "change": "delete", "tenant": "", "paused": true, "format": "body",
    });
    let topic_form = json!({"topic": "evil-t", "confirmation": "evil-t"});
    let reads = [
        "/sign-in",
        "/sign-out",
        "/quotas",
        "/attention",
        "/cluster",
        "/queues",
        "/queue",
        "/topics",
        "/topic",
        // It searches only the queues that the key pair may manage.
        "/message/find",
    ];
    let posts = names_in("console/mod.rs", r#"route\("([a-z/-]+)", post"#);
    for path in names_in("console/mod.rs", r#"route\("([a-z/-]+)", (?:post|get\(\w+::)"#) {
        let form = posts.contains(&path).then_some(if path == "/topic/delete" {
            &topic_form
        } else {
            &form
        });
        let query = format!("{path}?queue=evil-q&topic=evil-t&id=1");
        let answer = http.call(&console_request(&key, host, &query, form)).await;
        let refusal =
            if ["/queue/create", "/topic/create"].contains(&path.as_str()) { 409 } else { 403 };
        if answer.status != if reads.contains(&path.as_str()) { 200 } else { refusal } {
            wrong.push((path, answer));
        }
    }
    assert!(wrong.is_empty() && posts.len() > 15, "{wrong:#?}");

    let mut tcp = TcpClient::log_in(&key, &node.tcp).await.expect("log in");
    let no_calls = [TcpCommand::AUTH, TcpCommand::HEARTBEAT, TcpCommand::QUERY];
    for call in tcp_calls() {
        tcp.stream.write_all(&call.valid).await.expect("write");
        let is_denied = tcp.read().await.expect("a response").error.contains("(10461)");
        let is_call = no_calls.iter().all(|command| command.number.to_string() != call.name);
        assert_eq!(is_denied, is_call, "{}", call.name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_pair_that_ends_during_a_long_poll_gets_no_message() {
    let server = SingleNode::with_keys(&[]).wait_until_ready();
    let node = Node::of(&server);
    let mut sender = team(&server, "*=send,receive,manage").await;
    for (queue, ending) in [
        ("revoked", "key revoke ID --yes"),
        ("expired", "key update ID --expires 1s"),
        ("rotated", "key rotate ID --overlap 0s"),
        ("denied", "key grant ID --grant *=read"),
    ] {
        create(&mut sender, queue).await.expect("create");
        let key = create_key(&server, &["--grant", "*=receive"]);
        let mut console = HttpClient::connect(&node.http).await;
        let sign_in = console_request(&key, &node.http, "/sign-in", Some(&json!({})));
        assert_eq!(console.call(&sign_in).await.status, 200);
        let polls = Protocol::ALL
            .map(|protocol| tokio::spawn(poll_as(key.clone(), protocol, node.clone(), queue)));
        let series = format!("tercet_queue_receive_requests_total{{queue=\"{queue}\"");
        wait_until("the polls wait", || {
            let page = server.http_get("/metrics").unwrap_or_default();
            page.lines().any(|line| line.starts_with(&series) && line.ends_with(" 4"))
        });
        operate_line(&server, &ending.replace("ID", key.id()));
        let is_refused =
            async |console: &mut HttpClient| console.call(&sign_in).await.status == 401;
        if queue == "expired" {
            tokio::time::sleep(Duration::from_millis(1_100)).await;
        }
        assert_eq!(is_refused(&mut console).await, queue != "denied");

        for _ in &polls {
            send(&mut sender, queue, 1).await.expect("send");
        }
        for (poll, protocol) in polls.into_iter().zip(Protocol::ALL) {
            let answer = poll.await.expect("join");
            assert_ne!(answer.status, 200, "{queue}, {protocol:?}: {answer:?}");
        }
        wait_until("the messages return", || {
            let described = operate_line(&server, &format!("queue describe {queue} -o json"));
            serde_json::from_str::<Value>(&described).expect("JSON")["visible"] == 4
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_host_counts_only_from_a_named_proxy() {
    for (proxy, status) in [("127.0.0.1", 200), ("10.0.0.1", 403)] {
        let node = SingleNode::with_keys(&["--proxy", proxy]).wait_until_ready();
        let request = sqs(&create_key(&node, &[]), "other.example", "ListQueues", "{}");
        let request =
            request.replacen("host:", &format!("host:{}\r\nx-forwarded-host:", node.http), 1);
        let answer = HttpClient::connect(&node.http).await.call(&request).await;
        assert_eq!(answer.status, status, "{answer:?}");
    }
}

//! Key pairs on the gRPC address: every rpc asks for its right, and a key is good for as long as it is there.

use std::collections::BTreeSet;
use std::time::Duration;

use ::queue_client::{Client, ClientConfig, Credentials, Error, Receive};
use bytes::Bytes;
use prost::Message as _;
use proto::admin::v1::*;
use proto::outcome::{
    API_REFUSALS, PERMISSION_DENIED, REQUEST_ID_REUSED, REQUEST_TOO_OLD, status_of,
};
use proto::queue::v1::exchange_reply::Outcome as Reply;
use proto::queue::v1::exchange_request::Call;
use proto::queue::v1::*;
use serde_json::Value;
use tests::lone::{LoneNode, OPERATOR};
use tests::raw::{Raw, refusal};

const KEY_NEEDED: u16 = API_REFUSALS + 25;
const KEY_WRONG: u16 = API_REFUSALS + 27;

/// Which of the keys may make a call: `s`end, `r`eceive, `m`anage on "orders"; the operator may make any.
type Row = (&'static str, Bytes, &'static str);

macro_rules! rows {
    ($([$service:literal] $($rpc:literal $may:literal $message:expr;)*)*) => {
        vec![$($((concat!("/tercet.", $service, "/", $rpc), Bytes::from($message.encode_to_vec()), $may),)*)*]
    };
}

/// Every rpc, about the queue or topic "orders".
fn table() -> Vec<Row> {
    [of_queues(), of_operators()].concat()
}

fn of_queues() -> Vec<Row> {
    let name = || "orders".to_owned();
    rows! {
        ["queue.v1.Queue"]
        "OpenSession" "srmo" OpenSessionRequest { group: 1 };
        "Locate" "srm" LocateRequest { queue: name(), ..LocateRequest::default() };
        "CreateQueue" "m" CreateQueueRequest { queue: name(), ..CreateQueueRequest::default() };
        "ListQueues" "" ListQueuesRequest::default();
        "GetQueue" "m" GetQueueRequest { queue: name() };
        "SetQueueAttributes" "m" SetQueueAttributesRequest { queue: name(), ..SetQueueAttributesRequest::default() };
        "DeleteQueue" "m" DeleteQueueRequest { queue: name(), ..DeleteQueueRequest::default() };
        "PurgeQueue" "m" PurgeQueueRequest { queue: name(), ..PurgeQueueRequest::default() };
        "Send" "s" SendRequest { queue: name(), ..SendRequest::default() };
        "Receive" "r" ReceiveRequest { queue: name(), messages_max: 1, wait_ms: Some(0), ..ReceiveRequest::default() };
        "Ack" "r" AckRequest { queue: name(), receipts: vec![1], ..AckRequest::default() };
        "Extend" "r" ExtendRequest { queue: name(), receipts: vec![1], ..ExtendRequest::default() };
        "Release" "r" ReleaseRequest { queue: name(), receipts: vec![1], ..ReleaseRequest::default() };
        "Settle" "r" SettleRequest { queue: name(), ..SettleRequest::default() };
        "Consume" "r" ConsumeRequest { queue: name(), credits: 10_001, ..ConsumeRequest::default() };
        "ConfirmHalf" "s" ConfirmHalfRequest { queue: name(), ..ConfirmHalfRequest::default() };
        "QueryHalf" "s" QueryHalfRequest { queue: name(), messages_max: 1, ..QueryHalfRequest::default() };
        "Peek" "m" PeekRequest { queue: name(), state: MessageState::Visible.into(), ..PeekRequest::default() };
        "Exchange" "srmo" ExchangeRequest::default();

        ["queue.v1.Topics"]
        "CreateTopic" "m" CreateTopicRequest { topic: name(), ..CreateTopicRequest::default() };
        "ListTopics" "" ListTopicsRequest::default();
        "GetTopic" "m" GetTopicRequest { topic: name() };
        "SetTopicAttributes" "m" SetTopicAttributesRequest { topic: name(), ..SetTopicAttributesRequest::default() };
        "DeleteTopic" "m" DeleteTopicRequest { topic: name(), ..DeleteTopicRequest::default() };
        "Subscribe" "m" SubscribeRequest { topic: name(), name: name(), ..SubscribeRequest::default() };
        "ListSubscriptions" "m" ListSubscriptionsRequest { topic: name(), ..ListSubscriptionsRequest::default() };
        "GetSubscription" "m" GetSubscriptionRequest { topic: name(), name: name() };
        "SetSubscription" "m" SetSubscriptionRequest { topic: name(), ..SetSubscriptionRequest::default() };
        "Unsubscribe" "m" UnsubscribeRequest { topic: name(), ..UnsubscribeRequest::default() };
        "Publish" "s" PublishRequest { topic: name(), ..PublishRequest::default() };

        ["queue.v1.History"]
        "Search" "m" SearchRequest { queue: name(), ..SearchRequest::default() };
        "Explain" "m" ExplainRequest { queue: name(), id: 1 };
        "ListEvents" "m" ListEventsRequest { queue: name(), ..ListEventsRequest::default() };
        "Rewind" "m" RewindRequest { queue: name(), ..RewindRequest::default() };
        "ListDeadLetterSources" "m" ListDeadLetterSourcesRequest { queue: name(), ..Default::default() };
        "StartRedrive" "m" StartRedriveRequest { queue: name(), ..StartRedriveRequest::default() };
        "StopRedrive" "m" StopRedriveRequest { queue: name(), ..StopRedriveRequest::default() };
        "GetRedrive" "m" GetRedriveRequest { queue: name() };

        ["queue.v1.Moves"]
        "MoveQueue" "m" MoveQueueRequest { queue: name(), group: 99, ..MoveQueueRequest::default() };
        "CancelMove" "m" CancelMoveRequest { queue: name(), ..CancelMoveRequest::default() };
        "GetMove" "m" GetMoveRequest { queue: name() };

        ["queue.v1.Parts"]
        "SpreadQueue" "m" SpreadQueueRequest { queue: name(), parts: 65 };
        "FindReady" "r" FindReadyRequest { queue: name(), ..FindReadyRequest::default() };
    }
}

fn of_operators() -> Vec<Row> {
    rows! {
        ["admin.v1.Admin"]
        "Status" "srmo" StatusRequest {};
        "TransferLeader" "" TransferLeaderRequest { group: 99, to: String::new() };
        "Audit" "" AuditRequest {};
        "StateHash" "" StateHashRequest::default();
        "OutboxStatus" "" OutboxStatusRequest {};
        "Queues" "" QueuesRequest {};

        ["admin.v1.Members"]
        "AddMember" "" AddMemberRequest { group: 99, ..AddMemberRequest::default() };
        "PromoteMember" "" PromoteMemberRequest { group: 99, ..PromoteMemberRequest::default() };
        "RemoveMember" "" RemoveMemberRequest { group: 99, ..RemoveMemberRequest::default() };
        "SkipEntry" "" SkipEntryRequest { group: 99, index: 1 };
        "Drain" "" DrainRequest { drained: false };
        ["admin.v1.Backups"]
        "Backup" "" BackupRequest { group: 99, ..BackupRequest::default() };
        "PauseWrites" "" PauseWritesRequest { group: 99, timeout_ms: 1 };
        "ResumeWrites" "" ResumeWritesRequest { group: 99 };
        ["admin.v1.Keys"]
        "CreateKey" "" CreateKeyRequest::default();
        "ListKeys" "" ListKeysRequest::default();
        "RotateKey" "" RotateKeyRequest { id: "AKIDnone".to_owned(), overlap_ms: 0 };
        "GrantKey" "" GrantKeyRequest { id: "AKIDnone".to_owned(), ..GrantKeyRequest::default() };
        "RevokeKey" "" RevokeKeyRequest { id: "AKIDnone".to_owned() };
    }
}

/// Every rpc of the services that a queue node shows, by its path.
fn published() -> BTreeSet<String> {
    let files = prost_types::FileDescriptorSet::decode(proto::FILE_DESCRIPTOR_SET)
        .expect("the contracts are whole");
    let files = files
        .file
        .iter()
        .filter(|file| ["tercet.queue.v1", "tercet.admin.v1"].contains(&file.package()));
    let of_file = |file: &prost_types::FileDescriptorProto| {
        let package = file.package().to_owned();
        // App nodes alone recover money.
        let services = file.service.iter().filter(|service| service.name() != "Recovery");
        let services = services.flat_map(move |service| {
            let path = format!("/{package}.{}", service.name());
            service
                .method
                .iter()
                .map(move |method| format!("{path}/{}", method.name()))
                .collect::<Vec<_>>()
        });
        services.collect::<Vec<_>>()
    };
    files.flat_map(of_file).collect()
}

fn operator() -> Credentials {
    Credentials::new(OPERATOR.0, OPERATOR.1)
}

fn config(node: &LoneNode, credentials: &Credentials) -> ClientConfig {
    ClientConfig {
        credentials: Some(credentials.clone()),
        call_timeout: Duration::from_secs(20),
        ..ClientConfig::new([&node.grpc])
    }
}

/// A key with these rights, made by the operators' command.
fn key(node: &LoneNode, grant: &str) -> Credentials {
    let made = node.cluster(&["key", "create", "--grant", grant], Some(&node.operator_key()));
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let text = String::from_utf8(made.stdout).expect("it is text");
    let (id, secret) = text.trim().split_once(' ').expect("an id and a secret");
    Credentials::new(id, secret)
}

fn id(key: &Credentials) -> String {
    // What may be printed of a key is its id.
    let shown = format!("{key:?}");
    shown.split('"').nth(1).expect("its id is shown").to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rpc_asks_for_its_right_no_other_opens_it_and_every_act_is_written_down() {
    let node = LoneNode::with_keys(&["--log", "json"]).ready();
    let table = table();
    let listed: BTreeSet<String> = table.iter().map(|(rpc, ..)| (*rpc).to_owned()).collect();
    assert_eq!(listed, published(), "every rpc has its row");
    let keys = [
        ('s', key(&node, "orders=send")),
        ('r', key(&node, "orders=receive")),
        ('m', key(&node, "ord*=manage")),
        ('o', key(&node, "other*=send,receive,manage")),
    ];
    let mut stranger = Raw::connect(&node.grpc, None).await;
    let mut forger =
        Raw::connect(&node.grpc, Some(&Credentials::new(OPERATOR.0, "another secret"))).await;
    let mut owner = Raw::connect(&node.grpc, Some(&operator())).await;
    for (rpc, message, _) in &table {
        assert_eq!(
            refusal(&stranger.call(rpc, message.clone()).await),
            KEY_NEEDED,
            "{rpc} without a key"
        );
        assert_eq!(
            refusal(&forger.call(rpc, message.clone()).await),
            KEY_WRONG,
            "{rpc} with a wrong secret"
        );
    }
    for (letter, key) in &keys {
        let mut raw = Raw::connect(&node.grpc, Some(key)).await;
        for (rpc, message, may) in &table {
            let is_open = refusal(&raw.call(rpc, message.clone()).await) != PERMISSION_DENIED;
            assert_eq!(is_open, may.contains(*letter), "{rpc} with the right {letter}");
        }
    }
    for (rpc, message, _) in &table {
        let number = refusal(&owner.call(rpc, message.clone()).await);
        assert!(
            !(KEY_NEEDED..=PERMISSION_DENIED).contains(&number),
            "{rpc} by the operator: {number}"
        );
    }
    every_act_is_written_down(&node, &table, &mut owner).await;
    let [sender, _, manager, _] = keys.map(|(_, key)| id(&key));
    let acts = acts(&node);
    for (who, outcome) in [(sender, "refused"), (manager, "done")] {
        let create = [who.as_str(), "CreateQueue", "orders", outcome].map(str::to_owned);
        assert!(acts.contains(&create), "{create:?} is not among {acts:?}");
    }
}

/// What manages and does not only look is in the log, under the name of who asked for it; and nothing else is.
async fn every_act_is_written_down(node: &LoneNode, table: &[Row], owner: &mut Raw) {
    const CREATE: &str = "/tercet.admin.v1.Keys/CreateKey";
    let looks = [
        "Get",
        "List",
        "Search",
        "Explain",
        "Peek",
        "Audit",
        "StateHash",
        "OutboxStatus",
        "Queues",
    ];
    let managing = table.iter().filter(|(_, _, may)| ["", "m"].contains(may));
    let verbs = managing.filter_map(|(rpc, ..)| rpc.rsplit('/').next());
    let expected: BTreeSet<&str> =
        verbs.filter(|verb| !looks.iter().any(|look| verb.starts_with(look))).collect();
    let acts = acts(node);
    let written =
        acts.iter().filter(|[who, ..]| who == OPERATOR.0).map(|[_, verb, ..]| verb.as_str());
    assert_eq!(written.collect::<BTreeSet<_>>(), expected);

    let made = owner.call(CREATE, Bytes::new()).await.expect("it is made").expect("it is answered");
    let CreateKeyReply { id, secret } = CreateKeyReply::decode(made).expect("it is an answer");
    let log = node.log();
    assert!(log.contains(&id) && !log.contains(&secret) && !log.contains(OPERATOR.1), "{log}");
}

/// The acts that a node has written down: who, the verb, on what, the outcome.
fn acts(node: &LoneNode) -> Vec<[String; 4]> {
    let log = node.log();
    // The last line may just be written.
    let whole = log.rsplit_once('\n').map_or("", |(whole, _)| whole);
    let read = |line: &str| {
        serde_json::from_str::<Value>(line).unwrap_or_else(|error| panic!("{error}: {line}"))
    };
    let acts = whole.lines().map(read).filter(|line| line["target"] == "audit");
    let text =
        |line: &Value, field: &str| line["fields"][field].as_str().unwrap_or_default().to_owned();
    acts.map(|line| ["caller", "operation", "subject", "outcome"].map(|field| text(&line, field)))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_call_on_a_stream_is_held_against_the_key() {
    let node = LoneNode::with_keys(&[]).ready();
    let sender = key(&node, "orders=send");
    let mut raw = Raw::connect(&node.grpc, Some(&sender)).await;
    let queue = || "orders".to_owned();
    let table = [
        (Call::Send(SendRequest { queue: queue(), ..SendRequest::default() }), true),
        (Call::Send(SendRequest { queue: "bills".to_owned(), ..SendRequest::default() }), false),
        (Call::Receive(ReceiveRequest { queue: queue(), ..ReceiveRequest::default() }), false),
        (Call::Ack(AckRequest { queue: queue(), ..AckRequest::default() }), false),
        (Call::Extend(ExtendRequest { queue: queue(), ..ExtendRequest::default() }), false),
        (Call::Release(ReleaseRequest { queue: queue(), ..ReleaseRequest::default() }), false),
    ];
    for (call, is_open) in table {
        let what = format!("{call:?}");
        let request =
            ExchangeRequest { correlation: 7, call: Some(call), traceparent: String::new() }
                .encode_to_vec();
        let reply = raw
            .call("/tercet.queue.v1.Queue/Exchange", request.into())
            .await
            .expect("the stream opens");
        let reply = ExchangeReply::decode(reply.expect("it is answered")).expect("it is an answer");
        let Some(Reply::Failure(failure)) = reply.outcome else {
            panic!("there is no such queue: {reply:?}")
        };
        let number = refusal::<()>(&Err(status_of(&failure)));
        assert_eq!(number != PERMISSION_DENIED, is_open, "{what}: {failure:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_is_revoked_is_refused_at_once_on_open_streams_too() {
    let node = LoneNode::with_keys(&[]).ready();
    let owner = Client::connect(config(&node, &operator())).await.expect("the operator is known");
    owner.create_queue("orders", QueueAttributes::default()).await.expect("the queue is made");
    let worker = key(&node, "orders=send,receive");
    let client = Client::connect(config(&node, &worker))
        .await
        .expect("a worker is known though he may not list");
    let message = || vec![NewMessage { body: Bytes::from_static(b"x"), ..NewMessage::default() }];
    client.send("orders", message()).await.expect("it may send");
    let taken = client.receive("orders", Receive::default()).await.expect("it may receive");
    client.ack("orders", &[taken[0].receipt]).await.expect("it may acknowledge");
    let refused = client.create_queue("bills", QueueAttributes::default()).await;
    assert!(
        matches!(refused, Err(Error::Refused { number: PERMISSION_DENIED, .. })),
        "{refused:?}"
    );
    let mut deliveries = client.consume("orders", 10, None).await.expect("the stream opens");

    let revoked =
        node.cluster(&["key", "revoke", &id(&worker), "--yes"], Some(&node.operator_key()));
    assert!(revoked.status.success(), "{}", String::from_utf8_lossy(&revoked.stderr));
    // At once: the very next call is refused, however long it takes.
    let sent = client.send("orders", message()).await;
    assert!(matches!(sent, Err(Error::Refused { number: KEY_WRONG, .. })), "{sent:?}");
    let received = client.receive("orders", Receive::default()).await;
    assert!(matches!(received, Err(Error::Refused { number: KEY_WRONG, .. })), "{received:?}");
    // What is sent now is not delivered on the stream that was opened before.
    owner.send("orders", message()).await.expect("the operator may send");
    let delivered = deliveries.next().await;
    assert!(matches!(delivered, Err(Error::Refused { number: KEY_WRONG, .. })), "{delivered:?}");
    let again = owner
        .receive("orders", Receive { wait: Duration::from_secs(5), ..Receive::default() })
        .await;
    assert_eq!(again.expect("the operator may receive").len(), 1, "it was given back");

    let rotated = node.cluster(&["key", "list"], None);
    assert!(!rotated.status.success(), "keys are not listed for strangers");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_may_manage_one_queue_is_told_nothing_of_another_one_s_messages() {
    let node = LoneNode::with_keys(&[]).ready();
    let owner = Client::connect(config(&node, &operator())).await.expect("the operator is known");
    let mut ids = Vec::new();
    for queue in ["orders", "bills"] {
        let traced = QueueAttributes { trace: Some(true), ..QueueAttributes::default() };
        owner.create_queue(queue, traced).await.expect("the queue is made");
        let message = NewMessage { body: Bytes::from_static(b"x"), ..NewMessage::default() };
        ids.extend(owner.send(queue, vec![message]).await.expect("it is sent").ids);
    }
    let manager =
        Client::connect(config(&node, &key(&node, "orders=manage"))).await.expect("he is known");
    for (id, is_told) in [(ids[0], true), (ids[1], false)] {
        let story = manager.explain("orders", id).await.expect("he may ask");
        assert_eq!(
            (story.message.is_some(), !story.events.is_empty()),
            (is_told, is_told),
            "{story:?}"
        );
    }
}

/// Calls of one key pair under request ids of a session, whoever opened it.
struct Requests {
    raw: Raw,
    queue: String,
    session: u64,
    group: u32,
}

impl Requests {
    async fn call(&mut self, rpc: &'static str, call: impl prost::Message) -> Result<Bytes, u16> {
        let reply = self.raw.call(rpc, call.encode_to_vec().into()).await;
        match refusal(&reply) {
            0 => Ok(reply.expect("it is answered").expect("with a message")),
            number => Err(number),
        }
    }

    /// A client may write anything into the fields that the server sets.
    fn id(&self, sequence: u64) -> Option<RequestId> {
        let (session, group) = (self.session, self.group);
        Some(RequestId { session, sequence, group, owner: 1, digest: 1 })
    }

    /// The ids of the messages, or the number of the refusal.
    async fn send(&mut self, sequence: u64, body: &'static [u8]) -> Result<Vec<u64>, u16> {
        let message = NewMessage { body: body.into(), ..NewMessage::default() };
        let (request, queue) = (self.id(sequence), self.queue.clone());
        let send = SendRequest { request, queue, messages: vec![message], ..Default::default() };
        let reply = self.call("/tercet.queue.v1.Queue/Send", send).await?;
        Ok(SendReply::decode(reply).expect("it is an answer").ids)
    }

    /// The bodies that are received, or the number of the refusal.
    async fn receive(&mut self, sequence: u64) -> Result<Vec<Bytes>, u16> {
        let (request, queue) = (self.id(sequence), self.queue.clone());
        let receive =
            ReceiveRequest { request, queue, messages_max: 9, ..ReceiveRequest::default() };
        let reply = self.call("/tercet.queue.v1.Queue/Receive", receive).await?;
        let reply = ReceiveReply::decode(reply).expect("it is an answer");
        Ok(reply.messages.into_iter().map(|message| message.body).collect())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_of_no_use_to_another_key_pair() {
    let node = LoneNode::with_keys(&[]).ready();
    let operator =
        Client::connect(config(&node, &operator())).await.expect("the operator is known");
    let group_of = async |queue: &str| {
        let created = operator.create_queue(queue, QueueAttributes::default()).await;
        created.expect("the queue is made").group
    };
    let group = group_of("shop").await;
    // Sessions belong to a group: the other queue must be in the same one.
    let mut other = String::new();
    for number in 0..100 {
        other = format!("evil-{number}");
        if group_of(&other).await == group {
            break;
        }
    }
    let raw = Raw::connect(&node.grpc, Some(&key(&node, "shop=send,receive"))).await;
    let mut shop = Requests { raw, queue: "shop".to_owned(), session: 0, group };
    let opened =
        shop.call("/tercet.queue.v1.Queue/OpenSession", OpenSessionRequest { group }).await;
    let opened = OpenSessionReply::decode(opened.expect("it is open")).expect("it is an answer");
    shop.session = opened.session;
    let raw = Raw::connect(&node.grpc, Some(&key(&node, "evil*=send,receive"))).await;
    let mut evil = Requests { raw, queue: other, session: shop.session, group };

    let first = shop.send(1, b"order 1").await;
    assert_eq!(first.as_ref().map(Vec::len), Ok(1));
    assert_eq!(shop.receive(2).await, Ok(vec![Bytes::from_static(b"order 1")]));
    // It can neither read a reply, nor leave one for the next call, nor end the session.
    assert_eq!(evil.receive(2).await, Err(REQUEST_TOO_OLD));
    assert_eq!(evil.send(3, b"forged").await, Err(REQUEST_TOO_OLD));
    for sequence in [1 << 62, u64::MAX] {
        assert_eq!(evil.send(sequence, b"forged").await, Err(REQUEST_TOO_OLD));
    }
    assert_eq!(shop.send(3, b"order 2").await.map(|ids| ids.len()), Ok(1));
    assert_eq!(shop.receive(4).await, Ok(vec![Bytes::from_static(b"order 2")]), "it is kept");

    assert_eq!(shop.send(1, b"order 1").await, first, "a repeat gets the former reply");
    assert_eq!(shop.send(1, b"order 3").await, Err(REQUEST_ID_REUSED));
    assert_eq!(shop.receive(1).await, Err(REQUEST_ID_REUSED));
}

#[test]
fn a_node_that_others_can_reach_asks_for_keys() {
    let mut node = LoneNode::keyless_at("0.0.0.0:7101", &["--plain"]);
    assert!(!node.ended());
    let log = node.log();
    assert!(log.contains("--keyless is for a cluster on one machine"), "{log}");
}

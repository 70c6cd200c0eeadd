//! Key pairs (API credentials of an id and a secret) on the gRPC API. Each method checks its
//! permission, and a revoked key stops working at once.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use serde_json::Value;
use tercet_client::{Client, ClientConfig, Credentials, Error, Receive};
use tercet_proto::admin::v1::*;
use tercet_proto::outcome::{
    API_REFUSALS, PERMISSION_DENIED, REQUEST_ID_REUSED, REQUEST_TOO_OLD, status_of,
};
use tercet_proto::queue::v1::exchange_reply::Outcome as Reply;
use tercet_proto::queue::v1::exchange_request::Call;
use tercet_proto::queue::v1::*;
use tercet_tests::raw_grpc::{RawClient, error_number};
use tercet_tests::single_node::{OPERATOR, SingleNode};

const KEY_NEEDED: u16 = API_REFUSALS + 25;
const KEY_WRONG: u16 = API_REFUSALS + 27;

/// The path of a method, a request for it, and one letter for each key that may call it.
///
/// The keys `s`, `r` and `m` may send to, receive from and manage the queue `orders`, respectively.
/// The key `o` has all permissions, but only on other queues. The key `v` may read all queues. The
/// keys `u` and `p` may subscribe to and operate `orders`. The operator may call all methods.
type MethodCase = (&'static str, Bytes, &'static str);

/// Builds a list of [`MethodCase`]s from lines of the form `"Method" "letters" request;`.
macro_rules! rows {
    ($([$service:literal] $($rpc:literal $allowed:literal $message:expr;)*)*) => {
        vec![$($((
            concat!("/tercet.", $service, "/", $rpc),
            Bytes::from($message.encode_to_vec()),
            $allowed,
        ),)*)*]
    };
}

/// All methods, with requests for the queue or topic `orders`.
fn methods() -> Vec<MethodCase> {
    [queue_methods(), admin_methods()].concat()
}

fn queue_methods() -> Vec<MethodCase> {
    let name = || "orders".to_owned();
    rows! {
        ["queue.v1.Queue"]
        "OpenSession" "srmovup" OpenSessionRequest { shard: 1 };
        "Locate" "srmvup" LocateRequest { queue: name(), ..LocateRequest::default() };
        "CreateQueue" "m" CreateQueueRequest { queue: name(), ..CreateQueueRequest::default() };
        "ListQueues" "srmovup" ListQueuesRequest::default();
        "GetQueue" "srmvup" GetQueueRequest { queue: name() };
        "SetQueueAttributes" "m" SetQueueAttributesRequest { queue: name(), ..Default::default() };
        "DeleteQueue" "m" DeleteQueueRequest { queue: name(), ..DeleteQueueRequest::default() };
        "PurgeQueue" "m" PurgeQueueRequest { queue: name(), ..PurgeQueueRequest::default() };
        "Send" "s" SendRequest { queue: name(), ..SendRequest::default() };
        "Receive" "r" ReceiveRequest {
            queue: name(), max_messages: 1, wait_ms: Some(0), ..Default::default()
        };
        "Ack" "r" AckRequest { queue: name(), receipts: vec![name()], ..AckRequest::default() };
        "Extend" "r" ExtendRequest { queue: name(), receipts: vec![name()], ..ExtendRequest::default() };
        "Release" "r" ReleaseRequest { queue: name(), receipts: vec![name()], ..Default::default() };
        "Consume" "r" ConsumeRequest { queue: name(), credits: 10_001, ..Default::default() };
        "ConfirmHalf" "s" ConfirmHalfRequest { queue: name(), ..ConfirmHalfRequest::default() };
        "TakeTransactionChecks" "s" TakeTransactionChecksRequest {
            queue: name(), max_messages: 1, ..Default::default()
        };
        "Peek" "m" PeekRequest {
            queue: name(), state: MessageState::Visible.into(), ..Default::default()
        };
        "Exchange" "srmovup" ExchangeRequest::default();

        ["queue.v1.Topics"]
        "CreateTopic" "m" CreateTopicRequest { topic: name(), ..CreateTopicRequest::default() };
        "ListTopics" "srmovup" ListTopicsRequest::default();
        "GetTopic" "srmvup" GetTopicRequest { topic: name() };
        "SetTopicAttributes" "m" SetTopicAttributesRequest { topic: name(), ..Default::default() };
        "DeleteTopic" "m" DeleteTopicRequest { topic: name(), ..DeleteTopicRequest::default() };
        "Subscribe" "mu" SubscribeRequest { topic: name(), name: name(), ..Default::default() };
        "ListSubscriptions" "srmvup" ListSubscriptionsRequest { topic: name(), ..Default::default() };
        "GetSubscription" "srmvup" GetSubscriptionRequest { topic: name(), name: name(), measure_bytes: false };
        "SetSubscription" "mu" SetSubscriptionRequest { topic: name(), ..Default::default() };
        "Unsubscribe" "mu" UnsubscribeRequest { topic: name(), ..UnsubscribeRequest::default() };
        "Publish" "s" PublishRequest { topic: name(), ..PublishRequest::default() };

        ["queue.v1.History"]
        "Search" "m" SearchRequest { queue: name(), ..SearchRequest::default() };
        "Explain" "m" ExplainRequest { queue: name(), id: 1 };
        "FindMessage" "srmovup" FindMessageRequest { id: 1, scope: None };
        "Tail" "m" TailRequest { queue: name(), ..TailRequest::default() };
        "ListEvents" "srmvup" ListEventsRequest { queue: name(), ..ListEventsRequest::default() };
        "Rewind" "m" RewindRequest { queue: name(), ..RewindRequest::default() };
        "ListDeadLetterSources" "srmvup" ListDeadLetterSourcesRequest {
            queue: name(), ..Default::default()
        };
        "ChangeFlows" "m" ChangeFlowsRequest { source: name(), ..Default::default() };
        "ListFlows" "m" ListFlowsRequest { queue: name(), ..Default::default() };
        "CutInflow" "m" CutInflowRequest { queue: name(), source: "source".to_owned(), dry_run: false };
        "StartRedrive" "mp" StartRedriveRequest { queue: name(), ..StartRedriveRequest::default() };
        "StopRedrive" "mp" StopRedriveRequest { queue: name(), ..StopRedriveRequest::default() };
        "GetRedrive" "srmvup" GetRedriveRequest { queue: name() };

        "InspectQueue" "mp" InspectQueueRequest { queue: name(), measure_bytes: false };
        "ChangeMessages" "m" ChangeMessagesRequest { queue: name(), ..Default::default() };

        ["queue.v1.Schedules"]
        "PutSchedule" "" PutScheduleRequest { queue: name(), ..Default::default() };
        "ListSchedules" "m" ListSchedulesRequest { queue: name(), ..Default::default() };
        "DeleteSchedule" "m" DeleteScheduleRequest { queue: name(), name: name(), request: None };
        "PauseSchedule" "mp" PauseScheduleRequest { queue: name(), ..Default::default() };
        "RunSchedule" "m" RunScheduleRequest { queue: name(), ..Default::default() };

        ["queue.v1.Migrations"]
        "MigrateQueue" "" MigrateQueueRequest { queue: name(), shard: 99, ..Default::default() };
        "CancelMigration" "" CancelMigrationRequest { queue: name(), ..Default::default() };
        "GetMigration" "srmvup" GetMigrationRequest { queue: name() };
    }
}

fn admin_methods() -> Vec<MethodCase> {
    rows! {
        ["admin.v1.Admin"]
        "Status" "srmovup" StatusRequest {};
        "TransferLeader" "" TransferLeaderRequest { shard: 99, to: String::new() };
        "StateHash" "" StateHashRequest::default();
        "OutboxStatus" "v" OutboxStatusRequest {};
        "Queues" "v" QueuesRequest {};
        "ListProblems" "srmovup" tercet_proto::admin::v1::ListProblemsRequest::default();
        "GetSettings" "v" tercet_proto::admin::v1::GetSettingsRequest {};

        ["admin.v1.Members"]
        "AddShard" "" tercet_proto::admin::v1::AddShardRequest::default();
        "AddMember" "" AddMemberRequest { shard: 99, ..AddMemberRequest::default() };
        "PromoteMember" "" PromoteMemberRequest { shard: 99, ..PromoteMemberRequest::default() };
        "RemoveMember" "" RemoveMemberRequest { shard: 99, ..RemoveMemberRequest::default() };
        "Drain" "" DrainRequest { drained: false };
        "AcceptTime" "" AcceptTimeRequest {};
        "GiveUpNodes" "" GiveUpNodesRequest::default();
        "RecoverShard" "" RecoverShardRequest { shard: 99, ..RecoverShardRequest::default() };
        "ReleaseShard" "" ReleaseShardRequest { shard: 1, dry_run: false };
        ["admin.v1.Backups"]
        "Backup" "" BackupRequest { shard: 99, ..BackupRequest::default() };
        "PauseWrites" "" PauseWritesRequest { shard: 99, timeout_ms: 1 };
        "ResumeWrites" "" ResumeWritesRequest { shard: 99 };
        ["admin.v1.Quotas"]
        "SetQuota" "" tercet_proto::admin::v1::SetQuotaRequest::default();
        "ListQuotas" "srmovup" tercet_proto::admin::v1::ListQuotasRequest {};
        "DeleteQuota" "" tercet_proto::admin::v1::DeleteQuotaRequest::default();
        ["admin.v1.Keys"]
        "RotateDataKey" "" tercet_proto::admin::v1::RotateDataKeyRequest::default();
        "UpdateRole" "" tercet_proto::admin::v1::UpdateRoleRequest::default();
        "CreateRole" "" CreateRoleRequest::default();
        "UpdateKey" "" tercet_proto::admin::v1::UpdateKeyRequest::default();
        "CreateKey" "" CreateKeyRequest::default();
        "ListKeys" "" ListKeysRequest::default();
        "RotateKey" "" RotateKeyRequest { id: "AKIDnone".to_owned(), overlap_ms: 0 };
        "GrantKey" "" GrantKeyRequest { id: "AKIDnone".to_owned(), ..GrantKeyRequest::default() };
        "RevokeKey" "" RevokeKeyRequest { id: "AKIDnone".to_owned(), ..Default::default() };
    }
}

/// The paths of all methods that a queue node serves.
fn published_methods() -> BTreeSet<String> {
    let files = prost_types::FileDescriptorSet::decode(tercet_proto::FILE_DESCRIPTOR_SET)
        .expect("decode the descriptors");
    let files = files
        .file
        .iter()
        .filter(|file| ["tercet.queue.v1", "tercet.admin.v1"].contains(&file.package()));
    let of_file = |file: &prost_types::FileDescriptorProto| {
        let package = file.package().to_owned();
        // Only app nodes serve `Degradation` and `Recovery`.
        let services = file
            .service
            .iter()
            .filter(|service| !["Degradation", "Recovery"].contains(&service.name()));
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

fn config(node: &SingleNode, credentials: &Credentials) -> ClientConfig {
    ClientConfig {
        credentials: Some(credentials.clone()),
        call_timeout: Duration::from_secs(20),
        ..ClientConfig::new([&node.grpc])
    }
}

/// Creates a key with `tercet key create`.
fn create_key(node: &SingleNode, grant: &str) -> Credentials {
    let created = node.run(&["key", "create", "--grant", grant], Some(&node.operator_key()));
    assert!(created.status.success(), "{}", String::from_utf8_lossy(&created.stderr));
    let text = String::from_utf8(created.stdout).expect("UTF-8");
    let (id, secret) = text.trim().split_once(' ').expect("an id and a secret");
    Credentials::new(id, secret)
}

fn key_id(key: &Credentials) -> String {
    // The debug output of credentials shows the id and hides the secret.
    let debug = format!("{key:?}");
    debug.split('"').nth(1).expect("quoted id").to_owned()
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread")]
async fn each_method_checks_its_permission_and_changes_are_audited() {
    let node = SingleNode::with_keys(&["--log", "json"]).wait_until_ready();
    let methods = methods();
    let listed: BTreeSet<String> = methods.iter().map(|(rpc, ..)| (*rpc).to_owned()).collect();
    assert_eq!(listed, published_methods(), "each method needs a row in the table");
    let keys = [
        ('s', create_key(&node, "orders=send")),
        ('r', create_key(&node, "orders=receive")),
        ('m', create_key(&node, "ord*=manage")),
        ('o', create_key(&node, "other*=send,receive,manage")),
        ('v', create_key(&node, "*=read")),
        ('u', create_key(&node, "orders=subscribe")),
        ('p', create_key(&node, "orders=operate")),
    ];
    let mut anonymous = RawClient::connect(&node.grpc, None).await;
    let mut wrong_secret =
        RawClient::connect(&node.grpc, Some(&Credentials::new(OPERATOR.0, "another secret"))).await;
    let mut admin = RawClient::connect(&node.grpc, Some(&operator())).await;
    for (rpc, message, _) in &methods {
        assert_eq!(
            error_number(&anonymous.call(rpc, message.clone()).await),
            KEY_NEEDED,
            "{rpc} without a key"
        );
        assert_eq!(
            error_number(&wrong_secret.call(rpc, message.clone()).await),
            KEY_WRONG,
            "{rpc} with a wrong secret"
        );
    }
    for (letter, key) in &keys {
        let mut raw = RawClient::connect(&node.grpc, Some(key)).await;
        for (rpc, message, allowed) in &methods {
            let is_allowed =
                error_number(&raw.call(rpc, message.clone()).await) != PERMISSION_DENIED;
            assert_eq!(is_allowed, allowed.contains(*letter), "{rpc} with the permission {letter}");
        }
    }
    for (rpc, message, _) in &methods {
        let number = error_number(&admin.call(rpc, message.clone()).await);
        assert!(
            !(KEY_NEEDED..=PERMISSION_DENIED).contains(&number),
            "{rpc} by the operator: {number}"
        );
    }
    check_audit_log(&node, &methods, &mut admin).await;
    let [sender, _, manager, ..] = keys.map(|(_, key)| key_id(&key));
    let audit_entries = audit_entries(&node);
    for (caller, outcome) in [(sender, "refused"), (manager, "done")] {
        let create = [caller.as_str(), "CreateQueue", "orders", outcome].map(str::to_owned);
        assert!(audit_entries.contains(&create), "{create:?} is not among {audit_entries:?}");
    }
}

/// The audit log has exactly the management calls that change something, each with its caller.
async fn check_audit_log(node: &SingleNode, methods: &[MethodCase], admin: &mut RawClient) {
    const CREATE: &str = "/tercet.admin.v1.Keys/CreateKey";
    let read_only_prefixes = ["Get", "List", "Inspect", "Audit", "StateHash"];
    let management_methods =
        methods.iter().filter(|(_, _, allowed)| ["", "m", "mu", "mp"].contains(allowed));
    let operations = management_methods.filter_map(|(rpc, ..)| rpc.rsplit('/').next());
    let expected: BTreeSet<&str> = operations
        .filter(|operation| !read_only_prefixes.iter().any(|read| operation.starts_with(read)))
        .chain(["Authenticate", "ListSchedules"])
        .collect();
    let audit_entries = audit_entries(node);
    let logged = audit_entries
        .iter()
        .filter(|[caller, ..]| caller == OPERATOR.0)
        .map(|[_, operation, ..]| operation.as_str());
    assert_eq!(logged.collect::<BTreeSet<_>>(), expected);

    let created = admin.call(CREATE, Bytes::new()).await.expect("create").expect("call");
    let CreateKeyReply { id, secret } = CreateKeyReply::decode(created).expect("decode the reply");
    let log = node.log();
    assert!(log.contains(&id) && !log.contains(&secret) && !log.contains(OPERATOR.1), "{log}");
}

/// The node's audit log as caller, operation, subject and outcome.
fn audit_entries(node: &SingleNode) -> Vec<[String; 4]> {
    let log = node.log();
    // The last line may be incomplete.
    let complete = log.rsplit_once('\n').map_or("", |(complete, _)| complete);
    let parse_line = |line: &str| {
        serde_json::from_str::<Value>(line).unwrap_or_else(|error| panic!("{error}: {line}"))
    };
    let audit_entries = complete.lines().map(parse_line).filter(|line| line["target"] == "audit");
    let text =
        |line: &Value, field: &str| line["fields"][field].as_str().unwrap_or_default().to_owned();
    audit_entries
        .map(|line| ["caller", "operation", "subject", "outcome"].map(|field| text(&line, field)))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_call_on_a_multiplexed_stream_is_authorized() {
    let node = SingleNode::with_keys(&[]).wait_until_ready();
    let sender = create_key(&node, "orders=send");
    let mut raw = RawClient::connect(&node.grpc, Some(&sender)).await;
    let queue = || "orders".to_owned();
    let methods = [
        (Call::Send(SendRequest { queue: queue(), ..SendRequest::default() }), true),
        (Call::Send(SendRequest { queue: "bills".to_owned(), ..SendRequest::default() }), false),
        (Call::Receive(ReceiveRequest { queue: queue(), ..ReceiveRequest::default() }), false),
        (Call::Ack(AckRequest { queue: queue(), ..AckRequest::default() }), false),
        (Call::Extend(ExtendRequest { queue: queue(), ..ExtendRequest::default() }), false),
        (Call::Release(ReleaseRequest { queue: queue(), ..ReleaseRequest::default() }), false),
    ];
    for (call, is_allowed) in methods {
        let what = format!("{call:?}");
        let request =
            ExchangeRequest { correlation: 7, call: Some(call), traceparent: String::new() }
                .encode_to_vec();
        let reply = raw
            .call("/tercet.queue.v1.Queue/Exchange", request.into())
            .await
            .expect("open the stream");
        let reply = ExchangeReply::decode(reply.expect("call")).expect("decode the reply");
        let Some(Reply::Failure(failure)) = reply.outcome else {
            panic!("expected a failure, because the queue does not exist: {reply:?}")
        };
        let number = error_number::<()>(&Err(status_of(&failure)));
        assert_eq!(number != PERMISSION_DENIED, is_allowed, "{what}: {failure:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_key_is_refused_at_once_even_on_open_streams() {
    let node = SingleNode::with_keys(&[]).wait_until_ready();
    let admin = Client::connect(config(&node, &operator())).await.expect("connect");
    admin.create_queue("orders", QueueAttributes::default()).await.expect("create the queue");
    let worker = create_key(&node, "orders=send,receive");
    let client = Client::connect(config(&node, &worker))
        .await
        .expect("connect without the permission to list queues");
    let message = || vec![NewMessage { body: Bytes::from_static(b"x"), ..NewMessage::default() }];
    client.send("orders", message()).await.expect("send");
    let messages = client.receive("orders", Receive::default()).await.expect("receive");
    client.ack("orders", &[&messages[0].receipt]).await.expect("ack");
    let refused = client.create_queue("bills", QueueAttributes::default()).await;
    assert!(
        matches!(refused, Err(Error::Refused { number: PERMISSION_DENIED, .. })),
        "{refused:?}"
    );
    let mut deliveries = client.consume("orders", 10, None).await.expect("open the stream");

    let revoked =
        node.run(&["key", "revoke", &key_id(&worker), "--yes"], Some(&node.operator_key()));
    assert!(revoked.status.success(), "{}", String::from_utf8_lossy(&revoked.stderr));
    // The very next call must be refused.
    let sent = client.send("orders", message()).await;
    assert!(matches!(sent, Err(Error::Refused { number: KEY_WRONG, .. })), "{sent:?}");
    let received = client.receive("orders", Receive::default()).await;
    assert!(matches!(received, Err(Error::Refused { number: KEY_WRONG, .. })), "{received:?}");
    // The stream opened before the revocation must not get this message.
    admin.send("orders", message()).await.expect("send");
    let delivered = deliveries.next().await;
    assert!(matches!(delivered, Err(Error::NotApplied { .. })), "{delivered:?}");
    let reopened = client.consume("orders", 10, None).await;
    assert!(matches!(reopened, Err(Error::Refused { number: KEY_WRONG, .. })), "{reopened:?}");
    let returned = admin
        .receive("orders", Receive { wait: Duration::from_secs(5), ..Receive::default() })
        .await;
    assert_eq!(returned.expect("receive").len(), 1, "the message must return to the queue");

    let listed = node.run(&["key", "list"], None);
    assert!(!listed.status.success(), "listed keys without a key");
}

#[tokio::test(flavor = "multi_thread")]
async fn manager_of_one_queue_cannot_trace_messages_of_another() {
    let node = SingleNode::with_keys(&[]).wait_until_ready();
    let admin = Client::connect(config(&node, &operator())).await.expect("connect");
    let mut ids = Vec::new();
    for queue in ["orders", "bills"] {
        let traced = QueueAttributes { trace: Some(true), ..QueueAttributes::default() };
        admin.create_queue(queue, traced).await.expect("create the queue");
        let message = NewMessage { body: Bytes::from_static(b"x"), ..NewMessage::default() };
        ids.extend(admin.send(queue, vec![message]).await.expect("send").ids);
    }
    let manager =
        Client::connect(config(&node, &create_key(&node, "orders=manage"))).await.expect("connect");
    for (id, is_visible) in [(ids[0], true), (ids[1], false)] {
        let timeline = manager.explain("orders", id).await.expect("get the timeline");
        assert_eq!(
            (timeline.message.is_some(), !timeline.events.is_empty()),
            (is_visible, is_visible),
            "{timeline:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn message_moves_by_id_only_to_a_queue_to_which_the_key_may_send() {
    let node = SingleNode::with_keys(&[]).wait_until_ready();
    let admin = Client::connect(config(&node, &operator())).await.expect("connect");
    admin.create_queue("dead", QueueAttributes::default()).await.expect("create the queue");
    let count = DeadLetterCount::Failed.into();
    let dead_letter = Some(DeadLetterPolicy { queue: "dead".into(), count, max_times: 1 });
    let attributes = QueueAttributes { dead_letter, ..QueueAttributes::default() };
    admin.create_queue("bills", attributes).await.expect("create the queue");
    let id = admin.send("bills", vec![crate::fixtures::message("x")]).await.expect("send").ids[0];
    let receive = async |queue| {
        let wait = Receive { wait: Duration::from_secs(30), ..Receive::default() };
        admin.receive(queue, wait).await.expect("receive").pop().expect("a message")
    };
    let failed = tercet_client::Release { failed: true, ..Default::default() };
    admin.release("bills", &[&receive("bills").await.receipt], failed).await.expect("release");
    receive("dead").await;

    let change = async |grant, change: MessageChange, target: &str| {
        let key = create_key(&node, grant);
        let client = Client::connect(config(&node, &key)).await.expect("connect");
        let (queue, ids, target) = ("dead".to_owned(), vec![id.to_string()], target.to_owned());
        let request = ChangeMessagesRequest {
            queue,
            ids,
            change: change.into(),
            target,
            scope: None,
            allow_all_refused: true,
        };
        match client.change_messages(request).await {
            Ok(results) => results[0].refusal,
            Err(Error::Refused { number, .. }) => number.into(),
            Err(error) => panic!("{error}"),
        }
    };
    let denied = u32::from(PERMISSION_DENIED);
    assert_eq!(change("dead=manage,send", MessageChange::Retry, "").await, denied);
    assert_eq!(change("dead=manage,send", MessageChange::Move, "bills").await, denied);
    assert_eq!(change("*=manage", MessageChange::Retry, "").await, denied);
    assert_eq!(change("*=manage,send", MessageChange::Retry, "").await, 0);
    assert_eq!(receive("bills").await.id, id);
}

/// Makes calls with one key pair, under the request ids of a session that may belong to another key
/// pair. A request id is a session and a sequence number, and the server answers a repeated id with
/// the memoized reply.
struct SessionCaller {
    raw: RawClient,
    queue: String,
    session: u64,
    shard: u32,
}

impl SessionCaller {
    async fn call(&mut self, rpc: &'static str, call: impl prost::Message) -> Result<Bytes, u16> {
        let reply = self.raw.call(rpc, call.encode_to_vec().into()).await;
        match error_number(&reply) {
            0 => Ok(reply.expect("call").expect("the response has a message")),
            number => Err(number),
        }
    }

    /// The server must overwrite `owner` and `digest`, so they get arbitrary values here.
    fn request_id(&self, sequence: u64) -> Option<RequestId> {
        let (session, shard) = (self.session, self.shard);
        Some(RequestId { session, sequence, shard, owner: 1, digest: 1 })
    }

    /// Returns the message ids, or the error number.
    async fn send(&mut self, sequence: u64, body: &'static [u8]) -> Result<Vec<u64>, u16> {
        let message = NewMessage { body: body.into(), ..NewMessage::default() };
        let (request, queue) = (self.request_id(sequence), self.queue.clone());
        let send = SendRequest { request, queue, messages: vec![message], ..Default::default() };
        let reply = self.call("/tercet.queue.v1.Queue/Send", send).await?;
        Ok(SendReply::decode(reply).expect("decode the reply").ids)
    }

    /// Returns the received bodies, or the error number.
    async fn receive(&mut self, sequence: u64) -> Result<Vec<Bytes>, u16> {
        let (request, queue) = (self.request_id(sequence), self.queue.clone());
        let receive =
            ReceiveRequest { request, queue, max_messages: 9, ..ReceiveRequest::default() };
        let reply = self.call("/tercet.queue.v1.Queue/Receive", receive).await?;
        let reply = ReceiveReply::decode(reply).expect("decode the reply");
        Ok(reply.messages.into_iter().map(|message| message.body).collect())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn session_cannot_be_used_with_another_key_pair() {
    let node = SingleNode::with_keys(&[]).wait_until_ready();
    let operator = Client::connect(config(&node, &operator())).await.expect("connect");
    let create_and_get_shard = async |queue: &str| {
        let created = operator.create_queue(queue, QueueAttributes::default()).await;
        created.expect("create the queue").shard
    };
    let shard = create_and_get_shard("shop").await;
    // Sessions belong to a shard, so the other queue must be in the same one.
    let mut attacker_queue = String::new();
    for number in 0..100 {
        attacker_queue = format!("evil-{number}");
        if create_and_get_shard(&attacker_queue).await == shard {
            break;
        }
    }
    let raw = RawClient::connect(&node.grpc, Some(&create_key(&node, "shop=send,receive"))).await;
    let mut shop = SessionCaller { raw, queue: "shop".to_owned(), session: 0, shard };
    let opened =
        shop.call("/tercet.queue.v1.Queue/OpenSession", OpenSessionRequest { shard }).await;
    let opened =
        OpenSessionReply::decode(opened.expect("open a session")).expect("decode the reply");
    shop.session = opened.session;
    let raw = RawClient::connect(&node.grpc, Some(&create_key(&node, "evil*=send,receive"))).await;
    let mut attacker = SessionCaller { raw, queue: attacker_queue, session: shop.session, shard };

    let first_reply = shop.send(1, b"order 1").await;
    assert_eq!(first_reply.as_ref().map(Vec::len), Ok(1));
    assert_eq!(shop.receive(2).await, Ok(vec![Bytes::from_static(b"order 1")]));
    // The attacker cannot read a memoized reply, plant one for the next call, or expire the
    // session.
    assert_eq!(attacker.receive(2).await, Err(REQUEST_TOO_OLD));
    assert_eq!(attacker.send(3, b"forged").await, Err(REQUEST_TOO_OLD));
    for sequence in [1 << 62, u64::MAX] {
        assert_eq!(attacker.send(sequence, b"forged").await, Err(REQUEST_TOO_OLD));
    }
    assert_eq!(shop.send(3, b"order 2").await.map(|ids| ids.len()), Ok(1));
    assert_eq!(
        shop.receive(4).await,
        Ok(vec![Bytes::from_static(b"order 2")]),
        "the shop's own send must be applied"
    );

    assert_eq!(shop.send(1, b"order 1").await, first_reply, "a retry must get the first reply");
    assert_eq!(shop.send(1, b"order 3").await, Err(REQUEST_ID_REUSED));
    assert_eq!(shop.receive(1).await, Err(REQUEST_ID_REUSED));
}

#[test]
fn keyless_is_refused_on_a_public_address() {
    let mut node = SingleNode::keyless_at("0.0.0.0:7101", &["--plain"]);
    assert!(!node.wait_for_exit());
    let log = node.log();
    assert!(log.contains("--keyless is for a cluster on one machine"), "{log}");
}

//! Tests of the SQS API with HTTP requests to a single node: authentication, routing and every
//! error. The tests in `tests/sqs` cover the actions with AWS's own clients.

use std::fmt::Debug;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Request};
use futures::FutureExt as _;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tercet_net::{PeerInfo, TrustedProxies};
use tercet_proto::admin::v1::{
    CreateKeyReply, CreateKeyRequest, KeyGrant, RevokeKeyRequest, RotateKeyRequest,
};
use tercet_queue_core::QueueMachine;
use tercet_queue_core::Refusal;
use tercet_queue_directory::{Grant, Permission};
use tracing::field::Field;
use tracing::{Event, Metadata, Subscriber, span};

use super::actions::SqsCall;
use super::errors::SqsError;
use super::request::EncodedParams;
use super::response::SqsProtocol;
use super::signature::{SigV4, format_timestamp, signature_of};
use super::{MAX_HTTP_LONG_POLL_BYTES, MAX_REQUEST_BYTES, Sqs};
use crate::api::http::HttpConnection;
use crate::api::{Guard, HttpApi};
use crate::config::Config;
use crate::service::test_node::TestNode;
use crate::service::{Caller, KeyRing, Origin, ServiceError, pair};

const HOST: &str = "queue.example:8080";
const ADMIN: (&str, &str) = ("AKIDadmin", "secret");
const SENDER: (&str, &str) = ("AKIDsender", "secret");

struct SqsTestApi {
    api: HttpApi,
    node: TestNode,
}

#[derive(Debug)]
struct SqsTestResponse {
    status: u16,
    headers: HeaderMap,
    body: String,
}

impl SqsTestResponse {
    fn json(&self) -> Value {
        serde_json::from_str(&self.body).expect("the body is JSON")
    }

    /// Status, `__type` and code of a JSON error.
    fn error(&self) -> String {
        let code = self.headers.get("x-amzn-query-error").and_then(|code| code.to_str().ok());
        let json = self.json();
        let json_type =
            json["__type"].as_str().and_then(|name| name.strip_prefix("com.amazonaws.sqs#"));
        let code = code.and_then(|code| code.strip_suffix(";Sender"));
        format!("{} {} {}", self.status, json_type.unwrap_or("-"), code.unwrap_or("-"))
    }
}

/// Sends each line of the log whose target begins with `target` to a channel.
struct LogRecorder {
    target: &'static str,
    sender: mpsc::Sender<String>,
}

impl Subscriber for LogRecorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with(self.target)
    }

    fn event(&self, event: &Event<'_>) {
        let mut fields = Vec::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            fields.push(format!("{field}={value:?}"));
        });
        // The recorder outlives its test.
        let _ = self.sender.send(fields.join(" "));
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

fn keys() -> KeyRing {
    KeyRing::of(vec![
        pair(ADMIN.0, ADMIN.1, vec![Grant::everything()]),
        pair(
            SENDER.0,
            SENDER.1,
            vec![Grant { pattern: "or*".to_owned(), permissions: Permission::Send as u8 }],
        ),
    ])
}

fn post(path: &str, headers: &[(&'static str, &str)], body: &str) -> Request<String> {
    let mut request = Request::post(path).body(body.to_owned()).expect("a request");
    for (name, value) in [("host", HOST)].iter().chain(headers) {
        request.headers_mut().insert(*name, value.parse().expect("a header"));
    }
    request
}

fn json_request(action: &str, params: &Value) -> Request<String> {
    post("/", &[("x-amz-target", &format!("AmazonSQS.{action}"))], &params.to_string())
}

fn signed(request: Request<String>, (id, secret): (&str, &str)) -> Request<String> {
    let (mut parts, body) = request.into_parts();
    let time = format_timestamp(tercet_replica::system_wall_nanos() / 1_000_000_000);
    let target = if parts.headers.contains_key("x-amz-target") { ";x-amz-target" } else { "" };
    let unsigned = format!(
        "AWS4-HMAC-SHA256 Credential={id}/{}/eu-west-1/sqs/aws4_request, \
         SignedHeaders=host;x-amz-date{target}, Signature=",
        &time[..8]
    );
    parts.headers.insert("x-amz-date", time.parse().expect("a header"));
    parts.headers.insert("authorization", unsigned.parse().expect("a header"));
    let query = Vec::new();
    let claims = SigV4::parse(&parts, &query).expect("the signature is well-formed");
    let text = claims.string_to_sign(&parts, &query, HOST, &Sha256::digest(&body));
    let authorization = unsigned + &signature_of(&text, &claims.signing_key(secret));
    parts.headers.insert("authorization", authorization.parse().expect("a header"));
    Request::from_parts(parts, body)
}

fn with_header(mut request: Request<String>, name: &'static str, value: &str) -> Request<String> {
    request.headers_mut().insert(name, value.parse().expect("a header"));
    request
}

impl SqsTestApi {
    async fn start(keys: KeyRing) -> Self {
        let node = TestNode::start().await;
        let other_routes = Router::new().fallback(async |body: String| format!("other: {body}"));
        let sqs = Sqs::new(node.service.clone(), Arc::new(keys), false);
        Self::new(node, sqs, other_routes)
    }

    fn new(node: TestNode, sqs: Sqs, others: Router) -> Self {
        let config = Config { plain: true, ..node.config.clone() };
        Self { api: HttpApi { guard: Guard::new(&config), sqs, others }, node }
    }

    /// Sends a request as a trusted proxy.
    async fn send(&self, request: Request<String>) -> SqsTestResponse {
        let connection = HttpConnection::new(PeerInfo {
            address: Some(([10, 0, 0, 1], 1).into()),
            proxies: TrustedProxies::new(&["10.0.0.1".parse().expect("an address")]),
            ..PeerInfo::default()
        });
        let response = self.api.respond(&connection, request.map(Body::from)).await;
        let (parts, body) = response.into_parts();
        let body = axum::body::to_bytes(body, usize::MAX).await.expect("the body is complete");
        let body = String::from_utf8_lossy(&body).into_owned();
        SqsTestResponse { status: parts.status.as_u16(), headers: parts.headers, body }
    }

    async fn call(&self, key: (&str, &str), action: &str, params: Value) -> SqsTestResponse {
        self.send(signed(json_request(action, &params), key)).await
    }

    async fn ok(&self, action: &str, params: Value) -> Value {
        let response = self.call(ADMIN, action, params).await;
        assert_eq!(response.status, 200, "{action}: {}", response.body);
        response.json()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_calls_get_the_status_type_and_code_of_aws() {
    let api = SqsTestApi::start(keys()).await;
    api.ok("CreateQueue", json!({"QueueName": "q"})).await;
    let prefixed = |name: &str| format!("400 {name} AWS.SimpleQueueService.{name}");
    let unprefixed = |status: u16, name: &str| format!("{status} {name} {name}");
    let invalid = || "400 InvalidParameterValueException InvalidParameterValue".to_owned();
    let missing = || "400 QueueDoesNotExist AWS.SimpleQueueService.NonExistentQueue".to_owned();
    let entry = |id: &str, bytes: usize| json!({"Id": id, "MessageBody": "x".repeat(bytes)});
    let batch = |entries: Vec<Value>| ("SendMessageBatch", json!({"Entries": entries}));
    let set = |name: &str| ("SetQueueAttributes", json!({"Attributes": {name: "901"}}));
    let permission = json!({"Label": "l", "AWSAccountIds": ["1"], "Actions": vec!["*"; 8]});
    let table = [
        (("PurgeQueue", json!({"QueueUrl": "Q"})), missing()),
        (("PurgeQueue", json!({"QueueUrl": "q.0"})), missing()),
        (("SendMessage", json!({"QueueUrl": "other"})), missing()),
        (
            ("CreateQueue", json!({"QueueName": "q", "Attributes": {"DelaySeconds": "1"}})),
            "400 QueueNameExists QueueAlreadyExists".to_owned(),
        ),
        (("CreateQueue", json!({"QueueName": "q.fifo"})), invalid()),
        (("ReceiveMessage", json!({"WaitTimeSeconds": 21})), invalid()),
        (("ReceiveMessage", json!({"Padding": "x".repeat(MAX_HTTP_LONG_POLL_BYTES)})), invalid()),
        (("SendMessage", json!({"MessageBody": "x".repeat(MAX_REQUEST_BYTES)})), invalid()),
        (
            ("SendMessage", json!({"MessageBody": null})),
            "400 MissingRequiredParameterException MissingParameter".to_owned(),
        ),
        (set("Foo"), unprefixed(400, "InvalidAttributeName")),
        (set("DelaySeconds"), unprefixed(400, "InvalidAttributeValue")),
        (
            ("SendMessage", json!({"MessageBody": "\u{ffff}"})),
            unprefixed(400, "InvalidMessageContents"),
        ),
        (
            ("DeleteMessage", json!({"ReceiptHandle": "x"})),
            unprefixed(400, "ReceiptHandleIsInvalid"),
        ),
        (batch(vec![]), prefixed("EmptyBatchRequest")),
        (batch(vec![entry("a", 1); 11]), prefixed("TooManyEntriesInBatchRequest")),
        (batch(vec![entry("a", 1); 2]), prefixed("BatchEntryIdsNotDistinct")),
        (batch(vec![entry("a:", 1)]), prefixed("InvalidBatchEntryId")),
        (batch(vec![entry("a", 1 << 20), entry("b", 1)]), prefixed("BatchRequestTooLong")),
        (("AddPermission", permission), unprefixed(403, "OverLimit")),
        (
            ("ListMessageMoveTasks", json!({"SourceArn": "arn:aws:sqs:r:1:other"})),
            unprefixed(404, "ResourceNotFoundException"),
        ),
        (("Foo", json!({})), "400 UnknownOperationException InvalidAction".to_owned()),
        (("SendMessage", json!({"MessageBody": []})), unprefixed(400, "SerializationException")),
    ];
    for ((action, mut params), expected) in table {
        if params["QueueUrl"].is_null() {
            params["QueueUrl"] = json!("https://elsewhere/123456789012/q");
        }
        let response = api.call(ADMIN, action, params).await;
        assert_eq!(response.error(), expected, "{action}: {}", response.body);
        assert_eq!(response.headers["x-amzn-requestid"].len(), 36);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_call_is_refused_even_if_its_queue_cannot_be_looked_up() {
    let (node, _) = TestNode::starting();
    let params = json!({"QueueUrl": "q", "ReceiptHandle": "x"});
    let (parts, body) = json_request("DeleteMessage", &params).into_parts();
    let call = SqsCall {
        service: &node.service,
        caller: &Caller::keyless("test", Origin::LOCAL),
        action: "DeleteMessage",
        protocol: SqsProtocol::Json,
        request_id: "",
        parts: &parts,
        body_hash: &Sha256::digest(&body),
        has_tls: false,
        region: "eu-west-1",
        key_id: "",
        chaos: None,
        throttled_for: Duration::ZERO,
        earlier_resets: 0,
    };

    let action = call.run(EncodedParams::Json(body.into())).expect("the action exists");
    let code = action.await.err().map(|error| error.kind.query_code());
    assert_eq!(code, Some("ReceiptHandleIsInvalid"));
}

#[test]
fn errors_of_the_service_show_whether_a_retry_can_help() {
    for (error, status, header) in [
        (ServiceError::NotLeader { leader: None }, 503, "ServiceUnavailable;Receiver"),
        (Refusal::QueueMigrating.into(), 503, "ServiceUnavailable;Receiver"),
        (ServiceError::unknown("no reply"), 500, "InternalFailure;Receiver"),
        (Refusal::TooManyLeased.into(), 403, "OverLimit;Sender"),
    ] {
        let encoded = SqsProtocol::Json.encode_error(SqsError::from(error), "r");
        assert_eq!((encoded.status.as_u16(), encoded.query_error), (status, Some(header.into())));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_signed_requests_of_permitted_keys_are_served() {
    let api = SqsTestApi::start(keys()).await;
    for name in ["orders", "bills"] {
        api.ok("CreateQueue", json!({"QueueName": name})).await;
    }
    let list = || json_request("ListQueues", &json!({}));
    let by_sender = |action: &str, queue: &str| {
        let params = json!({"QueueUrl": queue, "QueueName": queue, "MessageBody": "x"});
        signed(json_request(action, &params), SENDER)
    };
    let mismatch = "403 InvalidSignatureException SignatureDoesNotMatch";
    let denied = "403 AccessDeniedException AccessDenied";
    let changed = |name: &'static str, value: &str| with_header(signed(list(), ADMIN), name, value);
    let table = [
        (list(), "403 MissingAuthenticationTokenException MissingAuthenticationToken"),
        (
            changed("authorization", "AWS4-HMAC-SHA256 x"),
            "400 IncompleteSignatureException IncompleteSignature",
        ),
        (signed(list(), ("AKIDnone", "x")), "403 UnrecognizedClientException InvalidClientTokenId"),
        (signed(list(), (ADMIN.0, "wrong")), mismatch),
        (signed(list(), ADMIN).map(|body| body + " "), mismatch),
        (changed("x-amz-target", "AmazonSQS.PurgeQueue"), mismatch),
        (changed("x-amz-content-sha256", "UNSIGNED-PAYLOAD"), mismatch),
        (changed("host", "node:1"), mismatch),
        (with_header(changed("host", "node:1"), "x-forwarded-host", HOST), "200 - -"),
        (by_sender("SendMessage", "orders"), "200 - -"),
        (by_sender("GetQueueUrl", "orders"), "200 - -"),
        (by_sender("GetQueueAttributes", "orders"), "200 - -"),
        (by_sender("ReceiveMessage", "orders"), denied),
        (by_sender("CreateQueue", "orders"), "200 - -"),
        (by_sender("CreateQueue", "bills"), denied),
        (by_sender("TagQueue", "orders"), denied),
        (by_sender("SendMessage", "bills"), denied),
        (by_sender("GetQueueUrl", "missing"), denied),
        (by_sender("GetQueueAttributes", "bills"), denied),
        (by_sender("ListQueueTags", "bills"), denied),
    ];
    for (row, (request, expected)) in table.into_iter().enumerate() {
        let response = api.send(request).await;
        assert_eq!(response.error(), expected, "row {row}: {}", response.body);
    }
    let listed = api.send(with_header(signed(list(), SENDER), "x-forwarded-proto", "https")).await;
    assert_eq!(
        listed.json(),
        json!({"QueueUrls": [format!("https://{HOST}/000000000000/orders")]})
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_calls_are_audited() {
    let (sender, entries) = mpsc::channel();
    let recorder = LogRecorder { target: "audit", sender };
    tracing::subscriber::set_global_default(recorder).expect("no other test sets one");
    let api = SqsTestApi::start(keys()).await;
    let params = json!({"QueueUrl": "audited", "QueueName": "audited"});
    for action in ["CreateQueue", "ReceiveMessage", "PurgeQueue"] {
        assert_eq!(api.call(SENDER, action, params.clone()).await.status, 403, "{action}");
    }
    let entries: Vec<_> =
        entries.try_iter().filter(|entry| entry.contains("\"audited\"")).collect();
    assert_eq!(entries.len(), 3, "{entries:?}");
    for (entry, action) in entries.iter().zip(["CreateQueue", "ReceiveMessage", "PurgeQueue"]) {
        let expected = format!(r#"operation="{action}" subject="audited" outcome="refused""#);
        assert!(entry.contains(&expected), "{entry}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_over_its_rate_is_throttled() {
    let api = SqsTestApi::start(keys().limited(1)).await;
    for _ in 0..1_000 {
        let response = api.call(ADMIN, "ListQueues", json!({})).await;
        if response.status != 200 {
            return assert_eq!(response.error(), "403 RequestThrottled RequestThrottled");
        }
    }
    panic!("none of a thousand calls was throttled");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_with_the_same_invocation_id_sends_once() {
    let api = SqsTestApi::start(keys()).await;
    api.ok("CreateQueue", json!({"QueueName": "orders"})).await;
    let mut ids = Vec::new();
    for (key, invocation, body) in [
        (ADMIN, "1", "a"),
        (ADMIN, "1", "a"),
        (ADMIN, "2", "a"),
        (ADMIN, "1", "b"),
        (SENDER, "1", "a"),
    ] {
        let send = json_request("SendMessage", &json!({"QueueUrl": "orders", "MessageBody": body}));
        let send = with_header(signed(send, key), "amz-sdk-invocation-id", invocation);
        ids.push(api.send(send).await.json()["MessageId"].clone());
    }
    assert_eq!(ids.remove(0), ids[0], "the second call is a retry of the first");
    let receive = json!({"QueueUrl": "orders", "MaxNumberOfMessages": "10"});
    let received = api.ok("ReceiveMessage", receive).await;
    let messages = received["Messages"].as_array().expect("there are messages");
    assert_eq!(
        messages.iter().map(|message| message["MessageId"].clone()).collect::<Vec<_>>(),
        ids
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unsigned_queries_are_separated_from_cmq_and_served_in_dev_mode() {
    let api = SqsTestApi::start(keys().with_any_key(true)).await;
    let url = format!("<QueueUrl>http://{HOST}/000000000000/q</QueueUrl>");
    let table = [
        ("/", "Action=CreateQueue&QueueName=q", 200, url.as_str()),
        ("/?Action=ListQueues", "", 200, &url),
        ("/123456789012/q", "Action=SendMessage&MessageBody=a%0D", 200, "<MD5OfMessageBody>"),
        ("/queue/q?Action=ReceiveMessage", "", 200, "<Body>a&#xD;</Body>"),
        ("/1/other?Action=ReceiveMessage&QueueUrl=q", "", 200, "<ReceiveMessageResult/>"),
        ("/1/other?Action=ReceiveMessage", "", 400, "does not exist for this wsdl version."),
        (
            "/1/q?Action=ListQueues",
            "",
            400,
            "The action ListQueues is not valid for this endpoint.",
        ),
        ("/1/q", "", 404, "<UnknownOperationException/>"),
        ("/", "Action=Publish&Version=2010-03-31", 400, "<Code>InvalidParameter</Code>"),
        ("/", "Action=SendMessage&SecretId=x", 200, "other: Action=SendMessage&SecretId=x"),
        ("/?Action=SendMessage&SecretId=x", "a=b", 200, "other: a=b"),
        ("/v2/index.php", "Action=SendMessage", 200, "other: "),
        ("/console/main.js", "", 200, "other: "),
        ("/", "", 200, "other: "),
    ];
    for (path, form, status, expected) in table {
        let response = api.send(post(path, &[], form)).await;
        assert!(response.status == status && response.body.contains(expected), "{response:?}");
    }
    let as_json = api.send(post("/", &[("accept", "application/json")], "Action=ListQueues")).await;
    assert!(as_json.json()["ListQueuesResponse"]["ListQueuesResult"]["queueUrls"].is_array());
    let any_key = api.call(("any", "key"), "GetQueueAttributes", json!({"QueueUrl": "q"})).await;
    assert_eq!((any_key.status, any_key.body.as_str()), (200, "{}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_is_passed_to_cmq_holds_no_memory_of_sqs() {
    let node = TestNode::start().await;
    let sqs = Sqs::new(node.service.clone(), Arc::new(keys()), false);
    let form = format!("Action=SendMessage&SecretId=x&msgBody={}", "x".repeat(100_000));
    let request = post("/", &[], &form).map(Body::from);
    let passed = sqs.recognize_unsigned(&HttpConnection::default(), request).await;
    let body = passed.expect_err("it is a request of CMQ").into_body();
    assert_eq!(sqs.unsigned_buffers.used_bytes() + sqs.buffers.used_bytes(), 0);
    assert_eq!(axum::body::to_bytes(body, usize::MAX).await.expect("a body"), form);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_pair_over_its_memory_share_does_not_affect_others() {
    const FULL: (&str, &str) = ("AKIDfull", "secret");
    let node = TestNode::start().await;
    let pairs = [ADMIN, FULL].map(|(id, secret)| pair(id, secret, vec![Grant::everything()]));
    let sqs = Sqs::new(node.service.clone(), Arc::new(KeyRing::of(pairs.into())), false);
    let request_permit = sqs.budgets.exhaust_requests(FULL.0);
    let _response_permit = sqs.budgets.exhaust_responses(FULL.0);
    let others = Router::new().fallback(async || "other");
    let api = SqsTestApi::new(node, sqs, others);
    api.ok("CreateQueue", json!({"QueueName": "q"})).await;
    let message = json!({"QueueUrl": "q", "MessageBody": "x".repeat(8 * 1024)});
    let receive = json!({"QueueUrl": "q"});

    let refused = api.call(FULL, "SendMessage", message.clone()).await;
    assert_eq!(refused.error(), "403 RequestThrottled RequestThrottled");
    assert!(api.ok("ReceiveMessage", receive.clone()).await["Messages"][0].is_null());
    api.ok("SendMessage", message.clone()).await;

    drop(request_permit);
    assert_eq!(api.call(FULL, "SendMessage", message).await.status, 200);
    assert_eq!(api.call(FULL, "ReceiveMessage", receive.clone()).await.status, 500);
    assert!(api.ok("ReceiveMessage", receive).await["Messages"][0].is_object());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shed_call_is_not_applied_and_costs_no_signature_check() {
    let api = SqsTestApi::start(keys()).await;
    api.ok("CreateQueue", json!({"QueueName": "orders"})).await;
    let message = json!({"QueueUrl": "orders", "MessageBody": "x"});
    let form = "Action=SendMessage&QueueUrl=orders&MessageBody=x";
    let (shedder, mut sent) = (api.node.service.load_shedder(), 0);
    let sender = Caller::keyless(SENDER.0, Origin::LOCAL);
    // The calls that hang are forgotten after a second, which a slow machine may need for a round.
    for round in 0.. {
        assert!(round < 30, "no call was shed");
        let _hanging: Vec<_> = (0..100).map(|_| shedder.begin(&sender)).collect();
        tokio::time::sleep(Duration::from_millis(200)).await;
        let shed_before = shedder.shed_calls();
        let json = api.call(SENDER, "SendMessage", message.clone()).await;
        let forged = api.call((SENDER.0, "wrong"), "SendMessage", message.clone()).await;
        let query = api.send(signed(post("/", &[], form), SENDER)).await;
        api.ok("SendMessage", message.clone()).await;
        sent += 1 + [&json, &query].iter().filter(|response| response.status == 200).count();
        if shedder.shed_calls() == shed_before + 3 {
            for response in [json, forged] {
                assert_eq!(response.error(), "403 RequestThrottled RequestThrottled");
                assert!(!response.headers.contains_key("connection"), "it can be reused");
            }
            assert!(query.body.contains("<Code>RequestThrottled</Code>"), "{query:?}");
            break;
        }
    }
    let names = json!({"QueueUrl": "orders", "AttributeNames": ["All"]});
    let attributes = api.ok("GetQueueAttributes", names).await;
    assert_eq!(attributes["Attributes"]["ApproximateNumberOfMessages"], sent.to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shed_query_is_not_logged_twice() {
    let api = SqsTestApi::start(keys()).await;
    api.ok("CreateQueue", json!({"QueueName": "orders"})).await;
    let (sender, lines) = mpsc::channel();
    let recorder = LogRecorder { target: "tercet_telemetry", sender };
    let _recording = tracing::subscriber::set_default(recorder);
    let shedder = api.node.service.load_shedder();
    let caller = Caller::keyless(SENDER.0, Origin::LOCAL);
    let form = "Action=SendMessage&QueueUrl=orders&MessageBody=x";

    for round in 0.. {
        assert!(round < 30, "no call was shed");
        let _hanging: Vec<_> = (0..100).map(|_| shedder.begin(&caller)).collect();
        tokio::time::sleep(Duration::from_millis(200)).await;
        // Refusals are delayed only after a burst of them.
        for _ in 0..200 {
            let _ = shedder.delay_refusal(SENDER.0).now_or_never();
        }

        let calls = [(); 2].map(|()| api.send(signed(post("/", &[], form), SENDER)));
        let responses = futures::future::join_all(calls).await;
        if responses.iter().any(|response| response.status == 200) {
            continue;
        }

        // Other tests may have used up the lines that the log allows, so none is fine too.
        let lines: Vec<String> = lines.try_iter().collect();
        for response in responses {
            let id = response.headers["x-amzn-requestid"].to_str().expect("a request id");
            assert!(lines.iter().filter(|line| line.contains(id)).count() <= 1, "{lines:?}");
        }
        break;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_polls_are_no_overload() {
    let api = SqsTestApi::start(keys()).await;
    let attributes = json!({"ReceiveMessageWaitTimeSeconds": "1"});
    api.ok("CreateQueue", json!({"QueueName": "q", "Attributes": attributes})).await;
    let polls = [json!({"QueueUrl": "q"}), json!({"QueueUrl": "q", "WaitTimeSeconds": 1})];
    let polls = polls.iter().cycle().take(200).map(|poll| api.ok("ReceiveMessage", poll.clone()));
    let other_call = async {
        tokio::time::sleep(Duration::from_millis(400)).await;
        api.ok("GetQueueUrl", json!({"QueueName": "q"})).await
    };
    tokio::join!(futures::future::join_all(polls), other_call);
    assert_eq!(api.node.service.load_shedder().shed_calls(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_topic_deletion_is_unknown_if_it_has_removed_a_subscription() {
    // On a busy machine the deletion can get through before it is held.
    for _ in 0..10 {
        match Box::pin(interrupt_topic_deletion()).await {
            [200, _] => {}
            statuses => return assert_eq!(statuses, [500, 503]),
        }
    }
    panic!("no deletion was interrupted");
}

/// Returns the statuses of the deletion and of its retry.
async fn interrupt_topic_deletion() -> [u16; 2] {
    let api = SqsTestApi::start(keys().with_any_key(true)).await;
    let topic = "TopicArn=arn:aws:sns:us-east-1:000000000000:t";
    let endpoint = "Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:000000000000:q";
    let sns = |form: &str| post("/", &[], &format!("Version=2010-03-31&Action={form}"));
    api.ok("CreateQueue", json!({"QueueName": "q"})).await;
    for request in [sns("CreateTopic&Name=t"), sns(&format!("Subscribe&{topic}&{endpoint}"))] {
        let response = api.send(request).await;
        assert_eq!(response.status, 200, "{response:?}");
    }
    let node = api.node.service.node();
    let has_subscription = |machine: &QueueMachine| {
        machine.topic_id("t").is_some_and(|id| machine.subscription_names(id).count() > 0)
    };
    let delete = || api.send(sns(&format!("DeleteTopic&{topic}")));
    let mut first = pin!(delete());
    // The call stands still from the moment at which it has removed the subscription.
    let early = poll_fn(|context| match node.shards()[0].with_machine(has_subscription) {
        Ok(true) => first.as_mut().poll(context).map(Some),
        _ => Poll::Ready(None),
    });
    if let Some(early) = early.await {
        assert_eq!(early.status, 200, "{early:?}");
        return [early.status, delete().await.status];
    }

    node.replica().stop().await;
    // The second attempt changes nothing.
    let (first, second) = tokio::join!(first, delete());
    [first.status, second.status]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kept_signing_key_ends_with_its_secret() {
    let node = TestNode::start().await;
    let (service, operator) = (node.service.clone(), Caller::keyless("test", Origin::LOCAL));
    let keys = KeyRing::new(Arc::clone(service.node()), None, false, 0);
    let api =
        SqsTestApi::new(node, Sqs::new(service.clone(), Arc::new(keys), false), Router::new());
    let grants = vec![KeyGrant { pattern: "*".to_owned(), read: true, ..KeyGrant::default() }];
    let create = CreateKeyRequest { grants, ..CreateKeyRequest::default() };
    let CreateKeyReply { id, secret } = service.call(&operator, create).await.expect("a key");
    let status = async |secret: &str| api.call((&id, secret), "ListQueues", json!({})).await.status;
    assert_eq!([status(&secret).await, status(&secret).await, status("x").await], [200, 200, 403]);
    let rotate = RotateKeyRequest { id: id.clone(), overlap_ms: 0 };
    let rotated = service.call(&operator, rotate).await.expect("it is rotated").secret;
    assert_eq!([status(&secret).await, status(&rotated).await], [403, 200]);
    service
        .call(&operator, RevokeKeyRequest { id: id.clone(), ..Default::default() })
        .await
        .expect("it is revoked");
    assert_eq!(status(&rotated).await, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn sns_refuses_what_it_would_not_honour() {
    let api = SqsTestApi::start(keys().with_any_key(true)).await;
    let topic = "TopicArn=arn:aws:sns:us-east-1:000000000000:t";
    let (create, set) = ("CreateTopic&Name=t", format!("SetTopicAttributes&{topic}"));
    let deny = r#"{"Statement":{"Effect":"Deny"}}"#;
    let table = [
        (create.to_owned(), "<TopicArn>"),
        (
            format!("{create}&Attributes.entry.1.key=KmsMasterKeyId&Attributes.entry.1.value=k"),
            "--ignore kms-key",
        ),
        (format!("{set}&AttributeName=Policy&AttributeValue={deny}"), "--ignore deny-policy"),
        (
            format!("{set}&AttributeName=KmsMasterKeyId&AttributeValue="),
            "<SetTopicAttributesResponse",
        ),
        (
            format!("Publish&{topic}&Message=m&MessageDeduplicationId=d"),
            "not valid for this topic type",
        ),
        (format!("Publish&{topic}&Message=m&MessageStructure=xml"), "only valid value is json"),
        (
            format!("ConfirmSubscription&{topic}&Token=00&AuthenticateOnUnsubscribe=yes"),
            "must be true or false",
        ),
        (
            format!("Subscribe&{topic}&Protocol=sqs&ReturnSubscriptionArn=yes"),
            "must be true or false",
        ),
    ];
    for (form, expected) in table {
        let response = api.send(post("/", &[], &format!("Version=2010-03-31&Action={form}"))).await;
        assert!(response.body.contains(expected), "{form}: {}", response.body);
    }
}

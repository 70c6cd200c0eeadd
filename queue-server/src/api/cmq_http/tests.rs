//! The API on a real node: authentication, and the response to each action.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::Body;
use axum::http::{Request, StatusCode};
use base64::Engine as _;
use bytes::Bytes;
use futures::StreamExt as _;
use hmac::{Hmac, KeyInit as _, Mac as _};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use serde_json::{Value, json};
use sha1::Sha1;
use tercet_net::Budget;
use tercet_queue_core::Refusal;
use tercet_queue_directory::Grant;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::actions::ACTIONS;
use super::{CmqHttp, MAX_HTTP_LONG_POLL_BYTES, response_body};
use crate::api::cmq::{Cmq, codes};
use crate::api::http::HttpConnection;
use crate::service::test_node::TestNode;
use crate::service::{KeyRing, pair};

const HOST: &str = "127.0.0.1:8080";

struct Api {
    router: axum::Router,
    /// The same queues at another node.
    other_router: axum::Router,
    _node: TestNode,
}

impl Api {
    async fn start() -> Self {
        Self::limited(0).await
    }

    /// An API with a rate limit for each key pair.
    async fn limited(calls_per_s: u32) -> Self {
        let node = TestNode::start().await;
        let grant =
            |pattern: &str, permissions| vec![Grant { pattern: pattern.to_owned(), permissions }];
        let keys = KeyRing::of(vec![
            pair("AKIDx", "key", vec![Grant::everything()]),
            pair("AKIDsend", "key", grant("or*", 1)),
            pair("AKIDtake", "key", grant("orders", 2)),
            pair("AKIDown", "key", [grant("orders", 4), grant("dead", 1)].concat()),
        ]);
        let tcp_addresses = vec!["127.0.0.1:7301".to_owned()];
        let cmq = Cmq { service: node.service.clone(), tcp_addresses };
        let keys = Arc::new(keys.limited(calls_per_s));
        let router = || CmqHttp::new(cmq.clone(), Arc::clone(&keys)).router();
        Self { router: router(), other_router: router(), _node: node }
    }

    /// Sends a request. Every response has the status 200 and three fields.
    async fn send(&self, method: &str, path: &str, body: &str) -> Value {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", HOST)
            .body(Body::from(body.to_owned()));
        let request = request.expect("the sample is a request");
        let response = TowerToHyperService::new(self.router.clone())
            .call(request)
            .await
            .expect("it is answered");
        assert_eq!(response.status(), StatusCode::OK);
        let mut bytes = Vec::new();
        let mut frames = response.into_body().into_data_stream();
        while let Some(frame) = frames.next().await {
            bytes.extend_from_slice(&frame.expect("the response is complete"));
        }
        let mut answer: Value = serde_json::from_slice(&bytes).expect("the answer is JSON");
        let request_id = answer["requestId"].as_str().and_then(|id| id.parse::<u64>().ok());
        assert!(request_id.is_some(), "{answer}");
        assert!(answer["code"].is_u64() && answer["message"].is_string(), "{answer}");
        answer.as_object_mut().expect("it is an object").remove("requestId");
        answer
    }

    /// Posts signed parameters.
    async fn call(&self, secret_id: &str, pairs: &str) -> Value {
        let pairs = format!("{pairs}&SecretId={secret_id}&{}", nonce_and_timestamp());
        self.send("POST", "/v2/index.php", &signed("POST", "/v2/index.php", &pairs)).await
    }

    /// Calls actions one after another. Each response must have the fields of its row. `code`
    /// defaults to 0, and `message` to an empty text.
    async fn check(&self, table: &[(&str, Value)]) {
        let mut failures = Vec::new();
        for (pairs, fields) in table {
            let answer = self.call("AKIDx", pairs).await;
            let mut expected = json!({ "code": 0, "message": "" });
            let fields = fields.as_object().expect("an object").clone();
            expected.as_object_mut().expect("an object").extend(fields);
            for (name, value) in expected.as_object().expect("an object") {
                if &answer[name] != value {
                    failures.push(format!("{pairs}: {name} is not {value} in {answer}"));
                }
            }
        }
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }

    /// Messages in a queue that can be received.
    async fn visible(&self, queue: &str) -> u64 {
        let answer =
            self.call("AKIDx", &format!("Action=GetQueueAttributes&queueName={queue}")).await;
        answer["activeMsgNum"].as_u64().unwrap_or_else(|| panic!("{answer}"))
    }
}

fn now_s() -> u64 {
    tercet_replica::system_wall_nanos() / 1_000_000_000
}

/// A nonce that no other request has, and the time.
fn nonce_and_timestamp() -> String {
    static NONCE: AtomicU64 = AtomicU64::new(1 << 40);
    format!("Nonce={}&Timestamp={}", NONCE.fetch_add(1, Ordering::Relaxed), now_s())
}

/// Appends the signature made with the secret `key`. The values must not need percent-decoding.
fn signed(method: &str, path: &str, pairs: &str) -> String {
    let mut sorted: Vec<&str> = pairs.split('&').collect();
    sorted.sort_by_key(|pair| pair.split('=').next());
    let text = format!("{method}{HOST}{path}?{}", sorted.join("&"));
    let mac = Hmac::<Sha1>::new_from_slice(b"key")
        .expect("a key of any length")
        .chain_update(text.as_bytes());
    let signature = base64::engine::general_purpose::STANDARD.encode(mac.finalize().into_bytes());
    format!("{pairs}&Signature={}", signature.replace('+', "%2B").replace('=', "%3D"))
}

#[tokio::test(flavor = "multi_thread")]
async fn queues_are_created_shown_changed_and_deleted() {
    let api = Api::start().await;
    let all = "Action=CreateQueue&queueName=all&maxMsgHeapNum=1000000&pollingWaitSeconds=30&visibilityTimeout=43200\
               &maxMsgSize=1048576&msgRetentionSeconds=1296000&rewindSeconds=60&deadLetterQueueName=d&policy=1\
               &maxTimeToLive=300&transaction=0&trace=true";
    let shown = json!({
        "queueId": "queue-0100002", "queueName": "all", "maxMsgHeapNum": 1_000_000, "pollingWaitSeconds": 30,
        "visibilityTimeout": 43_200, "maxMsgSize": 1_048_576, "msgRetentionSeconds": 1_296_000, "rewindSeconds": 60,
        "activeMsgNum": 0, "inactiveMsgNum": 0, "delayMsgNum": 0, "rewindMsgNum": 0, "rewindmsgNum": 0, "minMsgTime": 0,
        "deadLetterQueueName": "d", "policy": 1, "maxTimeToLive": 300, "trace": true, "transaction": 0,
    });
    let source = json!([{ "queueId": "queue-0100002", "queueName": "all" }]);
    let missing = json!({ "code": 4440, "message": "(10100)queue is not existed, or deleted" });
    let exists =
        json!({ "code": 4460, "message": "(4460)queue is already existed, case insensitive" });
    api.check(&[
        ("Action=CreateQueue&queueName=d", json!({ "queueId": "queue-0100001" })),
        ("Action=CreateQueue&queueName=D", exists),
        (all, json!({ "queueId": "queue-0100002" })),
        ("Action=getqueueattributes&queueName=all", shown),
        (
            "Action=SetQueueAttributes&queueName=all&deadLetterQueueName=d&maxReceiveCount=4",
            json!({ "policy": 0, "maxReceiveCount": 4, "pollingWaitSeconds": 30 }),
        ),
        (
            "Action=CreateQueue&queueName=x&deadLetterQueueName=none&maxReceiveCount=4",
            missing.clone(),
        ),
        ("Action=ListQueue&searchWord=AL", json!({ "totalCount": 1, "queueList": source })),
        ("Action=ListQueue&offset=1&limit=0", json!({ "totalCount": 2, "queueList": [] })),
        (
            "Action=DescribeDeadLetterSourceQueues&deadLetterQueueName=d&limit=5",
            json!({ "totalCount": 1, "queueList": source }),
        ),
        ("Action=UnbindDeadLetter&queueName=all", json!({})),
        (
            "Action=DescribeDeadLetterSourceQueues&deadLetterQueueName=d",
            json!({ "totalCount": 0, "queueList": [] }),
        ),
        ("Action=QueryQueueRoute&queueName=all", json!({ "addr": ["127.0.0.1:7301"] })),
        ("Action=ClearQueue&queueName=all", json!({})),
        ("Action=RewindQueue&queueName=all&startConsumeTime=1500000000", json!({})),
        (
            "Action=RewindQueue&queueName=d&startConsumeTime=1500000000",
            json!({ "code": 6050, "message": "(10670)your queue cannot be rewinded" }),
        ),
        ("Action=DeleteQueue&queueName=all", json!({})),
        ("Action=DeleteQueue&queueName=all", missing.clone()),
        ("Action=GetQueueAttributes&queueName=all", missing.clone()),
        ("Action=QueryQueueRoute&queueName=all", missing.clone()),
        ("Action=SendMessage&queueName=none&msgBody=x", missing.clone()),
        ("Action=ReceiveMessage&queueName=none", missing),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_ignore_the_case_and_grants_apply_to_the_exact_name() {
    let api = Api::start().await;
    let subscribe = "Action=Subscribe&topicName=NEWS&protocol=queue&endpoint=ORDERS";
    api.check(&[
        ("Action=CreateQueue&queueName=orders", json!({})),
        ("Action=CreateQueue&queueName=ORange", json!({})),
        ("Action=GetQueueAttributes&queueName=Orders", json!({ "queueName": "orders" })),
        ("Action=CreateTopic&topicName=News", json!({})),
        (
            "Action=CreateTopic&topicName=news",
            json!({ "code": 4460, "message": "(4460)topic is already existed, case insensitive" }),
        ),
        (&format!("{subscribe}&subscriptionName=All"), json!({})),
        (
            "Action=GetSubscriptionAttributes&topicName=news&subscriptionName=ALL",
            json!({ "endpoint": "orders" }),
        ),
    ])
    .await;
    // The key may send to `or*`.
    for (queue, expected) in [("ORDERS", 1), ("orange", 0)] {
        api.call("AKIDsend", &format!("Action=SendMessage&queueName={queue}&msgBody=x")).await;
        assert_eq!(api.visible(queue).await, expected, "{queue}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_sent_received_and_deleted() {
    let api = Api::start().await;
    let no_message = json!({ "code": 7000, "message": "(10200)no message" });
    let stale = json!({ "code": 4430, "message": "(10260)receipt handle is invalid" });
    api.check(&[
        ("Action=CreateQueue&queueName=q", json!({})),
        ("Action=ReceiveMessage&queueName=q&pollingWaitSeconds=-1", no_message.clone()),
        (
            "Action=SendMessage&queueName=q&msgBody=中 hi&delaySeconds=0&RequestClient=SDK",
            json!({}),
        ),
        ("Action=SendMessage&queueName=q&msgBody=x&delaySeconds=3600", json!({})),
        ("Action=DeleteMessage&queueName=q&receiptHandle=7", stale.clone()),
    ])
    .await;
    let received =
        api.call("AKIDx", "Action=ReceiveMessage&queueName=q&pollingWaitSeconds=30000").await;
    assert_eq!((&received["msgBody"], &received["dequeueCount"]), (&json!("中 hi"), &json!(1)));
    let handle = received["receiptHandle"].as_str().expect("a text").to_owned();
    let sent =
        api.call("AKIDx", "Action=BatchSendMessage&queueName=q&msgBody.0=a&msgBody.1=b").await;
    let ids: Vec<Value> = sent["msgList"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|one| one["msgId"].clone())
        .collect();
    let batch = api.call("AKIDx", "Action=BatchReceiveMessage&queueName=q&numOfMsg=16").await;
    let batch = batch["msgInfoList"].as_array().expect("a list").clone();
    assert_eq!(batch.iter().map(|one| one["msgId"].clone()).collect::<Vec<_>>(), ids);
    let first = batch[0]["receiptHandle"].as_str().expect("a text");
    let mut failed = stale;
    failed["receiptHandle"] = json!("7");
    api.check(&[
        (&format!("Action=DeleteMessage&queueName=q&receiptHandle={handle}"), json!({})),
        (
            &format!("Action=BatchDeleteMessage&queueName=q&receiptHandle.1={first}&receiptHandle.2=7"),
            json!({ "code": 6010, "message": "(10150)delete message partially failed", "errorList": [failed] }),
        ),
        (
            "Action=BatchDeleteMessage&queueName=q&receiptHandle.1=7",
            json!({ "code": 6020, "message": "(10290)batch delete message failed", "errorList": [failed] }),
        ),
        ("Action=BatchReceiveMessage&queueName=q&numOfMsg=1&pollingWaitSeconds=0", no_message),
        ("Action=GetQueueAttributes&queueName=q", json!({ "inactiveMsgNum": 1, "delayMsgNum": 1 })),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_are_committed_and_traced() {
    let api = Api::start().await;
    api.check(&[
        ("Action=CreateQueue&queueName=t&transaction=1&maxQueryCount=9&trace=1", json!({})),
        (
            "Action=GetQueueAttributes&queueName=t",
            json!({ "transaction": 1, "firstQueryInterval": 5, "maxQueryCount": 9 }),
        ),
    ])
    .await;
    let sent = api.call("AKIDx", "Action=SendMessage&queueName=t&msgBody=x&transaction=1").await;
    let id = sent["msgId"].as_str().expect("a text").to_owned();
    let unknown = codes::UNKNOWN.because(&Refusal::DecisionUnknown.to_string());
    let unknown = json!({ "code": 6000, "message": unknown.message(), "msgId": "7" });
    api.check(&[
        (
            "Action=ConfirmTransaction&queueName=t&state=2&msgId.1=7",
            json!({ "code": 6040, "message": "(10750)transaction confirmation failed", "errorList": [unknown] }),
        ),
        (&format!("Action=ConfirmTransaction&queueName=t&state=1&msgId.1={id}"), json!({})),
        ("Action=ReceiveMessage&queueName=t", json!({ "msgId": id, "msgBody": "x" })),
    ])
    .await;
    let trace =
        api.call("AKIDx", &format!("Action=DescribeMessageTrace&queueName=t&msgId={id}")).await;
    let events = trace["traceList"].as_array().expect("a list").iter();
    let events: Vec<&str> = events.filter_map(|event| event["event"].as_str()).collect();
    assert_eq!(events, ["HalfSent", "Committed", "Received"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_deliver_to_subscribed_queues() {
    let api = Api::start().await;
    let one = "&topicName=t&subscriptionName=s";
    let subscription = json!({
        "endpoint": "q", "protocol": "queue", "protocal": "queue", "notifyStrategy": "BACKOFF_RETRY",
        "notifyContentFormat": "SIMPLIFIED", "topicOwner": "0", "msgCount": 0, "bindingKey": [], "bindindKey": [],
        "filterTag": ["a"], "filterTags": ["a"],
    });
    let line = json!([{ "subscriptionId": "subsc-0100003", "subscriptionName": "s", "protocol": "queue", "endpoint": "q" }]);
    let missing = json!({ "code": 4440, "message": "(10600)topic is not existed, or deleted" });
    api.check(&[
        ("Action=CreateQueue&queueName=q", json!({})),
        ("Action=CreateTopic&topicName=t&maxMsgSize=65536", json!({ "topicId": "topic-0100002" })),
        (
            "Action=PublishMessage&topicName=t&msgBody=m&routingKey=",
            json!({ "code": 6030, "message": "(10650)topic has no subscription, please create a subscription before publishing message" }),
        ),
        (
            // The Java SDK sends both tags and binding keys. This topic filters by tags, so the
            // binding key is ignored.
            &format!(
                "Action=Subscribe{one}&protocol=queue&endpoint=q&notifyStrategy=BACKOFF_RETRY&notifyContentFormat=JSON\
                 &filterTag.1=a&bindingKey.1=x.#"
            ),
            json!({ "subscriptionId": "subsc-0100003" }),
        ),
        (
            &format!("Action=Subscribe{one}2&protocol=queue&endpoint=none"),
            json!({ "code": 4440, "message": "(10100)queue is not existed, or deleted" }),
        ),
        (&format!("Action=GetSubscriptionAttributes{one}"), subscription),
        ("Action=ListSubscriptionByTopic&topicName=t&limit=2", json!({ "totalCount": 1, "subscriptionList": line })),
        ("Action=PublishMessage&topicName=t&msgBody=m&msgTag.1=a", json!({})),
        ("Action=ReceiveMessage&queueName=q&pollingWaitSeconds=10", json!({ "msgBody": "m" })),
        (&format!("Action=ClearSUbscriptionFIlterTags{one}"), json!({})),
        ("Action=BatchPublishMessage&topicName=t&msgBody.1=n", json!({})),
        ("Action=ReceiveMessage&queueName=q&pollingWaitSeconds=10", json!({ "msgBody": "n" })),
        ("Action=SetTopicAttributes&topicName=t&maxMsgSize=1024", json!({})),
        ("Action=GetTopicAttributes&topicName=t", json!({ "maxMsgSize": 1024, "msgRetentionSeconds": 86_400, "filterType": 1 })),
        ("Action=ListTopic", json!({ "totalCount": 1, "topicList": [{ "topicId": "topic-0100002", "topicName": "t" }] })),
        ("Action=QueryTopicRoute&topicName=t", json!({ "addr": ["127.0.0.1:7301"] })),
        (
            "Action=DeleteTopic&topicName=t",
            json!({ "code": 4000, "message": "(10540)there exists subscriptions under this topic, please unsubscribe all of them before DeleteTopic" }),
        ),
        (&format!("Action=Unsubscribe{one}"), json!({})),
        ("Action=DeleteTopic&topicName=t", json!({})),
        ("Action=GetTopicAttributes&topicName=t", missing.clone()),
        ("Action=QueryTopicRoute&topicName=none", missing),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_poll_with_a_large_body_is_refused() {
    let api = Api::start().await;
    let padding = "x".repeat(MAX_HTTP_LONG_POLL_BYTES);
    for action in ["ReceiveMessage", "BatchReceiveMessage", "QueryTransaction"] {
        let pairs = format!("Action={action}&queueName=q&numOfMsg=1&padding={padding}");
        let answer = api.call("AKIDx", &pairs).await;
        assert_eq!(answer["message"], "(10350)parameter request value or length is out of range");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_names_what_is_wrong_with_its_code() {
    let (long, dots) = ("a".repeat(17), ".".repeat(16));
    let tag = format!("Action=PublishMessage&topicName=t&msgBody=m&msgTag.1={long}");
    let key = format!("Action=PublishMessage&topicName=t&msgBody=m&routingKey={dots}");
    let six = |name: &str| (1..=6).map(|n| format!("&{name}.{n}=a")).collect::<String>();
    let subscribe = "Action=Subscribe&topicName=t&subscriptionName=s&protocol=http&endpoint=";
    let bad_subscription = "(10580)subscription name format error";
    let binding = format!("{subscribe}http://h&bindingKey.1={}", "a".repeat(65));
    let out_of_range =
        |name: &str| format!("(10350)parameter {name} value or length is out of range");
    let lacks = |name: &str| format!("(10390)lacked of required parameter {name}");
    let table = [
        ("queueName=q", 4000, "(10280)action is not existed"),
        ("Action=Dance", 4000, "(10430)action name Dance is not existed"),
        ("Action=DeleteQueue", 4000, &lacks("queueName")),
        ("Action=CreateQueue&queueName=1q", 4000, "(10020)queue name format error"),
        (
            "Action=CreateQueue&queueName=q&maxMsgHeapNum=999999",
            4000,
            &out_of_range("maxMsgHeapNum"),
        ),
        (
            "Action=CreateQueue&queueName=q&visibilityTimeout=0",
            4000,
            &out_of_range("visibilityTimeout"),
        ),
        (
            "Action=CreateQueue&queueName=q&maxMsgSize=x",
            4000,
            "(10360)parameter maxMsgSize error type",
        ),
        ("Action=CreateQueue&queueName=q&policy=1", 4000, &lacks("deadLetterQueueName")),
        (
            "Action=CreateQueue&queueName=q&deadLetterQueueName=d&policy=1",
            4000,
            &lacks("maxTimeToLive"),
        ),
        ("Action=ListQueue&limit=101", 4000, &out_of_range("limit")),
        ("Action=SendMessage&queueName=q", 4000, &lacks("msgBody")),
        ("Action=SendMessage&queueName=q&msgBody=", 4000, "(10120)message body can't be empty"),
        (
            "Action=SendMessage&queueName=q&msgBody=x&delaySeconds=6048001",
            4000,
            "(10692)delay seconds is out of range",
        ),
        (
            "Action=SendMessage&queueName=q&msgBody=x&delaySeconds=-1",
            4000,
            "(10692)delay seconds is out of range",
        ),
        ("Action=BatchSendMessage&queueName=q", 4000, &lacks("msgBody")),
        (
            "Action=BatchSendMessage&queueName=q&msgBody.1=a&msgBody.3=b",
            4000,
            "(10380)msgBody parameter is not consequent",
        ),
        ("Action=BatchReceiveMessage&queueName=q&numOfMsg=17", 4000, &out_of_range("numOfMsg")),
        ("Action=DeleteMessage&queueName=q&receiptHandle=x", 4000, "(10470)receiptHandle error"),
        // CMQ's stricter rules apply only to new names, since other protocols may create `1t`.
        ("Action=CreateTopic&topicName=1t", 4000, "(10620)topic name format error"),
        ("Action=Subscribe&topicName=t&subscriptionName=-", 4000, bad_subscription),
        ("Action=GetTopicAttributes&topicName=t!", 4000, "(10620)topic name format error"),
        ("Action=Unsubscribe&topicName=t&subscriptionName=s!", 4000, bad_subscription),
        (&tag, 4000, &out_of_range("msgTag")),
        (&key, 4000, "(10691)too many delimeters"),
        (
            &format!("Action=PublishMessage&topicName=t&msgBody=m{}", six("msgTag")),
            4000,
            "(10720)too many msgTag",
        ),
        (
            &format!("{subscribe}http://h{}", six("filterTag")),
            4000,
            "(10490)number of filterTag exceed limit",
        ),
        (&format!("{subscribe}http://h{}", six("bindingKey")), 4000, "(10680)too many bindingKey"),
        (&binding, 4000, &out_of_range("bindingKey")),
        (&format!("{subscribe}ftp://h"), 4000, "(10500)endpoint format error"),
        (&format!("{subscribe}http://h a"), 4510, "(10570)url connot contain any blank characters"),
        (
            &format!("{subscribe}http://h&notifyStrategy=X"),
            4000,
            "(10520)undefined notify retry stragety",
        ),
        (
            &format!("{subscribe}http://h&notifyContentFormat=X"),
            4000,
            "(10530)undefined notify content format",
        ),
        (
            "Action=Subscribe&topicName=t&subscriptionName=s&protocol=sms&endpoint=1",
            4000,
            "(10510)undefined protocol",
        ),
    ];
    let api = Api::start().await;
    let table =
        table.map(|(pairs, code, message)| (pairs, json!({ "code": code, "message": message })));
    api.check(&table).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_pair_that_calls_too_often_is_throttled_and_its_call_not_applied() {
    let api = Api::limited(1).await;
    let throttled = json!({ "code": 4420, "message": "(10250)qps throttling" });
    // Even on a slow machine, two of a thousand calls fall within the same second.
    for number in 0..1_000 {
        let answer = api.call("AKIDx", &format!("Action=CreateQueue&queueName=q{number}")).await;
        if answer == throttled {
            return;
        }
        assert_eq!(answer["code"], 0, "{answer}");
    }
    panic!("none of a thousand calls was throttled");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_action_needs_its_permission() {
    let api = Api::start().await;
    // The others list what the caller may read.
    for action in ACTIONS.iter().filter(|action| !action.resource_param.is_empty()) {
        let on = format!("&{}=zebra", action.resource_param);
        let answer = api.call("AKIDsend", &format!("Action={}{on}", action.name)).await;
        let denied = json!({ "code": 4000, "message": "(10461)no cam authentication" });
        assert_eq!(answer, denied, "{}", action.name);
    }
    let topic = "&topicName=orders&subscriptionName=s&protocol";
    let with_dead_letters =
        "Action=CreateQueue&queueName=orders&maxReceiveCount=4&deadLetterQueueName";
    let table = [
        ("AKIDx", "Action=CreateQueue&queueName=dead".to_owned(), 0),
        ("AKIDown", format!("{with_dead_letters}=bills"), 4000),
        ("AKIDown", format!("{with_dead_letters}=dead"), 0),
        ("AKIDsend", "Action=SendMessage&queueName=Orders&msgBody=x".to_owned(), 0),
        ("AKIDtake", "Action=SendMessage&queueName=orders&msgBody=x".to_owned(), 4000),
        ("AKIDtake", "Action=ReceiveMessage&queueName=orders".to_owned(), 0),
        ("AKIDtake", "Action=DeleteQueue&queueName=orders".to_owned(), 4000),
        ("AKIDtake", "Action=QueryQueueRoute&queueName=orders".to_owned(), 0),
        ("AKIDown", "Action=CreateTopic&topicName=orders".to_owned(), 0),
        ("AKIDown", format!("Action=Subscribe{topic}=queue&endpoint=bills"), 4000),
        ("AKIDown", format!("Action=Subscribe{topic}=queue&endpoint=dead"), 0),
    ];
    for (id, pairs, code) in table {
        let answer = api.call(id, &pairs).await;
        assert_eq!(answer["code"], code, "{id} {pairs}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn both_methods_and_both_paths_are_served_to_signed_requests() {
    let api = Api::start().await;
    let pairs = format!("Action=ListQueue&SecretId=AKIDx&{}", nonce_and_timestamp());
    for path in ["/", "/v2/index.php"] {
        let answer = api.send("POST", path, &signed("POST", path, &pairs)).await;
        assert_eq!(answer["code"], 0, "POST {path}");
        let query = signed("GET", path, &pairs);
        let answer = api.send("GET", &format!("{path}?{query}"), "").await;
        assert_eq!(answer["code"], 0, "GET {path}");
        // The Python SDK repeats a GET with its parameters in the body.
        assert_eq!(api.send("GET", path, &query).await["code"], 0, "repeated GET {path}");
        let denied = json!({ "code": 4100, "message": "(10030)authentication failed" });
        assert_eq!(api.send("POST", path, &query).await, denied, "{path}");
    }
    let unsigned = "Action=ListQueue&SecretId=AKIDx".to_owned();
    let malformed = [
        (
            "PUT",
            "Action=ListQueue".to_owned(),
            4000,
            "(10410)unexpected http PUT only GET or POST is supported",
        ),
        (
            "POST",
            signed("POST", "/", "Action=ListQueue&SecretId=x"),
            4000,
            "(10450)secret id dosen't begin with AKID",
        ),
        (
            "POST",
            signed("POST", "/", "Action=ListQueue&SecretId=AKIDy"),
            4100,
            "(10270)secret id is not existed",
        ),
        ("POST", unsigned, 4000, "(10390)lacked of required parameter Signature"),
        (
            "POST",
            "Action=ListQueue&Action=x".to_owned(),
            4000,
            "(10330)parameter Action is NOT a repeatable parameter",
        ),
        (
            "POST",
            "a=%ff".to_owned(),
            4000,
            "(10420)cannot parse a, or request size is more than 1MB",
        ),
    ];
    for (method, body, code, message) in malformed {
        let answer = api.send(method, "/", &body).await;
        assert_eq!(answer, json!({ "code": code, "message": message }), "{body}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signed_request_is_applied_once_and_only_within_the_clock_skew() {
    let mut api = Api::start().await;
    api.check(&[("Action=CreateQueue&queueName=q", json!({}))]).await;
    let send = |pairs: &str| {
        let pairs = format!("Action=SendMessage&queueName=q&msgBody=x&SecretId=AKIDx&{pairs}");
        signed("POST", "/", &pairs)
    };
    for (nonce, messages) in [((1 << 32) + 1, 1), (u64::MAX, 2)] {
        let body = send(&format!("Nonce={nonce}&Timestamp={}", now_s()));
        let (one, two) = (api.send("POST", "/", &body).await, api.send("POST", "/", &body).await);
        assert_eq!((&one["code"], &one), (&json!(0), &two));
        std::mem::swap(&mut api.router, &mut api.other_router);
        assert_eq!(api.send("POST", "/", &body).await, one, "at another node");
        // In a POST, the signature need not cover values that begin with '@'.
        let more = api.send("POST", "/", &format!("{body}&msgTag.1=@more")).await;
        assert_eq!((more, api.visible("q").await), (one, messages), "nonce {nonce}");
    }
    for (skew_s, is_valid) in [(100, true), (-100, true), (200, false), (-200, false)] {
        let timestamp = now_s().saturating_add_signed(skew_s);
        let answer = api.send("POST", "/", &send(&format!("Nonce=1&Timestamp={timestamp}"))).await;
        assert_eq!(answer["code"], if is_valid { 0 } else { 4100 }, "{skew_s} s: {answer}");
    }
    let answer = api.send("POST", "/", &send("Nonce=1")).await;
    assert_eq!(answer["message"], "(10390)lacked of required parameter Timestamp");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publish_that_is_repeated_at_another_node_is_applied_once() {
    let mut api = Api::start().await;
    api.check(&[
        ("Action=CreateQueue&queueName=q", json!({})),
        ("Action=CreateTopic&topicName=t", json!({})),
        ("Action=Subscribe&topicName=t&subscriptionName=s&protocol=queue&endpoint=q", json!({})),
    ])
    .await;
    let pairs = "Action=PublishMessage&topicName=t&msgBody=x&SecretId=AKIDx";
    let body = signed("POST", "/", &format!("{pairs}&{}", nonce_and_timestamp()));
    let first = api.send("POST", "/", &body).await;
    assert_eq!(first["code"], 0, "{first}");
    std::mem::swap(&mut api.router, &mut api.other_router);
    assert_eq!(api.send("POST", "/", &body).await, first, "the message id is the same");
}

/// The body of a signed POST with a given nonce.
fn with_nonce(pairs: &str, nonce: u64) -> String {
    signed("POST", "/", &format!("{pairs}&SecretId=AKIDx&Nonce={nonce}&Timestamp={}", now_s()))
}

/// The nonces of npm's SDK end at 10,000, those of PHP's at 65,535, and those of Java's at 2^31.
#[tokio::test(flavor = "multi_thread")]
async fn two_requests_that_draw_the_same_nonce_are_both_run() {
    let api = Api::start().await;
    api.check(&[
        ("Action=CreateQueue&queueName=q", json!({})),
        ("Action=CreateTopic&topicName=t", json!({})),
        ("Action=Subscribe&topicName=t&subscriptionName=s&protocol=queue&endpoint=q", json!({})),
    ])
    .await;

    for (pairs, nonce) in [
        ("Action=SendMessage&queueName=q&msgBody=x", 7),
        ("Action=SendMessage&queueName=q&msgBody=x", 1 << 32),
        ("Action=PublishMessage&topicName=t&msgBody=x", 7),
        ("Action=ReceiveMessage&queueName=q", 7),
        ("Action=ReceiveMessage&queueName=q", 1 << 40),
    ] {
        let body = with_nonce(pairs, nonce);
        let first = api.send("POST", "/", &body).await;
        let second = api.send("POST", "/", &body).await;
        assert!(first["code"] == 0 && second["code"] == 0, "{body}: {first} {second}");
        assert_ne!(first["msgId"], second["msgId"], "{body}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replayed_purge_drops_nothing_and_reports_no_success() {
    let api = Api::start().await;
    api.check(&[("Action=CreateQueue&queueName=q", json!({}))]).await;

    for nonce in [7, 1 << 40] {
        let purge = with_nonce("Action=ClearQueue&queueName=q", nonce);
        assert_eq!(api.send("POST", "/", &purge).await["code"], 0);
        api.check(&[("Action=SendMessage&queueName=q&msgBody=x", json!({}))]).await;

        assert_eq!(api.send("POST", "/", &purge).await["code"], 6000);
        assert_eq!(api.visible("q").await, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_pair_over_its_memory_share_does_not_affect_others() {
    let node = TestNode::start().await;
    let cmq = Cmq { service: node.service.clone(), tcp_addresses: Vec::new() };
    let pairs = ["AKIDx", "AKIDfull"].map(|id| pair(id, "key", vec![Grant::everything()]));
    let cmq_http = CmqHttp::new(cmq, Arc::new(KeyRing::of(pairs.into())));
    let request_permit = cmq_http.budgets.exhaust_requests("AKIDfull");
    let _response_permit = cmq_http.budgets.exhaust_responses("AKIDfull");
    let router = cmq_http.router();
    let api = Api { other_router: router.clone(), router, _node: node };
    api.check(&[("Action=CreateQueue&queueName=q", json!({}))]).await;
    let send = format!("Action=SendMessage&queueName=q&msgBody={}", "x".repeat(8 * 1024));
    let receive = "Action=ReceiveMessage&queueName=q";

    assert_eq!(api.call("AKIDfull", &send).await["code"], 4420);
    assert_eq!(api.call("AKIDx", &send).await["code"], 0);
    assert_eq!(api.visible("q").await, 1, "the refused send was not applied");

    drop(request_permit);
    assert_eq!(api.call("AKIDfull", &send).await["code"], 0);
    assert_eq!(api.call("AKIDfull", receive).await["code"], 6000);
    assert_eq!(api.call("AKIDx", receive).await["code"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_starting_node_does_not_refuse_a_signed_request_permanently() {
    let (node, _) = TestNode::starting();
    let keys = KeyRing::new(Arc::clone(node.service.node()), None, false, 0);
    let cmq = Cmq { service: node.service.clone(), tcp_addresses: Vec::new() };
    let router = CmqHttp::new(cmq, Arc::new(keys)).router();
    let api = Api { other_router: router.clone(), router, _node: node };
    assert_eq!(api.call("AKIDx", "Action=ListQueue").await["code"], 4420);
}

#[tokio::test]
async fn unread_responses_hold_a_limited_number_of_bytes() {
    let budget = Budget::new(10_000);
    let large = Bytes::from(vec![b'x'; 6_000]);
    let first = response_body(large.clone(), &budget, "1");
    let refused = response_body(large, &budget, "2");
    let refused: Value = serde_json::from_slice(&refused).expect("it is JSON");
    let unknown =
        json!({ "code": 6000, "message": "(10050)server internal error", "requestId": "2" });
    assert_eq!(refused, unknown);
    assert_eq!(budget.used_bytes(), first.len(), "it is being sent");
    drop(first);
    assert_eq!(budget.used_bytes(), 0);
}

/// How much of an answer a client reads before it disconnects.
#[derive(Clone, Copy, Debug)]
enum ClientReads {
    Nothing,
    Half,
    Whole,
}

/// Posts a body on a new connection with a small buffer.
async fn post(router: &axum::Router, body: &str, reads: ClientReads) -> String {
    let (mut client, server) = tokio::io::duplex(64);
    let (router, connection) = (router.clone(), HttpConnection::default());
    let served = tokio::spawn(async move {
        let respond = |request| connection.route(&router, request);
        connection.serve(server, respond, &tercet_net::Shutdown::default()).await;
    });
    let head = format!("POST / HTTP/1.1\r\nhost: {HOST}\r\ncontent-length: {}\r\n\r\n", body.len());
    client.write_all(format!("{head}{body}").as_bytes()).await.expect("the server reads");
    let mut answer = Vec::new();
    match reads {
        ClientReads::Nothing => {}
        ClientReads::Half => {
            answer.resize(40, 0);
            client.read_exact(&mut answer).await.expect("it begins to answer");
        }
        ClientReads::Whole => {
            while !answer.ends_with(b"}") {
                let read = client.read_buf(&mut answer).await.expect("it answers");
                assert_ne!(read, 0, "the response is complete");
            }
        }
    }
    drop(client);
    served.await.expect("the connection ends");
    String::from_utf8(answer).expect("it is text")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_is_repeated_after_a_broken_connection_is_applied_once() {
    let api = Api::start().await;
    api.check(&[("Action=CreateQueue&queueName=q", json!({}))]).await;
    for (reads, messages) in
        [(ClientReads::Nothing, 1), (ClientReads::Half, 2), (ClientReads::Whole, 3)]
    {
        let pairs = format!(
            "Action=SendMessage&queueName=q&msgBody=x&SecretId=AKIDx&{}",
            nonce_and_timestamp()
        );
        let body = signed("POST", "/", &pairs);
        post(&api.router, &body, reads).await;
        let again = post(&api.router, &body, ClientReads::Whole).await;
        assert!(again.contains("\"msgId\":"), "{reads:?}: {again}");
        assert_eq!(api.visible("q").await, messages, "{reads:?}");
    }
}

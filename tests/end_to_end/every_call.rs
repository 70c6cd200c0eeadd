//! Every call of every API, as a valid request and with each of its fields oversized in turn.
//!
//! The requests name the queues `evil-q` and `evil-dead`, and the subscription `s` of the topic
//! `evil-t`. Deletions name `evil-gone`, so that the other calls still find their objects.

use std::collections::BTreeSet;

use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use serde_json::{Value, json};
use tercet_proto::sqs::ReceiptHandle;
use tercet_tests::repository::read;

use crate::signed_calls::{TcpCommand, bytes_field, number_field};

/// The elements of an oversized list.
const MANY: usize = 2_000;

/// An oversized text. Dots make the matching of a routing key expensive.
fn huge() -> String {
    "a.".repeat(32 * 1024)
}

/// The requests of one call.
pub(crate) struct Requests<T> {
    pub(crate) name: String,
    pub(crate) valid: T,
    pub(crate) oversized: Vec<T>,
}

/// The gRPC methods of a queue node, from the descriptors. `name` is the path.
pub(crate) fn grpc_calls() -> Vec<Requests<Vec<u8>>> {
    let files = FileDescriptorSet::decode(tercet_proto::FILE_DESCRIPTOR_SET).expect("decode").file;
    let mut messages = Vec::new();
    for file in &files {
        for message in &file.message_type {
            let name = format!(".{}.{}", file.package(), message.name());
            let nested = message.nested_type.iter();
            messages.extend(nested.map(|nested| (format!("{name}.{}", nested.name()), nested)));
            messages.push((name, message));
        }
    }
    let mut calls = Vec::new();
    for file in files.iter().filter(|file| file.package().starts_with("tercet.")) {
        for service in &file.service {
            for method in &service.method {
                let builder = Builder { messages: &messages, method: method.name() };
                calls.push(Requests {
                    name: format!("/{}.{}/{}", file.package(), service.name(), method.name()),
                    valid: builder.valid(method.input_type()),
                    oversized: builder.oversized(method.input_type()),
                });
            }
        }
    }
    assert!(calls.len() > 60);
    calls
}

/// Encodes the requests of one method.
struct Builder<'a> {
    messages: &'a [(String, &'a DescriptorProto)],
    method: &'a str,
}

impl Builder<'_> {
    fn fields(&self, message: &str) -> &[FieldDescriptorProto] {
        &self.messages.iter().find(|(name, _)| name == message).expect("a known message").1.field
    }

    /// Sets the fields without which a request is refused early.
    fn valid(&self, message: &str) -> Vec<u8> {
        let is_deletion = self.method.starts_with("Delete") || self.method == "Unsubscribe";
        let is_request = message.ends_with("Request");
        let encode = |field: &FieldDescriptorProto| {
            let tag = field.number().unsigned_abs();
            match (field.name(), field.r#type()) {
                ("queue" | "topic", Type::String) if is_deletion => bytes_field(tag, "evil-gone"),
                ("queue", Type::String) if is_request => bytes_field(tag, "evil-q"),
                ("queue", Type::String) => bytes_field(tag, "evil-dead"),
                ("topic", Type::String) if self.method != "Locate" => bytes_field(tag, "evil-t"),
                ("name" | "body", Type::String | Type::Bytes) => bytes_field(tag, "s"),
                ("messages" | "subscription" | "schedule", Type::Message) => {
                    bytes_field(tag, self.valid(field.type_name()))
                }
                ("ids", Type::String) => bytes_field(tag, "1"),
                ("receipts", _) => {
                    let handle = ReceiptHandle { delivery_number: 1, message_number: 1 };
                    bytes_field(tag, handle.encode("evil-q"))
                }
                ("cron", _) => bytes_field(tag, "@yearly"),
                // A stream gets no credit, because it would wait for a message.
                ("max_messages" | "ids", _) if is_request => number_field(tag, 1),
                ("state" | "count" | "change", Type::Enum) => number_field(tag, 1),
                _ => Vec::new(),
            }
        };
        self.fields(message).iter().flat_map(encode).collect()
    }

    /// A later field replaces an earlier one, or is added to its list.
    fn oversized(&self, message: &str) -> Vec<Vec<u8>> {
        let mut variants = Vec::new();
        for field in self.fields(message) {
            let (tag, inner) = (field.number().unsigned_abs(), field.type_name());
            let (small, large) = match field.r#type() {
                Type::Message => {
                    let large = self.oversized(inner).into_iter();
                    let large = large.map(|value| bytes_field(tag, value));
                    (bytes_field(tag, self.valid(inner)), large.collect())
                }
                Type::String | Type::Bytes => {
                    (bytes_field(tag, "s"), vec![bytes_field(tag, huge().repeat(4))])
                }
                // Only the server sets these.
                Type::Fixed64 => continue,
                _ => (number_field(tag, 1), vec![number_field(tag, u64::MAX)]),
            };
            variants.extend(large);
            variants.extend((field.label() == Label::Repeated).then(|| small.repeat(MANY)));
        }
        let valid = self.valid(message);
        variants.into_iter().map(|field| [&valid[..], &field].concat()).collect()
    }
}

/// Replaces each value of a tree in turn.
fn oversized_json(value: &Value) -> Vec<Value> {
    match value {
        Value::Object(members) => {
            let mut variants = Vec::new();
            for (name, member) in members {
                variants.extend(oversized_json(member).into_iter().map(|large| {
                    let mut variant = value.clone();
                    variant[name] = large;
                    variant
                }));
            }
            let mut wide = value.clone();
            (0..MANY).for_each(|number| wide[format!("n{number}")] = json!("x"));
            variants.push(wide);
            variants
        }
        Value::Array(items) => {
            let large = oversized_json(&items[0]).into_iter().map(|large| json!([large]));
            large.chain([vec![items[0].clone(); MANY].into()]).collect()
        }
        Value::Number(_) => vec![u64::MAX.into()],
        _ => vec![huge().into()],
    }
}

/// The 23 actions of SQS, with bodies of JSON.
pub(crate) fn sqs_calls() -> Vec<Requests<String>> {
    let arn = |queue| format!("arn:aws:sqs:us-east-1:000000000000:{queue}");
    let message = json!({
        "Id": "a", "MessageBody": "x", "DelaySeconds": 0, "MessageGroupId": "g",
        "MessageAttributes": {"a": {"DataType": "String", "StringValue": "x"}},
    });
    let lease = json!({"Id": "a", "ReceiptHandle": "x", "VisibilityTimeout": 1});
    let attributes = json!({"DelaySeconds": "0", "Policy": "", "RedrivePolicy": ""});
    let calls: [(&str, Value); 23] = [
        (
            "CreateQueue",
            json!({"QueueName": "evil-q", "Attributes": attributes, "tags": {"a": "b"}}),
        ),
        ("ListQueues", json!({"QueueNamePrefix": "e", "MaxResults": 1, "NextToken": ""})),
        ("GetQueueUrl", json!({"QueueName": "evil-q"})),
        ("GetQueueAttributes", json!({"AttributeNames": ["All"]})),
        ("SetQueueAttributes", json!({"Attributes": attributes})),
        ("PurgeQueue", json!({})),
        ("DeleteQueue", json!({"QueueUrl": "evil-gone"})),
        ("SendMessage", message.clone()),
        ("SendMessageBatch", json!({"Entries": [message]})),
        (
            "ReceiveMessage",
            json!({"MaxNumberOfMessages": 1, "WaitTimeSeconds": 0, "MessageAttributeNames": ["All"]}),
        ),
        ("DeleteMessage", lease.clone()),
        ("DeleteMessageBatch", json!({"Entries": [lease]})),
        ("ChangeMessageVisibility", lease.clone()),
        ("ChangeMessageVisibilityBatch", json!({"Entries": [lease]})),
        ("TagQueue", json!({"Tags": {"a": "b"}})),
        ("UntagQueue", json!({"TagKeys": ["a"]})),
        ("ListQueueTags", json!({})),
        ("ListDeadLetterSourceQueues", json!({"MaxResults": 1, "NextToken": ""})),
        (
            "AddPermission",
            json!({"Label": "a", "AWSAccountIds": ["1"], "Actions": ["SendMessage"]}),
        ),
        ("RemovePermission", json!({"Label": "a"})),
        (
            "StartMessageMoveTask",
            json!({"SourceArn": arn("evil-dead"), "DestinationArn": arn("evil-q"),
                   "MaxNumberOfMessagesPerSecond": 1}),
        ),
        ("ListMessageMoveTasks", json!({"SourceArn": arn("evil-dead"), "MaxResults": 1})),
        ("CancelMessageMoveTask", json!({"TaskHandle": "x"})),
    ];
    let requests = |(action, mut body): (&str, Value)| {
        body["QueueUrl"] = body.get("QueueUrl").cloned().unwrap_or(json!("evil-q"));
        let oversized = oversized_json(&body).iter().map(Value::to_string).collect();
        Requests { name: action.to_owned(), valid: body.to_string(), oversized }
    };
    calls.map(requests).into()
}

/// The requests of a line `action a=1&b=2`. A name with `.1` is that of a list.
fn form_requests(line: &str) -> Requests<String> {
    let (action, pairs) = line.split_once(' ').expect("an action and its parameters");
    let mut oversized = Vec::new();
    for pair in pairs.split('&') {
        let (name, value) = pair.split_once('=').expect("a name and a value");
        let large = if value.parse::<u64>().is_ok() { u64::MAX.to_string() } else { huge() };
        let element = |number| pair.replacen(".1", &format!(".{number}"), 1);
        let list = name.contains(".1").then(|| (1..200).map(element).collect::<Vec<_>>().join("&"));
        for large in [format!("{name}={large}")].into_iter().chain(list) {
            oversized.push(format!("Action={action}&{}", pairs.replacen(pair, &large, 1)));
        }
    }
    Requests { name: action.to_owned(), valid: format!("Action={action}&{pairs}"), oversized }
}

/// The actions of SNS, with their parameters.
pub(crate) fn sns_calls() -> Vec<Requests<String>> {
    const ARN: &str = "arn:aws:sns:us-east-1:000000000000";
    let (topic, subscription) =
        (format!("TopicArn={ARN}:evil-t"), format!("SubscriptionArn={ARN}:evil-t:s"));
    let (entry, attribute) = ("PublishBatchRequestEntries.member.1", "MessageAttributes.entry.1");
    let lines = format!(
        "CreateTopic Name=evil-t&Attributes.entry.1.key=DisplayName&Attributes.entry.1.value=x
         DeleteTopic TopicArn={ARN}:evil-gone
         ListTopics NextToken=
         GetTopicAttributes {topic}
         SetTopicAttributes {topic}&AttributeName=DisplayName&AttributeValue=x
         ListTagsForResource ResourceArn={ARN}:evil-t
         Subscribe {topic}&Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:000000000000:evil-q
         Unsubscribe SubscriptionArn={ARN}:evil-gone:s
         ListSubscriptionsByTopic {topic}&NextToken=
         GetSubscriptionAttributes {subscription}
         SetSubscriptionAttributes {subscription}&AttributeName=RawMessageDelivery&AttributeValue=true
         Publish {topic}&Message=x&Subject=x&{attribute}.Name=a&{attribute}.Value.DataType=String\
         &{attribute}.Value.StringValue=x
         PublishBatch {topic}&{entry}.Id=a&{entry}.Message=x"
    );
    lines.lines().map(|line| form_requests(line.trim())).collect()
}

/// The actions of CMQ over HTTP, with their parameters. None of the server's may be missing.
pub(crate) fn cmq_calls() -> Vec<Requests<String>> {
    let (queue, topic) = ("queueName=evil-q", "topicName=evil-t");
    let (subscription, page) =
        ("topicName=evil-t&subscriptionName=s", "searchWord=e&offset=0&limit=1");
    let attributes = "maxMsgHeapNum=1000000&visibilityTimeout=30&maxMsgSize=65536&rewindSeconds=60\
                      &deadLetterQueueName=evil-dead&maxReceiveCount=9&transaction=1&maxQueryCount=1";
    let delivery = "protocol=queue&endpoint=evil-dead&notifyStrategy=BACKOFF_RETRY&bindingKey.1=a";
    let lines = format!(
        "CreateQueue {queue}&{attributes}
         ListQueue {page}
         GetQueueAttributes {queue}
         SetQueueAttributes {queue}&{attributes}
         DeleteQueue queueName=evil-gone
         RewindQueue {queue}&startConsumeTime=1
         SendMessage {queue}&msgBody=x&delaySeconds=0
         BatchSendMessage {queue}&msgBody.1=x
         ReceiveMessage {queue}
         BatchReceiveMessage {queue}&numOfMsg=1
         DeleteMessage {queue}&receiptHandle=1
         BatchDeleteMessage {queue}&receiptHandle.1=1
         CreateTopic {topic}&filterType=2&maxMsgSize=65536
         SetTopicAttributes {topic}&msgRetentionSeconds=600
         ListTopic {page}
         GetTopicAttributes {topic}
         DeleteTopic topicName=evil-gone
         PublishMessage {topic}&msgBody=x&routingKey=a&msgTag.1=a
         BatchPublishMessage {topic}&msgBody.1=x&routingKey=a
         Subscribe {subscription}&{delivery}&filterTag.1=a
         ListSubscriptionByTopic {topic}&{page}
         SetSubscriptionAttributes {subscription}&{delivery}
         GetSubscriptionAttributes {subscription}
         Unsubscribe topicName=evil-gone&subscriptionName=s
         ClearSubscriptionFilterTags {subscription}
         QueryQueueRoute {queue}
         QueryTopicRoute {topic}
         ClearQueue {queue}
         DescribeDeadLetterSourceQueues deadLetterQueueName=evil-dead&{page}
         UnbindDeadLetter {queue}
         ConfirmTransaction {queue}&state=1&msgId.1=1
         QueryTransaction queueName=evil-gone
         DescribeMessageTrace {queue}&msgId=1"
    );
    let calls: Vec<_> = lines.lines().map(|line| form_requests(line.trim())).collect();
    let listed: BTreeSet<String> = calls.iter().map(|call| call.name.clone()).collect();
    assert_eq!(listed, names_in("cmq_http/actions.rs", r"(?m)^ +(\w+) (?:changes|reads): "));
    calls
}

/// The commands of CMQ over TCP, as frames. None of the server's may be missing.
pub(crate) fn tcp_calls() -> Vec<Requests<Vec<u8>>> {
    let text = |tag, value: &str| {
        let field = bytes_field(tag, value);
        [field.clone(), bytes_field(tag, huge().repeat(8)), field.repeat(MANY)]
    };
    let number = |tag, value| {
        let field = number_field(tag, value);
        [field.clone(), number_field(tag, u64::MAX), field.repeat(MANY)]
    };
    let send = vec![text(1, "evil-q"), text(2, "x"), number(3, 0), number(4, 0), number(5, 0)];
    let publish = vec![text(1, "evil-t"), text(2, "x"), text(3, "a"), text(4, "a")];
    let item = |id| bytes_field(2, [number_field(1, id), number_field(2, 1)].concat());
    let items = [item(1), item(u64::MAX), item(1).repeat(MANY)];
    let calls = [
        (TcpCommand::AUTH, vec![text(1, "a"), text(2, "a"), text(3, "a"), text(4, "a")]),
        (TcpCommand::SEND, send.clone()),
        (TcpCommand::BATCH_SEND, send),
        (TcpCommand::PULL, vec![text(1, "evil-q"), number(2, 0), number(3, 0)]),
        (TcpCommand::BATCH_PULL, vec![text(1, "evil-q"), number(2, 1), number(3, 0), number(4, 0)]),
        (TcpCommand::DELETE, vec![text(1, "evil-q"), number(2, 1)]),
        (TcpCommand::BATCH_DELETE, vec![text(1, "evil-q"), number(2, 1)]),
        (TcpCommand::PUBLISH, publish.clone()),
        (TcpCommand::BATCH_PUBLISH, publish),
        (TcpCommand::HEARTBEAT, vec![text(1, "a")]),
        (TcpCommand::CONFIRM, vec![text(1, "evil-q"), items]),
        (TcpCommand::QUERY, vec![text(1, "evil-q"), number(2, 1)]),
    ];
    let requests = |(command, fields): (TcpCommand, Vec<[Vec<u8>; 3]>)| {
        let valid: Vec<u8> = fields.iter().flat_map(|[valid, ..]| valid.clone()).collect();
        let large = fields.into_iter().flat_map(|[_, large @ ..]| large);
        let oversized = large.map(|large| command.frame(&[valid.clone(), large])).collect();
        Requests { name: command.number.to_string(), valid: command.frame(&[valid]), oversized }
    };
    let calls = calls.map(requests);
    let listed: BTreeSet<String> = calls.iter().map(|call| call.name.clone()).collect();
    assert_eq!(listed, names_in("cmq_tcp/mod.rs", r"const \w+: i32 = (10\d\d);"));
    calls.into()
}

/// What the first group of `pattern` finds in a source file of the server's APIs.
pub(crate) fn names_in(file: &str, pattern: &str) -> BTreeSet<String> {
    let source = read(&format!("queue-server/src/api/{file}"));
    let pattern = regex_lite::Regex::new(pattern).expect("a valid pattern");
    pattern.captures_iter(&source).map(|found| found[1].to_owned()).collect()
}

//! The part of SNS that fans messages out to queues: standard topics with `sqs` subscriptions.
//!
//! A message is stored as it was published. The JSON notification of a subscription without
//! `RawMessageDelivery` is built when the message is received.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use futures::TryFutureExt as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tercet_proto::queue::v1::subscription::Endpoint;
use tercet_proto::queue::v1::*;
use tercet_queue_core::{Permission, Refusal, is_fifo, is_queue_name};

use super::actions::{ActionFuture, SqsCall, action};
use super::batch::{BatchResult, EntryIds, check_batch_bytes, merge_results};
use super::errors::{SqsError, SqsErrorKind, SqsResult, echo};
use super::ids::{
    ACCOUNT, arn, arn_resource, message_uuid, page_start, page_token, queue_in_arn, random_uuid,
    uuid_of,
};
use super::message_attributes::AttributeValue;
use super::message_attributes::{message_bytes, message_text, parse_attributes, value_text};
use super::params::{Entries, Scalar, Text, texts};
use super::queue_attributes::parse_bool;
use super::request::{EncodedParams, decode_json};
use super::send::parse_body;
use crate::service::{ServiceError, ServiceRefusal};

const MAX_PUBLICATION_BYTES: u32 = 262_144;
const MAX_SUBJECT_CHARS: usize = 100;
const PAGE_SIZE: u32 = 100;
/// The header that holds the subject of a message.
const SUBJECT: &str = "Subject";
const RAW_DELIVERY: &str = "RawMessageDelivery";
/// Topic policies are not used, but Terraform expects each topic to have a valid one.
const EMPTY_POLICY: &str = r#"{"Version":"2012-10-17","Statement":[]}"#;

/// The parameters of the actions on topics and subscriptions.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct SnsParams {
    name: Text,
    topic_arn: Text,
    target_arn: Text,
    resource_arn: Text,
    subscription_arn: Text,
    protocol: Text,
    endpoint: Text,
    attributes: Entries<Scalar>,
    /// SNS sends a single `AttributeName`, which the query decoder turns into SQS's list.
    attribute_names: Option<Vec<String>>,
    attribute_value: Text,
    next_token: Text,
}

/// The parameters of a publish, of a batch, or of one of its entries.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct PublishParams {
    topic_arn: Text,
    target_arn: Text,
    entries: Option<Vec<PublishParams>>,
    id: Option<String>,
    message: Text,
    message_structure: Text,
    message_deduplication_id: Text,
    subject: Text,
    message_attributes: Entries<AttributeValue>,
}

impl SnsParams {
    fn topic(&self) -> SqsResult<String> {
        parse_topic("TopicArn", self.topic_arn.non_empty().or(self.target_arn.non_empty()))
    }

    /// The topic and the name of a subscription.
    fn subscription(&self) -> SqsResult<(String, String)> {
        let resource = arn_resource("sns", self.subscription_arn.required("SubscriptionArn")?);
        match resource.and_then(|resource| resource.split_once(':')) {
            Some((topic, name)) if is_queue_name(topic) => Ok((topic.into(), name.into())),
            _ => Err(invalid("SubscriptionArn", "not the ARN of a subscription")),
        }
    }
}

impl PublishParams {
    fn topic(&self) -> SqsResult<String> {
        parse_topic("TopicArn", self.topic_arn.non_empty().or(self.target_arn.non_empty()))
    }
}

impl SqsCall<'_> {
    pub(super) fn run_sns(&self, params: EncodedParams) -> SqsResult<ActionFuture<'_>> {
        let action: ActionFuture<'_> = match self.action {
            "CreateTopic" => action!(self.create_topic(params)),
            "DeleteTopic" => action!(self.delete_topic(params)),
            "ListTopics" => action!(self.list_topics(params)),
            "GetTopicAttributes" => action!(self.get_topic_attributes(params)),
            "SetTopicAttributes" => action!(self.set_topic_attributes(params)),
            "ListTagsForResource" => action!(self.list_topic_tags(params)),
            "Subscribe" => action!(self.subscribe(params)),
            "Unsubscribe" => action!(self.unsubscribe(params)),
            "ListSubscriptionsByTopic" => action!(self.list_subscriptions(params)),
            "GetSubscriptionAttributes" => action!(self.get_subscription_attributes(params)),
            "SetSubscriptionAttributes" => action!(self.set_subscription_attributes(params)),
            "Publish" => action!(self.publish(params)),
            "PublishBatch" => action!(self.publish_batch(params)),
            action => return Err(SqsError::invalid_action(action)),
        };
        // The service has one error for a missing queue and a missing topic.
        let missing = || SqsErrorKind::ResourceNotFound.because("Topic does not exist");
        Ok(Box::pin(action.map_err(move |error| error.or_if_no_queue(missing))))
    }

    fn topic_arn(&self, topic: &str) -> String {
        arn("sns", self.region, topic)
    }

    /// Tags and attributes that do not affect delivery to queues are accepted and not stored.
    async fn create_topic(&self, params: SnsParams) -> SqsResult<Value> {
        let topic = params.name.required("Name")?;
        let attributes = params.attributes.texts();
        if is_fifo(topic)
            || attributes.get("FifoTopic").and_then(|flag| parse_bool(flag)) == Some(true)
        {
            return Err(invalid("Attributes", "FIFO topics are not supported"));
        }
        if !is_queue_name(topic) {
            return Err(invalid("Topic Name", "use 1 to 80 letters, digits, '-' or '_'"));
        }
        self.check_protections(|name| attributes.get(name).map_or("", String::as_str))?;
        let max_message_bytes = Some(MAX_PUBLICATION_BYTES);
        let attributes = Some(TopicAttributes { max_message_bytes, ..Default::default() });
        let request = CreateTopicRequest { topic: topic.into(), attributes, ..Default::default() };
        ignore_refusals(self.call(request).await, &[Refusal::TopicExists])?;
        Ok(json!({"TopicArn": self.topic_arn(topic)}))
    }

    /// Removes the subscriptions first. Deleting a topic that does not exist succeeds.
    async fn delete_topic(&self, params: SnsParams) -> SqsResult<Value> {
        let topic = params.topic()?;
        self.authorize(Permission::Manage, &topic)?;
        let mut has_unsubscribed = false;
        let deletion = async {
            // A topic has fewer subscriptions than this, so one page lists all of them.
            let limit = 1_000;
            let list =
                ListSubscriptionsRequest { topic: topic.clone(), limit, ..Default::default() };
            for SubscriptionName { name, .. } in self.call(list).await?.subscriptions {
                let request = UnsubscribeRequest { request: None, topic: topic.clone(), name };
                let removed =
                    ignore_refusals(self.call(request).await, &[Refusal::SubscriptionMissing])?;
                has_unsubscribed |= removed.is_some();
            }
            self.call(DeleteTopicRequest { request: None, topic: topic.clone() }).await
        };
        let deleted = deletion.await;
        match deleted.map_err(|error| if has_unsubscribed { error.after_change() } else { error }) {
            Err(error) if !error.is(ServiceRefusal::QueueNotFound) => Err(error.into()),
            _ => Ok(Value::Null),
        }
    }

    async fn list_topics(&self, params: SnsParams) -> SqsResult<Value> {
        let after = page_start(params.next_token.non_empty())?;
        let reply =
            self.call(ListTopicsRequest { after, limit: PAGE_SIZE, ..Default::default() }).await?;
        let token = (!reply.next.is_empty()).then(|| page_token(&reply.next));
        let topics =
            reply.topics.iter().map(|topic| json!({"TopicArn": self.topic_arn(&topic.topic)}));
        Ok(json!({"Topics": topics.collect::<Value>(), "NextToken": token}))
    }

    async fn get_topic_attributes(&self, params: SnsParams) -> SqsResult<Value> {
        let topic = params.topic()?;
        self.authorize(Permission::Read, &topic)?;
        let reply = self.call(GetTopicRequest { topic }).await?;
        Ok(json!({"Attributes": {
            "TopicArn": self.topic_arn(&reply.topic),
            "Owner": ACCOUNT,
            "DisplayName": "",
            "Policy": EMPTY_POLICY,
            "SubscriptionsConfirmed": reply.subscriptions,
            "SubscriptionsPending": 0,
            "SubscriptionsDeleted": 0,
        }}))
    }

    /// As in [`Self::create_topic`], the attribute is not stored. Terraform sets several on each
    /// new topic.
    async fn set_topic_attributes(&self, params: SnsParams) -> SqsResult<Value> {
        let topic = params.topic()?;
        self.authorize(Permission::Manage, &topic)?;
        let (names, value) = (texts(&params.attribute_names), params.attribute_value.get());
        self.check_protections(|name| value.filter(|_| names.contains(&name)).unwrap_or(""))?;
        self.call(GetTopicRequest { topic }).await?;
        Ok(Value::Null)
    }

    /// Topics have no tags.
    async fn list_topic_tags(&self, params: SnsParams) -> SqsResult<Value> {
        let topic = parse_topic("ResourceArn", params.resource_arn.non_empty())?;
        self.authorize(Permission::Read, &topic)?;
        self.call(GetTopicRequest { topic }).await?;
        Ok(json!({"Tags": []}))
    }

    /// The name of the subscription is derived from the name of the queue, so a repeated call finds
    /// the existing subscription.
    async fn subscribe(&self, params: SnsParams) -> SqsResult<Value> {
        let topic = params.topic()?;
        if params.protocol.required("Protocol")? != "sqs" {
            return Err(invalid("Protocol", "only sqs is supported"));
        }
        let queue =
            queue_in_arn(params.endpoint.required("Endpoint")?).filter(|name| !is_fifo(name));
        let queue = queue.ok_or_else(|| invalid("Endpoint", "not the ARN of a standard queue"))?;
        let format = parse_format(&params.attributes.texts())?;
        let name = uuid_of(queue);
        let subscription = Subscription {
            endpoint: Some(Endpoint::Queue(queue.to_owned())),
            format: format.unwrap_or(ContentFormat::Json).into(),
            ..Default::default()
        };
        let request = SubscribeRequest {
            request: None,
            topic: topic.clone(),
            name: name.clone(),
            subscription: Some(subscription),
        };
        let arn = self.topic_arn(&format!("{topic}:{name}"));
        if ignore_refusals(self.call(request).await, &[Refusal::SubscriptionExists])?.is_none() {
            let current = self.call(GetSubscriptionRequest { topic, name }).await?.subscription;
            if format.is_some_and(|format| format != current.unwrap_or_default().format()) {
                let reason = "Subscription already exists with different attributes";
                return Err(invalid("Attributes", reason));
            }
        }
        Ok(json!({"SubscriptionArn": arn}))
    }

    async fn unsubscribe(&self, params: SnsParams) -> SqsResult<Value> {
        let (topic, name) = params.subscription()?;
        let request = UnsubscribeRequest { request: None, topic, name };
        ignore_refusals(self.call(request).await, &[Refusal::SubscriptionMissing])?;
        Ok(Value::Null)
    }

    async fn list_subscriptions(&self, params: SnsParams) -> SqsResult<Value> {
        let (topic, after) = (params.topic()?, page_start(params.next_token.non_empty())?);
        let request = ListSubscriptionsRequest {
            topic: topic.clone(),
            after,
            limit: PAGE_SIZE,
            ..Default::default()
        };
        let reply = self.call(request).await?;
        let subscriptions = reply.subscriptions.into_iter().map(|entry| {
            self.subscription_json(&topic, &entry.name, &entry.subscription.unwrap_or_default())
        });
        let token = (!reply.next.is_empty()).then(|| page_token(&reply.next));
        Ok(json!({"Subscriptions": subscriptions.collect::<Value>(), "NextToken": token}))
    }

    async fn get_subscription_attributes(&self, params: SnsParams) -> SqsResult<Value> {
        let (topic, name) = params.subscription()?;
        let request = GetSubscriptionRequest { topic: topic.clone(), name: name.clone() };
        let subscription = self.call(request).await?.subscription.unwrap_or_default();
        let mut attributes = self.subscription_json(&topic, &name, &subscription);
        attributes[RAW_DELIVERY] = (subscription.format() != ContentFormat::Json).into();
        attributes["PendingConfirmation"] = false.into();
        Ok(json!({"Attributes": attributes}))
    }

    async fn set_subscription_attributes(&self, params: SnsParams) -> SqsResult<Value> {
        let (topic, name) = params.subscription()?;
        let attribute = texts(&params.attribute_names).pop().unwrap_or_default();
        let value = params.attribute_value.get().unwrap_or_default();
        let format = parse_format(&[(attribute, value.to_owned())].into())?.unwrap_or_default();
        let subscription = Some(Subscription { format: format.into(), ..Default::default() });
        self.call(SetSubscriptionRequest { topic, name, subscription, ..Default::default() })
            .await?;
        Ok(Value::Null)
    }

    fn subscription_json(&self, topic: &str, name: &str, subscription: &Subscription) -> Value {
        let (protocol, endpoint) = match &subscription.endpoint {
            Some(Endpoint::Queue(queue)) => ("sqs", self.queue_arn(queue)),
            Some(Endpoint::Url(url)) if url.starts_with("https:") => ("https", url.clone()),
            Some(Endpoint::Url(url)) => ("http", url.clone()),
            None => ("", String::new()),
        };
        json!({
            "SubscriptionArn": self.topic_arn(&format!("{topic}:{name}")),
            "TopicArn": self.topic_arn(topic),
            "Owner": ACCOUNT,
            "Protocol": protocol,
            "Endpoint": endpoint,
        })
    }

    async fn publish(&self, params: PublishParams) -> SqsResult<Value> {
        let topic = params.topic();
        let message = parse_publication(params)?;
        Ok(self.publish_all(topic?, vec![message]).await?.pop().unwrap_or_default())
    }

    async fn publish_batch(&self, mut params: PublishParams) -> SqsResult<Value> {
        let mut entries = params.entries.take().unwrap_or_default();
        let ids = EntryIds::take(&mut entries, self.action, |entry| &mut entry.id)?;
        let entries: Vec<_> = entries.into_iter().map(parse_publication).collect();
        let messages: Vec<NewPublication> = entries.iter().flatten().cloned().collect();
        let bytes =
            messages.iter().map(|message| message_bytes(&message.body, &message.attributes)).sum();
        check_batch_bytes(bytes, MAX_PUBLICATION_BYTES)?;
        let results = if messages.is_empty() {
            vec![]
        } else {
            self.publish_all(params.topic()?, messages).await?
        };
        // Unlike SQS, SNS sends empty lists.
        let BatchResult { failed, successful } =
            ids.result(merge_results(entries, results, |_, result| Ok(result)));
        Ok(json!({"Failed": failed, "Successful": successful}))
    }

    /// As at AWS, messages without a subscriber are accepted and dropped.
    async fn publish_all(
        &self,
        topic: String,
        messages: Vec<NewPublication>,
    ) -> SqsResult<Vec<Value>> {
        let (count, idempotency_key) = (messages.len(), self.idempotency_key());
        let request = PublishRequest { request: None, topic, messages, idempotency_key };
        let unmatched = [Refusal::NoSubscription, Refusal::NothingMatches];
        let ids: Vec<String> = match ignore_refusals(self.call(request).await, &unmatched)? {
            Some(reply) => reply.ids.into_iter().map(message_uuid).collect(),
            None => (0..count).map(|_| random_uuid()).collect(),
        };
        Ok(ids.iter().map(|id| json!({"MessageId": id})).collect())
    }

    /// The JSON notification that replaces the body of a message from a subscription without raw
    /// delivery. Returns `None` for any other message. Unlike at AWS, the notification is not
    /// signed.
    pub(super) fn notification(&self, message: &Message) -> Option<String> {
        let published = message.published.as_ref().filter(|published| published.json_format)?;
        let time = UNIX_EPOCH + Duration::from_millis(message.enqueued_ms);
        let mut notification = json!({
            "Type": "Notification",
            "MessageId": message_uuid(published.id),
            "TopicArn": self.topic_arn(&published.topic),
            "Message": message_text(&message.body),
            "Timestamp": humantime::format_rfc3339_millis(time).to_string(),
        });
        if let Some(subject) = message.headers.get(SUBJECT) {
            notification[SUBJECT] = json!(subject);
        }
        for attribute in &message.attributes {
            notification["MessageAttributes"][&attribute.name] =
                json!({"Type": attribute.data_type, "Value": value_text(attribute)});
        }
        Some(message_text(notification.to_string().as_bytes()).into_owned())
    }
}

fn parse_topic(parameter: &str, arn: Option<&str>) -> SqsResult<String> {
    let topic = arn.and_then(|arn| arn_resource("sns", arn)).filter(|name| is_queue_name(name));
    topic.map(str::to_owned).ok_or_else(|| invalid(parameter, "not the ARN of a topic"))
}

fn parse_publication(params: PublishParams) -> SqsResult<NewPublication> {
    let mut body = parse_body(params.message.into_string(), "Message")?;
    if params.message_deduplication_id.get().is_some() {
        return Err(invalid("MessageDeduplicationId", "it is valid only for a FIFO topic"));
    }
    if let Some(structure) = params.message_structure.non_empty() {
        if structure != "json" {
            return Err(invalid("MessageStructure", "its only valid value is json"));
        }
        let Entries(mut bodies) = decode_json::<Entries<Value>>(&body).unwrap_or_default();
        let Some(default) = bodies.remove("default") else {
            return Err(invalid("Message Structure", "no JSON object with a default entry"));
        };
        let Value::String(text) = bodies.remove("sqs").unwrap_or(default) else {
            return Err(invalid("Message Structure", "an entry is not a string"));
        };
        body = parse_body(text, "Message")?;
    }
    let attributes = parse_attributes(params.message_attributes)?;
    let mut message = NewPublication { body, attributes, ..Default::default() };
    if let Some(subject) = params.subject.get() {
        if !(1..=MAX_SUBJECT_CHARS).contains(&subject.chars().count()) {
            return Err(invalid(SUBJECT, "it must have 1 to 100 characters"));
        }
        message.headers.insert(SUBJECT.to_owned(), subject.to_owned());
    }
    Ok(message)
}

/// Parses the subscription attribute `RawMessageDelivery`. Other attributes, such as a filter
/// policy, are refused, because ignoring them would change what a queue receives.
fn parse_format(attributes: &BTreeMap<&str, String>) -> SqsResult<Option<ContentFormat>> {
    if let Some(name) = attributes.keys().find(|name| **name != RAW_DELIVERY) {
        let reason = format!("'{}' is not supported, only {RAW_DELIVERY} is", echo(name));
        return Err(invalid("Attributes", &reason));
    }
    match attributes.get(RAW_DELIVERY).map(|text| parse_bool(text)) {
        None => Ok(None),
        Some(Some(true)) => Ok(Some(ContentFormat::Simplified)),
        Some(Some(false)) => Ok(Some(ContentFormat::Json)),
        Some(None) => Err(invalid(RAW_DELIVERY, "it must be true or false")),
    }
}

/// Turns each of the given refusals into `Ok(None)`.
fn ignore_refusals<T>(
    result: Result<T, ServiceError>,
    refusals: &[Refusal],
) -> Result<Option<T>, ServiceError> {
    match result {
        Err(error) if refusals.iter().any(|refusal| error == (*refusal).into()) => Ok(None),
        result => result.map(Some),
    }
}

fn invalid(parameter: &str, reason: &str) -> SqsError {
    SqsError::invalid(format!("Invalid parameter: {parameter} Reason: {reason}"))
}

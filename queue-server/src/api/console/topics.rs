//! The console's handlers for topics and their subscriptions.

use axum::extract::Query;
use axum::{Extension, Json};
use futures::future::join_all;
use serde::Deserialize;
use serde_json::json;
use tercet_proto::queue::v1::subscription::Endpoint;
use tercet_proto::queue::v1::{
    ContentFormat, CreateTopicRequest, DeleteTopicRequest, FilterKind, FilterScope,
    GetSubscriptionRequest, GetTopicRequest, ListSubscriptionsRequest, ListTopicsRequest,
    MessageAttribute, NewPublication, PublishRequest, RetryStrategy, SubscribeRequest,
    Subscription, UnsubscribeRequest,
};

use super::convert;
use super::error::ConsoleError;
use super::limits::MAX_ROWS;
use super::messages::parse_pair;
use super::queues::SearchForm;
use super::request::{Authenticated, JsonResult};

#[derive(Deserialize)]
pub(super) struct TopicForm {
    topic: String,
}

pub(super) async fn list(
    Extension(console): Authenticated,
    Query(SearchForm { search }): Query<SearchForm>,
) -> JsonResult {
    let call = ListTopicsRequest { search, limit: MAX_ROWS, ..ListTopicsRequest::default() };
    let page = console.call(call).await?;
    let topics: Vec<_> = page.topics.iter().map(convert::topic).collect();
    Ok(Json(json!({"total": page.total, "topics": topics})))
}

pub(super) async fn show(
    Extension(console): Authenticated,
    Query(TopicForm { topic }): Query<TopicForm>,
) -> JsonResult {
    let status = console.call(GetTopicRequest { topic: topic.clone() }).await?;
    let call = ListSubscriptionsRequest {
        topic: topic.clone(),
        limit: MAX_ROWS,
        ..ListSubscriptionsRequest::default()
    };
    let page = console.call(call).await?;

    let calls = page.subscriptions.iter().map(|subscription| {
        let name = subscription.name.clone();
        console.call(GetSubscriptionRequest { topic: topic.clone(), name, measure_bytes: false })
    });
    let mut subscriptions = Vec::new();
    for (reply, subscription) in join_all(calls).await.into_iter().zip(&page.subscriptions) {
        match reply {
            Ok(reply) => subscriptions.push(convert::subscription(&subscription.name, &reply)),
            // A subscription that was deleted after it was listed is left out.
            Err(error) if error.is_refusal() => {}
            Err(error) => return Err(error),
        }
    }

    Ok(Json(json!({
        "shard": status.shard,
        "has_routing_keys": status.filter() == FilterKind::Routing,
        "published": status.published,
        "waiting": status.waiting,
        "subscriptions_total": page.total,
        "subscriptions": subscriptions,
    })))
}

pub(super) async fn create(
    Extension(console): Authenticated,
    Json(TopicForm { topic }): Json<TopicForm>,
) -> JsonResult {
    console.call(CreateTopicRequest { topic, ..CreateTopicRequest::default() }).await?;
    Ok(Json(json!({})))
}

pub(super) async fn delete(
    Extension(console): Authenticated,
    Json(TopicForm { topic }): Json<TopicForm>,
) -> JsonResult {
    console.call(DeleteTopicRequest { request: None, topic }).await?;
    Ok(Json(json!({})))
}

#[derive(Deserialize)]
pub(super) struct PublishForm {
    topic: String,
    body: String,
    /// One `NAME=VALUE` in each line.
    #[serde(default)]
    attributes: String,
    #[serde(default)]
    group: String,
    #[serde(default)]
    dedup_id: String,
    tags: Vec<String>,
    #[serde(default)]
    routing_key: String,
}

fn parse_attribute(line: &str) -> Result<MessageAttribute, ConsoleError> {
    let (name, value) = parse_pair(line)?;
    Ok(MessageAttribute { name, data_type: "String".to_owned(), value: value.into() })
}

pub(super) async fn publish(
    Extension(console): Authenticated,
    Json(form): Json<PublishForm>,
) -> JsonResult {
    let PublishForm { topic, body, attributes, group, dedup_id, tags, routing_key } = form;
    let message = NewPublication {
        body: body.into(),
        attributes: attributes.lines().map(parse_attribute).collect::<Result<_, _>>()?,
        group,
        dedup_id,
        tags,
        routing_key,
        ..NewPublication::default()
    };

    let call = PublishRequest { topic, messages: vec![message], ..PublishRequest::default() };
    let published = console.call(call).await?;
    Ok(Json(json!({"id": published.message_ids.first()})))
}

#[derive(Deserialize)]
pub(super) struct NewSubscriptionForm {
    topic: String,
    name: String,
    /// The name of a queue, or a URL.
    endpoint: String,
    /// One of [`convert::FORMATS`].
    format: String,
    filters: Vec<String>,
    /// A filter policy of SNS, in JSON.
    filter_policy: Option<String>,
    /// Whether the policy looks at the body, and not at the attributes.
    #[serde(default)]
    filters_body: bool,
    #[serde(default)]
    dead_letter_queue: String,
}

pub(super) async fn subscribe(
    Extension(console): Authenticated,
    Json(form): Json<NewSubscriptionForm>,
) -> JsonResult {
    let Some(&(_, format)) = convert::FORMATS.iter().find(|(name, _)| *name == form.format) else {
        return Err(ConsoleError::invalid(&format!("unknown format {:?}", form.format)));
    };
    let has_sns_format = matches!(format, ContentFormat::Sns | ContentFormat::SnsRaw);

    let is_url = form.endpoint.contains("://");
    let endpoint =
        if is_url { Endpoint::Url(form.endpoint) } else { Endpoint::Queue(form.endpoint) };
    let scope = if form.filters_body { FilterScope::Body } else { FilterScope::Unspecified };
    // Only a URL gets the retries of SNS. With them, a queue whose name is mistyped would not be
    // refused.
    let strategy = if is_url && has_sns_format {
        RetryStrategy::DeliveryPolicy
    } else {
        RetryStrategy::Unspecified
    };

    let subscription = Some(Subscription {
        format: format.into(),
        strategy: strategy.into(),
        endpoint: Some(endpoint),
        filters: form.filters,
        filter_policy: form.filter_policy,
        filter_scope: scope.into(),
        dead_letter_queue: form.dead_letter_queue,
        ..Subscription::default()
    });
    let call = SubscribeRequest { request: None, topic: form.topic, name: form.name, subscription };
    let secret = console.call(call).await?.secret;

    // Only a push in the other formats is signed with the secret.
    let secret = if is_url && !has_sns_format { Some(secret) } else { None };
    Ok(Json(json!({"secret": secret})))
}

#[derive(Deserialize)]
pub(super) struct SubscriptionForm {
    topic: String,
    name: String,
}

pub(super) async fn unsubscribe(
    Extension(console): Authenticated,
    Json(SubscriptionForm { topic, name }): Json<SubscriptionForm>,
) -> JsonResult {
    console.call(UnsubscribeRequest { request: None, topic, name }).await?;
    Ok(Json(json!({})))
}

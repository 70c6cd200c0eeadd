//! Actions on topics and subscriptions.
//!
//! Source: CMQ documentation 406/7405 to 7418; the deviations of the SDKs are in
//! `docs/decisions/protocols.md`.

use tercet_proto::queue::v1::subscription::Endpoint;
use tercet_proto::queue::v1::*;
use tercet_queue_core::{NameKind, is_queue_name};

use super::actions::ActionCall;
use super::message_actions::checked_bodies;
use super::params::Params;
use super::queue_actions::{SERVICE_PAGE_SIZE, select_page};
use super::responses::{self, Fields, ListItem};
use crate::api::cmq::{
    CmqResult, MAX_ENDPOINT_BYTES, MAX_TAGS, MESSAGE_BYTES, MESSAGE_BYTES_DEFAULT,
    TOPIC_RETENTION_S, TopicMessages, check_routing_key, check_tags, codes, is_valid_new_name,
};

/// The filters that a request gives for a subscription. The topic's filter type decides which
/// apply.
struct Filters {
    tags: Vec<String>,
    binding_keys: Vec<String>,
}

impl ActionCall<'_> {
    fn topic(&self) -> CmqResult<String> {
        let topic = self.params.required("topicName")?;
        if !is_queue_name(topic) {
            return Err(codes::TOPIC_NAME.into());
        }
        Ok(topic.to_owned())
    }

    /// The names of the topic and of the subscription.
    fn subscription(&self) -> CmqResult<(String, String)> {
        let topic = self.topic()?;
        let name = self.params.required("subscriptionName")?;
        if !is_queue_name(name) {
            return Err(codes::SUBSCRIPTION_NAME.into());
        }
        Ok((topic, name.to_owned()))
    }

    fn topic_attributes(&self) -> CmqResult<TopicAttributes> {
        Ok(TopicAttributes {
            max_message_bytes: self.params.number_u32("maxMsgSize", &MESSAGE_BYTES)?,
            retention_s: self.params.number_u32("msgRetentionSeconds", &TOPIC_RETENTION_S)?,
            trace: self.params.flag("trace")?,
            ..TopicAttributes::default()
        })
    }

    async fn get_topic(&self, topic: String) -> CmqResult<GetTopicReply> {
        self.call(NameKind::Topic, GetTopicRequest { topic }).await
    }

    pub(super) async fn create_topic(&self) -> CmqResult<Fields> {
        let topic = self.topic()?;
        if !is_valid_new_name(&topic) {
            return Err(codes::TOPIC_NAME.into());
        }

        let filter = match self.params.number("filterType", &(1..=2))? {
            Some(2) => FilterKind::Routing,
            _ => FilterKind::Tags,
        };
        let mut attributes = self.topic_attributes()?;
        attributes.max_message_bytes.get_or_insert(MESSAGE_BYTES_DEFAULT);

        let attributes = Some(attributes);
        let call = CreateTopicRequest { request: None, topic, attributes, filter: filter.into() };
        let created = self.call(NameKind::Topic, call).await?;

        let id = responses::id("topic", created.shard, created.topic_id);
        Ok(Fields::from_iter([("topicId".to_owned(), id.into())]))
    }

    pub(super) async fn set_topic_attributes(&self) -> CmqResult<Fields> {
        let topic = self.topic()?;
        let attributes = Some(self.topic_attributes()?);

        // A client may repeat the topic's filter type, but not change it.
        if let Some(filter_type) = self.params.number("filterType", &(1..=2))? {
            let wants_routing = filter_type == 2;
            let has_routing = self.get_topic(topic.clone()).await?.filter() == FilterKind::Routing;
            if wants_routing != has_routing {
                self.params.refuse("filterType", "cannot be changed")?;
            }
        }

        let call = SetTopicAttributesRequest { topic, attributes, ..Default::default() };
        self.call(NameKind::Topic, call).await.map(|_| Fields::new())
    }

    pub(super) async fn list_topic(&self) -> CmqResult<Fields> {
        let page = self.params.page()?;

        let mut items = Vec::new();
        let mut after = String::new();
        let mut total = 0;
        loop {
            let search = page.search.clone();
            let call = ListTopicsRequest { search, after, limit: SERVICE_PAGE_SIZE, scope: None };
            let reply = self.call(NameKind::Topic, call).await?;
            items.extend(reply.topics.into_iter().map(topic_item));
            total = reply.total.max(total);
            after = reply.next;
            if after.is_empty() || items.len() >= page.offset + page.limit {
                return Ok(responses::list("topic", total, select_page(items, &page)));
            }
        }
    }

    pub(super) async fn get_topic_attributes(&self) -> CmqResult<Fields> {
        Ok(responses::topic(&self.get_topic(self.topic()?).await?))
    }

    pub(super) async fn delete_topic(&self) -> CmqResult<Fields> {
        let call = DeleteTopicRequest { request: None, topic: self.topic()? };
        self.call(NameKind::Topic, call).await.map(|_| Fields::new())
    }

    pub(super) async fn query_topic_route(&self) -> CmqResult<Fields> {
        self.cmq.check_topic_exists(&self.topic()?).await?;
        self.routes()
    }

    pub(super) async fn publish_message(&self) -> CmqResult<Fields> {
        let body =
            self.params.raw("msgBody").ok_or_else(|| codes::MISSING_PARAMETER.about("msgBody"))?;
        Ok(responses::sent(&self.publish(&[body]).await?))
    }

    pub(super) async fn batch_publish_message(&self) -> CmqResult<Fields> {
        let bodies = self.params.required_list("msgBody")?;
        Ok(responses::batch_sent(&self.publish(&bodies).await?))
    }

    async fn publish(&self, bodies: &[&str]) -> CmqResult<Vec<u64>> {
        let topic = self.topic()?;
        let routing_key = self.params.text("routingKey");
        let routing_key = routing_key.map(|key| checked_key(key, "routingKey")).transpose()?;
        let tags = non_empty_values(self.params.list("msgTag")?);
        check_tags(&tags, codes::MESSAGE_TAGS, "msgTag")?;
        let bodies = checked_bodies(bodies)?;

        let routing_key = routing_key.unwrap_or_default();
        let messages = TopicMessages { topic, bodies, tags, routing_key };
        self.cmq.publish(self.caller, messages, self.idempotency_key).await
    }

    pub(super) async fn subscribe(&self) -> CmqResult<Fields> {
        let (topic, name) = self.subscription()?;
        if !is_valid_new_name(&name) {
            return Err(codes::SUBSCRIPTION_NAME.into());
        }
        self.params.required("protocol")?;
        self.params.required("endpoint")?;
        let mut subscription = parse_subscription(&self.params)?;
        let filters = parse_filters(&self.params)?;

        let topic_reply = self.get_topic(topic.clone()).await?;
        subscription.filters = filters.for_topic(&topic_reply).unwrap_or_default();
        if subscription.format() == ContentFormat::Unspecified {
            subscription.set_format(ContentFormat::Json);
        }

        let subscription = Some(subscription);
        let call = SubscribeRequest { request: None, topic, name, subscription };
        let created = self.call(NameKind::Topic, call).await?;

        let id = responses::id("subsc", topic_reply.shard, created.subscription_id);
        Ok(Fields::from_iter([("subscriptionId".to_owned(), id.into())]))
    }

    pub(super) async fn set_subscription_attributes(&self) -> CmqResult<Fields> {
        let mut subscription = parse_subscription(&self.params)?;
        let filters = parse_filters(&self.params)?;
        let (topic, name) = self.subscription()?;

        let has_filters = !filters.tags.is_empty() || !filters.binding_keys.is_empty();
        let mut set_filters = false;
        if has_filters
            && let Some(filter_values) = filters.for_topic(&self.get_topic(topic.clone()).await?)
        {
            subscription.filters = filter_values;
            set_filters = true;
        }

        let call = SetSubscriptionRequest {
            topic,
            name,
            subscription: Some(subscription),
            set_filters,
            ..SetSubscriptionRequest::default()
        };
        self.call(NameKind::Topic, call).await.map(|_| Fields::new())
    }

    pub(super) async fn clear_subscription_filter_tags(&self) -> CmqResult<Fields> {
        let (topic, name) = self.subscription()?;
        if self.get_topic(topic.clone()).await?.filter() == FilterKind::Routing {
            return Ok(Fields::new());
        }

        let call = SetSubscriptionRequest {
            topic,
            name,
            set_filters: true,
            ..SetSubscriptionRequest::default()
        };
        self.call(NameKind::Topic, call).await.map(|_| Fields::new())
    }

    pub(super) async fn get_subscription_attributes(&self) -> CmqResult<Fields> {
        let (topic, name) = self.subscription()?;
        let topic_reply = self.get_topic(topic.clone()).await?;
        let call = GetSubscriptionRequest { topic, name: name.clone(), measure_bytes: false };
        let reply = self.call(NameKind::Topic, call).await?;
        Ok(responses::subscription(&topic_reply, &name, &reply))
    }

    pub(super) async fn list_subscription_by_topic(&self) -> CmqResult<Fields> {
        let topic = self.topic()?;
        let page = self.params.page()?;
        let shard = self.get_topic(topic.clone()).await?.shard;

        let mut items = Vec::new();
        let mut after = String::new();
        let mut total = 0;
        loop {
            let call = ListSubscriptionsRequest {
                topic: topic.clone(),
                search: page.search.clone(),
                after,
                limit: SERVICE_PAGE_SIZE,
            };
            let reply = self.call(NameKind::Topic, call).await?;
            items.extend(
                reply.subscriptions.into_iter().map(|entry| subscription_item(shard, entry)),
            );
            total = reply.total.max(total);
            after = reply.next;
            if after.is_empty() || items.len() >= page.offset + page.limit {
                return Ok(responses::list("subscription", total, select_page(items, &page)));
            }
        }
    }

    pub(super) async fn unsubscribe(&self) -> CmqResult<Fields> {
        let (topic, name) = self.subscription()?;
        let call = UnsubscribeRequest { request: None, topic, name };
        self.call(NameKind::Topic, call).await.map(|_| Fields::new())
    }
}

impl Filters {
    /// The filters that apply to this topic: binding keys if it routes by key, otherwise tags.
    /// Returns `None` if the request has none of them. Filters of the wrong kind are ignored and
    /// not refused, because Tencent's tests of its Java SDK send them.
    fn for_topic(self, topic: &GetTopicReply) -> Option<Vec<String>> {
        let filter_values = match topic.filter() {
            FilterKind::Routing => self.binding_keys,
            FilterKind::Tags | FilterKind::Unspecified => self.tags,
        };
        if filter_values.is_empty() { None } else { Some(filter_values) }
    }
}

fn topic_item(topic: TopicName) -> ListItem {
    let id = responses::id("topic", topic.shard, topic.topic_id);
    ListItem { id, name: topic.topic, fields: Fields::new() }
}

fn subscription_item(shard: u32, entry: SubscriptionName) -> ListItem {
    let subscription = entry.subscription.unwrap_or_default();
    let (protocol, endpoint) = responses::endpoint(&subscription);
    let fields = Fields::from_iter([
        ("protocol".to_owned(), protocol.into()),
        ("endpoint".to_owned(), endpoint.into()),
    ]);
    ListItem { id: responses::id("subsc", shard, entry.subscription_id), name: entry.name, fields }
}

/// Parses a subscription's parameters, except for its filters.
fn parse_subscription(params: &Params<'_>) -> CmqResult<Subscription> {
    let endpoint = parse_endpoint(params)?;
    let strategy = match params.text("notifyStrategy") {
        None => RetryStrategy::Unspecified,
        Some("BACKOFF_RETRY") => RetryStrategy::Backoff,
        Some("EXPONENTIAL_DECAY_RETRY") => RetryStrategy::ExponentialDecay,
        Some(_) => return Err(codes::STRATEGY.into()),
    };
    let format = match params.text("notifyContentFormat") {
        None => ContentFormat::Unspecified,
        // Also accepted for queue endpoints: the documentation forbids it (10640), yet a Java SDK
        // always sends it.
        Some("JSON") => ContentFormat::Json,
        Some("SIMPLIFIED") => ContentFormat::Simplified,
        Some(_) => return Err(codes::CONTENT_FORMAT.into()),
    };

    Ok(Subscription {
        endpoint,
        strategy: strategy.into(),
        format: format.into(),
        ..Subscription::default()
    })
}

fn parse_filters(params: &Params<'_>) -> CmqResult<Filters> {
    let tags = non_empty_values(params.list("filterTag")?);
    check_tags(&tags, codes::FILTER_TAGS, "filterTag")?;

    // The PHP SDK writes `bindindKey`.
    let binding_keys = [params.list("bindingKey")?, params.list("bindindKey")?].concat();
    if binding_keys.len() > MAX_TAGS {
        return Err(codes::BINDING_KEYS.into());
    }
    let binding_keys = binding_keys.into_iter().map(|key| checked_key(key, "bindingKey"));
    Ok(Filters { tags, binding_keys: binding_keys.collect::<CmqResult<Vec<String>>>()? })
}

fn parse_endpoint(params: &Params<'_>) -> CmqResult<Option<Endpoint>> {
    let (protocol, endpoint) = match (params.text("protocol"), params.text("endpoint")) {
        (None, None) => return Ok(None),
        (None, Some(_)) => return Err(codes::MISSING_PARAMETER.about("protocol")),
        (Some(_), None) => return Err(codes::MISSING_PARAMETER.about("endpoint")),
        (Some(protocol), Some(endpoint)) => (protocol.to_ascii_lowercase(), endpoint),
    };

    match protocol.as_str() {
        "http" => {
            if endpoint.contains(char::is_whitespace) {
                return Err(codes::BLANK_URL.into());
            }
            let has_host = endpoint
                .strip_prefix("http://")
                .is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/'));
            if !has_host || endpoint.len() > MAX_ENDPOINT_BYTES {
                return Err(codes::ENDPOINT.into());
            }
            Ok(Some(Endpoint::Url(endpoint.to_owned())))
        }
        "queue" => {
            if !is_queue_name(endpoint) {
                return Err(codes::ENDPOINT.into());
            }
            Ok(Some(Endpoint::Queue(endpoint.to_owned())))
        }
        _ => Err(codes::PROTOCOL.into()),
    }
}

fn non_empty_values(list: Vec<&str>) -> Vec<String> {
    list.into_iter().filter(|text| !text.is_empty()).map(str::to_owned).collect()
}

fn checked_key(key: &str, name: &str) -> CmqResult<String> {
    check_routing_key(key, name)?;
    Ok(key.to_owned())
}

//! Converts topics and subscriptions between protobuf and the state machine's types.

use tercet_machine::ShardId;
use tercet_proto::queue::v1::subscription::Endpoint as WireEndpoint;
use tercet_proto::queue::v1::{
    self as wire, ContentFormat, FilterKind as WireFilter, RetryStrategy as WireStrategy,
};
use tercet_queue_core::{
    EncryptedSecret, FilterKind, Header, NotifyFormat, Publication, QueueAddress, Refusal,
    RetryStrategy, SubscriptionAttributes, SubscriptionChanges, SubscriptionEndpoint,
    SubscriptionStatus, TopicChanges, TopicStatus,
};

use super::queue::{blocked_text, counters, stored_body};

pub(crate) const fn filter_kind(kind: WireFilter) -> FilterKind {
    match kind {
        WireFilter::Unspecified | WireFilter::Tags => FilterKind::Tags,
        WireFilter::Routing => FilterKind::Routing,
    }
}

const fn wire_filter(kind: FilterKind) -> WireFilter {
    match kind {
        FilterKind::Tags => WireFilter::Tags,
        FilterKind::Routing => WireFilter::Routing,
    }
}

pub(crate) const fn topic_changes(wire: &wire::TopicAttributes) -> TopicChanges {
    TopicChanges {
        max_message_bytes: wire.max_message_bytes,
        retention_s: wire.retention_s,
        trace: wire.trace,
    }
}

pub(crate) fn topic(status: TopicStatus, shard: ShardId) -> wire::GetTopicReply {
    wire::GetTopicReply {
        topic: status.name,
        topic_id: status.topic.0,
        shard: shard.0,
        attributes: Some(wire::TopicAttributes {
            max_message_bytes: Some(status.attributes.max_message_bytes),
            retention_s: Some(status.attributes.retention_s),
            trace: Some(status.attributes.trace),
        }),
        filter: wire_filter(status.attributes.filter).into(),
        created_ms: status.created.0,
        modified_ms: status.modified.0,
        subscriptions: u32::try_from(status.subscriptions).unwrap_or(u32::MAX),
        published: status.published,
        waiting: status.waiting,
    }
}

/// A topic in a list.
pub(crate) fn topic_summary(status: TopicStatus, shard: ShardId) -> wire::TopicName {
    let wire::GetTopicReply { topic, topic_id, shard, subscriptions, published, waiting, .. } =
        topic(status, shard);
    wire::TopicName { topic, topic_id, shard, subscriptions, published, waiting }
}

pub(crate) fn publication(message: wire::NewPublication) -> Publication {
    let header = |(name, value): (String, String)| Header { name, value };
    let (body, attribute_bytes) = stored_body(message.body, message.attributes);
    Publication {
        body,
        attribute_bytes,
        headers: message.headers.into_iter().map(header).collect(),
        tags: message.tags,
        routing_key: message.routing_key,
    }
}

/// The queues to which a subscription sends messages: its endpoint and its dead-letter queue.
/// A name is empty if there is no such queue.
pub(crate) fn target_queues(wire: &wire::Subscription) -> [&str; 2] {
    let endpoint = match &wire.endpoint {
        Some(WireEndpoint::Queue(queue)) => queue.as_str(),
        Some(WireEndpoint::Url(_)) | None => "",
    };
    [endpoint, wire.dead_letter_queue.as_str()]
}

/// The attributes of a new subscription. `queues` has the addresses of the two queues that
/// [`target_queues`] returns. Fails if the subscription has no endpoint.
pub(crate) fn subscription_attributes(
    wire: wire::Subscription,
    queues: [Option<QueueAddress>; 2],
    secret: EncryptedSecret,
) -> Result<SubscriptionAttributes, Refusal> {
    let replaced = ReplacedFields { filters: true, dead_letter: true, secret: None };
    let is_queue = matches!(wire.endpoint, Some(WireEndpoint::Queue(_)));
    let changes = subscription_changes(wire, queues, replaced);
    let default_format = if is_queue { NotifyFormat::Simplified } else { NotifyFormat::Json };
    Ok(SubscriptionAttributes {
        endpoint: changes.endpoint.ok_or(Refusal::EndpointInvalid)?,
        strategy: changes.strategy.unwrap_or_default(),
        format: changes.format.unwrap_or(default_format),
        filters: changes.filters.unwrap_or_default(),
        dead_letter: changes.dead_letter.flatten(),
        secret,
    })
}

/// Selects the fields of a subscription that an update replaces. On the wire an empty field looks
/// like an absent one, so a flag is needed to clear the filters or the dead-letter queue.
pub(crate) struct ReplacedFields {
    pub(crate) filters: bool,
    pub(crate) dead_letter: bool,
    /// A new secret.
    pub(crate) secret: Option<EncryptedSecret>,
}

/// The changes to a subscription. Absent fields stay unchanged. The array has the addresses of the
/// two queues that [`target_queues`] returns.
pub(crate) fn subscription_changes(
    wire: wire::Subscription,
    [endpoint, dead_letter]: [Option<QueueAddress>; 2],
    replaced: ReplacedFields,
) -> SubscriptionChanges {
    let strategy = match wire.strategy() {
        WireStrategy::Unspecified => None,
        WireStrategy::Backoff => Some(RetryStrategy::Backoff),
        WireStrategy::ExponentialDecay => Some(RetryStrategy::ExponentialDecay),
    };
    let format = match wire.format() {
        ContentFormat::Unspecified => None,
        ContentFormat::Json => Some(NotifyFormat::Json),
        ContentFormat::Simplified => Some(NotifyFormat::Simplified),
    };
    let endpoint = match wire.endpoint {
        Some(WireEndpoint::Url(url)) => Some(SubscriptionEndpoint::Http { url }),
        Some(WireEndpoint::Queue(_)) | None => endpoint.map(SubscriptionEndpoint::Queue),
    };
    SubscriptionChanges {
        endpoint,
        strategy,
        format,
        filters: replaced.filters.then_some(wire.filters),
        dead_letter: replaced.dead_letter.then_some(dead_letter),
        secret: replaced.secret,
    }
}

pub(crate) fn subscription(status: SubscriptionStatus) -> wire::GetSubscriptionReply {
    let attributes = status.attributes;
    let strategy = match attributes.strategy {
        RetryStrategy::Backoff => WireStrategy::Backoff,
        RetryStrategy::ExponentialDecay => WireStrategy::ExponentialDecay,
    };
    let format = match attributes.format {
        NotifyFormat::Json => ContentFormat::Json,
        NotifyFormat::Simplified => ContentFormat::Simplified,
    };
    let endpoint = match attributes.endpoint {
        SubscriptionEndpoint::Queue(address) => WireEndpoint::Queue(address.queue),
        SubscriptionEndpoint::Http { url } => WireEndpoint::Url(url),
    };
    let blocked = match (status.failing, status.dead_letter_blocked) {
        (_, Some(reason)) => blocked_text(Some(reason)),
        (Some(failing), None) => {
            let reason = failing.blocked.map_or_else(String::new, |reason| format!(": {reason}"));
            let (count, since_ms) = (failing.times, failing.since.0);
            format!("{count} deliveries have failed since Unix time {since_ms} ms{reason}")
        }
        (None, None) => String::new(),
    };
    let counts = status.counts;
    wire::GetSubscriptionReply {
        subscription: Some(wire::Subscription {
            endpoint: Some(endpoint),
            filters: attributes.filters,
            strategy: strategy.into(),
            format: format.into(),
            dead_letter_queue: attributes
                .dead_letter
                .map(|address| address.queue)
                .unwrap_or_default(),
            secret: String::new(),
        }),
        subscription_id: status.queue.0,
        created_ms: status.created.0,
        modified_ms: status.modified.0,
        waiting: counts.visible + counts.leased + counts.delayed,
        given_up: status.totals.given_up + status.totals.dead_lettered,
        blocked,
        counters: Some(counters(&counts, &status.totals)),
    }
}

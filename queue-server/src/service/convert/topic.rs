//! Converts topics and subscriptions between protobuf and the state machine's types.

use std::time::{Duration, UNIX_EPOCH};

use sha2::{Digest as _, Sha256};
use tercet_machine::ShardId;
use tercet_proto::queue::v1::subscription::Endpoint as WireEndpoint;
use tercet_proto::queue::v1::{
    self as wire, ContentFormat, FilterKind as WireFilter, RetryStrategy as WireStrategy,
};
use tercet_queue_core::{
    EncryptedSecret, FilterKind, FilterScope, Header, NotifyFormat, Publication, QueueAddress,
    Refusal, RetryStrategy, SignatureVersion, SubscriptionAttributes, SubscriptionChanges,
    SubscriptionEndpoint, SubscriptionState, SubscriptionStatus, TopicChanges, TopicStatus,
};

use super::controls::{InvalidControl, MessageControls};
use super::queue::{blocked_text, counters, metadata_changes, stored_body};

/// A message with more is refused by the state machine. So at most one more than this is converted.
const MAX_PROTOCOL_BODIES: usize = 3;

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

/// Returns `None` for an unknown value.
pub(crate) const fn signature(wire: wire::SignatureVersion) -> Option<SignatureVersion> {
    match wire {
        wire::SignatureVersion::Unspecified => None,
        wire::SignatureVersion::Sha1 => Some(SignatureVersion::Sha1),
        wire::SignatureVersion::Sha256 => Some(SignatureVersion::Sha256),
        wire::SignatureVersion::Unsigned => Some(SignatureVersion::Unsigned),
    }
}

pub(super) const fn wire_signature(version: SignatureVersion) -> wire::SignatureVersion {
    match version {
        SignatureVersion::Sha1 => wire::SignatureVersion::Sha1,
        SignatureVersion::Sha256 => wire::SignatureVersion::Sha256,
        SignatureVersion::Unsigned => wire::SignatureVersion::Unsigned,
    }
}

pub(super) const fn wire_format(format: NotifyFormat) -> ContentFormat {
    match format {
        NotifyFormat::Json => ContentFormat::Json,
        NotifyFormat::Simplified => ContentFormat::Simplified,
        NotifyFormat::Sns => ContentFormat::Sns,
        NotifyFormat::SnsRaw => ContentFormat::SnsRaw,
    }
}

/// Returns `None` if no scope is given.
pub(crate) const fn filter_scope(wire: wire::FilterScope) -> Option<FilterScope> {
    match wire {
        wire::FilterScope::Unspecified => None,
        wire::FilterScope::Attributes => Some(FilterScope::Attributes),
        wire::FilterScope::Body => Some(FilterScope::Body),
    }
}

pub(crate) fn topic_changes(
    wire: wire::TopicAttributes,
    remove_metadata: Vec<String>,
) -> TopicChanges {
    TopicChanges {
        max_message_bytes: wire.max_message_bytes,
        retention_s: wire.retention_s,
        trace: wire.trace,
        signature: signature(wire.signature()),
        metadata: metadata_changes(wire.metadata, remove_metadata),
        arn: wire.arn,
        content_dedup: wire.content_dedup,
        dedup_per_group: wire.dedup_per_group,
        ..TopicChanges::default()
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
            metadata: status.attributes.metadata.entries().clone(),
            arn: Some(status.attributes.arn),
            signature: Some(wire_signature(status.attributes.signature).into()),
            content_dedup: Some(status.attributes.content_dedup),
            dedup_per_group: Some(status.attributes.dedup_per_group),
        }),
        filter: wire_filter(status.attributes.filter).into(),
        created_ms: status.created.0,
        modified_ms: status.modified.0,
        subscriptions: u32::try_from(status.subscriptions).unwrap_or(u32::MAX),
        published: status.published,
        waiting: status.waiting,
        pending: u32::try_from(status.pending).unwrap_or(u32::MAX),
        cancelled: u32::try_from(status.cancelled).unwrap_or(u32::MAX),
    }
}

/// A topic in a list.
pub(crate) fn topic_summary(status: TopicStatus, shard: ShardId) -> wire::TopicName {
    wire::TopicName {
        topic: status.name,
        topic_id: status.topic.0,
        shard: shard.0,
        subscriptions: u32::try_from(status.subscriptions).unwrap_or(u32::MAX),
        published: status.published,
        waiting: status.waiting,
        arn: status.attributes.arn,
    }
}

/// With `content_dedup`, a message without a deduplication id gets the hash of its body.
pub(crate) fn publication(
    mut message: wire::NewPublication,
    content_dedup: bool,
    is_fifo: bool,
) -> Result<Publication, InvalidControl> {
    let MessageControls { priority, deliver_at, unique_key, unique_mode } =
        MessageControls::parse(&message.attributes, is_fifo)?;
    if content_dedup && message.dedup_id.is_empty() {
        message.dedup_id = const_hex::encode(Sha256::digest(&message.body));
    }

    // Each variant of the body is stored with the attributes.
    let protocol_bodies = message.protocol_bodies.into_iter().take(MAX_PROTOCOL_BODIES + 1);
    let protocol_bodies = protocol_bodies.map(|(protocol, body)| {
        let (body, _) = stored_body(body, message.attributes.clone());
        (protocol, body)
    });
    let protocol_bodies = protocol_bodies.collect();
    let (body, attribute_bytes) = stored_body(message.body, message.attributes);

    Ok(Publication {
        priority,
        deliver_at,
        unique_key,
        unique_mode: unique_mode.unwrap_or_default(),
        body,
        attribute_bytes,
        headers: message.headers.into_iter().map(|(name, value)| Header { name, value }).collect(),
        tags: message.tags,
        routing_key: message.routing_key,
        tenant: message.tenant,
        group: message.group,
        dedup_id: message.dedup_id,
        protocol_bodies,
        sealed_size: None,
    })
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

/// The addresses of the two queues that [`target_queues`] names.
pub(crate) struct TargetQueues {
    pub(crate) endpoint: Option<QueueAddress>,
    pub(crate) dead_letter: Option<QueueAddress>,
}

/// The attributes of a new subscription. Refuses: `EndpointInvalid` if it has no endpoint.
pub(crate) fn subscription_attributes(
    wire: wire::Subscription,
    queues: TargetQueues,
    secret: EncryptedSecret,
) -> Result<SubscriptionAttributes, Refusal> {
    let replaced = ReplacedFields { filters: true, dead_letter: true, ..ReplacedFields::default() };
    let mut changes = subscription_changes(wire, queues, replaced);
    let endpoint = changes.endpoint.take().ok_or(Refusal::EndpointInvalid)?;
    Ok(SubscriptionAttributes::new(endpoint, secret).changed(changes))
}

/// Selects the fields of a subscription that an update replaces. On the wire an empty field looks
/// like an absent one, so a flag is needed to clear the filters or the dead-letter queue.
#[derive(Default)]
pub(crate) struct ReplacedFields {
    pub(crate) filters: bool,
    pub(crate) dead_letter: bool,
    /// A new secret.
    pub(crate) secret: Option<EncryptedSecret>,
    pub(crate) remove_metadata: Vec<String>,
}

/// The changes to a subscription. Absent fields stay unchanged.
pub(crate) fn subscription_changes(
    wire: wire::Subscription,
    TargetQueues { endpoint, dead_letter }: TargetQueues,
    replaced: ReplacedFields,
) -> SubscriptionChanges {
    let strategy = match wire.strategy() {
        WireStrategy::Unspecified => None,
        WireStrategy::Backoff => Some(RetryStrategy::Backoff),
        WireStrategy::ExponentialDecay => Some(RetryStrategy::ExponentialDecay),
        WireStrategy::DeliveryPolicy => Some(RetryStrategy::DeliveryPolicy),
    };
    let format = match wire.format() {
        ContentFormat::Unspecified => None,
        ContentFormat::Json => Some(NotifyFormat::Json),
        ContentFormat::Simplified => Some(NotifyFormat::Simplified),
        ContentFormat::Sns => Some(NotifyFormat::Sns),
        ContentFormat::SnsRaw => Some(NotifyFormat::SnsRaw),
    };
    let state = match wire.state() {
        wire::SubscriptionState::Unspecified => None,
        wire::SubscriptionState::Confirmed => Some(SubscriptionState::Confirmed),
        wire::SubscriptionState::Pending => Some(SubscriptionState::Pending),
        wire::SubscriptionState::Cancelled => Some(SubscriptionState::Cancelled),
    };
    let filter_scope = filter_scope(wire.filter_scope());

    let endpoint = match wire.endpoint {
        Some(WireEndpoint::Url(url)) => Some(SubscriptionEndpoint::Http { url }),
        Some(WireEndpoint::Queue(_)) | None => endpoint.map(SubscriptionEndpoint::Queue),
    };

    SubscriptionChanges {
        endpoint,
        strategy,
        format,
        filters: if replaced.filters { Some(wire.filters) } else { None },
        dead_letter: if replaced.dead_letter { Some(dead_letter) } else { None },
        secret: replaced.secret,
        filter_policy: wire.filter_policy,
        filter_scope,
        metadata: metadata_changes(wire.metadata, replaced.remove_metadata),
        state,
        sealed_url: None,
        creator: None,
        guest_team: None,
        changed_by: None,
    }
}

pub(crate) fn subscription(status: SubscriptionStatus) -> wire::GetSubscriptionReply {
    let attributes = status.attributes;
    let strategy = match attributes.strategy {
        RetryStrategy::Backoff => WireStrategy::Backoff,
        RetryStrategy::ExponentialDecay => WireStrategy::ExponentialDecay,
        RetryStrategy::DeliveryPolicy => WireStrategy::DeliveryPolicy,
    };
    let filter_scope = match attributes.filter_scope {
        FilterScope::Attributes => wire::FilterScope::Attributes,
        FilterScope::Body => wire::FilterScope::Body,
    };
    let state = match attributes.state {
        SubscriptionState::Confirmed => wire::SubscriptionState::Confirmed,
        SubscriptionState::Pending => wire::SubscriptionState::Pending,
        SubscriptionState::Cancelled => wire::SubscriptionState::Cancelled,
    };
    let endpoint = match attributes.endpoint {
        SubscriptionEndpoint::Queue(address) => WireEndpoint::Queue(address.queue),
        SubscriptionEndpoint::Http { url } => WireEndpoint::Url(url),
    };

    let blocked = match (status.failing, status.dead_letter_blocked) {
        (_, Some(reason)) => blocked_text(Some(reason)),
        (Some(failing), None) => {
            let reason = failing.blocked.map_or_else(String::new, |reason| format!(": {reason}"));
            let since = UNIX_EPOCH + Duration::from_millis(failing.since.0);
            let since = humantime::format_rfc3339_seconds(since);
            format!("{} deliveries have failed since {since}{reason}", failing.times)
        }
        (None, None) => String::new(),
    };

    let counts = status.counts;
    wire::GetSubscriptionReply {
        subscription: Some(wire::Subscription {
            endpoint: Some(endpoint),
            filters: attributes.filters,
            strategy: strategy.into(),
            format: wire_format(attributes.format).into(),
            dead_letter_queue: attributes
                .dead_letter
                .map(|address| address.queue)
                .unwrap_or_default(),
            secret: String::new(),
            publisher_key: String::new(),
            filter_policy: Some(attributes.filter_policy),
            filter_scope: filter_scope.into(),
            metadata: attributes.metadata.entries().clone(),
            state: state.into(),
        }),
        subscription_id: status.queue.0,
        created_ms: status.created.0,
        modified_ms: status.modified.0,
        waiting: counts.visible + counts.leased + counts.delayed,
        given_up: status.totals.given_up + status.totals.expired + status.totals.dead_lettered,
        blocked,
        creator: attributes.creator.credential,
        guest_team: attributes.guest_team.unwrap_or_default(),
        paused: status.is_paused,
        counters: Some(counters(&counts, &status.totals)),
        ..wire::GetSubscriptionReply::default()
    }
}

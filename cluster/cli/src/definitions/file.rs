//! The file of `apply` and `export`, and its conversions from and to the server's messages.
//!
//! A setting that the file omits has its default. The defaults repeat those of the server; a test
//! exports a new queue and topic, and finds no setting.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::str::FromStr;

use clap::ValueEnum;
use serde::de::{DeserializeSeed, Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tercet_client::{
    ContentFormat, DeadLetterCount, DeadLetterPolicy, Endpoint, FilterKind, FilterScope,
    GetQueueReply, GetTopicReply, MessageAttribute, QueueAttributes, RetryStrategy, Schedule,
    SignatureVersion, Subscription, TenantLimits, TopicAttributes, TransactionPolicy,
};
use tercet_proto::attributes::{self, ATTRIBUTES, Attribute, Field, Value, tag_attributes};
use tercet_proto::controls::{SPELLING_PREFIX, setting_of_tag};

use crate::backup::CHECKPOINT_KEY;
use crate::queue::{DEFAULT_ATTRIBUTE_TYPE, attribute};
use crate::units::{self, UnitError};

pub(super) type Metadata = BTreeMap<String, String>;

const TAG_PREFIX: &str = "tag:";
const CONTENT_DEDUP_KEY: &str = "sqs:ContentBasedDeduplication";
pub(crate) const DELIVERY_POLICY_KEY: &str = "sns:DeliveryPolicy";

/// Why a key or a value in the file cannot be read.
#[derive(Debug, thiserror::Error)]
enum SyntaxError {
    #[error("write a text with a unit, such as \"30s\"")]
    UnitMissing,
    #[error(transparent)]
    Duration(#[from] UnitError),
    #[error("unknown field `{0}`, expected one of `{keys}`", keys = QueueKey::names().join("`, `"))]
    UnknownKey(String),
}

/// A tag or a key of the metadata that a file must not have. The text follows "queue NAME has".
#[derive(Debug, thiserror::Error)]
pub(super) enum ReservedKey {
    #[error("the metadata {0}, which is the server's own; remove it")]
    Metadata(String),
    /// Through SQS, this tag stands for a setting.
    #[error("the tag {tag}; in a file, use {instead}")]
    Tag { tag: String, instead: String },
}

/// Queues and topics by their names.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Definitions {
    pub(super) queues: BTreeMap<String, QueueDefinition>,
    pub(super) topics: BTreeMap<String, TopicDefinition>,
}

/// A queue. Its fields are read in [`QueueVisitor`].
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct QueueDefinition {
    /// The attributes with a single value. Those that the file omits are absent until
    /// [`Self::completed`].
    #[serde(flatten, serialize_with = "serialize_single_values")]
    single_values: Box<QueueAttributes>,
    pub(super) dead_letter_queue: Option<String>,
    pub(super) dead_letter_after: Option<u32>,
    dead_letter_count: Count,
    pub(super) content_dedup: bool,
    transaction: Option<Transaction>,
    tenants: BTreeMap<String, Text<TenantLimits>>,
    tags: Metadata,
    pub(super) metadata: Metadata,
    #[serde(skip_serializing)]
    pub(super) schedules: BTreeMap<String, ScheduleDefinition>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct ScheduleDefinition {
    pub(super) cron: String,
    time_zone: String,
    pub(super) body: String,
    /// By `NAME` or `NAME:TYPE`.
    attributes: BTreeMap<String, String>,
    group: String,
    /// Whether the server's body or an attribute is not UTF-8. The texts above then differ from it.
    #[serde(skip)]
    pub(super) is_binary: bool,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Transaction {
    first_check: Seconds,
    max_checks: u32,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct TopicDefinition {
    pub(super) routing: bool,
    /// Without one in the file, the topic keeps its own.
    pub(super) arn: Option<String>,
    retention: Seconds,
    max_message_bytes: u32,
    signature: Signature,
    dedup_per_group: bool,
    content_dedup: bool,
    delivery_policy: Option<Json>,
    trace: bool,
    tags: Metadata,
    pub(super) metadata: Metadata,
    #[serde(skip_serializing)]
    pub(super) subscriptions: BTreeMap<String, SubscriptionDefinition>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct SubscriptionDefinition {
    pub(super) queue: Option<String>,
    pub(super) url: Option<String>,
    pub(super) format: Format,
    filters: Vec<String>,
    filter_policy: Option<Json>,
    filter_scope: Scope,
    /// The default depends on the format; see [`Self::completed`].
    retries: Option<Retries>,
    delivery_policy: Option<Json>,
    pub(super) dead_letter_queue: Option<String>,
    pub(super) metadata: Metadata,
    /// Whether its subscriber has not confirmed it. `apply` confirms it.
    #[serde(
        rename = "unconfirmed",
        skip_deserializing,
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub(super) is_unconfirmed: bool,
}

/// Declares the words for an enum of the server. The first is the default.
macro_rules! words {
    ($($(#[$about:meta])* $name:ident as $wire:ident { $($(#[$doc:meta])* $word:ident = $value:ident,)* })*) => {$(
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ValueEnum)]
        #[serde(rename_all = "kebab-case")]
        pub(crate) enum $name {
            $($(#[$doc])* $word,)*
        }

        impl $name {
            pub(crate) const fn wire(self) -> $wire {
                match self {
                    $(Self::$word => $wire::$value,)*
                }
            }

            pub(crate) fn of(wire: $wire) -> Self {
                Self::value_variants().iter().copied().find(|word| word.wire() == wire).unwrap_or_default()
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self::value_variants()[0]
            }
        }
    )*};
}

words! {
    /// What a dead-letter policy counts.
    Count as DeadLetterCount { Receives = Received, Failures = Failed, Seconds = Age, }
    /// How a failed push is repeated.
    Retries as RetryStrategy { DeliveryPolicy = DeliveryPolicy, ExponentialDecay = ExponentialDecay, Backoff = Backoff, }
    /// What a filter policy looks at.
    Scope as FilterScope { Attributes = Attributes, Body = Body, }
    /// How notifications of SNS are signed.
    Signature as SignatureVersion { Sha1 = Sha1, Sha256 = Sha256, None = Unsigned, }
    /// What a subscriber gets.
    Format as ContentFormat {
        /// The JSON notification of SNS.
        Sns = Sns,
        /// The body, as with SNS's RawMessageDelivery.
        SnsRaw = SnsRaw,
        /// The body. A webhook is signed with the subscription's secret.
        Body = Simplified,
        /// As `body`, but a URL gets CMQ's JSON.
        Cmq = Json,
    }
}

impl Format {
    pub(crate) const fn is_of_sns(self) -> bool {
        matches!(self, Self::Sns | Self::SnsRaw)
    }

    pub(crate) const fn default_retries(self) -> Retries {
        if self.is_of_sns() { Retries::DeliveryPolicy } else { Retries::ExponentialDecay }
    }
}

/// A duration, written as `30s` or `4d`.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(try_from = "toml::Value", into = "String")]
struct Seconds(u32);

impl TryFrom<toml::Value> for Seconds {
    type Error = SyntaxError;

    fn try_from(value: toml::Value) -> Result<Self, SyntaxError> {
        let text = value.as_str().ok_or(SyntaxError::UnitMissing)?;
        Ok(Self(units::seconds(text).map_err(UnitError::duration)?))
    }
}

impl From<Seconds> for String {
    fn from(Seconds(seconds): Seconds) -> Self {
        units::format_duration_ms(u64::from(seconds) * 1_000)
    }
}

/// A setting in its form of [`tercet_proto::controls`].
#[derive(Clone, Copy, Debug, Default)]
struct Text<T>(T);

impl<T: Display> Serialize for Text<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de, T: FromStr<Err: Display>> Deserialize<'de> for Text<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map(Self).map_err(D::Error::custom)
    }
}

/// A policy, written as a table or as a text with JSON. Equal policies have the same text.
#[derive(Clone, Debug, Serialize)]
struct Json(String);

impl Json {
    /// Returns `None` if the text is empty or not JSON.
    fn of(text: &str) -> Option<Self> {
        serde_json::from_str::<serde_json::Value>(text).ok().map(|value| Self(value.to_string()))
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match serde_json::Value::deserialize(deserializer)? {
            serde_json::Value::String(text) => {
                Self::of(&text).ok_or_else(|| D::Error::custom("the text is not JSON"))
            }
            table => Ok(Self(table.to_string())),
        }
    }
}

fn serialize_single_values<S: Serializer>(
    queue: &QueueAttributes,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let values = ATTRIBUTES.iter().filter_map(|it| Some((it.name, toml_value(&it.get(queue)?))));
    serializer.collect_map(values)
}

fn toml_value(value: &Value) -> toml::Value {
    match *value {
        Value::Number(number) => i64::try_from(number).unwrap_or(i64::MAX).into(),
        Value::Limit(count @ 1..) => count.into(),
        Value::Switch(is_on) => is_on.into(),
        Value::Seconds(_) | Value::Limit(0) | Value::Text(_) => value.to_string().into(),
    }
}

/// Reads the value of an attribute into a queue.
struct SingleValue<'a> {
    attribute: &'static Attribute,
    queue: &'a mut QueueAttributes,
}

impl<'de> DeserializeSeed<'de> for SingleValue<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        let text = match (toml::Value::deserialize(deserializer)?, &self.attribute.field) {
            (toml::Value::String(text), _) => text,
            (_, Field::Seconds(_)) => return Err(D::Error::custom(SyntaxError::UnitMissing)),
            (other, _) => other.to_string(),
        };
        self.attribute.set(self.queue, &text).map_err(D::Error::custom)
    }
}

/// The key of a setting of a queue.
#[derive(Deserialize)]
#[serde(try_from = "String")]
enum QueueKey {
    SingleValue(&'static Attribute),
    Other(OtherKey),
}

#[derive(Clone, Copy, ValueEnum)]
enum OtherKey {
    DeadLetterQueue,
    DeadLetterAfter,
    DeadLetterCount,
    ContentDedup,
    Transaction,
    Tenants,
    Tags,
    Metadata,
    Schedules,
}

impl QueueKey {
    /// All keys that a queue can have.
    fn names() -> Vec<String> {
        let mut names: Vec<_> = ATTRIBUTES.iter().map(|it| it.name.to_owned()).collect();
        let others = OtherKey::value_variants().iter().filter_map(ValueEnum::to_possible_value);
        names.extend(others.map(|other| other.get_name().to_owned()));
        names
    }
}

impl TryFrom<String> for QueueKey {
    type Error = SyntaxError;

    fn try_from(key: String) -> Result<Self, SyntaxError> {
        if let Some(attribute) = Attribute::named(&key) {
            return Ok(Self::SingleValue(attribute));
        }
        match <OtherKey as ValueEnum>::from_str(&key, false) {
            Ok(other) => Ok(Self::Other(other)),
            Err(_) => Err(SyntaxError::UnknownKey(key)),
        }
    }
}

/// Reads a queue key by key. With serde's `flatten`, an error would not point to its line.
struct QueueVisitor;

impl<'de> Visitor<'de> for QueueVisitor {
    type Value = QueueDefinition;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table with the settings of a queue")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut table: A) -> Result<QueueDefinition, A::Error> {
        let mut queue = QueueDefinition::default();
        while let Some(key) = table.next_key()? {
            let other = match key {
                QueueKey::SingleValue(attribute) => {
                    let queue = &mut *queue.single_values;
                    table.next_value_seed(SingleValue { attribute, queue })?;
                    continue;
                }
                QueueKey::Other(other) => other,
            };

            match other {
                OtherKey::DeadLetterQueue => queue.dead_letter_queue = table.next_value()?,
                OtherKey::DeadLetterAfter => queue.dead_letter_after = table.next_value()?,
                OtherKey::DeadLetterCount => queue.dead_letter_count = table.next_value()?,
                OtherKey::ContentDedup => queue.content_dedup = table.next_value()?,
                OtherKey::Transaction => queue.transaction = table.next_value()?,
                OtherKey::Tenants => queue.tenants = table.next_value()?,
                OtherKey::Tags => queue.tags = table.next_value()?,
                OtherKey::Metadata => queue.metadata = table.next_value()?,
                OtherKey::Schedules => queue.schedules = table.next_value()?,
            }
        }
        Ok(queue)
    }
}

impl<'de> Deserialize<'de> for QueueDefinition {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(QueueVisitor)
    }
}

impl QueueDefinition {
    /// Fills in the defaults, which depend on the name, and drops tenants without limits.
    pub(super) fn completed(mut self, name: &str) -> Self {
        let defaults = attributes::defaults(name.ends_with(".fifo"));
        for attribute in ATTRIBUTES {
            attribute.fill_from(&mut self.single_values, &defaults);
        }
        self.tenants.retain(|_, Text(limits)| *limits != TenantLimits::default());
        self
    }

    /// Fails if a tag or a key of the metadata is reserved.
    pub(super) fn check_keys(&self) -> Result<(), ReservedKey> {
        if let Some(key) = self.metadata.keys().find(|key| key.starts_with(SPELLING_PREFIX)) {
            return Err(ReservedKey::Metadata(key.clone()));
        }

        for tag in self.tags.keys() {
            let Some(name) = setting_of_tag(tag) else { continue };
            let settings: Vec<&str> = tag_attributes().map(|attribute| attribute.name).collect();
            let instead = match name.strip_prefix("tenant:") {
                Some(tenant) => format!("the setting tenants.{tenant:?}"),
                None if settings.contains(&name) => format!("the setting {name}"),
                None => format!("one of {} and tenants", settings.join(", ")),
            };
            return Err(ReservedKey::Tag { tag: tag.clone(), instead });
        }
        Ok(())
    }

    /// The definition of an existing queue, without its schedules.
    pub(super) fn of(reply: GetQueueReply) -> Self {
        let mut queue = reply.attributes.unwrap_or_default();
        let policy = queue.dead_letter.take().filter(|policy| !policy.queue.is_empty());
        let count = policy.as_ref().map(|policy| Count::of(policy.count()));

        queue.metadata.retain(|key, _| !key.starts_with(SPELLING_PREFIX) && key != CHECKPOINT_KEY);
        let content_dedup = queue.metadata.remove(CONTENT_DEDUP_KEY);

        Self {
            single_values: Box::new(attributes::single_values(&queue)),
            dead_letter_after: policy.as_ref().map(|policy| policy.max_times),
            dead_letter_count: count.unwrap_or_default(),
            dead_letter_queue: policy.map(|policy| policy.queue),
            content_dedup: content_dedup.is_some_and(|text| text == "true"),
            transaction: queue.transaction.map(|policy| Transaction {
                first_check: Seconds(policy.first_check_s),
                max_checks: policy.max_checks,
            }),
            tenants: queue.tenants.iter().map(|(name, it)| (name.clone(), Text(*it))).collect(),
            tags: take_tags(&mut queue.metadata),
            metadata: queue.metadata,
            schedules: BTreeMap::new(),
        }
    }

    /// The attributes for the server. A policy that the file omits is empty, which removes the
    /// present one.
    pub(super) fn attributes(&self) -> QueueAttributes {
        let transaction = self.transaction.map(|Transaction { first_check, max_checks }| {
            TransactionPolicy { first_check_s: first_check.0, max_checks }
        });
        let content_dedup =
            if self.content_dedup { Some((CONTENT_DEDUP_KEY, true.to_string())) } else { None };

        QueueAttributes {
            dead_letter: Some(DeadLetterPolicy {
                queue: self.dead_letter_queue.clone().unwrap_or_default(),
                count: self.dead_letter_count.wire().into(),
                max_times: self.dead_letter_after.unwrap_or_default(),
            }),
            transaction: Some(transaction.unwrap_or_default()),
            metadata: all_metadata(&self.metadata, &self.tags, content_dedup),
            tenants: self.tenants.iter().map(|(name, Text(it))| (name.clone(), *it)).collect(),
            ..*self.single_values
        }
    }

    /// The attributes for an update of `before`. They omit the tenants that stay the same.
    pub(super) fn update_of(&self, before: &Self) -> QueueAttributes {
        let mut update = self.attributes();
        let before = before.attributes();

        for tenant in before.tenants.keys() {
            // An empty entry removes its tenant.
            update.tenants.entry(tenant.clone()).or_default();
        }
        update.tenants.retain(|tenant, limits| before.tenants.get(tenant) != Some(&*limits));
        update
    }
}

impl Default for ScheduleDefinition {
    fn default() -> Self {
        Self {
            cron: String::new(),
            time_zone: "UTC".to_owned(),
            body: String::new(),
            attributes: BTreeMap::new(),
            group: String::new(),
            is_binary: false,
        }
    }
}

impl ScheduleDefinition {
    /// The name and the definition of a schedule.
    pub(super) fn of(schedule: Schedule) -> (String, Self) {
        let Schedule { name, cron, time_zone, body, attributes, group } = schedule;
        let is_binary = str::from_utf8(&body).is_err()
            || attributes.iter().any(|attribute| str::from_utf8(&attribute.value).is_err());
        let body = String::from_utf8_lossy(&body).into_owned();

        let attributes =
            attributes.into_iter().map(|MessageAttribute { name, data_type, value }| {
                let key = if data_type == DEFAULT_ATTRIBUTE_TYPE {
                    name
                } else {
                    format!("{name}:{data_type}")
                };
                (key, String::from_utf8_lossy(&value).into_owned())
            });
        (name, Self { cron, time_zone, body, attributes: attributes.collect(), group, is_binary })
    }

    pub(super) fn schedule(&self, name: &str) -> Schedule {
        let Self { cron, time_zone, body, attributes, group, .. } = self.clone();
        let attributes =
            attributes.into_iter().map(|(name, value)| attribute(&name, value)).collect();
        Schedule { name: name.to_owned(), cron, time_zone, body: body.into(), attributes, group }
    }

    /// Writes the attributes as the server returns them: `NAME:String` is `NAME`.
    pub(super) fn completed(&self) -> Self {
        let (_name, definition) = Self::of(self.schedule(""));
        definition
    }
}

impl Default for TopicDefinition {
    fn default() -> Self {
        Self {
            routing: false,
            arn: None,
            retention: Seconds(86_400),
            max_message_bytes: 256 << 10,
            signature: Signature::Sha1,
            dedup_per_group: false,
            content_dedup: false,
            delivery_policy: None,
            trace: false,
            tags: Metadata::new(),
            metadata: Metadata::new(),
            subscriptions: BTreeMap::new(),
        }
    }
}

impl TopicDefinition {
    /// The definition of an existing topic, without its subscriptions.
    pub(super) fn of(reply: GetTopicReply) -> Self {
        let routing = reply.filter() == FilterKind::Routing;
        let mut topic = reply.attributes.unwrap_or_default();

        Self {
            routing,
            retention: Seconds(topic.retention_s()),
            max_message_bytes: topic.max_message_bytes(),
            signature: Signature::of(topic.signature()),
            dedup_per_group: topic.dedup_per_group(),
            content_dedup: topic.content_dedup(),
            delivery_policy: take_delivery_policy(&mut topic.metadata),
            trace: topic.trace(),
            arn: topic.arn.filter(|arn| !arn.is_empty()),
            tags: take_tags(&mut topic.metadata),
            metadata: topic.metadata,
            subscriptions: BTreeMap::new(),
        }
    }

    pub(super) const fn filter_kind(&self) -> FilterKind {
        if self.routing { FilterKind::Routing } else { FilterKind::Tags }
    }

    pub(super) fn attributes(&self) -> TopicAttributes {
        let delivery_policy =
            self.delivery_policy.clone().map(|Json(text)| (DELIVERY_POLICY_KEY, text));
        TopicAttributes {
            arn: self.arn.clone(),
            retention_s: Some(self.retention.0),
            max_message_bytes: Some(self.max_message_bytes),
            signature: Some(self.signature.wire().into()),
            dedup_per_group: Some(self.dedup_per_group),
            content_dedup: Some(self.content_dedup),
            trace: Some(self.trace),
            metadata: all_metadata(&self.metadata, &self.tags, delivery_policy),
        }
    }
}

impl SubscriptionDefinition {
    /// The defaults of a subscription with this format.
    pub(super) fn defaults_for(format: Format) -> Self {
        Self { retries: Some(format.default_retries()), ..Self::default() }
    }

    /// Fills in the default that depends on the format.
    pub(super) fn completed(mut self) -> Self {
        self.retries.get_or_insert(self.format.default_retries());
        self
    }

    /// Whether SNS takes both for the same subscription, whatever their names.
    pub(super) fn is_twin_of(&self, other: &Self) -> bool {
        self.format.is_of_sns()
            && other.format.is_of_sns()
            && self.queue == other.queue
            && self.url == other.url
    }

    pub(super) fn of(mut wire: Subscription) -> Self {
        let (queue, url) = match wire.endpoint.take() {
            Some(Endpoint::Queue(queue)) => (Some(queue), None),
            Some(Endpoint::Url(url)) => (None, Some(url)),
            None => (None, None),
        };

        Self {
            queue,
            url,
            format: Format::of(wire.format()),
            filter_policy: Json::of(wire.filter_policy()),
            filter_scope: Scope::of(wire.filter_scope()),
            retries: Some(Retries::of(wire.strategy())),
            is_unconfirmed: wire.state() != tercet_client::SubscriptionState::Confirmed,
            delivery_policy: take_delivery_policy(&mut wire.metadata),
            filters: wire.filters,
            dead_letter_queue: Some(wire.dead_letter_queue).filter(|queue| !queue.is_empty()),
            metadata: wire.metadata,
        }
    }

    /// Whether the server has left out most of its URL, because the key pair may not manage the
    /// topic.
    pub(super) fn is_redacted(&self) -> bool {
        self.url.as_ref().is_some_and(|url| url.ends_with("/***"))
    }

    pub(super) fn subscription(&self) -> Subscription {
        let delivery_policy =
            self.delivery_policy.clone().map(|Json(text)| (DELIVERY_POLICY_KEY, text));
        let queue = self.queue.clone().map(Endpoint::Queue);
        let url = self.url.clone().map(Endpoint::Url);
        // An empty policy removes the present one.
        let filter_policy = self.filter_policy.clone().map(|Json(text)| text).unwrap_or_default();

        Subscription {
            endpoint: queue.or(url),
            format: self.format.wire().into(),
            filters: self.filters.clone(),
            filter_policy: Some(filter_policy),
            filter_scope: self.filter_scope.wire().into(),
            strategy: self.retries.unwrap_or_default().wire().into(),
            dead_letter_queue: self.dead_letter_queue.clone().unwrap_or_default(),
            metadata: all_metadata(&self.metadata, &Metadata::new(), delivery_policy),
            state: tercet_client::SubscriptionState::Confirmed.into(),
            ..Subscription::default()
        }
    }
}

fn take_delivery_policy(metadata: &mut Metadata) -> Option<Json> {
    Json::of(&metadata.remove(DELIVERY_POLICY_KEY)?)
}

fn take_tags(metadata: &mut Metadata) -> Metadata {
    let tags = metadata.extract_if(.., |key, _| key.starts_with(TAG_PREFIX));
    tags.map(|(key, value)| (key[TAG_PREFIX.len()..].to_owned(), value)).collect()
}

/// The metadata as the server stores it: the given entries, the tags with their prefix, and
/// `setting` if there is one.
fn all_metadata(metadata: &Metadata, tags: &Metadata, setting: Option<(&str, String)>) -> Metadata {
    let mut all = metadata.clone();
    for (key, value) in tags {
        all.insert(format!("{TAG_PREFIX}{key}"), value.clone());
    }
    if let Some((key, value)) = setting {
        all.insert(key.to_owned(), value);
    }
    all
}

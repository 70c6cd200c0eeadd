//! The row of a message: everything but its body, which is stored under the message's id. The
//! commands to send, receive and ack do not read this row. Messages that have nothing but a body
//! are called *plain*, and share rows (see `packed_messages`).

use bytes::Bytes;
use tercet_machine::{Count as _, Layout, Rows, ShardId, Tagged, TimestampMs};

use crate::limits::{MAX_HEADER_NAME_BYTES, MAX_HEADER_VALUE_BYTES, MAX_HEADERS, PRIORITY_DEFAULT};
use crate::model::attempts::DeliveryAttempts;
use crate::model::attributes::DeadLetterCount;
use crate::model::ids::{MessageId, QueueId, TopicId};
use crate::model::subscription::{NotifyFormat, SubscriptionState};
use crate::model::topic::SignatureVersion;

/// A message in its queue.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct MessageRow {
    /// Its id, and the key of its body.
    #[bilrost(1)]
    pub id: MessageId,
    /// When its producer sent it.
    #[bilrost(2)]
    pub sent: TimestampMs,
    /// When it entered this queue: after its delay, or as a dead letter. The retention counts from
    /// here.
    #[bilrost(3)]
    pub enqueued: TimestampMs,
    /// Size of its stored body, with its attributes and its seal.
    #[bilrost(4)]
    pub body_bytes: u32,
    /// Size of its encoded attributes, or 0 if it has none.
    #[bilrost(5)]
    pub attribute_bytes: u32,
    /// Its headers.
    #[bilrost(6)]
    pub headers: Vec<Header>,
    /// Where it came from, if it is a dead letter or was redriven.
    #[bilrost(7)]
    pub origin: Option<Box<Origin>>,
    /// How it was published, if it came through a topic.
    #[bilrost(8)]
    pub published: Option<Box<TopicOrigin>>,
    /// 0 to 9; higher priorities are delivered first.
    #[bilrost(tag(9), encoding(varint))]
    pub priority: u8,
    /// Its tenant, or empty if it has none. Tenants with the same priority are served in turn.
    #[bilrost(10)]
    pub tenant: String,
    /// Its message group, or empty if it has none. A message is not delivered while an earlier one
    /// of its message group is leased.
    #[bilrost(11)]
    pub group: String,
    /// Its deduplication id, if it has a message group.
    #[bilrost(12)]
    pub dedup_id: String,
    /// The FIFO sequence number that clients see, or 0 if the message has no message group. It
    /// counts the messages that have entered its first queue, including this one.
    #[bilrost(13)]
    pub sequence: u64,
    /// It is not delivered before this time, also in a queue to which it moves. 0 is no time.
    #[bilrost(14)]
    pub deliver_at: TimestampMs,
    /// Its unique key, or empty; see `unique_keys`.
    #[bilrost(15)]
    pub unique_key: String,
    /// What its unique key means.
    #[bilrost(16)]
    pub unique_mode: UniqueMode,
}

impl Tagged for MessageRow {}

/// For how long a message makes later ones with its unique key duplicates, and what it does to an
/// earlier one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, bilrost::Enumeration)]
pub enum UniqueMode {
    /// Until a consumer has received it. So a job that is requested while it runs is run again.
    #[default]
    UntilDelivered = 0,
    /// Until it leaves the queue.
    UntilDeleted = 1,
    /// As `UntilDelivered`, but it is never a duplicate itself: it replaces a message that waits.
    Replace = 2,
}

/// A named value of a message.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Header {
    /// Its name.
    #[bilrost(1)]
    pub name: String,
    /// Its value.
    #[bilrost(2)]
    pub value: String,
}

/// Where a message came from, and why. Only the last of several moves is remembered.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Origin {
    /// The shard of the queue it left.
    #[bilrost(1)]
    pub shard: ShardId,
    /// The queue it left.
    #[bilrost(2)]
    pub queue: QueueId,
    /// The name of that queue. For the queue of a subscription it is `topic/subscription`.
    #[bilrost(3)]
    pub name: String,
    /// When it had entered that queue.
    #[bilrost(4)]
    pub enqueued: TimestampMs,
    /// Its delivery attempts in that queue.
    #[bilrost(5)]
    pub attempts: DeliveryAttempts,
    /// Why it became a dead letter, or `None` if it was moved by a redrive or by its id.
    #[bilrost(6)]
    pub reason: Option<DeadLetterCount>,
    /// How often it was redriven.
    #[bilrost(7)]
    pub redriven: u32,
    /// Whether its last move was a redrive.
    #[bilrost(8)]
    pub is_redriven: bool,
    /// Whether the end of a retention has made it a dead letter since its last redrive.
    #[bilrost(9)]
    pub has_expired_before: bool,
}

/// How a message was published. Every subscription has a copy with an id of its own.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct TopicOrigin {
    /// The topic's name. Consumers in another shard cannot look it up by id.
    #[bilrost(1)]
    pub topic: String,
    /// The topic.
    #[bilrost(2)]
    pub topic_id: TopicId,
    /// The id that was returned to the publisher.
    #[bilrost(3)]
    pub id: MessageId,
    /// Its tags.
    #[bilrost(4)]
    pub tags: Vec<String>,
    /// The notification format of its subscription.
    #[bilrost(5)]
    pub format: NotifyFormat,
    /// Its number in a FIFO topic, or 0.
    #[bilrost(6)]
    pub sequence: u64,
    /// The topic's ARN, if it has one and the notification shows it.
    #[bilrost(7)]
    pub topic_arn: String,
    /// The subscription's name, if the notification shows it.
    #[bilrost(8)]
    pub subscription: String,
    /// How a notification of SNS is signed.
    #[bilrost(9)]
    pub signature: SignatureVersion,
    /// Set if it was not published, but tells a subscriber that its subscription has this state.
    #[bilrost(10)]
    pub announces: Option<SubscriptionState>,
    /// The id under which its copies share their body, if there are several.
    #[bilrost(11)]
    pub content: Option<MessageId>,
}

/// Stores the body of the message `id`, once for all with the same `content`.
pub(crate) fn keep_body(id: MessageId, content: Option<MessageId>, body: Bytes, rows: &mut Rows) {
    match content {
        Some(content) => rows.share_body(id.body(), content.body(), body),
        None => rows.keep_body(id.body(), body),
    }
}

impl MessageRow {
    /// Whether it belongs to the default lane (see `lanes`): it has the default priority, no tenant
    /// and no message group.
    pub(crate) fn is_in_default_lane(&self) -> bool {
        self.priority == PRIORITY_DEFAULT && self.tenant.is_empty() && self.group.is_empty()
    }

    /// The tenant by which searches and redrives select it: its own, or else its message group.
    pub(crate) fn effective_tenant(&self) -> &str {
        if self.tenant.is_empty() { &self.group } else { &self.tenant }
    }

    /// See [`TopicOrigin::content`].
    pub(crate) fn content(&self) -> Option<MessageId> {
        self.published.as_ref()?.content
    }

    /// Stores the body of this message.
    pub(crate) fn keep_body(&self, body: Bytes, rows: &mut Rows) {
        keep_body(self.id, self.content(), body, rows);
    }

    /// A message that has nothing but a body.
    pub(crate) const fn plain(id: MessageId, sent: TimestampMs, body_bytes: u32) -> Self {
        Self {
            id,
            sent,
            enqueued: sent,
            body_bytes,
            attribute_bytes: 0,
            headers: Vec::new(),
            origin: None,
            published: None,
            priority: PRIORITY_DEFAULT,
            tenant: String::new(),
            group: String::new(),
            dedup_id: String::new(),
            sequence: 0,
            deliver_at: TimestampMs(0),
            unique_key: String::new(),
            unique_mode: UniqueMode::UntilDelivered,
        }
    }

    /// Whether it was moved aside, by a policy or by its id, and has not been redriven since.
    pub(crate) fn is_dead_letter(&self) -> bool {
        self.origin.as_ref().is_some_and(|origin| !origin.is_redriven)
    }

    /// See [`Origin::has_expired_before`].
    pub(crate) fn has_expired_before(&self) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.has_expired_before)
    }

    /// Whether a queue has to look up its unique key before it takes it from a topic.
    pub(crate) const fn is_checked_for_uniqueness(&self) -> bool {
        !self.unique_key.is_empty() && self.origin.is_none()
    }

    /// Whether it equals what [`Self::plain`] returns.
    pub(crate) fn is_plain(&self) -> bool {
        *self == Self::plain(self.id, self.sent, self.body_bytes)
    }
}

impl Origin {
    /// The same origin after one more redrive.
    pub(crate) fn redriven_again(self) -> Self {
        Self {
            redriven: self.redriven.saturating_add(1),
            is_redriven: true,
            has_expired_before: false,
            ..self
        }
    }
}

impl Header {
    fn is_within_limits(&self) -> bool {
        (1..=MAX_HEADER_NAME_BYTES).contains(&self.name.len())
            && self.value.len() <= MAX_HEADER_VALUE_BYTES
    }

    /// The bytes of its name and its value.
    fn size(&self) -> usize {
        self.name.len().plus(self.value.len())
    }
}

/// Whether the headers of a message are within the limits.
pub(crate) fn headers_fit(headers: &[Header]) -> bool {
    headers.len() <= MAX_HEADERS && headers.iter().all(Header::is_within_limits)
}

/// Size of a message: body and headers. Units: bytes.
pub(crate) fn size(body_bytes: usize, headers: &[Header]) -> usize {
    headers.iter().map(Header::size).fold(body_bytes, usize::plus)
}

/// Reads the prefetched row of a message. Returns `None` if it does not exist.
pub(crate) fn read(key: &[u8], rows: &Rows) -> Option<MessageRow> {
    let row = rows.get(key)?;
    Some(MessageRow::from_bytes(row).expect("the row of a message can be decoded"))
}

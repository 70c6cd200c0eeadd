//! Publishes messages: copies each into the queue of each matching subscription, all or none. A
//! copy for a queue of this shard is forwarded in the same command, unless earlier ones wait.
//!
//! The leader has matched the filters (see `matcher`), so this only compares the topic's revision.
//!
//! Each copy has an id of its own. The id that the publisher gets is a separate one, under which
//! the copies share their body in each shard.

use std::collections::BTreeMap;

use tercet_machine::{Context, Count as _, Key, Rows, TimestampMs};

use crate::commands::topic_command::{Publication, PublishOptions};
use crate::limits::{
    MAX_BATCH, MAX_DELAY_MS, MAX_PREFETCHED_COPIES, MAX_PUBLISH_BYTES, MAX_PUBLISH_COPIES,
    PRIORITY_DEFAULT,
};
use crate::model::ids::{MessageId, QueueId, TopicId};
use crate::model::message::{MessageRow, TopicOrigin};
use crate::model::message_attributes::check_body;
use crate::model::names::is_fifo;
use crate::model::refusal::Refusal;
use crate::model::reply::{Accepted, Reply};
use crate::model::subscription::{Subscription, SubscriptionEndpoint, SubscriptionState};
use crate::model::topic::TopicDefinition;
use crate::parts::dedup::DedupKey;
use crate::queue::duplicates::Duplicate;
use crate::queue::send::{Acceptances, AcceptedLists};
use crate::queue::state::Queue;
use crate::queue::topics::TopicQueue;
use crate::shard::state::Queues;
use crate::topic::state::{TopicCommands, Topics};
use crate::transfer::fan_out::OutgoingCopies;
use crate::transfer::forward::WaitingMessage;
use crate::transfer::local::Transfers;

/// A message that its topic has accepted.
struct PublishedMessage<'a> {
    message: &'a Publication,
    accepted: Accepted,
    has_several_copies: bool,
    /// The ids under which the bodies for single protocols are shared.
    protocol_contents: BTreeMap<&'a str, MessageId>,
}

impl PublishedMessage<'_> {
    /// See [`TopicOrigin::content`].
    fn content_for(&self, protocol: &str) -> Option<MessageId> {
        let content = self.protocol_contents.get(protocol).unwrap_or(&self.accepted.id);
        if self.has_several_copies { Some(*content) } else { None }
    }
}

impl TopicCommands<'_> {
    /// For the refusals, see [`crate::TopicCommand::Publish`].
    pub(crate) fn publish(
        &mut self,
        context: &Context,
        id: TopicId,
        messages: &[Publication],
        options: &PublishOptions,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let topic = self.topics.get(id).ok_or(Refusal::TopicMissing)?;
        let own = self.queues.live(id.queue()).ok_or(Refusal::TopicMissing)?;

        let key = options.key.map(DedupKey::Send);
        if let Some(reply) = own.first_reply(key.as_ref(), messages.len(), context.now, rows) {
            return reply;
        }

        for message in messages {
            check_publication(&topic.definition, message)?;
        }
        let latest = context.now.plus(MAX_DELAY_MS);
        if messages.iter().any(|message| message.deliver_at > latest) {
            return Err(Refusal::DelayOutOfRange);
        }

        // A duplicate counts as matched, but gets no copies.
        let dedup_keys: Vec<_> = messages
            .iter()
            .map(|message| own.dedup_key(&message.group, &message.dedup_id))
            .collect();
        let duplicates = own.find_duplicates(context.now, &dedup_keys, rows);
        let mut matches = options.matches.checked(topic, messages.len())?;
        let has_unmatched = matches.iter().any(Vec::is_empty);
        for (queues, duplicate) in matches.iter_mut().zip(&duplicates) {
            if *duplicate != Duplicate::No {
                queues.clear();
            }
        }

        self.check_copies(context, &matches, messages)?;
        own.check_ids(context, messages.iter().flat_map(Publication::bodies).count())?;
        if !options.allows_unmatched && topic.subscriptions.is_empty() {
            return Err(Refusal::NoSubscription);
        }
        if !options.allows_unmatched && has_unmatched {
            return Err(Refusal::NothingMatches);
        }

        let mut all = Acceptances::default();
        let checks = dedup_keys.into_iter().zip(duplicates);
        for ((message, queues), (dedup_key, duplicate)) in messages.iter().zip(&matches).zip(checks)
        {
            let accepted = match all.original(duplicate) {
                Some(original) => original,
                None => self.accept(context, id, message, dedup_key, rows),
            };
            all.push(accepted);

            let published = PublishedMessage {
                message,
                accepted,
                has_several_copies: queues.len() > 1,
                protocol_contents: self.take_content_ids(context, id, message),
            };
            for queue in queues {
                self.deliver_copy(context, *queue, &published, options, rows);
            }
        }

        let AcceptedLists { ids, sequences, sent } = all.finish();
        let reply = Reply::Published { ids, sequences, sent };

        if let Some(key) = key {
            self.queues.change(id.queue(), |own| {
                TopicQueue::of(own).remember_reply(key, reply.clone(), context.now, rows);
            });
        }

        for queue in copies_by_queue(&matches).into_keys().chain([id.queue()]) {
            self.queues.renew_message_ids(queue, rows);
        }
        Ok(reply)
    }

    /// Counts a new message in the queue of its topic, which assigns its numbers.
    fn accept(
        &mut self,
        context: &Context,
        topic: TopicId,
        message: &Publication,
        dedup_key: Option<DedupKey>,
        rows: &mut Rows,
    ) -> Accepted {
        let accepted = self.queues.change(topic.queue(), |own| {
            TopicQueue::of(own).accept(context, &message.group, dedup_key, rows)
        });
        accepted.flatten().expect("the topic exists, and its ids were checked")
    }

    /// An id for each body that `message` has for a single protocol.
    fn take_content_ids<'a>(
        &mut self,
        context: &Context,
        topic: TopicId,
        message: &'a Publication,
    ) -> BTreeMap<&'a str, MessageId> {
        let mut ids = BTreeMap::new();
        for protocol in message.protocol_bodies.keys() {
            let id = self
                .queues
                .change(topic.queue(), |own| TopicQueue::of(own).take_content_id(context))
                .flatten();
            ids.insert(protocol.as_str(), id.expect("the topic exists, and its ids were checked"));
        }
        ids
    }

    /// Refuses: `QueueFull`, `NumbersExhausted`, `TooManyLanes`, `PublishTooLarge`.
    fn check_copies(
        &self,
        context: &Context,
        matches: &[Vec<QueueId>],
        messages: &[Publication],
    ) -> Result<(), Refusal> {
        let lanes = sum_over_copies(messages, matches, |message, queues| {
            message.lanes().saturating_mul(queues.len())
        });
        for (queue, count) in copies_by_queue(matches) {
            let Some(queue) = self.queues.live(queue) else { continue };
            if queue.count().plus(count as u64) > queue.attributes().max_messages {
                return Err(Refusal::QueueFull);
            }
            queue.check_ids(context, count)?;
            // A forwarded copy may leave a lane in its target instead.
            if lanes > 0 && !queue.has_lane_capacity(lanes, self.queues.free_lanes()) {
                return Err(Refusal::TooManyLanes);
            }
        }

        let copies = sum_over_copies(messages, matches, |_, queues| queues.len());
        let own_bytes = sum_over_copies(messages, matches, |message, queues| {
            message.size().saturating_mul(self.count_own(queues))
        });
        if copies > MAX_PUBLISH_COPIES || own_bytes > MAX_PUBLISH_BYTES {
            return Err(Refusal::PublishTooLarge);
        }
        Ok(())
    }

    /// How many of these subscriptions were not made by guests. Only those count towards the size
    /// of a publish, so that a guest cannot make it fail.
    fn count_own(&self, queues: &[QueueId]) -> usize {
        let subscriptions = queues.iter().filter_map(|queue| self.topics.subscriptions.get(queue));
        subscriptions.filter(|it| it.attributes.guest_team.is_none()).count()
    }

    /// Adds a copy to the queue of a subscription, and passes it on if that needs no tick.
    fn deliver_copy(
        &mut self,
        context: &Context,
        id: QueueId,
        published: &PublishedMessage<'_>,
        options: &PublishOptions,
        rows: &mut Rows,
    ) {
        let Some(subscription) = self.topics.subscription(id) else { return };
        let Some(row) = self.topics.row_of_copy(context.now, subscription, published) else {
            return;
        };
        let message = published.message;
        let body = message.body_for(subscription.attributes.endpoint.protocol()).clone();

        let added = self
            .queues
            .change(id, |queue| queue.add_copy(context, row, body, message.sealed_size, rows));
        let Some((seq, row)) = added.flatten() else { return };

        let SubscriptionEndpoint::Queue(endpoint) = &subscription.attributes.endpoint else {
            return;
        };
        let Some(queue) = self.queues.live(id) else { return };
        if options.checked.contains(&id) || queue.is_paused_subscription() {
            return;
        }

        let copy = WaitingMessage { queue: id, seq, row, body: None };
        if options.missing.contains(&id) && self.queues.id_of(&endpoint.queue).is_none() {
            Transfers::new(self.queues, self.migrations).reject_copy(context, copy, rows);
        } else if queue.count() == 1 {
            self.queues.change(id, Queue::forget_delivery_failure);
            // The copy has no body here, so it cannot leave this shard before a tick.
            let outgoing = &mut OutgoingCopies::default();
            let mut transfers = Transfers::new(self.queues, self.migrations);
            transfers.forward(context, copy, endpoint, &options.deduplicating, outgoing, rows);
        }
    }
}

impl Topics {
    /// Adds the keys of the rows that a publish may read.
    pub(crate) fn prefetch_publish(
        queues: &Queues,
        topic: TopicId,
        messages: &[Publication],
        options: &PublishOptions,
        keys: &mut Vec<Key>,
    ) {
        if let Some(own) = queues.get(topic.queue())
            && let Some(key) = options.key
        {
            own.prefetch_dedup_key(&DedupKey::Send(key), keys);
        }

        // A larger command is refused.
        let copies = options.deduplicating.len().saturating_mul(messages.len());
        let targets =
            if copies <= MAX_PREFETCHED_COPIES { options.deduplicating.as_slice() } else { &[] };
        for queue in targets.iter().copied().chain([topic.queue()]).filter_map(|id| queues.get(id))
        {
            for message in messages.iter().take(MAX_BATCH) {
                queue.prefetch_dedup_id(&message.group, &message.dedup_id, keys);
            }
        }
    }

    /// The row of the copy for a subscription. It gets its own id and its size when it is stored.
    fn row_of_copy(
        &self,
        now: TimestampMs,
        subscription: &Subscription,
        published: &PublishedMessage<'_>,
    ) -> Option<MessageRow> {
        let PublishedMessage { message, accepted, .. } = *published;
        let endpoint = &subscription.attributes.endpoint;
        let origin = TopicOrigin {
            tags: message.tags.clone(),
            content: published.content_for(endpoint.protocol()),
            ..self.topic_origin(subscription, accepted)?
        };

        // Only a FIFO queue gets the message group and the deduplication id.
        let is_ordered = matches!(endpoint, SubscriptionEndpoint::Queue(to) if is_fifo(&to.queue));
        Some(MessageRow {
            attribute_bytes: message.attribute_bytes,
            headers: message.headers.clone(),
            published: Some(Box::new(origin)),
            tenant: message.tenant.clone(),
            group: text_if(is_ordered, &message.group),
            dedup_id: text_if(is_ordered, &message.dedup_id),
            priority: message.priority.unwrap_or(PRIORITY_DEFAULT),
            deliver_at: message.deliver_at,
            unique_key: message.unique_key.clone(),
            unique_mode: message.unique_mode,
            ..MessageRow::plain(accepted.id, now, 0)
        })
    }

    /// How a message for this subscription was published.
    pub(super) fn topic_origin(
        &self,
        subscription: &Subscription,
        accepted: Accepted,
    ) -> Option<TopicOrigin> {
        let topic = &self.get(subscription.topic)?.definition;
        let attributes = &subscription.attributes;
        Some(TopicOrigin {
            topic: topic.name.clone(),
            topic_id: subscription.topic,
            id: accepted.id,
            tags: Vec::new(),
            format: attributes.format,
            sequence: accepted.sequence,
            topic_arn: text_if(attributes.names_arns(), &topic.attributes.arn),
            subscription: text_if(attributes.names_arns(), &subscription.name),
            signature: topic.attributes.signature,
            announces: Some(attributes.state)
                .filter(|state| *state != SubscriptionState::Confirmed),
            content: None,
        })
    }
}

/// A copy of `text` if it is needed, and otherwise an empty string.
fn text_if(is_needed: bool, text: &str) -> String {
    if is_needed { text.to_owned() } else { String::new() }
}

/// Sums a weight over the messages. `weight` gets a message, and the queues that get its copies.
fn sum_over_copies(
    messages: &[Publication],
    matches: &[Vec<QueueId>],
    weight: impl Fn(&Publication, &[QueueId]) -> usize,
) -> usize {
    let weights = messages.iter().zip(matches).map(|(message, queues)| weight(message, queues));
    weights.fold(0, usize::saturating_add)
}

/// Refuses: `BodyTooLarge`, `MessageGroupMissing`, `DedupIdMissing`, `TopicNotFifo`.
fn check_publication(topic: &TopicDefinition, message: &Publication) -> Result<(), Refusal> {
    for body in message.bodies() {
        check_body(
            body,
            message.attribute_bytes,
            message.sealed_size,
            topic.attributes.max_message_bytes,
        )?;
    }

    if !is_fifo(&topic.name) {
        if !message.group.is_empty() || !message.dedup_id.is_empty() {
            return Err(Refusal::TopicNotFifo);
        }
    } else if message.group.is_empty() {
        return Err(Refusal::MessageGroupMissing);
    } else if message.dedup_id.is_empty() {
        return Err(Refusal::DedupIdMissing);
    }
    Ok(())
}

fn copies_by_queue(matches: &[Vec<QueueId>]) -> BTreeMap<QueueId, usize> {
    let mut copies: BTreeMap<QueueId, usize> = BTreeMap::new();
    for queue in matches.iter().flatten() {
        copies.entry(*queue).or_default().increase(1);
    }
    copies
}

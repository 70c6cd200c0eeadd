//! Publishes messages: copies each into the queue of each matching subscription, all or none.
//!
//! Each copy has an id of its own, since a body is stored under the id of its message and deleted
//! with it. The id that the publisher gets is a separate one, stored in the row of each copy. A
//! message without a matching subscription is refused.

use std::collections::BTreeSet;

use tercet_machine::{Context, Layout, Rows};

use crate::commands::reply::Reply;
use crate::commands::topic_command::Publication;
use crate::delivery::dedup::{DedupKey, FirstResult, first_publish};
use crate::limits::{MAX_PUBLISH_BYTES, MAX_PUBLISH_COPIES};
use crate::model::event::{EventKind, NewEvent};
use crate::model::ids::{MessageId, QueueId, TopicId};
use crate::model::message::{MessageRow, TopicOrigin};
use crate::model::message_attributes::check_body;
use crate::model::refusal::Refusal;
use crate::model::subscription::NotifyFormat;
use crate::model::topic::Topic;
use crate::queue_machine::QueueMachine;
use crate::storage::keys;

/// For each subscription's queue, the indexes of the matching messages.
pub(crate) type Matches = Vec<(QueueId, Vec<usize>)>;

impl QueueMachine {
    /// For the refusals, see [`crate::TopicCommand::Publish`].
    pub(crate) fn publish(
        &mut self,
        context: &Context,
        id: TopicId,
        messages: &[Publication],
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let topic = self.topics.by_id.get(&id).ok_or(Refusal::TopicMissing)?;
        let max_bytes = topic.definition.attributes.max_message_bytes;
        for message in messages {
            check_body(&message.body, message.attribute_bytes, max_bytes)?;
        }
        let matches = self.matches(topic, messages);
        for (queue, indexes) in &matches {
            self.check_subscription_queue(context, *queue, indexes.len())?;
        }
        let ids = message_ids(context, id, topic, messages.len())?;
        Refusal::NoSubscription.unless(!topic.subscriptions.is_empty())?;
        let matched_indexes: BTreeSet<usize> =
            matches.iter().flat_map(|(_, indexes)| indexes).copied().collect();
        Refusal::NothingMatches.unless(matched_indexes.len() == messages.len())?;
        check_size(&matches, messages)?;
        let name = topic.definition.name.clone();
        let mut copies: u32 = 0;
        for (queue, indexes) in &matches {
            let subscription = self.topics.subscriptions.get(queue);
            let format = subscription
                .map_or(NotifyFormat::Simplified, |subscription| subscription.attributes.format);
            for (message, message_id) in
                indexes.iter().filter_map(|index| Some((messages.get(*index)?, *ids.get(*index)?)))
            {
                let (topic, tags) = (name.clone(), message.tags.clone());
                let published = TopicOrigin { topic, topic_id: id, id: message_id, tags, format };
                self.append_copy(context, *queue, message, published, rows);
                copies = copies.saturating_add(1);
            }
            self.renew_queue_ids(*queue, rows);
        }
        if let Some(topic) = self.topics.by_id.get_mut(&id) {
            let count = u64::try_from(ids.len()).unwrap_or(u64::MAX);
            topic.counters.next_message = topic.counters.next_message.saturating_add(count);
            topic.counters.copies = topic.counters.copies.saturating_add(u64::from(copies));
            rows.put(keys::topic_counters(id), topic.counters.to_bytes());
        }
        self.renew_topic_ids(id, rows);
        let readied = matches.iter().map(|(queue, _)| *queue).collect();
        Ok(Reply::Published { ids, copies, readied })
    }

    /// For the refusals, see [`crate::TopicCommand::PublishWithKey`].
    pub(crate) fn publish_with_key(
        &mut self,
        context: &Context,
        topic: TopicId,
        key: String,
        messages: &[Publication],
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        if let Some(reply) = first_publish(topic, &key, rows) {
            let has_same_count =
                matches!(&reply, Reply::Published { ids, .. } if ids.len() == messages.len());
            return Refusal::IdempotencyKeyReused.unless(has_same_count).map(|()| reply);
        }
        let key = DedupKey::Publish { topic, key };
        let stored_topic = self.topics.by_id.get(&topic);
        let oldest_subscription =
            stored_topic.and_then(|topic| topic.subscriptions.values().min().copied());
        let reply = self.publish(context, topic, messages, rows)?;
        if let (Some(queue), Reply::Published { ids, .. }) = (oldest_subscription, &reply) {
            let reply_to_repeats =
                Reply::Published { ids: ids.clone(), copies: 0, readied: Vec::new() };
            let result = FirstResult::Send(reply_to_repeats);
            self.change_queue(queue, |queue| queue.remember_result(key, result, context.now, rows));
        }
        Ok(reply)
    }

    /// Checks that the queue of a subscription can take `count` more messages. Refuses:
    /// `QueueFull`, `NumbersExhausted`.
    fn check_subscription_queue(
        &self,
        context: &Context,
        queue: QueueId,
        count: usize,
    ) -> Result<(), Refusal> {
        let Some(queue) = self.live_queue(queue) else { return Ok(()) };
        let count = u64::try_from(count).unwrap_or(u64::MAX);
        let total = queue.count().saturating_add(count);
        Refusal::QueueFull.unless(total <= queue.definition.attributes.max_messages)?;
        let last_count = queue.counters.next_message.saturating_add(count.saturating_sub(1));
        Refusal::NumbersExhausted
            .unless(MessageId::new(context.shard, queue.id, last_count).is_some())
    }

    pub(crate) fn matches(&self, topic: &Topic, messages: &[Publication]) -> Matches {
        let kind = topic.definition.attributes.filter;
        let matching = |queue: &QueueId| {
            let filters = &self.topics.subscriptions.get(queue)?.attributes.filters;
            let indexes: Vec<usize> = messages
                .iter()
                .enumerate()
                .filter(|(_, message)| kind.matches(filters, &message.tags, &message.routing_key))
                .map(|(index, _)| index)
                .collect();
            Some((*queue, indexes)).filter(|(_, indexes)| !indexes.is_empty())
        };
        topic.subscriptions.values().filter_map(matching).collect()
    }

    fn append_copy(
        &mut self,
        context: &Context,
        queue: QueueId,
        message: &Publication,
        published: TopicOrigin,
        rows: &mut Rows,
    ) {
        self.change_queue(queue, |queue| {
            let Some(id) = MessageId::new(context.shard, queue.id, queue.counters.next_message)
            else {
                return;
            };
            queue.counters.next_message = queue.counters.next_message.saturating_add(1);
            let body_bytes = u32::try_from(message.body.len()).unwrap_or(u32::MAX);
            let totals = &mut queue.counters.totals;
            totals.sent = totals.sent.saturating_add(1);
            totals.sent_bytes = totals.sent_bytes.saturating_add(u64::from(body_bytes));
            let row = MessageRow {
                attribute_bytes: message.attribute_bytes,
                headers: message.headers.clone(),
                published: Some(published),
                ..MessageRow::plain(id, context.now, body_bytes)
            };
            let seq = queue.append(&row, rows);
            queue.record_event(NewEvent::new(context.now, id, EventKind::Sent, seq), rows);
            rows.keep_body(id.body(), message.body.clone());
        });
    }
}

/// The ids that the publisher gets. Refuses: `NumbersExhausted`.
fn message_ids(
    context: &Context,
    id: TopicId,
    topic: &Topic,
    count: usize,
) -> Result<Vec<MessageId>, Refusal> {
    let numbers = (topic.counters.next_message..).take(count);
    let ids = numbers.map(|number| MessageId::new(context.shard, QueueId(id.0), number));
    ids.collect::<Option<_>>().ok_or(Refusal::NumbersExhausted)
}

/// Checks the number and the total size of the copies. Refuses: `PublishTooLarge`.
fn check_size(matches: &Matches, messages: &[Publication]) -> Result<(), Refusal> {
    let sizes: Vec<usize> = messages.iter().map(Publication::size).collect();
    let (mut copies, mut bytes) = (0_usize, 0_usize);
    for index in matches.iter().flat_map(|(_, indexes)| indexes) {
        copies = copies.saturating_add(1);
        bytes = bytes.saturating_add(sizes.get(*index).copied().unwrap_or(0));
    }
    Refusal::PublishTooLarge.unless(copies <= MAX_PUBLISH_COPIES && bytes <= MAX_PUBLISH_BYTES)
}

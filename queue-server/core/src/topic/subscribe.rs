//! Creates, changes and deletes subscriptions. Each subscription has a queue of its own, which
//! buffers its copies of the published messages. That queue is created, changed and deleted
//! together with it.

use tercet_machine::{Context, Layout, Rows};

use crate::commands::reply::Reply;
use crate::limits::{
    MAX_QUEUE_SLOTS, MAX_SUBSCRIPTIONS, MAX_SUBSCRIPTIONS_PER_TOPIC, SECRET_OVERLAP_MS,
};
use crate::model::address::QueueAddress;
use crate::model::ids::{QueueId, TopicId};
use crate::model::names::is_queue_name;
use crate::model::queue_kind::QueueKind;
use crate::model::refusal::Refusal;
use crate::model::subscription::{
    Subscription, SubscriptionAttributes, SubscriptionChanges, SubscriptionEndpoint,
};
use crate::queue_machine::QueueMachine;
use crate::storage::keys;

impl QueueMachine {
    /// For the refusals, see [`crate::TopicCommand::Subscribe`].
    pub(crate) fn subscribe(
        &mut self,
        context: &Context,
        topic_name: &str,
        name: String,
        attributes: SubscriptionAttributes,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        Refusal::NameInvalid.unless(is_queue_name(topic_name) && is_queue_name(&name))?;
        let attributes = attributes.relative_to(context.shard);
        self.check_dead_letter_address(attributes.dead_letter.as_ref())?;
        attributes.check_shards()?;
        let topic_id = self.topic_id(topic_name).ok_or(Refusal::TopicMissing)?;
        let topic = self.topics.by_id.get(&topic_id).ok_or(Refusal::TopicMissing)?;
        Refusal::SubscriptionExists.unless(!topic.subscriptions.contains_key(&name))?;
        attributes.check(topic.definition.attributes.filter)?;
        self.check_endpoint(&attributes.endpoint)?;
        let has_capacity = topic.subscriptions.len() < MAX_SUBSCRIPTIONS_PER_TOPIC
            && self.topics.subscriptions.len() < MAX_SUBSCRIPTIONS
            && self.queues.len() < MAX_QUEUE_SLOTS;
        Refusal::TooManySubscriptions.unless(has_capacity)?;
        let queue_attributes = attributes.queue_attributes(&topic.definition.attributes);
        let queue_name = format!("{}/{name}", topic.definition.name);
        let queue = self.assign_id(rows);
        self.add_queue(context, queue, queue_name, queue_attributes, rows);
        self.change_queue(queue, |queue| queue.kind = attributes.queue_kind());
        if let Some(topic) = self.topics.by_id.get_mut(&topic_id) {
            topic.subscriptions.insert(name.clone(), queue);
        }
        let subscription = Subscription {
            topic: topic_id,
            name,
            attributes,
            former_secret: None,
            created: context.now,
            modified: context.now,
        };
        rows.put(keys::subscription(queue), subscription.to_bytes());
        self.topics.subscriptions.insert(queue, subscription);
        Ok(Reply::Subscribed { queue })
    }

    /// For the refusals, see [`crate::TopicCommand::SetSubscription`].
    pub(crate) fn set_subscription(
        &mut self,
        context: &Context,
        topic_name: &str,
        name: &str,
        changes: SubscriptionChanges,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        Refusal::NameInvalid.unless(is_queue_name(topic_name) && is_queue_name(name))?;
        let lookup = self.find_subscription(topic_name, name);
        let (sets_endpoint, sets_dead_letter) =
            (changes.endpoint.is_some(), changes.dead_letter.is_some());
        // These refusals take precedence over a missing topic or subscription, so the error in
        // `lookup` is returned only afterwards.
        let dead_letter =
            changes.dead_letter.clone().flatten().map(|address| address.relative_to(context.shard));
        self.check_dead_letter_address(dead_letter.as_ref())?;
        changes.check_shards()?;
        let (topic, queue) = lookup?;
        let topic = self.topics.by_id.get(&topic).ok_or(Refusal::TopicMissing)?;
        let current = self.topics.subscriptions.get(&queue).ok_or(Refusal::SubscriptionMissing)?;
        let attributes = current.attributes.changed(changes).relative_to(context.shard);
        attributes.check(topic.definition.attributes.filter)?;
        if sets_endpoint {
            self.check_endpoint(&attributes.endpoint)?;
        }
        if let Some(subscription) = self.topics.subscriptions.get_mut(&queue) {
            let previous_secret =
                core::mem::replace(&mut subscription.attributes, attributes).secret;
            if previous_secret != subscription.attributes.secret {
                let until = context.now.plus(SECRET_OVERLAP_MS);
                subscription.former_secret = Some((previous_secret, until));
            }
            subscription.modified = context.now;
            rows.put(keys::subscription(queue), subscription.to_bytes());
        }
        self.change_queue(queue, |queue| {
            // Clear the blocked state: the new dead-letter queue or endpoint may accept messages.
            let counters = &mut queue.counters;
            counters.dead_letter_blocked =
                counters.dead_letter_blocked.filter(|_| !sets_dead_letter);
            counters.failing = counters.failing.filter(|_| !sets_endpoint);
        });
        self.update_subscription_queue(context, queue, rows);
        Ok(Reply::Done)
    }

    /// For the refusals, see [`crate::TopicCommand::Unsubscribe`].
    pub(crate) fn unsubscribe(
        &mut self,
        context: &Context,
        topic_name: &str,
        name: &str,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        Refusal::NameInvalid.unless(is_queue_name(topic_name) && is_queue_name(name))?;
        let (topic, queue) = self.find_subscription(topic_name, name)?;
        if let Some(topic) = self.topics.by_id.get_mut(&topic) {
            topic.subscriptions.remove(name);
        }
        self.topics.subscriptions.remove(&queue);
        rows.delete(keys::subscription(queue));
        self.change_queue(queue, |queue| queue.kind = QueueKind::Named);
        self.remove_queue(context.now, queue, rows);
        Ok(Reply::Done)
    }

    /// Updates the queue of a subscription after a change of its topic or its attributes.
    pub(crate) fn update_subscription_queue(
        &mut self,
        context: &Context,
        id: QueueId,
        rows: &mut Rows,
    ) {
        let Some(subscription) = self.topics.subscriptions.get(&id) else { return };
        let Some(topic) = self.topics.by_id.get(&subscription.topic) else { return };
        let attributes = subscription.attributes.queue_attributes(&topic.definition.attributes);
        let kind = subscription.attributes.queue_kind();
        self.change_queue(id, |queue| {
            queue.kind = kind;
            queue.definition.attributes = attributes;
            queue.definition.modified = context.now;
            rows.put(keys::definition(id), queue.definition.to_bytes());
        });
    }

    /// Refuses: `TopicMissing`, `SubscriptionMissing`.
    fn find_subscription(&self, topic: &str, name: &str) -> Result<(TopicId, QueueId), Refusal> {
        let topic = self.topic_id(topic).ok_or(Refusal::TopicMissing)?;
        let queue = self.subscription_queue(topic, name).ok_or(Refusal::SubscriptionMissing)?;
        Ok((topic, queue))
    }

    /// Checks that the dead-letter queue exists, unless it is in another shard.
    /// Refuses: `DeadLetterQueueMissing`.
    fn check_dead_letter_address(&self, address: Option<&QueueAddress>) -> Result<(), Refusal> {
        let exists = |address: &QueueAddress| {
            address.shard.is_some() || self.has_queue_or_redirect(&address.queue)
        };
        Refusal::DeadLetterQueueMissing
            .unless(address.is_none_or(|address| address.is_valid() && exists(address)))
    }

    /// Checks that an endpoint queue exists, unless it is in another shard. Refuses:
    /// `EndpointQueueMissing`.
    fn check_endpoint(&self, endpoint: &SubscriptionEndpoint) -> Result<(), Refusal> {
        let SubscriptionEndpoint::Queue(address) = endpoint else { return Ok(()) };
        Refusal::EndpointQueueMissing
            .unless(address.shard.is_some() || self.has_queue_or_redirect(&address.queue))
    }
}

//! Creates, changes and deletes subscriptions. Each subscription has a queue of its own, which
//! buffers its copies of the published messages. That queue is created, changed and deleted
//! together with it.
//!
//! A subscription that is removed from its topic stays until it has delivered its copies, because
//! their publishes were acknowledged.

use bytes::Bytes;
use tercet_machine::{Context, Layout as _, Rows, TimestampMs};

use crate::limits::{
    CONFIRMATION_MS, MAX_FILTER_POLICIES_PER_TOPIC, MAX_SUBSCRIPTIONS, MAX_SUBSCRIPTIONS_PER_TOPIC,
    SECRET_OVERLAP_MS,
};
use crate::model::address::QueueAddress;
use crate::model::attributes::Attributes;
use crate::model::ids::{MessageId, QueueId, TopicId};
use crate::model::message::MessageRow;
use crate::model::names::{is_queue_name, is_topic_name};
use crate::model::refusal::Refusal;
use crate::model::reply::{Accepted, Reply};
use crate::model::retry::RetryStrategy;
use crate::model::subscription::{
    Subscription, SubscriptionAttributes, SubscriptionChanges, SubscriptionEnd,
    SubscriptionEndpoint, SubscriptionState,
};
use crate::model::topic::Topic;
use crate::model::work_outcome::WorkOutcome;
use crate::queue::state::Queue;
use crate::storage::keys;
use crate::topic::state::TopicCommands;

/// Names a subscription.
#[derive(Clone, Copy)]
pub(crate) struct SubscriptionName<'a> {
    pub(crate) topic: &'a str,
    pub(crate) name: &'a str,
}

impl SubscriptionName<'_> {
    /// Refuses: `NameInvalid`.
    fn check(self) -> Result<(), Refusal> {
        if !is_topic_name(self.topic) || !is_queue_name(self.name) {
            return Err(Refusal::NameInvalid);
        }
        Ok(())
    }
}

impl TopicCommands<'_> {
    /// For the refusals, see [`crate::TopicCommand::Subscribe`].
    pub(crate) fn subscribe(
        &mut self,
        context: &Context,
        name: SubscriptionName,
        attributes: SubscriptionAttributes,
        notice: Bytes,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        name.check()?;
        let attributes = attributes.relative_to(context.shard);
        self.check_dead_letter_address(attributes.dead_letter.as_ref())?;
        attributes.check_shards()?;

        let topic_id = self.topics.id_of(name.topic).ok_or(Refusal::TopicMissing)?;
        self.check_new_subscription(topic_id, name.name, &attributes)?;

        let queue = self.add_queue(
            context,
            format!("{}/{}", name.topic, name.name),
            Attributes::default(),
            rows,
        );
        if let Some(topic) = self.topics.by_id.get_mut(&topic_id) {
            topic.subscriptions.insert(name.name.to_owned(), queue);
        }

        let subscription = Subscription {
            topic: topic_id,
            name: name.name.to_owned(),
            end: end_of(attributes.state, context.now),
            attributes,
            former_secret: None,
            created: context.now,
            modified: context.now,
        };
        rows.put(keys::subscription(queue), subscription.to_bytes());
        self.topics.subscriptions.insert(queue, subscription);

        self.raise_revision(topic_id, rows);
        self.update_subscription_queue(context, queue, rows);
        self.announce_state(context, queue, notice, rows);
        Ok(Reply::Subscribed { queue })
    }

    /// Refuses: `TopicMissing`, `SubscriptionExists`, `TooManySubscriptions`, and attributes that
    /// are not valid or exceed a limit.
    fn check_new_subscription(
        &self,
        topic: TopicId,
        name: &str,
        attributes: &SubscriptionAttributes,
    ) -> Result<(), Refusal> {
        let topic = self.topics.get(topic).ok_or(Refusal::TopicMissing)?;
        if topic.subscriptions.contains_key(name) || self.has_twin(topic, attributes) {
            return Err(Refusal::SubscriptionExists);
        }

        attributes.check(&topic.definition)?;
        self.check_endpoint(attributes)?;

        let has_capacity = topic.subscriptions.len() < MAX_SUBSCRIPTIONS_PER_TOPIC
            && self.topics.subscriptions.len() < MAX_SUBSCRIPTIONS
            && self.queues.has_free_slot();
        if !has_capacity {
            return Err(Refusal::TooManySubscriptions);
        }
        self.check_settings_fit(topic, None, attributes)
    }

    /// Whether the topic has a subscription that SNS could not tell from one with these attributes.
    fn has_twin(&self, topic: &Topic, attributes: &SubscriptionAttributes) -> bool {
        self.topics.subscriptions_of(topic).any(|other| are_twins(other, attributes))
    }

    /// For the refusals, see [`crate::TopicCommand::SetSubscription`].
    pub(crate) fn set_subscription(
        &mut self,
        context: &Context,
        name: SubscriptionName,
        changes: SubscriptionChanges,
        notice: Bytes,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let sets_endpoint = changes.endpoint.is_some();
        let sets_dead_letter = changes.dead_letter.is_some();
        let state = changes.state;

        // These refusals take precedence over a missing topic or subscription.
        name.check()?;
        let dead_letter =
            changes.dead_letter.clone().flatten().map(|address| address.relative_to(context.shard));
        self.check_dead_letter_address(dead_letter.as_ref())?;
        changes.check_shards()?;

        let (topic_id, queue) = self.find_subscription(name)?;
        let topic = self.topics.by_id.get(&topic_id).ok_or(Refusal::TopicMissing)?;
        let current = self.topics.subscriptions.get(&queue).ok_or(Refusal::SubscriptionMissing)?;
        let attributes = current.attributes.changed(changes).relative_to(context.shard);
        // A subscription that keeps its identity must not be taken for its own twin.
        if !are_twins(&current.attributes, &attributes) && self.has_twin(topic, &attributes) {
            return Err(Refusal::SubscriptionExists);
        }

        attributes.check(&topic.definition)?;
        if state == Some(SubscriptionState::Pending) && current.is_confirmed() {
            return Err(Refusal::NotConfirmable);
        }
        if sets_endpoint {
            self.check_endpoint(&attributes)?;
        }
        self.check_settings_fit(topic, Some(&current.attributes), &attributes)?;

        if let Some(subscription) = self.topics.subscriptions.get_mut(&queue) {
            let previous_secret =
                std::mem::replace(&mut subscription.attributes, attributes).secret;
            if previous_secret != subscription.attributes.secret {
                let until = context.now.plus(SECRET_OVERLAP_MS);
                subscription.former_secret = Some((previous_secret, until));
            }
            if let Some(state) = state {
                subscription.end = end_of(state, context.now);
            }
            subscription.modified = context.now;
            rows.put(keys::subscription(queue), subscription.to_bytes());
        }
        self.raise_revision(topic_id, rows);

        self.queues.change(queue, |queue| {
            // Clear the blocked state: the new dead-letter queue or endpoint may accept messages.
            if sets_dead_letter {
                queue.unblock_dead_letters();
            }
            if sets_endpoint {
                queue.forget_delivery_failure();
            }
        });

        self.update_subscription_queue(context, queue, rows);
        if state.is_some() {
            self.announce_state(context, queue, notice, rows);
        }
        Ok(Reply::Done)
    }

    /// For the refusals, see [`crate::TopicCommand::Unsubscribe`].
    pub(crate) fn unsubscribe(
        &mut self,
        context: &Context,
        name: SubscriptionName,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        name.check()?;
        let (_, queue) = self.find_subscription(name)?;

        self.remove_from_topic(queue, rows);
        self.end_subscription(context.now, queue, rows);
        Ok(Reply::Done)
    }

    fn remove_from_topic(&mut self, queue: QueueId, rows: &mut Rows) {
        let Some(subscription) = self.topics.subscriptions.get_mut(&queue) else { return };
        // One that was removed before may have left its name to another.
        if subscription.end == Some(SubscriptionEnd::WhenDrained) {
            return;
        }

        let topic_id = subscription.topic;
        if let Some(topic) = self.topics.by_id.get_mut(&subscription.topic) {
            topic.subscriptions.remove(&subscription.name);
        }
        subscription.end = Some(SubscriptionEnd::WhenDrained);
        rows.put(keys::subscription(queue), subscription.to_bytes());

        self.queues.change(queue, Queue::drain);
        self.raise_revision(topic_id, rows);
    }

    /// Makes the matches of all publishes obsolete that are still on their way.
    fn raise_revision(&mut self, id: TopicId, rows: &mut Rows) {
        if let Some(Topic { definition, .. }) = self.topics.by_id.get_mut(&id) {
            definition.revision = definition.revision.saturating_add(1);
            rows.put(keys::topic(id), definition.to_bytes());
        }
    }

    /// Deletes a subscription with its queue, if its end has come.
    pub(crate) fn end_subscription(
        &mut self,
        now: TimestampMs,
        id: QueueId,
        rows: &mut Rows,
    ) -> WorkOutcome {
        if self.queues.live(id).and_then(Queue::subscription_end).is_none_or(|end| end > now) {
            return WorkOutcome::NotDue;
        }
        self.delete_subscription(now, id, rows);
        WorkOutcome::Done
    }

    /// For the refusals, see [`crate::TopicCommand::DropSubscription`].
    pub(crate) fn drop_subscription(
        &mut self,
        now: TimestampMs,
        id: QueueId,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        if !self.topics.subscriptions.contains_key(&id) {
            return Err(Refusal::SubscriptionMissing);
        }

        self.delete_subscription(now, id, rows);
        Ok(Reply::Done)
    }

    fn delete_subscription(&mut self, now: TimestampMs, id: QueueId, rows: &mut Rows) {
        self.remove_from_topic(id, rows);
        self.topics.subscriptions.remove(&id);
        rows.delete(keys::subscription(id));
        self.remove_queue(now, id, rows);
    }

    /// Sends `notice` to a subscriber that has not confirmed its subscription.
    fn announce_state(&mut self, context: &Context, id: QueueId, notice: Bytes, rows: &mut Rows) {
        let Some(subscription) = self.topics.subscription(id) else { return };
        if subscription.is_confirmed() || notice.is_empty() {
            return;
        }

        let accepted = Accepted { id: MessageId::default(), sequence: 0, sent: context.now };
        let Some(origin) = self.topics.topic_origin(subscription, accepted) else { return };
        let row = MessageRow {
            published: Some(Box::new(origin)),
            ..MessageRow::plain(accepted.id, context.now, 0)
        };
        self.queues.change(id, |queue| queue.add_copy(context, row, notice, None, rows));
        self.queues.renew_message_ids(id, rows);
    }

    /// Updates the queue of a subscription after a change of its topic or its attributes.
    pub(super) fn update_subscription_queue(
        &mut self,
        context: &Context,
        id: QueueId,
        rows: &mut Rows,
    ) {
        let Some(subscription) = self.topics.subscriptions.get(&id) else { return };
        let Some(topic) = self.topics.by_id.get(&subscription.topic) else { return };
        let attributes = subscription.attributes.queue_attributes(&topic.definition.attributes);

        self.queues.change(id, |queue| {
            queue.set_kind(subscription.attributes.queue_kind(), subscription.end);
            let is_flow_paused = queue.attributes().is_flow_paused;
            queue.redefine(context.now, Attributes { is_flow_paused, ..attributes }, rows);
        });
    }

    /// Refuses: `TooManyFilterPolicies`, `TooMuchMetadata`.
    fn check_settings_fit(
        &self,
        topic: &Topic,
        before: Option<&SubscriptionAttributes>,
        after: &SubscriptionAttributes,
    ) -> Result<(), Refusal> {
        let adds_policy = has_filter_policy(after) && !before.is_some_and(has_filter_policy);
        if adds_policy {
            let with_policy =
                self.topics.subscriptions_of(topic).filter(|it| has_filter_policy(it));
            if with_policy.count() >= MAX_FILTER_POLICIES_PER_TOPIC {
                return Err(Refusal::TooManyFilterPolicies);
            }
        }

        let bytes_before = before.map_or(0, SubscriptionAttributes::metadata_bytes);
        self.topics.check_metadata_capacity(self.queues, bytes_before, after.metadata_bytes())
    }

    /// Refuses: `TopicMissing`, `SubscriptionMissing`.
    fn find_subscription(&self, name: SubscriptionName) -> Result<(TopicId, QueueId), Refusal> {
        let topic = self.topics.id_of(name.topic).ok_or(Refusal::TopicMissing)?;
        let queue =
            self.topics.subscription_queue(topic, name.name).ok_or(Refusal::SubscriptionMissing)?;
        Ok((topic, queue))
    }

    /// Checks that the dead-letter queue exists, unless it is in another shard.
    /// Refuses: `DeadLetterQueueMissing`.
    fn check_dead_letter_address(&self, address: Option<&QueueAddress>) -> Result<(), Refusal> {
        if address.is_some_and(|address| !address.is_valid() || self.is_missing(address)) {
            return Err(Refusal::DeadLetterQueueMissing);
        }
        Ok(())
    }

    /// Checks that an endpoint queue exists, unless it is in another shard. With the strategy of
    /// SNS it may be created later. Refuses: `EndpointQueueMissing`.
    fn check_endpoint(&self, attributes: &SubscriptionAttributes) -> Result<(), Refusal> {
        let SubscriptionEndpoint::Queue(address) = &attributes.endpoint else { return Ok(()) };
        if attributes.strategy != RetryStrategy::DeliveryPolicy && self.is_missing(address) {
            return Err(Refusal::EndpointQueueMissing);
        }
        Ok(())
    }

    /// Whether an address names a queue of this shard that does not exist.
    fn is_missing(&self, address: &QueueAddress) -> bool {
        address.shard.is_none()
            && !self.migrations.has_queue_or_redirect(self.queues, &address.queue)
    }
}

/// Whether SNS takes both for the same subscription. It identifies one by its endpoint.
fn are_twins(one: &SubscriptionAttributes, other: &SubscriptionAttributes) -> bool {
    one.is_of_sns() && other.is_of_sns() && one.endpoint.is_same(&other.endpoint)
}

fn has_filter_policy(attributes: &SubscriptionAttributes) -> bool {
    !attributes.filter_policy.is_empty()
}

/// The end of a subscription that gets this state at `now`.
fn end_of(state: SubscriptionState, now: TimestampMs) -> Option<SubscriptionEnd> {
    if state == SubscriptionState::Confirmed {
        return None;
    }
    Some(SubscriptionEnd::At(now.plus(CONFIRMATION_MS)))
}

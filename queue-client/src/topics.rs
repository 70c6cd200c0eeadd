//! The client's calls for topics and subscriptions. A message that is published to a topic is
//! delivered to the queue or HTTP address of each subscription that matches it.

use tercet_proto::queue::v1::{
    CreateTopicReply, CreateTopicRequest, DeleteTopicRequest, FilterKind, GetSubscriptionReply,
    GetSubscriptionRequest, GetTopicReply, GetTopicRequest, ListSubscriptionsReply,
    ListSubscriptionsRequest, ListTopicsReply, ListTopicsRequest, NewPublication, PublishReply,
    PublishRequest, SetSubscriptionRequest, SetTopicAttributesRequest, SubscribeReply,
    SubscribeRequest, Subscription, TopicAttributes, UnsubscribeRequest,
};

use crate::client::Client;
use crate::error::Error;
use crate::queues::DIRECTORY;
use crate::retry_loop::CallTarget;

/// Changes to a subscription. A setting stays as it is if its field is `None` here or absent in
/// `subscription`.
#[derive(Clone, Debug, Default)]
pub struct SubscriptionChange {
    /// The new settings. The filters and the dead-letter queue in this value are ignored, because
    /// the two fields below set them.
    pub subscription: Subscription,
    /// New filters; an empty list matches all messages.
    pub filters: Option<Vec<String>>,
    /// The new queue for undeliverable messages. If the name is empty, such messages are dropped.
    pub dead_letter_queue: Option<String>,
    /// Keys to remove from the metadata.
    pub remove_metadata: Vec<String>,
}

impl Client {
    /// Creates a topic. Absent attributes get their defaults.
    ///
    /// Errors: `Refused`, if the name is invalid or taken, if an attribute is out of range, or if a
    /// limit on the number of topics is reached.
    pub async fn create_topic(
        &self,
        topic: &str,
        filter: FilterKind,
        attributes: TopicAttributes,
    ) -> Result<CreateTopicReply, Error> {
        let attributes = Some(attributes);
        let call = CreateTopicRequest {
            request: None,
            topic: topic.to_owned(),
            attributes,
            filter: filter.into(),
        };
        self.run(call, DIRECTORY).await
    }

    /// Lists topics with `search` in their name, in order.
    ///
    /// Errors: `Refused`, if `limit` is too large.
    pub async fn list_topics(
        &self,
        search: &str,
        after: &str,
        limit: u32,
    ) -> Result<ListTopicsReply, Error> {
        let call = ListTopicsRequest {
            search: search.to_owned(),
            after: after.to_owned(),
            limit,
            scope: None,
        };
        self.run(call, DIRECTORY).await
    }

    /// The attributes of a topic.
    ///
    /// Errors: `Refused`, if the topic does not exist.
    pub async fn get_topic(&self, topic: &str) -> Result<GetTopicReply, Error> {
        self.run(GetTopicRequest { topic: topic.to_owned() }, CallTarget::Topic(topic)).await
    }

    /// Changes the given attributes.
    ///
    /// Errors: `Refused`, if the topic does not exist, or if an attribute is out of range.
    pub async fn set_topic_attributes(
        &self,
        topic: &str,
        attributes: TopicAttributes,
    ) -> Result<(), Error> {
        self.update_topic(topic, attributes, Vec::new()).await
    }

    /// As [`Self::set_topic_attributes`], and removes these keys from the metadata.
    ///
    /// Errors: as for [`Self::set_topic_attributes`].
    pub async fn update_topic(
        &self,
        topic: &str,
        attributes: TopicAttributes,
        remove_metadata: Vec<String>,
    ) -> Result<(), Error> {
        let call = SetTopicAttributesRequest {
            topic: topic.to_owned(),
            attributes: Some(attributes),
            remove_metadata,
            ..SetTopicAttributesRequest::default()
        };
        self.run(call, CallTarget::Topic(topic)).await.map(drop)
    }

    /// Deletes a topic.
    ///
    /// Errors: `Refused`, if the topic does not exist, or still has subscriptions.
    pub async fn delete_topic(&self, topic: &str) -> Result<(), Error> {
        let call = DeleteTopicRequest { request: None, topic: topic.to_owned() };
        self.run(call, DIRECTORY).await.map(drop)
    }

    /// Adds the subscription `name` to a topic.
    ///
    /// Errors: `Refused`, if the topic or a queue that the subscription names does not exist, if
    /// the name is invalid or taken, if the endpoint or a filter is invalid, or if there are too
    /// many subscriptions.
    pub async fn subscribe(
        &self,
        topic: &str,
        name: &str,
        subscription: Subscription,
    ) -> Result<SubscribeReply, Error> {
        let call = SubscribeRequest {
            request: None,
            topic: topic.to_owned(),
            name: name.to_owned(),
            subscription: Some(subscription),
        };
        self.run(call, CallTarget::Topic(topic)).await
    }

    /// Lists subscriptions of a topic with `search` in their name, in order. `after` is the `next`
    /// field of the previous page, or empty for the first page.
    ///
    /// Errors: `Refused`, if the topic does not exist, or if `limit` is too large.
    pub async fn list_subscriptions(
        &self,
        topic: &str,
        search: &str,
        (after, limit): (&str, u32),
    ) -> Result<ListSubscriptionsReply, Error> {
        let call = ListSubscriptionsRequest {
            topic: topic.to_owned(),
            search: search.to_owned(),
            after: after.to_owned(),
            limit,
        };
        self.run(call, CallTarget::Topic(topic)).await
    }

    /// The settings and counters of the subscription `name`.
    ///
    /// Errors: `Refused`, if the topic or the subscription does not exist.
    pub async fn get_subscription(
        &self,
        topic: &str,
        name: &str,
    ) -> Result<GetSubscriptionReply, Error> {
        let call = GetSubscriptionRequest {
            topic: topic.to_owned(),
            name: name.to_owned(),
            measure_bytes: false,
        };
        self.run(call, CallTarget::Topic(topic)).await
    }

    /// As [`Self::get_subscription`], with the bytes of its waiting messages. That takes up to a
    /// second.
    ///
    /// Errors: as for [`Self::get_subscription`].
    pub async fn measure_subscription(
        &self,
        topic: &str,
        name: &str,
    ) -> Result<GetSubscriptionReply, Error> {
        let call = GetSubscriptionRequest {
            topic: topic.to_owned(),
            name: name.to_owned(),
            measure_bytes: true,
        };
        self.run(call, CallTarget::Topic(topic)).await
    }

    /// Changes a subscription.
    ///
    /// Errors: `Refused`, if the topic or the subscription does not exist, or if a new setting is
    /// invalid.
    pub async fn set_subscription(
        &self,
        topic: &str,
        name: &str,
        change: SubscriptionChange,
    ) -> Result<(), Error> {
        let SubscriptionChange { mut subscription, filters, dead_letter_queue, remove_metadata } =
            change;
        let set_filters = filters.is_some();
        let set_dead_letter_queue = dead_letter_queue.is_some();
        subscription.filters = filters.unwrap_or_default();
        subscription.dead_letter_queue = dead_letter_queue.unwrap_or_default();

        let call = SetSubscriptionRequest {
            request: None,
            topic: topic.to_owned(),
            name: name.to_owned(),
            subscription: Some(subscription),
            set_filters,
            set_dead_letter_queue,
            renew_secret: false,
            remove_metadata,
        };
        self.run(call, CallTarget::Topic(topic)).await.map(drop)
    }

    /// Creates and returns a new secret for signing the subscription's webhooks. For one day, the
    /// webhooks are also signed with the previous secret.
    ///
    /// Errors: `Refused`, if the topic or the subscription does not exist.
    pub async fn renew_secret(&self, topic: &str, name: &str) -> Result<String, Error> {
        let call = SetSubscriptionRequest {
            topic: topic.to_owned(),
            name: name.to_owned(),
            renew_secret: true,
            ..SetSubscriptionRequest::default()
        };
        Ok(self.run(call, CallTarget::Topic(topic)).await?.secret)
    }

    /// Deletes a subscription. It still delivers its waiting messages, unless that fails for a
    /// minute.
    ///
    /// Errors: `Refused`, if the topic or the subscription does not exist.
    pub async fn unsubscribe(&self, topic: &str, name: &str) -> Result<(), Error> {
        let call =
            UnsubscribeRequest { request: None, topic: topic.to_owned(), name: name.to_owned() };
        self.run(call, CallTarget::Topic(topic)).await.map(drop)
    }

    /// Publishes messages, all or none. The reply means that a majority of replicas has fsynced
    /// them for every matching subscription.
    ///
    /// Takes 1 to 128 messages and returns their ids in order.
    ///
    /// Errors: `Refused`, if the topic does not exist or is full, if a message is invalid or too
    /// large, or if a message matches no subscription.
    pub async fn publish(
        &self,
        topic: &str,
        messages: Vec<NewPublication>,
    ) -> Result<PublishReply, Error> {
        let call =
            PublishRequest { topic: topic.to_owned(), messages, ..PublishRequest::default() };
        self.run(call, CallTarget::Topic(topic)).await
    }
}

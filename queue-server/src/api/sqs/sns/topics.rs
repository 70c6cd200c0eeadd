//! The actions that create, list, tag and delete topics.

use serde_json::{Value, json};
use tercet_proto::queue::v1::*;
use tercet_queue_core::{Refusal, is_fifo, is_topic_name};
use tercet_queue_directory::Permission;

use super::topic_attributes::FIFO_TOPIC;
use super::{PAGE_SIZE, SERVICE_PAGE_SIZE, SnsParams, invalid, parse_topic, unless_refused};
use crate::api::sqs::actions::SqsCall;
use crate::api::sqs::errors::SqsResult;
use crate::api::sqs::ids::{page_start, page_token};
use crate::api::sqs::params::texts;
use crate::api::sqs::queue_attributes::parse_bool;
use crate::api::sqs::tags::{add_tags, tag_key, tags_in};
use crate::service::ServiceRefusal;
use crate::sns::{arn, topic_arn};

impl SqsCall<'_> {
    /// Succeeds for an existing topic if it has the given attributes and tags.
    pub(super) async fn create_topic(&self, params: SnsParams) -> SqsResult<Value> {
        let (topic, mut given) = (params.name.get().unwrap_or_default(), params.attributes.texts());
        let wants_fifo = given.remove(FIFO_TOPIC).map_or(Some(false), |text| parse_bool(&text));
        if !is_topic_name(topic) || wants_fifo != Some(is_fifo(topic)) {
            return Err(invalid(
                "Topic Name Reason: use 1 to 256 letters, digits, '-' or '_', which end with .fifo \
                 exactly if FifoTopic is true",
            ));
        }
        if params.data_protection_policy.non_empty().is_some() {
            return Err(invalid("DataProtectionPolicy Reason: Tercet does not inspect messages"));
        }
        // For a new topic the service needs more.
        self.authorize(Permission::Read, topic)?;
        let mut change =
            SetTopicAttributesRequest { topic: topic.to_owned(), ..Default::default() };
        for (name, value) in &given {
            self.add_topic_attribute(&mut change, name, value)
                .map_err(|error| error.of_many(name))?;
        }
        let new_arn = arn("sns", self.region, topic);
        let mut attributes = change.attributes.clone().unwrap_or_default();
        attributes.arn = Some(new_arn.clone());
        add_tags(&mut attributes.metadata, params.tags.texts(), topic)?;
        let tags = tags_in(attributes.metadata.clone());
        let request = CreateTopicRequest {
            topic: topic.into(),
            attributes: Some(attributes),
            ..Default::default()
        };
        if unless_refused(self.call(request).await, Refusal::TopicExists)?.is_some() {
            return Ok(json!({"TopicArn": new_arn}));
        }
        let current = self.read_topic(topic).await?;
        let arn = self.arn_of(&current);
        if self.changes_topic(&current, change) {
            return Err(invalid(
                "Attributes Reason: Topic already exists with different attributes",
            ));
        }
        let current_tags = tags_in(current.attributes.unwrap_or_default().metadata);
        if tags.iter().any(|(key, value)| current_tags.get(key) != Some(value)) {
            return Err(invalid("Tags Reason: Topic already exists with different tags"));
        }
        Ok(json!({"TopicArn": arn}))
    }

    /// Removes the subscriptions first. Deleting a topic that does not exist succeeds.
    pub(super) async fn delete_topic(&self, params: SnsParams) -> SqsResult<()> {
        let topic = params.topic()?;
        self.authorize(Permission::Manage, &topic)?;
        let mut has_unsubscribed = false;
        let deletion = async {
            let list = ListSubscriptionsRequest {
                topic: topic.clone(),
                limit: SERVICE_PAGE_SIZE,
                ..Default::default()
            };
            for SubscriptionName { name, .. } in self.call(list).await?.subscriptions {
                let request = UnsubscribeRequest { request: None, topic: topic.clone(), name };
                let removed =
                    unless_refused(self.call(request).await, Refusal::SubscriptionMissing)?;
                has_unsubscribed |= removed.is_some();
            }
            self.call(DeleteTopicRequest { request: None, topic: topic.clone() }).await
        };
        let deleted = deletion.await;
        match deleted.map_err(|error| if has_unsubscribed { error.after_change() } else { error }) {
            Err(error) if !error.is(ServiceRefusal::QueueNotFound) => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub(super) async fn list_topics(&self, params: SnsParams) -> SqsResult<Value> {
        let after = page_start(params.next_token.non_empty())?;
        let reply =
            self.call(ListTopicsRequest { after, limit: PAGE_SIZE, ..Default::default() }).await?;
        let token = (!reply.next.is_empty()).then(|| page_token(&reply.next));
        let entry = |topic: &TopicName| json!({"TopicArn": topic_arn(&topic.arn, self.region, &topic.topic)});
        Ok(json!({"Topics": reply.topics.iter().map(entry).collect::<Value>(), "NextToken": token}))
    }

    /// No topic has one, but Terraform and CloudFormation ask.
    pub(super) async fn get_data_protection_policy(&self, params: SnsParams) -> SqsResult<Value> {
        self.read_resource(&params).await?;
        Ok(json!({}))
    }

    pub(super) async fn list_topic_tags(&self, params: SnsParams) -> SqsResult<Value> {
        let tags =
            tags_in(self.read_resource(&params).await?.attributes.unwrap_or_default().metadata);
        let tags = tags.into_iter().map(|(key, value)| json!({"Key": key, "Value": value}));
        Ok(json!({"Tags": tags.collect::<Value>()}))
    }

    pub(super) async fn tag_topic(&self, params: SnsParams) -> SqsResult<Value> {
        let GetTopicReply { topic, attributes, .. } = self.read_resource(&params).await?;
        // A trial on the current metadata checks the limit on the number of tags.
        add_tags(&mut attributes.unwrap_or_default().metadata, params.tags.texts(), &topic)?;
        let mut attributes = TopicAttributes::default();
        add_tags(&mut attributes.metadata, params.tags.texts(), &topic)?;
        self.call(SetTopicAttributesRequest {
            topic,
            attributes: Some(attributes),
            ..Default::default()
        })
        .await?;
        Ok(json!({}))
    }

    pub(super) async fn untag_topic(&self, params: SnsParams) -> SqsResult<Value> {
        let topic = parse_topic("ResourceArn", params.resource_arn.get())?;
        let remove_metadata =
            texts(&params.tag_keys).into_iter().map(tag_key).collect::<SqsResult<_>>()?;
        self.call(SetTopicAttributesRequest { topic, remove_metadata, ..Default::default() })
            .await?;
        Ok(json!({}))
    }

    async fn read_resource(&self, params: &SnsParams) -> SqsResult<GetTopicReply> {
        self.read_topic(&parse_topic("ResourceArn", params.resource_arn.get())?).await
    }
}

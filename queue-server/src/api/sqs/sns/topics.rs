//! The actions that create, list, tag and delete topics.

use serde_json::{Value, json};
use tercet_proto::queue::v1::*;
use tercet_queue_core::{Refusal, is_fifo, is_topic_name};
use tercet_queue_directory::Permission;

use super::topic_attributes::FIFO_TOPIC;
use super::{PAGE_SIZE, SERVICE_PAGE_SIZE, SnsParams, invalid, parse_topic};
use crate::api::sqs::actions::SqsCall;
use crate::api::sqs::errors::SqsResult;
use crate::api::sqs::ids::{page_start, page_token};
use crate::api::sqs::params::texts;
use crate::api::sqs::queue_attributes::parse_bool;
use crate::api::sqs::tags::{add_tags, tag_key, tags_in};
use crate::service::{ServiceError, ServiceRefusal};
use crate::sns::{arn, topic_arn};

impl SqsCall<'_> {
    /// Succeeds for an existing topic if it has the given attributes and tags.
    pub(super) async fn create_topic(&self, params: SnsParams) -> SqsResult<Value> {
        let topic = params.name.get().unwrap_or_default();
        let mut given = params.attributes.texts();
        let wants_fifo = match given.remove(FIFO_TOPIC) {
            Some(text) => parse_bool(&text),
            None => Some(false),
        };
        if !is_topic_name(topic) || wants_fifo != Some(is_fifo(topic)) {
            return Err(invalid(
                "Topic Name Reason: use 1 to 256 letters, digits, '-' or '_', which end with .fifo \
                 exactly if FifoTopic is true",
            ));
        }
        if params.data_protection_policy.non_empty().is_some() {
            return Err(invalid("DataProtectionPolicy Reason: Tercet does not inspect messages"));
        }

        // The permission to read is enough to repeat the creation of an existing topic. For a new
        // topic, the service checks further permissions.
        self.authorize(Permission::Read, topic).await?;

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
        let created = self.call_expecting(request, |it| it.is_refusal(Refusal::TopicExists));
        if created.await?.is_some() {
            return Ok(json!({"TopicArn": new_arn}));
        }

        // The topic exists already.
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
        self.authorize(Permission::Manage, &topic).await?;

        let mut has_unsubscribed = false;
        let deletion = async {
            let list = ListSubscriptionsRequest {
                topic: topic.clone(),
                limit: SERVICE_PAGE_SIZE,
                ..Default::default()
            };
            let listed = self.call_expecting(list, |it| it.is(ServiceRefusal::QueueNotFound));
            let Some(listed) = listed.await? else { return Ok(()) };

            for SubscriptionName { name, .. } in listed.subscriptions {
                let request = UnsubscribeRequest { request: None, topic: topic.clone(), name };
                let removed =
                    self.call_expecting(request, |it| it.is_refusal(Refusal::SubscriptionMissing));
                has_unsubscribed |= removed.await?.is_some();
            }
            self.call(DeleteTopicRequest { request: None, topic: topic.clone() }).await.map(drop)
        };
        let mut deleted = deletion.await;

        // Once a subscription is gone, the error must not claim that nothing was changed.
        if has_unsubscribed {
            deleted = deleted.map_err(ServiceError::after_change);
        }
        match deleted {
            Err(error) if !error.is(ServiceRefusal::QueueNotFound) => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub(super) async fn list_topics(&self, params: SnsParams) -> SqsResult<Value> {
        let after = page_start(params.next_token.non_empty())?;
        let reply =
            self.call(ListTopicsRequest { after, limit: PAGE_SIZE, ..Default::default() }).await?;

        let token = if reply.next.is_empty() { None } else { Some(page_token(&reply.next)) };
        let topics: Value = reply
            .topics
            .iter()
            .map(|topic| json!({"TopicArn": topic_arn(&topic.arn, self.region, &topic.topic)}))
            .collect();
        Ok(json!({"Topics": topics, "NextToken": token}))
    }

    /// No topic has a data protection policy, but Terraform and CloudFormation ask for it.
    pub(super) async fn get_data_protection_policy(&self, params: SnsParams) -> SqsResult<Value> {
        self.read_resource(&params).await?;
        Ok(json!({}))
    }

    pub(super) async fn list_topic_tags(&self, params: SnsParams) -> SqsResult<Value> {
        let topic = self.read_resource(&params).await?;
        let tags = tags_in(topic.attributes.unwrap_or_default().metadata);
        let tags = tags.into_iter().map(|(key, value)| json!({"Key": key, "Value": value}));
        Ok(json!({"Tags": tags.collect::<Value>()}))
    }

    pub(super) async fn tag_topic(&self, params: SnsParams) -> SqsResult<Value> {
        let GetTopicReply { topic, attributes, .. } = self.read_resource(&params).await?;
        // A dry run on the current metadata checks the limit on the number of tags.
        add_tags(&mut attributes.unwrap_or_default().metadata, params.tags.texts(), &topic)?;

        let mut attributes = TopicAttributes::default();
        add_tags(&mut attributes.metadata, params.tags.texts(), &topic)?;
        let request =
            SetTopicAttributesRequest { topic, attributes: Some(attributes), ..Default::default() };
        self.call(request).await?;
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

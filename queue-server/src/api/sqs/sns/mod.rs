//! Dispatches the actions of SNS and STS, and has what they share.
//!
//! An attribute without a counterpart in the service is kept in the metadata of its topic or
//! subscription, under `sns:NAME`.

mod confirmation;
mod publish;
mod subscription_attributes;
mod subscriptions;
mod topic_attributes;
mod topics;

use std::collections::BTreeMap;
use std::fmt::Display;

use futures::TryFutureExt as _;
use serde::Deserialize;
use serde_json::json;
use tercet_proto::queue::v1::{GetTopicReply, GetTopicRequest};
use tercet_queue_core::{is_queue_name, is_topic_name};

use super::actions::{ActionFuture, SqsCall, action};
use super::errors::{SqsError, SqsErrorKind, SqsResult};
use super::ids::arn_resource;
use super::params::{Entries, Scalar, Text, texts};
use super::queue_attributes::parse_bool;
use super::request::EncodedParams;
use super::response::EncodedResponse;
use crate::sns::delivery_policy::PolicyError;
use crate::sns::{ACCOUNT, metadata_key, topic_arn};

const PAGE_SIZE: u32 = 100;
/// The largest page of the service. All subscriptions of a topic fit into one.
const SERVICE_PAGE_SIZE: u32 = 1_000;

type Metadata = BTreeMap<String, String>;

/// The parameters of the actions on topics and subscriptions.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SnsParams {
    name: Text,
    topic_arn: Text,
    resource_arn: Text,
    subscription_arn: Text,
    protocol: Text,
    endpoint: Text,
    return_subscription_arn: Text,
    attributes: Entries<Scalar>,
    /// SNS sends a single `AttributeName`, which the query decoder turns into SQS's list.
    attribute_names: Option<Vec<String>>,
    attribute_value: Text,
    tags: Entries<Scalar>,
    tag_keys: Option<Vec<String>>,
    data_protection_policy: Text,
    token: Text,
    authenticate_on_unsubscribe: Text,
    next_token: Text,
}

impl SnsParams {
    fn topic(&self) -> SqsResult<String> {
        parse_topic("TopicArn", self.topic_arn.get())
    }

    /// The topic and the name of a subscription.
    fn subscription(&self) -> SqsResult<(String, String)> {
        let resource = self.subscription_arn.get().and_then(|arn| arn_resource("sns", arn));
        match resource.and_then(|resource| resource.split_once(':')) {
            Some((topic, name)) if is_topic_name(topic) && is_queue_name(name) => {
                Ok((topic.into(), name.into()))
            }
            _ => Err(invalid("SubscriptionArn Reason: not the ARN of a subscription")),
        }
    }

    /// The name and the value of the attribute that is set.
    fn attribute(&self) -> (&str, &str) {
        let name = texts(&self.attribute_names).pop().unwrap_or_default();
        let value = self.attribute_value.get().unwrap_or_default();
        (name, value)
    }

    /// Whether only a signed request may remove the subscription that is being confirmed.
    fn wants_signed_unsubscribe(&self) -> SqsResult<bool> {
        parse_flag("AuthenticateOnUnsubscribe", &self.authenticate_on_unsubscribe)
    }
}

/// A parameter that is false if it is absent. Fails unless its value is `true` or `false`.
fn parse_flag(name: &str, value: &Text) -> SqsResult<bool> {
    let Some(text) = value.non_empty() else { return Ok(false) };
    parse_bool(text).ok_or_else(|| invalid(&format!("{name} Reason: it must be true or false")))
}

/// Why an attribute is refused.
enum AttributeError {
    /// There is no attribute with this name.
    Name,
    /// The value is invalid. The text is the reason in SNS's error message.
    Value(String),
}

impl From<PolicyError> for AttributeError {
    fn from(error: PolicyError) -> Self {
        Self::value(error)
    }
}

impl AttributeError {
    fn value(reason: impl Display) -> Self {
        Self::Value(reason.to_string())
    }

    /// The error of a call that sets one attribute.
    fn of_one(self, name: &str) -> SqsError {
        match self {
            Self::Name => invalid("AttributeName"),
            Self::Value(reason) => invalid(&format!("{name}: {reason}")),
        }
    }

    /// The error of a call with the parameter `Attributes`.
    fn of_many(self, name: &str) -> SqsError {
        match self {
            Self::Name => invalid(&format!("Attributes Reason: Unknown attribute {name}")),
            Self::Value(reason) => invalid(&format!("Attributes Reason: {name}: {reason}")),
        }
    }
}

impl SqsCall<'_> {
    pub(super) fn run_sns(&self, params: EncodedParams) -> SqsResult<ActionFuture<'_>> {
        let action: ActionFuture<'_> = match self.action {
            "Publish" => action!(self.publish(params)),
            "PublishBatch" => action!(self.publish_batch(params)),
            "CreateTopic" => action!(self.create_topic(params)),
            "DeleteTopic" => action!(self.delete_topic(params)),
            "ListTopics" => action!(self.list_topics(params)),
            "GetTopicAttributes" => action!(self.get_topic_attributes(params)),
            "SetTopicAttributes" => action!(self.set_topic_attributes(params)),
            "GetDataProtectionPolicy" => action!(self.get_data_protection_policy(params)),
            "AddPermission" => action!(self.add_topic_permission(params)),
            "RemovePermission" => action!(self.remove_topic_permission(params)),
            "ListTagsForResource" => action!(self.list_topic_tags(params)),
            "TagResource" => action!(self.tag_topic(params)),
            "UntagResource" => action!(self.untag_topic(params)),
            "Subscribe" => action!(self.subscribe(params)),
            "ConfirmSubscription" => action!(self.confirm_subscription(params)),
            "Unsubscribe" => action!(self.unsubscribe(params)),
            "ListSubscriptions" => action!(self.list_all_subscriptions(params)),
            "ListSubscriptionsByTopic" => action!(self.list_subscriptions(params)),
            "GetSubscriptionAttributes" => action!(self.get_subscription_attributes(params)),
            "SetSubscriptionAttributes" => action!(self.set_subscription_attributes(params)),
            action => {
                let SqsError { kind, message, .. } = SqsError::invalid_action(action);
                return Err(
                    kind.because(message + " Tercet has no SMS, mobile push or data protection.")
                );
            }
        };

        // The service has one error for a missing queue and a missing topic.
        Ok(Box::pin(action.map_err(move |error| error.or_if_no_queue(|| self.missing_topic()))))
    }

    /// SNS's error for a missing topic, which depends on the action.
    fn missing_topic(&self) -> SqsError {
        if self.action.ends_with("Resource") {
            SqsErrorKind::TaggedTopicNotFound.because("Resource does not exist")
        } else if self.action.ends_with("SubscriptionAttributes") {
            SqsError::no_subscription()
        } else {
            SqsErrorKind::ResourceNotFound.because("Topic does not exist")
        }
    }

    /// Clients ask STS for their account, to build ARNs.
    pub(super) fn run_sts(&self) -> SqsResult<EncodedResponse> {
        if self.action != "GetCallerIdentity" {
            return Err(SqsError::invalid_action(self.action));
        }
        Ok(self.encode(&json!({"Account": ACCOUNT, "UserId": self.user(), "Arn": self.user_arn()})))
    }

    /// The user name that STS reports. The key id may be unchecked, so it is used only if it is a
    /// valid name.
    fn user(&self) -> &str {
        if is_queue_name(self.key_id) { self.key_id } else { self.caller.name() }
    }

    fn user_arn(&self) -> String {
        match self.caller.session() {
            Some(session) => {
                format!("arn:aws:sts::{ACCOUNT}:assumed-{}/{}", session.role, session.subject)
            }
            None => format!("arn:aws:iam::{ACCOUNT}:user/{}", self.user()),
        }
    }

    async fn read_topic(&self, topic: &str) -> SqsResult<GetTopicReply> {
        Ok(self.call(GetTopicRequest { topic: topic.to_owned() }).await?)
    }

    fn arn_of(&self, topic: &GetTopicReply) -> String {
        let stored_arn = topic.attributes.as_ref().map_or("", |attributes| attributes.arn());
        topic_arn(stored_arn, self.region, &topic.topic)
    }
}

fn parse_topic(parameter: &str, arn: Option<&str>) -> SqsResult<String> {
    match arn.and_then(|arn| arn_resource("sns", arn)) {
        Some(name) if is_topic_name(name) => Ok(name.to_owned()),
        _ => Err(invalid(&format!("{parameter} Reason: not the ARN of a topic"))),
    }
}

/// An attribute from the metadata.
fn stored<'a>(metadata: &'a Metadata, name: &str) -> Option<&'a str> {
    metadata.get(&metadata_key(name)).map(String::as_str)
}

/// Adds an attribute to a change of metadata. An empty value removes it.
fn store(set: &mut Metadata, remove: &mut Vec<String>, name: &str, value: &str) {
    if value.is_empty() {
        remove.push(metadata_key(name));
    } else {
        set.insert(metadata_key(name), value.to_owned());
    }
}

fn invalid(text: &str) -> SqsError {
    SqsError::invalid(format!("Invalid parameter: {}", super::errors::echo(text)))
}

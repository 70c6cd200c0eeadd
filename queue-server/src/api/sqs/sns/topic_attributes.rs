//! The attributes of a topic, and the actions that edit its policy. As for a queue, the policy is
//! stored and returned, and grants nothing. Only a statement that demands TLS is enforced.

use std::ops::RangeInclusive;

use serde_json::{Map, Value, json};
use tercet_proto::queue::v1::*;
use tercet_queue_core::limits::{
    MAX_MESSAGE_BYTES_LOWER_BOUND, MAX_MESSAGE_BYTES_UPPER_BOUND, MAX_PUBLICATION_BYTES_DEFAULT,
};
use tercet_queue_core::{Refusal, is_fifo};
use tercet_queue_directory::Permission;

use super::{AttributeError, SnsParams, invalid, parse_topic, store, stored};
use crate::api::sqs::actions::SqsCall;
use crate::api::sqs::errors::{SqsErrorKind, SqsResult};
use crate::api::sqs::params::texts;
use crate::api::sqs::policy::{MAX_ATTEMPTS, PermissionParams, take_statements};
use crate::api::sqs::queue_attributes::{AttributeTexts, KMS_KEY, POLICY, differs, parse_bool};
use crate::api::sqs::request::decode_json;
use crate::sns::{ACCOUNT, delivery_policy, metadata_key};

pub(super) const FIFO_TOPIC: &str = "FifoTopic";
const DISPLAY_NAME: &str = "DisplayName";
const MAX_SIZE: &str = "MaximumMessageSize";
const SIGNATURE_VERSION: &str = "SignatureVersion";
const CONTENT_DEDUPLICATION: &str = "ContentBasedDeduplication";
const THROUGHPUT_SCOPE: &str = "FifoThroughputScope";
const MAX_DISPLAY_NAME_CHARS: usize = 100;
/// The actions of the default policy. AddPermission also takes `Receive`.
const ACTIONS: [&str; 8] = [
    "GetTopicAttributes",
    "SetTopicAttributes",
    "AddPermission",
    "RemovePermission",
    "DeleteTopic",
    "Subscribe",
    "ListSubscriptionsByTopic",
    "Publish",
];

impl SqsCall<'_> {
    pub(super) async fn get_topic_attributes(&self, params: SnsParams) -> SqsResult<Value> {
        let topic = self.read_topic(&params.topic()?).await?;
        let metadata = topic.attributes.clone().unwrap_or_default().metadata;
        let mut attributes = self.topic_settings(&topic);

        // AWS reports these defaults only if they were set.
        let default_size = MAX_PUBLICATION_BYTES_DEFAULT.to_string();
        for (name, default) in
            [(MAX_SIZE, &*default_size), (SIGNATURE_VERSION, "1"), (THROUGHPUT_SCOPE, "Topic")]
        {
            if stored(&metadata, name).is_none()
                && attributes.get(name).is_some_and(|value| value == default)
            {
                attributes.remove(name);
            }
        }

        let effective = json!(delivery_policy::of_topic(&metadata).unwrap_or_default());
        let confirmed = topic.subscriptions - topic.pending - topic.cancelled;
        attributes.extend([
            ("TopicArn", self.arn_of(&topic)),
            ("Owner", ACCOUNT.to_owned()),
            ("SubscriptionsConfirmed", confirmed.to_string()),
            ("SubscriptionsPending", topic.pending.to_string()),
            ("SubscriptionsDeleted", topic.cancelled.to_string()),
            ("EffectiveDeliveryPolicy", effective.to_string()),
        ]);
        Ok(json!({"Attributes": attributes}))
    }

    pub(super) async fn set_topic_attributes(&self, params: SnsParams) -> SqsResult<()> {
        let mut change = SetTopicAttributesRequest { topic: params.topic()?, ..Default::default() };
        self.authorize(Permission::Manage, &change.topic).await?;

        let (name, value) = params.attribute();
        self.add_topic_attribute(&mut change, name, value).map_err(|error| error.of_one(name))?;
        self.call(change).await?;
        Ok(())
    }

    /// Validates one attribute and adds it to a change.
    pub(super) fn add_topic_attribute(
        &self,
        change: &mut SetTopicAttributesRequest,
        name: &str,
        value: &str,
    ) -> Result<(), AttributeError> {
        let set = change.attributes.get_or_insert_default();

        // The settings for delivery status logs have names such as `HTTPSuccessFeedbackRoleArn`.
        let feedback = ["HTTP", "SQS", "Lambda", "Firehose", "Application"]
            .iter()
            .find_map(|protocol| name.strip_prefix(protocol));
        match (name, feedback.unwrap_or_default()) {
            (CONTENT_DEDUPLICATION | THROUGHPUT_SCOPE, _) if !is_fifo(&change.topic) => {
                return Err(AttributeError::value("Only a FIFO topic has it"));
            }
            (CONTENT_DEDUPLICATION, _) => {
                let is_on = parse_bool(value)
                    .ok_or_else(|| AttributeError::value("Must be true or false"))?;
                set.content_dedup = Some(is_on);
                return Ok(());
            }
            (THROUGHPUT_SCOPE, _) => {
                check_one_of(value, ["Topic", "MessageGroup"])?;
                set.dedup_per_group = Some(value == "MessageGroup");
            }
            (MAX_SIZE, _) => {
                let range = MAX_MESSAGE_BYTES_LOWER_BOUND..=MAX_MESSAGE_BYTES_UPPER_BOUND;
                set.max_message_bytes = Some(parse_number(value, range)?);
            }
            (SIGNATURE_VERSION, _) => {
                check_one_of(value, ["1", "2"])?;
                set.set_signature(if value == "2" {
                    SignatureVersion::Sha256
                } else {
                    SignatureVersion::Sha1
                });
            }
            ("TracingConfig", _) => check_one_of(value, ["PassThrough", "Active"])?,
            (POLICY, _) => {
                decode_json::<Value>(value.as_bytes())
                    .map_err(|_| AttributeError::value("Failed to parse JSON"))?;
            }
            (DISPLAY_NAME, _) if value.chars().count() > MAX_DISPLAY_NAME_CHARS => {
                return Err(AttributeError::value("Must have at most 100 characters"));
            }
            ("ArchivePolicy", _) if matches!(value, "" | "{}") => return Ok(()),
            ("ArchivePolicy", _) => {
                return Err(AttributeError::value(
                    "Tercet does not archive the messages of topics",
                ));
            }
            (_, "SuccessFeedbackSampleRate") if !value.is_empty() => {
                parse_number(value, 0..=100)?;
            }
            (DISPLAY_NAME | KMS_KEY | delivery_policy::ATTRIBUTE, _)
            | (
                _,
                "SuccessFeedbackSampleRate" | "SuccessFeedbackRoleArn" | "FailureFeedbackRoleArn",
            ) => {}
            _ => return Err(AttributeError::Name),
        }

        self.check_protections(|wanted| if wanted == name { value } else { "" })
            .map_err(|error| AttributeError::Value(error.message))?;

        store(&mut set.metadata, &mut change.remove_metadata, name, value);
        // A delivery policy is validated in its stored form.
        delivery_policy::of_topic(&set.metadata)?;
        Ok(())
    }

    /// Whether the change would give any attribute another value.
    pub(super) fn changes_topic(
        &self,
        current: &GetTopicReply,
        change: SetTopicAttributesRequest,
    ) -> bool {
        let mut before = current.attributes.clone().unwrap_or_default();
        let set = change.attributes.unwrap_or_default();
        before.metadata.retain(|key, _| !change.remove_metadata.contains(key));
        before.metadata.extend(set.metadata);
        let attributes = Some(TopicAttributes {
            max_message_bytes: set.max_message_bytes.or(before.max_message_bytes),
            signature: set.signature.or(before.signature),
            content_dedup: set.content_dedup.or(before.content_dedup),
            dedup_per_group: set.dedup_per_group.or(before.dedup_per_group),
            ..before
        });
        let changed = GetTopicReply { attributes, ..current.clone() };

        let current = self.topic_settings(current);
        let changed = self.topic_settings(&changed);
        current.keys().chain(changed.keys()).any(|name| differs(&current, &changed, name))
    }

    /// The values of the attributes that can be set, with their defaults.
    fn topic_settings<'t>(&self, topic: &'t GetTopicReply) -> AttributeTexts<'t> {
        let mut settings = AttributeTexts::from([
            (DISPLAY_NAME, String::new()),
            (POLICY, default_policy(&self.arn_of(topic))),
        ]);
        let Some(attributes) = &topic.attributes else { return settings };

        let prefix = metadata_key("");
        for (key, value) in &attributes.metadata {
            if let Some(name) = key.strip_prefix(&prefix) {
                settings.insert(name, value.clone());
            }
        }

        let version = if attributes.signature() == SignatureVersion::Sha256 { "2" } else { "1" };
        settings.extend([
            (MAX_SIZE, attributes.max_message_bytes().to_string()),
            (SIGNATURE_VERSION, version.to_owned()),
        ]);

        if is_fifo(&topic.topic) {
            let scope = if attributes.dedup_per_group() { "MessageGroup" } else { "Topic" };
            settings.extend([
                (FIFO_TOPIC, true.to_string()),
                (CONTENT_DEDUPLICATION, attributes.content_dedup().to_string()),
                (THROUGHPUT_SCOPE, scope.to_owned()),
            ]);
        }
        settings
    }

    pub(super) async fn add_topic_permission(&self, params: PermissionParams) -> SqsResult<()> {
        let actions = texts(&params.actions);
        if actions.is_empty()
            || actions.iter().any(|action| !ACTIONS.contains(action) && *action != "Receive")
        {
            return Err(invalid("Policy statement action out of service scope!"));
        }

        self.edit_topic_policy(&params, |statements, position, arn| match position {
            Some(_) => Err(invalid("Statement already exists")),
            None => {
                statements.push(params.statement("SNS", arn)?);
                Ok(())
            }
        })
        .await
    }

    pub(super) async fn remove_topic_permission(&self, params: PermissionParams) -> SqsResult<()> {
        self.edit_topic_policy(&params, |statements, position, _| {
            if let Some(position) = position {
                statements.remove(position);
            }
            Ok(())
        })
        .await
    }

    /// Updates the policy by compare-and-set. `edit` gets the statements, the position of the one
    /// with the label, and the topic's ARN.
    async fn edit_topic_policy(
        &self,
        params: &PermissionParams,
        edit: impl Fn(&mut Vec<Value>, Option<usize>, &str) -> SqsResult<()> + Sync,
    ) -> SqsResult<()> {
        let topic = parse_topic("TopicArn", params.topic_arn.get())?;
        let label = params.label.required("Label")?;

        for _ in 0..MAX_ATTEMPTS {
            let current = self.read_topic(&topic).await?;
            let mut policy: Map<String, Value> =
                decode_json(self.topic_settings(&current)[POLICY].as_bytes())?;
            let mut statements = take_statements(&mut policy);
            let position = statements.iter().position(|statement| statement["Sid"] == label);
            edit(&mut statements, position, &self.arn_of(&current))?;
            policy.insert("Statement".to_owned(), statements.into());

            let old_policy =
                current.attributes.unwrap_or_default().metadata.remove(&metadata_key(POLICY));
            let metadata = [(metadata_key(POLICY), Value::Object(policy).to_string())].into();
            let request = SetTopicAttributesRequest {
                topic: topic.clone(),
                attributes: Some(TopicAttributes { metadata, ..Default::default() }),
                expected_metadata: [(metadata_key(POLICY), old_policy.unwrap_or_default())].into(),
                ..Default::default()
            };
            let changed =
                self.call_expecting(request, |it| it.is_refusal(Refusal::MetadataChanged));
            if changed.await?.is_some() {
                return Ok(());
            }
        }

        Err(SqsErrorKind::ServiceUnavailable.because("The policy keeps changing. Try again."))
    }
}

fn check_one_of(value: &str, allowed: [&str; 2]) -> Result<(), AttributeError> {
    if !allowed.contains(&value) {
        return Err(AttributeError::Value(format!("Must be {}", allowed.join(" or "))));
    }
    Ok(())
}

fn parse_number(value: &str, range: RangeInclusive<u32>) -> Result<u32, AttributeError> {
    match value.parse() {
        Ok(number) if range.contains(&number) => Ok(number),
        _ => Err(AttributeError::Value(format!(
            "Must be an integer between {} and {}",
            range.start(),
            range.end()
        ))),
    }
}

fn default_policy(arn: &str) -> String {
    let statement = json!({
        "Sid": "__default_statement_ID",
        "Effect": "Allow",
        "Principal": {"AWS": "*"},
        "Action": ACTIONS.map(|action| format!("SNS:{action}")),
        "Resource": arn,
        "Condition": {"StringEquals": {"AWS:SourceOwner": ACCOUNT}},
    });
    json!({"Version": "2008-10-17", "Id": "__default_policy_ID", "Statement": [statement]})
        .to_string()
}

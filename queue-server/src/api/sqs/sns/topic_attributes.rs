//! The attributes of a topic, and the actions that edit its policy. As for a queue, the policy is
//! stored and returned, not enforced.

use serde_json::{Map, Value, json};
use tercet_proto::queue::v1::*;
use tercet_queue_core::limits::{
    MAX_MESSAGE_BYTES_LOWER_BOUND, MAX_MESSAGE_BYTES_UPPER_BOUND, MAX_PUBLICATION_BYTES_DEFAULT,
};
use tercet_queue_core::{Refusal, is_fifo};
use tercet_queue_directory::Permission;

use super::{AttributeError, SnsParams, invalid, parse_topic, store, stored, unless_refused};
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
        attributes.extend([
            ("TopicArn", self.arn_of(&topic)),
            ("Owner", ACCOUNT.to_owned()),
            (
                "SubscriptionsConfirmed",
                (topic.subscriptions - topic.pending - topic.cancelled).to_string(),
            ),
            ("SubscriptionsPending", topic.pending.to_string()),
            ("SubscriptionsDeleted", topic.cancelled.to_string()),
            ("EffectiveDeliveryPolicy", effective.to_string()),
        ]);
        Ok(json!({"Attributes": attributes}))
    }

    pub(super) async fn set_topic_attributes(&self, params: SnsParams) -> SqsResult<()> {
        let mut change = SetTopicAttributesRequest { topic: params.topic()?, ..Default::default() };
        self.authorize(Permission::Manage, &change.topic)?;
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
        let one_of = |values: [&str; 2]| match values.iter().position(|valid| *valid == value) {
            Some(index) => Ok(index == 1),
            None => Err(format!("Must be {}", values.join(" or "))),
        };
        let is_number_in = |range: std::ops::RangeInclusive<u32>| {
            let number = value.parse().ok().filter(|number| range.contains(number));
            number.ok_or_else(|| {
                format!("Must be an integer between {} and {}", range.start(), range.end())
            })
        };
        let feedback = ["HTTP", "SQS", "Lambda", "Firehose", "Application"]
            .iter()
            .find_map(|protocol| name.strip_prefix(protocol));
        match (name, feedback.unwrap_or_default()) {
            (CONTENT_DEDUPLICATION | THROUGHPUT_SCOPE, _) if !is_fifo(&change.topic) => {
                return Err("Only a FIFO topic has it".into());
            }
            (CONTENT_DEDUPLICATION, _) => {
                set.content_dedup = Some(parse_bool(value).ok_or("Must be true or false")?);
                return Ok(());
            }
            (THROUGHPUT_SCOPE, _) => set.dedup_per_group = Some(one_of(["Topic", "MessageGroup"])?),
            (MAX_SIZE, _) => {
                set.max_message_bytes = Some(is_number_in(
                    MAX_MESSAGE_BYTES_LOWER_BOUND..=MAX_MESSAGE_BYTES_UPPER_BOUND,
                )?);
            }
            (SIGNATURE_VERSION, _) if one_of(["1", "2"])? => {
                set.set_signature(SignatureVersion::Sha256);
            }
            (SIGNATURE_VERSION, _) => set.set_signature(SignatureVersion::Sha1),
            ("TracingConfig", _) => drop(one_of(["PassThrough", "Active"])?),
            (POLICY, _) => {
                drop(decode_json::<Value>(value.as_bytes()).map_err(|_| "Failed to parse JSON")?);
            }
            (DISPLAY_NAME, _) if value.chars().count() > MAX_DISPLAY_NAME_CHARS => {
                return Err("Must have at most 100 characters".into());
            }
            ("ArchivePolicy", _) if matches!(value, "" | "{}") => return Ok(()),
            ("ArchivePolicy", _) => {
                return Err("Tercet does not archive the messages of topics".into());
            }
            (_, "SuccessFeedbackSampleRate") if !value.is_empty() => drop(is_number_in(0..=100)?),
            (DISPLAY_NAME | KMS_KEY | delivery_policy::ATTRIBUTE, _)
            | (
                _,
                "SuccessFeedbackSampleRate" | "SuccessFeedbackRoleArn" | "FailureFeedbackRoleArn",
            ) => {}
            _ => return Err(AttributeError::Name),
        }
        self.check_protections(|wanted| if wanted == name { value } else { "" })
            .map_err(|error| error.message)?;
        store((&mut set.metadata, &mut change.remove_metadata), name, value);
        delivery_policy::of_topic(&set.metadata)?;
        Ok(())
    }

    /// Whether the change would give any attribute another value.
    pub(super) fn changes_topic(
        &self,
        current: &GetTopicReply,
        change: SetTopicAttributesRequest,
    ) -> bool {
        let (mut before, set) =
            (current.attributes.clone().unwrap_or_default(), change.attributes.unwrap_or_default());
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
        let (current, changed) = (self.topic_settings(current), self.topic_settings(&changed));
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
        settings.extend(
            attributes
                .metadata
                .iter()
                .filter_map(|(key, value)| Some((key.strip_prefix(&prefix)?, value.clone()))),
        );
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
            None => params.statement("SNS", arn).map(|statement| statements.push(statement)),
        })
        .await
    }

    pub(super) async fn remove_topic_permission(&self, params: PermissionParams) -> SqsResult<()> {
        self.edit_topic_policy(&params, |statements, position, _| {
            position.map(|position| statements.remove(position));
            Ok(())
        })
        .await
    }

    /// `edit` gets the statements, the position of the one with the label, and the topic's ARN.
    async fn edit_topic_policy(
        &self,
        params: &PermissionParams,
        edit: impl Fn(&mut Vec<Value>, Option<usize>, &str) -> SqsResult<()> + Sync,
    ) -> SqsResult<()> {
        let (topic, label) =
            (parse_topic("TopicArn", params.topic_arn.get())?, params.label.required("Label")?);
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
            if unless_refused(self.call(request).await, Refusal::MetadataChanged)?.is_some() {
                return Ok(());
            }
        }
        Err(SqsErrorKind::ServiceUnavailable.because("The policy keeps changing. Try again."))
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

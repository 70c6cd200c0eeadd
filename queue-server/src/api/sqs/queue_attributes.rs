//! GetQueueAttributes and SetQueueAttributes: the mapping between the queue attributes of SQS and
//! those of the service. An SQS attribute without a counterpart in the service is kept in the
//! queue's metadata, under `sqs:NAME`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tercet_proto::queue::v1::*;
use tercet_queue_core::is_fifo;
use tercet_queue_directory::Permission;

use super::actions::SqsCall;
use super::errors::{SqsError, SqsErrorKind, SqsResult, echo};
use super::ids::queue_in_arn;
use super::params::{Entries, Scalar, texts};
use super::request::decode_json;
use crate::config::Protection;
use crate::service::{
    ALLOW_POLICY_FORM, Denials, POLICY_FORM, allows_dead_letters, is_malformed_allow_policy,
    is_malformed_policy,
};

pub(super) const MAX_MESSAGE_BYTES: u32 = 1_048_576;
pub(super) const MAX_VISIBILITY_S: u32 = 43_200;
pub(super) const MAX_DELAY_S: u32 = 900;
pub(super) const MAX_WAIT_S: u32 = 20;

const CONTENT_DEDUPLICATION: &str = "ContentBasedDeduplication";
const THROUGHPUT_LIMIT: &str = "FifoThroughputLimit";
const ALLOW_POLICY: &str = "RedriveAllowPolicy";
/// The member of a `RedrivePolicy`. It is kept as it was written.
pub(super) const TARGET_ARN: &str = "deadLetterTargetArn";
pub(super) const POLICY: &str = "Policy";
pub(super) const KMS_KEY: &str = "KmsMasterKeyId";
const KMS_PERIOD: &str = "KmsDataKeyReusePeriodSeconds";
const KMS_PERIOD_DEFAULT: &str = "300";
const MANAGED_SSE: &str = "SqsManagedSseEnabled";

/// SQS attributes by name, with their values as text.
pub(super) type AttributeTexts<'a> = BTreeMap<&'a str, String>;

pub(super) fn metadata_key(attribute: &str) -> String {
    format!("sqs:{attribute}")
}

/// An attribute from the metadata; empty if it is not set.
pub(super) fn stored_attribute<'a>(attributes: &'a QueueAttributes, name: &str) -> &'a str {
    attributes.metadata.get(&metadata_key(name)).map_or("", String::as_str)
}

pub(super) fn has_content_deduplication(attributes: &QueueAttributes) -> bool {
    stored_attribute(attributes, CONTENT_DEDUPLICATION) == "true"
}

pub(super) fn parse_bool(text: &str) -> Option<bool> {
    text.to_ascii_lowercase().parse().ok()
}

/// Policies are equal regardless of white space and the order of members.
pub(super) fn differs(left: &AttributeTexts<'_>, right: &AttributeTexts<'_>, name: &str) -> bool {
    parsed_value(left, name) != parsed_value(right, name)
}

/// The value of an attribute as JSON, or as a string if it is not valid JSON.
fn parsed_value(attributes: &AttributeTexts<'_>, name: &str) -> Value {
    let text = attributes.get(name).map_or("", String::as_str);
    serde_json::from_str(text).unwrap_or_else(|_| text.into())
}

/// A validated change of attributes.
#[derive(Default)]
pub(super) struct SqsAttributeChange {
    set: QueueAttributes,
    remove_metadata: Vec<String>,
}

impl SqsAttributeChange {
    /// Keeps an attribute in the queue's metadata. An empty value removes it.
    fn store(&mut self, name: &str, value: &str) {
        if value.is_empty() {
            self.remove_metadata.push(metadata_key(name));
        } else {
            self.set.metadata.insert(metadata_key(name), value.to_owned());
        }
    }

    pub(super) fn applied_to(&self, mut base: QueueAttributes) -> QueueAttributes {
        let set = self.set.clone();
        base.metadata.retain(|key, _| !self.remove_metadata.contains(key));
        base.metadata.extend(set.metadata);

        QueueAttributes {
            lease_s: set.lease_s.or(base.lease_s),
            delay_s: set.delay_s.or(base.delay_s),
            poll_wait_s: set.poll_wait_s.or(base.poll_wait_s),
            retention_s: set.retention_s.or(base.retention_s),
            max_message_bytes: set.max_message_bytes.or(base.max_message_bytes),
            dedup_per_group: set.dedup_per_group.or(base.dedup_per_group),
            dead_letter: set.dead_letter.or(base.dead_letter),
            ..base
        }
    }

    /// Validates one attribute and adds it to this change.
    fn add(&mut self, queue: &str, name: &str, value: &str) -> SqsResult<()> {
        match name {
            "VisibilityTimeout" => {
                self.set.lease_s = Some(number_attribute(name, value, 0..=MAX_VISIBILITY_S)?);
            }
            "DelaySeconds" => {
                self.set.delay_s = Some(number_attribute(name, value, 0..=MAX_DELAY_S)?);
            }
            "ReceiveMessageWaitTimeSeconds" => {
                self.set.poll_wait_s = Some(number_attribute(name, value, 0..=MAX_WAIT_S)?);
            }
            "MessageRetentionPeriod" => {
                self.set.retention_s = Some(number_attribute(name, value, 60..=1_209_600)?);
            }
            "MaximumMessageSize" => {
                self.set.max_message_bytes =
                    Some(number_attribute(name, value, 1_024..=MAX_MESSAGE_BYTES)?);
            }
            "RedrivePolicy" => {
                let (policy, target_arn) = parse_redrive_policy(value)?;
                self.set.dead_letter = Some(policy);
                self.store(TARGET_ARN, &target_arn);
            }
            ALLOW_POLICY => {
                check_allow_policy(value)?;
                self.store(name, value);
            }
            POLICY => {
                decode_json::<Value>(value.as_bytes()).map_err(|_| invalid_attribute(name, ""))?;
                self.store(name, value);
            }
            KMS_KEY => self.store(name, value),
            KMS_PERIOD => {
                self.store(name, &number_attribute(name, value, 60..=86_400)?.to_string());
            }
            MANAGED_SSE => self.store(name, &bool_attribute(name, value)?.to_string()),
            "DeduplicationScope" | THROUGHPUT_LIMIT if !is_fifo(queue) => {
                return Err(SqsErrorKind::InvalidAttributeName.because(format!(
                    "You can specify the {name} only when FifoQueue is set to true."
                )));
            }
            _ if is_fifo(queue) => self.add_fifo_attribute(name, value)?,
            _ => return Err(unknown_attribute(name)),
        }
        Ok(())
    }

    /// As [`Self::add`], for the attributes that only a FIFO queue has.
    fn add_fifo_attribute(&mut self, name: &str, value: &str) -> SqsResult<()> {
        match name {
            "FifoQueue" if bool_attribute(name, value)? => {}
            "FifoQueue" => {
                return Err(invalid_attribute(name, "Modifying queue type is not supported."));
            }
            CONTENT_DEDUPLICATION => self.store(name, &bool_attribute(name, value)?.to_string()),
            "DeduplicationScope" if ["queue", "messageGroup"].contains(&value) => {
                self.set.dedup_per_group = Some(value == "messageGroup");
            }
            THROUGHPUT_LIMIT if ["perQueue", "perMessageGroupId"].contains(&value) => {
                self.store(name, value);
            }
            "DeduplicationScope" | THROUGHPUT_LIMIT => return Err(invalid_attribute(name, "")),
            _ => return Err(unknown_attribute(name)),
        }
        Ok(())
    }

    /// A queue has either a KMS key or SQS-managed encryption, so setting one of them clears the
    /// other.
    fn choose_encryption(&mut self) -> SqsResult<()> {
        let has_key = !stored_attribute(&self.set, KMS_KEY).is_empty();
        let has_managed_sse = stored_attribute(&self.set, MANAGED_SSE) == "true";
        match (has_key, has_managed_sse) {
            (true, true) => {
                return Err(SqsErrorKind::InvalidAttributeName.because(
                    "You can use one type of server-side encryption (SSE) at one time. You can \
                     either enable KMS SSE or SQS SSE.",
                ));
            }
            (true, false) => self.store(MANAGED_SSE, "false"),
            (false, true) => self.store(KMS_KEY, ""),
            (false, false) => {}
        }
        Ok(())
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct GetAttributesParams {
    pub(super) queue_url: Option<String>,
    attribute_names: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct SetAttributesParams {
    pub(super) queue_url: Option<String>,
    attributes: Entries<Scalar>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct AttributesResult {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    attributes: AttributeTexts<'static>,
}

impl SqsCall<'_> {
    pub(super) async fn get_queue_attributes(
        &self,
        queue: &str,
        params: GetAttributesParams,
    ) -> SqsResult<AttributesResult> {
        let names = texts(&params.attribute_names);
        let reply = self.call(GetQueueRequest { queue: queue.to_owned() }).await?;
        let mut attributes = self.settings(queue, &reply.attributes.unwrap_or_default());

        // Without a KMS key, the default reuse period is not reported.
        if attributes[KMS_KEY].is_empty() && attributes[KMS_PERIOD] == KMS_PERIOD_DEFAULT {
            attributes.insert(KMS_PERIOD, String::new());
        }

        let counters = reply.counters.unwrap_or_default();
        attributes.extend([
            ("QueueArn", self.queue_arn(queue)),
            ("CreatedTimestamp", (reply.created_ms / 1_000).to_string()),
            ("LastModifiedTimestamp", (reply.modified_ms / 1_000).to_string()),
            ("ApproximateNumberOfMessages", counters.visible.to_string()),
            ("ApproximateNumberOfMessagesNotVisible", counters.leased.to_string()),
            ("ApproximateNumberOfMessagesDelayed", counters.delayed.to_string()),
        ]);

        if let Some(name) =
            names.iter().find(|name| **name != "All" && !attributes.contains_key(**name))
        {
            return Err(unknown_attribute(name));
        }

        let wants_all = names.contains(&"All");
        attributes.retain(|name, value| !value.is_empty() && (wants_all || names.contains(name)));
        Ok(AttributesResult { attributes })
    }

    pub(super) async fn set_queue_attributes(
        &self,
        queue: &str,
        params: SetAttributesParams,
    ) -> SqsResult<()> {
        let given = params.attributes.texts();
        if given.is_empty() {
            return Err(SqsError::missing("Attribute.Name"));
        }

        let current = self.read_attributes(queue).await?;
        let SqsAttributeChange { set, remove_metadata } =
            self.parse_change(queue, &given, &current).await?;

        let request = SetQueueAttributesRequest {
            queue: queue.to_owned(),
            attributes: Some(set),
            remove_metadata,
            ..Default::default()
        };
        self.call(request).await?;
        Ok(())
    }

    /// The current values of all attributes that can be set on this queue. An attribute that has
    /// neither a value nor a default is an empty text.
    fn settings(&self, queue: &str, attributes: &QueueAttributes) -> AttributeTexts<'static> {
        let mut settings = BTreeMap::from([
            ("VisibilityTimeout", attributes.lease_s().to_string()),
            ("DelaySeconds", attributes.delay_s().to_string()),
            ("ReceiveMessageWaitTimeSeconds", attributes.poll_wait_s().to_string()),
            ("MessageRetentionPeriod", attributes.retention_s().to_string()),
            ("MaximumMessageSize", attributes.max_message_bytes().to_string()),
            ("RedrivePolicy", self.redrive_policy(attributes)),
            stored_or(attributes, ALLOW_POLICY, ""),
            stored_or(attributes, POLICY, ""),
            stored_or(attributes, KMS_KEY, ""),
            stored_or(attributes, KMS_PERIOD, KMS_PERIOD_DEFAULT),
            stored_or(attributes, MANAGED_SSE, "true"),
        ]);

        if is_fifo(queue) {
            let scope = if attributes.dedup_per_group() { "messageGroup" } else { "queue" };
            settings.extend([
                ("FifoQueue", "true".to_owned()),
                ("DeduplicationScope", scope.to_owned()),
                stored_or(attributes, CONTENT_DEDUPLICATION, "false"),
                stored_or(attributes, THROUGHPUT_LIMIT, "perQueue"),
            ]);
        }
        settings
    }

    /// The attribute `RedrivePolicy`. It is empty without a dead-letter queue, and for a policy
    /// that goes by age, which SQS cannot express.
    fn redrive_policy(&self, attributes: &QueueAttributes) -> String {
        let Some(policy) = &attributes.dead_letter else { return String::new() };
        if policy.count() == DeadLetterCount::Age || policy.queue.is_empty() {
            return String::new();
        }

        let target =
            self.queue_arn_as(Some(stored_attribute(attributes, TARGET_ARN)), &policy.queue);
        json!({TARGET_ARN: target, "maxReceiveCount": policy.max_times}).to_string()
    }

    /// For a CreateQueue of a queue that already exists: fails if an attribute in the request
    /// differs from its current value.
    pub(super) fn check_same_attributes(
        &self,
        queue: &str,
        given: &AttributeTexts<'_>,
        current: &QueueAttributes,
        wanted: &QueueAttributes,
    ) -> SqsResult<()> {
        let [current, wanted] = [current, wanted].map(|attributes| {
            // Two ARNs with the same name are the same queue.
            let mut attributes = attributes.clone();
            attributes.metadata.remove(&metadata_key(TARGET_ARN));
            self.settings(queue, &attributes)
        });

        match given.keys().find(|name| differs(&current, &wanted, name)) {
            None => Ok(()),
            Some(name) => Err(SqsErrorKind::QueueNameExists.because(format!(
                "A queue already exists with the same name and a different value for attribute \
                 {name}"
            ))),
        }
    }

    /// Refuses a security attribute that Tercet would not enforce, unless the operator has chosen
    /// to ignore it. `value` returns an attribute of a queue or a topic, or an empty text.
    pub(super) fn check_protections<'v>(&self, value: impl Fn(&str) -> &'v str) -> SqsResult<()> {
        let ignored = &self.service.node().ignored_protections;

        if !value(KMS_KEY).is_empty() && !ignored.contains(&Protection::KmsKey) {
            let limitation = "encrypts all messages, but not with keys of KMS";
            return Err(unenforced_protection(KMS_KEY, limitation, "kms-key"));
        }

        if is_malformed_policy(value(POLICY)) {
            return Err(invalid_attribute(POLICY, POLICY_FORM));
        }
        if Denials::of(value(POLICY)).has_others && !ignored.contains(&Protection::DenyPolicy) {
            let limitation = "enforces no Deny statement but the one for aws:SecureTransport false";
            return Err(unenforced_protection(POLICY, limitation, "deny-policy"));
        }
        Ok(())
    }

    /// Validates the `given` attributes, each by itself and together with the `current` ones.
    pub(super) async fn parse_change(
        &self,
        queue: &str,
        given: &AttributeTexts<'_>,
        current: &QueueAttributes,
    ) -> SqsResult<SqsAttributeChange> {
        let mut change = SqsAttributeChange::default();
        for (name, value) in given {
            change.add(queue, name, value)?;
        }
        change.choose_encryption()?;
        self.check_protections(|name| stored_attribute(&change.set, name))?;

        let changed_attributes = change.applied_to(current.clone());
        if stored_attribute(&changed_attributes, THROUGHPUT_LIMIT) == "perMessageGroupId"
            && !changed_attributes.dedup_per_group()
        {
            let reason = "perMessageGroupId requires the DeduplicationScope messageGroup.";
            return Err(invalid_attribute(THROUGHPUT_LIMIT, reason));
        }

        if let (Some(policy), Some(text)) = (&change.set.dead_letter, given.get("RedrivePolicy"))
            && !policy.queue.is_empty()
            // A caller without this permission can only repeat the creation of a queue that has
            // this policy.
            && self.caller.may(Permission::Manage, queue)
        {
            self.check_dead_letter_target(queue, &policy.queue, text).await?;
        }
        Ok(change)
    }

    async fn check_dead_letter_target(
        &self,
        source: &str,
        target: &str,
        policy: &str,
    ) -> SqsResult<()> {
        self.authorize_grant(Permission::Send, target)?;
        let attributes = self.read_attributes(target).await.map_err(|error| {
            error.or_if_no_queue(|| {
                invalid_redrive_policy(policy, "Dead letter target does not exist.")
            })
        })?;

        if is_fifo(source) != is_fifo(target) {
            let reason = "Dead-letter queue must be same type of queue as the source.";
            return Err(invalid_redrive_policy(policy, reason));
        }

        if !allows_dead_letters(stored_attribute(&attributes, ALLOW_POLICY), Some(source)) {
            let reason =
                "The RedriveAllowPolicy of the dead letter target does not allow this queue.";
            return Err(invalid_redrive_policy(policy, reason));
        }
        Ok(())
    }
}

/// The name and the value of an attribute from the metadata, with `default` if it is not set.
fn stored_or(
    attributes: &QueueAttributes,
    name: &'static str,
    default: &str,
) -> (&'static str, String) {
    let value = stored_attribute(attributes, name);
    (name, if value.is_empty() { default.to_owned() } else { value.to_owned() })
}

fn number_attribute(name: &str, value: &str, range: RangeInclusive<u32>) -> SqsResult<u32> {
    match value.parse() {
        Ok(number) if range.contains(&number) => Ok(number),
        _ => Err(invalid_attribute(name, "")),
    }
}

fn bool_attribute(name: &str, value: &str) -> SqsResult<bool> {
    parse_bool(value).ok_or_else(|| invalid_attribute(name, ""))
}

/// Returns the policy and the ARN of its queue. An empty string yields a policy without a queue,
/// which removes the current policy.
fn parse_redrive_policy(text: &str) -> SqsResult<(DeadLetterPolicy, String)> {
    if text.is_empty() {
        return Ok(Default::default());
    }

    let Entries(members): Entries<Value> = decode_json(text.as_bytes())
        .map_err(|_| invalid_redrive_policy(text, "Redrive policy is not a valid JSON map."))?;
    let target = redrive_policy_member(text, &members, TARGET_ARN)?;
    let count = redrive_policy_member(text, &members, "maxReceiveCount")?;

    let Ok(max_times @ 1..=1_000) = count.parse::<u32>() else {
        let reason = format!(
            "Invalid value for maxReceiveCount: {}, valid values are from 1 to 1000 both \
             inclusive.",
            echo(&count)
        );
        return Err(invalid_redrive_policy(text, &reason));
    };
    let Some(queue) = queue_in_arn(&target) else {
        return Err(invalid_redrive_policy(text, "Invalid value for deadLetterTargetArn."));
    };

    let policy = DeadLetterPolicy {
        queue: queue.into(),
        count: DeadLetterCount::Received.into(),
        max_times,
    };
    Ok((policy, target))
}

/// The mandatory member `name`. `policy` is the whole text, which the error quotes.
fn redrive_policy_member(
    policy: &str,
    members: &BTreeMap<String, Value>,
    name: &str,
) -> SqsResult<String> {
    if let Some(member) = members.get(name)
        && let Ok(Scalar(text)) = Scalar::try_from(member.clone())
    {
        return Ok(text);
    }

    let reason = format!("Redrive policy does not contain mandatory attribute: {name}.");
    Err(invalid_redrive_policy(policy, &reason))
}

/// Checks the form of a `RedriveAllowPolicy`, and that its sources are the ARNs of queues.
fn check_allow_policy(text: &str) -> SqsResult<()> {
    let policy: Value = decode_json(text.as_bytes()).map_err(|_| invalid_allow_policy(text))?;
    let mut arns = policy["sourceQueueArns"].as_array().into_iter().flatten();
    let has_bad_arn = arns.any(|arn| arn.as_str().and_then(queue_in_arn).is_none());

    if has_bad_arn || is_malformed_allow_policy(text) {
        return Err(invalid_allow_policy(text));
    }
    Ok(())
}

fn invalid_redrive_policy(policy: &str, reason: &str) -> SqsError {
    SqsError::invalid_value("RedrivePolicy", policy, reason)
}

fn invalid_allow_policy(policy: &str) -> SqsError {
    SqsError::invalid_value(ALLOW_POLICY, policy, &format!("{ALLOW_POLICY_FORM}."))
}

fn unenforced_protection(name: &str, limitation: &str, setting: &str) -> SqsError {
    let reason = format!(
        "Tercet {limitation}. An operator can let it accept the attribute without effect, \
         with the setting --ignore {setting}."
    );
    invalid_attribute(name, &reason)
}

fn unknown_attribute(name: &str) -> SqsError {
    SqsErrorKind::InvalidAttributeName.because(format!("Unknown Attribute {}.", echo(name)))
}

fn invalid_attribute(name: &str, reason: &str) -> SqsError {
    let separator = if reason.is_empty() { "" } else { " Reason: " };
    SqsErrorKind::InvalidAttributeValue
        .because(format!("Invalid value for the parameter {name}.{separator}{reason}"))
}

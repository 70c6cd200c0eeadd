//! The attributes of a subscription.

use serde_json::{Map, Value, json};
use tercet_proto::queue::v1::subscription::Endpoint;
use tercet_proto::queue::v1::*;
use tercet_queue_core::is_fifo;
use tercet_queue_directory::Permission;

use super::{AttributeError, SnsParams, stored};
use crate::api::sqs::actions::SqsCall;
use crate::api::sqs::errors::{SqsError, SqsResult};
use crate::api::sqs::ids::queue_in_arn;
use crate::api::sqs::queue_attributes::{AttributeTexts, TARGET_ARN, differs, parse_bool};
use crate::api::sqs::request::decode_json;
use crate::service::convert::filter_scope;
use crate::sns::delivery_policy::{self, DeliveryPolicy};
use crate::sns::{links, metadata_key};

pub(super) const ENDPOINT: &str = "Endpoint";
pub(super) const PRINCIPAL: &str = "SubscriptionPrincipal";
const RAW_DELIVERY: &str = "RawMessageDelivery";
const FILTER_POLICY: &str = "FilterPolicy";
const FILTER_SCOPE: &str = "FilterPolicyScope";
const REDRIVE_POLICY: &str = "RedrivePolicy";

impl SqsCall<'_> {
    pub(super) async fn get_subscription_attributes(&self, params: SnsParams) -> SqsResult<Value> {
        let (topic, name) = params.subscription()?;
        let (subscription, topic) =
            (self.read_subscription(&topic, &name).await?, self.read_topic(&topic).await?);
        if subscription.state() == SubscriptionState::Cancelled {
            return Err(SqsError::no_subscription());
        }
        let (metadata, is_pushed) =
            (&subscription.metadata, matches!(subscription.endpoint, Some(Endpoint::Url(_))));
        let mut attributes = self.subscription_settings(&subscription);
        if subscription.filter_policy().is_empty() {
            attributes.remove(FILTER_SCOPE);
        }
        attributes.extend(self.subscription_summary(&self.arn_of(&topic), &name, &subscription));
        attributes.extend([
            (
                "PendingConfirmation",
                (subscription.state() == SubscriptionState::Pending).to_string(),
            ),
            (
                links::AUTHENTICATED,
                (!is_pushed || stored(metadata, links::AUTHENTICATED).is_some()).to_string(),
            ),
            (PRINCIPAL, stored(metadata, PRINCIPAL).unwrap_or_default().to_owned()),
        ]);
        if is_pushed && subscription.strategy() == RetryStrategy::DeliveryPolicy {
            let (strategy, of_topic) = (
                tercet_queue_core::RetryStrategy::DeliveryPolicy,
                topic.attributes.unwrap_or_default().metadata,
            );
            attributes.insert(
                "EffectiveDeliveryPolicy",
                json!(DeliveryPolicy::effective(strategy, metadata, &of_topic)).to_string(),
            );
        }
        attributes.retain(|_, value| !value.is_empty());
        Ok(json!({"Attributes": attributes}))
    }

    /// Writes only the given attribute, so that concurrent calls do not undo each other.
    pub(super) async fn set_subscription_attributes(&self, params: SnsParams) -> SqsResult<()> {
        let ((topic, name), (attribute, value)) = (params.subscription()?, params.attribute());
        self.authorize(Permission::Subscribe, &topic)?;
        let mut changed = self.read_subscription(&topic, &name).await?;
        self.apply_subscription_attributes(
            &mut changed,
            &[(attribute, value.to_owned())].into(),
            AttributeError::of_one,
        )?;
        let mut request = SetSubscriptionRequest { topic, name, ..Default::default() };
        let set = request.subscription.insert(Subscription::default());
        let mut stored_name = attribute;
        match attribute {
            RAW_DELIVERY => set.format = changed.format,
            FILTER_POLICY => set.filter_policy = changed.filter_policy,
            FILTER_SCOPE => set.filter_scope = changed.filter_scope,
            REDRIVE_POLICY => {
                (set.dead_letter_queue, request.set_dead_letter_queue) =
                    (changed.dead_letter_queue, true);
                stored_name = TARGET_ARN;
            }
            delivery_policy::ATTRIBUTE => set.strategy = changed.strategy,
            _ => {}
        }
        let key = metadata_key(stored_name);
        match changed.metadata.remove(&key) {
            Some(value) => set.metadata.extend([(key, value)]),
            None => request.remove_metadata.push(key),
        }
        self.call(request).await?;
        Ok(())
    }

    /// Validates attributes, and sets them in a complete subscription.
    pub(super) fn apply_subscription_attributes(
        &self,
        subscription: &mut Subscription,
        given: &AttributeTexts<'_>,
        to_error: impl Fn(AttributeError, &str) -> SqsError,
    ) -> SqsResult<()> {
        for (name, value) in given {
            set_attribute(subscription, name, value).map_err(|error| to_error(error, name))?;
        }
        if !subscription.dead_letter_queue.is_empty() && given.contains_key(REDRIVE_POLICY) {
            self.authorize(Permission::Send, &subscription.dead_letter_queue)?;
        }
        let name = if given.contains_key(FILTER_POLICY) { FILTER_POLICY } else { FILTER_SCOPE };
        let checked = filter_scope(subscription.filter_scope())
            .unwrap_or_default()
            .check_policy(subscription.filter_policy());
        checked.map(drop).map_err(|reason| to_error(reason.into(), name))
    }

    /// Whether any of the given attributes has another value in the subscription.
    pub(super) fn changes_subscription(
        &self,
        current: &Subscription,
        given: &AttributeTexts<'_>,
    ) -> SqsResult<bool> {
        let mut changed = current.clone();
        for (name, value) in given {
            set_attribute(&mut changed, name, value).map_err(|error| error.of_many(name))?;
        }
        let (current, changed) =
            (self.subscription_settings(current), self.subscription_settings(&changed));
        Ok(given.keys().any(|name| differs(&current, &changed, name)))
    }

    /// The values of the attributes that can be set. An absent one is empty.
    fn subscription_settings(&self, subscription: &Subscription) -> AttributeTexts<'static> {
        let Subscription { metadata, dead_letter_queue, .. } = subscription;
        let scope = if subscription.filter_scope() == FilterScope::Body {
            "MessageBody"
        } else {
            "MessageAttributes"
        };
        let target = (!dead_letter_queue.is_empty())
            .then(|| self.queue_arn_as(stored(metadata, TARGET_ARN), dead_letter_queue));
        AttributeTexts::from([
            (RAW_DELIVERY, (subscription.format() != ContentFormat::Sns).to_string()),
            (FILTER_POLICY, subscription.filter_policy().to_owned()),
            (FILTER_SCOPE, scope.to_owned()),
            (
                REDRIVE_POLICY,
                target.map(|arn| json!({TARGET_ARN: arn}).to_string()).unwrap_or_default(),
            ),
            (
                delivery_policy::ATTRIBUTE,
                stored(metadata, delivery_policy::ATTRIBUTE).unwrap_or_default().to_owned(),
            ),
        ])
    }
}

fn set_attribute(
    subscription: &mut Subscription,
    name: &str,
    value: &str,
) -> Result<(), AttributeError> {
    let is_empty = value.is_empty()
        || serde_json::from_str::<Map<_, _>>(value).is_ok_and(|policy| policy.is_empty());
    let mut store = |name, value: &str| match is_empty {
        true => subscription.metadata.remove(&metadata_key(name)),
        false => subscription.metadata.insert(metadata_key(name), value.to_owned()),
    };
    match name {
        RAW_DELIVERY => subscription.set_format(match parse_bool(value) {
            Some(true) => ContentFormat::SnsRaw,
            Some(false) => ContentFormat::Sns,
            None => return Err(format!("Invalid value [{value}]. Must be true or false.").into()),
        }),
        FILTER_POLICY => {
            subscription.filter_policy =
                Some(if is_empty { String::new() } else { value.to_owned() });
        }
        FILTER_SCOPE => {
            subscription.set_filter_scope(match value {
                "MessageAttributes" => FilterScope::Attributes,
                "MessageBody" => FilterScope::Body,
                _ => return Err(format!(
                    "Invalid value [{value}]. Please use either MessageBody or MessageAttributes"
                )
                .into()),
            });
        }
        REDRIVE_POLICY => {
            let policy: Value =
                decode_json(value.as_bytes()).map_err(|_| "failed to parse JSON.")?;
            let arn = policy[TARGET_ARN].as_str().unwrap_or_default();
            let queue = queue_in_arn(arn)
                .or(is_empty.then_some(""))
                .ok_or("deadLetterTargetArn is an invalid arn")?;
            if matches!(&subscription.endpoint, Some(Endpoint::Queue(own)) if !is_empty && is_fifo(own) != is_fifo(queue))
            {
                return Err(
                    "the dead-letter queue must be a FIFO queue exactly if the endpoint is one"
                        .into(),
                );
            }
            store(TARGET_ARN, arn);
            queue.clone_into(&mut subscription.dead_letter_queue);
        }
        delivery_policy::ATTRIBUTE => {
            store(name, value);
            // A rate limit alone must not cut a day of retries down to the minute of SNS.
            if delivery_policy::of_subscription(&subscription.metadata)?.has_retries() {
                subscription.set_strategy(RetryStrategy::DeliveryPolicy);
            }
        }
        "ReplayPolicy" | "SubscriptionRoleArn" if is_empty => {}
        "ReplayPolicy" | "SubscriptionRoleArn" => {
            return Err("Tercet has no archives and no Firehose".into());
        }
        _ => return Err(AttributeError::Name),
    }
    Ok(())
}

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
        let subscription = self.read_subscription(&topic, &name).await?;
        let topic = self.read_topic(&topic).await?;
        if subscription.state() == SubscriptionState::Cancelled {
            return Err(SqsError::no_subscription());
        }

        let mut attributes = self.subscription_settings(&subscription);
        if subscription.filter_policy().is_empty() {
            attributes.remove(FILTER_SCOPE);
        }
        attributes.extend(self.subscription_summary(&self.arn_of(&topic), &name, &subscription));

        let metadata = &subscription.metadata;
        let is_pushed = matches!(subscription.endpoint, Some(Endpoint::Url(_)));
        let is_pending = subscription.state() == SubscriptionState::Pending;
        let is_authenticated = !is_pushed || stored(metadata, links::AUTHENTICATED).is_some();
        attributes.extend([
            ("PendingConfirmation", is_pending.to_string()),
            (links::AUTHENTICATED, is_authenticated.to_string()),
            (PRINCIPAL, stored(metadata, PRINCIPAL).unwrap_or_default().to_owned()),
        ]);

        if is_pushed && subscription.strategy() == RetryStrategy::DeliveryPolicy {
            let strategy = tercet_queue_core::RetryStrategy::DeliveryPolicy;
            let topic_metadata = topic.attributes.unwrap_or_default().metadata;
            let policy = DeliveryPolicy::effective(strategy, metadata, &topic_metadata);
            attributes.insert("EffectiveDeliveryPolicy", json!(policy).to_string());
        }

        attributes.retain(|_, value| !value.is_empty());
        Ok(json!({"Attributes": attributes}))
    }

    /// Writes only the given attribute, so that concurrent calls do not undo each other.
    pub(super) async fn set_subscription_attributes(&self, params: SnsParams) -> SqsResult<()> {
        let (topic, name) = params.subscription()?;
        let (attribute, value) = params.attribute();
        self.authorize(Permission::Subscribe, &topic).await?;

        // The attribute is validated together with the rest of the subscription.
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
                set.dead_letter_queue = changed.dead_letter_queue;
                request.set_dead_letter_queue = true;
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
            self.authorize_grant(Permission::Send, &subscription.dead_letter_queue)?;
        }

        let name = if given.contains_key(FILTER_POLICY) { FILTER_POLICY } else { FILTER_SCOPE };
        let scope = filter_scope(subscription.filter_scope()).unwrap_or_default();
        scope
            .check_policy(subscription.filter_policy())
            .map_err(|reason| to_error(AttributeError::value(reason), name))?;
        Ok(())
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

        let current = self.subscription_settings(current);
        let changed = self.subscription_settings(&changed);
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
        let redrive_policy = if dead_letter_queue.is_empty() {
            String::new()
        } else {
            let arn = self.queue_arn_as(stored(metadata, TARGET_ARN), dead_letter_queue);
            json!({TARGET_ARN: arn}).to_string()
        };
        let delivery_policy = stored(metadata, delivery_policy::ATTRIBUTE).unwrap_or_default();

        AttributeTexts::from([
            (RAW_DELIVERY, (subscription.format() != ContentFormat::Sns).to_string()),
            (FILTER_POLICY, subscription.filter_policy().to_owned()),
            (FILTER_SCOPE, scope.to_owned()),
            (REDRIVE_POLICY, redrive_policy),
            (delivery_policy::ATTRIBUTE, delivery_policy.to_owned()),
        ])
    }
}

fn set_attribute(
    subscription: &mut Subscription,
    name: &str,
    value: &str,
) -> Result<(), AttributeError> {
    let is_empty = is_empty_policy(value);
    match name {
        RAW_DELIVERY => {
            let Some(is_raw) = parse_bool(value) else {
                let reason = format!("Invalid value [{value}]. Must be true or false.");
                return Err(AttributeError::Value(reason));
            };
            subscription.set_format(if is_raw {
                ContentFormat::SnsRaw
            } else {
                ContentFormat::Sns
            });
        }
        FILTER_POLICY => {
            subscription.filter_policy =
                Some(if is_empty { String::new() } else { value.to_owned() });
        }
        FILTER_SCOPE => subscription.set_filter_scope(parse_filter_scope(value)?),
        REDRIVE_POLICY => set_redrive_policy(subscription, value, is_empty)?,
        delivery_policy::ATTRIBUTE => set_delivery_policy(subscription, value, is_empty)?,
        "ReplayPolicy" | "SubscriptionRoleArn" if is_empty => {}
        "ReplayPolicy" | "SubscriptionRoleArn" => {
            return Err(AttributeError::value("Tercet has no archives and no Firehose"));
        }
        _ => return Err(AttributeError::Name),
    }
    Ok(())
}

/// Clients remove a policy by setting it to an empty text, or to `{}`.
fn is_empty_policy(value: &str) -> bool {
    value.is_empty()
        || serde_json::from_str::<Map<_, _>>(value).is_ok_and(|policy| policy.is_empty())
}

fn parse_filter_scope(value: &str) -> Result<FilterScope, AttributeError> {
    match value {
        "MessageAttributes" => Ok(FilterScope::Attributes),
        "MessageBody" => Ok(FilterScope::Body),
        _ => Err(AttributeError::Value(format!(
            "Invalid value [{value}]. Please use either MessageBody or MessageAttributes"
        ))),
    }
}

fn set_redrive_policy(
    subscription: &mut Subscription,
    value: &str,
    is_empty: bool,
) -> Result<(), AttributeError> {
    let policy: Value = decode_json(value.as_bytes())
        .map_err(|_| AttributeError::value("failed to parse JSON."))?;
    if is_empty {
        subscription.metadata.remove(&metadata_key(TARGET_ARN));
        subscription.dead_letter_queue.clear();
        return Ok(());
    }

    let arn = policy[TARGET_ARN].as_str().unwrap_or_default();
    let Some(queue) = queue_in_arn(arn) else {
        return Err(AttributeError::value("deadLetterTargetArn is an invalid arn"));
    };
    if let Some(Endpoint::Queue(endpoint)) = &subscription.endpoint
        && is_fifo(endpoint) != is_fifo(queue)
    {
        return Err(AttributeError::value(
            "the dead-letter queue must be a FIFO queue exactly if the endpoint is one",
        ));
    }

    subscription.metadata.insert(metadata_key(TARGET_ARN), arn.to_owned());
    queue.clone_into(&mut subscription.dead_letter_queue);
    Ok(())
}

fn set_delivery_policy(
    subscription: &mut Subscription,
    value: &str,
    is_empty: bool,
) -> Result<(), AttributeError> {
    let key = metadata_key(delivery_policy::ATTRIBUTE);
    if is_empty {
        subscription.metadata.remove(&key);
    } else {
        subscription.metadata.insert(key, value.to_owned());
    }

    // A policy with only a rate limit keeps the strategy. Otherwise it would cut a day of retries
    // down to SNS's default of one minute.
    if delivery_policy::of_subscription(&subscription.metadata)?.has_retries() {
        subscription.set_strategy(RetryStrategy::DeliveryPolicy);
    }
    Ok(())
}

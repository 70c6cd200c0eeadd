//! When a failed push is retried, and how fast a subscriber gets its pushes. CMQ's two strategies
//! are presets of the policy of SNS.
//!
//! ```text
//!  retries:  without delay | after the minimum | rising to the maximum | after the maximum
//! ```
//!
//! Source: "Amazon SNS message delivery retries" in the SNS Developer Guide.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tercet_queue_core::RetryStrategy;
use tercet_queue_core::limits::{BACKOFF_RETRIES, DECAY_RETRIES, MAX_POLICY_RETRIES};

use super::metadata_key;

/// The attribute of a topic or subscription.
pub(crate) const ATTRIBUTE: &str = "DeliveryPolicy";
/// The limit of one delay, and of all delays together.
const MAX_DELAY_S: u32 = 3_600;
const MAX_POLICY_BYTES: usize = 4_096;

type Metadata = BTreeMap<String, String>;

/// Why a delivery policy is invalid. Most of the texts are AWS's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PolicyError {
    #[error("It can have at most {MAX_POLICY_BYTES} bytes")]
    TooLarge,
    #[error(transparent)]
    NotAnObject(#[from] serde_json::Error),
    /// A member is unknown, or has the wrong type.
    #[error(transparent)]
    InvalidMember(#[from] serde_path_to_error::Error<serde_json::Error>),
    #[error("The delay targets must be between 1 and {MAX_DELAY_S}")]
    DelayOutOfRange,
    #[error("maxDelayTarget must be greater than or equal to minDelayTarget")]
    MaxDelayBelowMin,
    #[error("numRetries must be less than or equal to {MAX_POLICY_RETRIES}")]
    TooManyRetries,
    #[error(
        "numRetries must be greater than or equal to total of numMinDelayRetries, \
         numNoDelayRetries and numMaxDelayRetries"
    )]
    PhasesExceedRetries,
    #[error("Total maximum delay time must be less than or equal to {MAX_DELAY_S} seconds")]
    TotalDelayTooLong,
    #[error("headerContentType is no media type")]
    InvalidContentType,
    #[error("guaranteed is not supported")]
    Guaranteed,
}

/// The policy of a subscription. An absent part is that of its topic.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct DeliveryPolicy {
    healthy_retry_policy: Option<RetryPolicy>,
    /// AWS reports this and `guaranteed`, and has never given them an effect.
    sickly_retry_policy: (),
    throttle_policy: Option<ThrottlePolicy>,
    request_policy: Option<RequestPolicy>,
    guaranteed: bool,
}

/// The policy of a topic.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct TopicPolicy {
    http: HttpDefaults,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct HttpDefaults {
    default_healthy_retry_policy: RetryPolicy,
    disable_subscription_overrides: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    default_throttle_policy: Option<ThrottlePolicy>,
    default_request_policy: RequestPolicy,
}

/// The delay targets are in seconds.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct RetryPolicy {
    min_delay_target: u32,
    max_delay_target: u32,
    num_retries: u32,
    num_max_delay_retries: u32,
    num_no_delay_retries: u32,
    num_min_delay_retries: u32,
    backoff_function: BackoffFunction,
}

/// How the delay rises from the minimum to the maximum. AWS publishes only a plot of these, no
/// formulas.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum BackoffFunction {
    Linear,
    Arithmetic,
    Geometric,
    Exponential,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ThrottlePolicy {
    max_receives_per_second: Option<NonZeroU32>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct RequestPolicy {
    header_content_type: String,
}

impl Default for RequestPolicy {
    fn default() -> Self {
        Self { header_content_type: "text/plain; charset=UTF-8".to_owned() }
    }
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            min_delay_target: 20,
            max_delay_target: 20,
            num_retries: 3,
            num_max_delay_retries: 0,
            num_no_delay_retries: 0,
            num_min_delay_retries: 0,
            backoff_function: BackoffFunction::Linear,
        }
    }
}

impl RetryPolicy {
    /// The delay of the retry with this index, from 0, or `None` if there is no such retry. The
    /// phases must not have more retries than the policy; see [`Self::check`].
    fn delay(&self, retry: u32) -> Option<Duration> {
        if retry >= self.num_retries {
            return None;
        }
        if retry < self.num_no_delay_retries {
            return Some(Duration::ZERO);
        }

        // The retries from `rise_start` up to `rise_end` go from the minimum to the maximum.
        let rise_start = self.num_no_delay_retries + self.num_min_delay_retries;
        let rise_end = self.num_retries - self.num_max_delay_retries;
        if retry >= rise_end {
            return Some(Duration::from_secs(self.max_delay_target.into()));
        }
        if retry <= rise_start {
            return Some(Duration::from_secs(self.min_delay_target.into()));
        }

        let step = f64::from(retry - rise_start);
        let steps = f64::from(rise_end - rise_start - 1);
        let min = f64::from(self.min_delay_target);
        let max = f64::from(self.max_delay_target);
        let seconds = match self.backoff_function {
            BackoffFunction::Linear => min + (max - min) * step / steps,
            BackoffFunction::Arithmetic => min + (max - min) * (step / steps).powi(2),
            BackoffFunction::Geometric => min * (max / min).powf(step / steps),
            BackoffFunction::Exponential => {
                min + (max - min) * (step.exp2() - 1.0) / (steps.exp2() - 1.0)
            }
        };
        Some(Duration::from_secs_f64(seconds))
    }

    fn check(&self) -> Result<(), PolicyError> {
        if self.min_delay_target == 0 || self.max_delay_target > MAX_DELAY_S {
            return Err(PolicyError::DelayOutOfRange);
        }
        if self.min_delay_target > self.max_delay_target {
            return Err(PolicyError::MaxDelayBelowMin);
        }
        if self.num_retries > MAX_POLICY_RETRIES {
            return Err(PolicyError::TooManyRetries);
        }

        // The client chooses these numbers, so their sum could overflow.
        let phases =
            [self.num_no_delay_retries, self.num_min_delay_retries, self.num_max_delay_retries];
        if phases.into_iter().fold(0, u32::saturating_add) > self.num_retries {
            return Err(PolicyError::PhasesExceedRetries);
        }

        let total_delay: Duration = (0..).map_while(|retry| self.delay(retry)).sum();
        if total_delay > Duration::from_secs(MAX_DELAY_S.into()) {
            return Err(PolicyError::TotalDelayTooLong);
        }
        Ok(())
    }
}

impl RequestPolicy {
    fn check(&self) -> Result<(), PolicyError> {
        let is_valid = self.header_content_type.contains('/')
            && http::HeaderValue::from_str(&self.header_content_type).is_ok();
        if is_valid { Ok(()) } else { Err(PolicyError::InvalidContentType) }
    }
}

impl DeliveryPolicy {
    /// The policy that applies to a subscription. The strategy decides only the retries, and only
    /// if the subscription's own policy has none.
    pub(crate) fn effective(
        strategy: RetryStrategy,
        subscription: &Metadata,
        topic: &Metadata,
    ) -> Self {
        let defaults = of_topic(topic).unwrap_or_default().http;
        let own = if defaults.disable_subscription_overrides {
            Self::default()
        } else {
            of_subscription(subscription).unwrap_or_default()
        };

        let retries = match strategy {
            RetryStrategy::Backoff => RetryPolicy {
                min_delay_target: 10,
                num_retries: BACKOFF_RETRIES,
                ..RetryPolicy::default()
            },
            // Ten retries double the delay from 1 s to 512 s.
            RetryStrategy::ExponentialDecay => RetryPolicy {
                min_delay_target: 1,
                max_delay_target: 512,
                num_retries: DECAY_RETRIES,
                num_max_delay_retries: DECAY_RETRIES - 10,
                backoff_function: BackoffFunction::Exponential,
                ..RetryPolicy::default()
            },
            RetryStrategy::DeliveryPolicy => defaults.default_healthy_retry_policy,
        };

        Self {
            healthy_retry_policy: own.healthy_retry_policy.or(Some(retries)),
            throttle_policy: own.throttle_policy.or(defaults.default_throttle_policy),
            request_policy: own.request_policy.or(Some(defaults.default_request_policy)),
            ..own
        }
    }

    /// Whether the policy has its own schedule of retries.
    pub(crate) const fn has_retries(&self) -> bool {
        self.healthy_retry_policy.is_some()
    }

    /// The delay after a failed push, or `None` if it was the last.
    pub(crate) fn retry_delay(&self, failed_before: u32) -> Option<Duration> {
        self.healthy_retry_policy.unwrap_or_default().delay(failed_before)
    }

    /// The most pushes per second.
    pub(crate) fn max_rate(&self) -> Option<NonZeroU32> {
        self.throttle_policy?.max_receives_per_second
    }

    /// The retries and the rate, as a phrase for people.
    pub(crate) fn describe(&self) -> String {
        let delays_s: Vec<u64> =
            (0..).map_while(|retry| self.retry_delay(retry)).map(|delay| delay.as_secs()).collect();
        let retries = match delays_s[..] {
            [] => "no retry".to_owned(),
            [only] => format!("1 retry after {only} s"),
            [first, .., last] if first == last => {
                format!("{} retries, {first} s apart", delays_s.len())
            }
            [first, .., last] => format!("{} retries, {first} to {last} s apart", delays_s.len()),
        };

        match self.max_rate() {
            Some(rate) => format!("{retries}; at most {rate} per second"),
            None => retries,
        }
    }

    pub(crate) fn content_type(&self) -> String {
        self.request_policy.clone().unwrap_or_default().header_content_type
    }
}

/// The policy in the metadata of a subscription, or why it is invalid.
pub(crate) fn of_subscription(metadata: &Metadata) -> Result<DeliveryPolicy, PolicyError> {
    let policy: DeliveryPolicy = parse(metadata)?;

    if let Some(retry_policy) = &policy.healthy_retry_policy {
        retry_policy.check()?;
    }
    if let Some(request_policy) = &policy.request_policy {
        request_policy.check()?;
    }
    if policy.guaranteed {
        return Err(PolicyError::Guaranteed);
    }
    Ok(policy)
}

/// The policy in the metadata of a topic, or why it is invalid.
pub(crate) fn of_topic(metadata: &Metadata) -> Result<TopicPolicy, PolicyError> {
    let policy: TopicPolicy = parse(metadata)?;
    policy.http.default_healthy_retry_policy.check()?;
    policy.http.default_request_policy.check()?;
    Ok(policy)
}

/// A member that is `null` counts as absent.
fn parse<T: DeserializeOwned + Default>(metadata: &Metadata) -> Result<T, PolicyError> {
    let Some(text) = metadata.get(&metadata_key(ATTRIBUTE)) else { return Ok(T::default()) };
    if text.len() > MAX_POLICY_BYTES {
        return Err(PolicyError::TooLarge);
    }

    let mut value = Value::Object(serde_json::from_str(text)?);
    remove_nulls(&mut value);
    Ok(serde_path_to_error::deserialize(value)?)
}

fn remove_nulls(value: &mut Value) {
    if let Value::Object(members) = value {
        members.retain(|_, member| !member.is_null());
        members.values_mut().for_each(remove_nulls);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata(policy: &str) -> Metadata {
        [(metadata_key(ATTRIBUTE), policy.to_owned())].into()
    }

    fn delays_s(strategy: RetryStrategy, own: &str, topic: &str) -> Vec<u64> {
        let policy = DeliveryPolicy::effective(strategy, &metadata(own), &metadata(topic));
        (0..).map_while(|retry| policy.retry_delay(retry)).map(|delay| delay.as_secs()).collect()
    }

    #[test]
    fn the_strategies_of_cmq_are_presets() {
        assert_eq!(delays_s(RetryStrategy::Backoff, "{}", "{}"), [10, 15, 20]);
        let own = r#"{"healthyRetryPolicy": {"numRetries": 1}}"#;
        assert_eq!(delays_s(RetryStrategy::Backoff, own, "{}"), [20]);

        let decay = delays_s(RetryStrategy::ExponentialDecay, "{}", "{}");
        assert_eq!(decay[..11], [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 512]);
        assert_eq!((decay.len(), decay.iter().sum::<u64>() / 3_600), (176, 23));
    }

    #[test]
    fn a_subscription_overrides_its_topic_unless_that_forbids_it() {
        let own = r#"{"healthyRetryPolicy": {"minDelayTarget": 2, "maxDelayTarget": 6, "numRetries": 6,
            "numNoDelayRetries": 1, "numMinDelayRetries": 1, "numMaxDelayRetries": 1, "backoffFunction": null}}"#;
        let topic = |locks| {
            format!(
                r#"{{"http": {{"defaultHealthyRetryPolicy": {{"numRetries": 1}}, "disableSubscriptionOverrides": {locks}}}}}"#
            )
        };
        for (own, topic, expected) in [
            ("{}", "{}".to_owned(), &[20, 20, 20][..]),
            ("{}", topic(false), &[20]),
            (own, topic(false), &[0, 2, 2, 4, 6, 6]),
            (own, topic(true), &[20]),
        ] {
            assert_eq!(
                delays_s(RetryStrategy::DeliveryPolicy, own, &topic),
                expected,
                "{own} {topic}"
            );
        }
    }

    #[test]
    fn the_description_is_that_of_the_policy_in_effect() {
        let of_topic = r#"{"http": {"defaultHealthyRetryPolicy": {"numRetries": 1},
            "defaultThrottlePolicy": {"maxReceivesPerSecond": 5}}}"#;
        for (strategy, topic, expected) in [
            (RetryStrategy::DeliveryPolicy, "{}", "3 retries, 20 s apart"),
            (RetryStrategy::DeliveryPolicy, of_topic, "1 retry after 20 s; at most 5 per second"),
            (
                RetryStrategy::ExponentialDecay,
                of_topic,
                "176 retries, 1 to 512 s apart; at most 5 per second",
            ),
        ] {
            let policy = DeliveryPolicy::effective(strategy, &metadata("{}"), &metadata(topic));
            assert_eq!(policy.describe(), expected);
        }
    }

    #[test]
    fn invalid_policies_are_refused() {
        for retries in [
            r#""minDelayTarget": 0"#,
            r#""minDelayTarget": 21"#,
            r#""maxDelayTarget": 3601"#,
            r#""numRetries": 101"#,
            r#""numRetries": -1"#,
            r#""numNoDelayRetries": 4294967295, "numMinDelayRetries": 2"#,
            r#""maxDelayTarget": 3600"#,
            r#""backoffFunction": "cubic""#,
            r#""retries": 1"#,
        ] {
            let policy = format!(r#"{{"healthyRetryPolicy": {{{retries}}}}}"#);
            assert!(of_subscription(&metadata(&policy)).is_err(), "{policy}");
        }
        for policy in [
            "[]",
            "{",
            r#"{"throttlePolicy": {"maxReceivesPerSecond": 0}}"#,
            r#"{"requestPolicy": {"headerContentType": "a/b\n"}}"#,
        ] {
            assert!(of_subscription(&metadata(policy)).is_err(), "{policy}");
        }
    }
}

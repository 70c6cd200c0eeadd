//! The queues and topics of the workload.

use std::time::Duration;

use serde_json::{Value, json};

use super::plan::{Feature, Plan};
use super::run::Run;
use super::sdk::{Sdk, queue_arn, topic_arn};
use super::{rights, subscriber};

/// The limits of [`Queue::Limited`], and of each tenant of [`Queue::Fair`].
pub(crate) const MAX_IN_FLIGHT: usize = 2;
pub(crate) const MAX_PER_SECOND: usize = 4;
pub(crate) const MIN_BACKOFF: Duration = Duration::from_secs(2);

/// A place where messages arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Queue {
    DeadJobs,
    Jobs,
    Ordered,
    Limited,
    Fair,
    Scheduled,
    Large,
    Hoard,
    /// Subscribes to [`Topic::Events`], and gets signed notifications.
    Heavy,
    /// So does this, with a filter that keeps changing.
    Chosen,
    /// The HTTP subscriber of [`Topic::Events`], which is no queue of the cluster.
    Subscriber,
    /// Subscribes to [`Topic::News`].
    Even,
    /// So does this. It does not deduplicate, so it shows the duplicates that pass the topic.
    Light,
    /// The dead-letter queue of a subscription of [`Topic::Events`] to a deleted queue.
    Undelivered,
    Unique,
    /// Has the schedule that is paused.
    Paced,
    /// Subscribes to [`Topic::Offers`], by a key pair whose permission comes and goes.
    Guest,
}

impl Queue {
    /// In the order of their creation.
    const IN_CLUSTER: [Self; 16] = [
        Self::DeadJobs,
        Self::Jobs,
        Self::Ordered,
        Self::Limited,
        Self::Fair,
        Self::Scheduled,
        Self::Large,
        Self::Hoard,
        Self::Heavy,
        Self::Chosen,
        Self::Even,
        Self::Light,
        Self::Undelivered,
        Self::Unique,
        Self::Paced,
        Self::Guest,
    ];

    /// The queues that a plan creates.
    pub(crate) fn of(plan: &Plan) -> impl Iterator<Item = Self> {
        Self::IN_CLUSTER.into_iter().filter(|queue| plan.has(queue.feature()))
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::DeadJobs => "dead-jobs",
            Self::Jobs => "jobs",
            Self::Ordered => "ordered.fifo",
            Self::Limited => "limited",
            Self::Fair => "fair",
            Self::Scheduled => "scheduled",
            Self::Large => "large",
            Self::Hoard => "hoard",
            Self::Heavy => "heavy",
            Self::Chosen => "chosen",
            Self::Subscriber => "subscriber",
            Self::Even => "even.fifo",
            Self::Light => "light",
            Self::Undelivered => "undelivered",
            Self::Unique => "unique",
            Self::Paced => "paced",
            Self::Guest => "guest",
        }
    }

    const fn feature(self) -> Feature {
        match self {
            Self::DeadJobs | Self::Jobs => Feature::DeadLetters,
            Self::Ordered => Feature::Fifo,
            Self::Limited => Feature::QueueLimits,
            Self::Fair => Feature::TenantLimits,
            Self::Scheduled => Feature::Schedules,
            Self::Large => Feature::LargeMessages,
            Self::Hoard => Feature::Hoarding,
            Self::Heavy | Self::Chosen | Self::Subscriber | Self::Undelivered => Feature::Topics,
            Self::Unique => Feature::UniqueKeys,
            Self::Paced => Feature::PausedSchedules,
            Self::Guest => Feature::Revocations,
            Self::Even | Self::Light => Feature::FifoTopics,
        }
    }

    pub(crate) const fn is_fifo(self) -> bool {
        matches!(self, Self::Ordered | Self::Even)
    }

    pub(crate) const fn has_schedule(self) -> bool {
        matches!(self, Self::Scheduled | Self::Paced)
    }

    /// Whether producers send to it.
    pub(crate) const fn has_producer(self) -> bool {
        use Queue::{Fair, Hoard, Jobs, Large, Limited, Ordered};
        matches!(self, Jobs | Ordered | Limited | Fair | Large | Hoard)
    }

    /// The queue to which its messages were sent.
    pub(crate) const fn origin(self) -> Self {
        if matches!(self, Self::DeadJobs) { Self::Jobs } else { self }
    }

    fn settings(self) -> Value {
        let rate = format!("{MAX_PER_SECOND}/s");
        match self {
            Self::Jobs => json!({"Attributes": {"RedrivePolicy": redrive_policy("dead-jobs", 2)}}),
            Self::Ordered | Self::Even => json!({"Attributes": {"FifoQueue": "true"}}),
            Self::Limited => json!({"tags": {
                "tercet:max-in-flight": MAX_IN_FLIGHT.to_string(),
                "tercet:max-rate": rate,
                "tercet:backoff": format!("{}s..4s", MIN_BACKOFF.as_secs()),
            }}),
            Self::Fair => json!({"tags": {
                "tercet:tenant-max-in-flight": MAX_IN_FLIGHT.to_string(),
                "tercet:tenant-max-rate": rate,
            }}),
            _ => json!({}),
        }
    }
}

pub(crate) fn redrive_policy(dead_letter_queue: &str, max_receives: u32) -> String {
    let arn = queue_arn(dead_letter_queue);
    json!({"deadLetterTargetArn": arn, "maxReceiveCount": max_receives}).to_string()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    Events,
    News,
    Offers,
}

pub(crate) struct Subscription {
    pub(crate) queue: Queue,
    attributes: &'static [(&'static str, &'static str)],
    /// What its filter means for the message with a number.
    pub(crate) wants: fn(u64) -> bool,
}

pub(crate) const BODY_SCOPE: (&str, &str) = ("FilterPolicyScope", "MessageBody");
const RAW_DELIVERY: &str = "RawMessageDelivery";
/// By default a subscription gives a message up after four attempts.
const PATIENT_DELIVERY: &str =
    r#"{"healthyRetryPolicy":{"minDelayTarget":1,"maxDelayTarget":1,"numRetries":100}}"#;

impl Topic {
    pub(crate) fn of(plan: &Plan) -> impl Iterator<Item = Self> {
        let topics = [
            (Self::Events, Feature::Topics),
            (Self::News, Feature::FifoTopics),
            (Self::Offers, Feature::Revocations),
        ];
        topics.into_iter().filter(|(_, feature)| plan.has(*feature)).map(|(topic, _)| topic)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Events => "events",
            Self::News => "news.fifo",
            Self::Offers => "offers",
        }
    }

    pub(crate) fn subscriptions(self) -> Vec<Subscription> {
        match self {
            Self::Events => vec![
                Subscription {
                    queue: Queue::Heavy,
                    attributes: &[
                        BODY_SCOPE,
                        ("FilterPolicy", r#"{"kg":[{"numeric":[">",1]}]}"#),
                        (RAW_DELIVERY, "false"),
                    ],
                    wants: |number| number % 5 > 1,
                },
                Subscription {
                    queue: Queue::Subscriber,
                    attributes: &[("DeliveryPolicy", PATIENT_DELIVERY)],
                    wants: |_| true,
                },
                Subscription { queue: Queue::Undelivered, attributes: &[], wants: |_| true },
            ],
            Self::Offers => {
                vec![Subscription { queue: Queue::Guest, attributes: &[], wants: |_| true }]
            }
            Self::News => vec![
                Subscription {
                    queue: Queue::Even,
                    attributes: &[("FilterPolicy", r#"{"parity":["0"]}"#)],
                    wants: |number| number.is_multiple_of(2),
                },
                Subscription {
                    queue: Queue::Light,
                    attributes: &[
                        BODY_SCOPE,
                        ("FilterPolicy", r#"{"kg":[{"anything-but":[1,4]}]}"#),
                    ],
                    wants: |number| ![1, 4].contains(&(number % 5)),
                },
            ],
        }
    }
}

pub(crate) fn parameter(name: impl Into<String>, value: impl Into<String>) -> (String, String) {
    (name.into(), value.into())
}

fn attribute_parameters(attributes: &[(&str, &str)]) -> Vec<(String, String)> {
    let entries = (1..).zip(attributes).flat_map(|(number, (key, value)): (u32, _)| {
        let entry = format!("Attributes.entry.{number}");
        [parameter(format!("{entry}.key"), *key), parameter(format!("{entry}.value"), *value)]
    });
    entries.collect()
}

pub(crate) async fn create_topic(run: &Run, name: &str) -> Result<(), String> {
    let mut parameters = vec![parameter("Name", name)];
    if name.ends_with(".fifo") {
        parameters.extend(attribute_parameters(&[("FifoTopic", "true")]));
    }
    run.sdk().sns("CreateTopic", &parameters).await.result.map(drop)
}

/// Subscribes a queue or a URL, by default with raw delivery. Returns the ARN of the subscription.
pub(crate) async fn subscribe(
    run: &Run,
    topic: &str,
    endpoint: String,
    attributes: &[(&str, &str)],
) -> Result<String, String> {
    subscribe_with(&run.sdk(), topic, endpoint, attributes).await
}

pub(crate) async fn subscribe_with(
    sdk: &Sdk<'_>,
    topic: &str,
    endpoint: String,
    attributes: &[(&str, &str)],
) -> Result<String, String> {
    let protocol = if endpoint.starts_with("http:") { "http" } else { "sqs" };
    let mut parameters = vec![
        parameter("TopicArn", topic_arn(topic)),
        parameter("Protocol", protocol),
        parameter("Endpoint", endpoint),
    ];
    let mut attributes = attributes.to_vec();
    if attributes.iter().all(|(name, _)| *name != RAW_DELIVERY) {
        attributes.push((RAW_DELIVERY, "true"));
    }
    parameters.extend(attribute_parameters(&attributes));
    let reply = sdk.sns("Subscribe", &parameters).await.result?;
    let arn = reply.split("<SubscriptionArn>").nth(1).and_then(|rest| rest.split('<').next());
    Ok(arn.unwrap_or_default().to_owned())
}

/// Subscribes a queue with [`Queue::Undelivered`] for its dead letters, and deletes it.
async fn subscribe_deleted_queue(run: &Run, topic: Topic) -> Result<(), String> {
    run.sdk().sqs("CreateQueue", "gone", json!({})).await.result?;
    let policy = json!({"deadLetterTargetArn": queue_arn(Queue::Undelivered.name())}).to_string();
    subscribe(run, topic.name(), queue_arn("gone"), &[("RedrivePolicy", &policy)]).await?;
    run.sdk().sqs("DeleteQueue", "gone", json!({})).await.result.map(drop)
}

/// Creates the queues and topics of the plan.
pub(crate) async fn create_all(run: &Run) -> Result<(), String> {
    for queue in Queue::of(&run.plan) {
        run.sdk().sqs("CreateQueue", queue.name(), queue.settings()).await.result?;
    }
    for topic in Topic::of(&run.plan) {
        create_topic(run, topic.name()).await?;
        for Subscription { queue, attributes, .. } in topic.subscriptions() {
            match queue {
                Queue::Subscriber => {
                    subscriber::subscribe_to(run, topic.name(), attributes).await?;
                }
                Queue::Guest => rights::subscribe_as_guest(run).await?,
                Queue::Undelivered => subscribe_deleted_queue(run, topic).await?,
                _ => {
                    subscribe(run, topic.name(), queue_arn(queue.name()), attributes).await?;
                }
            }
        }
    }
    Ok(())
}

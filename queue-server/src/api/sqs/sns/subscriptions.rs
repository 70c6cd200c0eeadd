//! The actions that create, list and remove subscriptions. The name of a new one is a random UUID.

use serde_json::{Value, json};
use tercet_proto::queue::v1::subscription::Endpoint;
use tercet_proto::queue::v1::*;
use tercet_queue_core::{Refusal, is_fifo};
use tercet_queue_directory::Permission;

use super::subscription_attributes::{ENDPOINT, PRINCIPAL};
use super::{Metadata, PAGE_SIZE, SERVICE_PAGE_SIZE, SnsParams, invalid, parse_flag, stored};
use crate::api::sqs::actions::SqsCall;
use crate::api::sqs::errors::{SqsError, SqsErrorKind, SqsResult};
use crate::api::sqs::ids::{page_start, page_token, queue_in_arn};
use crate::api::sqs::queue_attributes::AttributeTexts;
use crate::service::ServiceError;
use crate::sns::{ACCOUNT, links, metadata_key, random_uuid, topic_arn};

impl SqsCall<'_> {
    /// Succeeds for an existing subscription of the endpoint if it has the given attributes.
    pub(super) async fn subscribe(&self, params: SnsParams) -> SqsResult<Value> {
        let topic = params.topic()?;
        self.authorize(Permission::Subscribe, &topic).await?;
        let topic_arn = self.arn_of(&self.read_topic(&topic).await?);

        let wants_arn = parse_flag("ReturnSubscriptionArn", &params.return_subscription_arn)?;
        let given = params.attributes.texts();
        let mut subscription = self.new_subscription(&params, &topic)?;
        self.apply_subscription_attributes(&mut subscription, &given, |error, name| {
            error.of_many(name)
        })?;

        let mut name = random_uuid();
        let mut state = subscription.state();
        let endpoint = subscription.endpoint.clone();
        let request = SubscribeRequest {
            request: None,
            topic: topic.clone(),
            name: name.clone(),
            subscription: Some(subscription),
        };
        let subscribed =
            self.call_expecting(request, |it| it.is_refusal(Refusal::SubscriptionExists));
        if subscribed.await?.is_none() {
            (name, state) = self.subscribe_again(&topic, endpoint, &given).await?;
        }

        let is_shown = wants_arn || state == SubscriptionState::Confirmed;
        let arn = if is_shown {
            format!("{topic_arn}:{name}")
        } else {
            "pending confirmation".to_owned()
        };
        Ok(json!({"SubscriptionArn": arn}))
    }

    /// A subscription with the defaults of SNS.
    fn new_subscription(&self, params: &SnsParams, topic: &str) -> SqsResult<Subscription> {
        let written = params.endpoint.get().unwrap_or_default();
        let mut metadata = Metadata::from([(metadata_key(PRINCIPAL), self.user_arn())]);

        let (endpoint, state) = match params.protocol.get().unwrap_or_default() {
            "sqs" => {
                let queue = queue_in_arn(written).ok_or_else(|| invalid("SQS endpoint ARN"))?;
                if is_fifo(queue) && !is_fifo(topic) {
                    return Err(invalid(
                        "Invalid parameter: Endpoint Reason: FIFO SQS Queues can not be subscribed to standard SNS topics",
                    ));
                }

                metadata.insert(metadata_key(ENDPOINT), written.to_owned());
                (Endpoint::Queue(queue.to_owned()), SubscriptionState::Confirmed)
            }
            protocol @ ("http" | "https") => {
                let uri = written.parse::<http::Uri>().unwrap_or_default();
                if uri.scheme_str() != Some(protocol) {
                    return Err(invalid("Endpoint must match the specified protocol"));
                }

                metadata.insert(metadata_key(links::SERVER_URL), self.server_url());
                (Endpoint::Url(written.to_owned()), SubscriptionState::Pending)
            }
            other => {
                return Err(invalid(&format!(
                    "Protocol Reason: Tercet delivers to sqs, http and https, not to '{other}'"
                )));
            }
        };

        Ok(Subscription {
            endpoint: Some(endpoint),
            strategy: RetryStrategy::DeliveryPolicy.into(),
            format: ContentFormat::Sns.into(),
            state: state.into(),
            metadata,
            ..Default::default()
        })
    }

    /// Finds the subscription of an endpoint, and asks for its confirmation again if it has none.
    /// Returns its name and state.
    async fn subscribe_again(
        &self,
        topic: &str,
        endpoint: Option<Endpoint>,
        given: &AttributeTexts<'_>,
    ) -> SqsResult<(String, SubscriptionState)> {
        let topic = topic.to_owned();
        let list = ListSubscriptionsRequest {
            topic: topic.clone(),
            limit: SERVICE_PAGE_SIZE,
            ..Default::default()
        };
        let existing = self.call(list).await?.subscriptions.into_iter().find(|entry| {
            entry
                .subscription
                .as_ref()
                .is_some_and(|listed| is_sns_subscription_of(listed, endpoint.as_ref()))
        });

        let Some(SubscriptionName { name, .. }) = existing else {
            // Without this permission, a caller does not see the URLs of other teams. The check
            // writes the denial to the audit log.
            if matches!(endpoint, Some(Endpoint::Url(_)))
                && self.authorize_grant(Permission::Manage, &topic).is_err()
            {
                return Err(SqsErrorKind::AccessDenied
                    .because("Another team has subscribed this endpoint."));
            }
            return Err(SqsErrorKind::ServiceUnavailable
                .because("The subscription was just removed. Try again."));
        };

        let current = self.read_subscription(&topic, &name).await?;
        if self.changes_subscription(&current, given)? {
            return Err(invalid(
                "Attributes Reason: Subscription already exists with different attributes",
            ));
        }

        if current.state() != SubscriptionState::Confirmed {
            let subscription = Some(Subscription {
                state: SubscriptionState::Pending.into(),
                ..Default::default()
            });
            let request = SetSubscriptionRequest {
                topic,
                name: name.clone(),
                subscription,
                ..Default::default()
            };
            self.call_expecting(request, |it| it.is_refusal(Refusal::NotConfirmable)).await?;
        }
        Ok((name, current.state()))
    }

    /// Removing a subscription that does not exist succeeds.
    pub(super) async fn unsubscribe(&self, params: SnsParams) -> SqsResult<()> {
        let (topic, name) = params.subscription()?;
        self.authorize(Permission::Subscribe, &topic).await?;

        let request = GetSubscriptionRequest {
            topic: topic.clone(),
            name: name.clone(),
            measure_bytes: false,
        };
        let Some(found) = self.call_expecting(request, is_gone).await? else { return Ok(()) };
        if found.subscription.unwrap_or_default().state() == SubscriptionState::Pending {
            return Err(invalid(
                "SubscriptionArn Reason: Cannot unsubscribe a subscription that is pending confirmation",
            ));
        }

        self.call_expecting(UnsubscribeRequest { request: None, topic, name }, is_gone).await?;
        Ok(())
    }

    pub(super) async fn list_subscriptions(&self, params: SnsParams) -> SqsResult<Value> {
        let topic = params.topic()?;
        let after = page_start(params.next_token.non_empty())?;
        let arn = self.arn_of(&self.read_topic(&topic).await?);

        let mut page = Vec::new();
        let next = self.fill_page(&mut page, &topic, &arn, after).await?;

        let token = if next.is_empty() { None } else { Some(page_token(&next)) };
        Ok(json!({"Subscriptions": page, "NextToken": token}))
    }

    /// Lists the subscriptions of all topics. The page token contains the ARN of the last topic on
    /// the previous page, and the name of the subscription after which that topic continues.
    pub(super) async fn list_all_subscriptions(&self, params: SnsParams) -> SqsResult<Value> {
        let start = page_start(params.next_token.non_empty())?;
        let (last_arn, mut after) = start.rsplit_once(':').unwrap_or_default();
        let last_topic = last_arn.rsplit(':').next().unwrap_or_default();

        // The names and ARNs of the topics to visit next. The first may be left over from the
        // previous page.
        let mut topics = Vec::new();
        if !after.is_empty() {
            topics.push((last_topic.to_owned(), last_arn.to_owned()));
        }

        let mut page = Vec::new();
        let mut topic_cursor = Some(last_topic.to_owned());
        loop {
            for (topic, arn) in topics.drain(..) {
                // Only the first topic continues in the middle.
                let after = std::mem::take(&mut after).to_owned();
                let next = match self.fill_page(&mut page, &topic, &arn, after).await {
                    Err(error) if error.kind == SqsErrorKind::QueueDoesNotExist => continue,
                    next => next?,
                };
                if page.len() == PAGE_SIZE as usize {
                    let token = page_token(&format!("{arn}:{next}"));
                    return Ok(json!({"Subscriptions": page, "NextToken": token}));
                }
            }

            let Some(after) = topic_cursor else { return Ok(json!({"Subscriptions": page})) };
            let request =
                ListTopicsRequest { after, limit: SERVICE_PAGE_SIZE, ..Default::default() };
            let reply = self.call(request).await?;
            for listed in reply.topics.into_iter().filter(|listed| listed.subscriptions > 0) {
                let arn = topic_arn(&listed.arn, self.region, &listed.topic);
                topics.push((listed.topic, arn));
            }
            topic_cursor = if reply.next.is_empty() { None } else { Some(reply.next) };
        }
    }

    /// Adds subscriptions of a topic to a page that is not full. Returns the name after which the
    /// topic has more, or an empty one.
    async fn fill_page(
        &self,
        page: &mut Vec<AttributeTexts<'static>>,
        topic: &str,
        arn: &str,
        after: String,
    ) -> SqsResult<String> {
        let limit = PAGE_SIZE - u32::try_from(page.len()).unwrap_or(0);
        let request = ListSubscriptionsRequest {
            topic: topic.to_owned(),
            after,
            limit,
            ..Default::default()
        };
        let reply = self.call(request).await?;

        for SubscriptionName { name, subscription, .. } in reply.subscriptions {
            let subscription = subscription.unwrap_or_default();
            let mut entry = self.subscription_summary(arn, &name, &subscription);

            // AWS lists the state of an unconfirmed subscription in place of its ARN.
            let placeholder = match subscription.state() {
                SubscriptionState::Pending => Some("PendingConfirmation"),
                SubscriptionState::Cancelled => Some("Deleted"),
                SubscriptionState::Confirmed | SubscriptionState::Unspecified => None,
            };
            if let Some(placeholder) = placeholder {
                entry.insert("SubscriptionArn", placeholder.to_owned());
            }
            page.push(entry);
        }
        Ok(reply.next)
    }

    pub(super) fn subscription_summary(
        &self,
        topic_arn: &str,
        name: &str,
        subscription: &Subscription,
    ) -> AttributeTexts<'static> {
        let (protocol, endpoint) = match &subscription.endpoint {
            Some(Endpoint::Queue(queue)) => {
                ("sqs", self.queue_arn_as(stored(&subscription.metadata, ENDPOINT), queue))
            }
            Some(Endpoint::Url(url)) if url.starts_with("https:") => ("https", url.clone()),
            Some(Endpoint::Url(url)) => ("http", url.clone()),
            None => ("", String::new()),
        };

        AttributeTexts::from([
            ("SubscriptionArn", format!("{topic_arn}:{name}")),
            ("TopicArn", topic_arn.to_owned()),
            ("Owner", ACCOUNT.to_owned()),
            ("Protocol", protocol.to_owned()),
            (ENDPOINT, endpoint),
        ])
    }

    pub(super) async fn read_subscription(
        &self,
        topic: &str,
        name: &str,
    ) -> SqsResult<Subscription> {
        let request = GetSubscriptionRequest {
            topic: topic.to_owned(),
            name: name.to_owned(),
            measure_bytes: false,
        };
        Ok(self.call(request).await?.subscription.unwrap_or_default())
    }
}

/// Whether a subscription or its topic does not exist.
fn is_gone(error: &ServiceError) -> bool {
    let kind = SqsError::from(error.clone()).kind;
    matches!(kind, SqsErrorKind::QueueDoesNotExist | SqsErrorKind::ResourceNotFound)
}

fn is_sns_subscription_of(subscription: &Subscription, endpoint: Option<&Endpoint>) -> bool {
    subscription.endpoint.as_ref() == endpoint
        && matches!(subscription.format(), ContentFormat::Sns | ContentFormat::SnsRaw)
}

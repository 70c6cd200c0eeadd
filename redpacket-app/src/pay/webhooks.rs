//! Webhooks: signed POST requests that notify a merchant of paid, refunded and expired orders.
//!
//! ```text
//!  outbox record ─> topic webhooks-X ─> the merchant's subscription ─> signed POST, with retries
//! ```
//!
//! They follow the Standard Webhooks specification. The subscription has the merchant's secret, and
//! the queue signs each attempt with the current time.
//!
//! The ledger stores the merchant's address, and the subscription is only a copy. Its filter is a
//! hash of the address and of the generation of the secret, and is checked before each publish. So
//! if the queue has lost the subscription, or has an older one after a restore, it is created
//! again.
//!
//! The queue signs only what this server has signed with the subscription's publisher key. So the
//! permission to publish to the topic is not enough to forge a webhook.
//!
//! The queue server delivers the requests. Its subscriptions provide leases, exponential backoff
//! for a day, throttling of slow merchants, a check of the target address, and a dead-letter queue.
//! A merchant without a webhook polls its orders instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use redpacket_ledger::{AccountId, LedgerRecord, LedgerView};
use redpacket_packets::SetId;
use serde_json::json;
use tercet_client::{ContentFormat, Endpoint, Error, Subscription, SubscriptionState};

use crate::failure::{Failure, RequestError};
use crate::ids::derive_id;
use crate::limits::MAX_WEBHOOKS_IN_FLIGHT;
use crate::pay::merchant_keys::{KeyGeneration, MerchantKeys};
use crate::queues::Queues;
use crate::sets::LedgerShard;

/// The queue's refusals if it lacks a merchant's subscription: the topic or the subscription does
/// not exist, the topic has no subscription, none matches, or the topic's name is unknown.
const NO_WEBHOOK_REFUSALS: [u16; 5] = [51, 55, 63, 64, 20_002];
/// How often to try to publish an event that matches no subscription.
const PUBLISH_ATTEMPTS: usize = 3;
/// The queue's refusal of a URL.
const ENDPOINT_INVALID: u16 = 60;

/// Publishes webhooks.
#[derive(Clone)]
pub(crate) struct WebhookPublisher {
    pub(crate) queues: Queues,
    pub(crate) ledger: Arc<LedgerShard>,
    pub(crate) keys: MerchantKeys,
    /// Number of events that were dropped because the queue refused them.
    pub(crate) dropped: Arc<AtomicU64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct WebhookEvent {
    merchant: AccountId,
    /// Stays the same across retries.
    id: String,
    payload: String,
}

/// The topic of a merchant's webhooks: merchants are spread over sixteen topics, because a topic
/// can have only a limited number of subscriptions.
fn topic(merchant: AccountId) -> String {
    format!("webhooks-{}-{:x}", SetId::of(merchant.0), merchant.0 & 0xf)
}

/// Where a merchant's webhooks go, and with which secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WebhookTarget {
    pub(crate) merchant: AccountId,
    /// Empty if the merchant has no webhook.
    pub(crate) url: String,
    pub(crate) generation: KeyGeneration,
}

impl WebhookTarget {
    fn routing_key(&self) -> String {
        let Self { merchant, url, generation } = self;
        let hash = derive_id(&[&merchant.0.to_be_bytes(), &generation.to_bytes(), url.as_bytes()]);
        format!("merchant.{hash:032x}")
    }

    fn is_served_by(&self, stored: &Subscription) -> bool {
        stored.filters == [self.routing_key()]
            && matches!(&stored.endpoint, Some(Endpoint::Url(url)) if *url == self.url)
            && stored.filter_policy().is_empty()
            && stored.state() == SubscriptionState::Confirmed
            && stored.format() == ContentFormat::Simplified
    }
}

fn subscription_name(merchant: AccountId) -> String {
    format!("m-{:032x}", merchant.0)
}

impl WebhookPublisher {
    /// Updates the merchant's subscription to match `target`. Without a URL the subscription is
    /// removed, with the webhooks that wait for a retry. Refuses: `WebhookUrlInvalid`. Errors:
    /// `Unknown`.
    pub(crate) async fn set_target(&self, target: &WebhookTarget) -> Result<(), Failure> {
        if target.url.is_empty() {
            let name = subscription_name(target.merchant);
            return match self.queues.unsubscribe(&topic(target.merchant), &name).await {
                // A subscription that does not exist needs no change.
                Err(error) if is_missing(&error) => Ok(()),
                removed => Ok(removed?),
            };
        }

        match self.subscribe(target).await {
            Err(Error::Refused { number: ENDPOINT_INVALID, .. }) => {
                Err(RequestError::WebhookUrlInvalid.into())
            }
            subscribed => Ok(subscribed?),
        }
    }

    async fn subscribe(&self, target: &WebhookTarget) -> Result<(), Error> {
        let merchant = target.merchant;
        let settings = Subscription {
            endpoint: Some(Endpoint::Url(target.url.clone())),
            filters: vec![target.routing_key()],
            secret: self.keys.webhook_secret(merchant, target.generation),
            publisher_key: self.keys.publisher_key(merchant),
            ..Subscription::default()
        };
        self.queues.subscribe_url(&topic(merchant), &subscription_name(merchant), settings).await
    }

    /// The target as this node has applied it.
    fn local_target(&self, merchant: AccountId) -> Result<WebhookTarget, Failure> {
        let stored =
            self.ledger.read_local(|state| LedgerView::over(state.rows).merchant(merchant))?;
        let generation = KeyGeneration::of(&stored);
        Ok(WebhookTarget { merchant, url: stored.webhook_url, generation })
    }

    async fn publish_event(&self, event: WebhookEvent) -> Result<(), Failure> {
        let mut published = Ok(());
        // A registration may change the subscription between the check and the publish.
        for _ in 0..PUBLISH_ATTEMPTS {
            let target = self.local_target(event.merchant)?;
            if target.url.is_empty() {
                return Ok(());
            }

            published = self.try_publish(&target, &event).await;
            if !published.as_ref().is_err_and(is_missing) {
                break;
            }
        }

        Ok(handle_publish_result(&event, published, &self.dropped)?)
    }

    /// Creates the subscription again if it is missing, or does not match `target`.
    async fn repair(&self, target: &WebhookTarget) -> Result<(), Error> {
        let merchant = target.merchant;
        match self.queues.subscription(&topic(merchant), &subscription_name(merchant)).await {
            Ok(stored) if target.is_served_by(&stored) => return Ok(()),
            Err(error) if !is_missing(&error) => return Err(error),
            _ => {}
        }

        let merchant = format!("{:032x}", merchant.0);
        tracing::warn!(%merchant, "the queue lacks the subscription of a merchant; making it again");
        self.subscribe(target).await
    }

    async fn try_publish(&self, target: &WebhookTarget, event: &WebhookEvent) -> Result<(), Error> {
        self.repair(target).await?;

        let WebhookEvent { merchant, id, payload } = event;
        let signature = self.keys.publisher_signature(*merchant, id, payload);
        let headers = [("webhook-id", id.clone()), ("publisher-signature", signature)];
        let body = Bytes::from(payload.clone());
        self.queues.publish_webhook(&topic(*merchant), target.routing_key(), headers, body).await
    }

    /// Publishes the events of outbox records. After an error the caller must publish all of them
    /// again.
    pub(crate) async fn publish(&self, records: Vec<LedgerRecord>) -> Result<(), Failure> {
        let events: Vec<WebhookEvent> = records.iter().filter_map(event_from_record).collect();
        let publications = events.into_iter().map(|event| self.publish_event(event));
        futures::stream::iter(publications)
            .buffer_unordered(MAX_WEBHOOKS_IN_FLIGHT)
            .try_collect()
            .await
    }
}

fn is_missing(error: &Error) -> bool {
    matches!(error, Error::Refused { number, .. } if NO_WEBHOOK_REFUSALS.contains(number))
}

/// Decides from the result of a publish whether the webhook is done.
///
/// An event that the topic refuses, or that this node's key may not publish, is dropped and
/// counted: retries would block the events of all other merchants in the outbox. After any other
/// error, such as a wrong clock or an unknown key, the event is published again.
fn handle_publish_result(
    event: &WebhookEvent,
    published: Result<(), Error>,
    dropped: &AtomicU64,
) -> Result<(), Error> {
    match published {
        Err(error) if error.is_call_refused() => {
            dropped.fetch_add(1, Ordering::Relaxed);
            let merchant = format!("{:032x}", event.merchant.0);
            tracing::warn!(%merchant, id = %event.id, %error, "dropped a webhook");
            Ok(())
        }
        published => published,
    }
}

/// The event for a record of the ledger's outbox, or `None` if the record does not concern a
/// merchant.
fn event_from_record(record: &LedgerRecord) -> Option<WebhookEvent> {
    let (LedgerRecord::OrderPaid { order, merchant, money, at, number, .. }
    | LedgerRecord::OrderRefunded { order, merchant, money, at, number, .. }
    | LedgerRecord::OrderExpired { order, merchant, money, at, number }) = record
    else {
        return None;
    };

    let mut data = json!({
        "order": id_to_hex(order.0),
        "merchant": id_to_hex(merchant.0),
        "number": String::from_utf8_lossy(number),
        "amount_fen": money.amount.0,
    });
    let (kind, refund): (&str, &[u8]) = match record {
        LedgerRecord::OrderPaid { payer, .. } => {
            data["payer"] = id_to_hex(payer.0).into();
            ("order.paid", b"")
        }
        LedgerRecord::OrderRefunded { refund, refunded, .. } => {
            data["refund"] = String::from_utf8_lossy(refund).into();
            data["refunded_fen"] = refunded.0.into();
            ("order.refunded", refund)
        }
        _ => ("order.expired", b""),
    };

    let timestamp = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at.0));
    let payload = json!({ "type": kind, "timestamp": timestamp.to_string(), "data": data });
    let id = derive_id(&[kind.as_bytes(), &order.0.to_be_bytes(), refund]);
    Some(WebhookEvent { merchant: *merchant, id: id_to_hex(id), payload: payload.to_string() })
}

fn id_to_hex(id: u128) -> String {
    format!("{id:032x}")
}

#[cfg(test)]
mod tests {
    use redpacket_ledger::{Money, OrderId};
    use serde_json::Value;
    use tercet_machine::{ShardId, TimestampMs};

    use super::*;

    #[test]
    fn refused_webhook_is_retried_or_counted() {
        let refused = |number| Err(Error::Refused { number, text: String::new() });
        let table = [
            (Ok(()), true, 0),
            (refused(64), true, 1), // no subscription matches, even after its repair
            (refused(21), true, 1), // the subscription's queue is full
            (refused(20_031), true, 1), // no permission
            (refused(10_002), false, 0), // too many sessions
            (refused(20_027), false, 0), // unknown key
            (refused(20_029), false, 0), // wrong clock
            (Err(Error::NotApplied { reason: String::new() }), false, 0),
        ];
        let event = event_from_record(&paid()).expect("it concerns a merchant");
        for (published, is_done, count) in table {
            let dropped = AtomicU64::new(0);
            let result = handle_publish_result(&event, published.clone(), &dropped);
            assert_eq!((result.is_ok(), dropped.into_inner()), (is_done, count), "{published:?}");
        }
    }

    fn paid() -> LedgerRecord {
        LedgerRecord::OrderPaid {
            shard: ShardId(1),
            order: OrderId(7),
            merchant: AccountId(0x1f),
            payer: AccountId(9),
            money: Money::cny(300),
            at: TimestampMs(5),
            number: Bytes::from_static(b"A-1"),
        }
    }

    #[test]
    fn event_has_type_time_and_amount_and_a_stable_id() {
        let paid_event = event_from_record(&paid()).expect("it concerns a merchant");
        assert_eq!(
            (paid_event.merchant, topic(paid_event.merchant).as_str()),
            (AccountId(0x1f), "webhooks-0-f")
        );
        let payload: Value =
            serde_json::from_str(&paid_event.payload).expect("the payload is JSON");
        assert_eq!(
            (&payload["type"], &payload["timestamp"], &payload["data"]["amount_fen"]),
            (&json!("order.paid"), &json!("1970-01-01T00:00:00.005Z"), &json!(300))
        );
        assert_eq!(event_from_record(&paid()), Some(paid_event), "a repeat is the same event");
    }
}

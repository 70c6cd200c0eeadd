//! Webhooks: signed POST requests that notify a merchant of payments and refunds.
//!
//! ```text
//!  outbox record ─> signed ─> topic webhooks-X ─> the merchant's subscription ─> POST, with retries
//! ```
//!
//! The body is `{"id", "timestamp", "signature", "payload"}`. This differs from the Standard
//! Webhooks specification, which puts the first three in headers. The signature is an HMAC over
//! "id.timestamp.payload".
//!
//! The queue server delivers the requests. Its subscriptions provide leases, exponential backoff
//! for a day, throttling of slow merchants, a check of the target address, and a dead-letter queue.
//! A merchant without a webhook polls its orders instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use redpacket_ledger::{AccountId, LedgerRecord};
use serde_json::{Value, json};
use tercet_client::Error;
use tercet_machine::TimestampMs;

use crate::access::keys::HmacKey;
use crate::failure::Failure;
use crate::ids::derive_id;
use crate::limits::MAX_WEBHOOKS_IN_FLIGHT;
use crate::pay::merchant_keys::MerchantKeys;
use crate::queues::Queues;

/// The queue's refusals for a merchant without a webhook: the topic does not exist, it has no
/// subscription, no subscription matches, or the topic's name is unknown.
const NO_WEBHOOK_REFUSALS: [u16; 4] = [51, 63, 64, 20_002];

/// Publishes webhooks.
#[derive(Clone)]
pub(crate) struct WebhookPublisher {
    pub(crate) queues: Queues,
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
    format!("webhooks-{:x}", merchant.0 & 0xf)
}

fn routing_key(merchant: AccountId) -> String {
    format!("merchant.{:032x}", merchant.0)
}

impl WebhookPublisher {
    /// Sets the URL of a merchant's webhooks. Errors: `Refused` if the URL is invalid. After any
    /// other error the outcome is unknown.
    pub(crate) async fn subscribe(&self, merchant: AccountId, url: &str) -> Result<(), Error> {
        let (name, key) = (format!("m-{:032x}", merchant.0), routing_key(merchant));
        self.queues.subscribe_url(&topic(merchant), &name, &key, url).await
    }

    /// Publishes the events of outbox records, signed at `now`. After an error the caller must
    /// publish all of them again.
    pub(crate) async fn publish(
        &self,
        records: Vec<LedgerRecord>,
        now: TimestampMs,
    ) -> Result<(), Failure> {
        let events: Vec<WebhookEvent> = records.iter().filter_map(event_from_record).collect();
        let publications = events.into_iter().map(|event| async move {
            let merchant = event.merchant;
            let keys = self.keys.webhook_keys(merchant)?;
            let (key, body) = (routing_key(merchant), signed_body(&event, now, &keys));
            let published = self.queues.publish(&topic(merchant), &key, vec![body]).await;
            handle_publish_result(&event, published, &self.dropped).map_err(Failure::from)
        });
        futures::stream::iter(publications)
            .buffer_unordered(MAX_WEBHOOKS_IN_FLIGHT)
            .try_collect()
            .await
    }
}

/// The body of a webhook, signed with each of `keys`.
fn signed_body(
    WebhookEvent { id, payload, .. }: &WebhookEvent,
    now: TimestampMs,
    keys: &[HmacKey],
) -> Bytes {
    let timestamp = now.0 / 1000;
    let text = format!("{id}.{timestamp}.{payload}");
    let sign = |key: &HmacKey| format!("v1,{}", STANDARD.encode(key.sign(&[text.as_bytes()])));
    let signature = keys.iter().map(sign).collect::<Vec<_>>().join(" ");
    let body = json!({
        "id": id, "timestamp": timestamp, "signature": signature, "payload": payload,
    });
    Bytes::from(body.to_string())
}

/// Decides from the result of a publish whether the webhook is done. Having no subscriber counts as
/// done. An event that the topic refuses, or that this node's key may not publish, is dropped and
/// counted: retries would block the events of all other merchants in the outbox. After any other
/// error, such as a wrong clock or an unknown key, the event is published again.
fn handle_publish_result(
    event: &WebhookEvent,
    published: Result<(), Error>,
    dropped: &AtomicU64,
) -> Result<(), Error> {
    match published {
        Err(Error::Refused { number, .. }) if NO_WEBHOOK_REFUSALS.contains(&number) => {
            tracing::debug!(merchant = event.merchant.0, "the merchant has no webhook");
            Ok(())
        }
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
    let id = |id: u128| format!("{id:032x}");
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let event = |merchant: AccountId, parts: &[&[u8]], payload: Value| WebhookEvent {
        merchant,
        id: id(derive_id(parts)),
        payload: payload.to_string(),
    };
    match record {
        LedgerRecord::OrderPaid { order, merchant, payer, money, at, number, .. } => {
            let payload = json!({
                "event": "order.paid", "order": id(order.0), "merchant": id(merchant.0), "number": text(number),
                "amount_fen": money.amount.0, "payer": id(payer.0), "at_ms": at.0,
            });
            Some(event(*merchant, &[b"order.paid", &order.0.to_be_bytes()], payload))
        }
        LedgerRecord::OrderRefunded {
            order,
            merchant,
            money,
            refunded,
            at,
            number,
            refund,
            ..
        } => {
            let payload = json!({
                "event": "order.refunded", "order": id(order.0), "merchant": id(merchant.0), "number": text(number),
                "amount_fen": money.amount.0, "refund": text(refund), "refunded_fen": refunded.0, "at_ms": at.0,
            });
            Some(event(*merchant, &[b"order.refunded", &order.0.to_be_bytes(), refund], payload))
        }
        LedgerRecord::PacketPaid { .. } | LedgerRecord::Payment { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use redpacket_ledger::{Money, OrderId};
    use tercet_machine::ShardId;

    use super::*;

    #[test]
    fn refused_webhook_is_retried_or_counted_unless_there_is_no_subscription() {
        let refused = |number| Err(Error::Refused { number, text: String::new() });
        let table = [
            (Ok(()), true, 0),
            (refused(51), true, 0),      // no such topic
            (refused(63), true, 0),      // no subscription
            (refused(64), true, 0),      // no matching one
            (refused(20_002), true, 0),  // no such name
            (refused(21), true, 1),      // the subscription's queue is full
            (refused(20_031), true, 1),  // no permission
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
    fn event_has_number_and_amount_and_a_stable_id() {
        let paid_event = event_from_record(&paid()).expect("it concerns a merchant");
        assert_eq!(
            (paid_event.merchant, topic(paid_event.merchant).as_str()),
            (AccountId(0x1f), "webhooks-f")
        );
        let payload: Value =
            serde_json::from_str(&paid_event.payload).expect("the payload is JSON");
        assert_eq!(
            (&payload["event"], &payload["number"], &payload["amount_fen"]),
            (&json!("order.paid"), &json!("A-1"), &json!(300))
        );
        assert_eq!(event_from_record(&paid()), Some(paid_event), "a repeat is the same event");
    }

    #[test]
    fn signature_covers_id_time_and_payload_and_uses_every_key() {
        // Source: the example of the Standard Webhooks specification.
        let secret = STANDARD.decode("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").expect("it is base64");
        let mut key = [0; 32];
        key[..secret.len()].copy_from_slice(&secret);
        let event = WebhookEvent {
            merchant: AccountId(1),
            id: "msg_p5jXN8AQM9LWM0D4loKWxJek".to_owned(),
            payload: r#"{"test": 2432232314}"#.to_owned(),
        };
        let keys = [HmacKey::new(key), HmacKey::new([1; 32])];
        let body: Value =
            serde_json::from_slice(&signed_body(&event, TimestampMs(1_614_265_330_999), &keys))
                .expect("the body is JSON");
        assert_eq!((&body["id"], &body["timestamp"]), (&json!(event.id), &json!(1_614_265_330)));
        assert_eq!(body["payload"], json!(event.payload));
        let signatures: Vec<&str> =
            body["signature"].as_str().expect("a text").split(' ').collect();
        assert_eq!(signatures.len(), 2);
        assert_eq!(signatures[0], "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
        assert_ne!(signatures[0], signatures[1]);
    }

    #[test]
    fn documented_example_accepts_a_webhook_once_and_rejects_forged_and_old_ones() {
        let page = include_str!("../../../docs/webhooks.md");
        let example = page.split("```python\n").nth(1).and_then(|rest| rest.split("```").next());
        let (sent_s, keys) = (1_767_225_600, [HmacKey::new([7; 32]), HmacKey::new([8; 32])]);
        let body = signed_body(
            &event_from_record(&paid()).expect("an event"),
            TimestampMs(sent_s * 1000),
            &keys,
        );
        let body = json!(String::from_utf8_lossy(&body)).to_string();
        let [current_secret, previous_secret, wrong_secret] =
            [7, 8, 9].map(|key| format!("'whsec_{}'", STANDARD.encode([key; 32])));
        let program = format!(
            "{}
body, seen = {body}, set()
soon, late = (lambda: {sent_s} + 60), (lambda: {sent_s} + 26 * 3600)
assert event_of(body, {current_secret}, seen, soon)['number'] == 'A-1'
assert event_of(body, {current_secret}, seen, soon) is None
assert event_of(body, {previous_secret}, set(), soon)['event'] == 'order.paid'
for wrong in [(body, {wrong_secret}, soon), (body.replace('300', '301'), {current_secret}, soon), (body, {current_secret}, late)]:
    try:
        event_of(wrong[0], wrong[1], set(), wrong[2])
    except ValueError:
        continue
    raise SystemExit('an invalid webhook was accepted')
",
            example.expect("the page has an example")
        );
        let output = std::process::Command::new("python3").args(["-c", &program]).output();
        let output = output.expect("python3 runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

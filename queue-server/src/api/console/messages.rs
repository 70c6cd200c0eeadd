//! The console's handlers for messages. Searching and showing messages does not receive them. An
//! operator can also send, receive, acknowledge and release a message as a test.

use axum::extract::Query;
use axum::{Extension, Json};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use tercet_admin::backup::{from_hex, to_hex};
use tercet_proto::queue::v1::{
    AckRequest, ExplainRequest, MessageFilter, MessageState, NewMessage, PeekedMessage,
    ReceiptResult, ReceiveRequest, ReleaseRequest, SearchRequest, SendRequest,
};

use super::cluster::now_ms;
use super::convert;
use super::error::ConsoleError;
use super::limits::{MAX_BODY_BYTES, MAX_EXCERPT_BYTES};
use super::queues::QueueForm;
use super::request::{Authenticated, JsonResult};

/// A receive waits briefly, so that it finds a message in any partition.
const RECEIVE_WAIT_MS: u32 = 1000;

/// The conditions of a search. A message must meet all of them.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub(super) struct FilterForm {
    header_name: String,
    header_value: String,
    origin: String,
    body: String,
    tenant: String,
    group: String,
    from_ms: u64,
    until_ms: u64,
    min_received: u32,
    min_failed: u32,
}

impl FilterForm {
    pub(super) fn filter(&self) -> MessageFilter {
        MessageFilter {
            header_name: self.header_name.clone(),
            header_value: self.header_value.clone(),
            sent_from_ms: self.from_ms,
            sent_until_ms: self.until_ms,
            min_times_received: self.min_received,
            min_times_failed: self.min_failed,
            origin_queue: self.origin.clone(),
            body_contains: Bytes::copy_from_slice(self.body.as_bytes()),
            tenant: self.tenant.clone(),
            group: self.group.clone(),
        }
    }
}

#[derive(Deserialize)]
pub(super) struct MessagePageQuery {
    queue: String,
    #[serde(default = "default_state")]
    state: String,
    #[serde(default)]
    after: String,
    #[serde(default)]
    limit: u32,
}

fn default_state() -> String {
    "visible".to_owned()
}

pub(super) async fn search(
    Extension(console): Authenticated,
    Query(page): Query<MessagePageQuery>,
    Query(filter): Query<FilterForm>,
) -> JsonResult {
    let state = convert::state(&page.state)
        .ok_or_else(|| ConsoleError::invalid(&format!("unknown state {:?}", page.state)))?;
    let after = from_hex(&page.after)
        .ok_or_else(|| ConsoleError::invalid("invalid cursor; reload the page"))?;
    let call = SearchRequest {
        queue: page.queue,
        state: MessageState::into(state),
        filter: Some(filter.filter()),
        after: after.into(),
        limit: page.limit,
    };
    let reply = console.call(call).await?;
    let messages = reply.messages.iter().map(|peeked| convert::message(peeked, MAX_EXCERPT_BYTES));
    Ok(Json(json!({
        "now_ms": now_ms(&console),
        "messages": messages.collect::<Vec<_>>(),
        "next": to_hex(&reply.next),
    })))
}

#[derive(Deserialize)]
pub(super) struct MessageQuery {
    queue: String,
    id: u64,
}

pub(super) async fn show(
    Extension(console): Authenticated,
    Query(MessageQuery { queue, id }): Query<MessageQuery>,
) -> JsonResult {
    let history = console.call(ExplainRequest { queue: queue.clone(), id }).await?;
    let message = history.message.as_ref().map(|peeked| convert::message(peeked, MAX_BODY_BYTES));
    Ok(Json(json!({
        "queue": queue,
        "id": id.to_string(),
        "now_ms": now_ms(&console),
        "message": message,
        "events": history.events.iter().map(convert::event).collect::<Vec<_>>(),
        "is_complete": history.complete,
    })))
}

#[derive(Deserialize)]
pub(super) struct SendForm {
    queue: String,
    body: String,
    /// If absent, the queue's default delay applies.
    delay_s: Option<u32>,
    #[serde(default)]
    group: String,
}

pub(super) async fn send(
    Extension(console): Authenticated,
    Json(form): Json<SendForm>,
) -> JsonResult {
    let message = NewMessage {
        body: form.body.into(),
        delay_ms: form.delay_s.map(|seconds| u64::from(seconds) * 1000),
        group: form.group,
        ..NewMessage::default()
    };
    let call = SendRequest { queue: form.queue, messages: vec![message], ..SendRequest::default() };
    let sent = console.call(call).await?;
    Ok(Json(json!({"id": sent.ids.first().map(u64::to_string)})))
}

/// Leases one message for the queue's default time. This is the only response with a receipt.
pub(super) async fn receive(
    Extension(console): Authenticated,
    Json(QueueForm { queue }): Json<QueueForm>,
) -> JsonResult {
    let wait_ms = Some(RECEIVE_WAIT_MS);
    let call = ReceiveRequest { queue, max_messages: 1, wait_ms, ..ReceiveRequest::default() };
    let message = console.call(call).await?.messages.pop();
    let receipt = message.as_ref().map(|message| message.receipt.to_string());
    let message = message.map(|message| {
        let leased = PeekedMessage { message: Some(message), ..PeekedMessage::default() };
        convert::message(&leased, MAX_BODY_BYTES)
    });
    Ok(Json(json!({"message": message, "receipt": receipt})))
}

#[derive(Deserialize)]
pub(super) struct ReceiptForm {
    queue: String,
    receipt: String,
    /// Whether a release counts as a failure of the message.
    #[serde(default)]
    failed: bool,
}

impl ReceiptForm {
    fn receipts(&self) -> Result<Vec<u64>, ConsoleError> {
        let invalid = |_| ConsoleError::invalid("the receipt handle is not a number");
        Ok(vec![self.receipt.parse().map_err(invalid)?])
    }
}

pub(super) async fn ack(
    Extension(console): Authenticated,
    Json(form): Json<ReceiptForm>,
) -> JsonResult {
    let call = AckRequest { request: None, receipts: form.receipts()?, queue: form.queue };
    check_results(&console.call(call).await?.results)
}

pub(super) async fn release(
    Extension(console): Authenticated,
    Json(form): Json<ReceiptForm>,
) -> JsonResult {
    let (receipts, failed) = (form.receipts()?, form.failed);
    let call = ReleaseRequest { receipts, failed, queue: form.queue, ..ReleaseRequest::default() };
    check_results(&console.call(call).await?.results)
}

fn check_results(results: &[ReceiptResult]) -> JsonResult {
    match results.iter().find(|result| result.refusal != 0) {
        Some(refused) => Err(ConsoleError::invalid(&refused.text)),
        None => Ok(Json(json!({}))),
    }
}

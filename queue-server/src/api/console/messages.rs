//! The console's handlers for messages. Searching and showing messages does not receive them. An
//! operator can delete, retry and move messages by their ids, and can send, receive, acknowledge
//! and nack a message as a test. The API's name for a nack is *release*.

use axum::extract::Query;
use axum::{Extension, Json};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use tercet_admin::hex::{from_hex, to_hex};
use tercet_proto::ids::{parse_message_id, parse_uuid};
use tercet_proto::queue::v1::{
    AckRequest, ChangeMessagesRequest, ExplainReply, ExplainRequest, FindMessageRequest,
    MessageChange, MessageFilter, MessageState, NewMessage, PeekedMessage, ReceiveRequest,
    ReleaseRequest, SearchRequest, SendRequest,
};
use tercet_queue_core::is_fifo;
use tercet_telemetry::AuditKind;

use super::cluster::now_ms;
use super::convert;
use super::error::ConsoleError;
use super::limits::{MAX_BODY_BYTES, MAX_EXCERPT_BYTES};
use super::queues::QueueForm;
use super::request::{Authenticated, ConsoleRequest, JsonResult};
use crate::service::AuditEntry;

/// The conditions of a search. A message must meet all of them.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub(super) struct FilterForm {
    /// `NAME=VALUE`.
    header: String,
    /// One `NAME=VALUE` in each line.
    attributes: String,
    origin: String,
    body: String,
    tenant: String,
    group: String,
    from_ms: u64,
    until_ms: u64,
    min_received: u32,
    min_failed: u32,
}

pub(super) fn parse_pair(text: &str) -> Result<(String, String), ConsoleError> {
    match text.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => Err(ConsoleError::invalid(&format!("{text:?} is not of the form NAME=VALUE"))),
    }
}

impl FilterForm {
    pub(super) fn filter(&self) -> Result<MessageFilter, ConsoleError> {
        let (header_name, header_value) =
            if self.header.is_empty() { Default::default() } else { parse_pair(&self.header)? };

        Ok(MessageFilter {
            header_name,
            header_value,
            sent_from_ms: self.from_ms,
            sent_until_ms: self.until_ms,
            arrived_from_ms: 0,
            min_times_received: self.min_received,
            min_times_failed: self.min_failed,
            origin_queue: self.origin.clone(),
            body_contains: Bytes::copy_from_slice(self.body.as_bytes()),
            tenant: self.tenant.clone(),
            group: self.group.clone(),
            attributes: self.attributes.lines().map(parse_pair).collect::<Result<_, _>>()?,
        })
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
        filter: Some(filter.filter()?),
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
    id: String,
}

pub(super) async fn show(
    Extension(console): Authenticated,
    Query(MessageQuery { queue, id }): Query<MessageQuery>,
) -> JsonResult {
    let number = parse_message_id(&id)?;
    let mut history = console.call(ExplainRequest { queue, id: number }).await?;

    // A message of another cluster, or from before a restore, may have had the same number.
    if parse_uuid(&id).is_some()
        && let Some(found) = &history.message
        && !found.message_id.eq_ignore_ascii_case(&id)
    {
        history = ExplainReply::default();
    }

    let message = history.message.as_ref().map(|peeked| convert::message(peeked, MAX_BODY_BYTES));
    Ok(Json(json!({
        "now_ms": now_ms(&console),
        "message": message,
        "events": history.events.iter().map(convert::event).collect::<Vec<_>>(),
    })))
}

#[derive(Deserialize)]
pub(super) struct IdQuery {
    id: String,
}

/// Responds with the queue of a message, which is empty if it was not found.
pub(super) async fn find(
    Extension(console): Authenticated,
    Query(IdQuery { id }): Query<IdQuery>,
) -> JsonResult {
    let id = parse_message_id(&id)?;
    let found = console.call(FindMessageRequest { id, scope: None }).await?;
    Ok(Json(json!({"queue": found.queue})))
}

#[derive(Deserialize)]
pub(super) struct ChangeForm {
    queue: String,
    ids: Vec<String>,
    /// `delete`, `retry` or `move`.
    change: String,
    #[serde(default)]
    target: String,
}

pub(super) async fn change(
    Extension(console): Authenticated,
    Json(ChangeForm { queue, ids, change, target }): Json<ChangeForm>,
) -> JsonResult {
    let change = match change.as_str() {
        "delete" => MessageChange::Delete,
        "retry" => MessageChange::Retry,
        "move" => MessageChange::Move,
        other => return Err(ConsoleError::invalid(&format!("unknown change {other:?}"))),
    };

    let call = ChangeMessagesRequest {
        queue,
        ids,
        change: change.into(),
        target,
        scope: None,
        allow_all_refused: true,
    };
    let results = console.call(call).await?.results.into_iter();

    let results = results
        .map(|result| json!({"id": result.id, "error": result.text, "moved_to": result.moved_to}));
    Ok(Json(json!({"results": results.collect::<Vec<_>>()})))
}

#[derive(Deserialize)]
pub(super) struct SendForm {
    queue: String,
    body: String,
    /// If absent, the queue's default delay applies.
    delay_s: Option<u32>,
    /// The `MessageGroupId`, which is the tenant in a standard queue.
    #[serde(default)]
    group: String,
}

pub(super) async fn send(
    Extension(console): Authenticated,
    Json(form): Json<SendForm>,
) -> JsonResult {
    let (group, tenant) = if is_fifo(&form.queue) {
        (form.group, String::new())
    } else {
        (String::new(), form.group)
    };
    let message = NewMessage {
        body: form.body.into(),
        delay_ms: form.delay_s.map(|seconds| u64::from(seconds) * 1000),
        group,
        tenant,
        ..NewMessage::default()
    };

    let call = SendRequest { queue: form.queue, messages: vec![message], ..SendRequest::default() };
    let sent = console.call(call).await?;
    Ok(Json(json!({"id": sent.message_ids.first()})))
}

/// Leases one message for the queue's default time. This is the only response with a receipt.
pub(super) async fn receive(
    Extension(console): Authenticated,
    Json(QueueForm { queue }): Json<QueueForm>,
) -> JsonResult {
    let call = ReceiveRequest {
        queue: queue.clone(),
        max_messages: 1,
        wait_ms: Some(0),
        ..ReceiveRequest::default()
    };
    let message = console.call(call).await?.messages.pop();

    // Receives by programs are not audited. This one is, because a person sees the body.
    if let Some(message) = &message {
        let mut entry = AuditEntry::new(&console.caller, "Receive", &queue, AuditKind::Read);
        entry.add_reply(message);
        entry.finish(None);
    }

    let receipt = message.as_ref().map(|message| message.receipt.clone());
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
    /// The end of the lease, as the receive has returned it.
    lease_until_ms: Option<u64>,
    /// Whether a nack counts as a failure of the message.
    #[serde(default)]
    failed: bool,
}

/// Fails if the lease has ended. An ack or a nack could then succeed without an effect, and the
/// page would report something that has not happened.
fn check_lease(console: &ConsoleRequest, form: &ReceiptForm) -> Result<(), ConsoleError> {
    if form.lease_until_ms.is_some_and(|end_ms| end_ms <= now_ms(console)) {
        return Err(ConsoleError::invalid(
            "the visibility timeout has ended; receive the message again",
        ));
    }
    Ok(())
}

pub(super) async fn ack(
    Extension(console): Authenticated,
    Json(form): Json<ReceiptForm>,
) -> JsonResult {
    check_lease(&console, &form)?;
    let call = AckRequest { request: None, receipts: vec![form.receipt], queue: form.queue };
    console.call(call).await?;
    Ok(Json(json!({})))
}

pub(super) async fn nack(
    Extension(console): Authenticated,
    Json(form): Json<ReceiptForm>,
) -> JsonResult {
    check_lease(&console, &form)?;

    let call = ReleaseRequest {
        receipts: vec![form.receipt],
        failed: form.failed,
        queue: form.queue,
        ..ReleaseRequest::default()
    };
    console.call(call).await?;
    Ok(Json(json!({})))
}

//! The calls of a connection that has logged in. Each call arrives as an `Envelope`, the protocol's
//! only top-level message. It is translated into a request to the service, and the reply into
//! another envelope.

use bytes::Bytes;
use tercet_proto::queue::v1::Message;
use tercet_queue_core::{NameKind, is_queue_name};
use tercet_queue_directory::Permission;
use tercet_telemetry::CallId;

use super::wire::{self, Envelope};
use super::{cmd, result};
use crate::api::cmq::{
    Cmq, CmqError, CmqResult, Decision, DisconnectSignal, MAX_BATCH, MAX_DELAY_S, MAX_POLL_S,
    OutgoingMessages, QUERY_INTERVAL_S, ReceiveParams, TopicMessages, check_bodies,
    check_routing_key, check_tags, codes, key_error,
};
use crate::service::{CallClass, Caller, RequiredPermission};

/// The states of a half message in a confirmation. `STATE_FAILED` occurs only in responses.
const STATE_COMMIT: i32 = 1;
const STATE_ROLLBACK: i32 = 2;
const STATE_FAILED: i32 = 3;
/// What Tencent's Java SDK sends unless the program calls `setFirstCheckInterval`.
const UNSET_QUERY_INTERVAL: u32 = 5_000;

/// What the calls of a connection share.
#[derive(Clone)]
pub(super) struct ClientCalls {
    pub(super) cmq: Cmq,
    pub(super) caller: Caller,
    pub(super) client: DisconnectSignal,
}

/// A successful response to `request`, without a payload.
pub(super) fn reply_to(request: &Envelope) -> Envelope {
    let request_id = Some(request.request_id.unwrap_or(0));
    Envelope {
        seqno: request.seqno,
        cmd: request.cmd,
        result: Some(0),
        error: Some(String::new()),
        request_id,
        ..Envelope::default()
    }
}

/// The response to a `request` that has failed with `error`.
pub(super) fn failed(request: &Envelope, error: &CmqError) -> Envelope {
    let number = if *error == codes::NO_MESSAGE.into() {
        result::NO_MESSAGE
    } else if *error == codes::NOT_LOGGED_IN.into() {
        result::NOT_LOGGED_IN
    } else {
        i32::try_from(error.code).unwrap_or(i32::MAX)
    };
    Envelope { result: Some(number), error: Some(error.message()), ..reply_to(request) }
}

impl ClientCalls {
    pub(super) async fn handle(&self, request: &Envelope) -> Envelope {
        let mut calls = self.clone();
        calls.caller.origin.request_id = CallId::number(request.request_id());

        match calls.dispatch(request).await {
            Ok(response) => response,
            Err(error) => failed(request, &error),
        }
    }

    async fn dispatch(&self, request: &Envelope) -> CmqResult<Envelope> {
        let class = match request.cmd {
            cmd::PULL | cmd::BATCH_PULL => CallClass::Receive,
            cmd::DELETE | cmd::BATCH_DELETE => CallClass::Settle,
            _ => CallClass::Other,
        };
        self.cmq.service.admit(&self.caller, class).await?;

        match request.cmd {
            cmd::SEND => self.send(request).await,
            cmd::BATCH_SEND => self.batch_send(request).await,
            cmd::PULL => self.pull(request).await,
            cmd::BATCH_PULL => self.batch_pull(request).await,
            cmd::DELETE => self.delete(request).await,
            cmd::BATCH_DELETE => self.batch_delete(request).await,
            cmd::PUBLISH => self.publish(request).await,
            cmd::BATCH_PUBLISH => self.batch_publish(request).await,
            cmd::CONFIRM => self.confirm(request).await,
            other => Err(codes::ACTION.about(&other.to_string())),
        }
    }

    /// Checks the permission on the queue or topic `name`. Returns the exact
    /// spelling of the name. If the key pair was revoked, the error makes the client log in again.
    async fn authorize(
        &self,
        permission: Permission,
        kind: NameKind,
        name: &str,
    ) -> CmqResult<String> {
        let name = self.cmq.exact_name(kind, name).await?;

        let needed = RequiredPermission::one(permission, &name);
        self.caller
            .authorize(&format!("{permission:?}"), &needed)
            .map_err(|error| key_error(&error, codes::NOT_LOGGED_IN))?;
        Ok(name)
    }

    async fn send(&self, request: &Envelope) -> CmqResult<Envelope> {
        let send = request.send.as_ref().ok_or_else(missing_payload)?;
        let bodies = vec![send.body.clone().unwrap_or_default()];
        let is_half = is_half(send.is_transaction)?;
        let first_check_s = if is_half { first_check_s(send.first_query_interval)? } else { None };
        let delay_s = delay_s(send.delay_seconds)?;

        let queue = send.queue_name.clone();
        let messages = OutgoingMessages { queue, bodies, delay_s, is_half, first_check_s };
        self.send_messages(request, messages).await
    }

    async fn batch_send(&self, request: &Envelope) -> CmqResult<Envelope> {
        let send = request.batch_send.as_ref().ok_or_else(missing_payload)?;
        let bodies = send.body.clone();
        let is_half = is_half(send.is_transaction)?;
        let first_check_s = if is_half { first_check_s(send.first_query_interval)? } else { None };
        let delay_s = delay_s(send.delay_seconds)?;

        let queue = send.queue_name.clone();
        let messages = OutgoingMessages { queue, bodies, delay_s, is_half, first_check_s };
        self.send_messages(request, messages).await
    }

    async fn send_messages(
        &self,
        request: &Envelope,
        mut messages: OutgoingMessages,
    ) -> CmqResult<Envelope> {
        messages.queue = self.authorize(Permission::Send, NameKind::Queue, &messages.queue).await?;
        check_batch(&messages.bodies)?;

        let msgids = self.cmq.send(&self.caller, messages, "").await?;
        Ok(Envelope { msgids, ..reply_to(request) })
    }

    async fn pull(&self, request: &Envelope) -> CmqResult<Envelope> {
        let pull = request.pull.as_ref().ok_or_else(missing_payload)?;
        let queue = self.authorize(Permission::Receive, NameKind::Queue, &pull.queue_name).await?;

        let poll = poll(&queue, 1, pull.poll_wait_seconds, pull.visible_timeout);
        let received = self.cmq.receive(&self.caller, poll, self.client.clone()).await?;
        let first = received.first().ok_or(codes::NO_MESSAGE)?;
        Ok(Envelope { pull_rsp: Some(wire_message(first)), ..reply_to(request) })
    }

    async fn batch_pull(&self, request: &Envelope) -> CmqResult<Envelope> {
        let pull = request.batch_pull.as_ref().ok_or_else(missing_payload)?;
        let queue = self.authorize(Permission::Receive, NameKind::Queue, &pull.queue_name).await?;
        let Ok(count @ 1..=MAX_BATCH) = usize::try_from(pull.num_msg) else {
            return Err(codes::OUT_OF_RANGE.about("numOfMsg"));
        };

        let poll = poll(&queue, count, pull.poll_wait_seconds, pull.visible_timeout);
        let received = self.cmq.receive(&self.caller, poll, self.client.clone()).await?;
        if received.is_empty() {
            return Err(codes::NO_MESSAGE.into());
        }

        let list = received.iter().map(wire_message).collect();
        Ok(Envelope { batch_pull_rsp: Some(wire::Messages { list }), ..reply_to(request) })
    }

    async fn delete(&self, request: &Envelope) -> CmqResult<Envelope> {
        let delete = request.delete.as_ref().ok_or_else(missing_payload)?;
        let queue =
            self.authorize(Permission::Receive, NameKind::Queue, &delete.queue_name).await?;

        let results = self.cmq.delete(&self.caller, &queue, &[delete.receipt_handle]).await?;
        match results.into_iter().flatten().next() {
            Some(error) => Err(error),
            None => Ok(reply_to(request)),
        }
    }

    async fn batch_delete(&self, request: &Envelope) -> CmqResult<Envelope> {
        let delete = request.batch_delete.as_ref().ok_or_else(missing_payload)?;
        let queue =
            self.authorize(Permission::Receive, NameKind::Queue, &delete.queue_name).await?;
        let handles = &delete.receipt_handle;
        check_batch_size(handles.len(), "receiptHandle")?;

        let results = self.cmq.delete(&self.caller, &queue, handles).await?;
        let mut del_result = Vec::new();
        for (handle, error) in handles.iter().zip(results) {
            if let Some(error) = error {
                del_result.push(delete_result(*handle, &error));
            }
        }

        let batch_error = match del_result.len() {
            0 => return Ok(reply_to(request)),
            count if count == handles.len() => codes::NONE_DELETED,
            _ => codes::SOME_NOT_DELETED,
        };
        Ok(Envelope { del_result, ..failed(request, &batch_error.into()) })
    }

    async fn publish(&self, request: &Envelope) -> CmqResult<Envelope> {
        let wire::Publish { topic_name, body, tag, routing_key } =
            request.publish.clone().ok_or_else(missing_payload)?;
        let routing_key = routing_key.unwrap_or_default();
        let messages =
            TopicMessages { topic: topic_name, bodies: vec![body], tags: tag, routing_key };
        self.publish_messages(request, messages).await
    }

    async fn batch_publish(&self, request: &Envelope) -> CmqResult<Envelope> {
        let wire::BatchPublish { topic_name, body, tag, routing_key } =
            request.batch_publish.clone().ok_or_else(missing_payload)?;
        let routing_key = routing_key.unwrap_or_default();
        let messages = TopicMessages { topic: topic_name, bodies: body, tags: tag, routing_key };
        self.publish_messages(request, messages).await
    }

    async fn publish_messages(
        &self,
        request: &Envelope,
        mut messages: TopicMessages,
    ) -> CmqResult<Envelope> {
        messages.topic = self.authorize(Permission::Send, NameKind::Topic, &messages.topic).await?;

        let TopicMessages { topic, bodies, tags, routing_key } = &messages;
        if !is_queue_name(topic) {
            return Err(codes::TOPIC_NAME.into());
        }
        check_batch(bodies)?;
        check_tags(tags, codes::MESSAGE_TAGS, "msgTag")?;
        check_routing_key(routing_key, "routingKey")?;

        let msgids = self.cmq.publish(&self.caller, messages, "").await?;
        Ok(Envelope { msgids, ..reply_to(request) })
    }

    async fn confirm(&self, request: &Envelope) -> CmqResult<Envelope> {
        let confirm = request.confirm.as_ref().ok_or_else(missing_payload)?;
        let queue = self.authorize(Permission::Send, NameKind::Queue, &confirm.queue_name).await?;
        check_batch_size(confirm.item.len(), "item")?;

        let decisions = confirm.item.iter().map(decision).collect::<CmqResult<Vec<_>>>()?;
        let results = self.cmq.confirm(&self.caller, &queue, &decisions).await?;

        let item = confirm
            .item
            .iter()
            .zip(results)
            .map(|(item, error)| confirm_result(item, error))
            .collect();

        let reply = wire::ConfirmReply { queue_name: confirm.queue_name.clone(), item };
        Ok(Envelope { confirm_reply: Some(reply), ..reply_to(request) })
    }
}

/// The error for an envelope without the payload of its command.
fn missing_payload() -> CmqError {
    codes::REQUEST.into()
}

fn decision(item: &wire::ConfirmItem) -> CmqResult<Decision> {
    match item.state {
        STATE_COMMIT => Ok(Decision { id: item.msg_id, is_commit: true }),
        STATE_ROLLBACK => Ok(Decision { id: item.msg_id, is_commit: false }),
        _ => Err(codes::OUT_OF_RANGE.about("state")),
    }
}

fn delay_s(delay: Option<u32>) -> CmqResult<u32> {
    let delay_s = delay.unwrap_or(0);
    if u64::from(delay_s) > MAX_DELAY_S {
        return Err(codes::DELAY.into());
    }
    Ok(delay_s)
}

/// Whether a send is part of a transaction.
fn is_half(is_transaction: Option<i32>) -> CmqResult<bool> {
    match is_transaction {
        None | Some(..=0) => Ok(false),
        Some(1) => Ok(true),
        Some(_) => Err(codes::OUT_OF_RANGE.about("isTransaction")),
    }
}

/// The time to the first check of a half message, if its producer has chosen one.
fn first_check_s(first_query_interval: Option<i32>) -> CmqResult<Option<u32>> {
    match u32::try_from(first_query_interval.unwrap_or(0)) {
        Ok(0 | UNSET_QUERY_INTERVAL) => Ok(None),
        Ok(seconds) if QUERY_INTERVAL_S.contains(&seconds.into()) => Ok(Some(seconds)),
        _ => Err(codes::OUT_OF_RANGE.about("firstQueryInterval")),
    }
}

fn check_batch(bodies: &[Bytes]) -> CmqResult<()> {
    check_batch_size(bodies.len(), "msgBody")?;
    check_bodies(bodies)
}

fn check_batch_size(count: usize, parameter: &str) -> CmqResult<()> {
    if !(1..=MAX_BATCH).contains(&count) {
        return Err(codes::BATCH_SIZE.about(parameter));
    }
    Ok(())
}

fn poll(queue: &str, count: usize, wait_s: Option<i32>, lease_s: Option<u32>) -> ReceiveParams {
    let wait_s = wait_s.map(|wait| u64::try_from(wait).unwrap_or(0).min(MAX_POLL_S));
    // Clients send a lease of 0 to select the queue's default.
    let lease_s = lease_s.filter(|lease| *lease > 0);
    ReceiveParams { queue: queue.to_owned(), count, wait_s, lease_s }
}

fn seconds(ms: u64) -> i64 {
    i64::try_from(ms / 1_000).unwrap_or(i64::MAX)
}

fn wire_message(message: &Message) -> wire::Message {
    let origin = message.origin.as_ref();
    wire::Message {
        msg_id: message.id,
        receipt_handle: Some(message.delivery_number),
        body: Some(message.body.clone()),
        enqueue_time: Some(seconds(message.enqueued_ms)),
        next_visible_time: Some(seconds(message.lease_until_ms)),
        first_dequeue_time: Some(seconds(message.first_received_ms)),
        dequeue_count: Some(i64::from(message.times_received)),
        original_queue: origin.map(|origin| origin.queue.clone()),
        original_enqueue_time: origin.map(|origin| origin.enqueued_ms / 1_000),
        original_dequeue_count: origin.map(|origin| origin.times_received),
    }
}

fn delete_result(receipt_handle: u64, error: &CmqError) -> wire::DeleteResult {
    wire::DeleteResult {
        receipt_handle,
        err_code: i32::try_from(error.code).unwrap_or(i32::MAX),
        err_msg: error.message(),
    }
}

fn confirm_result(item: &wire::ConfirmItem, error: Option<CmqError>) -> wire::ConfirmReplyItem {
    let code = error.as_ref().map(|error| i32::try_from(error.code).unwrap_or(i32::MAX));
    let state = if error.is_some() { STATE_FAILED } else { item.state };
    wire::ConfirmReplyItem {
        msg_id: item.msg_id,
        state,
        err_code: code,
        err_msg: error.map(|error| error.message()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_interval_of_a_message_is_honoured_or_refused() {
        for (given, expected) in [
            (None, Some(None)),
            (Some(5_000), Some(None)),
            (Some(60), Some(Some(60))),
            (Some(3_601), None),
            (Some(-1), None),
        ] {
            assert_eq!(first_check_s(given).ok(), expected, "{given:?}");
        }
    }
}

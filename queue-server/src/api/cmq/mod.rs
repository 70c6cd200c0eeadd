//! What the two protocols of CMQ (Tencent's Cloud Message Queue), HTTP and TCP, have in common: the
//! actions on messages, the errors and the limits.
//!
//! A *half message* is sent in a transaction, and stays invisible until its producer commits it. If
//! the producer neither commits nor rolls back, the server requests the decision with a
//! *transaction check*.

mod error_map;
mod errors;
mod limits;

use std::time::Duration;

use bytes::Bytes;
use tercet_proto::queue::v1::*;
use tercet_queue_core::{NameKind, Refusal, is_queue_name};
use tercet_telemetry::FailedCall;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::error_map::item_error;
pub(crate) use self::error_map::{authentication_error, error_of, key_error};
pub(crate) use self::errors::{CmqCode, CmqError, CmqResult, codes};
pub(crate) use self::limits::*;
use crate::service::{
    self, Caller, QueueService, ServiceError, ServiceOperation, SettleRequest, Settlement,
};

/// Maximum transaction checks that one poll takes from a queue.
const MAX_CHECKS: u32 = 128;
/// How long one poll for transaction checks waits. A TCP connection then polls again, including any
/// queues that were added meanwhile.
const CHECKS_WAIT: Duration = Duration::from_secs(5);
const CHECK_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// CMQ's view of the queue service.
#[derive(Clone)]
pub(crate) struct Cmq {
    pub(crate) service: QueueService,
    /// Addresses of the TCP protocol that are advertised to clients.
    pub(crate) tcp_addresses: Vec<String>,
}

/// New messages for a queue.
pub(crate) struct OutgoingMessages {
    pub(crate) queue: String,
    pub(crate) bodies: Vec<Bytes>,
    pub(crate) delay_s: u32,
    pub(crate) is_half: bool,
    /// Only for half messages. `None` selects the queue's default.
    pub(crate) first_check_s: Option<u32>,
}

/// New messages for a topic.
pub(crate) struct TopicMessages {
    pub(crate) topic: String,
    pub(crate) bodies: Vec<Bytes>,
    pub(crate) tags: Vec<String>,
    pub(crate) routing_key: String,
}

/// The parameters of a receive. `None` selects the queue's default.
pub(crate) struct ReceiveParams {
    pub(crate) queue: String,
    pub(crate) count: usize,
    pub(crate) wait_s: Option<u64>,
    pub(crate) lease_s: Option<u32>,
}

/// A producer's decision about one half message.
pub(crate) struct Decision {
    pub(crate) id: u64,
    /// Otherwise the message is rolled back.
    pub(crate) is_commit: bool,
}

/// A half message for which the producer's decision must now be requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DueTransactionCheck {
    pub(crate) queue: String,
    pub(crate) id: u64,
}

/// Signals that the client of a call has disconnected.
#[derive(Clone)]
pub(crate) struct DisconnectSignal(watch::Receiver<()>);

impl DisconnectSignal {
    /// The signal fires when the returned sender is dropped.
    pub(crate) fn new() -> (watch::Sender<()>, Self) {
        let (sender, receiver) = watch::channel(());
        (sender, Self(receiver))
    }

    async fn wait_for_disconnect(mut self) {
        while self.0.changed().await.is_ok() {}
    }
}

impl Cmq {
    /// Calls the service. A timeout is reported as code 6000 (outcome unknown).
    pub(crate) async fn call<O: ServiceOperation>(
        &self,
        caller: &Caller,
        kind: NameKind,
        operation: O,
    ) -> CmqResult<O::Reply> {
        match timeout(RESPONSE_TIMEOUT, self.service.call(caller, operation)).await {
            Ok(reply) => reply.map_err(|error| error_of(&error, kind)),
            Err(elapsed) => {
                let call = FailedCall {
                    id: caller.origin.request_id,
                    operation: O::NAME,
                    queue: None,
                    cause: &elapsed,
                    is_fault: true,
                };
                call.log();
                Err(codes::UNKNOWN.into())
            }
        }
    }

    /// The exact name of the queue or topic that a call refers to. CMQ ignores the case of names
    /// and the service does not: see [`QueueService::match_name`].
    pub(crate) async fn exact_name(&self, kind: NameKind, name: &str) -> CmqResult<String> {
        let result =
            timeout(RESPONSE_TIMEOUT, service::match_name(&self.service, kind, name)).await;
        let result =
            result.map_err(|_| codes::THROTTLED.because("the lookup of the name timed out"))?;
        result.map_err(|error| error_of(&error, kind))
    }

    /// Fails with `QUEUE_MISSING` if the queue does not exist.
    pub(crate) async fn check_queue_exists(&self, queue: &str) -> CmqResult<()> {
        check_queue_name(queue)?;
        let result =
            timeout(RESPONSE_TIMEOUT, service::check_queue_exists(&self.service, queue)).await;
        let result = result.map_err(|_| codes::UNKNOWN)?;
        result.map_err(|error| error_of(&error, NameKind::Queue))
    }

    /// Fails with `TOPIC_MISSING` if the topic does not exist.
    pub(crate) async fn check_topic_exists(&self, topic: &str) -> CmqResult<()> {
        let result =
            timeout(RESPONSE_TIMEOUT, service::check_topic_exists(&self.service, topic)).await;
        let result = result.map_err(|_| codes::UNKNOWN)?;
        result.map_err(|error| error_of(&error, NameKind::Topic))
    }

    /// Returns the ids of the messages, in their order. An empty `idempotency_key` means no key.
    pub(crate) async fn send(
        &self,
        caller: &Caller,
        messages: OutgoingMessages,
        idempotency_key: &str,
    ) -> CmqResult<Vec<u64>> {
        let OutgoingMessages { queue, bodies, delay_s, is_half, first_check_s } = messages;
        check_queue_name(&queue)?;

        let delay_ms = if delay_s > 0 { Some(u64::from(delay_s) * 1_000) } else { None };
        let messages = bodies
            .into_iter()
            .map(|body| NewMessage {
                body,
                delay_ms,
                half: is_half,
                first_check_s,
                ..NewMessage::default()
            })
            .collect();

        let idempotency_key = idempotency_key.to_owned();
        let call = SendRequest { request: None, queue, messages, idempotency_key };
        Ok(self.call(caller, NameKind::Queue, call).await?.ids)
    }

    /// Returns no messages if there were none until the wait ended, or if the client has
    /// disconnected.
    pub(crate) async fn receive(
        &self,
        caller: &Caller,
        params: ReceiveParams,
        client: DisconnectSignal,
    ) -> CmqResult<Vec<Message>> {
        let ReceiveParams { queue, count, wait_s, lease_s } = params;
        check_queue_name(&queue)?;

        let call = ReceiveRequest {
            queue,
            max_messages: u32::try_from(count).unwrap_or(u32::MAX),
            wait_ms: wait_s.map(|seconds| u32::try_from(seconds * 1_000).unwrap_or(u32::MAX)),
            lease_ms: lease_s.map(|seconds| u64::from(seconds) * 1_000),
            ..ReceiveRequest::default()
        };
        let time_limit = Duration::from_secs(wait_s.unwrap_or(MAX_POLL_S)) + RESPONSE_TIMEOUT;

        tokio::select! {
            biased;
            received = self.service.call(caller, call) => match received {
                Ok(reply) => Ok(reply.messages),
                Err(error) => Err(error_of(&error, NameKind::Queue)),
            },
            () = client.wait_for_disconnect() => Ok(Vec::new()),
            () = sleep(time_limit) => Err(codes::UNKNOWN.into()),
        }
    }

    /// Deletes messages. Returns one entry for each handle: its error, or `None` if the message was
    /// deleted.
    pub(crate) async fn delete(
        &self,
        caller: &Caller,
        queue: &str,
        handles: &[u64],
    ) -> CmqResult<Vec<Option<CmqError>>> {
        check_queue_name(queue)?;

        // A handle of CMQ is only the delivery number, and expires with the visibility timeout.
        // Source: 406/5841.
        let settlements = handles
            .iter()
            .map(|&delivery_number| Settlement {
                delivery_number,
                message_number: None,
                lease_ms: None,
            })
            .collect();

        let call = SettleRequest { request: None, queue: queue.to_owned(), settlements };
        let results = self.call(caller, NameKind::Queue, call).await?.results;
        Ok(results.into_iter().map(|result| item_error(result.refusal)).collect())
    }

    /// Returns the ids of the messages, in their order. An empty `idempotency_key` means no key.
    pub(crate) async fn publish(
        &self,
        caller: &Caller,
        messages: TopicMessages,
        idempotency_key: &str,
    ) -> CmqResult<Vec<u64>> {
        let TopicMessages { topic, bodies, tags, routing_key } = messages;
        let messages = bodies
            .into_iter()
            .map(|body| NewPublication {
                body,
                tags: tags.clone(),
                routing_key: routing_key.clone(),
                ..NewPublication::default()
            })
            .collect();

        let idempotency_key = idempotency_key.to_owned();
        let call = PublishRequest {
            request: None,
            topic,
            messages,
            idempotency_key,
            allow_unmatched: false,
        };
        Ok(self.call(caller, NameKind::Topic, call).await?.ids)
    }

    /// Commits half messages or rolls them back. Returns one entry for each decision: its error, or
    /// `None` on success.
    pub(crate) async fn confirm(
        &self,
        caller: &Caller,
        queue: &str,
        decisions: &[Decision],
    ) -> CmqResult<Vec<Option<CmqError>>> {
        check_queue_name(queue)?;

        // The service takes commits and rollbacks in separate calls.
        let mut results = vec![None; decisions.len()];
        let mut is_changed = false;
        for commit in [true, false] {
            let (positions, ids): (Vec<usize>, Vec<u64>) = decisions
                .iter()
                .enumerate()
                .filter(|(_, decision)| decision.is_commit == commit)
                .map(|(position, decision)| (position, decision.id))
                .unzip();
            if ids.is_empty() {
                continue;
            }

            let call = ConfirmHalfRequest { request: None, queue: queue.to_owned(), ids, commit };
            let reply = self.call(caller, NameKind::Queue, call).await;
            // If some commits have already been applied, report `UNKNOWN`. Any other error would
            // imply that nothing changed.
            let reply =
                reply.map_err(|error| if is_changed { codes::UNKNOWN.into() } else { error })?;

            for (position, result) in positions.into_iter().zip(reply.results) {
                is_changed |= result.refusal == 0;
                if let Some(slot) = results.get_mut(position) {
                    *slot = item_error(result.refusal);
                }
            }
        }
        Ok(results)
    }

    /// The due transaction checks of these queues. If none is due, waits up to [`CHECKS_WAIT`].
    pub(crate) async fn transaction_checks(
        &self,
        caller: &Caller,
        queues: &[String],
    ) -> CmqResult<Vec<DueTransactionCheck>> {
        let deadline = Instant::now() + CHECKS_WAIT;
        let mut exact_names = Vec::with_capacity(queues.len());
        for queue in queues {
            // An error is ignored here so that the other queues are still served. The call below
            // then fails for this queue alone.
            let exact_name = self.exact_name(NameKind::Queue, queue).await;
            exact_names.push(exact_name.unwrap_or_else(|_| queue.clone()));
        }

        loop {
            let mut checks = Vec::new();
            let mut last_error = None;
            for (queue, exact_name) in queues.iter().zip(&exact_names) {
                let call = TakeTransactionChecksRequest {
                    queue: exact_name.clone(),
                    max_messages: MAX_CHECKS,
                    ..TakeTransactionChecksRequest::default()
                };
                match timeout(RESPONSE_TIMEOUT, self.service.call(caller, call)).await {
                    Ok(Ok(reply)) => {
                        checks.extend(reply.messages.iter().map(|message| DueTransactionCheck {
                            queue: queue.clone(),
                            id: message.id,
                        }));
                    }
                    Ok(Err(error)) if is_not_transactional(&error) => {}
                    // Do not return yet. The service has already recorded the checks of the other
                    // queues as sent, so they must reach the client.
                    Ok(Err(error)) => last_error = Some(error_of(&error, NameKind::Queue)),
                    Err(_) => last_error = Some(codes::UNKNOWN.into()),
                }
            }

            if !checks.is_empty() {
                return Ok(checks);
            }
            if let Some(error) = last_error {
                return Err(error);
            }
            if Instant::now() >= deadline {
                return Ok(Vec::new());
            }
            sleep(CHECK_POLL_INTERVAL).await;
        }
    }
}

fn is_not_transactional(error: &ServiceError) -> bool {
    *error == Refusal::NotTransactional.into()
}

/// Fails with `QUEUE_NAME` if no queue can have this name.
pub(crate) fn check_queue_name(name: &str) -> CmqResult<()> {
    if is_queue_name(name) { Ok(()) } else { Err(codes::QUEUE_NAME.into()) }
}

/// Fails if a body is empty, or if the total size of the bodies is too large.
pub(crate) fn check_bodies(bodies: &[Bytes]) -> CmqResult<()> {
    if bodies.iter().any(Bytes::is_empty) {
        return Err(codes::BODY_EMPTY.into());
    }

    let bytes: usize = bodies.iter().map(Bytes::len).sum();
    if bytes > MAX_BATCH_BYTES {
        let code = if bodies.len() == 1 { codes::MESSAGE_SIZE } else { codes::BATCH_BYTES };
        return Err(code.into());
    }
    Ok(())
}

/// Checks the number and the length of tags. `too_many` is the error for too many tags, and
/// `parameter` is named in the error for a long one.
pub(crate) fn check_tags(tags: &[String], too_many: CmqCode, parameter: &str) -> CmqResult<()> {
    if tags.len() > MAX_TAGS {
        return Err(too_many.into());
    }
    if tags.iter().any(|tag| tag.chars().count() > MAX_TAG_CHARS) {
        return Err(codes::OUT_OF_RANGE.about(parameter));
    }
    Ok(())
}

/// Checks a routing key or a binding key. `parameter` is named in the error for a long key.
pub(crate) fn check_routing_key(key: &str, parameter: &str) -> CmqResult<()> {
    if key.len() > MAX_ROUTING_KEY_BYTES {
        return Err(codes::OUT_OF_RANGE.about(parameter));
    }
    if key.matches('.').count() > MAX_ROUTING_KEY_DOTS {
        return Err(codes::TOO_MANY_DOTS.into());
    }
    Ok(())
}

/// Whether CMQ may create something with this name: at most 64 letters, digits, `-` and `_`, a
/// letter first. Existing queues and topics with other names can still be used.
///
/// Source: CMQ documentation 406/5832 (letters, digits, `-`). Tencent's Go SDK also accepts `_`.
pub(crate) fn is_valid_new_name(name: &str) -> bool {
    let starts_with_letter = name.starts_with(|first: char| first.is_ascii_alphabetic());
    starts_with_letter && name.len() <= MAX_NAME_CHARS && !name.contains('.') && is_queue_name(name)
}

//! The actions that send, receive and delete messages, singly or in batches, and those for
//! transactions and message traces.
//!
//! Source: CMQ documentation 406/5837 to 5841, 5924, 8128. The actions for transactions and traces
//! are extensions of this server.

use bytes::Bytes;
use tercet_proto::queue::v1::ExplainRequest;
use tercet_queue_core::NameKind;

use super::actions::ActionCall;
use super::responses::{self, Fields};
use crate::api::cmq::{
    CmqCode, CmqError, CmqResult, Decision, MAX_BATCH, MAX_DELAY_S, MAX_POLL_S, OutgoingMessages,
    QUERY_INTERVAL_S, ReceiveParams, check_bodies, check_queue_name, codes,
};

impl ActionCall<'_> {
    pub(super) async fn send_message(&self) -> CmqResult<Fields> {
        let queue = self.params.required("queueName")?;
        let body =
            self.params.raw("msgBody").ok_or_else(|| codes::MISSING_PARAMETER.about("msgBody"))?;
        Ok(responses::sent(&self.send(queue, &[body]).await?))
    }

    pub(super) async fn batch_send_message(&self) -> CmqResult<Fields> {
        let queue = self.params.required("queueName")?;
        let bodies = self.params.required_list("msgBody")?;
        Ok(responses::batch_sent(&self.send(queue, &bodies).await?))
    }

    async fn send(&self, queue: &str, bodies: &[&str]) -> CmqResult<Vec<u64>> {
        let is_half = self.params.flag("transaction")?.unwrap_or(false);
        if !is_half {
            self.params.refuse("firstQueryInterval", "needs transaction=1")?;
        }
        let first_check_s = self.params.number_u32("firstQueryInterval", &QUERY_INTERVAL_S)?;

        let bodies = checked_bodies(bodies)?;
        let delay_s = match u32::try_from(self.params.signed("delaySeconds")?.unwrap_or(0)) {
            Ok(delay_s) if u64::from(delay_s) <= MAX_DELAY_S => delay_s,
            _ => return Err(codes::DELAY.into()),
        };

        let messages =
            OutgoingMessages { queue: queue.to_owned(), bodies, delay_s, is_half, first_check_s };
        self.cmq.send(self.caller, messages, self.idempotency_key).await
    }

    pub(super) async fn receive_message(&self) -> CmqResult<Fields> {
        let received = self.cmq.receive(self.caller, self.poll(1)?, self.client.clone()).await?;
        received.first().map(responses::message).ok_or(codes::NO_MESSAGE.into())
    }

    pub(super) async fn batch_receive_message(&self) -> CmqResult<Fields> {
        let count = self.params.number("numOfMsg", &(1..=MAX_BATCH as u64))?;
        let count = count.ok_or_else(|| codes::MISSING_PARAMETER.about("numOfMsg"))?;
        let poll = self.poll(usize::try_from(count).unwrap_or(1))?;

        let received = self.cmq.receive(self.caller, poll, self.client.clone()).await?;
        if received.is_empty() {
            return Err(codes::NO_MESSAGE.into());
        }
        Ok(responses::messages(&received))
    }

    /// The parameters of a receive. A wait out of range is clamped, because a Java SDK sends 30,000
    /// to mean no limit.
    fn poll(&self, count: usize) -> CmqResult<ReceiveParams> {
        let queue = self.params.required("queueName")?.to_owned();
        let wait_s = self.params.signed("pollingWaitSeconds")?;
        let wait_s = wait_s.map(|wait_s| u64::try_from(wait_s).unwrap_or(0).min(MAX_POLL_S));
        Ok(ReceiveParams { queue, count, wait_s, lease_s: None })
    }

    pub(super) async fn delete_message(&self) -> CmqResult<Fields> {
        let queue = self.params.required("queueName")?;
        let handle = parse_handle(self.params.required("receiptHandle")?)?;

        let results = self.cmq.delete(self.caller, queue, &[handle]).await?;
        match results.into_iter().flatten().next() {
            Some(error) => Err(error),
            None => Ok(Fields::new()),
        }
    }

    pub(super) async fn batch_delete_message(&self) -> CmqResult<Fields> {
        let queue = self.params.required("queueName")?;
        let handles = self.params.required_list("receiptHandle")?;
        let handles = handles.into_iter().map(parse_handle).collect::<CmqResult<Vec<u64>>>()?;

        let results = self.cmq.delete(self.caller, queue, &handles).await?;
        Ok(batch_outcome(
            "receiptHandle",
            &handles,
            results,
            codes::SOME_NOT_DELETED,
            codes::NONE_DELETED,
        ))
    }

    /// Commits (`state=1`) or rolls back (`state=2`) the half messages in the list `msgId`.
    pub(super) async fn confirm_transaction(&self) -> CmqResult<Fields> {
        let queue = self.params.required("queueName")?;
        let state = self.params.number("state", &(1..=2))?;
        let is_commit = state.ok_or_else(|| codes::MISSING_PARAMETER.about("state"))? == 1;
        let ids = self.params.required_list("msgId")?;
        let ids = ids.into_iter().map(parse_message_id).collect::<CmqResult<Vec<u64>>>()?;

        let decisions: Vec<Decision> = ids.iter().map(|&id| Decision { id, is_commit }).collect();
        let results = self.cmq.confirm(self.caller, queue, &decisions).await?;
        Ok(batch_outcome("msgId", &ids, results, codes::SOME_NOT_CONFIRMED, codes::NOT_CONFIRMED))
    }

    pub(super) async fn query_transaction(&self) -> CmqResult<Fields> {
        let queue = self.params.required("queueName")?.to_owned();
        let checks = self.cmq.transaction_checks(self.caller, &[queue]).await?;
        if checks.is_empty() {
            return Err(codes::NO_MESSAGE.into());
        }
        Ok(responses::transaction_checks(&checks))
    }

    pub(super) async fn describe_message_trace(&self) -> CmqResult<Fields> {
        let queue = self.params.required("queueName")?;
        check_queue_name(queue)?;
        let id = parse_message_id(self.params.required("msgId")?)?;

        let explain = ExplainRequest { queue: queue.to_owned(), id };
        Ok(responses::trace(&self.call(NameKind::Queue, explain).await?.events))
    }
}

/// Copies the bodies of messages, and checks them with [`check_bodies`].
pub(super) fn checked_bodies(bodies: &[&str]) -> CmqResult<Vec<Bytes>> {
    let bodies: Vec<Bytes> =
        bodies.iter().map(|body| Bytes::copy_from_slice(body.as_bytes())).collect();
    check_bodies(&bodies)?;
    Ok(bodies)
}

/// Lists the items that failed, if any. `id_field` names the field for an item's id.
fn batch_outcome(
    id_field: &str,
    ids: &[u64],
    results: Vec<Option<CmqError>>,
    some_failed: CmqCode,
    all_failed: CmqCode,
) -> Fields {
    let results = ids.iter().zip(results);
    let errors: Vec<(u64, CmqError)> =
        results.filter_map(|(id, error)| error.map(|error| (*id, error))).collect();

    match errors.len() {
        0 => Fields::new(),
        count if count == ids.len() => {
            responses::batch_failure(&all_failed.into(), id_field, &errors)
        }
        _ => responses::batch_failure(&some_failed.into(), id_field, &errors),
    }
}

/// The receipt handles of this server are numbers.
fn parse_handle(handle: &str) -> CmqResult<u64> {
    // `parse` alone would accept a leading `+`.
    if !handle.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(codes::HANDLE.into());
    }
    handle.parse().map_err(|_| codes::HANDLE.into())
}

fn parse_message_id(text: &str) -> CmqResult<u64> {
    parse_handle(text).map_err(|_| codes::MESSAGE_ID.into())
}

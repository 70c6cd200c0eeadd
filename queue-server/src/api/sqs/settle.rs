//! DeleteMessage and ChangeMessageVisibility, and their batches. All four become the service's call
//! `Settle`, which acknowledges received messages or changes their leases (visibility timeouts).

use serde_json::Value;
use tercet_proto::queue::v1::{SettleAction, SettleRequest, Settlement};
use tercet_queue_core::{Refusal, is_fifo};

use super::actions::SqsCall;
use super::batch::{SqsBatch, merge_results};
use super::errors::{SqsError, SqsErrorKind, SqsResult, refusal_of};
use super::ids::ReceiptHandle;
use super::receive::parse_visibility_ms;
use super::request::SqsParams;
use crate::service::ServiceError;

impl SqsCall<'_> {
    pub(super) async fn delete_message(&self, queue: &str) -> SqsResult<Value> {
        self.settle_one(queue, delete_action(queue)).await
    }

    pub(super) async fn delete_message_batch(&self, queue: &str) -> SqsResult<Value> {
        let batch = SqsBatch::parse(self.params, "DeleteMessageBatch")?;
        Ok(batch.result(self.settle(queue, &batch.entries, delete_action(queue)).await?))
    }

    pub(super) async fn change_visibility(&self, queue: &str) -> SqsResult<Value> {
        self.settle_one(queue, SettleAction::SetLease).await
    }

    pub(super) async fn change_visibility_batch(&self, queue: &str) -> SqsResult<Value> {
        let batch = SqsBatch::parse(self.params, "ChangeMessageVisibilityBatch")?;
        Ok(batch.result(self.settle(queue, &batch.entries, SettleAction::SetLease).await?))
    }

    async fn settle_one(&self, queue: &str, action: SettleAction) -> SqsResult<Value> {
        self.settle(queue, &[self.params], action).await?.swap_remove(0)
    }

    /// Returns a result for each entry.
    async fn settle(
        &self,
        queue: &str,
        entries: &[SqsParams<'_>],
        action: SettleAction,
    ) -> SqsResult<Vec<SqsResult<Value>>> {
        let parsed: Vec<_> =
            entries.iter().map(|entry| parse_settlement(*entry, queue, action)).collect();
        let settlements: Vec<Settlement> = parsed.iter().flatten().copied().collect();
        if settlements.is_empty() {
            // No entry is valid, but a missing queue must still fail the whole call.
            self.read_attributes(queue).await?;
            return Ok(merge_results(parsed, []));
        }
        let request =
            SettleRequest { request: None, queue: queue.into(), settlements: settlements.clone() };
        let reply = self.call(request).await?;
        let results = settlements.iter().zip(reply.results);
        let results =
            results.map(|(settlement, result)| to_sqs_result(queue, settlement, result.refusal));
        Ok(merge_results(parsed, results))
    }
}

/// A standard queue accepts a delete even after the visibility timeout has expired.
fn delete_action(queue: &str) -> SettleAction {
    if is_fifo(queue) { SettleAction::Ack } else { SettleAction::AckLate }
}

fn parse_settlement(
    params: SqsParams<'_>,
    queue: &str,
    action: SettleAction,
) -> SqsResult<Settlement> {
    let ReceiptHandle { receipt, message_id } =
        ReceiptHandle::decode(params.required("ReceiptHandle")?, queue)?;
    let lease_ms = match action {
        SettleAction::SetLease => {
            parse_visibility_ms(params)?.ok_or_else(|| SqsError::missing("VisibilityTimeout"))?
        }
        _ => 0,
    };
    Ok(Settlement { receipt, message_id, action: action.into(), lease_ms })
}

/// Converts the refusal number of one settlement (0 for success) to SQS's result. As at AWS, most
/// stale receipt handles count as success.
fn to_sqs_result(queue: &str, settlement: &Settlement, refusal: u32) -> SqsResult<Value> {
    let is_visibility_change = settlement.action() == SettleAction::SetLease;
    let invalid_handle = |reason: &str| {
        let Settlement { receipt, message_id, .. } = *settlement;
        let handle = ReceiptHandle { receipt, message_id }.encode(queue);
        Err(SqsError::invalid_value("ReceiptHandle", handle, reason))
    };
    let expired = "The receipt handle has expired.";
    match refusal_of(refusal) {
        None if refusal == 0 => Ok(Value::Null),
        Some(Refusal::LeaseExpired) if is_fifo(queue) => invalid_handle(expired),
        Some(Refusal::ReceivedAgain) if is_fifo(queue) && !is_visibility_change => {
            invalid_handle(expired)
        }
        Some(Refusal::MessageMissing) if is_visibility_change => invalid_handle(
            "Message does not exist or is not available for visibility timeout change.",
        ),
        Some(Refusal::LeaseExpired | Refusal::ReceivedAgain | Refusal::MessageMissing) => {
            Ok(Value::Null)
        }
        Some(Refusal::LeaseTooLong) => Err(SqsError::invalid_value(
            "VisibilityTimeout",
            settlement.lease_ms / 1_000,
            "Total VisibilityTimeout for the message is beyond the limit [43200 seconds]",
        )),
        Some(other) => Err(ServiceError::from(other).into()),
        None => Err(SqsErrorKind::InternalFailure.because(format!("Unknown refusal {refusal}."))),
    }
}

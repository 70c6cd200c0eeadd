//! DeleteMessage and ChangeMessageVisibility, and their batches. All four become the service's call
//! `Settle`, which acknowledges received messages or changes their leases (visibility timeouts).

use serde::Deserialize;
use tercet_proto::queue::v1::{ReceiptResult, SettleAction, SettleRequest, Settlement};
use tercet_proto::sqs::ReceiptHandle;
use tercet_queue_core::{Refusal, is_fifo};

use super::actions::SqsCall;
use super::batch::{Batch, BatchResult, EntryIds, merge_results};
use super::errors::{SqsError, SqsErrorKind, SqsResult, refusal_of};
use super::ids::parse_receipt_handle;
use super::params::{Number, Text};
use super::receive::parse_visibility_ms;
use crate::service::ServiceError;

/// The parameters of one of these actions, or of one entry of a batch.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct SettleParams {
    pub(super) queue_url: Option<String>,
    id: Option<String>,
    receipt_handle: Text,
    visibility_timeout: Number,
}

impl SqsCall<'_> {
    pub(super) async fn delete_message(&self, queue: &str, params: SettleParams) -> SqsResult<()> {
        self.settle_one(queue, parse_settlement(&params, queue, delete_action(queue))?).await
    }

    pub(super) async fn change_visibility(
        &self,
        queue: &str,
        params: SettleParams,
    ) -> SqsResult<()> {
        self.settle_one(queue, parse_settlement(&params, queue, SettleAction::SetLease)?).await
    }

    pub(super) async fn delete_message_batch(
        &self,
        queue: &str,
        params: Batch<SettleParams>,
    ) -> SqsResult<BatchResult<()>> {
        self.settle_batch(queue, params, delete_action(queue)).await
    }

    pub(super) async fn change_visibility_batch(
        &self,
        queue: &str,
        params: Batch<SettleParams>,
    ) -> SqsResult<BatchResult<()>> {
        self.settle_batch(queue, params, SettleAction::SetLease).await
    }

    async fn settle(
        &self,
        queue: &str,
        settlements: Vec<Settlement>,
    ) -> SqsResult<Vec<ReceiptResult>> {
        let request = SettleRequest { request: None, queue: queue.into(), settlements };
        Ok(self.call(request).await?.results)
    }

    async fn settle_one(&self, queue: &str, settlement: Settlement) -> SqsResult<()> {
        let result = self.settle(queue, vec![settlement]).await?.pop();
        let result = result.ok_or_else(|| ServiceError::unknown("the call returned no result"))?;
        to_sqs_result(queue, &settlement, result.refusal)
    }

    async fn settle_batch(
        &self,
        queue: &str,
        params: Batch<SettleParams>,
        action: SettleAction,
    ) -> SqsResult<BatchResult<()>> {
        let mut entries = params.entries.unwrap_or_default();
        let ids = EntryIds::take(&mut entries, self.action, |entry| &mut entry.id)?;
        let entries: Vec<_> =
            entries.into_iter().map(|entry| parse_settlement(&entry, queue, action)).collect();
        let settlements: Vec<Settlement> = entries.iter().flatten().copied().collect();
        let results = if settlements.is_empty() {
            // No entry is valid, but a missing queue must still fail the whole call.
            self.read_attributes(queue).await?;
            Vec::new()
        } else {
            self.settle(queue, settlements).await?
        };
        let merge =
            |settlement, result: ReceiptResult| to_sqs_result(queue, &settlement, result.refusal);
        Ok(ids.result(merge_results(entries, results, merge)))
    }
}

/// A standard queue accepts a delete even after the visibility timeout has expired.
fn delete_action(queue: &str) -> SettleAction {
    if is_fifo(queue) { SettleAction::Ack } else { SettleAction::AckLate }
}

fn parse_settlement(
    params: &SettleParams,
    queue: &str,
    action: SettleAction,
) -> SqsResult<Settlement> {
    let ReceiptHandle { receipt, message_id } =
        parse_receipt_handle(params.receipt_handle.required("ReceiptHandle")?, queue)?;
    let lease_ms = match action {
        SettleAction::SetLease => parse_visibility_ms(&params.visibility_timeout)?
            .ok_or_else(|| SqsError::missing("VisibilityTimeout"))?,
        _ => 0,
    };
    Ok(Settlement { receipt, message_id, action: action.into(), lease_ms })
}

/// Converts the refusal number of one settlement (0 for success) to SQS's result. As at AWS, most
/// stale receipt handles count as success.
fn to_sqs_result(queue: &str, settlement: &Settlement, refusal: u32) -> SqsResult<()> {
    let is_visibility_change = settlement.action() == SettleAction::SetLease;
    let invalid_handle = |reason: &str| {
        let Settlement { receipt, message_id, .. } = *settlement;
        let handle = ReceiptHandle { receipt, message_id }.encode(queue);
        Err(SqsError::invalid_value("ReceiptHandle", handle, reason))
    };
    let expired = "The receipt handle has expired.";
    match refusal_of(refusal) {
        None if refusal == 0 => Ok(()),
        Some(Refusal::LeaseExpired) if is_fifo(queue) => invalid_handle(expired),
        Some(Refusal::ReceivedAgain) if is_fifo(queue) && !is_visibility_change => {
            invalid_handle(expired)
        }
        Some(Refusal::MessageMissing) if is_visibility_change => invalid_handle(
            "Message does not exist or is not available for visibility timeout change.",
        ),
        Some(Refusal::LeaseExpired | Refusal::ReceivedAgain | Refusal::MessageMissing) => Ok(()),
        Some(Refusal::LeaseTooLong) => Err(SqsError::invalid_value(
            "VisibilityTimeout",
            settlement.lease_ms / 1_000,
            "Total VisibilityTimeout for the message is beyond the limit [43200 seconds]",
        )),
        Some(other) => Err(ServiceError::from(other).into()),
        None => Err(SqsErrorKind::InternalFailure.because(format!("Unknown refusal {refusal}."))),
    }
}

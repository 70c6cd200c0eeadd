//! DeleteMessage and ChangeMessageVisibility, and their batches. All four become the service's call
//! `Settle`, which acknowledges received messages or changes their leases (visibility timeouts).

use serde::Deserialize;
use tercet_proto::queue::v1::ReceiptResult;
use tercet_proto::sqs::ReceiptHandle;
use tercet_queue_core::{Refusal, is_fifo};

use super::actions::SqsCall;
use super::batch::{Batch, BatchResult, EntryIds, merge_results};
use super::errors::{SqsError, SqsErrorKind, SqsResult, refusal_of};
use super::ids::parse_receipt_handle;
use super::params::{Number, Text};
use super::receive::parse_visibility_ms;
use crate::service::{ServiceError, SettleRequest, Settlement};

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
        self.settle_one(queue, parse_delete(&params, queue)?).await
    }

    pub(super) async fn change_visibility(
        &self,
        queue: &str,
        params: SettleParams,
    ) -> SqsResult<()> {
        self.settle_one(queue, parse_visibility_change(&params, queue)?).await
    }

    pub(super) async fn delete_message_batch(
        &self,
        queue: &str,
        params: Batch<SettleParams>,
    ) -> SqsResult<BatchResult<()>> {
        self.settle_batch(queue, params, parse_delete).await
    }

    pub(super) async fn change_visibility_batch(
        &self,
        queue: &str,
        params: Batch<SettleParams>,
    ) -> SqsResult<BatchResult<()>> {
        self.settle_batch(queue, params, parse_visibility_change).await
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
        parse: fn(&SettleParams, &str) -> SqsResult<Settlement>,
    ) -> SqsResult<BatchResult<()>> {
        let mut entries = params.entries.unwrap_or_default();
        let ids = EntryIds::take(&mut entries, self.action, |entry| &mut entry.id)?;
        let entries: Vec<_> = entries.into_iter().map(|entry| parse(&entry, queue)).collect();

        let settlements: Vec<Settlement> = entries.iter().flatten().copied().collect();
        let results = if settlements.is_empty() {
            // No entry is valid, but a missing queue must still fail the whole call.
            self.read_attributes(queue).await?;
            Vec::new()
        } else {
            self.settle(queue, settlements).await?
        };

        let results = merge_results(entries, results, |settlement, result: ReceiptResult| {
            to_entry_result(queue, &settlement, result.refusal)
        });
        Ok(ids.result(results))
    }
}

fn parse_handle(params: &SettleParams, queue: &str) -> SqsResult<ReceiptHandle> {
    parse_receipt_handle(params.receipt_handle.required("ReceiptHandle")?, queue)
}

fn parse_delete(params: &SettleParams, queue: &str) -> SqsResult<Settlement> {
    Ok(Settlement::delete(parse_handle(params, queue)?))
}

fn parse_visibility_change(params: &SettleParams, queue: &str) -> SqsResult<Settlement> {
    let handle = parse_handle(params, queue)?;
    let lease_ms = parse_visibility_ms(&params.visibility_timeout)?
        .ok_or_else(|| SqsError::missing("VisibilityTimeout"))?;
    Ok(Settlement::set_lease(handle, lease_ms))
}

/// As [`to_sqs_result`], for an entry of a batch. There, AWS uses another code for a message that
/// is gone, and the workers of the Go CDK stop at any code but that one. Source: the Go CDK's
/// recordings of AWS.
fn to_entry_result(queue: &str, settlement: &Settlement, refusal: u32) -> SqsResult<()> {
    let mut result = to_sqs_result(queue, settlement, refusal);
    if let Err(error) = &mut result
        && refusal_of(refusal) == Some(Refusal::MessageMissing)
    {
        error.kind = SqsErrorKind::ReceiptHandleIsInvalid;
    }
    result
}

/// Converts the refusal number of one settlement (0 for success) to SQS's result. As at AWS, most
/// stale receipt handles count as success.
fn to_sqs_result(queue: &str, settlement: &Settlement, refusal: u32) -> SqsResult<()> {
    let is_visibility_change = !settlement.is_delete();
    let expired = "The receipt handle has expired.";

    match refusal_of(refusal) {
        None if refusal == 0 => Ok(()),
        Some(Refusal::LeaseExpired) if is_fifo(queue) => {
            Err(invalid_handle(queue, settlement, expired))
        }
        Some(Refusal::ReceivedAgain) if is_fifo(queue) && !is_visibility_change => {
            Err(invalid_handle(queue, settlement, expired))
        }
        Some(Refusal::MessageMissing) if is_visibility_change => Err(invalid_handle(
            queue,
            settlement,
            "Message does not exist or is not available for visibility timeout change.",
        )),
        Some(Refusal::LeaseExpired | Refusal::ReceivedAgain | Refusal::MessageMissing) => Ok(()),
        Some(Refusal::LeaseTooLong) => Err(SqsError::invalid_value(
            "VisibilityTimeout",
            settlement.lease_ms() / 1_000,
            "Total VisibilityTimeout for the message is beyond the limit [43200 seconds]",
        )),
        Some(other) => Err(ServiceError::from(other).into()),
        None => Err(SqsErrorKind::InternalFailure.because(format!("Unknown refusal {refusal}."))),
    }
}

fn invalid_handle(queue: &str, settlement: &Settlement, reason: &str) -> SqsError {
    let handle = ReceiptHandle {
        delivery_number: settlement.delivery_number,
        message_number: settlement.message_number.unwrap_or_default(),
    };
    SqsError::invalid_value("ReceiptHandle", handle.encode(queue), reason)
}

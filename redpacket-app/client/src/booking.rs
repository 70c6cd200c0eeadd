//! Books transfers in the ledger over gRPC, either one at a time or as a batch of independent
//! transfers.

use std::time::Duration;

use bytes::Bytes;
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{BatchRequest, TransferRequest};

use crate::endpoints::{CallError, Endpoints};
use crate::packed_batch;
use crate::transfer::{Id, Transfer, TransferReceipt};

/// Books one transfer. If the payer's balance is too low, the server first books the payer's
/// pending credits, which are claimed shares of red packets that are not in the balance yet.
///
/// # Errors
///
/// [`CallError::Refused`] if the server rejects the transfer. [`CallError::Unknown`] if there is no
/// answer within `timeout`. Then the transfer may still be booked: repeat it with the same id.
pub async fn book(
    endpoints: &Endpoints,
    timeout: Duration,
    transfer: &Transfer,
) -> Result<TransferReceipt, CallError> {
    let Transfer { id, debit, credit, amount_fen, code, memo } = transfer;
    let request = TransferRequest {
        id: Bytes::copy_from_slice(id),
        debit: Bytes::copy_from_slice(debit),
        credit: Bytes::copy_from_slice(credit),
        amount_fen: *amount_fen,
        code: (*code).into(),
        memo: if *memo == Id::default() { Bytes::new() } else { Bytes::copy_from_slice(memo) },
        currency: 0,
    };

    let reply = endpoints.call(timeout, |channel| {
        let request = request.clone();
        async move { LedgerClient::new(channel).transfer(request).await }
    });
    let reply = reply.await?;
    Ok(TransferReceipt { journal: reply.journal, is_in_transit: reply.in_transit })
}

/// The results of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchResult {
    /// For each transfer, in order: its receipt, or the error number with which the ledger refused
    /// it.
    pub transfers: Vec<Result<TransferReceipt, u16>>,
    /// True if the outcome of an earlier attempt is unknown. That attempt may have booked a
    /// transfer although its retry was refused.
    pub may_have_happened: bool,
}

/// Books 1 to 8192 transfers in one call. They are independent: one may fail while others succeed.
///
/// # Errors
///
/// [`CallError::Refused`] if the server rejects the whole call. The refusal of a single transfer is
/// not an error, but a part of the result. After [`CallError::Unknown`] any of the transfers may
/// still be booked: repeat them with the same ids.
pub async fn book_batch<'a>(
    endpoints: &Endpoints,
    timeout: Duration,
    transfers: impl ExactSizeIterator<Item = &'a Transfer>,
) -> Result<BatchResult, CallError> {
    let count = transfers.len();
    let packed = Bytes::from(packed_batch::encode(transfers));

    let reply = endpoints.call_tracked(timeout, |channel| {
        let request = BatchRequest { packed: packed.clone(), ..BatchRequest::default() };
        async move { LedgerClient::new(channel).batch(request).await }
    });
    let (reply, may_have_happened) = reply.await?;

    let Some(transfers) = packed_batch::decode(&reply.packed, count) else {
        return Err(CallError::Unknown {
            reason: format!("the reply does not have {count} results"),
        });
    };
    Ok(BatchResult { transfers, may_have_happened })
}

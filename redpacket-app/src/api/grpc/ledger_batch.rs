//! The `Batch` call of the ledger service: many transfers in one request.

use redpacket_proto::ledger::v1::{BatchReply, BatchRequest};

use super::{decode, encode_ledger as encode, packed_batch};
use crate::app::App;
use crate::failure::{Failure, RequestError};
use crate::tenpay::transfer_batch::{LinkedTransfer, book_transfers};

pub(super) async fn batch(app: &App, request: &BatchRequest) -> Result<BatchReply, Failure> {
    let answers = book_transfers(&app.sets, decode_transfers(request)?).await?;

    // The reply has the format of the request.
    let mut reply = BatchReply::default();
    if request.packed.is_empty() {
        reply.results = answers.iter().map(encode::transfer_result).collect();
    } else {
        reply.packed = packed_batch::write(answers.iter().map(|(answer, _)| *answer));
    }
    Ok(reply)
}

/// Decodes the transfers, which must be either protobuf messages or in the packed format. Refuses:
/// `BadId`, `BadField`.
fn decode_transfers(request: &BatchRequest) -> Result<Vec<LinkedTransfer>, RequestError> {
    match (request.transfers.is_empty(), request.packed.is_empty()) {
        (true, false) => packed_batch::read(&request.packed),
        (false, true) => decode::batch_transfers(request),
        _ => Err(RequestError::BadField),
    }
}

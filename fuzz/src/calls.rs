//! Fuzzes the gRPC requests of the payment server: decodes any bytes as requests, and requests as
//! operations.
//!
//! This is a separate crate that includes the source files of the server. They use limits and
//! errors by the paths of that crate.
#![no_main]
#![expect(dead_code, reason = "only the decoding functions are called")]

#[path = "../../redpacket-app/src/api/grpc/decode.rs"]
mod decode;
#[path = "../../redpacket-app/src/failure/request_error.rs"]
mod failure;
#[path = "../../redpacket-app/src/ids.rs"]
mod ids;
#[path = "../../redpacket-app/src/limits/calls.rs"]
mod limits;
#[path = "../../redpacket-app/src/api/grpc/packed_batch.rs"]
mod packed_batch;

use bytes::Bytes;
use ledger::{BatchItem, Command, Operation, OrderId};
use libfuzzer_sys::fuzz_target;
use machine::Layout as _;
use packets::PacketTerms;
use prost::Message;
use proto::ledger::v1::*;
use proto::packet::v1::SendPacketRequest;
use proto::pay::v1::PlaceOrderRequest;

/// The log must contain exactly what was decoded.
fn propose(operations: impl IntoIterator<Item = (bool, Operation)>) {
    let items: Vec<BatchItem> = operations
        .into_iter()
        .map(|(is_linked, operation)| BatchItem { is_linked, ..BatchItem::single(operation) })
        .collect();
    // The server refuses an empty batch.
    if !items.is_empty() {
        let command = Command::Batch(items);
        assert_eq!(Command::from_bytes(&command.to_bytes()).as_ref(), Ok(&command));
    }
}

fn decode_all(bytes: &Bytes) {
    if let Ok(request) = SendPacketRequest::decode(bytes.clone())
        && let Ok(terms) = decode::terms(request)
    {
        assert_eq!(PacketTerms::from_bytes(&terms.to_bytes()).as_ref(), Ok(&terms));
    }
    if let Ok(request) = TransferRequest::decode(bytes.clone()) {
        propose(
            decode::transfer_request(&request)
                .map(|transfer| (false, Operation::Transfer(transfer))),
        );
    }
    let batch = BatchRequest::decode(bytes.clone())
        .ok()
        .and_then(|request| decode::batch_transfers(&request).ok());
    let packed = packed_batch::read(bytes).ok();
    for transfers in [batch, packed].into_iter().flatten() {
        propose(
            transfers
                .into_iter()
                .map(|(is_linked, transfer)| (is_linked, Operation::Transfer(transfer))),
        );
    }
    if let Ok(request) = PlaceOrderRequest::decode(bytes.clone())
        && let Ok(place) = decode::place(&request, |_| OrderId(1))
    {
        assert_eq!(decode::order(&Bytes::new(), &request.number, |_| OrderId(1)), Ok(place.order));
        propose([(false, Operation::PlaceOrder(place))]);
    }
    if let Ok(request) = StatementRequest::decode(bytes.clone()) {
        let _ = (
            decode::account(&request.account),
            decode::limit(request.limit, limits::MAX_LEDGER_PAGE as usize),
        );
        assert!(
            request.kinds().filter_map(|kind| decode::line_kind(kind).ok()).count()
                <= request.kinds.len()
        );
    }
    if let Ok(request) = OpenAccountRequest::decode(bytes.clone()) {
        let _ = decode::customer_kind(request.kind());
    }
    if let Ok(Some(cursor)) = decode::cursor(bytes) {
        // The lowest byte of a packet's id belongs to its transfers and is ignored in a list.
        let written = Bytes::from([cursor.at.to_bytes(), cursor.packet.to_bytes()].concat());
        let read = decode::cursor(&written).ok().flatten().map(|read| (read.at, read.packet));
        assert_eq!(read, Some((cursor.at, cursor.packet)));
    }
}

fuzz_target!(|input: &[u8]| decode_all(&Bytes::copy_from_slice(input)));

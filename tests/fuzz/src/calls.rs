//! Fuzzes the requests of the payment server: decodes any bytes as gRPC and JSON requests, and
//! requests as operations.
//!
//! This binary includes source files of the server by path. Those files refer to `crate::limits`,
//! `crate::failure` and `crate::api::fields`, so the modules below must have these names.
#![no_main]
#![expect(dead_code, reason = "only the decoding functions are called")]

#[path = "../../../redpacket-app/src/api/grpc/decode.rs"]
mod decode;
#[path = "../../../redpacket-app/src/failure/request_error.rs"]
mod failure;
#[path = "../../../redpacket-app/src/api/fields.rs"]
mod fields;
#[path = "../../../redpacket-app/src/api/http/decode.rs"]
mod http_decode;
#[path = "../../../redpacket-app/src/limits/calls.rs"]
mod limits;
#[path = "../../../redpacket-app/src/api/grpc/packed_batch.rs"]
mod packed_batch;

mod api {
    pub(crate) use crate::fields;
}

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use prost::Message;
use redpacket_ledger::{AccountId, BatchItem, Command, Operation, OrderId};
use redpacket_packets::PacketTerms;
use redpacket_proto::ledger::v1::*;
use redpacket_proto::pay::v1::PlaceOrderRequest;
use tercet_machine::Layout as _;

/// Checks that a batch of these operations survives a round trip through its encoding in the Raft
/// log. Each operation comes with its flag `is_linked`.
fn check_round_trip(operations: impl IntoIterator<Item = (bool, Operation)>) {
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

fn new_order(merchant: AccountId, request: &PlaceOrderRequest) -> fields::NewOrder<'_> {
    fields::NewOrder {
        merchant,
        number: &request.number,
        amount_fen: request.amount_fen,
        subject: &request.subject,
        lifetime_ms: request.lifetime_ms,
    }
}

fn decode_all(bytes: &Bytes) {
    if let Ok(request) = serde_json::from_slice::<http_decode::NewPacket>(bytes)
        && let Ok(sender) = http_decode::user(&request.user)
        && let Ok(terms) = request.terms(sender)
    {
        assert_eq!(PacketTerms::from_bytes(&terms.to_bytes()).as_ref(), Ok(&terms));
    }
    if let Ok(request) = TransferRequest::decode(bytes.clone()) {
        check_round_trip(
            decode::transfer_request(&request)
                .map(|transfer| (false, Operation::Transfer(transfer))),
        );
    }
    let batch = BatchRequest::decode(bytes.clone())
        .ok()
        .and_then(|request| decode::batch_transfers(&request).ok());
    let packed = packed_batch::read(bytes).ok();
    for transfers in [batch, packed].into_iter().flatten() {
        check_round_trip(
            transfers
                .into_iter()
                .map(|(is_linked, transfer)| (is_linked, Operation::Transfer(transfer))),
        );
    }
    if let Ok(request) = PlaceOrderRequest::decode(bytes.clone())
        && let Ok(merchant) = decode::account(&request.merchant)
        && let Ok(place) = new_order(merchant, &request).check(|_| OrderId(1))
    {
        assert_eq!(decode::order(&Bytes::new(), &request.number, |_| OrderId(1)), Ok(place.order));
        check_round_trip([(false, Operation::PlaceOrder(place))]);
    }
    if let Ok(request) = StatementRequest::decode(bytes.clone()) {
        let _ = (
            decode::account(&request.account),
            fields::page_size(request.limit, limits::MAX_LEDGER_PAGE as usize),
        );
        assert!(
            request.kinds.iter().filter_map(|kind| decode::line_kind(*kind).ok()).count()
                <= request.kinds.len()
        );
    }
    if let Ok(request) = OpenAccountRequest::decode(bytes.clone()) {
        let _ = decode::customer_kind(request.kind());
    }
    if let Ok(Some(cursor)) = http_decode::cursor(&const_hex::encode(bytes)) {
        // Compare the decoded values and not the bytes, because decoding ignores the lowest byte of
        // a packet's id. That byte is reserved for the ids of the packet's transfers.
        let encoded = const_hex::encode([cursor.at.to_bytes(), cursor.packet.to_bytes()].concat());
        let decoded = http_decode::cursor(&encoded).ok().flatten();
        assert_eq!(
            decoded.map(|cursor| (cursor.at, cursor.packet)),
            Some((cursor.at, cursor.packet))
        );
    }
}

fuzz_target!(|input: &[u8]| decode_all(&Bytes::copy_from_slice(input)));

//! Decodes requests: from the protobuf types to those of the state machines.
//!
//! The input is untrusted, so these functions are fuzzed. They depend on few other modules, so that
//! the fuzz targets can include this file. No request can name an internal account of the ledger.

use bytes::Bytes;
use redpacket_ledger::{
    AccountId, Currency, CustomerKind, EntryKind, Money, OrderId, Transfer, TransferId,
};
use redpacket_proto::ledger::v1::{
    self as wire, AccountKind, BatchRequest, BatchTransfer, TransferRequest,
};

use crate::api::fields::merchant_number;
use crate::failure::RequestError;

/// A decoded field.
type Decoded<T> = Result<T, RequestError>;

/// Decodes an id, which must have 16 bytes. Refuses: `BadId`.
pub(crate) fn id(bytes: &Bytes) -> Decoded<u128> {
    <[u8; 16]>::try_from(bytes.as_ref()).map(u128::from_be_bytes).map_err(|_| RequestError::BadId)
}

/// The account of a user or a merchant. Refuses: `BadId`.
pub(crate) fn account(bytes: &Bytes) -> Decoded<AccountId> {
    id(bytes).map(AccountId)
}

/// Refuses: `BadId`.
pub(crate) fn transfer_id(bytes: &Bytes) -> Decoded<TransferId> {
    id(bytes).map(TransferId)
}

/// The id of a change, or `None` if the field is empty. Refuses: `BadId`.
pub(crate) fn optional_transfer_id(bytes: &Bytes) -> Decoded<Option<TransferId>> {
    if bytes.is_empty() {
        return Ok(None);
    }
    transfer_id(bytes).map(Some)
}

/// Refuses: `BadField`.
pub(crate) fn customer_kind(kind: AccountKind) -> Decoded<CustomerKind> {
    match kind {
        AccountKind::User => Ok(CustomerKind::User),
        AccountKind::Merchant => Ok(CustomerKind::Merchant),
        _ => Err(RequestError::BadField),
    }
}

/// Narrows a field to 16 bits, a type that Protocol Buffers lacks. Refuses: `BadField`.
pub(crate) fn u16_field(number: u32) -> Decoded<u16> {
    u16::try_from(number).map_err(|_| RequestError::BadField)
}

/// The currency with this ISO 4217 number. The number 0 means yuan.
pub(crate) const fn currency(number: u16) -> Currency {
    if number == 0 { Currency::CNY } else { Currency(number) }
}

/// An amount in the currency with this number. Refuses: `BadField`.
pub(crate) fn money(fen: i64, number: u32) -> Decoded<Money> {
    Ok(Money { amount: redpacket_ledger::Fen(fen), currency: currency(u16_field(number)?) })
}

/// Refuses: `BadId`, `BadField`.
pub(crate) fn transfer_request(request: &TransferRequest) -> Decoded<Transfer> {
    Ok(Transfer {
        id: transfer_id(&request.id)?,
        debit: account(&request.debit)?,
        credit: account(&request.credit)?,
        money: money(request.amount_fen, request.currency)?,
        code: u16_field(request.code)?,
        memo: if request.memo.is_empty() { 0 } else { id(&request.memo)? },
    })
}

/// The transfers of a batch, each with a flag that is true if it is linked to the next transfer.
/// Refuses: `BadId`, `BadField`.
pub(crate) fn batch_transfers(request: &BatchRequest) -> Decoded<Vec<(bool, Transfer)>> {
    request.transfers.iter().map(batch_transfer).collect()
}

fn batch_transfer(item: &BatchTransfer) -> Decoded<(bool, Transfer)> {
    let transfer = item.transfer.as_ref().ok_or(RequestError::BadField)?;
    Ok((item.linked, transfer_request(transfer)?))
}

/// Takes the raw number of a kind, because prost's getter of a list skips unknown values. Refuses:
/// `BadField`.
pub(crate) fn line_kind(kind: i32) -> Decoded<EntryKind> {
    EntryKind::ALL
        .into_iter()
        .find(|entry_kind| i32::from(wire_line_kind(*entry_kind)) == kind)
        .ok_or(RequestError::BadField)
}

pub(crate) const fn wire_line_kind(kind: EntryKind) -> wire::StatementLineKind {
    match kind {
        EntryKind::Funded => wire::StatementLineKind::Funded,
        EntryKind::Withdrawn => wire::StatementLineKind::Withdrawn,
        EntryKind::Transfer => wire::StatementLineKind::Transfer,
        EntryKind::Packet => wire::StatementLineKind::Packet,
        EntryKind::Credit => wire::StatementLineKind::Credit,
        EntryKind::Refund => wire::StatementLineKind::Refund,
        EntryKind::Reversal => wire::StatementLineKind::Returned,
        EntryKind::Payment => wire::StatementLineKind::Payment,
    }
}

/// The id of an order: given directly, or derived from the merchant's order number by `id_of`.
/// Refuses: `BadId`, `MerchantNumberInvalid`.
pub(crate) fn order(
    order: &Bytes,
    number: &str,
    id_of: impl FnOnce(&str) -> OrderId,
) -> Decoded<OrderId> {
    if order.is_empty() { merchant_number(number).map(id_of) } else { id(order).map(OrderId) }
}

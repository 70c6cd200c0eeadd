//! Decodes requests: from the protobuf types to those of the state machines.
//!
//! The input is untrusted, so these functions are fuzzed. They depend on few other modules, so that
//! the fuzz targets can include this file. No request can name an internal account of the ledger.

use std::collections::BTreeSet;

use bytes::Bytes;
use redpacket_ledger::limits::{MAX_ORDER_NUMBER_BYTES, MAX_ORDER_SUBJECT_BYTES};
use redpacket_ledger::{
    AccountId, Currency, CustomerKind, EntryKind, Money, OrderId, PlaceOrder, Transfer, TransferId,
};
use redpacket_packets::lists::ListCursor;
use redpacket_packets::{
    ChatId, Fen, PacketId, PacketPassphraseHash, PacketTerms, PacketType, UserId,
};
use redpacket_proto::ledger::v1::{
    self as wire, AccountKind, BatchRequest, BatchTransfer, TransferRequest,
};
use redpacket_proto::packet::v1::{PacketKind, SendPacketRequest};
use redpacket_proto::pay::v1::PlaceOrderRequest;
use sha2::{Digest as _, Sha256};
use tercet_machine::Layout as _;

use crate::failure::RequestError;
use crate::ids::wallet_of;
use crate::limits::{DEFAULT_ORDER_LIFETIME_MS, DEFAULT_PAGE_ITEMS};

/// A decoded field.
type Decoded<T> = Result<T, RequestError>;

/// Decodes an id, which must have 16 bytes. Refuses: `BadId`.
pub(crate) fn id(bytes: &Bytes) -> Decoded<u128> {
    <[u8; 16]>::try_from(bytes.as_ref()).map(u128::from_be_bytes).map_err(|_| RequestError::BadId)
}

/// Refuses: `BadId`.
pub(crate) fn user(bytes: &Bytes) -> Decoded<UserId> {
    id(bytes).map(UserId)
}

/// Refuses: `BadId`.
pub(crate) fn packet(bytes: &Bytes) -> Decoded<PacketId> {
    id(bytes).map(PacketId::new)
}

/// Refuses: `BadId`.
pub(crate) fn chat(bytes: &Bytes) -> Decoded<ChatId> {
    id(bytes).map(ChatId)
}

/// The account of a user or a merchant. Refuses: `BadId`.
pub(crate) fn account(bytes: &Bytes) -> Decoded<AccountId> {
    id(bytes).map(AccountId)
}

/// Refuses: `BadId`.
pub(crate) fn transfer_id(bytes: &Bytes) -> Decoded<TransferId> {
    id(bytes).map(TransferId)
}

/// The size of a page. A `limit` of 0 selects the default. Refuses: `BadField`.
pub(crate) fn limit(limit: u32, max: usize) -> Decoded<usize> {
    let limit = if limit == 0 { DEFAULT_PAGE_ITEMS } else { limit };
    usize::try_from(limit).ok().filter(|limit| *limit <= max).ok_or(RequestError::BadField)
}

/// The cursor of a page, or `None` for the first page. Refuses: `BadField`.
pub(crate) fn cursor(bytes: &Bytes) -> Decoded<Option<ListCursor>> {
    if bytes.is_empty() {
        Ok(None)
    } else {
        ListCursor::from_bytes(bytes).map(Some).map_err(|_| RequestError::BadField)
    }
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
    let decode_item = |item: &BatchTransfer| {
        let transfer = item.transfer.as_ref().ok_or(RequestError::BadField)?;
        Ok((item.linked, transfer_request(transfer)?))
    };
    request.transfers.iter().map(decode_item).collect()
}

/// Refuses: `BadField`.
pub(crate) fn line_kind(kind: wire::StatementLineKind) -> Decoded<EntryKind> {
    EntryKind::ALL
        .into_iter()
        .find(|entry_kind| wire_line_kind(*entry_kind) == kind)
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

/// The terms of a new packet: everything that its sender has chosen. Refuses: `BadId`, `BadField`,
/// `BadKind`.
pub(crate) fn terms(request: SendPacketRequest) -> Decoded<PacketTerms> {
    let sender = user(&request.sender)?;
    Ok(PacketTerms {
        order: redpacket_packets::OrderId(id(&request.order)?),
        sender,
        payer: redpacket_packets::AccountId(wallet_of(sender).0),
        kind: packet_kind(&request)?,
        total: Fen(request.total_fen),
        shares: u16_field(request.shares)?,
        greeting: request.greeting,
        cover: request.cover,
        passphrase: passphrase(&request.passphrase),
        lifetime_ms: if request.lifetime_ms == 0 {
            redpacket_packets::limits::DEFAULT_LIFETIME_MS
        } else {
            request.lifetime_ms
        },
    })
}

/// The hash of a packet's passphrase, or `None` if the passphrase is empty.
pub(crate) fn passphrase(text: &str) -> Option<PacketPassphraseHash> {
    (!text.is_empty()).then(|| PacketPassphraseHash(Sha256::digest(text).into()))
}

/// Refuses: `BadId`, `BadKind`.
fn packet_kind(request: &SendPacketRequest) -> Decoded<PacketType> {
    let chat = || chat(&request.chat);
    let recipients = request.recipients.iter().map(user).collect::<Result<Vec<_>, _>>()?;
    match (request.kind(), recipients.as_slice()) {
        (PacketKind::Direct, [recipient]) if request.chat.is_empty() => {
            Ok(PacketType::Direct { recipient: *recipient })
        }
        (PacketKind::GroupEqual, []) => Ok(PacketType::GroupEqual { chat: chat()? }),
        (PacketKind::GroupLucky, []) => Ok(PacketType::GroupLucky { chat: chat()? }),
        (PacketKind::Exclusive, [_, ..]) => {
            let users: BTreeSet<_> = recipients.iter().copied().collect();
            Ok(PacketType::Exclusive { chat: chat()?, users })
        }
        _ => Err(RequestError::BadKind),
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

/// A merchant's order or refund number. Refuses: `MerchantNumberInvalid`.
pub(crate) fn merchant_number(number: &str) -> Decoded<&str> {
    if number.is_empty() || number.len() > MAX_ORDER_NUMBER_BYTES {
        Err(RequestError::MerchantNumberInvalid)
    } else {
        Ok(number)
    }
}

/// A new order; `id_of` derives its id from the merchant's order number. Refuses: `BadId`,
/// `MerchantNumberInvalid`, `SubjectTooLong`.
pub(crate) fn place_order(
    request: &PlaceOrderRequest,
    id_of: impl FnOnce(&str) -> OrderId,
) -> Decoded<PlaceOrder> {
    let merchant = account(&request.merchant)?;
    let number = merchant_number(&request.number)?;
    if request.subject.len() > MAX_ORDER_SUBJECT_BYTES {
        return Err(RequestError::SubjectTooLong);
    }
    Ok(PlaceOrder {
        order: id_of(number),
        merchant,
        money: Money::cny(request.amount_fen),
        lifetime_ms: if request.lifetime_ms == 0 {
            DEFAULT_ORDER_LIFETIME_MS
        } else {
            request.lifetime_ms
        },
        number: Bytes::copy_from_slice(number.as_bytes()),
        subject: Bytes::copy_from_slice(request.subject.as_bytes()),
    })
}

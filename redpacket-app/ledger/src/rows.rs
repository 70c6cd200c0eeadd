//! The keys of all rows in a shard's key-value store, and helpers that decode rows. The first byte
//! of a key is a tag for the kind of row.
//!
//! | tag | key | value |
//! |---|---|---|
//! | 0x10 | account key | `Account` |
//! | 0x11 | idempotency key, the last six bits zero | see `buckets.rs` |
//! | 0x12 | hold | `ActiveHold` |
//! | 0x13 | deadline, hold | `HoldAccounts` |
//! | 0x14 | first journal number | `HashedPage` |
//! | 0x15 | packet | `PaidPacketRow` |
//! | 0x16 | account, first journal number | see `statement.rs` |
//! | 0x17 | pending credit key | `PendingCredit` |
//! | 0x18 | journal number | `SuspenseItem` |
//! | 0x19 | account | `SpendingLimit` |
//! | 0x1a | order | `Order` |
//! | 0x1b | account | `PasswordHash` |
//! | 0x1c | account, scope | `PasswordAttempts` |
//! | 0x1d | merchant, time of placing, order | empty |
//! | 0x1e | slot | `SlotOwner` |
//! | 0x1f | | `State` |
//! | 0x20 | merchant | `Merchant` |
//! | 0x21 | deadline, order | empty |
//! | 0x22 | order, journal number of a refund | the merchant's refund number |
//! | 0x23 | journal number of a suspense item | the other account that an operator has booked it to |
//! | 0x24 | account, journal number of a suspense item | its `Fen` |

use bytes::Bytes;
use tercet_machine::{
    DenseKeyRange, Key, Layout, LoadError, RowSource, ShardId, TimestampMs, Writer,
};

use crate::account::{AccountKey, CUSTOMER};
use crate::idempotency::IdempotencyKey;
use crate::ids::{AccountId, JournalNumber, OrderId, PacketId, PendingCreditKey, TransferId};
use crate::money::Currency;
use crate::operation::PasswordCheck;
use crate::row_key::RowKey;

pub(crate) const ACCOUNT: u8 = 0x10;
pub(crate) const TRANSFER: u8 = 0x11;
pub(crate) const HOLD: u8 = 0x12;
pub(crate) const DEADLINE: u8 = 0x13;
pub(crate) const JOURNAL: u8 = 0x14;
pub(crate) const PAID_PACKET: u8 = 0x15;
pub(crate) const STATEMENT: u8 = 0x16;
pub(crate) const PENDING_CREDIT: u8 = 0x17;
pub(crate) const SUSPENSE_ITEM: u8 = 0x18;
pub(crate) const SPENDING_LIMIT: u8 = 0x19;
pub(crate) const ORDER: u8 = 0x1a;
pub(crate) const PASSWORD_HASH: u8 = 0x1b;
pub(crate) const PASSWORD_ATTEMPTS: u8 = 0x1c;
const MERCHANT_ORDER: u8 = 0x1d;
const PASSWORD_SLOT: u8 = 0x1e;
pub(crate) const STATE: u8 = 0x1f;
const MERCHANT: u8 = 0x20;
const ORDER_DEADLINE: u8 = 0x21;
const ORDER_REFUND: u8 = 0x22;
const REDIRECTION: u8 = 0x23;
const SUSPENDED_CREDIT: u8 = 0x24;

/// The key range of the journal pages. New pages are appended at its end.
pub(crate) const JOURNAL_PAGES: DenseKeyRange =
    DenseKeyRange { first_byte: JOURNAL, key_bytes: 1 + size_of::<u64>(), is_append_only: true };

fn by_id(tag: u8, id: u128) -> RowKey {
    let mut key = RowKey::tagged(tag);
    key.u128(id);
    key
}

fn by_number(tag: u8, number: JournalNumber) -> RowKey {
    let mut key = RowKey::tagged(tag);
    key.u64(number.0);
    key
}

pub(crate) fn account(account: AccountKey) -> RowKey {
    let mut key = RowKey::tagged(ACCOUNT);
    account.append_to(&mut key);
    key
}

pub(crate) fn customer(id: AccountId) -> RowKey {
    account(AccountKey::Customer(id))
}

pub(crate) fn clearing(peer: ShardId, currency: Currency) -> RowKey {
    account(AccountKey::Clearing(peer, currency))
}

/// Where the result of an idempotency key is stored.
pub(crate) struct BucketKey {
    /// The key of the row (bucket).
    pub(crate) row: RowKey,
    /// The last byte of the idempotency key, which identifies the result within that row.
    pub(crate) last_byte: u8,
}

pub(crate) fn bucket(idempotency_key: IdempotencyKey) -> BucketKey {
    let mut row = RowKey::tagged(TRANSFER);
    idempotency_key.append_to(&mut row);
    let last_byte = row.clear_last_bits();
    BucketKey { row, last_byte }
}

pub(crate) fn hold(hold: TransferId) -> RowKey {
    by_id(HOLD, hold.0)
}

pub(crate) fn deadline(deadline: TimestampMs, hold: TransferId) -> RowKey {
    let mut key = RowKey::tagged(DEADLINE);
    key.u64(deadline.0);
    key.u128(hold.0);
    key
}

pub(crate) fn journal(first: JournalNumber) -> RowKey {
    by_number(JOURNAL, first)
}

pub(crate) fn statement(account: AccountId, first: JournalNumber) -> RowKey {
    let mut key = by_id(STATEMENT, account.0);
    key.u64(first.0);
    key
}

pub(crate) fn pending_credit(credit: &PendingCreditKey) -> RowKey {
    let mut key = pending_credits(credit.account);
    key.u32(credit.source.0);
    key.u128(credit.share.packet.bits());
    key.u32(credit.share.share);
    key
}

/// The prefix of all pending credits of an account.
pub(crate) fn pending_credits(account: AccountId) -> RowKey {
    by_id(PENDING_CREDIT, account.0)
}

pub(crate) fn suspense_item(number: JournalNumber) -> RowKey {
    by_number(SUSPENSE_ITEM, number)
}

/// The prefix of the index of an account's suspense items.
pub(crate) fn suspended_credits(account: AccountId) -> RowKey {
    by_id(SUSPENDED_CREDIT, account.0)
}

pub(crate) fn suspended_credit(account: AccountId, item: JournalNumber) -> RowKey {
    let mut key = suspended_credits(account);
    key.u64(item.0);
    key
}

pub(crate) fn redirection(item: JournalNumber) -> RowKey {
    by_number(REDIRECTION, item)
}

pub(crate) fn spending_limit(account: AccountId) -> RowKey {
    by_id(SPENDING_LIMIT, account.0)
}

pub(crate) fn paid_packet(packet: PacketId) -> RowKey {
    by_id(PAID_PACKET, packet.bits())
}

pub(crate) fn order(order: OrderId) -> RowKey {
    by_id(ORDER, order.0)
}

pub(crate) fn order_deadline(deadline: TimestampMs, order: OrderId) -> RowKey {
    let mut key = RowKey::tagged(ORDER_DEADLINE);
    key.u64(deadline.0);
    key.u128(order.0);
    key
}

/// The prefix of the refunds of an order.
pub(crate) fn order_refunds(order: OrderId) -> RowKey {
    by_id(ORDER_REFUND, order.0)
}

pub(crate) fn order_refund(order: OrderId, entry: JournalNumber) -> RowKey {
    let mut key = order_refunds(order);
    key.u64(entry.0);
    key
}

pub(crate) fn merchant(merchant: AccountId) -> RowKey {
    by_id(MERCHANT, merchant.0)
}

/// The prefix of the index of a merchant's orders.
pub(crate) fn merchant_orders(merchant: AccountId) -> RowKey {
    by_id(MERCHANT_ORDER, merchant.0)
}

pub(crate) fn merchant_order(merchant: AccountId, placed: TimestampMs, order: OrderId) -> RowKey {
    let mut key = merchant_orders(merchant);
    key.u64(placed.0);
    key.u128(order.0);
    key
}

pub(crate) fn password_hash(account: AccountId) -> RowKey {
    by_id(PASSWORD_HASH, account.0)
}

pub(crate) fn password_attempts(check: &PasswordCheck) -> RowKey {
    let mut key = by_id(PASSWORD_ATTEMPTS, check.account.0);
    key.u128(check.scope);
    key
}

pub(crate) fn password_slot(slot: u32) -> RowKey {
    let mut key = RowKey::tagged(PASSWORD_SLOT);
    key.u32(slot);
    key
}

pub(crate) fn state() -> RowKey {
    RowKey::tagged(STATE)
}

/// Encodes a value. The initial capacity suffices for most rows and operations.
pub(crate) fn bytes_of(value: &impl Layout) -> Bytes {
    let mut out = Writer::with_capacity(128);
    value.encode(&mut out);
    out.finish()
}

/// The customer that owns an account row, or the row of a pending or suspended credit. Returns
/// `None` for all other rows.
#[must_use]
pub fn account_of_row(key: &[u8]) -> Option<AccountId> {
    let ([ACCOUNT, CUSTOMER, id @ ..] | [PENDING_CREDIT | SUSPENDED_CREDIT, id @ ..]) = key else {
        return None;
    };
    id.first_chunk().map(|id| AccountId(u128::from_be_bytes(*id)))
}

/// The order at the end of a key, in the index by deadline or in that by merchant.
pub(crate) fn last_order_id(key: &[u8]) -> Option<OrderId> {
    key.last_chunk().map(|id| OrderId(u128::from_be_bytes(*id)))
}

/// Decodes a row's key, without its tag.
pub(crate) fn decode_key<T: Layout>(key: &[u8]) -> Result<T, LoadError> {
    let (_tag, decoded) = <(u8, T)>::from_bytes(&Key::copy_from_slice(key))
        .map_err(|error| LoadError::row(key, error))?;
    Ok(decoded)
}

/// Decodes a row's value.
pub(crate) fn decode_value<T: Layout>(key: &[u8], value: &[u8]) -> Result<T, LoadError> {
    T::from_bytes(&Key::copy_from_slice(value)).map_err(|error| LoadError::row(key, error))
}

/// Visits rows in key order until `visit` returns false or fails.
pub(crate) fn scan_bytes(
    source: &dyn RowSource,
    from: &[u8],
    to: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, LoadError>,
) -> Result<(), LoadError> {
    let mut result = Ok(true);
    source.scan(from, to, &mut |key, value| {
        result = visit(key, value);
        matches!(result, Ok(true))
    })?;
    result.map(|_| ())
}

/// As [`scan_bytes`], with decoded keys and values.
pub(crate) fn scan<K: Layout, V: Layout>(
    source: &dyn RowSource,
    from: &[u8],
    to: &[u8],
    visit: &mut dyn FnMut(K, V) -> Result<bool, LoadError>,
) -> Result<(), LoadError> {
    scan_bytes(source, from, to, |key, value| visit(decode_key(key)?, decode_value(key, value)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ShareId;

    #[test]
    fn rows_that_a_client_sees_belong_to_its_account() {
        let (id, share) = (AccountId(7), ShareId { packet: PacketId::new(0x800), share: 1 });
        let credit = PendingCreditKey { account: id, source: ShardId(1), share };
        let table = [
            (account(AccountKey::Customer(id)), Some(id)),
            (pending_credit(&credit), Some(id)),
            (suspended_credit(id, JournalNumber(1)), Some(id)),
            (password_hash(id), None),
            (account(AccountKey::Escrow(PacketId::new(0x700))), None),
            (statement(id, JournalNumber(1)), None),
            (hold(TransferId(7)), None),
            (state(), None),
        ];
        for (key, expected) in table {
            assert_eq!(account_of_row(key.as_slice()), expected, "{:02x?}", key.as_slice());
        }
    }
}

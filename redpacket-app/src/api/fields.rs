//! Checks the fields that requests have in both protocols.
//!
//! The input is untrusted, so these functions are fuzzed. They depend on few other modules, so that
//! the fuzz targets can include this file.

use bytes::Bytes;
use redpacket_ledger::limits::{MAX_ORDER_NUMBER_BYTES, MAX_ORDER_SUBJECT_BYTES};
use redpacket_ledger::{AccountId, Money, OrderId, PlaceOrder};

use crate::failure::RequestError;
use crate::limits::{DEFAULT_ORDER_LIFETIME_MS, DEFAULT_PAGE_ITEMS};

/// The size of a page. A `limit` of 0 selects the default. Refuses: `BadField`.
pub(crate) fn page_size(limit: u32, max: usize) -> Result<usize, RequestError> {
    let limit = if limit == 0 { DEFAULT_PAGE_ITEMS } else { limit };
    match usize::try_from(limit) {
        Ok(limit) if limit <= max => Ok(limit),
        _ => Err(RequestError::BadField),
    }
}

/// A merchant's order or refund number. Refuses: `MerchantNumberInvalid`.
pub(crate) fn merchant_number(number: &str) -> Result<&str, RequestError> {
    if number.is_empty() || number.len() > MAX_ORDER_NUMBER_BYTES {
        Err(RequestError::MerchantNumberInvalid)
    } else {
        Ok(number)
    }
}

/// An order as a merchant sends it.
pub(crate) struct NewOrder<'a> {
    pub(crate) merchant: AccountId,
    pub(crate) number: &'a str,
    pub(crate) amount_fen: i64,
    pub(crate) subject: &'a str,
    /// 0 selects the default.
    pub(crate) lifetime_ms: u64,
}

impl NewOrder<'_> {
    /// The ledger's operation; `id_of` derives the order's id from its number. Refuses:
    /// `MerchantNumberInvalid`, `SubjectTooLong`.
    pub(crate) fn check(
        &self,
        id_of: impl FnOnce(&str) -> OrderId,
    ) -> Result<PlaceOrder, RequestError> {
        let number = merchant_number(self.number)?;
        if self.subject.len() > MAX_ORDER_SUBJECT_BYTES {
            return Err(RequestError::SubjectTooLong);
        }

        Ok(PlaceOrder {
            order: id_of(number),
            merchant: self.merchant,
            money: Money::cny(self.amount_fen),
            lifetime_ms: if self.lifetime_ms == 0 {
                DEFAULT_ORDER_LIFETIME_MS
            } else {
                self.lifetime_ms
            },
            number: Bytes::copy_from_slice(number.as_bytes()),
            subject: Bytes::copy_from_slice(self.subject.as_bytes()),
        })
    }
}

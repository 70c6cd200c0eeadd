//! Money: integer fen and their currency, and the ledger's limits for them.

pub use redpacket_types::Fen;

use crate::limits::{MAX_AMOUNT_FEN, MAX_BALANCE_FEN};
use crate::refusal::Refusal;

/// The sum, if it is within the limit of a balance.
pub(crate) fn add_to_balance(balance: Fen, amount: Fen) -> Option<Fen> {
    balance.0.checked_add(amount.0).filter(is_within_balance_limit).map(Fen)
}

/// The difference, if it is within the limit of a balance.
pub(crate) fn take_from_balance(balance: Fen, amount: Fen) -> Option<Fen> {
    balance.0.checked_sub(amount.0).filter(is_within_balance_limit).map(Fen)
}

const fn is_within_balance_limit(fen: &i64) -> bool {
    *fen <= MAX_BALANCE_FEN && *fen >= -MAX_BALANCE_FEN
}

/// Checks that one entry may move this amount. Refuses: `AmountNotPositive`, `AmountTooLarge`.
pub(crate) const fn check_amount(amount: Fen) -> Result<(), Refusal> {
    if amount.0 <= 0 {
        Err(Refusal::AmountNotPositive)
    } else if amount.0 > MAX_AMOUNT_FEN {
        Err(Refusal::AmountTooLarge)
    } else {
        Ok(())
    }
}

/// The numeric code of a currency. Source: ISO 4217.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Currency(pub u16);

tercet_machine::newtype!(Currency(u16));

impl Currency {
    /// Renminbi yuan.
    pub const CNY: Self = Self(156);
}

/// An amount in a currency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Money {
    /// The amount.
    #[bilrost(1)]
    pub amount: Fen,
    /// The currency.
    #[bilrost(2)]
    pub currency: Currency,
}

tercet_machine::layout!(struct Money { amount, currency });

impl Money {
    /// `fen` hundredths of a yuan.
    #[must_use]
    pub const fn cny(fen: i64) -> Self {
        Self { amount: Fen(fen), currency: Currency::CNY }
    }
}

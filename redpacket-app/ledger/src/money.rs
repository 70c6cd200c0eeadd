//! Money: integer fen and their currency. Amounts are never rounded and never wrap.

use tercet_machine::{DecodeError, Layout, Reader, Writer};

use crate::limits::{MAX_AMOUNT_FEN, MAX_BALANCE_FEN};
use crate::refusal::Refusal;
use crate::varint;

/// An amount or a balance in fen, a hundredth of a yuan (or of the unit of another currency).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fen(pub i64);

impl Fen {
    /// No money.
    pub const ZERO: Self = Self(0);

    /// The sum, if it is within the limit of a balance.
    #[must_use]
    pub fn plus(self, other: Self) -> Option<Self> {
        self.0.checked_add(other.0).map(Self).filter(|sum| sum.is_within_balance_limit())
    }

    /// The difference, if it is within the limit of a balance.
    #[must_use]
    pub fn minus(self, other: Self) -> Option<Self> {
        self.0
            .checked_sub(other.0)
            .map(Self)
            .filter(|difference| difference.is_within_balance_limit())
    }

    const fn is_within_balance_limit(self) -> bool {
        self.0 <= MAX_BALANCE_FEN && self.0 >= -MAX_BALANCE_FEN
    }

    /// Checks that one entry may move this amount. Refuses: `AmountNotPositive`, `AmountTooLarge`.
    pub const fn check_amount(self) -> Result<(), Refusal> {
        if self.0 <= 0 {
            Err(Refusal::AmountNotPositive)
        } else if self.0 > MAX_AMOUNT_FEN {
            Err(Refusal::AmountTooLarge)
        } else {
            Ok(())
        }
    }
}

impl core::fmt::Display for Fen {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} fen", self.0)
    }
}

tercet_machine::proxied!(Fen as i64, Varint, |fen| fen.0, |fen| Some(Self(fen)));

/// A zigzag varint: the sign is the lowest bit, so that small negative amounts are short.
impl Layout for Fen {
    fn encode(&self, out: &mut Writer) {
        varint::encode(&(self.0.wrapping_shl(1) ^ (self.0 >> 63)).cast_unsigned(), out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let value: u64 = varint::decode(input)?;
        Ok(Self((value >> 1).cast_signed() ^ (value & 1).cast_signed().wrapping_neg()))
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
    pub amount: Fen,
    /// The currency.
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

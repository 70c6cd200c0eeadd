//! Amounts of money in whole fen. They are never rounded and never wrap.

use tercet_machine::{DecodeError, Layout, Reader, Writer};

use crate::varint;

/// An amount or a balance in fen, a hundredth of a yuan (or of the unit of another currency).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fen(pub i64);

tercet_machine::proxied!(Fen as i64, Varint, |fen| fen.0, |fen| Some(Self(fen)));

/// A zigzag varint: the sign is the lowest bit, so that small negative amounts are short.
impl Layout for Fen {
    #[inline]
    fn encode(&self, out: &mut Writer) {
        varint::encode(&(self.0.wrapping_shl(1) ^ (self.0 >> 63)).cast_unsigned(), out);
    }

    #[inline]
    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let value: u64 = varint::decode(input)?;
        Ok(Self((value >> 1).cast_signed() ^ (value & 1).cast_signed().wrapping_neg()))
    }
}

impl Fen {
    /// No money.
    pub const ZERO: Self = Self(0);

    /// The sum. Panics on overflow, so it is only for amounts that have passed a limit: an overflow
    /// would take more than 10^12 packets of the maximum amount.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        let sum = self.0.checked_add(other.0);
        assert!(sum.is_some(), "the sum of {self} and {other} overflows");
        Self(sum.unwrap_or(i64::MAX))
    }

    /// The difference. Panics on overflow.
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        let difference = self.0.checked_sub(other.0);
        assert!(difference.is_some(), "the difference of {self} and {other} overflows");
        Self(difference.unwrap_or(i64::MIN))
    }
}

impl core::iter::Sum for Fen {
    fn sum<I: Iterator<Item = Self>>(amounts: I) -> Self {
        amounts.fold(Self::ZERO, Self::plus)
    }
}

impl core::fmt::Display for Fen {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} fen", self.0)
    }
}

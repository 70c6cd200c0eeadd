//! Amounts of money in whole fen (1/100 yuan).

/// An amount in fen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fen(pub i64);

tercet_machine::newtype!(Fen(i64));

impl Fen {
    /// No money.
    pub const ZERO: Self = Self(0);

    /// The sum. Panics on overflow, which would take more than 10^12 packets of the maximum amount.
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

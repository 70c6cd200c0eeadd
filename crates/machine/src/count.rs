//! Arithmetic on counts, where leaving the range would be a bug.

/// An unsigned count of things in a state machine.
///
/// An overflow or an underflow panics in a debug build, so tests and the simulation fail on it. A
/// release build saturates, because a wrong count must not halt a shard. For a value that comes
/// from outside, or where a clamp is intended, use `saturating_add` and `saturating_sub` instead.
pub trait Count: Copy {
    /// Returns the sum.
    #[must_use]
    fn plus(self, other: Self) -> Self;

    /// Returns the difference.
    #[must_use]
    fn minus(self, other: Self) -> Self;

    /// Adds `by` to this count.
    #[inline]
    #[track_caller]
    fn increase(&mut self, by: Self) {
        *self = self.plus(by);
    }

    /// Subtracts `by` from this count.
    #[inline]
    #[track_caller]
    fn decrease(&mut self, by: Self) {
        *self = self.minus(by);
    }
}

macro_rules! counts {
    ($($integer:ty)*) => {$(
        impl Count for $integer {
            #[inline]
            #[track_caller]
            fn plus(self, other: Self) -> Self {
                debug_assert!(
                    self.checked_add(other).is_some(),
                    "a count of {self} is increased by {other}"
                );
                self.saturating_add(other)
            }

            #[inline]
            #[track_caller]
            fn minus(self, other: Self) -> Self {
                debug_assert!(self >= other, "a count of {self} is decreased by {other}");
                self.saturating_sub(other)
            }
        }
    )*};
}

counts!(u8 u16 u32 u64 usize);

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::Count;

    #[test]
    #[should_panic(expected = "a count of 1 is decreased by 2")]
    fn an_underflow_fails_a_test() {
        1_u32.decrease(2);
    }

    #[test]
    #[should_panic(expected = "a count of 255 is increased by 1")]
    fn an_overflow_fails_a_test() {
        255_u8.increase(1);
    }
}

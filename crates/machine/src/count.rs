//! Counts that cannot underflow.

/// An unsigned count of things that a state machine holds.
pub trait Count {
    /// Subtracts `by`. An underflow is a bug, and panics in a debug build. In a release build the
    /// count stops at zero, because a wrong count must not halt a shard.
    fn decrease(&mut self, by: Self);
}

macro_rules! counts {
    ($($integer:ty)*) => {$(
        impl Count for $integer {
            #[inline]
            #[track_caller]
            fn decrease(&mut self, by: Self) {
                debug_assert!(*self >= by, "a count of {self} is decreased by {by}");
                *self = self.saturating_sub(by);
            }
        }
    )*};
}

counts!(u8 u16 u32 u64 usize);

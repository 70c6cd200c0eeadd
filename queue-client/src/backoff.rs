//! Exponential backoff with jitter.

use std::time::Duration;

/// The pause after `n` tries is random, between 50 and 100 % of `min(first * 2^n, cap)`.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    cap: Duration,
    tries: u32,
}

impl Backoff {
    /// Starts with `first` and never exceeds `cap`.
    #[must_use]
    pub const fn new(first: Duration, cap: Duration) -> Self {
        Self { first, cap, tries: 0 }
    }

    /// The same backoff, as if `tries` tries had already failed.
    #[must_use]
    pub const fn after(mut self, tries: u32) -> Self {
        self.tries = tries;
        self
    }

    /// Returns the next pause and counts the try. The caller passes in 64 `random` bits, so that
    /// tests can choose the jitter.
    pub fn pause(&mut self, random: u64) -> Duration {
        let doubled =
            1_u32.checked_shl(self.tries).and_then(|factor| self.first.checked_mul(factor));
        let longest = match doubled {
            Some(pause) => micros(pause.min(self.cap)),
            None => micros(self.cap),
        };
        // `after` lets the caller start at any count.
        self.tries = self.tries.saturating_add(1);

        let half = longest / 2;
        Duration::from_micros(half + random % (longest - half + 1))
    }

    /// Starts again, after a success.
    pub const fn reset(&mut self) {
        self.tries = 0;
    }
}

/// Microseconds, clamped to `u64::MAX / 2` so that the jitter arithmetic cannot overflow.
fn micros(pause: Duration) -> u64 {
    u64::try_from(pause.as_micros()).unwrap_or(u64::MAX).min(u64::MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn pause_doubles_up_to_the_cap_and_keeps_within_its_jitter() {
        let longest = [10, 20, 40, 80, 100, 100, 100];
        for random in [0, 1, 12_345, u64::MAX / 3, u64::MAX] {
            let mut backoff = Backoff::new(ms(10), ms(100));
            for longest in longest {
                let pause = backoff.pause(random);
                assert!(
                    ms(longest) / 2 <= pause && pause <= ms(longest),
                    "{pause:?} of {longest} ms"
                );
            }
        }
    }

    #[test]
    fn both_ends_of_the_jitter_are_reached() {
        assert_eq!(Backoff::new(ms(10), ms(100)).pause(0), ms(5));
        assert_eq!(Backoff::new(ms(10), ms(100)).pause(5_000), ms(10));
    }

    #[test]
    fn reset_starts_again() {
        let mut backoff = Backoff::new(ms(10), ms(100)).after(3);
        assert!(backoff.pause(0) >= ms(40));
        backoff.reset();
        assert!(backoff.pause(u64::MAX) <= ms(10));
    }

    #[test]
    fn extremes_do_not_overflow() {
        for (first, cap) in [
            (Duration::ZERO, Duration::ZERO),
            (Duration::MAX, Duration::MAX),
            (ms(1), Duration::MAX),
        ] {
            for tries in [0, 31, 32, u32::MAX] {
                let pause = Backoff::new(first, cap).after(tries).pause(u64::MAX);
                assert!(pause <= cap);
            }
        }
    }
}

//! The schedule on which a failed push of a message to a subscriber's URL is retried. This crate
//! uses no randomness, so the caller supplies the random number for the jitter.
//!
//! Source: CMQ documentation 406/4552.

use crate::limits::{BACKOFF_MS, BACKOFF_RETRIES, DECAY_RETRIES, MAX_DECAY_DELAY_MS};

/// How failed pushes are repeated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Enumeration)]
pub enum RetryStrategy {
    /// Retries 3 times, each after a random delay of 10 to 20 s.
    Backoff = 1,
    /// Retries 176 times in about a day. The delay starts at 1 s and doubles up to 512 s.
    #[default]
    ExponentialDecay = 2,
}

bilrost::empty_state_via_for_overwrite!(RetryStrategy);

impl RetryStrategy {
    /// Retries before a message is given up.
    #[must_use]
    pub const fn retries(self) -> u32 {
        match self {
            Self::Backoff => BACKOFF_RETRIES,
            Self::ExponentialDecay => DECAY_RETRIES,
        }
    }

    /// Attempts before a message is given up, including the first one.
    pub(crate) const fn max_attempts(self) -> u32 {
        self.retries().saturating_add(1)
    }
}

/// The delay before the next attempt of a push that has failed `times_failed` times. Returns `None`
/// if no retry is left. Units: milliseconds.
#[must_use]
pub fn next_retry(strategy: RetryStrategy, times_failed: u32, random: u64) -> Option<u64> {
    let retries = times_failed.checked_sub(1)?;
    if retries >= strategy.retries() {
        return None;
    }
    Some(match strategy {
        RetryStrategy::Backoff => {
            let (min, max) = BACKOFF_MS;
            let choices = max.saturating_sub(min).saturating_add(1);
            min.saturating_add(random.checked_rem(choices).unwrap_or(0))
        }
        RetryStrategy::ExponentialDecay => {
            2_u64.saturating_pow(retries).saturating_mul(1_000).min(MAX_DECAY_DELAY_MS)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::{RetryStrategy, next_retry};

    #[test]
    fn retries_follow_their_strategy_until_the_last_one() {
        use RetryStrategy::{Backoff, ExponentialDecay};
        let table = [
            (Backoff, 0, 0, None),
            (Backoff, 1, 0, Some(10_000)),
            (Backoff, 2, 10_000, Some(20_000)),
            (Backoff, 3, 10_001, Some(10_000)),
            (Backoff, 4, 0, None),
            (ExponentialDecay, 1, 7, Some(1_000)),
            (ExponentialDecay, 2, 7, Some(2_000)),
            (ExponentialDecay, 10, 7, Some(512_000)),
            (ExponentialDecay, 11, 7, Some(512_000)),
            (ExponentialDecay, 176, 7, Some(512_000)),
            (ExponentialDecay, 177, 7, None),
            (ExponentialDecay, u32::MAX, 7, None),
        ];
        for (strategy, failed, random, expected) in table {
            assert_eq!(next_retry(strategy, failed, random), expected, "{strategy:?} {failed}");
        }
    }

    #[test]
    fn exponential_decay_ends_within_a_day() {
        let total_ms: u64 =
            (1..).map_while(|failed| next_retry(RetryStrategy::ExponentialDecay, failed, 0)).sum();
        assert!((82_800_000..86_400_000).contains(&total_ms), "{total_ms} ms");
    }
}

//! Retry budget: limits the retries that all callers of this node together send to a shard that
//! does not answer.
//!
//! A retry takes a token. Tokens are added with each reply, and slowly over time. A thousand
//! requests that wait for a shard would otherwise retry fifty times per second each. A reply adds
//! more tokens than a retry takes, so that all waiting requests are served within a few round trips
//! once the shard is back.
//!
//! If there is no token, a retry is delayed, not dropped.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::{MAX_RETRY_BURST, RETRIES_PER_REPLY, RETRIES_PER_S};

/// Tokens are counted in thousandths, so that each millisecond adds a whole number of them.
const MILLITOKENS_PER_RETRY: u64 = 1000;
/// The capacity of the bucket.
const MAX_MILLITOKENS: u64 = MAX_RETRY_BURST * MILLITOKENS_PER_RETRY;

#[derive(Clone, Copy, Debug)]
struct Tokens {
    millitokens: u64,
    updated: Instant,
}

/// A token bucket for the retries to one shard.
#[derive(Debug)]
pub(crate) struct RetryBudget(Mutex<Tokens>);

impl RetryBudget {
    /// A full budget.
    pub(crate) fn new(now: Instant) -> Self {
        Self(Mutex::new(Tokens { millitokens: MAX_MILLITOKENS, updated: now }))
    }

    /// Takes a token, if there is one.
    pub(crate) fn withdraw(&self, now: Instant) -> bool {
        let mut tokens = self.0.lock();

        let elapsed = now.saturating_duration_since(tokens.updated);
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let refill = elapsed_ms.saturating_mul(RETRIES_PER_S);
        tokens.millitokens = tokens.millitokens.saturating_add(refill).min(MAX_MILLITOKENS);
        // The fraction of a millisecond stays for the next call. Otherwise calls that are less than
        // a millisecond apart would never add a token.
        tokens.updated += Duration::from_millis(elapsed_ms);

        if tokens.millitokens < MILLITOKENS_PER_RETRY {
            return false;
        }
        tokens.millitokens -= MILLITOKENS_PER_RETRY;
        true
    }

    /// Adds the tokens for a reply.
    pub(crate) fn deposit(&self) {
        let mut tokens = self.0.lock();
        let millitokens = tokens.millitokens + RETRIES_PER_REPLY * MILLITOKENS_PER_RETRY;
        tokens.millitokens = millitokens.min(MAX_MILLITOKENS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes all tokens that the budget has at `now`. Returns their number.
    fn withdraw_all(budget: &RetryBudget, now: Instant) -> u64 {
        std::iter::repeat_with(|| budget.withdraw(now))
            .take_while(|has_token| *has_token)
            .map(|_| 1)
            .sum()
    }

    #[test]
    fn unresponsive_shard_gets_exactly_the_retries_of_the_budget() {
        let start = Instant::now();
        let budget = RetryBudget::new(start);
        assert_eq!(withdraw_all(&budget, start), MAX_RETRY_BURST);
        // A thousand waiting requests call much more often than once per millisecond.
        let retries = (1..=10_000)
            .map(|step| withdraw_all(&budget, start + Duration::from_micros(100 * step)));
        assert_eq!(retries.sum::<u64>(), RETRIES_PER_S, "in one second");
    }

    #[test]
    fn thousand_waiting_requests_are_served_within_a_few_round_trips() {
        let start = Instant::now();
        let budget = RetryBudget::new(start);
        withdraw_all(&budget, start);
        let (mut waiting, mut round_trips) = (1000, 0);
        // Each round trip answers all requests that were sent, and each answer refills the budget.
        let mut sent = 1;
        while waiting > 0 {
            (0..sent).for_each(|_| budget.deposit());
            waiting -= sent.min(waiting);
            sent = withdraw_all(&budget, start).min(waiting.max(1));
            round_trips += 1;
            assert!(round_trips < 20, "{waiting} still wait");
        }
        assert!(round_trips <= 11, "{round_trips}");
    }
}

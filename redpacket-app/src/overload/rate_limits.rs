//! Rate limits by key, such as a user or an address, and a limit for guessed passphrases.
//!
//! The waiting room protects the node from the total load. These limits keep a single client from
//! using up the capacity of all others.
//!
//! State is kept only for the most recently used keys, so a client cannot exhaust memory by
//! inventing keys.

use std::hash::Hash;
use std::num::NonZeroU32;
use std::time::Duration;

use governor::clock::{Clock as _, DefaultClock};
use governor::nanos::Nanos;
use governor::state::{InMemoryState, NotKeyed, StateStore};
use governor::{Quota, RateLimiter};
use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::failure::Failure;
use crate::limits::{LOCKOUT, MAX_CACHE_KEYS, MAX_GUESSES};

/// The limiter states of the most recently used keys.
struct RecentKeys<K: Eq + Hash>(Mutex<LruCache<K, InMemoryState>>);

impl<K: Clone + Eq + Hash> StateStore for RecentKeys<K> {
    type Key = K;

    fn measure_and_replace<T, F, E>(&self, key: &K, decide: F) -> Result<T, E>
    where
        F: Fn(Option<Nanos>) -> Result<(T, Nanos), E>,
    {
        let mut states = self.0.lock();
        let state = states.get_or_insert(key.clone(), InMemoryState::default);
        state.measure_and_replace(&NotKeyed::NonKey, decide)
    }
}

/// Limits the requests of each key. Without a quota nothing is limited.
pub(crate) struct KeyedRateLimiter<K: Clone + Eq + Hash>(
    Option<RateLimiter<K, RecentKeys<K>, DefaultClock>>,
);

impl<K: Clone + Eq + Hash> KeyedRateLimiter<K> {
    /// Allows `count` requests per second, or any number if `count` is 0. A burst may use the
    /// allowance of the duration `burst` at once.
    pub(crate) fn per_second(count: u32, burst: Duration) -> Self {
        let seconds = u32::try_from(burst.as_secs()).unwrap_or(u32::MAX);
        let burst = NonZeroU32::new(count.saturating_mul(seconds)).unwrap_or(NonZeroU32::MIN);
        Self::new(NonZeroU32::new(count).map(|count| Quota::per_second(count).allow_burst(burst)))
    }

    /// Allows `count` requests per minute, all of them at once if necessary. A `count` of 0 means
    /// no limit.
    pub(crate) fn per_minute(count: u32) -> Self {
        Self::new(NonZeroU32::new(count).map(Quota::per_minute))
    }

    fn new(quota: Option<Quota>) -> Self {
        Self(quota.map(|quota| {
            let states = RecentKeys(Mutex::new(LruCache::sparse(MAX_CACHE_KEYS)));
            RateLimiter::new(quota, states, DefaultClock::default())
        }))
    }

    /// Counts a request of `key`. Errors: `Busy` if the key has reached its limit.
    pub(crate) fn check(&self, key: &K) -> Result<(), Failure> {
        let Some(limiter) = &self.0 else { return Ok(()) };
        limiter.check_key(key).map_err(|rejected| {
            let wait = rejected.wait_time_from(limiter.clock().now());
            Failure::Busy { after_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX) + 1 }
        })
    }
}

#[derive(Clone, Copy, Debug)]
struct WrongGuesses {
    count: u32,
    last: Instant,
    /// Time of the guess before the last one.
    previous: Instant,
}

/// A key must wait for [`LOCKOUT`] before its next guess.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LockedOut;

/// Counts wrong passphrases of packets by key. Wrong payment passwords are counted by the ledger.
#[derive(Debug)]
pub(crate) struct GuessLimiter<K: Eq + Hash>(Mutex<LruCache<K, WrongGuesses>>);

impl<K: Eq + Hash> Default for GuessLimiter<K> {
    fn default() -> Self {
        Self(Mutex::new(LruCache::sparse(MAX_CACHE_KEYS)))
    }
}

impl<K: Eq + Hash> GuessLimiter<K> {
    /// Counts a guess as wrong. Callers count it before they compare the passphrase, and undo that
    /// with [`Self::uncount`]. The check and the count share one lock, so concurrent requests get
    /// no additional guesses.
    ///
    /// Errors: `LockedOut` if `key` has had too many wrong guesses recently. Nothing is counted
    /// then.
    pub(crate) fn count(&self, key: K, now: Instant) -> Result<(), LockedOut> {
        let mut by_key = self.0.lock();
        let guesses =
            by_key.get_or_insert_mut(key, || WrongGuesses { count: 0, last: now, previous: now });

        let count = if guesses.is_expired(now) { 0 } else { guesses.count };
        if count >= MAX_GUESSES {
            return Err(LockedOut);
        }

        *guesses = WrongGuesses { count: count + 1, last: now, previous: guesses.last };
        Ok(())
    }

    /// Undoes the last [`Self::count`] when the guess was not wrong. A success must not reset the
    /// counter to zero: reopening an already claimed share succeeds with any passphrase, so a user
    /// could clear the counter at will.
    pub(crate) fn uncount(&self, key: &K) {
        if let Some(guesses) = self.0.lock().peek_mut(key) {
            // The counter may have expired, or been evicted, since this guess was counted.
            guesses.count = guesses.count.saturating_sub(1);
            guesses.last = guesses.previous;
        }
    }
}

impl WrongGuesses {
    fn is_expired(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last) >= LOCKOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_has_its_own_burst_and_gets_a_retry_after_time() {
        let limiter = KeyedRateLimiter::per_minute(6);
        assert!((0..6).all(|_| limiter.check(&1).is_ok()));
        let rejected = limiter.check(&1);
        assert!(
            matches!(rejected, Err(Failure::Busy { after_ms }) if (9_000..=10_001).contains(&after_ms)),
            "{rejected:?}"
        );
        assert_eq!(limiter.check(&2), Ok(()));
        let limiter = KeyedRateLimiter::per_second(1, Duration::from_secs(10));
        assert_eq!((0..20).filter(|_| limiter.check(&1).is_ok()).count(), 10);
    }

    #[test]
    fn zero_means_unlimited() {
        let per_second = KeyedRateLimiter::per_second(0, Duration::from_secs(2));
        let per_minute = KeyedRateLimiter::per_minute(0);
        assert!((0..100).all(|_| per_second.check(&1).is_ok() && per_minute.check(&1).is_ok()));
    }

    #[test]
    fn memory_is_bounded_for_any_number_of_keys() {
        let (limiter, guesses, now) =
            (KeyedRateLimiter::per_minute(1), GuessLimiter::default(), Instant::now());
        for key in 0..2 * MAX_CACHE_KEYS.get() {
            assert_eq!(limiter.check(&key), Ok(()));
            assert_eq!(guesses.count(key, now), Ok(()));
        }
        let states = limiter.0.expect("it has a quota").into_state_store();
        assert_eq!(states.0.lock().len(), MAX_CACHE_KEYS.get());
        assert_eq!(guesses.0.lock().len(), MAX_CACHE_KEYS.get());
    }

    #[test]
    fn wrong_guesses_lock_for_a_while() {
        let guesses = GuessLimiter::default();
        let start = Instant::now();

        for now in [start, start + LOCKOUT] {
            for _ in 0..MAX_GUESSES {
                assert_eq!(guesses.count(1, now), Ok(()));
            }
            assert_eq!(guesses.count(1, now + LOCKOUT / 2), Err(LockedOut));
        }
        assert_eq!(guesses.count(2, start), Ok(()), "each key has its own count");

        guesses.uncount(&1);
        assert_eq!(guesses.count(1, start + LOCKOUT), Ok(()), "a right guess does not count");
    }
}

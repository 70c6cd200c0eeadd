//! How many calls one key pair may make in a second at this node, over all protocols.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use governor::clock::{Clock, DefaultClock};
use governor::middleware::NoOpMiddleware;
use governor::state::keyed::HashMapStateStore;
use governor::{Quota, RateLimiter};
use tercet_queue_directory::limits::MAX_KEY_PAIRS;

/// Entries of idle key pairs are removed above this count.
const MAX_ENTRIES: usize = 2 * MAX_KEY_PAIRS;

type KeyPairLimiter<C> =
    RateLimiter<Arc<str>, HashMapStateStore<Arc<str>>, C, NoOpMiddleware<<C as Clock>::Instant>>;

/// The rate limits of all key pairs. After an idle period, one second's calls may arrive at once.
pub(crate) struct RateLimits<C: Clock = DefaultClock>(Option<KeyPairLimiter<C>>);

impl<C: Clock + Default> RateLimits<C> {
    /// 0 = unlimited.
    pub(crate) fn new(calls_per_s: u32) -> Self {
        let quota = NonZeroU32::new(calls_per_s).map(Quota::per_second);
        Self(quota.map(|quota| RateLimiter::new(quota, HashMapStateStore::default(), C::default())))
    }

    /// Counts a call of the key pair `id`. If the rate is exceeded, the error is the time until the
    /// next call is allowed.
    pub(crate) fn count_call(&self, id: &Arc<str>) -> Result<(), Duration> {
        let Some(limiter) = &self.0 else { return Ok(()) };
        if limiter.len() > MAX_ENTRIES {
            limiter.retain_recent();
        }
        limiter.check_key(id).map_err(|refused| refused.wait_time_from(limiter.clock().now()))
    }
}

#[cfg(test)]
mod tests {
    use governor::clock::FakeRelativeClock;

    use super::*;

    #[test]
    fn an_idle_key_pair_may_burst_for_one_second() {
        let limits = RateLimits::<FakeRelativeClock>::new(10);
        let clock = limits.0.as_ref().expect("a limit is set").clock();
        let call = || limits.count_call(&Arc::from("AKIDx"));
        assert!((0..10).all(|_| call().is_ok()));
        assert_eq!(call(), Err(Duration::from_millis(100)));
        assert_eq!(limits.count_call(&Arc::from("AKIDy")), Ok(()), "each pair has its own limit");
        clock.advance(Duration::from_millis(60));
        assert_eq!(call(), Err(Duration::from_millis(40)));
        clock.advance(Duration::from_millis(40));
        assert_eq!((call(), call().is_err()), (Ok(()), true));
        clock.advance(Duration::from_secs(600));
        let burst = (0..100).filter(|_| call().is_ok()).count();
        assert_eq!(burst, 10, "a longer pause does not allow a larger burst");
    }

    #[test]
    fn only_idle_key_pairs_are_removed() {
        let limits = RateLimits::<FakeRelativeClock>::new(1);
        let limiter = limits.0.as_ref().expect("a limit is set");
        for number in 0..MAX_ENTRIES {
            assert_eq!(limits.count_call(&Arc::from(number.to_string())), Ok(()));
        }
        limiter.clock().advance(Duration::from_secs(3));
        let call = || limits.count_call(&Arc::from("AKIDx"));
        assert_eq!((call(), call().is_err()), (Ok(()), true));
        assert_eq!(limiter.len(), 1);
    }

    #[test]
    fn a_rate_of_zero_is_unlimited() {
        let limits = RateLimits::<FakeRelativeClock>::new(0);
        assert!((0..1_000).all(|_| limits.count_call(&Arc::from("AKIDx")).is_ok()));
    }
}

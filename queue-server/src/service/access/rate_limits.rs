//! How many calls one key pair may make in a second at this node, over all protocols.
//!
//! This is the generic cell rate algorithm (GCRA), with reservations, which `governor` lacks. A
//! consumer may reserve a turn instead of being refused. While other calls are being refused, such
//! turns take only half of the rate. So a producer cannot starve a consumer, and an idle consumer
//! cannot starve a producer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tercet_queue_directory::limits::MAX_KEY_PAIRS;
use tokio::time::{Instant, sleep_until};

/// Entries of idle key pairs are removed above this count.
const MAX_ENTRIES: usize = 2 * MAX_KEY_PAIRS;
/// After an idle period, the calls of this time may arrive at once.
const BURST: Duration = Duration::from_secs(1);
/// After a refusal, turns take only half of the rate for this long. That covers the backoff of an
/// SDK.
const SHARING_TIME: Duration = Duration::from_secs(30);

/// The rate limits of all key pairs.
pub(crate) struct RateLimits {
    /// The time that one call costs. It is zero without a limit.
    interval: Duration,
    buckets: Mutex<BTreeMap<Arc<str>, Bucket>>,
}

struct Bucket {
    /// When the bucket is full again, if no further call comes. GCRA calls it the theoretical
    /// arrival time.
    full_at: Instant,
    /// The earliest turn that a consumer can reserve.
    next_turn: Instant,
    /// Until then turns leave half of the rate to other calls.
    shared_until: Instant,
}

impl Bucket {
    /// The time until a call is within the rate.
    fn wait(&self, now: Instant, interval: Duration) -> Duration {
        (self.full_at + interval).saturating_duration_since(now + BURST)
    }

    fn charge(&mut self, now: Instant, interval: Duration) {
        self.full_at = self.full_at.max(now) + interval;
    }
}

impl RateLimits {
    /// 0 = unlimited.
    pub(crate) fn new(calls_per_s: u32) -> Self {
        let interval = Duration::from_secs(1).checked_div(calls_per_s).unwrap_or_default();
        Self { interval, buckets: Mutex::default() }
    }

    /// Counts a call of the key pair `id`. If the rate is exceeded, the error is the time until the
    /// next call is allowed.
    pub(crate) fn count_call(&self, id: &Arc<str>) -> Result<(), Duration> {
        if self.interval.is_zero() {
            return Ok(());
        }

        let now = Instant::now();
        let mut bucket = self.bucket(id, now);
        let wait = bucket.wait(now, self.interval);
        if !wait.is_zero() {
            bucket.shared_until = now + SHARING_TIME;
            return Err(wait);
        }

        bucket.charge(now, self.interval);
        Ok(())
    }

    /// Waits for the turn of a consumer's call, and counts it. Returns `false` at once if that
    /// would take longer than `max_wait`.
    pub(crate) async fn take_turn(&self, id: &Arc<str>, max_wait: Duration) -> bool {
        if self.interval.is_zero() {
            return true;
        }

        let turn = {
            let now = Instant::now();
            let mut bucket = self.bucket(id, now);
            let turn = bucket.next_turn.max(now + bucket.wait(now, self.interval));

            if turn == now {
                bucket.charge(now, self.interval);
                return true;
            }
            if turn > now + max_wait {
                return false;
            }

            // If the bucket fills up, the other calls do not use their half, and the turns may have
            // all.
            let is_used_up = bucket.full_at > now + BURST / 2;
            let shares = if now < bucket.shared_until && is_used_up { 2 } else { 1 };
            bucket.next_turn = turn + self.interval * shares;
            turn
        };

        sleep_until(turn).await;
        self.bucket(id, turn).charge(turn, self.interval);
        true
    }

    fn bucket(&self, id: &Arc<str>, now: Instant) -> MappedMutexGuard<'_, Bucket> {
        let mut buckets = self.buckets.lock();
        if buckets.len() > MAX_ENTRIES {
            buckets.retain(|_, bucket| bucket.full_at.max(bucket.next_turn) > now);
        }

        let full = Bucket { full_at: now, next_turn: now, shared_until: now };
        MutexGuard::map(buckets, |buckets| buckets.entry(Arc::clone(id)).or_insert(full))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_idle_key_pair_may_burst_for_one_second() {
        let limits = RateLimits::new(10);
        let call = || limits.count_call(&Arc::from("AKIDx"));
        assert!((0..10).all(|_| call().is_ok()));
        assert_eq!(call(), Err(Duration::from_millis(100)));
        assert_eq!(limits.count_call(&Arc::from("AKIDy")), Ok(()), "each pair has its own limit");

        advance(Duration::from_millis(60)).await;
        assert_eq!(call(), Err(Duration::from_millis(40)));
        advance(Duration::from_millis(40)).await;
        assert_eq!((call(), call().is_err()), (Ok(()), true));

        advance(Duration::from_secs(600)).await;
        let burst = (0..100).filter(|_| call().is_ok()).count();
        assert_eq!(burst, 10, "a longer pause does not allow a larger burst");
    }

    #[tokio::test(start_paused = true)]
    async fn a_producer_and_a_consumer_that_never_pause_share_the_rate() {
        let limits = RateLimits::new(10);
        let id = Arc::from("AKIDx");
        let end = Instant::now() + Duration::from_secs(20);

        let mut sends = 0;
        let produce = async {
            while Instant::now() < end {
                sends += usize::from(limits.count_call(&id).is_ok());
                sleep(Duration::from_millis(7)).await;
            }
        };
        let mut receives = 0;
        let consume = async {
            while Instant::now() < end {
                assert!(limits.take_turn(&id, Duration::from_secs(1)).await);
                receives += 1;
            }
        };
        tokio::join!(produce, consume);

        assert!(sends > 90 && receives > 90 && sends + receives <= 212, "{sends}, {receives}");
    }

    #[tokio::test(start_paused = true)]
    async fn only_idle_key_pairs_are_removed() {
        let limits = RateLimits::new(1);
        for number in 0..MAX_ENTRIES {
            assert_eq!(limits.count_call(&Arc::from(number.to_string())), Ok(()));
        }

        advance(Duration::from_secs(3)).await;
        let call = || limits.count_call(&Arc::from("AKIDx"));
        assert_eq!((call(), call().is_err()), (Ok(()), true));
        assert_eq!(limits.buckets.lock().len(), 1);
    }

    #[test]
    fn a_rate_of_zero_is_unlimited() {
        let limits = RateLimits::new(0);
        assert!((0..1_000).all(|_| limits.count_call(&Arc::from("AKIDx")).is_ok()));
    }
}

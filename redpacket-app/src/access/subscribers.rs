//! Subscribers: phones that hold an event stream open at this node.
//!
//! A stream polls in-memory counters ([`crate::packet::change_counters`]), which is cheap, and
//! reads the user's state only after a change. The reads of all streams share one rate limit, so
//! with many changes each phone is updated a little later and nothing queues up.
//!
//! The number of streams of a user is limited. A new stream evicts the oldest instead of being
//! refused, because a phone that has changed its network cannot close its old connection, which
//! looks alive here for minutes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use redpacket_packets::UserId;
use tokio::sync;
use tokio::time::{Instant, sleep_until};

use crate::failure::Failure;
use crate::limits::{
    CHANGE_CHECK_EVERY, MAX_CHANGE_CHECKS_PER_S, MAX_STATE_READS_PER_S, MAX_SUBSCRIBERS,
    MAX_SUBSCRIBERS_CLOSING, MAX_SUBSCRIBERS_PER_USER,
};

/// Retry-after time if the limit of streams is reached.
const RETRY_AFTER_MS: u64 = 2000;
/// So many streams are checked together. Waking the process costs far more than a check.
const CHECKS_PER_WAKEUP: usize = 64;

#[derive(Debug, Default)]
struct OpenStreams {
    count: usize,
    /// From this time on, the wakeups are evenly spaced.
    first_check: Option<Instant>,
    /// Streams of each user, oldest first, each represented by its [`Subscriber::is_replaced`]
    /// flag.
    by_user: BTreeMap<UserId, Vec<Arc<AtomicBool>>>,
}

/// The subscribers of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscribers {
    streams: Arc<Mutex<OpenStreams>>,
    /// Earliest time of the next read. A stream holds the lock while it waits for that time, so the
    /// other streams queue behind it.
    next_read: Arc<sync::Mutex<Option<Instant>>>,
}

/// An open stream. Dropping it frees its slot.
#[derive(Debug)]
pub(crate) struct Subscriber {
    subscribers: Subscribers,
    user: UserId,
    is_replaced: Arc<AtomicBool>,
}

impl Subscribers {
    /// Adds a stream of `user`. If there are too many, the oldest ones end. Errors: `Busy` if the
    /// node is full, or if too many streams of the user have not closed yet.
    pub(crate) fn add(&self, user: UserId) -> Result<Subscriber, Failure> {
        let mut streams = self.streams.lock();
        let user_stream_count = streams.by_user.get(&user).map_or(0, Vec::len);
        let max_per_user = MAX_SUBSCRIBERS_PER_USER + MAX_SUBSCRIBERS_CLOSING;
        if streams.count >= MAX_SUBSCRIBERS || user_stream_count >= max_per_user {
            return Err(Failure::Busy { after_ms: RETRY_AFTER_MS });
        }
        streams.count += 1;
        let is_replaced = Arc::new(AtomicBool::new(false));
        let user_streams = streams.by_user.entry(user).or_default();
        user_streams.push(Arc::clone(&is_replaced));
        for oldest in user_streams.iter().rev().skip(MAX_SUBSCRIBERS_PER_USER) {
            oldest.store(true, Ordering::Relaxed);
        }
        drop(streams);
        Ok(Subscriber { subscribers: self.clone(), user, is_replaced })
    }

    /// Number of open streams.
    pub(crate) fn count(&self) -> usize {
        self.streams.lock().count
    }

    /// Pause between two checks of one stream. It grows with the number of streams, so that all of
    /// them together stay within `MAX_CHANGE_CHECKS_PER_S`.
    fn check_pause(&self) -> Duration {
        let count = u32::try_from(self.count()).unwrap_or(u32::MAX);
        let pause = Duration::from_secs(1).saturating_mul(count) / MAX_CHANGE_CHECKS_PER_S;
        CHANGE_CHECK_EVERY.max(pause)
    }

    /// The last common wakeup before a pause from now has ended.
    fn next_check(&self) -> Instant {
        let (now, pause, mut streams) = (Instant::now(), self.check_pause(), self.streams.lock());
        let wakeups = u32::try_from(streams.count.div_ceil(CHECKS_PER_WAKEUP)).unwrap_or(u32::MAX);
        let since_first = now + pause - *streams.first_check.get_or_insert(now);
        let excess = since_first.as_nanos() % (pause / wakeups.max(1)).as_nanos();
        now + pause - Duration::from_nanos(excess.try_into().unwrap_or(0))
    }

    /// Waits until another read may begin. A cancelled wait does not delay other streams.
    async fn wait_for_read(&self) {
        let mut next = self.next_read.lock().await;
        let now = Instant::now();
        let read_at = next.map_or(now, |next| next.max(now));
        // Skip the timer if no wait is needed: even an expired one takes a millisecond.
        if read_at > now {
            sleep_until(read_at).await;
        }
        *next = Some(read_at + Duration::from_secs(1) / MAX_STATE_READS_PER_S);
    }
}

impl Subscriber {
    /// Whether newer streams of the user have replaced this one.
    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
    }

    /// Pause before the next check for changes.
    pub(crate) fn check_pause(&self) -> Duration {
        self.subscribers.check_pause()
    }

    /// When this stream checks for changes again.
    pub(crate) fn next_check(&self) -> Instant {
        self.subscribers.next_check()
    }

    /// Waits until this stream may read the user's state.
    pub(crate) async fn wait_for_read(&self) {
        self.subscribers.wait_for_read().await;
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut streams = self.subscribers.streams.lock();
        streams.count = streams.count.saturating_sub(1);
        if let Some(user_streams) = streams.by_user.get_mut(&self.user) {
            user_streams.retain(|flag| !Arc::ptr_eq(flag, &self.is_replaced));
            if user_streams.is_empty() {
                streams.by_user.remove(&self.user);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_streams_of_a_user_replace_the_oldest() {
        let subscribers = Subscribers::default();
        let add = |user| subscribers.add(UserId(user));
        let mut streams: Vec<Subscriber> = Vec::new();
        for count in 1..=MAX_SUBSCRIBERS_PER_USER + MAX_SUBSCRIBERS_CLOSING {
            streams.push(add(1).expect("the newest is added"));
            let replaced: Vec<bool> = streams.iter().map(Subscriber::is_replaced).collect();
            let expected: Vec<bool> =
                (1..=count).map(|number| number + MAX_SUBSCRIBERS_PER_USER <= count).collect();
            assert_eq!(replaced, expected);
        }
        assert_eq!(
            add(1).err(),
            Some(Failure::Busy { after_ms: RETRY_AFTER_MS }),
            "too many replaced streams are still open"
        );
        assert!(add(2).is_ok_and(|other| !other.is_replaced()), "users are independent");
        drop(streams.remove(0));
        assert!(add(1).is_ok(), "a closed stream makes room");
        drop(streams);
        assert_eq!(subscribers.count(), 0);
        assert!(subscribers.streams.lock().by_user.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn reads_are_spread_over_time() {
        let subscribers = Subscribers::default();
        let (start, reads) = (Instant::now(), MAX_STATE_READS_PER_S / 10);
        for _ in 0..=reads {
            subscribers.wait_for_read().await;
        }
        assert_eq!(start.elapsed(), Duration::from_millis(100));
        drop(tokio::time::timeout(Duration::ZERO, subscribers.wait_for_read()).await);
        tokio::time::advance(Duration::from_secs(1)).await;
        let after_idle = Instant::now();
        subscribers.wait_for_read().await;
        assert_eq!(
            after_idle.elapsed(),
            Duration::ZERO,
            "the first read after an idle time does not wait"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn streams_that_began_at_different_times_are_checked_together() {
        let (subscribers, start) = (Subscribers::default(), Instant::now());
        for _ in 0..3 {
            assert_eq!(subscribers.next_check(), start + CHANGE_CHECK_EVERY);
            tokio::time::advance(CHANGE_CHECK_EVERY / 4).await;
        }
    }

    #[test]
    fn number_of_streams_and_of_checks_is_limited() {
        let subscribers = Subscribers::default();
        assert_eq!(subscribers.check_pause(), CHANGE_CHECK_EVERY);
        let streams: Vec<_> =
            (0..MAX_SUBSCRIBERS as u128).map(|user| subscribers.add(UserId(user))).collect();
        assert!(streams.iter().all(Result::is_ok));
        assert!(subscribers.add(UserId(u128::MAX)).is_err());
        let per_s = MAX_SUBSCRIBERS as u128 * 1000 / subscribers.check_pause().as_millis();
        assert_eq!(per_s, u128::from(MAX_CHANGE_CHECKS_PER_S));
    }
}

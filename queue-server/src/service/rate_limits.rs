//! How many calls one key pair may make in a second at this node, over all protocols.
//!
//! This is the generic cell rate algorithm (GCRA). Each call advances the key pair's theoretical
//! arrival time by `1 s / rate`. A call that would move it more than a second ahead of the clock is
//! refused. A stream looks up its limit once, under a lock. After that, each of its calls costs one
//! clock read and one atomic operation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use queue_core::limits::MAX_KEY_PAIRS;

/// The allowed burst: after an idle period, one second's worth of calls may arrive at once.
const BURST_WINDOW_NS: u64 = 1_000_000_000;

/// The theoretical arrival times of all key pairs.
#[derive(Debug, Default)]
pub(super) struct RateLimits {
    /// 0 = unlimited.
    calls_per_s: u32,
    arrival_times: Mutex<BTreeMap<String, Arc<ArrivalTime>>>,
}

/// The limit of one key pair. The default value is unlimited.
#[derive(Clone, Debug, Default)]
pub(super) struct RateLimit(Option<Arc<ArrivalTime>>);

/// The theoretical arrival time of a key pair's next call. Unit: nanoseconds since `started`.
#[derive(Debug)]
struct ArrivalTime {
    started: Instant,
    /// The time by which each call advances `at_ns`.
    step_ns: u64,
    at_ns: AtomicU64,
}

impl RateLimits {
    /// 0 = unlimited.
    pub(super) fn new(calls_per_s: u32) -> Self {
        Self { calls_per_s, arrival_times: Mutex::default() }
    }

    /// The limit of an existing key pair.
    pub(super) fn of(&self, id: &str) -> RateLimit {
        if self.calls_per_s == 0 {
            return RateLimit::default();
        }
        let mut arrival_times = self.arrival_times.lock();
        if let Some(arrival) = arrival_times.get(id) {
            return RateLimit(Some(Arc::clone(arrival)));
        }
        let now = Instant::now();
        if arrival_times.len() >= MAX_KEY_PAIRS {
            // Keep the entries of key pairs with open streams or recent calls.
            arrival_times
                .retain(|_, arrival| Arc::strong_count(arrival) > 1 || arrival.is_ahead(now));
        }
        let arrival = Arc::new(ArrivalTime::new(self.calls_per_s, now));
        arrival_times.insert(id.to_owned(), Arc::clone(&arrival));
        RateLimit(Some(arrival))
    }
}

impl RateLimit {
    /// Counts a call. If the rate is exceeded, the error is the time until the next call is
    /// allowed.
    pub(super) fn take(&self) -> Result<(), Duration> {
        self.0.as_ref().map_or(Ok(()), |arrival| arrival.take(Instant::now()))
    }
}

impl ArrivalTime {
    fn new(calls_per_s: u32, now: Instant) -> Self {
        let step_ns = BURST_WINDOW_NS.checked_div(calls_per_s.into()).unwrap_or_default();
        Self { started: now, step_ns, at_ns: AtomicU64::new(0) }
    }

    fn elapsed_ns(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.started).as_nanos()).unwrap_or(u64::MAX)
    }

    fn take(&self, now: Instant) -> Result<(), Duration> {
        let now = self.elapsed_ns(now);
        let latest_allowed = now.saturating_add(BURST_WINDOW_NS);
        let advance = |at: u64| {
            Some(at.max(now).saturating_add(self.step_ns)).filter(|at| *at <= latest_allowed)
        };
        let updated = self.at_ns.fetch_update(Ordering::Relaxed, Ordering::Relaxed, advance);
        updated.map(|_| ()).map_err(|at| {
            Duration::from_nanos(at.saturating_add(self.step_ns).saturating_sub(latest_allowed))
        })
    }

    fn is_ahead(&self, now: Instant) -> bool {
        self.at_ns.load(Ordering::Relaxed) > self.elapsed_ns(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_key_pair_may_burst_for_one_second() {
        let start = Instant::now();
        let ms = |ms| start + Duration::from_millis(ms);
        let arrival = ArrivalTime::new(10, start);
        assert!((0..10).all(|_| arrival.take(ms(0)).is_ok()));
        assert_eq!(arrival.take(ms(0)), Err(Duration::from_millis(100)));
        assert_eq!(arrival.take(ms(60)), Err(Duration::from_millis(40)));
        assert_eq!((arrival.take(ms(100)), arrival.take(ms(100)).is_err()), (Ok(()), true));
        assert_eq!(
            (0..100).filter(|_| arrival.take(ms(600_000)).is_ok()).count(),
            10,
            "a longer pause does not allow a larger burst"
        );
    }

    #[test]
    fn a_key_pair_has_one_limit_over_all_its_streams_and_memory_is_bounded() {
        let rates = RateLimits::new(1);
        let stream = rates.of("AKIDx");
        // Even on a slow machine, two of a thousand calls fall within the same second.
        assert!((0..1_000).any(|_| stream.take().is_err()));
        let (again, other) = (rates.of("AKIDx"), rates.of("AKIDy"));
        assert!(matches!((&stream.0, &again.0), (Some(one), Some(same)) if Arc::ptr_eq(one, same)));
        assert!(other.take().is_ok(), "each key pair has its own limit");
        for number in 0..3 * MAX_KEY_PAIRS {
            drop(rates.of(&number.to_string()));
        }
        assert!(rates.arrival_times.lock().len() <= MAX_KEY_PAIRS);
        assert!(rates.arrival_times.lock().contains_key("AKIDx"), "a limit in use is kept");
        let unlimited = RateLimits::new(0).of("AKIDx");
        assert!((0..1_000).all(|_| unlimited.take().is_ok()), "no limit");
    }
}

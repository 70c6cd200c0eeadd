//! Computes the retry-after times of rejected clients. They return one after the other, at the rate
//! at which requests of their class are being accepted.
//!
//! If 500 requests of a class are accepted in a second, each rejected client returns 2 ms after the
//! previous one, and not before one second has passed.
//!
//! Rejecting a request costs a significant fraction of serving it. A client that retries too early
//! is rejected again; at ten times the capacity, nearly all would be. The schedule cannot use the
//! arrival rate, because that drops to zero while all clients wait.

/// Shortest retry-after time.
pub(super) const MIN_RETRY_AFTER_MS: u64 = 1000;

/// The schedule of one class. Times are those of any monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RetrySchedule {
    /// The time that was assigned to the last rejected client, in microseconds. The client retries
    /// [`MIN_RETRY_AFTER_MS`] after this time.
    last_us: u64,
}

impl RetrySchedule {
    /// Schedules `count` rejected clients, spaced so that `accepted_per_s` of them return each
    /// second. No client waits longer than `max_ms`.
    pub(super) fn add(&mut self, count: u64, accepted_per_s: u64, max_ms: u64, now_ms: u64) {
        let (now_us, max_us) = (now_ms * 1000, max_ms.saturating_sub(MIN_RETRY_AFTER_MS) * 1000);
        let last_us = self.last_us.max(now_us) + count * 1_000_000 / accepted_per_s.max(1);
        self.last_us = last_us.min(now_us + max_us);
    }

    /// Retry-after time of the last rejected client.
    pub(super) fn last_ms(&self, now_ms: u64) -> u64 {
        MIN_RETRY_AFTER_MS + (self.last_us / 1000).saturating_sub(now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 7;
    const MAX_DELAY_MS: u64 = 15_000;

    #[test]
    fn clients_return_one_after_the_other() {
        let table = [
            // Each row has the number of clients that are rejected at once, the requests accepted
            // per second, and the expected retry-after time of the last client.
            (1, 500, 1_002),
            (50, 500, 1_100),
            (2_000, 500, 5_000),
            (100_000, 500, 15_000),
            (2_000, 50_000, 1_040),
            (3, 0, 4_000),
        ];
        for (count, accepted_per_s, expected_ms) in table {
            let (mut schedule, mut last_ms) = (RetrySchedule::default(), 0);
            for _ in 0..count {
                schedule.add(1, accepted_per_s, MAX_DELAY_MS, NOW_MS);
                assert!(schedule.last_ms(NOW_MS) >= last_ms, "{count}: the order is kept");
                last_ms = schedule.last_ms(NOW_MS);
            }
            assert_eq!(last_ms, expected_ms, "{count} at {accepted_per_s} a second");
            assert_eq!(schedule.last_ms(NOW_MS + 500), (expected_ms - 500).max(MIN_RETRY_AFTER_MS));
            let mut at_once = RetrySchedule::default();
            at_once.add(count, accepted_per_s, MAX_DELAY_MS, NOW_MS);
            assert_eq!(at_once, schedule, "adding clients together gives the same schedule");
        }
    }
}

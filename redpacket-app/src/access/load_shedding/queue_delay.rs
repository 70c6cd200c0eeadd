//! Tracks the current queueing delay, and decides which classes are admitted at that delay.
//!
//! ```text
//!  delay          2 ms              4 ms              8 ms          12 ms                 20 ms
//!  accepted  all ──┴── fewer lists ──┴── fewer grabs ──┴── no grabs ──┴── fewer sends ─────┴── opens, money
//! ```
//!
//! The load shedder reacts within a second, which is too slow for a sudden spike, such as at
//! midnight on New Year's Eve. The thresholds are low because an *open* (claiming a share) passes
//! through the run queue dozens of times, while a *grab* (checking for a share) passes once. With a
//! delay of 20 ms for each pass, an open takes a second.
//!
//! Sends are shed before opens. Sending a packet costs as much as an open, and shedding opens helps
//! less, because their clients retry.

use super::{LEVELS, MAX_OPENS_DELAY_US, RequestClass, USER_LEVELS};

/// For grabs and for lists: the delays in microseconds at which shedding begins and at which all
/// requests are shed.
const THRESHOLDS_US: [(u32, u32); 2] = [(4_000, 8_000), (2_000, 4_000)];
/// The same two delays for requests that send a packet.
const SEND_THRESHOLDS_US: (u32, u32) = (12_000, 20_000);
/// With fewer requests in flight nothing is rejected: the delay is then not caused by load.
const MIN_IN_FLIGHT: usize = 32;
/// The delay is a moving average over about this many requests.
const SAMPLES: u32 = 16;
/// Without new samples the average halves in this time: rejected requests produce no samples.
const HALF_LIFE_MS: u64 = 10;

const _: () = assert!(THRESHOLDS_US[1].1 <= THRESHOLDS_US[0].0, "lists are reduced before grabs");
const _: () = assert!(THRESHOLDS_US[0].1 <= SEND_THRESHOLDS_US.0, "grabs are reduced before sends");
const _: () =
    assert!(SEND_THRESHOLDS_US.1 as u64 <= MAX_OPENS_DELAY_US, "sends are reduced before opens");
const _: () = assert!(
    RequestClass::Grab as u32 + 2 == LEVELS / USER_LEVELS,
    "only lists have a lower priority than grabs"
);

/// Moving average of the queueing delay. Times are milliseconds of any monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueueDelay {
    mean_us: u32,
    updated_ms: u64,
}

impl QueueDelay {
    pub(crate) fn record(&mut self, delay_us: u64, now_ms: u64) {
        let mean_us = self.mean_us(now_ms);
        let delay_us = u32::try_from(delay_us).unwrap_or(u32::MAX);
        let mean_us = mean_us - mean_us / SAMPLES + delay_us / SAMPLES;
        *self = Self { mean_us, updated_ms: now_ms };
    }

    /// The level limit for the current delay. Lower levels are accepted.
    pub(crate) fn limit(&self, in_flight: usize, now_ms: u64) -> u32 {
        if in_flight < MIN_IN_FLIGHT {
            return LEVELS;
        }
        let mean_us = self.mean_us(now_ms);
        RequestClass::Grab as u32 * USER_LEVELS
            + THRESHOLDS_US.map(|thresholds| levels_below(thresholds, mean_us)).iter().sum::<u32>()
    }

    /// As [`Self::limit`], for sends. Sends use the last quarter of the levels of opens; this limit
    /// does not apply to opens.
    pub(crate) fn limit_for_sends(&self, in_flight: usize, now_ms: u64) -> u32 {
        if in_flight < MIN_IN_FLIGHT {
            return LEVELS;
        }
        let accepted = levels_below(SEND_THRESHOLDS_US, self.mean_us(now_ms));
        RequestClass::Grab as u32 * USER_LEVELS - (USER_LEVELS - accepted) / 4
    }

    fn mean_us(&self, now_ms: u64) -> u32 {
        let halvings = now_ms.saturating_sub(self.updated_ms) / HALF_LIFE_MS;
        let halvings = u32::try_from(halvings).unwrap_or(u32::MAX);
        self.mean_us.checked_shr(halvings).unwrap_or(0)
    }
}

/// How many levels of a class are accepted at this delay. The number falls linearly from all at
/// `start_us` to none at `total_us`.
fn levels_below((start_us, total_us): (u32, u32), delay_us: u32) -> u32 {
    USER_LEVELS * total_us.saturating_sub(delay_us).min(total_us - start_us) / (total_us - start_us)
}

#[cfg(test)]
mod tests {
    use super::super::level;
    use super::*;

    const FIRST_GRAB_LEVEL: u32 = RequestClass::Grab as u32 * USER_LEVELS;
    const FIRST_LIST_LEVEL: u32 = RequestClass::List as u32 * USER_LEVELS;

    /// A `QueueDelay` that has recorded 500 requests with this delay.
    fn with_mean_delay(delay_us: u64) -> QueueDelay {
        let mut delay = QueueDelay::default();
        (0..500).for_each(|_| delay.record(delay_us, 0));
        delay
    }

    #[test]
    fn lists_are_rejected_before_grabs_and_opens_never() {
        let table = [
            // delay in microseconds, lowest and highest expected limit
            (0, LEVELS, LEVELS),
            (1_900, LEVELS, LEVELS),
            (3_000, FIRST_LIST_LEVEL + 60, FIRST_LIST_LEVEL + 68),
            (4_100, FIRST_GRAB_LEVEL + 120, FIRST_LIST_LEVEL - 1),
            (6_000, FIRST_GRAB_LEVEL + 60, FIRST_GRAB_LEVEL + 68),
            (8_100, FIRST_GRAB_LEVEL, FIRST_GRAB_LEVEL),
            (u64::MAX, FIRST_GRAB_LEVEL, FIRST_GRAB_LEVEL),
        ];
        for (delay_us, lowest, highest) in table {
            let limit = with_mean_delay(delay_us).limit(MIN_IN_FLIGHT, 0);
            assert!((lowest..=highest).contains(&limit), "{delay_us} µs: {limit}");
        }
    }

    #[test]
    fn sends_are_rejected_before_opens() {
        for (delay_us, min_percent, max_percent) in
            [(0, 100, 100), (11_000, 100, 100), (16_000, 35, 65), (21_000, 0, 0)]
        {
            let delay = with_mean_delay(delay_us);
            let is_accepted = |user: &u128| {
                level(RequestClass::Send, *user, 0) < delay.limit_for_sends(MIN_IN_FLIGHT, 0)
            };
            let percent = (0..1000).filter(is_accepted).count() / 10;
            assert!((min_percent..=max_percent).contains(&percent), "{delay_us} µs: {percent} %");
            let limit = delay.limit(MIN_IN_FLIGHT, 0);
            assert!((0..1000).all(|user| level(RequestClass::Open, user, 0) < limit));
        }
        assert_eq!(with_mean_delay(1_000_000).limit_for_sends(MIN_IN_FLIGHT - 1, 0), LEVELS);
    }

    #[test]
    fn few_requests_and_old_samples_reject_nothing() {
        let delay = with_mean_delay(1_000_000);
        assert_eq!(delay.limit(MIN_IN_FLIGHT, 0), FIRST_GRAB_LEVEL);
        assert_eq!(delay.limit(MIN_IN_FLIGHT - 1, 0), LEVELS, "few requests in flight");
        assert_eq!(delay.limit(MIN_IN_FLIGHT, 10 * HALF_LIFE_MS), LEVELS, "old samples");
        let mut one_outlier = with_mean_delay(100);
        one_outlier.record(30_000, 0);
        assert_eq!(one_outlier.limit(MIN_IN_FLIGHT, 0), LEVELS, "a single long delay");
    }
}

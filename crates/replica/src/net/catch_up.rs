//! Throttles followers that are far behind, so that their catch-up does not starve live traffic.
//!
//! Live traffic is what this node sends to the followers that keep up. The catch-up rate is:
//!
//! ```text
//!  if the node has live traffic       CATCH_UP_BYTES_PER_S for all shards together,
//!                                     or twice the live traffic if that is more
//!  if the node is almost idle         unlimited
//!  if commits wait for the follower   unlimited
//! ```

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::{
    CATCH_UP_BYTES, CATCH_UP_BYTES_PER_S, CATCH_UP_ENTRIES, CATCH_UP_MEASURE_INTERVAL,
    CATCH_UP_QUIET_BYTES_PER_S, MAX_CATCH_UP_SLEEP,
};

/// The catch-up budget that all shards of a node share.
#[derive(Debug)]
pub(crate) struct CatchUpThrottle(Mutex<ThrottleState>);

#[derive(Debug)]
struct ThrottleState {
    /// The earliest time at which the next catch-up request may be sent.
    next_send_at: Instant,
    /// Bytes of live traffic since `measured_at`.
    live_bytes: u64,
    /// The rate of live traffic in the interval that ended at `measured_at`.
    live_bytes_per_s: u64,
    measured_at: Instant,
}

impl Default for CatchUpThrottle {
    fn default() -> Self {
        let now = Instant::now();
        Self(Mutex::new(ThrottleState {
            next_send_at: now,
            live_bytes: 0,
            live_bytes_per_s: 0,
            measured_at: now,
        }))
    }
}

impl CatchUpThrottle {
    /// Counts bytes for a follower that keeps up.
    fn add_live(&self, bytes: u64, now: Instant) {
        let mut state = self.0.lock();
        state.live_bytes += bytes;
        state.measure(now);
    }

    /// Reserves `bytes` of catch-up, and returns when they may be sent.
    fn reserve(&self, bytes: u64, now: Instant) -> Instant {
        let mut state = self.0.lock();
        state.measure(now);
        if state.live_bytes_per_s < CATCH_UP_QUIET_BYTES_PER_S {
            return now;
        }

        let rate = CATCH_UP_BYTES_PER_S.max(state.live_bytes_per_s.saturating_mul(2));
        let due = state.next_send_at.max(now);
        // The delay is limited, because a commit may come to depend on this follower.
        let next_send_at = due + Duration::from_micros(bytes.saturating_mul(1_000_000) / rate);
        state.next_send_at = next_send_at.min(now + MAX_CATCH_UP_SLEEP);
        due
    }
}

impl ThrottleState {
    fn measure(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.measured_at);
        if elapsed >= CATCH_UP_MEASURE_INTERVAL {
            let ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).max(1);
            self.live_bytes_per_s = self.live_bytes.saturating_mul(1000) / ms;
            self.live_bytes = 0;
            self.measured_at = now;
        }
    }
}

/// One append request, and the state of the leader's log.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppendInfo {
    pub bytes: u64,
    pub entries: u64,
    /// The index of the last entry in the request.
    pub last: u64,
    /// The leader's commit index.
    pub committed: u64,
    /// The last entry of the leader's log.
    pub last_index: u64,
}

impl AppendInfo {
    /// Whether the follower keeps up: it lacks few entries and few bytes. The missing bytes are
    /// estimated from the average size of the entries in this request.
    fn keeps_up(&self) -> bool {
        let missing = self.committed.saturating_sub(self.last);
        missing < CATCH_UP_ENTRIES
            && missing.saturating_mul(self.bytes) < CATCH_UP_BYTES * self.entries.max(1)
    }
}

/// The throttle of one append stream.
#[derive(Debug)]
pub(super) struct StreamThrottle {
    catch_up: Arc<CatchUpThrottle>,
    /// The time of the last measurement, and the commit index then.
    last_measurement: Option<(Instant, u64)>,
    /// The commit index did not advance between the last two measurements, although entries waited.
    blocks_commits: bool,
}

impl StreamThrottle {
    pub(super) const fn new(catch_up: Arc<CatchUpThrottle>) -> Self {
        Self { catch_up, last_measurement: None, blocks_commits: false }
    }

    /// Accounts for a request, and returns when it may be sent.
    pub(super) fn due(&mut self, append: AppendInfo, now: Instant) -> Instant {
        self.measure(append, now);
        if append.keeps_up() {
            self.catch_up.add_live(append.bytes, now);
            return now;
        }

        if self.blocks_commits { now } else { self.catch_up.reserve(append.bytes, now) }
    }

    fn measure(&mut self, append: AppendInfo, now: Instant) {
        let (measured_at, previous_commit) =
            *self.last_measurement.get_or_insert((now, append.committed));
        if now.saturating_duration_since(measured_at) >= CATCH_UP_MEASURE_INTERVAL {
            self.blocks_commits =
                append.last_index > append.committed && append.committed == previous_commit;
            self.last_measurement = Some((now, append.committed));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST_BYTES: u64 = 100 * 1024;
    const LEADER_INDEX: u64 = 100_000_000;

    /// Simulates ten seconds with a lagging follower in each of `shards`, and `live` bytes a second
    /// of other traffic. Returns the catch-up bytes of the last nine seconds.
    fn sent_in_nine_seconds(shards: usize, live: u64) -> u64 {
        let (begin, catch_up) = (Instant::now(), Arc::new(CatchUpThrottle::default()));
        let mut lagging: Vec<(StreamThrottle, Instant)> =
            (0..shards).map(|_| (StreamThrottle::new(Arc::clone(&catch_up)), begin)).collect();
        let mut healthy = StreamThrottle::new(catch_up);
        let mut sent = 0;
        for ms in 0..10_000 {
            let now = begin + Duration::from_millis(ms);
            let append = AppendInfo {
                bytes: live / 1000,
                entries: 1,
                last: LEADER_INDEX + ms,
                committed: LEADER_INDEX + ms,
                last_index: LEADER_INDEX + ms + 1,
            };
            assert_eq!(healthy.due(append, now), now, "a follower that keeps up is not delayed");
            for (throttle, next_send_at) in &mut lagging {
                let append = AppendInfo { bytes: REQUEST_BYTES, last: ms, ..append };
                while *next_send_at <= now {
                    // A request takes at least 0.1 ms.
                    *next_send_at = throttle
                        .due(append, *next_send_at)
                        .max(*next_send_at + Duration::from_micros(100));
                    sent += if ms < 1000 { 0 } else { REQUEST_BYTES };
                }
            }
        }
        sent
    }

    #[test]
    fn catch_up_is_limited_but_faster_than_live_traffic() {
        for shards in [1, 8] {
            let slow = sent_in_nine_seconds(shards, 1024 * 1024);
            assert!(
                (8..=10).contains(&(slow / CATCH_UP_BYTES_PER_S)),
                "{shards} shards: {slow} bytes"
            );
        }
        let live = 2 * CATCH_UP_BYTES_PER_S;
        let fast = sent_in_nine_seconds(2, live);
        assert!((15..=20).contains(&(fast / live)), "{fast} bytes: faster than the live traffic");
        let unlimited = sent_in_nine_seconds(1, 0);
        assert!(
            unlimited > 20 * CATCH_UP_BYTES_PER_S,
            "{unlimited} bytes: no limit on a quiet node"
        );
    }

    #[test]
    fn few_large_entries_count_as_far_behind() {
        let append = |bytes, missing| AppendInfo {
            bytes,
            entries: 2,
            last: LEADER_INDEX,
            committed: LEADER_INDEX + missing,
            last_index: LEADER_INDEX + missing,
        };
        let table = [
            (1 << 10, 127, true),
            (1 << 10, 128, false),
            (2 << 20, 15, true),
            (2 << 20, 16, false),
        ];
        for (bytes, missing, expected) in table {
            assert_eq!(
                append(bytes, missing).keeps_up(),
                expected,
                "{missing} entries, two of {bytes} bytes"
            );
        }
    }

    #[test]
    fn follower_that_blocks_commits_is_not_throttled() {
        let (begin, catch_up) = (Instant::now(), Arc::new(CatchUpThrottle::default()));
        let (mut healthy, mut throttle) =
            (StreamThrottle::new(Arc::clone(&catch_up)), StreamThrottle::new(catch_up));
        for step in 0..2000 {
            let now = begin + Duration::from_millis(step);
            // Another shard is busy meanwhile.
            healthy.due(
                AppendInfo {
                    bytes: 1 << 20,
                    entries: 1,
                    last: LEADER_INDEX + step,
                    committed: LEADER_INDEX + step,
                    last_index: LEADER_INDEX + step,
                },
                now,
            );
            let due = throttle.due(
                AppendInfo {
                    bytes: 1 << 20,
                    entries: 1,
                    last: step,
                    committed: LEADER_INDEX,
                    last_index: LEADER_INDEX + 1,
                },
                now,
            );
            assert!(step < 1000 || due == now, "commits depend on this follower");
        }
    }
}

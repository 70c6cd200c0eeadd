//! The machine time: the clock with which the leader of a group stamps its log entries. It is the
//! only time that the replicated state machine sees.
//!
//! Message leases, delays and expiries need a time that advances evenly across leader changes, even
//! if a leader's wall clock is an hour ahead or behind. So a new leader starts from the timestamp
//! of the last committed entry, adds the time that elapses on its monotonic clock, and slews the
//! result (corrects it slowly) towards its wall clock:
//!
//! ```text
//!  now = time of the last entry + elapsed ± at most a tenth of elapsed
//! ```
//! After the whole cluster was down, or the leader was suspended, the machine time can be far
//! behind. Then it steps (jumps) forward to a time that the wall clocks of a majority of voters
//! have reached.
//!
//! This is the only file that reads the wall clock.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use machine::TimestampMs;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// Returns the wall clock in milliseconds since the Unix epoch. In simulations each node has its
/// own.
pub type WallClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// The machine time steps forward if it is behind the wall clock by more than this.
pub(crate) const STEP_THRESHOLD_MS: u64 = 5_000;
/// The correction is at most the elapsed time divided by this.
const SLEW_DIVISOR: u64 = 10;
const NANOS_PER_MS: u64 = 1_000_000;

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The wall clock of this computer.
#[must_use]
pub fn system_wall_clock() -> WallClock {
    Arc::new(|| u64::try_from(since_epoch().as_millis()).unwrap_or(u64::MAX))
}

/// The wall clock in nanoseconds since the Unix epoch, for traces.
#[must_use]
pub fn system_wall_nanos() -> u64 {
    u64::try_from(since_epoch().as_nanos()).unwrap_or(u64::MAX)
}

/// The time that the clock last returned, and when it did so.
struct ClockReading {
    nanos: u64,
    at: Instant,
}

/// The clock of one group, while this node leads it.
pub(crate) struct MachineClock {
    wall: WallClock,
    last: Mutex<ClockReading>,
    running: watch::Sender<bool>,
}

impl MachineClock {
    pub(crate) fn new(wall: WallClock) -> Self {
        let last = Mutex::new(ClockReading { nanos: 0, at: Instant::now() });
        Self { wall, last, running: watch::Sender::new(false) }
    }

    /// The node's wall clock.
    pub(crate) fn wall_ms(&self) -> u64 {
        (self.wall)()
    }

    /// Watches whether new entries can get a timestamp. That is true once this node leads and has
    /// restarted the clock from the time of the last entry.
    pub(crate) fn running(&self) -> watch::Receiver<bool> {
        self.running.subscribe()
    }

    pub(crate) fn is_running(&self) -> bool {
        *self.running.borrow()
    }

    pub(crate) fn set_running(&self, is_running: bool) {
        self.running
            .send_if_modified(|current| std::mem::replace(current, is_running) != is_running);
    }

    /// Continues from the time of the last entry. Called when this node becomes the leader.
    pub(crate) fn restart(&self, now: TimestampMs) {
        let nanos = now.0.saturating_mul(NANOS_PER_MS);
        *self.last.lock() = ClockReading { nanos, at: Instant::now() };
    }

    /// The present time. It never decreases.
    pub(crate) fn now(&self) -> TimestampMs {
        let mut last = self.last.lock();
        let now = Instant::now();
        let elapsed = u64::try_from(now.duration_since(last.at).as_nanos()).unwrap_or(u64::MAX);
        let wall = self.wall_ms().saturating_mul(NANOS_PER_MS);
        *last = ClockReading { nanos: slew(last.nanos, elapsed, wall), at: now };
        TimestampMs(last.nanos / NANOS_PER_MS)
    }

    /// How far the machine time is behind this node's wall clock. 0 if it is ahead.
    pub(crate) fn behind_ms(&self) -> u64 {
        self.wall_ms().saturating_sub(self.now().0)
    }

    /// Steps forward to the time that the wall clocks of a majority have reached, if that is far
    /// ahead. `voters` is the number of voters. Does nothing unless `wall_clocks` has the
    /// readings of a majority.
    pub(crate) fn step(&self, wall_clocks: &[u64], voters: usize) {
        let now = self.now();
        if let Some(target) = majority_time(wall_clocks, voters)
            && target.saturating_sub(now.0) > STEP_THRESHOLD_MS
        {
            let mut last = self.last.lock();
            last.nanos = last.nanos.max(target.saturating_mul(NANOS_PER_MS));
        }
    }
}

/// The time after `elapsed`, corrected towards `wall`. All arguments have the same unit.
fn slew(last: u64, elapsed: u64, wall: u64) -> u64 {
    let uncorrected = last.saturating_add(elapsed);
    let max_correction = elapsed / SLEW_DIVISOR;
    if wall > uncorrected {
        uncorrected.saturating_add((wall - uncorrected).min(max_correction))
    } else {
        uncorrected.saturating_sub((uncorrected - wall).min(max_correction))
    }
}

/// The latest time that a majority of clocks has reached. A single wrong clock does not change it
/// much.
fn majority_time(clocks: &[u64], voters: usize) -> Option<u64> {
    let mut sorted = clocks.to_vec();
    sorted.sort_unstable_by(|a, b| b.cmp(a));
    sorted.get(voters / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn correction_is_at_most_a_tenth_and_time_never_decreases() {
        // last, elapsed, wall, expected
        let table = [
            (1_000, 100, 1_100, 1_100),
            (1_000, 100, 3_600_000_000, 1_110),
            (1_000, 100, 0, 1_090),
            (1_000, 100, 1_105, 1_105),
            (1_000, 0, 9_999, 1_000),
        ];
        for (last, elapsed, wall, expected) in table {
            assert_eq!(slew(last, elapsed, wall), expected, "{last} + {elapsed}, wall {wall}");
        }
    }

    #[test]
    fn one_wrong_clock_does_not_decide_a_step() {
        let table: [(&[u64], usize, Option<u64>); 5] = [
            (&[100, 101, 3_600_100], 3, Some(101)),
            (&[100, 101, 5], 3, Some(100)),
            (&[3_600_100, 100], 3, Some(100)),
            (&[100], 3, None),
            (&[7], 1, Some(7)),
        ];
        for (clocks, members, expected) in table {
            assert_eq!(majority_time(clocks, members), expected, "{clocks:?}");
        }
    }
}

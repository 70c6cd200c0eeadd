//! The machine time: the clock with which the leader of a shard stamps its log entries. It is the
//! only time that the replicated state machine sees.
//!
//! Message leases, delays and expiries must not end early, even if a leader's wall clock is an hour
//! ahead or behind. So the machine time advances with the leader's monotonic clock, and is set only
//! by a majority of the voters' wall clocks. They are compared before a new leader stamps its first
//! entry, and whenever its own wall clock jumps:
//!
//! ```text
//!  behind a majority     it steps (jumps) forward at once
//!  ahead of a majority   it runs a tenth slower until the difference is gone
//! ```
//! Invariant: while a majority of the clocks is right, the machine time is the true time. It is then
//! the same in all shards, and a deadline keeps its meaning across restarts and migrations.
//!
//! This is the only file that reads the wall clock.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use tercet_machine::TimestampMs;
use tokio::sync::watch;
use tokio::time::Instant;

/// Returns the wall clock in milliseconds since the Unix epoch. In simulations each node has its
/// own.
pub type WallClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Clocks that differ by at most this agree.
const TOLERANCE_MS: u64 = 50;
/// A machine time that is ahead loses the elapsed time divided by this.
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

/// The wall clocks of some voters, as of one instant.
pub(crate) struct ClockReadings {
    at: Instant,
    own_ms: u64,
    voters: usize,
    /// In ascending order.
    readings_ms: Vec<u64>,
    /// The same, but without the delay of an answer. Only these move the time forward.
    reached_ms: Vec<u64>,
}

impl ClockReadings {
    /// Adds the clock of this node.
    pub(crate) fn add_own(&mut self) {
        self.add(self.own_ms);
    }

    /// Adds the clock of a voter that has just answered. It was read at some time since
    /// [`MachineClock::start_readings`]; of the possible values, the nearest to this node's counts.
    pub(crate) fn add(&mut self, wall_ms: u64) {
        let lowest_ms = wall_ms.saturating_sub(self.age_ms());
        let nearest_ms = self.own_ms.clamp(lowest_ms, wall_ms);
        self.readings_ms.push(nearest_ms);
        self.readings_ms.sort_unstable();
        self.reached_ms.push(if self.own_ms > wall_ms { lowest_ms } else { nearest_ms });
        self.reached_ms.sort_unstable();
    }

    pub(crate) fn has_majority(&self) -> bool {
        self.bounds_ms().is_some()
    }

    /// Whether further readings would not change the result.
    pub(crate) fn is_conclusive(&self) -> bool {
        self.readings_ms.len() == self.voters
            || self.bounds_ms().is_some_and(|(earliest, latest)| latest - earliest <= TOLERANCE_MS)
    }

    /// The latest time that a majority has reached, and the earliest time that a majority has not
    /// passed. If only a minority of the clocks is wrong, the true time lies between them.
    fn bounds_ms(&self) -> Option<(u64, u64)> {
        let earliest = self.reached_ms.iter().rev().nth(self.voters / 2)?;
        Some((*earliest, *self.readings_ms.get(self.voters / 2)?))
    }

    fn age_ms(&self) -> u64 {
        elapsed_ms(self.at)
    }
}

fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

struct ClockState {
    /// The time that the clock last returned, and when it did so.
    nanos: u64,
    at: Instant,
    /// How far that time was ahead of the majority's clocks.
    ahead_nanos: u64,
    /// This node's wall clock at the last comparison, if a majority has confirmed it.
    compared: Option<(u64, Instant)>,
}

impl ClockState {
    fn starting_at(time: TimestampMs) -> Self {
        let nanos = time.0.saturating_mul(NANOS_PER_MS);
        Self { nanos, at: Instant::now(), ahead_nanos: 0, compared: None }
    }

    fn advance(&mut self) {
        let now = Instant::now();
        let elapsed = u64::try_from(now.duration_since(self.at).as_nanos()).unwrap_or(u64::MAX);
        let correction = self.ahead_nanos.min(elapsed / SLEW_DIVISOR);
        self.ahead_nanos -= correction;
        (self.nanos, self.at) = (self.nanos.saturating_add(elapsed - correction), now);
    }
}

/// The clock of one shard, while this node leads it.
pub(crate) struct MachineClock {
    wall: WallClock,
    state: Mutex<ClockState>,
    running: watch::Sender<bool>,
}

impl MachineClock {
    pub(crate) fn new(wall: WallClock) -> Self {
        let state = Mutex::new(ClockState::starting_at(TimestampMs(0)));
        Self { wall, state, running: watch::Sender::new(false) }
    }

    /// The node's wall clock.
    pub(crate) fn wall_ms(&self) -> u64 {
        (self.wall)()
    }

    /// Watches whether new entries can get a timestamp. That is true once this node leads and has
    /// synchronized the clock.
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
        *self.state.lock() = ClockState::starting_at(now);
    }

    /// The present time. It never decreases.
    pub(crate) fn now(&self) -> TimestampMs {
        let mut state = self.state.lock();
        state.advance();
        TimestampMs(state.nanos / NANOS_PER_MS)
    }

    /// Whether the voters' clocks should be compared again: no majority has confirmed this node's
    /// wall clock, or it has jumped since.
    pub(crate) fn needs_readings(&self) -> bool {
        self.state.lock().compared.is_none_or(|(wall_ms, at)| {
            self.wall_ms().abs_diff(wall_ms.saturating_add(elapsed_ms(at))) > TOLERANCE_MS
        })
    }

    /// Begins a comparison of the clocks of `voters` nodes.
    pub(crate) fn start_readings(&self, voters: usize) -> ClockReadings {
        let own_ms = self.wall_ms();
        ClockReadings {
            at: Instant::now(),
            own_ms,
            voters,
            readings_ms: Vec::new(),
            reached_ms: Vec::new(),
        }
    }

    /// Corrects the time by the readings. Returns false if they are not those of a majority.
    pub(crate) fn synchronize(&self, readings: &ClockReadings) -> bool {
        let Some((earliest_ms, latest_ms)) = readings.bounds_ms() else { return false };
        let mut state = self.state.lock();
        state.advance();
        let age_ms = readings.age_ms();
        let nanos_now = |ms: u64| ms.saturating_add(age_ms).saturating_mul(NANOS_PER_MS);
        state.nanos = state.nanos.max(nanos_now(earliest_ms));
        state.ahead_nanos = state.nanos.saturating_sub(nanos_now(latest_ms));
        let differs = |ms: u64| ms.abs_diff(readings.own_ms) > TOLERANCE_MS;
        let is_confirmed = !differs(earliest_ms) && !differs(latest_ms);
        state.compared = is_confirmed.then_some((readings.own_ms, readings.at));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_majority_of_clocks_corrects_the_time() {
        // The readings, the voters, and the time at once and 10 s later. The time was 5,000 before.
        let table: [(&[u64], usize, [u64; 2]); 8] = [
            (&[7_000, 7_001, 3_600_000], 3, [7_001, 17_001]),
            (&[7_000, 7_001, 5], 3, [7_000, 17_000]),
            (&[3_600_000, 7_000], 3, [7_000, 17_000]),
            (&[5, 7_000], 3, [5_000, 15_000]),
            (&[7_000], 3, [5_000, 15_000]),
            (&[7_000], 1, [7_000, 17_000]),
            (&[4_500, 4_500], 3, [5_000, 14_500]),
            (&[5, 5], 3, [5_000, 14_000]),
        ];
        for (clocks, voters, expected) in table {
            let clock = MachineClock::new(Arc::new(|| 0));
            clock.restart(TimestampMs(5_000));
            let mut readings = clock.start_readings(voters);
            clocks.iter().for_each(|wall_ms| readings.add(*wall_ms));
            assert_eq!(clock.synchronize(&readings), clocks.len() > voters / 2, "{clocks:?}");
            let at_once = clock.now().0;
            tokio::time::sleep(Duration::from_secs(10)).await;
            assert_eq!([at_once, clock.now().0], expected, "{clocks:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_answer_does_not_move_the_time_past_the_true_time() {
        let clock = MachineClock::new(Arc::new(|| 3_600_000));
        let mut readings = clock.start_readings(3);
        readings.add_own();
        readings.add(7_000);
        tokio::time::sleep(Duration::from_millis(250)).await;
        readings.add(7_250);
        assert!(clock.synchronize(&readings));
        assert_eq!(clock.now().0, 7_250);
    }
}

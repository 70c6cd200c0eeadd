//! The machine time: the clock with which the leader of a shard stamps its log entries. It is the
//! only time that the replicated state machine sees.
//!
//! Message leases, delays and expiries must not end early, even if a leader's clock is wrong. So
//! the machine time advances with the leader's monotonic clock, and is set only by a majority of
//! the voters' cluster clocks ([`crate::cluster_clock`]). They are compared before a new leader
//! stamps its first entry, and whenever its own clock jumps:
//!
//! ```text
//!  behind a majority                       it steps (jumps) forward at once
//!  far behind, and no node was running     the same, but expiry waits for an operator
//!  ahead of a majority                     it runs a tenth slower until the difference is gone
//!  far ahead of an operator's new time     it is set back
//! ```
//! Invariant: while a majority of the clocks is right, the machine time is the true time. It is
//! then the same in all shards, and a deadline keeps its meaning across restarts and migrations.

use std::sync::Arc;

use parking_lot::Mutex;
use tercet_machine::{SystemCommand, TimestampMs};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster_clock::{ClockReport, ClusterClock, are_far_apart, whole_ms};
use crate::limits::{MAX_CLOCK_STEP_MS, MAX_UNMEASURED_JUMP_MS};

/// Clocks that differ by at most this agree.
const TOLERANCE_MS: u64 = 50;
/// A machine time that is ahead loses the elapsed time divided by this.
const SLEW_DIVISOR: u64 = 10;
/// A test server that is further ahead is set back, because its tests cannot wait.
const MAX_TEST_SLEW_MS: u64 = 500;
const NANOS_PER_MS: u64 = 1_000_000;

/// What the log of a shard says about its time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ShardTime {
    /// It is 0 in a new shard.
    pub last_entry: TimestampMs,
    pub epoch: u64,
    /// See [`tercet_machine::Machine::CAN_SET_TIME_BACK`].
    pub can_be_set_back: bool,
}

/// The cluster clocks of some voters, as of one instant.
pub(crate) struct ClockReadings {
    at: Instant,
    own_ms: u64,
    epoch: u64,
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
    whole_ms(since.elapsed())
}

struct ClockState {
    /// The time that the clock last returned, and when it did so.
    nanos: u64,
    at: Instant,
    /// How far that time was ahead of the majority's clocks.
    ahead_nanos: u64,
    /// This node's wall clock at the last comparison, if a majority has confirmed it.
    compared: Option<(u64, Instant)>,
    /// What the state machine must learn about the last jump. Each entry begins with it until it is
    /// applied, so that no entry has the new time without it.
    announcement: Option<SystemCommand>,
}

impl ClockState {
    fn starting_at(time: TimestampMs) -> Self {
        let nanos = time.0.saturating_mul(NANOS_PER_MS);
        Self { nanos, at: Instant::now(), ahead_nanos: 0, compared: None, announcement: None }
    }

    /// The time to which the clock was set back, if the log does not say so yet. A further
    /// comparison finds the clock right, but must still announce that.
    fn pending_set_back(&self, shard: ShardTime) -> Option<TimestampMs> {
        match self.announcement {
            Some(SystemCommand::AcceptTime { epoch, set_back_to }) if epoch > shard.epoch => {
                set_back_to
            }
            _ => None,
        }
    }

    fn advance(&mut self) {
        let now = Instant::now();
        let elapsed = u64::try_from(now.duration_since(self.at).as_nanos()).unwrap_or(u64::MAX);
        let correction = self.ahead_nanos.min(elapsed / SLEW_DIVISOR);
        self.ahead_nanos -= correction;
        self.nanos = self.nanos.saturating_add(elapsed - correction);
        self.at = now;
    }
}

/// The clock of one shard, while this node leads it.
pub(crate) struct MachineClock {
    cluster_clock: Arc<ClusterClock>,
    state: Mutex<ClockState>,
    running: watch::Sender<bool>,
}

impl MachineClock {
    pub(crate) fn new(cluster_clock: Arc<ClusterClock>) -> Self {
        let state = Mutex::new(ClockState::starting_at(TimestampMs(0)));
        Self { cluster_clock, state, running: watch::Sender::new(false) }
    }

    pub(crate) fn cluster_clock(&self) -> &ClusterClock {
        &self.cluster_clock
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

    /// The time for a new entry, and the command with which that must begin.
    pub(crate) fn stamp(&self) -> (TimestampMs, Option<SystemCommand>) {
        let mut state = self.state.lock();
        state.advance();
        (TimestampMs(state.nanos / NANOS_PER_MS), state.announcement.clone())
    }

    /// Call this when the command from [`Self::stamp`] is applied. A newer one stays.
    pub(crate) fn end_announcement(&self, applied: &SystemCommand) {
        self.state.lock().announcement.take_if(|command| command == applied);
    }

    /// Whether the time is so far ahead of the cluster time that running slower takes long.
    pub(crate) fn is_far_ahead(&self) -> bool {
        self.is_running()
            && self.now().0 > self.cluster_clock.now_ms().saturating_add(MAX_CLOCK_STEP_MS)
    }

    /// The present time. It never decreases, unless an operator sets it back.
    pub(crate) fn now(&self) -> TimestampMs {
        let mut state = self.state.lock();
        state.advance();
        TimestampMs(state.nanos / NANOS_PER_MS)
    }

    /// Whether the voters' clocks should be compared again: no majority has confirmed this node's
    /// wall clock, or it has jumped since.
    pub(crate) fn needs_readings(&self) -> bool {
        let state = self.state.lock();
        let Some((wall_ms, compared_at)) = state.compared else { return true };

        self.cluster_clock.now_ms().abs_diff(wall_ms.saturating_add(elapsed_ms(compared_at)))
            > TOLERANCE_MS
    }

    /// Begins a comparison of the clocks of `voters` nodes.
    pub(crate) fn start_readings(&self, voters: usize) -> ClockReadings {
        let ClockReport { time_ms: own_ms, epoch, .. } = self.cluster_clock.report();
        ClockReadings {
            at: Instant::now(),
            own_ms,
            epoch,
            voters,
            readings_ms: Vec::new(),
            reached_ms: Vec::new(),
        }
    }

    /// Corrects the time by the readings. Returns false if they are not those of a majority, or if
    /// this node has adopted another time meanwhile.
    pub(crate) fn synchronize(&self, readings: &ClockReadings, shard: ShardTime) -> bool {
        let Some((earliest_ms, latest_ms)) = readings.bounds_ms() else { return false };

        let mut state = self.state.lock();
        let age_ms = readings.age_ms();
        let own = self.cluster_clock.report();
        let expected_ms = readings.own_ms.saturating_add(age_ms);
        let follows_all_steps = self.cluster_clock.follows_all_steps();
        // Readings from before a step of a test server would set its time back.
        let has_stepped =
            follows_all_steps && own.time_ms.abs_diff(expected_ms) > MAX_TEST_SLEW_MS / 2;
        if own.epoch != readings.epoch || has_stepped || are_far_apart(own.time_ms, expected_ms) {
            return false;
        }

        state.advance();
        let before_ms = state.nanos / NANOS_PER_MS;
        let earliest_now_ms = earliest_ms.saturating_add(age_ms);
        let latest_now_ms = latest_ms.saturating_add(age_ms);
        let max_ahead_ms = if follows_all_steps { MAX_TEST_SLEW_MS } else { MAX_CLOCK_STEP_MS };
        let is_far_ahead = before_ms > latest_now_ms.saturating_add(max_ahead_ms);

        // The cluster time of this node follows the majority.
        if is_far_ahead && follows_all_steps {
            self.cluster_clock.accept(latest_now_ms, shard.epoch);
        } else if !are_far_apart(earliest_ms, latest_ms) {
            // After a start with clocks that are far behind, the log has the better time.
            let trusts_log = shard.can_be_set_back && shard.epoch == own.epoch && is_far_ahead;
            self.cluster_clock.confirm(if trusts_log { before_ms } else { earliest_now_ms });
        }

        // The machine time steps forward. It steps back only if an operator has accepted an earlier
        // time.
        let mut time_ms = before_ms.max(earliest_now_ms);
        let report = self.cluster_clock.report();
        if report.is_news_for(shard.epoch) {
            let set_back_to = if is_far_ahead && shard.can_be_set_back {
                time_ms = latest_now_ms;
                Some(TimestampMs(latest_now_ms))
            } else {
                state.pending_set_back(shard)
            };
            state.announcement =
                Some(SystemCommand::AcceptTime { epoch: report.epoch, set_back_to });
        } else if shard.last_entry.0 > 0 && self.is_unmeasured_jump(before_ms, time_ms) {
            // This command suspends expiry until an operator accepts the time.
            state.announcement = Some(SystemCommand::SuspendExpiry { time: TimestampMs(time_ms) });
        }

        if time_ms != before_ms {
            state.nanos = time_ms.saturating_mul(NANOS_PER_MS);
        }
        // What remains ahead of the majority is lost by running slower.
        state.ahead_nanos = state.nanos.saturating_sub(latest_now_ms.saturating_mul(NANOS_PER_MS));

        let is_confirmed = earliest_ms.abs_diff(readings.own_ms) <= TOLERANCE_MS
            && latest_ms.abs_diff(readings.own_ms) <= TOLERANCE_MS;
        state.compared = if is_confirmed { Some((readings.own_ms, readings.at)) } else { None };
        true
    }

    /// Whether a long part of a jump is known only from system clocks. It may be an outage, or a
    /// wrong time server.
    fn is_unmeasured_jump(&self, from_ms: u64, to_ms: u64) -> bool {
        let own = self.cluster_clock.report();
        let measured_ms = if are_far_apart(own.time_ms, to_ms) { 0 } else { own.measured_ms };
        let unmeasured_ms = to_ms.saturating_sub(from_ms).saturating_sub(measured_ms);
        unmeasured_ms > MAX_UNMEASURED_JUMP_MS && !self.cluster_clock.follows_all_steps()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn clock_at(system_ms: u64) -> MachineClock {
        MachineClock::new(Arc::new(ClusterClock::new(Arc::new(move || system_ms))))
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_jump_is_announced_to_the_state_machine() {
        const DAY_MS: u64 = 86_400_000;
        let hold = |day| Some(SystemCommand::SuspendExpiry { time: TimestampMs(day * DAY_MS) });
        let accept = |day: Option<u64>| {
            let set_back_to = day.map(|day| TimestampMs(day * DAY_MS));
            Some(SystemCommand::AcceptTime { epoch: 1, set_back_to })
        };
        let running = |day, days| ClockReport {
            time_ms: day * DAY_MS,
            is_confirmed: true,
            measured_ms: days * DAY_MS,
            ..ClockReport::default()
        };
        let accepted = |day| ClockReport { epoch: 1, is_accepted: true, ..running(day, 0) };
        // The last entry is of day 10. The system clock's day, a peer, and the result.
        let table = [
            (10, ClockReport::default(), (10, None)),
            (40, ClockReport::default(), (40, hold(40))),
            (1, ClockReport::default(), (10, None)),
            (40, running(10, 5), (10, None)),
            (12, running(12, 5), (12, None)),
            (20, running(20, 5), (20, hold(20))),
            (40, accepted(40), (40, accept(None))),
            (40, ClockReport { epoch: 1, ..running(40, 0) }, (40, hold(40))),
            (1, accepted(1), (1, accept(Some(1)))),
        ];
        for (system_day, peer, (day, announcement)) in table {
            let clock = clock_at(system_day * DAY_MS);
            let last_entry = TimestampMs(10 * DAY_MS);
            clock.restart(last_entry);
            clock.cluster_clock().observe(peer);
            let shard = ShardTime { last_entry, epoch: 0, can_be_set_back: true };
            // A second comparison before the next entry changes nothing.
            for _ in 0..2 {
                let mut readings = clock.start_readings(1);
                readings.add_own();
                assert!(clock.synchronize(&readings, shard));
            }
            let expected = (TimestampMs(day * DAY_MS), announcement);
            assert_eq!(clock.stamp(), expected, "day {system_day}, {peer:?}");
            assert_eq!(clock.cluster_clock().now_ms(), day * DAY_MS);
        }
    }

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
            let clock = clock_at(0);
            clock.restart(TimestampMs(5_000));
            let mut readings = clock.start_readings(voters);
            clocks.iter().for_each(|wall_ms| readings.add(*wall_ms));
            assert_eq!(
                clock.synchronize(&readings, ShardTime::default()),
                clocks.len() > voters / 2,
                "{clocks:?}"
            );
            let at_once = clock.now().0;
            tokio::time::sleep(Duration::from_secs(10)).await;
            assert_eq!([at_once, clock.now().0], expected, "{clocks:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_answer_does_not_move_the_time_past_the_true_time() {
        let clock = clock_at(3_600_000);
        let mut readings = clock.start_readings(3);
        readings.add_own();
        readings.add(7_000);
        tokio::time::sleep(Duration::from_millis(250)).await;
        readings.add(7_250);
        assert!(clock.synchronize(&readings, ShardTime::default()));
        assert_eq!(clock.now().0, 7_250);
    }
}

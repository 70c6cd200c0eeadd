//! The cluster time: what a node believes to be the true time. It is the node's system clock,
//! unless that has made a large step.
//!
//! Nodes usually share one time server, so their system clocks fail together. A step of a month
//! would expire every message. But a running node knows from its monotonic clock that no month has
//! passed.
//!
//! ```text
//!  the system clock steps by up to a minute   the cluster time follows
//!  it steps further                           the cluster time does not; health reports the offset
//!  the machine was suspended                  that is no step
//!  a node starts                              it adopts the time of a running node
//!  all nodes start                            a majority of a shard's voters confirms the time
//!  an operator accepts the system clocks      the time epoch rises, and all nodes adopt that time
//! ```
//! The time of each shard follows the cluster time of its voters; see [`crate::clock`].
//!
//! This is the only file that reads the system clock.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};
use rustix::time::{ClockId, clock_gettime};
use tercet_machine::Tagged;
use tokio::time::Instant;

use crate::limits::MAX_CLOCK_STEP_MS;

/// Health reports a problem after this many signatures in a row were refused for their time.
const REFUSALS_TO_REPORT: u32 = 3;
/// It does so for this long after the last one.
const REFUSALS_REPORTED_FOR: Duration = Duration::from_secs(60);

/// Returns a time in milliseconds since the Unix epoch.
pub type WallClock = Arc<dyn Fn() -> u64 + Send + Sync>;

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The time of this computer's system clock, in milliseconds since the Unix epoch.
pub(crate) fn system_time_ms() -> u64 {
    whole_ms(since_epoch())
}

/// The system clock of this computer.
#[must_use]
pub fn system_wall_clock() -> WallClock {
    Arc::new(system_time_ms)
}

/// The system clock in nanoseconds since the Unix epoch, for traces.
#[must_use]
pub fn system_wall_nanos() -> u64 {
    u64::try_from(since_epoch().as_nanos()).unwrap_or(u64::MAX)
}

pub(crate) fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// How long this machine has been suspended since its boot. The monotonic clock leaves that out.
#[cfg(not(target_vendor = "apple"))]
fn system_suspended_ms() -> u64 {
    let awake = read_clock(ClockId::Monotonic);
    whole_ms(read_clock(ClockId::Boottime).saturating_sub(awake))
}

/// How long this machine has been suspended since the first call. On macOS the monotonic clock
/// includes that time, and the clock of `Instant` leaves it out.
#[cfg(target_vendor = "apple")]
fn system_suspended_ms() -> u64 {
    use std::sync::LazyLock;

    static START: LazyLock<(std::time::Instant, Duration)> =
        LazyLock::new(|| (std::time::Instant::now(), read_clock(ClockId::Monotonic)));

    let (awake_start, monotonic_start) = *START;
    let awake = awake_start.elapsed();
    let passed = read_clock(ClockId::Monotonic) - monotonic_start;
    whole_ms(passed.saturating_sub(awake))
}

fn read_clock(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

/// Whether two times differ by more than a step that is followed.
pub(crate) const fn are_far_apart(first_ms: u64, second_ms: u64) -> bool {
    first_ms.abs_diff(second_ms) > MAX_CLOCK_STEP_MS
}

/// What nodes tell each other about their clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct ClockReport {
    /// The cluster time.
    #[bilrost(1)]
    pub time_ms: u64,
    #[bilrost(2)]
    pub system_ms: u64,
    /// Rises each time that an operator accepts the system clocks.
    #[bilrost(3)]
    pub epoch: u64,
    /// A majority has agreed on this time. Until then it is only this node's system clock.
    #[bilrost(4)]
    pub is_confirmed: bool,
    /// For how long monotonic clocks have measured this time without a break, here and on the nodes
    /// from which it was taken.
    #[bilrost(5)]
    pub measured_ms: u64,
    /// An operator has accepted this time, and some node has been running ever since.
    #[bilrost(6)]
    pub is_accepted: bool,
}

impl ClockReport {
    /// Whether a shard with this time epoch has yet to learn that the time was accepted. After a
    /// restart of all nodes it never does, because their new time may be another wrong one.
    pub(crate) const fn is_news_for(&self, shard_epoch: u64) -> bool {
        self.is_accepted && self.epoch > shard_epoch
    }
}

impl Tagged for ClockReport {
    const IGNORES_UNKNOWN_FIELDS: bool = true;
}

/// The signatures in a row that were refused for their time.
#[derive(Clone, Copy)]
struct Refusals {
    count: u32,
    last_signed_s: u64,
    last_at: Instant,
}

struct State {
    /// The last reading, and when it was made.
    report: ClockReport,
    read_at: Instant,
    /// The part of the machine's suspended time that is counted already.
    suspended_ms: u64,
    follows_all_steps: bool,
    /// How far a test has moved the time ahead of the system clock.
    advance_ms: u64,
    /// How far the time of some peer was ahead of the system clock. It counts while neither is
    /// confirmed, because nobody knows which one is right.
    disputed_offset_ms: i64,
    refusals: Option<Refusals>,
}

impl State {
    /// The cluster time is the system clock itself if that is near.
    fn set_time(&mut self, time_ms: u64) {
        let system_ms = self.report.system_ms;
        let is_offset = are_far_apart(time_ms, system_ms) && !self.follows_all_steps;
        self.report.time_ms =
            if is_offset { time_ms } else { system_ms.saturating_add(self.advance_ms) };
    }
}

/// The cluster time of one node.
pub struct ClusterClock {
    system: WallClock,
    suspended_ms: Box<dyn Fn() -> u64 + Send + Sync>,
    state: Mutex<State>,
}

impl ClusterClock {
    pub(crate) fn new(system: WallClock) -> Self {
        Self::with_suspended_time(system, Box::new(system_suspended_ms))
    }

    fn with_suspended_time(
        system: WallClock,
        suspended_ms: Box<dyn Fn() -> u64 + Send + Sync>,
    ) -> Self {
        let system_ms = system();
        let state = State {
            report: ClockReport { time_ms: system_ms, system_ms, ..ClockReport::default() },
            read_at: Instant::now(),
            suspended_ms: suspended_ms(),
            follows_all_steps: false,
            advance_ms: 0,
            disputed_offset_ms: 0,
            refusals: None,
        };
        Self { system, suspended_ms, state: Mutex::new(state) }
    }

    /// Makes the cluster time follow the system clock, even if that jumps. It is for a test server.
    pub fn follow_all_steps(&self) {
        self.state.lock().follows_all_steps = true;
    }

    /// How far [`Self::set_advance_ms`] has moved the time.
    #[must_use]
    pub fn advance_ms(&self) -> u64 {
        self.state.lock().advance_ms
    }

    /// Keeps the cluster time this far ahead of the system clock. It is for a test server that
    /// follows all steps. Signatures with the time of the system clock stay valid.
    pub fn set_advance_ms(&self, advance_ms: u64) {
        self.state.lock().advance_ms = advance_ms;
    }

    /// The cluster time without the advance of a test, which is the time that other programs see.
    #[must_use]
    pub fn real_time_ms(&self) -> u64 {
        let state = self.read();
        state.report.time_ms.saturating_sub(state.advance_ms)
    }

    pub(crate) fn follows_all_steps(&self) -> bool {
        self.state.lock().follows_all_steps
    }

    /// The cluster time in milliseconds since the Unix epoch.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.read().report.time_ms
    }

    /// How far the system clock is ahead of the cluster time. It is 0, or more than a minute.
    #[must_use]
    pub fn system_offset_ms(&self) -> i64 {
        let state = self.read();
        let ClockReport { time_ms, system_ms, .. } = state.report;
        system_ms.wrapping_add(state.advance_ms).wrapping_sub(time_ms).cast_signed()
    }

    /// Checks the time of a signature that is verified already. `signed_s`, and the present time
    /// that `check` gets, are seconds since the Unix epoch. One of the times that a client may have
    /// must pass. The error is that for the cluster time.
    pub fn check_signature_time<E>(
        &self,
        signed_s: u64,
        check: impl Fn(u64) -> Result<(), E>,
    ) -> Result<(), E> {
        let [time_s, others @ ..] = self.signature_times_s();
        let mut result = check(time_s);
        if result.is_err() && others.into_iter().any(|other_s| check(other_s).is_ok()) {
            result = Ok(());
        }

        let refusals = &mut self.state.lock().refusals;
        *refusals = match *refusals {
            _ if result.is_ok() => None,
            // Anybody can repeat an old request or a presigned URL, so only signatures with a newer
            // time are counted.
            Some(earlier) if signed_s <= earlier.last_signed_s => Some(earlier),
            earlier => Some(Refusals {
                count: earlier.map_or(1, |earlier| earlier.count.saturating_add(1)),
                last_signed_s: signed_s,
                last_at: Instant::now(),
            }),
        };
        result
    }

    /// Whether all recent signatures had another time. After a start of all nodes with wrong
    /// clocks, nothing else shows that.
    #[must_use]
    pub fn refuses_signatures(&self) -> bool {
        self.state.lock().refusals.is_some_and(|Refusals { count, last_at, .. }| {
            count >= REFUSALS_TO_REPORT && last_at.elapsed() < REFUSALS_REPORTED_FOR
        })
    }

    /// The earliest of the times that [`Self::check_signature_time`] tries.
    #[must_use]
    pub fn earliest_signature_time_s(&self) -> u64 {
        self.signature_times_s().into_iter().fold(u64::MAX, u64::min)
    }

    /// The cluster time, that of the system clock after a large step, and that of a peer with which
    /// this node has yet to agree.
    fn signature_times_s(&self) -> [u64; 3] {
        let state = self.read();
        let ClockReport { time_ms, system_ms, is_confirmed, .. } = state.report;
        let offset_ms = if is_confirmed { 0 } else { state.disputed_offset_ms };
        let time_ms = time_ms.saturating_sub(state.advance_ms);
        [time_ms, system_ms, system_ms.saturating_add_signed(offset_ms)].map(|ms| ms / 1_000)
    }

    pub(crate) fn report(&self) -> ClockReport {
        self.read().report
    }

    /// Brings the state up to date.
    fn read(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let last = state.report;
        let system_ms = (self.system)();

        let mut passed_ms = whole_ms(state.read_at.elapsed());
        state.read_at += Duration::from_millis(passed_ms);
        if are_far_apart(system_ms, last.system_ms.saturating_add(passed_ms)) {
            // This is no step if the machine was suspended, which the monotonic clock does not
            // count.
            let suspended_ms = (self.suspended_ms)().max(state.suspended_ms);
            passed_ms += suspended_ms - state.suspended_ms;
            state.suspended_ms = suspended_ms;
        }

        state.report.system_ms = system_ms;
        state.report.measured_ms = last.measured_ms.saturating_add(passed_ms);

        let has_stepped = are_far_apart(system_ms, last.system_ms.saturating_add(passed_ms));
        if !has_stepped {
            state.set_time(last.time_ms.saturating_add(system_ms).saturating_sub(last.system_ms));
        } else if last.is_confirmed {
            state.set_time(last.time_ms.saturating_add(passed_ms));
            let time_ms = state.report.time_ms;
            tracing::warn!(system_ms, time_ms, "the system clock has made a large step");
        } else {
            state.report.time_ms = system_ms;
            state.report.measured_ms = 0;
        }
        state
    }

    /// Adopts the time of a peer that knows better: it has a later epoch, or this node has just
    /// started.
    pub(crate) fn observe(&self, peer: ClockReport) {
        self.observe_epoch(peer.epoch);
        let mut state = self.read();
        if are_far_apart(peer.time_ms, state.report.system_ms) {
            state.disputed_offset_ms =
                peer.time_ms.wrapping_sub(state.report.system_ms).cast_signed();
        }

        if state.report.is_confirmed || !peer.is_confirmed || peer.epoch < state.report.epoch {
            return;
        }

        state.set_time(peer.time_ms);
        state.report.is_confirmed = true;
        state.report.measured_ms = peer.measured_ms;
        state.report.is_accepted = peer.is_accepted;
    }

    /// Forgets the time if an operator has accepted another one since. Returns whether the time is
    /// confirmed.
    pub(crate) fn observe_epoch(&self, epoch: u64) -> bool {
        let mut state = self.state.lock();
        if epoch > state.report.epoch {
            let system_ms = state.report.system_ms;
            state.report =
                ClockReport { time_ms: system_ms, system_ms, epoch, ..ClockReport::default() };
        }
        state.report.is_confirmed
    }

    /// Sets the time on which a majority has agreed, unless there is one already.
    pub(crate) fn confirm(&self, time_ms: u64) {
        let mut state = self.read();
        if !state.report.is_confirmed {
            state.report.is_confirmed = true;
            state.set_time(time_ms);
        }
    }

    /// Begins an epoch after `last_epoch`, with a time that an operator has accepted.
    pub(crate) fn accept(&self, time_ms: u64, last_epoch: u64) {
        let mut state = self.read();
        state.set_time(time_ms);
        state.report.epoch = state.report.epoch.max(last_epoch).saturating_add(1);
        state.report.is_confirmed = true;
        state.report.is_accepted = true;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

    use super::*;

    const START_MS: u64 = 1_800_000_000_000;
    const DAY_MS: i64 = 86_400_000;

    /// A node on which no time passes by itself.
    struct Node {
        clock: ClusterClock,
        error_ms: Arc<AtomicI64>,
        suspended_ms: Arc<AtomicU64>,
    }

    impl Node {
        fn start(error_ms: i64) -> Self {
            let error_ms = Arc::new(AtomicI64::new(error_ms));
            let suspended_ms = Arc::new(AtomicU64::new(0));
            let error = Arc::clone(&error_ms);
            let suspended = Arc::clone(&suspended_ms);
            let clock = ClusterClock::with_suspended_time(
                Arc::new(move || START_MS.saturating_add_signed(error.load(Ordering::Relaxed))),
                Box::new(move || suspended.load(Ordering::Relaxed)),
            );
            Self { clock, error_ms, suspended_ms }
        }

        fn running() -> Self {
            let node = Self::start(0);
            node.clock.confirm(START_MS);
            node
        }

        /// Sets the system clock, and returns how far the cluster time is from the start.
        fn step_to(&self, error_ms: i64) -> i64 {
            self.error_ms.store(error_ms, Ordering::Relaxed);
            self.clock.now_ms().wrapping_sub(START_MS).cast_signed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_running_node_follows_only_small_steps() {
        let node = Node::running();
        for (error_ms, expected_ms) in
            [(2_000, 2_000), (0, 0), (30 * DAY_MS, 0), (-DAY_MS, 0), (500, 500)]
        {
            assert_eq!(node.step_to(error_ms), expected_ms, "a step to {error_ms}");
            assert_eq!(node.clock.system_offset_ms(), error_ms - expected_ms);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspension_is_no_step_and_excuses_no_later_one() {
        let node = Node::running();
        node.suspended_ms.store(DAY_MS.unsigned_abs(), Ordering::Relaxed);
        assert_eq!(node.step_to(DAY_MS), DAY_MS);
        assert_eq!(node.clock.report().measured_ms, DAY_MS.unsigned_abs());
        assert_eq!(node.step_to(2 * DAY_MS), DAY_MS);
    }

    #[tokio::test(start_paused = true)]
    async fn only_recent_refusals_in_a_row_are_reported() {
        let clock = Node::running().clock;
        // The time of a signature, and whether it is then reported. Only 100 is in time.
        let table =
            [(1, false), (2, false), (100, false), (3, false), (4, false), (4, false), (5, true)];
        for (signed_s, is_reported) in table {
            let result = if signed_s == 100 { Ok(()) } else { Err(()) };
            assert_eq!(clock.check_signature_time(signed_s, |_| result), result);
            assert_eq!(clock.refuses_signatures(), is_reported, "after {signed_s}");
        }
        tokio::time::sleep(REFUSALS_REPORTED_FOR).await;
        assert!(!clock.refuses_signatures());
    }

    #[tokio::test(start_paused = true)]
    async fn a_test_server_follows_every_step() {
        let node = Node::running();
        node.clock.follow_all_steps();
        assert_eq!([node.step_to(DAY_MS), node.step_to(-DAY_MS)], [DAY_MS, -DAY_MS]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_spreads_to_starting_nodes_and_from_later_epochs() {
        let running = Node::running();
        let starting = Node::start(DAY_MS);
        running.clock.observe(starting.clock.report());
        starting.clock.observe(running.clock.report());
        assert_eq!([running.step_to(0), starting.step_to(DAY_MS)], [0, 0]);

        let stale = running.clock.report();
        starting.clock.accept(START_MS + DAY_MS.unsigned_abs(), 0);
        starting.clock.observe(stale);
        running.clock.observe(starting.clock.report());
        assert_eq!([running.step_to(0), starting.step_to(DAY_MS)], [DAY_MS, DAY_MS]);
    }
}

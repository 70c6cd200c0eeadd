//! Load shedding: a new call is refused if the calls before it would delay it for too long.
//!
//! A call waits for about as long as the server needs to finish the calls that are running
//! (Little's law). So a call that may wait for 300 ms is admitted while no more calls are running
//! than have finished in the last 300 ms. That is true for any bottleneck, also one on another
//! node, and needs no setting for the speed of the machine.
//!
//! An idle server has finished nothing, and would refuse a burst. So nothing is refused while few
//! calls are *late*.
//!
//! Refusing a call costs time too, and clients that retry at once would keep the server busy with
//! refusals. So refusals are rate-limited to a fixed share of the rate of answers, and each is
//! delayed until its turn. An HTTP/1 connection has one call at a time, so the delay is
//! backpressure on its client. Source: the generic cell rate algorithm.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Calls are counted in slots of this length.
const SLOT: Duration = Duration::from_millis(50);
/// Slots that are kept. An older call no longer counts as running, so that calls which wait for a
/// failed node do not stop all others.
const SLOTS: usize = 20;
/// A call is late once it is this many slots old.
const LATE_SLOTS: usize = 2;
/// Up to this many late calls are no overload.
const MAX_LATE_CALLS: u64 = 32;

/// One call is refused for each this many that finish. A refusal costs up to a third of an answer.
const FINISHED_PER_REFUSAL: u64 = 3;
/// The minimum rate of refusals. It applies if few calls finish, as during an election.
const MIN_REFUSALS_PER_S: u32 = 250;
/// The burst of the rate limit: as many refusals as the rate allows in this time are not delayed.
const REFUSAL_BURST: Duration = Duration::from_millis(500);
/// No refusal is delayed for longer, whatever the rate. It is far below the timeouts of the AWS
/// SDKs.
const MAX_REFUSAL_DELAY: Duration = Duration::from_secs(4);

/// The recent calls of a server, or of one of its clients. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Admission(Arc<Mutex<RecentCalls>>);

/// Counts a call as running until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct RunningCall {
    admission: Admission,
    /// The start of the slot in which the call began.
    began: Instant,
}

#[derive(Debug)]
struct RecentCalls {
    /// The newest first.
    slots: [Slot; SLOTS],
    /// The start of the newest slot.
    newest: Instant,
    /// When the last refusal so far would be answered under the rate limit, without a burst.
    paced_until: Instant,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// Calls that began in this slot and are still running.
    running: u64,
    /// Calls that finished in this slot.
    finished: u64,
}

impl Admission {
    /// Whether a new call should be served, if it may wait for `max_wait` on average. The longer
    /// that is, the later calls are shed. A `max_wait` near one second or above admits almost every
    /// call.
    #[must_use]
    pub fn admits(&self, max_wait: Duration) -> bool {
        let mut calls = self.0.lock();
        let slots = calls.advance();

        let late: u64 = slots.iter().skip(LATE_SLOTS).map(|slot| slot.running).sum();
        if late <= MAX_LATE_CALLS {
            return true;
        }

        let running: u64 = slots.iter().map(|slot| slot.running).sum();
        let finished: u64 =
            slots.iter().take(slots_in(max_wait) + 1).map(|slot| slot.finished).sum();
        running < finished
    }

    /// Counts a refusal, and returns how long to wait before it is answered.
    #[must_use]
    pub fn refusal_delay(&self) -> Duration {
        let mut calls = self.0.lock();
        let finished: u64 = calls.advance().iter().map(|slot| slot.finished).sum();
        let per_s = u32::try_from(finished / FINISHED_PER_REFUSAL).unwrap_or(u32::MAX);
        let interval = Duration::from_secs(1) / per_s.max(MIN_REFUSALS_PER_S);

        let now = Instant::now();
        let paced_until =
            (calls.paced_until.max(now) + interval).min(now + REFUSAL_BURST + MAX_REFUSAL_DELAY);
        calls.paced_until = paced_until;
        paced_until.saturating_duration_since(now + REFUSAL_BURST)
    }

    /// Counts a call. Do not count calls that wait on purpose, such as long polls, or those whose
    /// duration an unauthenticated client controls.
    pub fn begin(&self) -> RunningCall {
        let mut calls = self.0.lock();
        calls.advance()[0].running += 1;
        RunningCall { admission: self.clone(), began: calls.newest }
    }
}

impl Drop for RunningCall {
    fn drop(&mut self) {
        let mut calls = self.admission.0.lock();
        calls.advance()[0].finished += 1;
        let age = slots_in(calls.newest - self.began);
        if let Some(slot) = calls.slots.get_mut(age) {
            slot.running -= 1;
        }
    }
}

impl Default for RecentCalls {
    fn default() -> Self {
        Self {
            slots: [Slot::default(); SLOTS],
            newest: Instant::now(),
            paced_until: Instant::now(),
        }
    }
}

impl RecentCalls {
    /// Makes the present slot the newest.
    fn advance(&mut self) -> &mut [Slot; SLOTS] {
        let elapsed = self.newest.elapsed();
        if elapsed >= SLOT {
            let passed = slots_in(elapsed);
            self.newest += SLOT * u32::try_from(passed).unwrap_or(u32::MAX);
            let forgotten = passed.min(SLOTS);
            self.slots.rotate_right(forgotten);
            self.slots[..forgotten].fill(Slot::default());
        }
        &mut self.slots
    }
}

/// The whole slots in `duration`.
fn slots_in(duration: Duration) -> usize {
    usize::try_from(duration.as_millis() / SLOT.as_millis()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use tokio::time::advance;

    use super::*;

    const MAX_WAIT: Duration = Duration::from_millis(300);
    const STEP: Duration = Duration::from_millis(10);
    const STEPS_PER_S: usize = 100;

    /// Finishes its calls in order, `capacity` in each step.
    struct Server {
        admission: Admission,
        capacity: usize,
        running: VecDeque<(Instant, RunningCall)>,
    }

    #[derive(Debug, Default)]
    struct Phase {
        answered: usize,
        refused: usize,
        longest_wait: Duration,
    }

    impl Server {
        fn new(capacity: usize) -> Self {
            Self { admission: Admission::default(), capacity, running: VecDeque::new() }
        }

        /// Offers `calls` in each step.
        async fn offer(&mut self, calls: usize, steps: usize) -> Phase {
            let mut phase = Phase::default();
            for _ in 0..steps {
                for _ in 0..calls {
                    if self.admission.admits(MAX_WAIT) {
                        self.running.push_back((Instant::now(), self.admission.begin()));
                    } else {
                        phase.refused += 1;
                    }
                }
                advance(STEP).await;
                for (began, _) in self.running.drain(..self.capacity.min(self.running.len())) {
                    phase.answered += 1;
                    phase.longest_wait = phase.longest_wait.max(began.elapsed());
                }
            }
            phase
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_peak_is_shed_whatever_the_capacity() {
        for capacity in [2, 20, 200] {
            let mut server = Server::new(capacity);
            let before = server.offer(capacity / 2, STEPS_PER_S).await;
            let peak = server.offer(5 * capacity, 5 * STEPS_PER_S).await;
            server.offer(capacity / 2, 2 * STEPS_PER_S).await;
            let after = server.offer(capacity / 2, STEPS_PER_S).await;
            assert_eq!(peak.answered, 5 * STEPS_PER_S * capacity, "the server never idles");
            assert!(peak.longest_wait < Duration::from_secs(1), "{capacity}: {peak:?}");
            assert_eq!((before.refused, after.refused), (0, 0), "{capacity}");
            assert_eq!(after.longest_wait, before.longest_wait, "{capacity}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_beyond_their_budget_are_held() {
        let mut server = Server::new(30);
        server.offer(30, STEPS_PER_S).await;
        // 3,000 calls have finished in the last second.
        let delays: Vec<_> = (0..10_000).map(|_| server.admission.refusal_delay()).collect();
        let leaving_within =
            |s| delays.iter().filter(|delay| **delay <= Duration::from_secs(s)).count();
        assert!((450..=550).contains(&leaving_within(0)), "{}", leaving_within(0));
        assert!((2_300..=2_700).contains(&leaving_within(2)), "{}", leaving_within(2));
        assert_eq!(delays.last(), Some(&MAX_REFUSAL_DELAY));
        advance(MAX_REFUSAL_DELAY + REFUSAL_BURST).await;
        assert!(server.admission.refusal_delay().is_zero());
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_server_admits_a_burst() {
        let mut server = Server::new(100);
        advance(Duration::from_secs(3_600)).await;
        assert_eq!(server.offer(2_000, 1).await.refused, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_hang_do_not_stop_the_others() {
        let (mut server, mut hanging) = (Server::new(100), Vec::new());
        for _ in 0..5 * STEPS_PER_S {
            hanging.push(server.admission.begin());
            assert_eq!(server.offer(4, 1).await.refused, 0);
        }
        drop(hanging);
        assert!(server.admission.0.lock().slots.iter().all(|slot| slot.running == 0));
    }
}

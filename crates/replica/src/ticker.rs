//! The shared timer of a node's periodic tasks.
//!
//! Waking a thread costs much more than the checks that an idle node makes. So all tasks of all
//! shards sleep until the same instants, one heartbeat interval apart, and share one wakeup.
//! Heartbeats of different shards then also share their network packets.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::timers::RaftTimers;

/// Ticks at the start of the node plus multiples of the heartbeat interval.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticker {
    started: Instant,
    period_ms: u64,
}

impl Ticker {
    pub(crate) fn new(started: Instant, timers: RaftTimers) -> Self {
        Self { started, period_ms: timers.heartbeat_ms.max(1) }
    }

    /// The time between two ticks.
    pub(crate) const fn period_ms(self) -> u64 {
        self.period_ms
    }

    /// The first tick after `time`.
    pub(crate) fn next_after(self, time: Instant) -> Instant {
        let elapsed = time.saturating_duration_since(self.started).as_millis();
        let ticks = u64::try_from(elapsed).unwrap_or(u64::MAX) / self.period_ms + 1;
        self.started + Duration::from_millis(ticks * self.period_ms)
    }

    /// Sleeps until the next tick.
    pub(crate) async fn tick(self) {
        self.sleep(Duration::ZERO).await;
    }

    /// Sleeps for `time`, and then until the next tick.
    pub(crate) async fn sleep(self, time: Duration) {
        sleep_until(self.next_after(Instant::now() + time)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_multiples_of_the_heartbeat_interval() {
        let started = Instant::now();
        let ticker =
            Ticker::new(started, RaftTimers { heartbeat_ms: 200, ..RaftTimers::default() });
        let at = |ms| started + Duration::from_millis(ms);
        for (now, next) in [(0, 200), (1, 200), (199, 200), (200, 400), (1_050, 1_200)] {
            assert_eq!(ticker.next_after(at(now)), at(next), "{now}");
        }
    }
}

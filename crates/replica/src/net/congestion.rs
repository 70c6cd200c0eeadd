//! Notices when a link cannot carry the calls that this node forwards.
//!
//! ```text
//!  this node ──> [ ping | call | call | call ] ──> peer
//! ```
//! A ping waits as long as a new call would. The time of a call itself says nothing, because the
//! peer may keep a long poll for 20 s. And a probe of `link_monitor` opens its own connection, so
//! it passes the calls that wait.
//!
//! A ping fails if it is late, or if its stream breaks. Only further calls cause a further ping. So
//! few pings fail after one burst of calls, or when a peer dies and the calls go to a new leader.
//!
//! The failures end as soon as the clients have left for other nodes. Only their return shows
//! whether the link has been repaired, so that return backs off.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::Instant;

use super::link::Link;
use super::multiplexer::PendingResponse;
use super::transport::ConnectionClass;

/// A link is congested if this many of its pings fail within a window of [`TIMEOUTS_PER_WINDOW`]
/// timeouts. By default that is half a minute.
const MIN_FAILURES: usize = 4;
const TIMEOUTS_PER_WINDOW: u32 = 36;
/// It then counts as congested for this long after the last failure.
const MIN_PERIOD: Duration = Duration::from_secs(30);
/// That time doubles whenever the congestion is back within one window, up to this one.
const MAX_PERIOD: Duration = Duration::from_secs(240);
/// The congestion ends when the link has been broken for this many timeouts. The peer is gone then,
/// and may have been the cause.
const TIMEOUTS_UNTIL_GONE: u32 = 6;

/// Watches the streams of forwarded calls of one link.
pub(super) struct CongestionDetector {
    /// A ping fails after this time. Failures that are closer together count as one.
    timeout: Duration,
    pings: BTreeMap<ConnectionClass, Ping>,
    /// The times of the last failures, oldest first.
    failed_at: [Option<Instant>; MIN_FAILURES],
    /// The length and the end of the last period of congestion.
    period: Duration,
    congested_until: Option<Instant>,
    broken_since: Option<Instant>,
}

struct Ping {
    sent_at: Instant,
    response: PendingResponse,
}

impl CongestionDetector {
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            pings: BTreeMap::new(),
            failed_at: Default::default(),
            period: MIN_PERIOD,
            congested_until: None,
            broken_since: None,
        }
    }

    /// Call this once in each tick. It updates [`Link::is_congested`].
    pub(super) fn tick(&mut self, link: &Link) {
        if self.remove_ended_pings() {
            self.record_failure();
        }
        self.send_pings(link);
        self.end_if_peer_is_gone(link);

        let is_congested = self.is_congested();
        let was_congested = link.is_congested.swap(is_congested, Ordering::Relaxed);
        let node = link.address.as_str();
        match (was_congested, is_congested) {
            (false, true) => tracing::warn!(node, "the link to a node is congested"),
            (true, false) => tracing::info!(node, "the link to a node is no longer congested"),
            _ => {}
        }
    }

    fn is_congested(&self) -> bool {
        self.congested_until.is_some_and(|end| Instant::now() < end)
    }

    fn record_failure(&mut self) {
        let now = Instant::now();
        let [.., last] = self.failed_at;
        if last.is_some_and(|time| now < time + self.timeout) {
            return;
        }

        self.failed_at[0] = Some(now);
        self.failed_at.rotate_left(1);
        let [oldest, ..] = self.failed_at;
        let window = self.timeout * TIMEOUTS_PER_WINDOW;
        if oldest.is_none_or(|time| now >= time + window) {
            return;
        }

        if !self.is_congested() {
            let is_back = self.congested_until.is_some_and(|end| now < end + window);
            self.period = if is_back { MAX_PERIOD.min(2 * self.period) } else { MIN_PERIOD };
        }
        self.congested_until = Some(now + self.period);
    }

    fn end_if_peer_is_gone(&mut self, link: &Link) {
        if !link.is_broken.load(Ordering::Relaxed) {
            self.broken_since = None;
            return;
        }

        let broken_since = self.broken_since.get_or_insert_with(Instant::now);
        if broken_since.elapsed() >= self.timeout * TIMEOUTS_UNTIL_GONE {
            self.congested_until = None;
        }
    }

    /// Returns whether one of them has failed.
    fn remove_ended_pings(&mut self) -> bool {
        let mut has_failed = false;
        self.pings.retain(|_, ping| match ping.response.try_recv() {
            Ok(Ok(_)) => false,
            Err(TryRecvError::Empty) if ping.sent_at.elapsed() < self.timeout => true,
            Ok(Err(_)) | Err(_) => {
                has_failed = true;
                false
            }
        });
        has_failed
    }

    fn send_pings(&mut self, link: &Link) {
        for (class, multiplexer) in link.multiplexers.lock().iter() {
            if class.is_for_clients()
                && !self.pings.contains_key(class)
                && let Some(response) = multiplexer.ping_if_due()
            {
                self.pings.insert(*class, Ping { sent_at: Instant::now(), response });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Lets `count` pings fail, each after `pause`. Returns the seconds of congestion that follow.
    async fn fail_pings(detector: &mut CongestionDetector, count: usize, pause: Duration) -> u64 {
        for _ in 0..count {
            sleep(pause).await;
            detector.record_failure();
        }

        let began = Instant::now();
        while detector.is_congested() {
            sleep(SECOND).await;
        }
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn few_failures_are_no_congestion() {
        for (count, pause) in [(3, SECOND), (6, SECOND / 3), (20, 12 * SECOND)] {
            let mut detector = CongestionDetector::new(SECOND);
            assert_eq!(fail_pings(&mut detector, count, pause).await, 0, "{count}, {pause:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_congestion_that_keeps_coming_back_counts_for_longer_and_longer() {
        let mut detector = CongestionDetector::new(SECOND);
        for seconds in [30, 60, 120, 240, 240] {
            assert_eq!(fail_pings(&mut detector, 6, SECOND).await, seconds);
        }

        sleep(SECOND * TIMEOUTS_PER_WINDOW).await;
        assert_eq!(fail_pings(&mut detector, 4, SECOND).await, 30);
    }

    #[tokio::test(start_paused = true)]
    async fn congestion_is_also_noticed_with_the_slowest_timers() {
        let mut detector = CongestionDetector::new(20 * SECOND);
        assert_eq!(fail_pings(&mut detector, 4, 20 * SECOND).await, 30);
    }
}

//! Timeouts that back off, like the retransmission timeout of TCP (RFC 6298).
//!
//! The configured timeouts are short, so that a hanging leader is noticed before the next one is
//! elected. On a slow network they would end every attempt, because a ping waits behind a large
//! message. So a call that keeps timing out gets longer timeouts. If it then succeeds, and has
//! needed them, its node keeps them for a while.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::config::ClientConfig;
use crate::limits::{SLOW_NETWORK_DURATION, TIMEOUT_FACTORS};

/// When an attempt is given up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadlines {
    /// The node must have begun its reply by then.
    pub(crate) attempt: Instant,
    /// A reply that has begun may take until then. Another attempt would only download it again.
    pub(crate) call: Instant,
}

/// How far the timeouts have backed off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimeoutLevel(usize);

impl TimeoutLevel {
    pub(crate) const CONFIGURED: Self = Self(0);
    /// This is enough for a round trip on any network. A higher level would delay the first call
    /// after a partition.
    pub(crate) const HIGHEST_FOR_CONNECTING: Self = Self(1);
    const HIGHEST: Self = Self(TIMEOUT_FACTORS.len() - 1);

    /// The next higher level, if there is one.
    pub(crate) fn raised(self) -> Self {
        Self(self.0 + 1).min(Self::HIGHEST)
    }

    /// The length of a configured timeout at this level.
    pub(crate) const fn scale(self, timeout: Duration) -> Duration {
        timeout.saturating_mul(TIMEOUT_FACTORS[self.0])
    }

    /// An attempt that ends sooner has not timed out.
    pub(crate) fn shortest_timeout(self, config: &ClientConfig) -> Duration {
        self.scale(config.connect_timeout.min(config.keepalive_timeout).min(config.attempt_timeout))
    }
}

/// The timeouts of the connection to one node. They are the longest that any call needs.
#[derive(Debug, Default)]
pub(crate) struct NodeTimeouts {
    levels: Mutex<[LevelUse; TIMEOUT_FACTORS.len()]>,
    last_reply_at: Mutex<Option<Instant>>,
}

/// The reasons why one timeout level is currently in effect.
#[derive(Debug, Default)]
struct LevelUse {
    attempts_in_flight: usize,
    /// Set by a successful attempt that has needed this level.
    kept_until: Option<Instant>,
}

impl LevelUse {
    fn is_kept(&self) -> bool {
        self.kept_until.is_some_and(|until| Instant::now() < until)
    }
}

impl NodeTimeouts {
    pub(crate) fn level(&self) -> TimeoutLevel {
        self.highest_level(|level| level.attempts_in_flight > 0 || level.is_kept())
    }

    fn highest_level(&self, condition: impl Fn(&LevelUse) -> bool) -> TimeoutLevel {
        let highest = self.levels.lock().iter().rposition(condition);
        highest.map_or(TimeoutLevel::CONFIGURED, TimeoutLevel)
    }

    /// Records that the application has taken a reply. hyper then postpones its ping, even if the
    /// reply arrived long ago.
    pub(crate) fn record_reply(&self) {
        *self.last_reply_at.lock() = Some(Instant::now());
    }

    pub(crate) fn last_reply_at(&self) -> Option<Instant> {
        *self.last_reply_at.lock()
    }

    /// Raises the timeouts to at least `level`, until the guard is dropped.
    pub(crate) fn raise(&self, level: TimeoutLevel) -> TimeoutGuard<'_> {
        self.levels.lock()[level.0].attempts_in_flight += 1;
        TimeoutGuard { timeouts: self, level }
    }
}

/// Keeps the timeouts of a node raised during one attempt.
pub(crate) struct TimeoutGuard<'a> {
    timeouts: &'a NodeTimeouts,
    level: TimeoutLevel,
}

impl TimeoutGuard<'_> {
    /// Finds the level that an attempt of this `duration` needs, and keeps it in effect for
    /// [`SLOW_NETWORK_DURATION`].
    ///
    /// The level is capped at what this attempt has asked for, or what the node keeps already. So a
    /// slow server does not raise the timeouts, and on a network that stays slow they do not fall
    /// back.
    pub(crate) fn record_success(self, duration: Duration, config: &ClientConfig) {
        self.timeouts.record_reply();

        let highest = self.level.max(self.timeouts.highest_level(LevelUse::is_kept));
        let mut needed = TimeoutLevel::CONFIGURED;
        while needed < highest && needed.shortest_timeout(config) <= duration {
            needed = needed.raised();
        }

        self.timeouts.levels.lock()[needed.0].kept_until =
            Some(Instant::now() + SLOW_NETWORK_DURATION);
    }
}

impl Drop for TimeoutGuard<'_> {
    fn drop(&mut self) {
        self.timeouts.levels.lock()[self.level.0].attempts_in_flight -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn longer_timeouts_are_kept_only_if_a_call_has_needed_them() {
        let config = ClientConfig::new(["node:1"]);
        for (case, level, duration_ms, expected) in [
            ("a slow server", 0, 3_000, 0),
            ("after a failover", 2, 5, 0),
            ("a slow network", 2, 3_000, 2),
            ("a network that has become faster", 3, 1_000, 1),
        ] {
            let timeouts = NodeTimeouts::default();
            let attempt = timeouts.raise(TimeoutLevel(level));
            assert_eq!(timeouts.level(), TimeoutLevel(level), "{case}");

            attempt.record_success(Duration::from_millis(duration_ms), &config);
            assert_eq!(timeouts.level(), TimeoutLevel(expected), "{case}");

            tokio::time::advance(SLOW_NETWORK_DURATION).await;
            assert_eq!(timeouts.level(), TimeoutLevel::CONFIGURED, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_network_that_stays_slow_keeps_its_timeouts() {
        let config = ClientConfig::new(["node:1"]);
        let duration = Duration::from_secs(3);
        let timeouts = NodeTimeouts::default();
        timeouts.raise(TimeoutLevel(2)).record_success(duration, &config);

        for _ in 0..4 {
            tokio::time::advance(SLOW_NETWORK_DURATION / 2).await;
            assert_eq!(timeouts.level(), TimeoutLevel(2));
            timeouts.raise(TimeoutLevel::CONFIGURED).record_success(duration, &config);
        }
    }
}

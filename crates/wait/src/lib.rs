//! Lets a test wait for a condition, and fails the test when the time is up.
//!
//! ```ignore
//! let wait = Wait::up_to(Duration::from_secs(30));
//! while !is_empty(queue).await {
//!     wait.sleep(format!("{queue} still has messages")).await;
//! }
//! ```
//!
//! The clock is tokio's, so a test that pauses time waits in simulated time. Without a runtime it
//! is the system's clock.

use std::fmt::{self, Display};
use std::time::Duration;

use tokio::time::{Instant, Sleep};

const DEFAULT_INTERVAL: Duration = Duration::from_millis(20);

/// The time limit of a polling loop, and the pause between its rounds.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    started: Instant,
    timeout: Duration,
    interval: Duration,
}

impl Wait {
    /// Starts the clock.
    pub fn up_to(timeout: Duration) -> Self {
        Self { started: Instant::now(), timeout, interval: DEFAULT_INTERVAL }
    }

    /// Sets the pause between two rounds. The default is 20 ms.
    #[must_use]
    pub fn every(self, interval: Duration) -> Self {
        Self { interval, ..self }
    }

    /// Panics with `failure` if the time is up. This is for loops that need no pause.
    #[track_caller]
    pub fn check(&self, failure: impl Display) {
        let waited = self.started.elapsed();
        assert!(waited < self.timeout, "timed out after {waited:.1?}: {failure}");
    }

    /// Panics with `failure` if the time is up, and otherwise pauses until the next round.
    ///
    /// Pass `format!` rather than `format_args!`, which would keep the caller from being `Send`.
    #[track_caller]
    pub fn sleep(&self, failure: impl Display) -> Sleep {
        self.check(failure);
        tokio::time::sleep(self.interval)
    }

    /// Like [`Self::sleep`], but blocks the thread. The clock must not be paused.
    #[track_caller]
    pub fn sleep_blocking(&self, failure: impl Display) {
        self.check(failure);
        std::thread::sleep(self.interval);
    }

    /// Polls until `condition` holds. `what` describes the condition.
    pub async fn until(self, what: &str, mut condition: impl AsyncFnMut() -> bool) {
        while !condition().await {
            self.sleep(format!("waiting until {what}")).await;
        }
    }

    /// Like [`Self::until`], but blocks the thread.
    #[track_caller]
    pub fn until_blocking(self, what: &str, mut condition: impl FnMut() -> bool) {
        while !condition() {
            self.sleep_blocking(format_args!("waiting until {what}"));
        }
    }
}

/// Blocks until `condition` holds, for up to 30 s. It polls only every 100 ms, because most
/// conditions run a command.
#[track_caller]
pub fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    Wait::up_to(Duration::from_secs(30))
        .every(Duration::from_millis(100))
        .until_blocking(what, condition);
}

/// A failure text that is computed only when the time is up, such as the log of a node.
pub fn lazy(text: impl Fn() -> String) -> impl Display {
    Lazy(text)
}

struct Lazy<F>(F);

impl<F: Fn() -> String> Display for Lazy<F> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&(self.0)())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "the queue is not empty")]
    fn panics_when_the_time_is_up() {
        let wait = Wait::up_to(Duration::from_millis(5)).every(Duration::from_millis(1));
        for _ in 0..10 {
            wait.sleep_blocking(lazy(|| "the queue is not empty".to_owned()));
        }
    }
}

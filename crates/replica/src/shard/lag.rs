//! Measures in time how far a replica is behind. A count of entries says little: one entry can have
//! ten bytes or ten megabytes.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// With one sample in each tick, these cover at least 20 s.
const MAX_SAMPLES: usize = 64;

/// When the latest commit indexes were first seen.
#[derive(Debug, Default)]
pub(super) struct CommitTimes(VecDeque<(u64, Instant)>);

impl CommitTimes {
    pub(super) fn record(&mut self, committed: u64) {
        // The index falls when a recovery gives up entries that only the lost majority had.
        self.0.retain(|(index, _)| *index <= committed);

        if self.0.back().is_some_and(|(index, _)| *index == committed) {
            return;
        }

        if self.0.len() == MAX_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back((committed, Instant::now()));
    }

    /// For how long, at least, an entry after `index` has been committed.
    pub(super) fn lag_at(&self, index: u64) -> Duration {
        let first_missing = self.0.iter().find(|(committed, _)| *committed > index);
        first_missing.map_or(Duration::ZERO, |(_, seen_at)| seen_at.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_lag_is_the_age_of_the_first_missing_entry() {
        let mut times = CommitTimes::default();
        for committed in [18, 18, 18, 5_000] {
            times.record(committed);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let lags = [3, 18, 4_999, 5_000].map(|index| times.lag_at(index).as_secs());
        assert_eq!(lags, [4, 1, 1, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn entries_that_a_recovery_has_given_up_are_not_missing() {
        let mut times = CommitTimes::default();
        for committed in [18, 5_000, 20] {
            times.record(committed);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let lags = [3, 18, 20].map(|index| times.lag_at(index).as_secs());
        assert_eq!(lags, [3, 1, 0]);
    }
}

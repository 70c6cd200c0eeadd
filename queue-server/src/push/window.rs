//! Adaptive concurrency: how many requests a subscriber gets at the same time.
//!
//! A subscriber that takes 200 ms needs 200 concurrent requests for 1,000 pushes a second. But if
//! it works on one request at a time, that many would time out. So the window grows only while the
//! answers are prompt.

use std::time::Duration;

/// The initial window, and that of a slow subscriber.
pub(super) const USUAL_CONCURRENCY: usize = 16;
/// An answer counts as prompt if it comes within this time.
const PROMPT: Duration = Duration::from_secs(1);

pub(super) struct Window(usize);

impl Default for Window {
    fn default() -> Self {
        Self(USUAL_CONCURRENCY)
    }
}

impl Window {
    pub(super) const fn size(&self) -> usize {
        self.0
    }

    /// Records how long an accepted request took, or with `None` that one has failed. A dead
    /// endpoint soon gets only one request at a time.
    ///
    /// `running` is the number of requests that were in flight. A window that is not used does not
    /// grow.
    pub(super) fn record(&mut self, accepted_in: Option<Duration>, running: usize) {
        self.0 = match accepted_in {
            Some(time) if time <= PROMPT => (self.0 + 1).min(2 * running).max(USUAL_CONCURRENCY),
            Some(_) => (self.0 / 2).max(USUAL_CONCURRENCY),
            None => self.0.div_ceil(2),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_prompt_answers_widen_the_window() {
        let mut window = Window::default();
        for (count, answer_ms, expected) in [
            (999, Some(200), 300),
            (1, Some(1_500), 150),
            (9, Some(1_500), 16),
            (1, None, 8),
            (9, None, 1),
            (1, Some(5), 16),
        ] {
            (0..count).for_each(|_| window.record(answer_ms.map(Duration::from_millis), 150));
            assert_eq!(window.size(), expected, "{count} answers in {answer_ms:?} ms");
        }
    }
}

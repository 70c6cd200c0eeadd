//! The window of a session: which sequence numbers are in flight.
//!
//! The server keeps the replies of the latest sequence numbers. The window therefore limits the
//! distance from the oldest unanswered number to the next one, not the count of requests in flight.
//! Otherwise many quick requests could overtake a slow one, and the server would refuse its retry
//! as too old.

use std::collections::BTreeSet;

use crate::limits::SESSION_WINDOW;

/// The sequence numbers in flight. `next_sequence` is at most `SESSION_WINDOW` above the lowest
/// unanswered number.
#[derive(Debug)]
pub(crate) struct Window {
    next_sequence: u64,
    unanswered: BTreeSet<u64>,
}

impl Window {
    pub(crate) const fn new() -> Self {
        Self { next_sequence: 1, unanswered: BTreeSet::new() }
    }

    /// Whether the next sequence number is beyond the window.
    pub(crate) fn is_full(&self) -> bool {
        self.unanswered.first().is_some_and(|lowest| self.next_sequence - lowest >= SESSION_WINDOW)
    }

    /// Takes the next number; `None` while the window is full.
    pub(crate) fn acquire(&mut self) -> Option<u64> {
        if self.is_full() {
            return None;
        }

        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.unanswered.insert(sequence);
        Some(sequence)
    }

    /// Frees a number: its reply is no longer needed.
    pub(crate) fn free(&mut self, sequence: u64) {
        self.unanswered.remove(&sequence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn span_counts_from_the_lowest_unanswered_number() {
        let mut window = Window::new();
        for sequence in 1..=SESSION_WINDOW {
            assert_eq!(window.acquire(), Some(sequence));
        }
        for answered in 2..=SESSION_WINDOW {
            window.free(answered);
            assert_eq!(window.acquire(), None, "number 1 is unanswered");
        }
        window.free(1);
        assert_eq!(window.acquire(), Some(SESSION_WINDOW + 1));
    }

    #[test]
    fn a_number_is_never_used_twice() {
        let mut window = Window::new();
        for sequence in 1..=3 * SESSION_WINDOW {
            assert_eq!(window.acquire(), Some(sequence));
            window.free(sequence);
        }
    }
}

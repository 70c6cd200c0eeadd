//! Logs the failed calls of both servers, at a bounded rate.
//!
//! Faults of the server have a budget of their own, so the mistakes of clients cannot hide them.

use std::cell::Cell;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::audit::{MAX_TEXT_BYTES, shorten};

/// The header, or the metadata of gRPC, with the [`CallId`] of a failed call.
pub const REQUEST_ID_HEADER: &str = "x-request-id";
const WINDOW: Duration = Duration::from_secs(10);
const MAX_LINES_PER_WINDOW: u64 = 20;

static FAULTS: Mutex<LineBudget> = Mutex::new(LineBudget::new());
static REFUSALS: Mutex<LineBudget> = Mutex::new(LineBudget::new());
static FAULT_COUNT: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static LAST_CALL: Cell<Option<CallId>> = const { Cell::new(None) };
}

/// How many calls have failed by a fault of the server, since the start of this process.
pub fn failed_calls() -> u64 {
    FAULT_COUNT.load(Ordering::Relaxed)
}

/// The request id that a client sees: a number for CMQ, and otherwise a UUID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallId {
    // One `u128` would raise the alignment of all that contains it.
    high: u64,
    low: u64,
}

impl CallId {
    /// A new UUID.
    #[must_use]
    pub fn random() -> Self {
        Self { high: rand::random::<u64>() | 1, low: rand::random() }
    }

    /// An id of CMQ.
    #[must_use]
    pub const fn number(low: u64) -> Self {
        Self { high: 0, low }
    }

    /// The id as the client sees it.
    #[must_use]
    pub fn text(self) -> String {
        match self.high {
            0 => self.low.to_string(),
            high => tercet_proto::ids::uuid(u128::from(high) << 64 | u128::from(self.low)),
        }
    }
}

/// A call that has failed.
pub struct FailedCall<'a> {
    /// The request id that the client has received.
    pub id: CallId,
    /// Such as "Send".
    pub operation: &'a str,
    /// The queue or topic, if it is known.
    pub queue: Option<&'a str>,
    /// Why it has failed. It must contain no secret, and nothing of a message.
    pub cause: &'a dyn fmt::Display,
    /// Whether the server is to blame. A refusal or a throttled call is no fault.
    pub is_fault: bool,
}

impl FailedCall<'_> {
    /// Counts the call, and logs it unless many others have just failed.
    pub fn log(&self) {
        // The service and then its protocol both report a failure, on the same thread and with no
        // await in between. The second report is skipped, because it lacks the queue.
        let is_same_call = LAST_CALL.replace(Some(self.id)) == Some(self.id);
        if is_same_call && self.queue.is_none() {
            return;
        }
        if self.is_fault {
            FAULT_COUNT.fetch_add(1, Ordering::Relaxed);
        }

        let budget = if self.is_fault { &FAULTS } else { &REFUSALS };
        let Some(skipped) = budget.lock().take_line(Instant::now()) else { return };

        let request_id = self.id.text();
        let operation = bounded(&self.operation);
        let queue = self.queue.map(|queue| bounded(&queue));
        let cause = bounded(self.cause);
        let skipped = if skipped > 0 { Some(skipped) } else { None };
        if self.is_fault {
            tracing::warn!(request_id, operation, queue, cause, skipped, "a call has failed");
        } else {
            tracing::info!(request_id, operation, queue, cause, skipped, "a call was refused");
        }
    }
}

fn bounded(value: &dyn fmt::Display) -> String {
    let mut text = value.to_string();
    shorten(&mut text, MAX_TEXT_BYTES);
    text
}

/// Limits the lines of the log to [`MAX_LINES_PER_WINDOW`].
struct LineBudget {
    window_began: Option<Instant>,
    lines: u64,
    skipped: u64,
}

impl LineBudget {
    const fn new() -> Self {
        Self { window_began: None, lines: 0, skipped: 0 }
    }

    /// If a line may be written, returns how many were skipped before it.
    fn take_line(&mut self, now: Instant) -> Option<u64> {
        if self.window_began.is_none_or(|began| now - began >= WINDOW) {
            self.window_began = Some(now);
            self.lines = 0;
        }
        if self.lines == MAX_LINES_PER_WINDOW {
            self.skipped += 1;
            return None;
        }

        self.lines += 1;
        Some(std::mem::take(&mut self.skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_bounded_and_the_next_line_counts_it() {
        let mut budget = LineBudget::new();
        let now = Instant::now();

        assert_eq!((0..1_000).filter_map(|_| budget.take_line(now)).count(), 20);
        assert_eq!(budget.take_line(now + WINDOW), Some(980));
    }
}

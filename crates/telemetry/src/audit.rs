//! The audit log of both servers: who did what, from where, and with which outcome.
//!
//! Every change is a line. Reads and failures can come at any rate, so they are counted within a
//! window of a minute: the first of a kind is a line at once, and its repeats are one more line at
//! the end of the window. Failures of many kinds are logged with the outcome `suppressed`.
//!
//! Invariant: a line contains no secret, no URL that may contain one, and nothing of a message.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

/// The target of the events in `tracing`.
pub(crate) const TARGET: &str = "audit";
/// The texts of failures and of repeats are shortened to this length.
pub(crate) const MAX_TEXT_BYTES: usize = 1_024;
/// The details of a change or a read are shortened to this length. No valid request reaches it.
const MAX_DETAILS_BYTES: usize = 1024 * 1024;
const WINDOW: Duration = Duration::from_secs(60);
/// The maximum numbers of distinct failures in one window. The first is for one caller or address.
/// The second applies once to all authenticated callers, and once to all others.
const MAX_FAILURES_PER_SOURCE: usize = 100;
const MAX_FAILURES: usize = 2_000;
/// Distinct reads that a window remembers. Further ones are logged each time.
const MAX_READS: usize = 10_000;

static CURRENT: Mutex<Option<Window>> = Mutex::new(None);
static FAILED_AUTHENTICATIONS: AtomicU64 = AtomicU64::new(0);

/// How many events of the kind [`AuditKind::Unauthenticated`] this process has had.
pub fn failed_authentications() -> u64 {
    FAILED_AUTHENTICATIONS.load(Ordering::Relaxed)
}

/// Cuts a text to `max_bytes`, and appends a note if it does. The note has a hash of the rest, so
/// that different texts stay different.
pub(crate) fn shorten(text: &mut String, max_bytes: usize) {
    if text.len() <= max_bytes {
        return;
    }

    let (kept, rest) = text.split_at(text.floor_char_boundary(max_bytes));
    let mut hasher = DefaultHasher::new();
    hasher.write(rest.as_bytes());
    *text = format!("{kept}… [{} bytes cut, hash {:016x}]", rest.len(), hasher.finish());
}

/// One line of the audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuditEvent {
    /// The id of a key pair, a user, or the name in a certificate. Empty if it is not known.
    pub caller: String,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// The call.
    pub operation: String,
    /// What the call is about, such as the name of a queue.
    pub subject: String,
    /// The fields of the request, and the ids in its reply; see [`crate::AuditFields`].
    pub details: String,
    /// `done`, `unchanged`, `refused`, `not-applied` or `unknown`.
    pub outcome: &'static str,
    /// The text of the failure.
    pub error: Option<String>,
}

/// How the rate of an event is bounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuditKind {
    /// A change that may have been made. It is always logged.
    Change,
    /// A successful read or sign-in, or a call that has found nothing to change. Repeats are counted.
    Read,
    /// A failed call of an authenticated caller.
    Failure,
    /// A failed authentication. Anybody can cause these, so they have limits of their own.
    Unauthenticated,
}

#[derive(Default)]
struct Window {
    /// The events that were logged, and how often each has come again.
    repeats: BTreeMap<AuditEvent, u64>,
    by_kind: BTreeMap<AuditKind, usize>,
    by_source: BTreeMap<(String, Option<IpAddr>), usize>,
}

impl AuditEvent {
    /// Logs the event, or counts it. Call it within a tokio runtime.
    pub fn log(mut self, kind: AuditKind) {
        let texts = [&mut self.caller, &mut self.operation, &mut self.subject];
        for text in texts.into_iter().chain(&mut self.error) {
            shorten(text, MAX_TEXT_BYTES);
        }
        let has_happened = matches!(kind, AuditKind::Change | AuditKind::Read);
        shorten(&mut self.details, if has_happened { MAX_DETAILS_BYTES } else { MAX_TEXT_BYTES });

        if kind == AuditKind::Unauthenticated {
            FAILED_AUTHENTICATIONS.fetch_add(1, Ordering::Relaxed);
        }

        // Changes are always logged. Without a runtime there is no timer to end a window.
        if kind == AuditKind::Change {
            return self.write(None);
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return self.write(None) };

        let to_log = CURRENT
            .lock()
            .get_or_insert_with(|| {
                runtime.spawn(end_window());
                Window::default()
            })
            .add(self, kind);
        if let Some(event) = to_log {
            event.write(None);
        }
    }

    /// The form in which a window remembers it.
    fn summary(&self) -> Self {
        let mut summary = self.clone();
        shorten(&mut summary.details, MAX_TEXT_BYTES);
        summary
    }

    fn write(&self, repeats: Option<u64>) {
        let Self { caller, address, operation, subject, details, outcome, error } = self;
        let address = address.map(tracing::field::display);
        let details = if details.is_empty() { None } else { Some(details.as_str()) };

        // Written as quoted strings: a caller may choose a name with line breaks.
        let caller = caller.as_str();
        let operation = operation.as_str();
        let subject = subject.as_str();
        let error = error.as_deref();
        tracing::info!(target: TARGET, caller, address, operation, subject, outcome, error, repeats, details);
    }
}

/// Waits for the end of the window, and logs the number of repeats of each event.
async fn end_window() {
    tokio::time::sleep(WINDOW).await;
    let window = CURRENT.lock().take().unwrap_or_default();
    for (event, repeats) in window.repeats.into_iter().filter(|(_, repeats)| *repeats > 0) {
        event.write(Some(repeats));
    }
}

impl Window {
    /// Returns the event that is to be logged now, if any.
    fn add(&mut self, mut event: AuditEvent, kind: AuditKind) -> Option<AuditEvent> {
        let is_new = !self.repeats.contains_key(&event.summary());
        if is_new && kind == AuditKind::Read {
            let count = self.by_kind.entry(kind).or_default();
            if *count >= MAX_READS {
                return Some(event);
            }
            *count += 1;
        } else if is_new {
            event = self.count_failure(event, kind);
        }

        if let Some(repeats) = self.repeats.get_mut(&event.summary()) {
            *repeats += 1;
            return None;
        }
        self.repeats.insert(event.summary(), 0);
        Some(event)
    }

    /// Counts a failure that is new in this window. Beyond a limit, it is replaced by an event with
    /// the outcome `suppressed`, so that further failures count as repeats of that.
    fn count_failure(&mut self, event: AuditEvent, kind: AuditKind) -> AuditEvent {
        let suppressed = AuditEvent { outcome: "suppressed", ..AuditEvent::default() };
        let count = self.by_kind.entry(kind).or_default();
        if *count >= MAX_FAILURES {
            return suppressed;
        }

        // An unauthenticated caller can claim any name, so it is counted by its address.
        let (caller, address) = match kind {
            AuditKind::Unauthenticated => (String::new(), event.address),
            _ => (event.caller.clone(), None),
        };
        let source_count = self.by_source.entry((caller.clone(), address)).or_default();
        if *source_count >= MAX_FAILURES_PER_SOURCE {
            return AuditEvent { caller, address, ..suppressed };
        }

        *source_count += 1;
        *count += 1;
        event
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(caller: &str, host: u32, subject: u32) -> AuditEvent {
        let (caller, subject) = (caller.to_owned(), subject.to_string());
        let address = Some(host.to_be_bytes().into());
        AuditEvent { caller, address, subject, ..AuditEvent::default() }
    }

    #[test]
    fn a_flood_of_failures_is_bounded_and_hides_no_other_caller() {
        let mut window = Window::default();
        let mut lines = |kind, events: &mut dyn Iterator<Item = AuditEvent>| {
            events.filter_map(|event| window.add(event, kind)).count()
        };
        let flood = || 0..50_000;
        let same = lines(AuditKind::Read, &mut flood().map(|_| event("reader", 1, 1)));
        let noisy = lines(AuditKind::Failure, &mut flood().map(|n| event("noisy", n, n)));
        let strangers = lines(AuditKind::Unauthenticated, &mut flood().map(|n| event("", n, 0)));
        assert_eq!((same, noisy, strangers), (1, MAX_FAILURES_PER_SOURCE + 1, MAX_FAILURES + 1));
        for (kind, event) in
            [(AuditKind::Failure, event("quiet", 1, 1)), (AuditKind::Read, event("noisy", 1, 2))]
        {
            assert_eq!(window.add(event.clone(), kind), Some(event));
        }
        let counted: u64 = window.repeats.values().map(|repeats| repeats + 1).sum();
        assert_eq!(counted, 150_002, "every event is logged or counted");
    }
}

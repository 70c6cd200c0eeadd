//! Measures how busy a node is: by the time that a task waits for a processor.
//!
//! A probe passes through the run queue of the phones' threads, and through that of replication.
//! Its delay does not depend on the speed of the machine. It is local, so a set that is down does
//! not make this node refuse the users of others.
//!
//! Source: Zhou et al., "Overload control for scaling WeChat microservices", SoCC 2018 (DAGOR).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::limits::{MAX_DELAY_FOR_SENDS, MAX_DELAY_FOR_TAPS};

/// A probe measures the delay at most this often.
const PROBE_EVERY: Duration = Duration::from_millis(20);
/// The delay is an average over about this time.
const SMOOTHING: Duration = Duration::from_millis(200);
/// A probe's delay is ignored if there are fewer requests than this: it then has another cause than
/// load.
const MIN_WAITING_REQUESTS: usize = 16;
/// A peak lasts this long after somebody had to wait. The waiting room keeps the delay low, so the
/// delay alone would not show it.
const PEAK_DURATION: Duration = Duration::from_secs(1);

/// The load of a node. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct LoadMonitor {
    load: Arc<Mutex<Load>>,
    replication: Handle,
}

#[derive(Debug, Default)]
struct Load {
    /// The average delay when the last probe ended, and that time.
    average: Option<(Duration, Instant)>,
    /// When the probe that is waiting has begun.
    probe: Option<Instant>,
    /// Requests that have arrived since then.
    arrivals: usize,
    /// Requests that are being processed.
    running: usize,
    /// When somebody last had to wait in line.
    refused_at: Option<Instant>,
}

/// Counts a request as running until it is dropped.
#[derive(Debug)]
pub(crate) struct RunningRequest(Arc<Mutex<Load>>);

impl Drop for RunningRequest {
    fn drop(&mut self) {
        self.0.lock().running -= 1;
    }
}

impl Load {
    /// The average delay, if the waiting probe ended now. Without a probe, it decays.
    fn delay(&self, now: Instant) -> Duration {
        let is_loaded = self.arrivals + self.running >= MIN_WAITING_REQUESTS;
        let sample = match self.probe {
            Some(began) if is_loaded => now - began,
            _ => Duration::ZERO,
        };
        let Some((average, at)) = self.average else { return sample };

        let kept = (-(now - at).div_duration_f64(SMOOTHING)).exp();
        average.mul_f64(kept) + sample.mul_f64(1.0 - kept)
    }
}

impl LoadMonitor {
    /// Must be called within the runtime that replicates.
    pub(crate) fn new() -> Self {
        Self { load: Arc::default(), replication: Handle::current() }
    }

    /// Counts a request of a phone, or a call of another set. Must be called on the phones'
    /// threads.
    pub(crate) fn begin_request(&self) -> RunningRequest {
        let now = Instant::now();
        let mut load = self.load.lock();
        if load.probe.is_none() && load.average.is_none_or(|(_, at)| now - at >= PROBE_EVERY) {
            load.probe = Some(now);
            load.arrivals = 0;
            tercet_runtime::spawn(self.clone().probe());
        }

        load.arrivals += 1;
        load.running += 1;
        RunningRequest(Arc::clone(&self.load))
    }

    /// The requests that are being processed.
    pub(crate) fn running(&self) -> usize {
        self.load.lock().running
    }

    /// The delay of the run queues.
    pub(crate) fn delay(&self) -> Duration {
        self.load.lock().delay(Instant::now())
    }

    /// Records that somebody has to wait in line.
    pub(crate) fn record_refusal(&self) {
        self.load.lock().refused_at = Some(Instant::now());
    }

    /// Whether the node is overloaded, so that an open sends its credit to the queue instead of
    /// booking it.
    pub(crate) fn is_in_peak(&self) -> bool {
        let now = Instant::now();
        let load = self.load.lock();
        load.delay(now) >= MAX_DELAY_FOR_SENDS
            || load.refused_at.is_some_and(|at| now - at < PEAK_DURATION)
    }

    /// Waits while the node is so overloaded that it throttles opens, but at most for `max_wait`.
    pub(crate) async fn wait_for_spare_time(&self, max_wait: Duration) {
        let deadline = Instant::now() + max_wait;
        while self.delay() >= MAX_DELAY_FOR_TAPS && Instant::now() < deadline {
            tokio::time::sleep(SMOOTHING).await;
        }
    }

    async fn probe(self) {
        // Tokio runs a new task next. Only after a yield does it queue behind all tasks that are
        // ready.
        yield_now().await;
        if !tercet_runtime::is_simulated() {
            // This fails only while the node stops.
            let _ = self.replication.spawn(yield_now()).await;
        }

        let now = Instant::now();
        let mut load = self.load.lock();
        load.average = Some((load.delay(now), now));
        load.probe = None;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Lets the runtime run its tasks once in each `delay_ms` for two seconds, while `arrivals`
    /// requests arrive.
    async fn run(monitor: &LoadMonitor, delay_ms: u64, arrivals: usize) {
        for _ in 0..2000 / delay_ms {
            (0..arrivals).for_each(|_| drop(monitor.begin_request()));
            advance(Duration::from_millis(delay_ms)).await;
            while monitor.load.lock().probe.is_some() {
                yield_now().await;
            }
            advance(PROBE_EVERY).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_peak_is_a_long_delay_with_many_requests() {
        let monitor = LoadMonitor::new();
        for (delay_ms, arrivals, is_peak) in [(200, 5, false), (200, 50, true), (2, 50, false)] {
            run(&monitor, delay_ms, arrivals).await;
            assert_eq!(monitor.is_in_peak(), is_peak, "{arrivals} requests wait {delay_ms} ms");
        }
    }
}

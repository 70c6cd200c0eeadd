//! Makes calls in a closed loop (each reply is followed by the next call) or in an open loop (calls
//! start at a given rate, however long the replies take).
//!
//! In an open loop, latency counts from the time at which a call should have started, its
//! `intended` time. Otherwise a server that stalls would look fast ("coordinated omission").

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

/// Calls in flight per client in an open loop. Also the capacity of the queue of due calls.
const OPEN_LOOP_IN_FLIGHT: usize = 8192;
/// Lower rates are raised to this. Units: calls per second.
const MIN_RATE: f64 = 0.1;

/// How many calls are made at the same time, or how often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadShape {
    /// Clients that make calls.
    pub clients: usize,
    /// Calls in flight per client in a closed loop.
    pub window: usize,
    /// Calls per second of all clients together; 0 = closed loop.
    pub rate: u64,
}

impl LoadShape {
    /// Makes calls until `stop` is true, and waits for the last replies. `call` receives the number
    /// of the client and the time from which the latency counts.
    pub async fn run<C, F>(self, stop: &Arc<AtomicBool>, call: C)
    where
        C: Fn(usize, Instant) -> F + Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let Self { clients, window, rate } = self;
        if rate > 0 {
            let mut client = 0;
            let max_in_flight = OPEN_LOOP_IN_FLIGHT.saturating_mul(clients);
            return open_loop(
                move |_| rate as f64,
                max_in_flight,
                stop,
                move |intended| {
                    client = (client + 1) % clients;
                    call(client, intended)
                },
            )
            .await;
        }
        let mut tasks = JoinSet::new();
        for task in 0..clients * window {
            let (call, stop) = (call.clone(), Arc::clone(stop));
            tasks.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    call(task % clients, Instant::now()).await;
                }
            });
        }
        while tasks.join_next().await.is_some() {}
    }
}

/// Starts calls at a rate that may change over time, until `stop` is true, and waits for the last
/// replies. `rate` maps the time since the start to calls per second.
pub async fn open_loop<C, F>(
    rate: impl Fn(Duration) -> f64 + Send + 'static,
    max_in_flight: usize,
    stop: &Arc<AtomicBool>,
    mut call: C,
) where
    C: FnMut(Instant) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(max_in_flight.min(Semaphore::MAX_PERMITS)));
    let (mut due, mut calls) = (schedule(rate, Arc::clone(stop)), JoinSet::new());
    while let Some(intended) = due.recv().await {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { break };
        let reply = call(intended);
        calls.spawn(async move {
            reply.await;
            drop(permit);
        });
        while calls.try_join_next().is_some() {}
    }
    while calls.join_next().await.is_some() {}
}

/// Returns a channel that delivers the start time of each call when the call is due. A dedicated
/// thread does the waiting, because the runtime's timer has a resolution of only a millisecond.
fn schedule(
    rate: impl Fn(Duration) -> f64 + Send + 'static,
    stop: Arc<AtomicBool>,
) -> mpsc::Receiver<Instant> {
    let (due, receiver) = mpsc::channel(OPEN_LOOP_IN_FLIGHT);
    std::thread::spawn(move || {
        let (start, mut next_offset) = (Instant::now(), Duration::ZERO);
        while !stop.load(Ordering::Relaxed) {
            std::thread::sleep(next_offset.saturating_sub(start.elapsed()));
            if due.blocking_send(start + next_offset).is_err() {
                return;
            }
            next_offset += Duration::from_secs_f64(1.0 / rate(next_offset).max(MIN_RATE));
        }
    });
    receiver
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[tokio::test]
    async fn start_times_of_an_open_loop_depend_on_the_rate_only() {
        let stop = Arc::default();
        let mut due =
            schedule(|at| if at < Duration::from_millis(10) { 200.0 } else { 1000.0 }, stop);
        let start = due.recv().await.expect("the first call is due at once");
        // The receiver is slow; the start times do not change.
        tokio::time::sleep(Duration::from_millis(50)).await;
        for expected_ms in [5, 10, 11, 12] {
            let next = due.recv().await.expect("the schedule continues");
            assert_eq!((next - start).as_millis(), expected_ms);
            assert!(next <= Instant::now(), "no call is due early");
        }
    }

    #[tokio::test]
    async fn closed_loop_keeps_its_window_in_flight() {
        let stop = Arc::new(AtomicBool::new(false));
        let counts = Arc::new((AtomicUsize::new(0), AtomicUsize::new(0), AtomicUsize::new(0)));
        let (call_counts, call_stop) = (Arc::clone(&counts), Arc::clone(&stop));
        let shape = LoadShape { clients: 3, window: 2, rate: 0 };
        let call = move |_, _| {
            let (call_counts, call_stop) = (Arc::clone(&call_counts), Arc::clone(&call_stop));
            async move {
                let (in_flight, max_in_flight, calls) = &*call_counts;
                max_in_flight
                    .fetch_max(in_flight.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
                tokio::task::yield_now().await;
                in_flight.fetch_sub(1, Ordering::Relaxed);
                if calls.fetch_add(1, Ordering::Relaxed) > 100 {
                    call_stop.store(true, Ordering::Relaxed);
                }
            }
        };
        shape.run(&stop, call).await;
        assert_eq!((counts.0.load(Ordering::Relaxed), counts.1.load(Ordering::Relaxed)), (0, 6));
    }
}

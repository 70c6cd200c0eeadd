//! Makes calls in a closed loop (each reply is followed by the next call) or in an open loop (calls
//! start on a schedule, however long the replies take).
//!
//! In an open loop, latency counts from the time at which a call should have started, its
//! `intended` time. Otherwise a server that stalls would look fast ("coordinated omission").

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Calls in flight per client in the open loop of a [`LoadShape`]. Also the capacity of the queue
/// of due calls.
const OPEN_LOOP_IN_FLIGHT: usize = 8192;
/// Lower steady rates are raised to this. Units: calls per second.
const MIN_RATE: f64 = 0.1;

/// Makes the calls of a load, and records their outcomes.
pub trait Caller: Send + Sync + 'static {
    /// Makes one call.
    fn call(&self, turn: Turn) -> BoxFuture<'_, ()>;
}

/// The place of one call in its load.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    /// The calls of a load are numbered from 0.
    pub number: u64,
    /// The time from which the latency counts.
    pub intended: Instant,
    /// In a closed loop, the calls that follow each other have the same lane.
    lane: usize,
}

impl Turn {
    /// The client that makes this call. All `clients` have equally many calls in flight in a closed
    /// loop, and take turns in an open loop.
    #[must_use]
    pub fn choose<C>(self, clients: &[C]) -> &C {
        &clients[self.lane % clients.len()]
    }
}

/// When calls are made.
#[derive(Clone, Debug)]
pub enum Load {
    /// Each reply is followed by the next call.
    Closed {
        /// Calls in flight.
        in_flight: usize,
        /// The load ends by itself after this many calls.
        calls: Option<u64>,
    },
    /// Calls start on a schedule.
    Open {
        /// How many calls are due in a second.
        rate: Rate,
        /// Further calls wait in the client, which counts as latency.
        max_in_flight: usize,
        /// The schedule is looked at no more often than this. Zero starts each call on time. A
        /// longer tick adds to the latency, and saves thread switches at high rates.
        tick: Duration,
    },
}

/// Calls per second.
#[derive(Clone, Debug)]
pub enum Rate {
    /// The same rate until the load is stopped.
    Steady(f64),
    /// A rate for each second. The load ends by itself after the last call.
    PerSecond(Vec<u32>),
}

/// A load as the command line describes it: by its clients.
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
    /// The load of all clients together. It runs until it is stopped.
    #[must_use]
    pub const fn load(self) -> Load {
        if self.rate == 0 {
            return Load::Closed { in_flight: self.clients * self.window, calls: None };
        }
        Load::Open {
            rate: Rate::Steady(self.rate as f64),
            max_in_flight: OPEN_LOOP_IN_FLIGHT.saturating_mul(self.clients),
            tick: Duration::ZERO,
        }
    }
}

/// A load that is making calls. Dropping it abandons the calls in flight.
#[derive(Debug)]
#[must_use = "the load ends when this is dropped"]
pub struct RunningLoad {
    start: Instant,
    progress: Arc<Progress>,
    tasks: JoinSet<()>,
}

/// What the tasks of a load share.
#[derive(Debug, Default)]
struct Progress {
    next_number: AtomicU64,
    is_stopped: AtomicBool,
}

impl Progress {
    /// The number of the next call, unless the load was stopped.
    fn next(&self) -> Option<u64> {
        let is_stopped = self.is_stopped.load(Ordering::Relaxed);
        (!is_stopped).then(|| self.next_number.fetch_add(1, Ordering::Relaxed))
    }
}

impl Load {
    /// Starts to make calls in the background.
    pub fn start(self, caller: Arc<dyn Caller>) -> RunningLoad {
        let start = Instant::now();
        let progress = Arc::new(Progress::default());
        let mut tasks = JoinSet::new();
        match self {
            Self::Closed { in_flight, calls } => {
                let calls = calls.unwrap_or(u64::MAX);
                for lane in 0..in_flight {
                    let caller = Arc::clone(&caller);
                    tasks.spawn(closed_loop(caller, Arc::clone(&progress), lane, calls));
                }
            }
            Self::Open { rate, max_in_flight, tick } => {
                let due = schedule(start, rate, tick);
                tasks.spawn(open_loop(caller, Arc::clone(&progress), due, max_in_flight));
            }
        }
        RunningLoad { start, progress, tasks }
    }
}

impl RunningLoad {
    /// The time from which the schedule counts.
    #[must_use]
    pub const fn start(&self) -> Instant {
        self.start
    }

    /// Starts no further call, not even an overdue one, and waits for the last replies.
    pub async fn stop(self) {
        self.progress.is_stopped.store(true, Ordering::Relaxed);
        self.finish().await;
    }

    /// Waits for the last reply of a load that ends by itself.
    pub async fn finish(self) {
        self.tasks.join_all().await;
    }
}

async fn closed_loop(caller: Arc<dyn Caller>, progress: Arc<Progress>, lane: usize, calls: u64) {
    while let Some(number) = progress.next().filter(|number| *number < calls) {
        caller.call(Turn { number, intended: Instant::now(), lane }).await;
    }
}

async fn open_loop(
    caller: Arc<dyn Caller>,
    progress: Arc<Progress>,
    mut due: mpsc::Receiver<Instant>,
    max_in_flight: usize,
) {
    let mut calls = JoinSet::new();
    let mut lane: usize = 0;
    while let Some(intended) = due.recv().await {
        while calls.try_join_next().is_some() {}
        if calls.len() >= max_in_flight {
            calls.join_next().await;
        }
        let Some(number) = progress.next() else { break };
        let turn = Turn { number, intended, lane };
        let caller = Arc::clone(&caller);
        calls.spawn(async move { caller.call(turn).await });
        lane = lane.wrapping_add(1);
    }
    calls.join_all().await;
}

impl Rate {
    /// The time from the start of the load to each call.
    fn offsets(self) -> Box<dyn Iterator<Item = Duration> + Send> {
        match self {
            Self::Steady(rate) => {
                let rate = rate.max(MIN_RATE);
                Box::new((0_u64..).map(move |call| Duration::from_secs_f64(call as f64 / rate)))
            }
            Self::PerSecond(rates) => Box::new((0..).zip(rates).flat_map(|(second, rate)| {
                let second = Duration::from_secs(second);
                (0..rate).map(move |call| second + Duration::from_secs(call.into()) / rate)
            })),
        }
    }
}

/// Returns a channel that delivers the intended time of each call when the call is due. A thread
/// does the waiting, because the runtime's timer has a resolution of only a millisecond.
fn schedule(start: Instant, rate: Rate, tick: Duration) -> mpsc::Receiver<Instant> {
    let (due, receiver) = mpsc::channel(OPEN_LOOP_IN_FLIGHT);
    std::thread::spawn(move || {
        for offset in rate.offsets() {
            let wait = offset.saturating_sub(start.elapsed());
            if !wait.is_zero() {
                std::thread::sleep(wait.max(tick));
            }
            if due.blocking_send(start + offset).is_err() {
                return;
            }
        }
    });
    receiver
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::sync::Semaphore;
    use tokio::time::sleep;

    use super::*;

    /// A server that replies to one call for each permit.
    struct Gate {
        turns: Mutex<Vec<Turn>>,
        replies: Semaphore,
    }

    impl Gate {
        fn new(replies: usize) -> Arc<Self> {
            Arc::new(Self { turns: Mutex::default(), replies: Semaphore::new(replies) })
        }

        /// Waits until `count` calls have begun, and checks that no further one follows.
        async fn expect_calls(&self, count: usize) {
            while self.turns.lock().len() < count {
                sleep(Duration::from_millis(1)).await;
            }
            sleep(Duration::from_millis(30)).await;
            assert_eq!(self.turns.lock().len(), count);
        }
    }

    impl Caller for Gate {
        fn call(&self, turn: Turn) -> BoxFuture<'_, ()> {
            Box::pin(async move {
                assert!(turn.intended <= Instant::now(), "no call begins early");
                self.turns.lock().push(turn);
                self.replies.acquire().await.expect("the gate is never closed").forget();
            })
        }
    }

    #[test]
    fn calls_are_spread_evenly_over_their_second() {
        for (rate, expected_ms) in [
            (Rate::Steady(200.0), vec![0, 5, 10, 15, 20, 25, 30]),
            (Rate::PerSecond(vec![2, 0, 4]), vec![0, 500, 2000, 2250, 2500, 2750]),
        ] {
            let ms: Vec<u128> = rate.offsets().take(7).map(|offset| offset.as_millis()).collect();
            assert_eq!(ms, expected_ms);
        }
    }

    #[tokio::test]
    async fn stalled_server_changes_no_intended_time_and_a_stop_drops_overdue_calls() {
        let gate = Gate::new(0);
        let load = Load::Open { rate: Rate::Steady(200.0), max_in_flight: 2, tick: Duration::ZERO };
        let load = load.start(gate.clone());
        let start = load.start();
        gate.expect_calls(2).await;
        gate.replies.add_permits(2);
        gate.expect_calls(4).await;
        tokio::join!(biased; load.stop(), async { gate.replies.add_permits(100) });
        let turns = gate.turns.lock();
        let ms: Vec<u128> = turns.iter().map(|turn| (turn.intended - start).as_millis()).collect();
        assert_eq!(ms, [0, 5, 10, 15]);
    }

    #[tokio::test]
    async fn closed_loop_keeps_the_window_of_each_client_in_flight() {
        let gate = Gate::new(100);
        let load = LoadShape { clients: 3, window: 2, rate: 0 }.load().start(gate.clone());
        gate.expect_calls(106).await;
        tokio::join!(biased; load.stop(), async { gate.replies.add_permits(100) });
        let turns = gate.turns.lock();
        let mut lanes: Vec<usize> = turns.iter().map(|turn| turn.lane).collect();
        lanes.sort_unstable();
        lanes.dedup();
        assert_eq!(lanes, [0, 1, 2, 3, 4, 5]);
        assert_eq!(turns.len(), 106);
    }

    #[tokio::test]
    async fn limited_loads_end_by_themselves() {
        let tick = Duration::from_millis(1);
        for load in [
            Load::Closed { in_flight: 8, calls: Some(20) },
            Load::Open { rate: Rate::PerSecond(vec![20]), max_in_flight: 8, tick },
        ] {
            let gate = Gate::new(100);
            load.start(gate.clone()).finish().await;
            let numbers: Vec<u64> = gate.turns.lock().iter().map(|turn| turn.number).collect();
            assert_eq!(numbers, Vec::from_iter(0..20));
        }
    }
}

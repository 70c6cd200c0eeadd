//! Applies the load of a workload, and tallies each second.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use redpacket_demo::users::CreditWait;
use tercet_cli::cluster_dir::{ClusterDir, ClusterFile};
use tercet_cli::error::Error;
use tercet_cli::output::Record;
use tercet_load::engine::{Caller, Load, Rate, RunningLoad, Turn};
use tercet_load::tally::Outcome;
use tokio::sync::Semaphore;
use tokio::time::sleep_until;

use super::period::Period;
use crate::goal::Goal;
use crate::temporary_cluster::{NodeUsage, own_cpu_ms};

/// A client waits this long for a reply.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The connections of all clients together: the bounded pools of SDKs.
pub(super) const SDK_CONNECTIONS: u32 = 1_024;
/// The requests of this time start together. A thread switch for each would cost as much as the
/// servers' work.
const TICK: Duration = Duration::from_millis(1);

/// Clients of one of the servers.
pub(super) trait Workload: Send + Sync + 'static {
    /// Appends the figures of a period to a row.
    fn describe(&self, period: &Period, row: Record) -> Record;

    /// Applies `loads[n]` in second `n`: a number of requests, or of people. Returns a period for
    /// each second.
    fn run(self: Arc<Self>, loads: Vec<u32>, connections: u32) -> BoxFuture<'static, Vec<Period>>;

    /// The credits that wait in the queue now, if the workload has any and the queue answers.
    fn queued_credits(&self) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async { None })
    }

    /// How long each credit has waited that was not booked at once. Known after [`Self::check`].
    fn credit_waits(&self) -> Vec<CreditWait> {
        Vec::new()
    }

    /// Accounts for every fen or message after the last request.
    fn check<'a>(&'a self, cluster: &'a ClusterFile) -> BoxFuture<'a, Result<Goal, Error>>;
}

/// A source of single requests.
pub(super) trait Requests: Send + Sync + 'static {
    /// Makes one attempt of the next request. Returns the index of its kind, and its outcome.
    fn request(&self) -> BoxFuture<'_, (usize, Outcome)>;
}

/// Offers `rates[n]` requests in second `n`, and waits for the last replies. The rate depends on
/// the schedule only: late replies and `Retry-After` do not lower it.
pub(super) async fn run_open_loop(
    requests: Arc<dyn Requests>,
    rates: Vec<u32>,
    connections: u32,
) -> Vec<Period> {
    let (offer, load) = Offer::start(requests, rates, connections);
    load.finish().await;
    std::mem::take(&mut *offer.seconds.lock())
}

/// As [`Workload::run`], with what the nodes have used in each second.
pub(super) async fn offer(
    workload: Arc<dyn Workload>,
    directory: &ClusterDir,
    loads: Vec<u32>,
    connections: u32,
) -> Result<Vec<Period>, Error> {
    let secs = loads.len();
    let mut samples = vec![CounterSample::take(&*workload, directory).await?];
    let start = Instant::now();
    let sample = async {
        for second in (1..).take(secs) {
            sleep_until((start + Duration::from_secs(second)).into()).await;
            samples.push(CounterSample::take(&*workload, directory).await?);
        }
        Ok::<_, Error>(())
    };
    let (mut seconds, sampled) =
        tokio::join!(Arc::clone(&workload).run(loads, connections), sample);
    sampled?;

    for (period, (before, after)) in seconds.iter_mut().zip(samples.iter().zip(&samples[1..])) {
        for node in &after.nodes {
            let cpu_ms = NodeUsage::cpu_ms_between(&before.nodes, std::slice::from_ref(node));
            period.node_cpu_ms.insert(node.node.clone(), cpu_ms);
        }
        period.load_cpu_ms = after.load_cpu_ms - before.load_cpu_ms;
        period.queued_credits = after.queued_credits;
    }
    Ok(seconds)
}

/// The counters at one moment.
struct CounterSample {
    nodes: Vec<NodeUsage>,
    load_cpu_ms: u64,
    queued_credits: Option<u64>,
}

impl CounterSample {
    async fn take(workload: &dyn Workload, directory: &ClusterDir) -> Result<Self, Error> {
        let nodes = NodeUsage::of_all(directory).await?;
        Ok(Self {
            nodes,
            load_cpu_ms: own_cpu_ms(),
            queued_credits: workload.queued_credits().await,
        })
    }
}

/// Makes the requests of one schedule, and counts each in its second.
struct Offer {
    requests: Arc<dyn Requests>,
    start: Instant,
    /// For each second, the number of requests that are scheduled before its end.
    ends: Vec<u64>,
    /// Each request in flight takes one. A request that finds none is not sent. If it waited
    /// instead, it would be offered in a later phase.
    connections: Semaphore,
    seconds: Mutex<Vec<Period>>,
}

impl Offer {
    fn start(
        requests: Arc<dyn Requests>,
        rates: Vec<u32>,
        connections: u32,
    ) -> (Arc<Self>, RunningLoad) {
        let mut ends = Vec::new();
        for rate in &rates {
            ends.push(ends.last().unwrap_or(&0) + u64::from(*rate));
        }
        let offer = Arc::new(Self {
            requests,
            ends,
            connections: Semaphore::new(connections as usize),
            seconds: Mutex::new(vec![Period { secs: 1, ..Period::default() }; rates.len()]),
            start: Instant::now(),
        });
        let rate = Rate::PerSecond(rates);
        let load = Load::Open { rate, max_in_flight: usize::MAX, tick: TICK }.start(offer.clone());
        (offer, load)
    }
}

impl Caller for Offer {
    fn call(&self, turn: Turn) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let lateness = turn.intended.elapsed();
            let scheduled = self.ends.partition_point(|end| *end <= turn.number);
            let Ok(_connection) = self.connections.try_acquire() else {
                self.seconds.lock()[scheduled].not_sent += 1;
                return;
            };
            let (kind, outcome) = self.requests.request().await;
            let latency = turn.intended.elapsed();
            let arrival = usize::try_from(self.start.elapsed().as_secs()).unwrap_or(usize::MAX);
            let mut seconds = self.seconds.lock();
            if let (Outcome::Answered, Some(period)) = (&outcome, seconds.get_mut(arrival)) {
                period.answers[kind] += 1;
            }
            seconds[scheduled].lateness.record(lateness, 1);
            seconds[scheduled].requests[kind].count(outcome, Some(latency));
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that answers nothing before a certain time.
    struct StalledServer {
        until: Instant,
    }

    impl Requests for StalledServer {
        fn request(&self) -> BoxFuture<'_, (usize, Outcome)> {
            Box::pin(async {
                sleep_until(self.until.into()).await;
                (0, Outcome::Answered)
            })
        }
    }

    #[tokio::test]
    async fn stalled_server_gets_every_request_and_shows_its_delay() {
        let server = StalledServer { until: Instant::now() + Duration::from_millis(2100) };
        let (offer, load) =
            Offer::start(Arc::new(server), vec![50, 500, 0, 0, 0, 0], SDK_CONNECTIONS);
        load.finish().await;
        let seconds = offer.seconds.lock();
        let offered: Vec<f64> = seconds.iter().map(Period::offered).collect();
        assert_eq!(offered, [50.0, 500.0, 0.0, 0.0, 0.0, 0.0]);
        assert_eq!(Period::sum(&seconds[..2]).answers, [0, 0, 0]);
        assert_eq!(Period::sum(&seconds[2..]).answers, [550, 0, 0]);
        assert!(seconds[0].latency_ms(0, 50.0) > Some(1500.0));
        assert!(seconds[1].lateness.ms(50.0) < seconds[1].latency_ms(0, 50.0));
    }
}

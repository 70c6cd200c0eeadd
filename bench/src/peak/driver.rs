//! Offers requests in an open loop, and tallies each second.
//!
//! The rate depends on the schedule only: late replies and `Retry-After` do not lower it. Latency
//! counts from the scheduled time. One task makes all calls, and wakes at most once a millisecond
//! for the schedule. That adds up to 2 ms to each latency, and saves the thread switches of
//! [`tercet_bench::load::open_loop`], which would cost as much as the servers' work.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use tercet_bench::process::ProcessUsage;
use tercet_cli::cluster_dir::{ClusterDir, ClusterFile};
use tercet_cli::error::Error;
use tokio::task::JoinSet;
use tokio::task::coop::{consume_budget, unconstrained};
use tokio::time::{Instant, sleep_until};

use super::messages::Messages;
use super::phones::Phones;
use super::tally::{Outcome, RequestKinds, Tally};
use crate::soak::Goal;
use crate::temporary_cluster::NodeUsage;

/// A client waits this long for a reply.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Each request in flight takes a connection. A request beyond these counts as failed.
const MAX_IN_FLIGHT: usize = 8192;

/// The source of the requests.
#[derive(Clone, Debug)]
pub(super) enum Workload {
    Phones(Arc<Phones>),
    Messages(Arc<Messages>),
}

impl Workload {
    pub(super) fn kinds(&self) -> RequestKinds {
        match self {
            Self::Phones(phones) => phones.kinds(),
            Self::Messages(_) => Messages::KINDS,
        }
    }

    /// Offers `rates[n]` requests in second `n`, and waits for the last replies. Returns the tally
    /// of each second.
    pub(super) async fn offer(
        &self,
        directory: &ClusterDir,
        rates: Vec<u32>,
    ) -> Result<Vec<Tally>, Error> {
        let mut samples = vec![self.sample(directory).await?];
        let (start, secs, mut task) = (Instant::now(), rates.len(), JoinSet::new());
        match self.clone() {
            Self::Phones(phones) => {
                task.spawn(async move { drive(start, rates, || phones.request()).await })
            }
            Self::Messages(messages) => {
                task.spawn(async move { drive(start, rates, || messages.request()).await })
            }
        };
        for second in (1..).take(secs) {
            sleep_until(start + Duration::from_secs(second)).await;
            samples.push(self.sample(directory).await?);
        }
        let mut tallies = task.join_all().await.concat();
        for (tally, (before, after)) in tallies.iter_mut().zip(samples.iter().zip(&samples[1..])) {
            let cpu_ms = |node: &NodeUsage| {
                let ms = NodeUsage::cpu_ms_between(&before.nodes, std::slice::from_ref(node));
                (node.node.clone(), ms)
            };
            tally.node_cpu_ms = after.nodes.iter().map(cpu_ms).collect();
            tally.load_cpu_ms = after.load_cpu_ms - before.load_cpu_ms;
            tally.events = after.events - before.events;
        }
        Ok(tallies)
    }

    async fn sample(&self, directory: &ClusterDir) -> Result<CounterSample, Error> {
        Ok(CounterSample {
            nodes: NodeUsage::of_all(directory).await?,
            load_cpu_ms: ProcessUsage::of(&[std::process::id()]).map_or(0, |own| own.cpu_ms()),
            events: if let Self::Phones(phones) = self { phones.events() } else { 0 },
        })
    }

    /// Accounts for every fen or message after the last request.
    pub(super) async fn check(&self, cluster: &ClusterFile) -> Goal {
        let checked = match self {
            Self::Phones(phones) => phones.check(cluster).await.map(|results| {
                let detail = format!("{} {}", results.sent_text(), results.arrived_text());
                (results.errors().is_empty(), detail)
            }),
            Self::Messages(messages) => messages.check().await,
        };
        let (is_met, detail) = checked.unwrap_or_else(|error| (false, error.to_string()));
        Goal::new("accounting", is_met, detail)
    }
}

/// The counters at one moment.
struct CounterSample {
    nodes: Vec<NodeUsage>,
    load_cpu_ms: u64,
    events: u64,
}

/// The second and the time of each request.
fn schedule(start: Instant, rates: Vec<u32>) -> Box<dyn Iterator<Item = (usize, Instant)> + Send> {
    Box::new(rates.into_iter().enumerate().flat_map(move |(second, rate)| {
        let start = start + Duration::from_secs(second as u64);
        (0..rate).map(move |number| (second, start + Duration::from_secs(number.into()) / rate))
    }))
}

/// Makes the requests. `request` returns the index of a request's kind, and its outcome.
async fn drive<F: Future<Output = (usize, Outcome)>>(
    start: Instant,
    rates: Vec<u32>,
    request: impl Fn() -> F,
) -> Vec<Tally> {
    let mut tallies = vec![Tally { secs: 1, ..Tally::default() }; rates.len()];
    let mut due = schedule(start, rates).peekable();
    let (mut calls, mut timer) = (FuturesUnordered::new(), pin!(sleep_until(start)));
    loop {
        let now = Instant::now();
        while let Some((second, scheduled)) = due.next_if(|(_, scheduled)| *scheduled <= now) {
            if calls.len() >= MAX_IN_FLIGHT {
                let reason = format!("not sent: {MAX_IN_FLIGHT} requests wait for a reply");
                tallies[second].count(0, Outcome::Failed(reason), Duration::ZERO);
                continue;
            }
            let call = request();
            // The calls share this task's budget, and would each be polled in vain when it is spent.
            calls.push(unconstrained(async move {
                let lateness = scheduled.elapsed();
                (second, scheduled, lateness, call.await)
            }));
        }
        let next = due.peek().map(|(_, scheduled)| *scheduled);
        // A pending timer is due no later than the next request.
        if let Some(next) = next.filter(|_| timer.is_elapsed()) {
            timer.as_mut().reset(next);
        }
        tokio::select! {
            biased;
            Some((second, scheduled, lateness, (kind, outcome))) = calls.next() => {
                let now = Instant::now();
                let arrival = usize::try_from((now - start).as_secs()).unwrap_or(usize::MAX);
                if let (Outcome::Answered, Some(tally)) = (&outcome, tallies.get_mut(arrival)) {
                    tally.answers[kind] += 1;
                }
                tallies[second].lateness.add(lateness);
                tallies[second].count(kind, outcome, now - scheduled);
                consume_budget().await;
            }
            () = &mut timer, if next.is_some() => {}
            else => return tallies,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Mutex;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn server_that_queues_shows_its_capacity_and_its_delay() {
        let server = Mutex::new(());
        let request = || async {
            let _turn = server.lock().await;
            sleep(Duration::from_millis(10)).await;
            (0, Outcome::Answered)
        };
        let tallies = drive(Instant::now(), vec![50, 500, 0], request).await;
        let offered: Vec<u64> = tallies.iter().map(|tally| tally.offered).collect();
        assert_eq!(offered, [50, 500, 0]);
        assert!(tallies[1..].iter().all(|tally| (90.0..=100.0).contains(&tally.goodput())));
        assert!(tallies[0].admitted[0].ms(99) < Some(15.0));
        assert!(tallies[1].admitted[0].ms(99) > Some(3900.0));
        assert!(tallies[1].lateness.ms(100) < Some(3.0));
    }
}

//! Lets an advance of the clock wait for running workers. Otherwise its next step would end the
//! leases that they have just got, and their messages would expire unhandled.
//!
//! A queue has a worker if a poll waits for it, or if it has had a receive since the advance began.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_machine::ShardId;
use tercet_queue_core::{QueueId, QueueMachine};
use tokio::time::{Instant, sleep};

use crate::service::state::QueueService;

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long a worker may take for a message. One that takes longer counts as having failed.
const PATIENCE: Duration = Duration::from_secs(2);
/// After so many failures in a row, the advance no longer waits for the workers of a queue.
const MAX_FAILURES: u32 = 10;
/// The longest wait at one step. A producer may keep the workers busy for ever.
const MAX_STEP_WAIT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
struct Counts {
    ready: u64,
    leased: u64,
    received: u64,
    acked: u64,
}

struct WatchedQueue {
    counts: Counts,
    has_worker: bool,
    /// The leases that are not waited for: those of the test itself, and of failed attempts.
    abandoned: u64,
    failures: u32,
    /// Since when its workers have had work, but have deleted no message.
    busy_since: Option<Instant>,
}

impl WatchedQueue {
    /// Returns whether its workers have something to finish.
    fn update(&mut self, counts: Counts, has_poll: bool) -> bool {
        self.has_worker |= has_poll || counts.received > self.counts.received;
        if counts.acked > self.counts.acked {
            self.failures = 0;
            self.busy_since = None;
        }

        // Leases that have ended are no longer abandoned, even if new ones have taken their place.
        let new_leases = counts.received.saturating_sub(self.counts.received);
        self.abandoned = self.abandoned.min(counts.leased.saturating_sub(new_leases));
        self.counts = counts;

        let has_work = counts.ready > 0 || counts.leased > self.abandoned;
        if !self.has_worker || !has_work || self.failures >= MAX_FAILURES {
            self.busy_since = None;
            return false;
        }

        if self.busy_since.get_or_insert_with(Instant::now).elapsed() < PATIENCE {
            return true;
        }

        // The workers have run out of time. If they have no lease either, they count as gone.
        self.has_worker = counts.leased > self.abandoned;
        self.abandoned = counts.leased;
        self.failures += 1;
        self.busy_since = None;
        false
    }
}

/// The workers during one advance.
pub(super) struct Workers(BTreeMap<(ShardId, QueueId), WatchedQueue>);

impl Workers {
    pub(super) fn new(service: &QueueService) -> Self {
        let mut workers = Self(BTreeMap::new());
        workers.update(service);
        workers
    }

    /// Waits until they have handled the messages that are due. Returns whether there were any.
    pub(super) async fn wait(&mut self, service: &QueueService) -> bool {
        let deadline = Instant::now() + MAX_STEP_WAIT;
        let mut has_waited = false;
        while self.update(service) && Instant::now() < deadline {
            has_waited = true;
            sleep(POLL_INTERVAL).await;
        }
        has_waited
    }

    /// Returns whether any worker has something to finish.
    fn update(&mut self, service: &QueueService) -> bool {
        let mut is_busy = false;
        for shard in service.node().shards() {
            for (queue, counts) in shard.with_machine(counts_of).unwrap_or_default() {
                let watched = self.0.entry((shard.id(), queue)).or_insert(WatchedQueue {
                    counts,
                    has_worker: false,
                    abandoned: counts.leased,
                    failures: 0,
                    busy_since: None,
                });
                is_busy |= watched.update(counts, service.waiters().has_any(shard.id(), queue));
            }
        }
        is_busy
    }
}

fn counts_of(machine: &QueueMachine) -> Vec<(QueueId, Counts)> {
    let queues = machine.queue_names().filter_map(|(queue, _)| {
        let status = machine.status(queue)?;
        let counts = Counts {
            ready: machine.ready(queue)?,
            leased: status.counts.leased,
            received: status.totals.received,
            acked: status.totals.acked,
        };
        Some((queue, counts))
    });
    queues.collect()
}

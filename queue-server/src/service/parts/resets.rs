//! Hides the resets of `tercet dev` from running workers, for which their queues must never be missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use tercet_proto::queue::v1::QueueAttributes;
use tokio::sync::{Mutex, RwLock};

/// Beyond this number, only those of the last reset are remembered.
const MAX_CONSUMED_QUEUES: usize = 10_000;

/// No other server ever resets.
#[derive(Default)]
pub(crate) struct Resets {
    begun: AtomicU64,
    running: RwLock<()>,
    pub(in crate::service) consumed_queues: Mutex<ConsumedQueues>,
}

/// The queues that had consumers when a reset deleted them. Such a consumer may still be running.
#[derive(Default)]
pub(in crate::service) struct ConsumedQueues {
    attributes: BTreeMap<String, QueueAttributes>,
    used_since_reset: BTreeSet<String>,
}

impl ConsumedQueues {
    pub(in crate::service) fn on_reset(&mut self, queues: Vec<(String, QueueAttributes)>) {
        if self.attributes.len() > MAX_CONSUMED_QUEUES {
            self.attributes.clear();
        }
        self.attributes.extend(queues);
        self.used_since_reset.clear();
    }

    /// The attributes of such a queue, once after each reset.
    pub(in crate::service) fn on_use(&mut self, queue: &str) -> Option<QueueAttributes> {
        let attributes = self.attributes.get(queue)?;
        self.used_since_reset.insert(queue.to_owned()).then(|| attributes.clone())
    }
}

impl Resets {
    /// New calls of SQS wait while `reset` runs.
    pub(crate) async fn run<T>(&self, reset: impl Future<Output = T>) -> T {
        let _running = self.running.write().await;
        self.begun.fetch_add(1, Ordering::SeqCst);
        reset.await
    }

    /// How many have begun.
    pub(crate) fn count(&self) -> u64 {
        self.begun.load(Ordering::SeqCst)
    }

    /// Returns how many there have been.
    pub(crate) async fn wait_until_done(&self) -> u64 {
        if self.count() == 0 {
            return 0;
        }

        let _done = self.running.read().await;
        self.count()
    }
}

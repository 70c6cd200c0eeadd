//! Hides the resets of `tercet dev` from running workers, which must never find their queues
//! missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use tercet_proto::queue::v1::QueueAttributes;
use tokio::sync::{Mutex, RwLock};

/// Above this number, only the queues of the last reset are remembered.
const MAX_CONSUMED_QUEUES: usize = 10_000;

/// The resets of a test server. On any other server their count stays 0.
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
        let is_first_use = self.used_since_reset.insert(queue.to_owned());
        if is_first_use { Some(attributes.clone()) } else { None }
    }
}

impl Resets {
    /// New calls of SQS wait while `reset` runs.
    pub(crate) async fn run<T>(&self, reset: impl Future<Output = T>) -> T {
        let _running = self.running.write().await;
        self.begun.fetch_add(1, Ordering::SeqCst);
        reset.await
    }

    /// The number of resets that have begun.
    pub(crate) fn count(&self) -> u64 {
        self.begun.load(Ordering::SeqCst)
    }

    /// Waits for a running reset, and returns the number of resets so far.
    pub(crate) async fn wait_until_done(&self) -> u64 {
        if self.count() == 0 {
            return 0;
        }

        let _done = self.running.read().await;
        self.count()
    }
}

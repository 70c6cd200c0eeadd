//! Hides the resets of `tercet dev` from running workers, for which their queues must never be missing.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::RwLock;

/// No other server ever resets.
#[derive(Default)]
pub(crate) struct Resets {
    begun: AtomicU64,
    running: RwLock<()>,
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

//! Starts a background task of a replica again after a panic. The tasks run code of the state
//! machine, such as the search for expired timers, and nobody waits for their end.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use tercet_machine::Machine;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::handle::RaftGroup;

/// The pause after a panic, which may repeat itself.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// Spawns the task that `start` returns, and another one after each panic.
pub(super) fn spawn<M: Machine, F: Future<Output = ()> + Send + 'static>(
    shard: &RaftGroup<M>,
    name: &'static str,
    start: impl Fn(RaftGroup<M>) -> F + Send + Sync + 'static,
) -> JoinHandle<()> {
    let shard = shard.clone();
    tercet_runtime::spawn(async move {
        while shard.needs_restart(name, Box::pin(start(shard.clone()))).await {}
    })
}

impl<M: Machine> RaftGroup<M> {
    /// Runs a background task of this replica. If it panics, this returns true after a pause,
    /// unless the replica has closed.
    pub async fn needs_restart(&self, name: &'static str, task: impl Future<Output = ()>) -> bool {
        // Only `apply` changes the state machine, so the panic of a task leaves it intact.
        if AssertUnwindSafe(task).catch_unwind().await.is_ok() {
            return false;
        }

        tracing::error!(shard = self.0.id.0, task = name, "a task has panicked; starting it again");
        timeout(RESTART_PAUSE, self.wait_closed()).await.is_err()
    }
}

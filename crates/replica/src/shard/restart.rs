//! Starts a background task of a replica again after a panic. The tasks run code of the state
//! machine, such as the search for expired timers, and nobody waits for their end.

use tercet_machine::Machine;
use tokio::task::JoinHandle;

use super::handle::RaftGroup;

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
        let name = format!("{name} of shard {}", self.0.id.0);
        tercet_runtime::needs_restart(&name, task).await && !*self.0.closed.borrow()
    }
}

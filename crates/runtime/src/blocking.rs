//! Runs blocking work without delaying other async tasks.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, block_in_place, spawn_blocking};

/// Runs `work` on a thread for blocking work. Fails if it panics, or if the runtime stops.
///
/// `work` must not wait for an async task. These threads are for storage; work that a client can
/// cause belongs on a [`crate::FairPool`].
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    // Only simulations use a single-threaded runtime. The work runs inline there, because another
    // thread would make the simulation nondeterministic.
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return Ok(work());
    }
    spawn_blocking(work).await
}

/// Starts `work` on a thread for blocking work, and does not wait for it. Outside a multi-threaded
/// runtime, it runs inline.
pub fn run_in_background(work: impl FnOnce() + Send + 'static) {
    match Handle::try_current() {
        Ok(runtime) if runtime.runtime_flavor() == RuntimeFlavor::MultiThread => {
            drop(runtime.spawn_blocking(work));
        }
        _ => work(),
    }
}

/// Whether this process is simulated. It then has no second thread, so blocking work cannot wait
/// for async tasks.
#[cfg(feature = "simulation")]
#[must_use]
pub fn is_simulated() -> bool {
    crate::simulation::Process::current().is_some()
}

/// Whether this process is simulated.
#[cfg(not(feature = "simulation"))]
#[must_use]
pub const fn is_simulated() -> bool {
    false
}

/// As [`run_blocking`], but `work` may wait for async tasks, except in a simulation
/// ([`is_simulated`]).
///
/// Fails if `work` panics, or if the runtime stops. In a simulation the panic reaches the caller.
pub async fn run_on_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if is_simulated() { Ok(work()) } else { spawn_blocking(work).await }
}

/// Runs blocking `work` on the current thread, after tokio has moved the other tasks of this thread
/// to another worker. That move costs as much as waking a thread.
///
/// If `work` were called directly, the task in this worker's LIFO slot would wait until `work`
/// ends, because other workers cannot steal from that slot.
pub fn run_in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(work),
        _ => work(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_work_in_place() {
        let task = tokio::spawn(async {
            run_in_place(|| {
                let (sender, receiver) = mpsc::channel();
                tokio::spawn(async move { sender.send(()) });
                receiver.recv_timeout(Duration::from_secs(30))
            })
        });
        assert_eq!(task.await.expect("no panic"), Ok(()), "the other task did not run");
    }

    #[tokio::test]
    async fn runtime_with_one_thread_runs_the_work_itself() {
        assert_eq!(run_in_place(|| 7), 7);
    }
}

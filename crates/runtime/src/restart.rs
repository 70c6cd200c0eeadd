//! Starts a background task again after a panic. Nobody waits for the end of such a task, so its
//! work would otherwise stop while the node looks healthy.
//!
//! The process does not exit instead, because the same data may make the task panic on all nodes.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// The pause after a panic, which may repeat itself.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// Runs a task, and returns whether it has panicked. In that case it logs `name`, and returns after
/// a pause.
pub async fn needs_restart(name: &str, task: impl Future<Output = ()>) -> bool {
    if AssertUnwindSafe(task).catch_unwind().await.is_ok() {
        return false;
    }

    tracing::error!(task = name, "a task has panicked; starting it again");
    sleep(RESTART_PAUSE).await;
    true
}

/// Spawns `run(state)`, and runs it again with another clone of `state` after each panic. The task
/// ends when a run returns.
pub fn spawn_restarting<S, F>(
    name: &'static str,
    state: S,
    run: impl Fn(S) -> F + Send + 'static,
) -> JoinHandle<()>
where
    S: Clone + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    crate::spawn(async move { while needs_restart(name, Box::pin(run(state.clone()))).await {} })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_task_is_started_again_after_each_panic_until_it_returns() {
        let runs = Arc::new(AtomicU32::new(0));
        let began = Instant::now();

        let task = spawn_restarting("test", Arc::clone(&runs), async |runs: Arc<AtomicU32>| {
            assert!(runs.fetch_add(1, Ordering::Relaxed) >= 2, "the first two runs panic");
        });

        task.await.expect("the third run returns");
        assert_eq!(runs.load(Ordering::Relaxed), 3);
        assert_eq!(began.elapsed(), 2 * RESTART_PAUSE);
    }
}

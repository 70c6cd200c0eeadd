//! Starts a background task again after a panic. Nobody waits for the end of such a task, so its
//! work would otherwise stop unnoticed. The node's status names the task for a while.
//!
//! The process does not exit instead, because the same data may make the task panic on all nodes.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// The pause after a panic, which may repeat itself.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// How long a panic is reported. An alert needs some minutes to fire.
const REPORT_PERIOD: Duration = Duration::from_mins(15);

/// The time of the last panic of each task in this process, by the task's name. The nodes of a
/// simulation share it, but there such a panic fails the test anyway.
static PANICS: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

/// The names of the tasks of this process that have panicked in the last 15 minutes.
#[must_use]
pub fn panicked_tasks() -> Vec<String> {
    let mut panics = PANICS.lock();
    panics.retain(|_, time| time.elapsed() < REPORT_PERIOD);
    panics.keys().cloned().collect()
}

/// Runs a task, and returns whether it has panicked. In that case it logs `name`, and returns after
/// a pause.
pub async fn needs_restart(name: &str, task: impl Future<Output = ()>) -> bool {
    if AssertUnwindSafe(task).catch_unwind().await.is_ok() {
        return false;
    }

    tracing::error!(task = name, "a task has panicked; starting it again");
    PANICS.lock().insert(name.to_owned(), Instant::now());

    sleep(RESTART_PAUSE).await;
    true
}

/// Runs `run(state)`, and again with another clone of `state` after each panic, until a run returns.
pub async fn run_restarting<S: Clone, F: Future<Output = ()>>(
    name: &str,
    state: S,
    run: impl Fn(S) -> F,
) {
    while needs_restart(name, Box::pin(run(state.clone()))).await {}
}

/// Spawns [`run_restarting`].
pub fn spawn_restarting<S, F>(
    name: &'static str,
    state: S,
    run: impl Fn(S) -> F + Send + 'static,
) -> JoinHandle<()>
where
    S: Clone + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    crate::spawn(run_restarting(name, state, run))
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

        assert_eq!(panicked_tasks(), ["test"]);
        sleep(REPORT_PERIOD).await;
        assert_eq!(panicked_tasks(), [""; 0]);
    }
}

//! Threads that serve clients, separate from those that replicate.
//!
//! A write passes through the run queues of its nodes about ten times before it is committed. In
//! one runtime, each of those steps would wait behind all requests that have arrived meanwhile.

use std::io;

use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinHandle, JoinSet};

use crate::is_simulated;

/// A second runtime. Its tasks end when it is dropped.
#[derive(Debug)]
pub struct ClientThreads {
    /// A simulated process has only one thread.
    runtime: Option<Runtime>,
}

impl ClientThreads {
    /// Starts a thread for each core. Fails if the process may open no more files.
    pub fn start() -> io::Result<Self> {
        if is_simulated() {
            return Ok(Self { runtime: None });
        }

        let runtime = Builder::new_multi_thread().thread_name("clients").enable_all().build()?;
        Ok(Self { runtime: Some(runtime) })
    }

    /// As [`crate::spawn`]. The tasks that `future` starts run on these threads too.
    pub fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        match &self.runtime {
            Some(runtime) => runtime.spawn(future),
            None => crate::spawn(future),
        }
    }

    /// Runs `future` on these threads, and cancels it if the returned future is dropped. Returns
    /// `None` if it panics.
    pub async fn run<F>(&self, future: F) -> Option<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let Some(runtime) = &self.runtime else { return Some(future.await) };

        let mut task = JoinSet::new();
        task.spawn_on(future, runtime.handle());
        task.join_next().await?.ok()
    }
}

impl Drop for ClientThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_client_that_keeps_its_thread_busy_delays_no_task_of_the_caller() {
        let threads = ClientThreads::start().expect("threads can be started");
        let (sender, receiver) = mpsc::channel();

        let client = threads.spawn(async move { receiver.recv_timeout(Duration::from_secs(30)) });
        tokio::spawn(async move { sender.send(()) });

        assert_eq!(client.await.expect("no panic"), Ok(()));
    }
}

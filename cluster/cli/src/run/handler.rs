//! What an event is given to: a process, or an HTTP service.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::runtime::{Function, Runtime};
use crate::http_client::HttpTarget;
use crate::limits::HANDLER_START_TIMEOUT;

/// Handles one event at a time.
pub(super) enum Handler {
    Process {
        function: Arc<Function>,
        runtime: Option<Box<Runtime>>,
    },
    /// It is probed at the start, and after a request that got no response.
    Service {
        target: HttpTarget,
        has_answered: bool,
    },
}

impl Handler {
    /// Waits until it can take an event. A process that has ended is started again.
    pub(super) async fn prepare(&mut self) -> Result<(), String> {
        let (function, runtime) = match self {
            Self::Process { function, runtime } => (function, runtime),
            Self::Service { has_answered: true, .. } => return Ok(()),
            Self::Service { target, has_answered } => {
                let probed = timeout(HANDLER_START_TIMEOUT, target.probe()).await;
                probed.map_err(|_| "it accepts no connection")??;
                *has_answered = true;
                return Ok(());
            }
        };
        if let Some(running) = runtime
            && running.wait_until_idle().await.is_ok()
        {
            return Ok(());
        }
        *runtime = None;
        let started = runtime.insert(Box::new(Runtime::start(function).await?));
        started.wait_until_idle().await
    }

    /// Returns the response to an event, or why there is none.
    pub(super) async fn invoke(&mut self, event: Bytes, limit: Duration) -> Result<Bytes, String> {
        // The process may have ended while the worker was waiting for messages.
        self.prepare().await?;
        let timed_out = || format!("it has timed out after {}", humantime::format_duration(limit));
        match self {
            Self::Service { target, has_answered } => {
                *has_answered = false;
                let response = timeout(limit, target.post(event)).await.map_err(|_| timed_out())?;
                let (status, body) = response?;
                *has_answered = true;
                status
                    .is_success()
                    .then_some(body)
                    .ok_or_else(|| format!("it has answered {status}"))
            }
            Self::Process { runtime, .. } => {
                let running = runtime.as_mut().expect("it is prepared");
                let Ok(result) = timeout(limit, running.invoke(event, limit)).await else {
                    *runtime = None;
                    return Err(timed_out());
                };
                result
            }
        }
    }

    pub(super) async fn stop(self) {
        if let Self::Process { runtime: Some(runtime), .. } = self {
            runtime.stop().await;
        }
    }
}

//! What an event is given to: a process, or an HTTP service.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Response;
use bytes::Bytes;
use serde_json::Value;
use tokio::time::{Instant, timeout};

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
        let timed_out =
            move || format!("it has timed out after {}", humantime::format_duration(limit));

        // The process may have ended while the worker was waiting for messages. Their leases already run,
        // so its start counts towards the limit.
        let began = Instant::now();
        timeout(limit, self.prepare()).await.map_err(|_| timed_out())??;
        let limit = limit.saturating_sub(began.elapsed());

        match self {
            Self::Service { target, has_answered } => {
                *has_answered = false;
                let response = timeout(limit, target.send(axum::http::Method::POST, event))
                    .await
                    .map_err(|_| timed_out())?;
                let response = response?;
                *has_answered = true;
                outcome_of(response)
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

/// Lambda's Invoke reports an exception with the status 200 and a header. The emulator in AWS's container
/// images omits the header, and reports a timeout as plain text.
fn outcome_of(response: Response<Bytes>) -> Result<Bytes, String> {
    let (head, body) = response.into_parts();
    if !head.status.is_success() {
        return Err(format!("it has answered {}", head.status));
    }

    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    if head.headers.contains_key("x-amz-function-error")
        || json["errorMessage"].is_string()
        || body.starts_with(b"Task timed out after")
    {
        return Err(format!("it has reported an error: {:.300}", String::from_utf8_lossy(&body)));
    }
    Ok(body)
}

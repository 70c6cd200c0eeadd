//! What an event is given to: a process, or an HTTP service.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{Method, Response};
use bytes::Bytes;
use serde_json::Value;
use tokio::time::{Instant, timeout};

use super::error::HandlerError;
use super::runtime::{Function, Runtime};
use crate::http_client::HttpTarget;
use crate::limits::HANDLER_START_TIMEOUT;

/// Handles one event at a time.
pub(super) enum Handler {
    Process {
        function: Arc<Function>,
        runtime: Option<Box<Runtime>>,
    },
    /// An HTTP service. It is probed at the start, and after a request that got no response.
    Service {
        target: HttpTarget,
        has_answered: bool,
    },
}

impl Handler {
    /// Waits until it can take an event. A process that has ended is started again.
    pub(super) async fn prepare(&mut self) -> Result<(), HandlerError> {
        let (function, runtime) = match self {
            Self::Process { function, runtime } => (function, runtime),
            Self::Service { has_answered: true, .. } => return Ok(()),
            Self::Service { target, has_answered } => {
                let Ok(probed) = timeout(HANDLER_START_TIMEOUT, target.probe()).await else {
                    return Err(HandlerError::NoConnection);
                };
                probed?;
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

    /// Returns the response to an event, or why there is none within `limit`.
    pub(super) async fn invoke(
        &mut self,
        event: Bytes,
        limit: Duration,
    ) -> Result<Bytes, HandlerError> {
        // The process may have ended while the worker was waiting for messages. Their leases
        // already run, so its start counts towards the limit.
        let began = Instant::now();
        let Ok(prepared) = timeout(limit, self.prepare()).await else {
            return Err(HandlerError::TimedOut(limit));
        };
        prepared?;
        let time_left = limit.saturating_sub(began.elapsed());

        match self {
            Self::Service { target, has_answered } => {
                *has_answered = false;
                let Ok(response) = timeout(time_left, target.send(Method::POST, event)).await
                else {
                    return Err(HandlerError::TimedOut(limit));
                };
                let response = response?;
                *has_answered = true;
                outcome_of(response)
            }
            Self::Process { runtime, .. } => {
                let running = runtime.as_mut().expect("it is prepared");
                let Ok(result) = timeout(time_left, running.invoke(event, time_left)).await else {
                    // This kills the process.
                    *runtime = None;
                    return Err(HandlerError::TimedOut(limit));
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

/// Lambda's Invoke reports an exception with the status 200 and a header. The emulator in AWS's
/// container images omits the header, and reports a timeout as plain text.
fn outcome_of(response: Response<Bytes>) -> Result<Bytes, HandlerError> {
    let (head, body) = response.into_parts();
    if !head.status.is_success() {
        return Err(HandlerError::Status(head.status));
    }

    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    if head.headers.contains_key("x-amz-function-error")
        || json["errorMessage"].is_string()
        || body.starts_with(b"Task timed out after")
    {
        return Err(HandlerError::ErrorResponse(body));
    }
    Ok(body)
}

//! What SQS does with a call that the service does not admit at once.
//!
//! Many workers exit when a receive or a delete is refused, and only workers can drain a backlog.
//! So their calls wait for admission instead. A waiting call stays charged to its key pair's
//! budget, which limits the number of such calls.

use std::time::Duration;

use futures::FutureExt as _;
use tercet_net::BudgetPermit;
use tercet_queue_directory::Permission;
use tokio::time::{Instant, sleep};

use super::actions::SqsCall;
use super::errors::{SqsError, SqsErrorKind, SqsResult};
use super::receive::ReceiveParams;
use super::request::EncodedParams;
use crate::service::{CallClass, OVERLOADED, QueueService, Throttled};

/// How long a delete or a change of visibility waits. SDKs time out after 30 s or more.
const MAX_SETTLE_WAIT: Duration = Duration::from_secs(15);
/// How long a short poll waits.
const SHORT_POLL_WAIT: Duration = Duration::from_secs(1);

impl SqsCall<'_> {
    /// Returns the request once the call is admitted, or `None` for a receive that must return no
    /// messages.
    /// Errors: `RequestThrottled`, and those of an invalid receive.
    pub(super) async fn throttle(
        &mut self,
        params: EncodedParams,
        permit: BudgetPermit,
    ) -> SqsResult<Option<(EncodedParams, BudgetPermit)>> {
        let class = CallClass::of_action(self.action);

        if class == CallClass::Other {
            return match self.service.admit(self.caller, class).await {
                Ok(()) => Ok(Some((params, permit))),
                Err(Throttled::OverRateLimit(error)) => Err(error.into()),
                Err(Throttled::Overloaded) => {
                    // The refusal is delayed. Free the key pair's budget first, because its deletes
                    // need it.
                    drop((params, permit));
                    Err(paced_refusal(self.service, self.caller.name()).await)
                }
            };
        }

        if self.service.try_admit(self.caller, class).await {
            return Ok(Some((params, permit)));
        }

        let began = Instant::now();
        let is_admitted = self.wait_as_consumer(class, &params).boxed().await?;
        self.throttled_for = began.elapsed();
        if is_admitted { Ok(Some((params, permit))) } else { Ok(None) }
    }

    /// Waits for the admission of a receive, a delete or a change of visibility. Returns whether it
    /// came in time.
    async fn wait_as_consumer(&self, class: CallClass, params: &EncodedParams) -> SqsResult<bool> {
        let max_wait = if class == CallClass::Receive {
            self.poll_time(params).await
        } else {
            Ok(MAX_SETTLE_WAIT)
        };
        if max_wait.is_err() {
            // Invalid calls must not get around the limit.
            sleep(SHORT_POLL_WAIT).await;
        }
        let deadline = Instant::now() + max_wait?;

        let is_admitted = tokio::select! {
            biased;
            is_admitted = self.service.wait_for_admission(self.caller, class, deadline) => is_admitted,
            // A node that is shutting down still deletes the messages that its workers have
            // processed.
            () = self.service.node().shutdown().closing() => class == CallClass::Settle,
        };

        if !is_admitted && class == CallClass::Settle {
            let text =
                "the key pair is over its rate limit, or the server is overloaded; retry later";
            return Err(SqsErrorKind::RequestThrottled.because(text));
        }
        Ok(is_admitted)
    }

    async fn poll_time(&self, params: &EncodedParams) -> SqsResult<Duration> {
        let params: ReceiveParams = params.clone().decode()?;
        let queue = self.queue_name(params.queue_url.as_deref())?;
        self.authorize(Permission::Receive, queue).await?;

        let wait_ms = params.wait_ms()?.or_else(|| self.default_wait_ms(queue)).unwrap_or(0);
        Ok(SHORT_POLL_WAIT.max(Duration::from_millis(wait_ms.into())))
    }
}

/// Returns [`shed_error`] after a delay, so that `caller` cannot retry in a tight loop. The call
/// must be in the log already; `QueueService::admit` logs the calls that it sheds.
pub(super) async fn paced_refusal(service: &QueueService, caller: &str) -> SqsError {
    service.load_shedder().delay_refusal(caller).boxed().await;
    SqsError { is_logged: true, ..shed_error() }
}

/// The error for a call that was shed.
pub(super) fn shed_error() -> SqsError {
    SqsErrorKind::RequestThrottled.because(OVERLOADED)
}

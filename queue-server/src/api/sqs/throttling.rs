//! What SQS does with a call that the service does not admit at once.
//!
//! Many workers stop for good at a refused receive or delete, and only workers can end a backlog. So their
//! calls wait for a turn. A waiting call stays charged to its key pair's budget, which bounds their number.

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
    /// Returns the request when the call may run, and `None` for a receive that has to end empty.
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
                    // Sends that wait for their refusal must leave the key pair's budget to its deletes.
                    drop((params, permit));
                    Err(paced_refusal(self.service, self.caller.name()).await)
                }
            };
        }

        if self.service.try_admit(self.caller, class).await {
            return Ok(Some((params, permit)));
        }

        let began = Instant::now();
        let has_turn = self.wait_as_consumer(class, &params).boxed().await?;
        self.throttled_for = began.elapsed();
        Ok(has_turn.then_some((params, permit)))
    }

    async fn wait_as_consumer(&self, class: CallClass, params: &EncodedParams) -> SqsResult<bool> {
        let max_wait =
            if class == CallClass::Receive { self.poll_time(params) } else { Ok(MAX_SETTLE_WAIT) };
        if max_wait.is_err() {
            // Invalid calls must not get around the limit.
            sleep(SHORT_POLL_WAIT).await;
        }
        let deadline = Instant::now() + max_wait?;

        let has_turn = tokio::select! {
            biased;
            has_turn = self.service.wait_for_admission(self.caller, class, deadline) => has_turn,
            // A node that stops still deletes what its workers have done.
            () = self.service.node().shutdown().closing() => class == CallClass::Settle,
        };

        if !has_turn && class == CallClass::Settle {
            let text =
                "the key pair is over its rate limit, or the server is overloaded; retry later";
            return Err(SqsErrorKind::RequestThrottled.because(text));
        }
        Ok(has_turn)
    }

    fn poll_time(&self, params: &EncodedParams) -> SqsResult<Duration> {
        let params: ReceiveParams = params.clone().decode()?;
        let queue = self.queue_name(params.queue_url.as_deref())?;
        self.authorize(Permission::Receive, queue)?;

        let wait_ms = params.wait_ms()?.or_else(|| self.default_wait_ms(queue)).unwrap_or(0);
        Ok(SHORT_POLL_WAIT.max(Duration::from_millis(wait_ms.into())))
    }
}

/// The error for a call that was shed, once it is its turn among the refusals of `caller`.
pub(super) async fn paced_refusal(service: &QueueService, caller: &str) -> SqsError {
    service.load_shedder().hold_refusal(caller).boxed().await;
    SqsErrorKind::RequestThrottled.because(OVERLOADED)
}

//! Applies a key pair's rate limit and the node's load shedding to an authenticated call.
//!
//! Many workers stop for good at a refused receive or delete, and only workers can end a backlog. So their
//! calls wait for a turn. A waiting call stays charged to its key pair's budget, which bounds their number.

use std::time::Duration;

use futures::FutureExt as _;
use tercet_net::BudgetPermit;
use tercet_queue_directory::Permission;
use tokio::time::{Instant, sleep, sleep_until};

use super::actions::SqsCall;
use super::errors::{SqsErrorKind, SqsResult};
use super::receive::ReceiveParams;
use super::request::EncodedParams;
use crate::service::{CallClass, OVERLOADED};

/// How long a delete or a change of visibility waits. SDKs time out after 30 s or more.
const MAX_SETTLE_WAIT: Duration = Duration::from_secs(15);
/// How long a short poll waits. No receive reserves a later turn, so deletes never wait for many of them.
const SHORT_POLL_WAIT: Duration = Duration::from_secs(1);
/// The first and the longest pause of a call that has no turn yet.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(2);

impl SqsCall<'_> {
    /// Returns the request when the call may run, and `None` for a receive that has to end empty.
    /// Errors: `RequestThrottled`, and those of an invalid receive.
    pub(super) async fn throttle(
        &mut self,
        params: EncodedParams,
        permit: BudgetPermit,
    ) -> SqsResult<Option<(EncodedParams, BudgetPermit)>> {
        let shedder = self.service.load_shedder();
        let class = CallClass::of_action(self.action);

        if class == CallClass::Other {
            self.caller.count_call()?;
            // In the JSON protocol the action is known earlier, and the call was shed there.
            if matches!(params, EncodedParams::Query(_)) && shedder.sheds(self.caller.name(), class)
            {
                // Held sends must leave the key pair's budget to its deletes.
                drop((params, permit));
                shedder.hold_refusal(self.caller.name()).boxed().await;
                return Err(SqsErrorKind::RequestThrottled.because(OVERLOADED));
            }
            return Ok(Some((params, permit)));
        }

        let is_shed = shedder.sheds(self.caller.name(), class);
        if !is_shed && self.caller.take_turn(Duration::ZERO).await {
            return Ok(Some((params, permit)));
        }

        shedder.count_delayed_call();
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
            has_turn = self.wait_for_turn(class, deadline) => has_turn,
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

    async fn wait_for_turn(&self, class: CallClass, deadline: Instant) -> bool {
        let mut pause = FIRST_PAUSE;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let max_wait =
                if class == CallClass::Receive { left.min(SHORT_POLL_WAIT) } else { left };
            if !self.service.load_shedder().is_overloaded(self.caller.name(), class)
                && self.caller.take_turn(max_wait).await
            {
                return true;
            }
            if left.is_zero() {
                return false;
            }

            let jittered = pause.mul_f64(rand::random_range(0.5..1.0));
            sleep_until(deadline.min(Instant::now() + jittered)).await;
            pause = MAX_PAUSE.min(pause * 2);
        }
    }
}

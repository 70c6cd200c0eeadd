//! Admission control: whether an authenticated call may run now. Each protocol asks once for each
//! call.
//!
//! A call is refused if its caller overloads the node, or is over its rate limit. Only consumers
//! can drain a backlog, so their calls are delayed instead, where possible.

use std::time::Duration;

use tercet_telemetry::FailedCall;
use tokio::time::{Instant, sleep_until};

use crate::service::access::caller::{Caller, Origin};
use crate::service::error::ServiceError;
use crate::service::parts::load_shedding::{CallClass, OVERLOADED};
use crate::service::state::QueueService;

/// The longest that a consumer's call waits for its turn. It is well below the shortest timeout of
/// a client's attempt.
const MAX_TURN_WAIT: Duration = Duration::from_secs(2);
/// A receive reserves no turn that is further away than this, so deletes never queue behind many
/// receives.
const MAX_RECEIVE_TURN_WAIT: Duration = Duration::from_secs(1);
/// The first and the longest backoff of a call that has no turn yet.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// When a client may try a call again that was shed.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Why a call was not admitted.
#[derive(Debug)]
pub(crate) enum Throttled {
    Overloaded,
    OverRateLimit(ServiceError),
}

impl From<Throttled> for ServiceError {
    fn from(throttled: Throttled) -> Self {
        match throttled {
            Throttled::Overloaded => {
                Self::RateLimited { text: OVERLOADED.to_owned(), retry_after: RETRY_AFTER }
            }
            Throttled::OverRateLimit(error) => error,
        }
    }
}

impl QueueService {
    /// Admits a call, and counts it against the rate limit. A consumer's call waits briefly for its
    /// turn, so that a producer with the same key pair cannot starve it.
    pub(crate) async fn admit(&self, caller: &Caller, class: CallClass) -> Result<(), Throttled> {
        if self.load_shedder().sheds(caller.name(), class) {
            let Origin { request_id: id, protocol: operation, .. } = caller.origin;
            FailedCall { id, operation, queue: None, cause: &OVERLOADED, is_fault: false }.log();
            return Err(Throttled::Overloaded);
        }

        let is_of_consumer =
            matches!(class, CallClass::Receive | CallClass::Settle | CallClass::Stream);
        if is_of_consumer && caller.take_turn(MAX_TURN_WAIT).await {
            return Ok(());
        }
        caller.count_call().map_err(Throttled::OverRateLimit)
    }

    /// As [`Self::admit`], for a consumer that must not be refused. If this returns `false`, call
    /// [`Self::wait_for_admission`].
    pub(crate) async fn try_admit(&self, caller: &Caller, class: CallClass) -> bool {
        !self.load_shedder().sheds(caller.name(), class) && caller.take_turn(Duration::ZERO).await
    }

    /// Returns whether a consumer's call is admitted before `deadline`.
    pub(crate) async fn wait_for_admission(
        &self,
        caller: &Caller,
        class: CallClass,
        deadline: Instant,
    ) -> bool {
        self.load_shedder().count_delayed_call();

        let mut pause = FIRST_PAUSE;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let max_wait =
                if class == CallClass::Receive { left.min(MAX_RECEIVE_TURN_WAIT) } else { left };
            if !self.load_shedder().is_overloaded(caller.name(), class)
                && caller.take_turn(max_wait).await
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

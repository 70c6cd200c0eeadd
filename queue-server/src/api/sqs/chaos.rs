//! `tercet dev --chaos`: does on purpose what SQS is allowed to do, and Tercet normally does not.
//!
//! The choices come from one seeded generator, so the same calls in the same order meet the same
//! events. FIFO queues keep their guarantees, so their calls can only fail. Duplicates are injected
//! by the service, not here.
//!
//! Source: "Amazon SQS at-least-once delivery" and "Amazon SQS short and long polling" in the SQS
//! Developer Guide.

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tercet_proto::queue::v1::{Message, ReceiveRequest};
use tercet_queue_core::is_fifo;

use super::actions::{ActionFuture, SqsCall};
use super::errors::{SqsErrorKind, SqsResult};
use super::response::EncodedResponse;
use crate::service::{self, ServiceResult};

/// On average, one in this many short polls is empty.
const EMPTY_POLL_ODDS: u32 = 4;
/// On average, one in this many calls fails.
const FAILURE_ODDS: u32 = 20;
/// A receive chooses among the messages that it asks for, and this many after them.
const REORDERED_MESSAGES: u32 = 5;

/// How a call fails.
#[derive(Clone, Copy)]
enum Failure {
    Throttled,
    Unavailable,
    /// The call is applied, but its response is an error.
    Internal,
}

/// The chaos of one server.
pub(crate) struct Chaos {
    seed: u64,
    rng: Mutex<StdRng>,
}

impl Chaos {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, rng: Mutex::new(StdRng::seed_from_u64(seed)) }
    }

    /// Resets the generator to its seed.
    pub(crate) fn restart(&self) {
        *self.rng.lock() = StdRng::seed_from_u64(self.seed);
    }

    fn happens(&self, odds: u32) -> bool {
        self.rng.lock().random_ratio(1, odds)
    }

    /// Runs an action, or injects a failure. Only the first attempt of an AWS SDK can fail, so code
    /// that relies on the SDK's retries passes with every seed. Clients without an SDK, such as
    /// Celery's pollers, never retry, and get no failures.
    pub(super) async fn run(
        &self,
        call: &SqsCall<'_>,
        action: ActionFuture<'_>,
    ) -> SqsResult<EncodedResponse> {
        let is_receive = call.action == "ReceiveMessage";
        let prefixes = ["SendMessage", "DeleteMessage", "ChangeMessageVisibility", "Publish"];
        let is_about_messages =
            is_receive || prefixes.iter().any(|prefix| call.action.starts_with(prefix));
        if !is_about_messages || !call.is_first_attempt() || !self.happens(FAILURE_ODDS) {
            return action.await;
        }

        let failures = [Failure::Throttled, Failure::Unavailable, Failure::Internal];
        let failure = failures.choose(&mut *self.rng.lock()).copied();
        let kind = match failure {
            Some(Failure::Throttled) => SqsErrorKind::RequestThrottled,
            Some(Failure::Internal) if !is_receive => {
                action.await?;
                SqsErrorKind::InternalFailure
            }
            _ => SqsErrorKind::ServiceUnavailable,
        };
        Err(kind.because("This failure comes from tercet dev --chaos. Try again."))
    }

    /// A receive that may return no messages, or return them out of order.
    pub(super) async fn receive(
        &self,
        call: &SqsCall<'_>,
        mut request: ReceiveRequest,
        is_short_poll: bool,
    ) -> ServiceResult<Vec<Message>> {
        let queue = request.queue.clone();
        let attributes = match service::local_attributes(call.service, &queue) {
            Some(attributes) if !is_fifo(&queue) => attributes,
            _ => return call.receive_with_retries(|| request.clone()).await,
        };
        if is_short_poll && self.happens(EMPTY_POLL_ODDS) {
            return Ok(Vec::new());
        }

        let wanted = request.max_messages as usize;
        // To reorder, receive more messages than wanted and put the surplus back. That needs a
        // lease, and the surplus would count against a rate limit.
        let has_lease = request.lease_ms.unwrap_or(attributes.visibility_timeout_s.into()) > 0;
        let tenant_rates = attributes.tenants.values().filter_map(|limits| limits.max_rate);
        let mut rates = tenant_rates.chain([attributes.max_rate, attributes.tenant_max_rate]);
        if has_lease && rates.all(|rate| rate.count == 0) {
            request.max_messages += REORDERED_MESSAGES;
        }

        // The service returns the messages in a random order, so any of them may be the surplus.
        let mut messages = call.receive_with_retries(|| request.clone()).await?;
        if messages.len() > wanted {
            let surplus = messages.drain(wanted..).map(|message| message.delivery_number).collect();
            service::undo_receives(call.service, queue, surplus).await?;
        }
        Ok(messages)
    }
}

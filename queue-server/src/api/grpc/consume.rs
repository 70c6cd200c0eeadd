//! The `Consume` rpc streams messages to a client. For flow control the client grants *credits*,
//! each of which allows the server to send one message.
//!
//! ```text
//!  client ──{queue, credits}──> receive(min(credits, batch)), one at a time ──> messages ──> client
//!         ──{credits} ────────────────^
//! ```
//!
//! Messages return to the queue if the stream ends before its client has read them.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use tercet_machine::Count as _;
use tercet_net::{Budget, RequestMessages};
use tercet_proto::limits::MAX_MESSAGES_PER_CALL;
use tercet_proto::queue::v1::{ConsumeReply, ConsumeRequest, ReceiveRequest};
use tercet_queue_core::is_queue_name;
use tercet_queue_directory::Permission;
use tonic::{Code, Status};

use super::response_buffer::{ReplySender, SendFailure, reply_bytes, reply_stream};
use super::routing::Routing;
use crate::api::budget::message_error_status;
use crate::service::ensure_honoured;
use crate::service::{
    self, Caller, QueueService, RequiredPermission, ServiceError, ServiceRefusal, ServiceResult,
    Undelivered,
};

/// Maximum unused credits on one stream.
const MAX_CREDITS: u32 = 10_000;
/// How long one receive waits. The caller's permission is checked again after each receive.
const RECEIVE_WAIT_MS: u32 = 1_000;
/// Replies that are buffered for a client that does not read.
const MAX_BUFFERED_REPLIES: usize = 2;
/// Backoff while the memory budget for responses is exhausted. It doubles from the minimum to the
/// maximum.
const MIN_BUDGET_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BUDGET_BACKOFF: Duration = Duration::from_secs(2);

/// The settings from the first request, and the unused credits.
struct Consumer {
    service: QueueService,
    caller: Caller,
    routing: Routing,
    queue: String,
    lease_ms: Option<u64>,
    credits: u32,
}

/// Opens the stream. Errors: the first request is missing, or grants too many credits, or the queue
/// does not exist, or the client is redirected.
pub(super) async fn consume(
    service: QueueService,
    caller: Caller,
    routing: Routing,
    budget: &Budget,
    mut requests: RequestMessages,
) -> Result<BoxStream<'static, Result<ConsumeReply, Status>>, Status> {
    let first = next_request(&mut requests).await?.unwrap_or_default();
    let ConsumeRequest { queue, credits, lease_ms } = first;
    if !is_queue_name(&queue) {
        caller.authorize("Consume", &RequiredPermission::one(Permission::Receive, &queue))?;
        return Err(ServiceError::from(ServiceRefusal::QueueNotFound).into());
    }

    let mut consumer = Consumer { service, caller, routing, queue, lease_ms, credits: 0 };
    consumer.authorize()?;
    match routing {
        Routing::Forward => service::check_queue_exists(&consumer.service, &consumer.queue).await?,
        Routing::Redirect => {
            service::check_local_leader(&consumer.service, &consumer.queue).await?;
        }
    }
    consumer.grant(credits)?;

    let (mut replies, stream) = reply_stream(budget, MAX_BUFFERED_REPLIES);
    tercet_runtime::spawn(async move {
        if let Err(status) = consumer.serve(requests, &mut replies).await {
            replies.end(for_open_stream(status)).await;
        }
    });

    let replies = stream.map(|item| {
        item.map(|messages: Undelivered| ConsumeReply { messages: messages.deliver() })
    });
    Ok(replies.boxed())
}

/// Turns an authentication failure on an open stream into a retryable error. A stream can outlive
/// the credentials with which it was opened, and its client may have newer ones by now. If not, its
/// retry is refused.
fn for_open_stream(status: Status) -> Status {
    if status.code() != Code::Unauthenticated {
        return status;
    }
    ServiceError::not_applied("the credentials of this stream have ended; open it again").into()
}

async fn next_request(requests: &mut RequestMessages) -> Result<Option<ConsumeRequest>, Status> {
    let Some(message) = requests.next().await else { return Ok(None) };
    let message = message.map_err(message_error_status)?;
    message.check_fields().map_err(message_error_status)?;

    let (request, _permit) =
        message.decode().map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(Some(request))
}

impl Consumer {
    fn authorize(&self) -> ServiceResult<()> {
        self.caller.authorize("Consume", &RequiredPermission::one(Permission::Receive, &self.queue))
    }

    fn grant(&mut self, credits: u32) -> ServiceResult<()> {
        // The client chooses `credits`, so the sum could overflow.
        let sum = self.credits.saturating_add(credits);
        if sum > MAX_CREDITS {
            return Err(ServiceRefusal::TooManyCredits.into());
        }
        self.credits = sum;
        Ok(())
    }

    fn grant_more(&mut self, request: &ConsumeRequest) -> ServiceResult<()> {
        let is_unchanged = (request.queue.is_empty() || request.queue == self.queue)
            && request.lease_ms.is_none_or(|lease_ms| Some(lease_ms) == self.lease_ms);
        ensure_honoured(is_unchanged, "only the first request sets queue and lease_ms")?;
        self.grant(request.credits)
    }

    /// A receive for as many messages as the credits allow.
    fn next_receive(&self) -> ReceiveRequest {
        let batch = u32::try_from(MAX_MESSAGES_PER_CALL).unwrap_or(u32::MAX);
        ReceiveRequest {
            queue: self.queue.clone(),
            max_messages: self.credits.min(batch),
            wait_ms: Some(RECEIVE_WAIT_MS),
            lease_ms: self.lease_ms,
            ..ReceiveRequest::default()
        }
    }

    /// Serves until the client disconnects, or has closed its side and has no credit left. An error
    /// ends the stream.
    async fn serve(
        mut self,
        mut requests: RequestMessages,
        replies: &mut ReplySender<Undelivered>,
    ) -> Result<(), Status> {
        let mut backoff = MIN_BUDGET_BACKOFF;
        // False once the client has closed its side of the stream.
        let mut may_grant = true;
        loop {
            while self.credits == 0 {
                match next_request(&mut requests).await? {
                    Some(request) => self.grant_more(&request)?,
                    None => return Ok(()),
                }
            }

            let receive = self.next_receive();
            let service = self.service.clone();
            let caller = self.caller.clone();
            let mut received = std::pin::pin!(self.routing.call(&service, &caller, receive));

            // More credits may arrive while the receive waits.
            let messages = loop {
                tokio::select! {
                    reply = &mut received => break reply?.messages,
                    // Dropping the receive cancels it.
                    () = replies.closed() => return Ok(()),
                    request = next_request(&mut requests), if may_grant => match request {
                        Ok(Some(request)) => self.grant_more(&request)?,
                        Ok(None) => may_grant = false,
                        Err(status) => return Err(status),
                    },
                }
            };

            let count = u32::try_from(messages.len()).unwrap_or(u32::MAX);
            let bytes = reply_bytes(&messages);
            let messages = Undelivered::new(&self.service, self.queue.clone(), messages);

            // The key pair may have been revoked meanwhile.
            self.authorize()?;
            if replies.is_closed() {
                return Ok(());
            }
            if count == 0 {
                // Receives no longer wait at a closing node. The client continues at another one.
                self.service.check_not_closing()?;
                continue;
            }

            match requests.read_during(replies.send(messages, bytes)).await {
                Ok(()) => {
                    self.credits.decrease(count);
                    backoff = MIN_BUDGET_BACKOFF;
                }
                Err(SendFailure::Disconnected) => return Ok(()),
                Err(SendFailure::BudgetExhausted(messages)) => {
                    // The messages return to the queue, for other consumers.
                    drop(messages);
                    requests.read_during(tokio::time::sleep(backoff)).await;
                    backoff = MAX_BUDGET_BACKOFF.min(backoff * 2);
                }
            }
        }
    }
}

//! Calls that search, trace, rewind and redrive messages, and calls for half messages.
//!
//! A rewind makes acknowledged messages visible again. A redrive moves messages out of a queue,
//! usually from a dead-letter queue back to their source. A half message is a transactional
//! message: it becomes visible when its producer commits it.

use std::time::Duration;

use bytes::Bytes;
use tercet_proto::limits::MAX_WAIT_MS;
use tercet_proto::queue::v1::{
    ChangeMessagesRequest, ConfirmHalfRequest, ExplainReply, ExplainRequest, FindMessageRequest,
    GetRedriveReply, GetRedriveRequest, HalfResult, InspectQueueReply, InspectQueueRequest,
    ListDeadLetterSourcesRequest, ListEventsReply, ListEventsRequest, Message, MessageResult,
    RewindRequest, SearchReply, SearchRequest, StartRedriveRequest, StopRedriveRequest, TailReply,
    TailRequest, TakeTransactionChecksRequest,
};
use tokio::time::Instant;

use crate::client::Client;
use crate::error::Error;
use crate::retry_loop::CallTarget;

/// The page size for listing the sources of a dead-letter queue.
const SOURCES_PER_PAGE: u32 = 1000;

impl Client {
    /// Commits half messages or rolls them back. Returns one result for each id, in order.
    ///
    /// Errors: `Refused` if no message was confirmed.
    pub async fn confirm_half(
        &self,
        queue: &str,
        ids: &[u64],
        commit: bool,
    ) -> Result<Vec<HalfResult>, Error> {
        let call = ConfirmHalfRequest {
            request: None,
            queue: queue.to_owned(),
            ids: ids.to_vec(),
            commit,
        };
        Ok(self.run(call, CallTarget::Queue(queue)).await?.results)
    }

    /// Returns half messages that were neither committed nor rolled back in time, so that the
    /// producer can decide them. The result is empty if none became due during the wait. Each
    /// message is returned once per check interval.
    ///
    /// Errors: `Refused`, if the queue does not exist or is not transactional, or if `max_messages`
    /// is out of range.
    pub async fn take_transaction_checks(
        &self,
        queue: &str,
        max_messages: u32,
        wait: Duration,
    ) -> Result<Vec<Message>, Error> {
        let wait = wait.min(Duration::from_millis(u64::from(MAX_WAIT_MS)));
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(MAX_WAIT_MS);
        let call = TakeTransactionChecksRequest {
            request: None,
            queue: queue.to_owned(),
            max_messages,
            wait_ms,
        };

        let until = Instant::now() + wait;
        let reply = self.poll(call, queue, until, None, |reply| reply.messages.is_empty()).await?;
        Ok(reply.messages)
    }

    /// Returns a page of matching messages. `request.after` is the cursor of the previous page, or
    /// empty for the first page.
    ///
    /// Errors: `Refused`, if the queue does not exist, or if the filter, the cursor or the limit is
    /// invalid.
    pub async fn search(&self, request: SearchRequest) -> Result<SearchReply, Error> {
        let queue = request.queue.clone();
        self.run(request, CallTarget::Queue(&queue)).await
    }

    /// The location and the history of a message.
    ///
    /// Errors: `Refused`, if the queue does not exist.
    pub async fn explain(&self, queue: &str, id: u64) -> Result<ExplainReply, Error> {
        self.run(ExplainRequest { queue: queue.to_owned(), id }, CallTarget::Queue(queue)).await
    }

    /// Finds the queue that has a message. If the message is gone, finds a queue that has traced
    /// it. Only the queues that the key pair may manage are searched.
    ///
    /// Errors: only those that every call has; see [`Error`]. A message that is not found is
    /// `None`.
    pub async fn find_message(&self, id: u64) -> Result<Option<String>, Error> {
        let reply = self.run(FindMessageRequest { id, scope: None }, CallTarget::Anywhere).await?;
        Ok(if reply.queue.is_empty() { None } else { Some(reply.queue) })
    }

    /// Returns the messages that consumers have received since the previous call. `after` is the
    /// cursor from the reply to that call, or empty for the first call.
    ///
    /// Errors: `Refused`, if the queue does not exist, or if the cursor is invalid.
    pub async fn tail(&self, queue: &str, after: Bytes) -> Result<TailReply, Error> {
        self.run(TailRequest { queue: queue.to_owned(), after }, CallTarget::Queue(queue)).await
    }

    /// Reports why the messages of a queue are waiting, who its consumers and tenants are, and what
    /// happened in the last 24 hours.
    ///
    /// Errors: `Refused`, if the queue does not exist.
    pub async fn inspect_queue(&self, queue: &str) -> Result<InspectQueueReply, Error> {
        let call = InspectQueueRequest { queue: queue.to_owned(), measure_bytes: false };
        self.run(call, CallTarget::Queue(queue)).await
    }

    /// As [`Self::inspect_queue`], with the bytes that its messages take. This can take a second.
    ///
    /// Errors: as for [`Self::inspect_queue`].
    pub async fn measure_queue(&self, queue: &str) -> Result<InspectQueueReply, Error> {
        let call = InspectQueueRequest { queue: queue.to_owned(), measure_bytes: true };
        self.run(call, CallTarget::Queue(queue)).await
    }

    /// Deletes, retries or moves up to 128 messages by their ids. Returns one result for each id,
    /// in order.
    ///
    /// Errors: `Refused`, if the queue or the target of a move does not exist, or if the request is
    /// invalid. Without `allow_all_refused`, also if no message was changed. `Unknown`, if the
    /// reply to a `Retry` or a `Move` was lost, because the client does not repeat those. Also if
    /// the repeat of another change was refused for any message, which the first attempt may have
    /// changed.
    pub async fn change_messages(
        &self,
        request: ChangeMessagesRequest,
    ) -> Result<Vec<MessageResult>, Error> {
        let queue = request.queue.clone();
        Ok(self.run(request, CallTarget::Queue(&queue)).await?.results)
    }

    /// A page of the events of a traced queue.
    ///
    /// Errors: `Refused`, if the queue does not exist, or if the cursor or the limit is invalid.
    pub async fn list_events(&self, request: ListEventsRequest) -> Result<ListEventsReply, Error> {
        let queue = request.queue.clone();
        self.run(request, CallTarget::Queue(&queue)).await
    }

    /// Makes acknowledged messages visible again if they entered the queue at or after `to_ms`
    /// (Unix time in milliseconds). Returns their number.
    ///
    /// Errors: `Refused`, if the queue does not exist, or does not keep acknowledged messages
    /// (`rewind_s`).
    pub async fn rewind(&self, queue: &str, to_ms: u64) -> Result<u64, Error> {
        let call = RewindRequest { request: None, queue: queue.to_owned(), to_ms };
        Ok(self.run(call, CallTarget::Queue(queue)).await?.messages)
    }

    /// Names of the queues that send their dead letters to `queue`.
    ///
    /// Errors: `Refused`, if the queue does not exist.
    pub async fn dead_letter_sources(&self, queue: &str) -> Result<Vec<String>, Error> {
        let mut request = ListDeadLetterSourcesRequest {
            scope: None,
            queue: queue.to_owned(),
            after: String::new(),
            limit: SOURCES_PER_PAGE,
        };

        let mut sources = Vec::new();
        loop {
            let reply = self.run(request.clone(), CallTarget::Queue(queue)).await?;
            sources.extend(reply.queues.into_iter().map(|source| source.queue));
            if reply.next.is_empty() {
                return Ok(sources);
            }
            request.after = reply.next;
        }
    }

    /// Starts moving messages out of a queue. The redrive runs in the background.
    ///
    /// Errors: `Refused`, if the queue or the target does not exist, if they are the same, if the
    /// rate or the filter is invalid, or while the queue has a redrive or a migration.
    pub async fn start_redrive(&self, request: StartRedriveRequest) -> Result<(), Error> {
        let queue = request.queue.clone();
        self.run(request, CallTarget::Queue(&queue)).await.map(drop)
    }

    /// Stops a redrive. Moved messages stay where they are.
    ///
    /// Errors: `Refused`, if the queue does not exist, or has no redrive.
    pub async fn stop_redrive(&self, queue: &str) -> Result<(), Error> {
        let call = StopRedriveRequest { queue: queue.to_owned(), ..StopRedriveRequest::default() };
        self.run(call, CallTarget::Queue(queue)).await.map(drop)
    }

    /// The state of the last redrive of a queue.
    ///
    /// Errors: `Refused`, if the queue does not exist.
    pub async fn get_redrive(&self, queue: &str) -> Result<GetRedriveReply, Error> {
        self.run(GetRedriveRequest { queue: queue.to_owned() }, CallTarget::Queue(queue)).await
    }
}

//! Calls to partitioned queues. Such a queue consists of ordinary queues, its partitions, which are
//! spread over the shards. Each call goes to the leader of the partition concerned:
//!
//! | call | partition |
//! |---|---|
//! | send | by message group or deduplication id; otherwise round-robin |
//! | ack, extend, release | the one that issued the receipt |
//! | receive | round-robin; if that partition is empty, `FindReady` finds one with messages |
//!
//! The client calls the leaders directly, so a partitioned queue needs no additional hop.

use std::time::Duration;

use futures::future::join_all;
use tercet_proto::partitions::{messages_by_partition, partition_address, receipts_by_partition};
use tercet_proto::queue::v1::{
    FindReadyRequest, Message, NewMessage, ReceiptResult, RequestId, ScaleQueueRequest, SendReply,
    SendRequest,
};
use tokio::time::{Instant, sleep};

use crate::backoff::Backoff;
use crate::client::{Client, Receive, Release, receive_request};
use crate::error::Error;
use crate::limits::{BACKOFF_FIRST, PARTITION_BACKOFF_CAP, PARTITION_TIMEOUT};
use crate::queues::DIRECTORY;
use crate::requests::RetryableRequest;
use crate::retry_loop::{CallTarget, RetryLoop, is_cancelled};

impl Client {
    /// Sets the number of partitions, which can only grow. The partitions are distributed over the
    /// shards, and existing messages stay where they are. Returns the shard of each partition.
    pub async fn scale_queue(&self, queue: &str, partitions: u32) -> Result<Vec<u32>, Error> {
        let reply =
            self.run(ScaleQueueRequest { queue: queue.to_owned(), partitions }, DIRECTORY).await?;
        self.state().invalidate_queue_route(queue);
        Ok(reply.shards)
    }

    /// Sends to a partitioned queue, with one call for each partition concerned.
    ///
    /// Errors: as for [`Client::send`]; `Unknown` also if only some of the calls succeeded.
    pub(crate) async fn send_partitioned(
        &self,
        (queue, partitions): (&str, u32),
        messages: Vec<NewMessage>,
    ) -> Result<SendReply, Error> {
        let by_partition =
            messages_by_partition(&messages, partitions, self.state().next_round_robin());
        let is_round_robin = messages.iter().all(|message| {
            tercet_proto::partitions::partition_of_message(message, partitions).is_none()
        });
        if let Some(request) =
            self.repeated_id().filter(|_| is_round_robin || by_partition.len() > 1)
        {
            if by_partition.len() > 1 {
                let reason =
                    "the messages were sent in several calls, each with its own request id"
                        .to_owned();
                return Err(Error::Unknown { request, reason });
            }
            // This repeats a send that chose its partition round-robin, and that choice was not
            // kept. The server finds the partition by the shard of the request id.
            let call = SendRequest { queue: queue.to_owned(), messages, ..SendRequest::default() };
            return self.run(call, CallTarget::Queue(queue)).await;
        }
        let count = messages.len();
        let sends = by_partition.into_iter().map(|(partition, indexes)| {
            let messages =
                indexes.iter().filter_map(|index| messages.get(*index).cloned()).collect();
            async move {
                let address = partition_address(queue, partition);
                let call =
                    SendRequest { queue: address.clone(), messages, ..SendRequest::default() };
                let sent = self.run(call, CallTarget::Queue(&address)).await?;
                Ok((indexes, sent))
            }
        });
        let mut combined = SendReply { ids: vec![0; count], ..SendReply::default() };
        for (indexes, sent) in combine(join_all(sends).await)? {
            let duplicates =
                sent.duplicates.iter().filter_map(|position| indexes.get(*position as usize));
            combined.duplicates.extend(duplicates.filter_map(|index| u32::try_from(*index).ok()));
            scatter(&mut combined.ids, &indexes, sent.ids);
            // `sequences` stays empty unless a message has a sequence number.
            if !sent.sequences.is_empty() {
                combined.sequences.resize(count, 0);
                scatter(&mut combined.sequences, &indexes, sent.sequences);
            }
            // A single time stands for all messages of its reply.
            if let Some(first) = sent.sent_ms.first().copied() {
                let mut sent_ms = sent.sent_ms;
                sent_ms.resize(indexes.len(), first);
                combined.sent_ms.resize(count, 0);
                scatter(&mut combined.sent_ms, &indexes, sent_ms);
            }
            combined.durability = combined.durability.or(sent.durability);
        }
        combined.duplicates.sort_unstable();
        Ok(combined)
    }

    /// Settles leases, that is, acknowledges, extends or releases them, each in the partition that
    /// issued its receipt. `build_request` gets the name of one partition and its receipts.
    pub(crate) async fn settle<V: RetryableRequest>(
        &self,
        queue: &str,
        receipts: &[u64],
        build_request: impl Fn(String, Vec<u64>) -> V + Send + Sync,
        extract_results: fn(V::Reply) -> Vec<ReceiptResult>,
    ) -> Result<Vec<ReceiptResult>, Error> {
        let partitions = self.partition_count(queue).await?;
        if partitions == 1 {
            return self
                .run(build_request(queue.to_owned(), receipts.to_vec()), CallTarget::Queue(queue))
                .await
                .map(extract_results);
        }
        let by_partition = receipts_by_partition(receipts, partitions);
        // A request id identifies one call, so a repeat can reuse it only if all receipts are in
        // one partition. Otherwise each call gets a new id, which is safe because settling is
        // idempotent.
        let client = if by_partition.len() == 1 { self.clone() } else { self.without_repeat() };
        let (client, build_request) = (&client, &build_request);
        let calls = by_partition.into_iter().map(|(partition, indexes)| async move {
            let address = partition_address(queue, partition);
            let receipts =
                indexes.iter().filter_map(|index| receipts.get(*index).copied()).collect();
            let settled = client
                .run(build_request(address.clone(), receipts), CallTarget::Queue(&address))
                .await?;
            Ok((indexes, extract_results(settled)))
        });
        let mut combined = vec![ReceiptResult::default(); receipts.len()];
        for (indexes, results) in combine(join_all(calls).await)? {
            scatter(&mut combined, &indexes, results);
        }
        Ok(combined)
    }

    /// Receives from a partitioned queue: from the next partition in turn, or from one that has
    /// messages.
    pub(crate) async fn receive_partitioned(
        &self,
        (queue, partitions): (&str, u32),
        receive: Receive,
    ) -> Result<Vec<Message>, Error> {
        let until = Instant::now() + receive.wait;
        if self.repeated_id().is_some() {
            // A repeat goes to the shard of its request id, because only that shard has stored the
            // first reply.
            let (call, options) = (receive_request(queue, &receive), self.options(until));
            return Ok(RetryLoop::new(self.state(), call, CallTarget::Queue(queue), options)
                .run()
                .await?
                .messages);
        }
        let mut backoff = Backoff::new(BACKOFF_FIRST, PARTITION_BACKOFF_CAP);
        let mut partition = self.state().next_round_robin() % partitions;
        while Instant::now() < until {
            match self.receive_from_partition((queue, partition), &receive).await {
                Ok(messages) if !messages.is_empty() => return Ok(messages),
                Err(error @ Error::Refused { .. }) => return Err(error),
                Ok(_) | Err(_) => {}
            }
            let Some(ready_partition) =
                self.find_ready(queue, partition + 1, &receive, until).await
            else {
                break;
            };
            if ready_partition == partition {
                // The reported partition is the one that just returned nothing: another client took
                // its messages, or the reporting node lags behind. Pause to avoid a busy loop.
                sleep(backoff.pause(rand::random())).await;
            }
            partition = ready_partition;
        }
        if is_cancelled(receive.cancel.as_ref()) {
            return Ok(Vec::new());
        }
        self.receive_from_each_partition((queue, partitions), partition, &receive).await
    }

    /// Receives from every partition, starting with `first`. The result is empty only if the leader
    /// of every partition has replied that it has no messages. `FindReady` cannot prove that,
    /// because it may read a replica that lags behind. Errors: a leader did not reply within the
    /// call's time, or the wait was cancelled.
    async fn receive_from_each_partition(
        &self,
        (queue, partitions): (&str, u32),
        first: u32,
        receive: &Receive,
    ) -> Result<Vec<Message>, Error> {
        let mut backoff = Backoff::new(BACKOFF_FIRST, PARTITION_BACKOFF_CAP);
        let deadline = self.options(Instant::now()).deadline;
        let must_give_up = || Instant::now() >= deadline || is_cancelled(receive.cancel.as_ref());
        loop {
            let mut have_all_replied = true;
            for step in 0..partitions {
                match self
                    .receive_from_partition((queue, (first + step) % partitions), receive)
                    .await
                {
                    Ok(messages) if !messages.is_empty() => return Ok(messages),
                    Err(error @ Error::Refused { .. }) => return Err(error),
                    Err(error) if must_give_up() => return Err(error),
                    result => have_all_replied &= result.is_ok(),
                }
            }
            if have_all_replied {
                return Ok(Vec::new());
            }
            sleep(backoff.pause(rand::random())).await;
        }
    }

    /// Receives from one partition without waiting. If the outcome is unknown, the call may have
    /// leased messages that no consumer gets. A background task then repeats the call to get their
    /// receipts, and releases them.
    async fn receive_from_partition(
        &self,
        (queue, partition): (&str, u32),
        receive: &Receive,
    ) -> Result<Vec<Message>, Error> {
        let address = partition_address(queue, partition);
        let receive = Receive { wait: Duration::ZERO, cancel: None, ..receive.clone() };
        let result =
            self.with_timeout(PARTITION_TIMEOUT).receive_from(&address, receive.clone()).await;
        match &result {
            // The partition was deleted, perhaps with the whole queue.
            Err(Error::Refused { .. }) => self.state().invalidate_queue_route(queue),
            Err(Error::Unknown { request, .. }) => {
                let (client, request) = (self.clone(), *request);
                tokio::spawn(async move {
                    let received = client.repeating(request).receive_from(&address, receive).await;
                    let receipts: Vec<u64> =
                        received.iter().flatten().map(|message| message.receipt).collect();
                    if !receipts.is_empty()
                        && let Err(error) =
                            client.release(&address, &receipts, Release::default()).await
                    {
                        tracing::warn!(queue = %address, %error, "release failed; the messages are redelivered when their leases expire");
                    }
                });
            }
            Ok(_) | Err(Error::NotApplied { .. }) => {}
        }
        result
    }

    /// Waits until a partition has messages, and returns its number. The search starts at partition
    /// `first`. Any node can answer, from its own replicas. Returns `None` if no partition had
    /// messages during the wait, or if no node answered.
    async fn find_ready(
        &self,
        queue: &str,
        first: u32,
        receive: &Receive,
        until: Instant,
    ) -> Option<u32> {
        let mut options = self.options(until);
        options.cancel = receive.cancel.clone();
        let call = FindReadyRequest { queue: queue.to_owned(), first, wait_ms: 0 };
        RetryLoop::new(self.state(), call, CallTarget::Anywhere, options)
            .run()
            .await
            .ok()?
            .partition
    }
}

/// Writes the results of one partition to their `indexes` in the results of the whole call.
fn scatter<T>(combined: &mut [T], indexes: &[usize], results: Vec<T>) {
    for (index, result) in indexes.iter().zip(results) {
        if let Some(slot) = combined.get_mut(*index) {
            *slot = result;
        }
    }
}

/// Combines the results of several calls. If a call failed, returns the first error. But if there
/// were several calls and one of them may have been applied, the error is `Unknown`, without a
/// request id.
fn combine<T>(results: Vec<Result<T, Error>>) -> Result<Vec<T>, Error> {
    let is_single_call = results.len() == 1;
    let may_be_applied =
        results.iter().any(|result| matches!(result, Ok(_) | Err(Error::Unknown { .. })));
    results.into_iter().collect::<Result<Vec<T>, Error>>().map_err(|error| match error {
        error if is_single_call || !may_be_applied => error,
        error => Error::Unknown {
            request: RequestId::default(),
            reason: format!(
                "the call failed in one partition and may have been applied in others: {error}"
            ),
        },
    })
}

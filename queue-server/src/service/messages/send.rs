//! Sends messages to a queue.
//!
//! A single call and a batch of calls take the same path: each call becomes one command, and the
//! commands are proposed as one log entry.

use tercet_machine::RequestId;
use tercet_proto::queue::v1::*;
use tercet_queue_core::IdempotencyKey;
use tercet_queue_core::{Command, QueueId, Reply, is_fifo};
use tercet_replica::Commit;

use crate::service::convert::new_message;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::leader::batching::{Results, only_result};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::messages::spans::SendSpans;
use crate::service::metrics::request_counters::CountedRequest;

/// Runs a single send at the leader, as a batch of one.
pub(in crate::service) async fn send_in(
    leader: ShardLeader<'_>,
    mut call: SendRequest,
) -> ServiceResult<SendReply> {
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
    count_send(leader, queue, &call);

    let messages = std::mem::take(&mut call.messages);
    let mut batch = SendBatch::with_capacity(queue, 1);
    batch.push(&call, messages.into_iter())?;
    only_result(batch.propose(leader, request).await?)
}

/// As [`send_in`], for a batch of calls.
pub(in crate::service) async fn send_batch_in(
    leader: ShardLeader<'_>,
    queue: QueueId,
    calls: &[SendRequest],
) -> ServiceResult<Results<SendRequest>> {
    let mut batch = SendBatch::with_capacity(queue, calls.len());
    for call in calls {
        batch.push(call, call.messages.iter().cloned())?;
    }
    batch.propose(leader, RequestId::NONE).await
}

/// Adds a send to the request counters of its queue.
pub(in crate::service) fn count_send(leader: ShardLeader<'_>, queue: QueueId, call: &SendRequest) {
    let counters = leader.service.node().request_counters();
    counters.count(leader.shard.id(), queue.0, CountedRequest::send(call.messages.len()));
}

/// The sends of one proposal.
struct SendBatch {
    queue: QueueId,
    commands: Vec<Command>,
    spans: Vec<SendSpans>,
    message_count: usize,
}

impl SendBatch {
    fn with_capacity(queue: QueueId, calls: usize) -> Self {
        Self {
            queue,
            commands: Vec::with_capacity(calls),
            spans: Vec::with_capacity(calls),
            message_count: 0,
        }
    }

    /// Adds the command for `call`. Its `messages` are passed separately, so that a single call can
    /// move them instead of cloning them.
    fn push(
        &mut self,
        call: &SendRequest,
        messages: impl ExactSizeIterator<Item = NewMessage>,
    ) -> ServiceResult<()> {
        let key = IdempotencyKey::parse(&call.idempotency_key)?;
        let count = messages.len();
        let mut converted = Vec::with_capacity(count);
        for (index, message) in messages.enumerate() {
            let message = new_message(message, is_fifo(&call.queue)).map_err(ServiceError::from);
            converted.push(message.map_err(|error| error.for_message(index, count))?);
        }

        self.message_count += converted.len();
        self.spans.push(SendSpans::start(&call.queue, &mut converted));
        self.commands.push(Command::send(self.queue, key, converted));
        Ok(())
    }

    /// Proposes the batch, and returns the result of each call.
    async fn propose(
        self,
        leader: ShardLeader<'_>,
        request: RequestId,
    ) -> ServiceResult<Results<SendRequest>> {
        let ShardLeader { service, shard } = leader;
        shard.check_disk_space().map_err(ServiceError::not_applied)?;

        // A waiting consumer gets a receive right behind this send, which saves it one commit.
        let applied = leader.propose_batch(request, self.commands, |proposed| {
            if proposed.may_receive {
                service.waiters().piggyback_receive(shard, self.queue, self.message_count);
            }
        });
        let applied = applied.await;

        for (index, spans) in self.spans.into_iter().enumerate() {
            let commit = match &applied {
                Ok((replies, commit)) if matches!(replies.get(index), Some(Reply::Sent { .. })) => {
                    Some(*commit)
                }
                _ => None,
            };
            spans.end(service.node().replica(), shard.id(), commit);
        }

        let (replies, commit) = applied?;
        Ok(replies.into_iter().map(|reply| Some(send_reply(reply, commit))).collect())
    }
}

fn send_reply(reply: Reply, commit: Commit) -> ServiceResult<SendReply> {
    let Reply::Sent { ids, duplicates, sequences, sent, .. } = reply else {
        return Err(reply.into());
    };

    Ok(SendReply {
        ids: ids.into_iter().map(|id| id.0).collect(),
        durability: Some(durability(commit)),
        duplicates,
        sequences,
        sent_ms: sent.into_iter().map(|time| time.0).collect(),
        message_ids: Vec::new(),
    })
}

/// The proof that a command is on the disks of a majority.
pub(in crate::service) fn durability(commit: Commit) -> Durability {
    Durability {
        shard: commit.shard.0,
        term: commit.term,
        index: commit.index,
        replicas: commit.replicas,
    }
}

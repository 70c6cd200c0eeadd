//! Sends messages to a queue.

use tercet_proto::queue::v1::*;
use tercet_queue_core::IdempotencyKey;
use tercet_queue_core::{Command, QueueId, Reply, is_fifo};
use tercet_replica::Commit;

use crate::service::convert::new_message;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::leader::merging::Results;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::messages::spans::SendSpans;
use crate::service::metrics::request_counters::CountedRequest;

pub(in crate::service) async fn send_in(
    leader: ShardLeader<'_>,
    mut call: SendRequest,
) -> ServiceResult<SendReply> {
    let ShardLeader { service, shard } = leader;
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
    shard.check_disk_space().map_err(ServiceError::not_applied)?;
    let message_count = call.messages.len();
    count_send(leader, queue, &call);
    let messages = std::mem::take(&mut call.messages);
    let (command, spans) = send_command(queue, &call, messages.into_iter())?;
    let applied = leader.propose_sealed(request, command, |proposed| {
        if proposed.may_receive {
            service.waiters().piggyback_receive(shard, queue, message_count);
        }
    });
    let applied = applied.await;
    spans.end(
        service.node().replica(),
        shard.id(),
        applied.as_ref().ok().map(|applied| applied.commit),
    );
    let applied = applied?;
    send_reply(applied.reply, applied.commit)
}

/// As [`send_in`], for a group of calls.
pub(in crate::service) async fn send_together(
    leader: ShardLeader<'_>,
    queue: QueueId,
    calls: &[SendRequest],
) -> ServiceResult<Results<SendRequest>> {
    let ShardLeader { service, shard } = leader;
    shard.check_disk_space().map_err(ServiceError::not_applied)?;
    let message_count = calls.iter().map(|call| call.messages.len()).sum();
    let commands =
        calls.iter().map(|call| send_command(queue, call, call.messages.iter().cloned()));
    let (commands, spans): (Vec<_>, Vec<_>) = commands.collect::<ServiceResult<_>>()?;
    let applied = leader.propose_merged(commands, |proposed| {
        if proposed.may_receive {
            service.waiters().piggyback_receive(shard, queue, message_count);
        }
    });
    let applied = applied.await;
    let commit = applied.as_ref().ok().map(|(_, commit)| *commit);
    for spans in spans {
        spans.end(service.node().replica(), shard.id(), commit);
    }
    let (replies, commit) = applied?;
    Ok(replies.into_iter().map(|reply| Some(send_reply(reply, commit))).collect())
}

pub(in crate::service) fn count_send(leader: ShardLeader<'_>, queue: QueueId, call: &SendRequest) {
    let counters = leader.service.node().request_counters();
    counters.count(leader.shard.id(), queue.0, CountedRequest::send(call.messages.len()));
}

/// `messages` are those of `call`, moved or shared.
fn send_command(
    queue: QueueId,
    call: &SendRequest,
    messages: impl Iterator<Item = NewMessage>,
) -> ServiceResult<(Command, SendSpans)> {
    let key = IdempotencyKey::parse(&call.idempotency_key)?;
    let is_fifo = is_fifo(&call.queue);
    let messages = messages.map(|message| new_message(message, is_fifo));
    let mut messages = messages.collect::<Result<Vec<_>, _>>()?;
    let spans = SendSpans::start(&call.queue, &mut messages);
    Ok((Command::send(queue, key, messages), spans))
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

//! Sends, and the calls that settle received messages.
//!
//! A received message is leased to its consumer, and a receipt identifies the lease. To settle a
//! message is to end or change its lease, with `Ack`, `Extend` or `Release`. The call `Settle` has
//! a separate action for each message.

use tercet_machine::RequestId;
use tercet_proto::queue::v1::*;
use tercet_queue_core::IdempotencyKey;
use tercet_queue_core::{Command, DeliveryNumber, QueueId, Refusal, Reply, is_fifo};
use tercet_replica::Commit;

use crate::service::convert::{new_message, receipt_result, settlement};
use crate::service::ensure_honoured;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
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
    })
}

pub(in crate::service) async fn ack_in(
    leader: ShardLeader<'_>,
    call: AckRequest,
) -> ServiceResult<AckReply> {
    let ShardLeader { service, shard } = leader;
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
    service.node().request_counters().count(shard.id(), queue.0, CountedRequest::Delete);
    let command = Command::settle_each(
        queue,
        delivery_numbers(&call.receipts),
        tercet_queue_core::SettleAction::Ack,
    );
    Ok(AckReply { results: propose_settle(leader, request, command, &call.receipts).await? })
}

pub(in crate::service) async fn extend_in(
    leader: ShardLeader<'_>,
    call: ExtendRequest,
) -> ServiceResult<ExtendReply> {
    let shard = leader.shard;
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
    let lease_ms = match call.lease_ms {
        0 => {
            let status = shard.with_machine(|machine| machine.status(queue))?;
            // If the queue is gone, the state machine refuses the command.
            let attributes = status.map(|status| status.attributes).unwrap_or_default();
            u64::from(attributes.visibility_timeout_s) * 1_000
        }
        lease_ms => lease_ms,
    };
    let command = Command::settle_each(
        queue,
        delivery_numbers(&call.receipts),
        tercet_queue_core::SettleAction::Extend(lease_ms),
    );
    Ok(ExtendReply { results: propose_settle(leader, request, command, &call.receipts).await? })
}

pub(in crate::service) async fn release_in(
    leader: ShardLeader<'_>,
    call: ReleaseRequest,
) -> ServiceResult<ReleaseReply> {
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
    let (delay_ms, failed) = (call.delay_ms, call.failed);
    let command = Command::settle_each(
        queue,
        delivery_numbers(&call.receipts),
        tercet_queue_core::SettleAction::Release { delay_ms, failed },
    );
    Ok(ReleaseReply { results: propose_settle(leader, request, command, &call.receipts).await? })
}

/// Refuses: `ValueMissing` if a settlement has no action.
pub(in crate::service) async fn settle_in(
    leader: ShardLeader<'_>,
    call: SettleRequest,
) -> ServiceResult<SettleReply> {
    let settlements = settlements_of(&call)?;
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
    count_delete(leader, queue, &call);
    let receipts: Vec<u64> = call.settlements.iter().map(|entry| entry.receipt).collect();
    let command = Command::Settle { queue, settlements };
    Ok(SettleReply { results: propose_settle(leader, request, command, &receipts).await? })
}

/// As [`settle_in`], for a group of calls.
pub(in crate::service) async fn settle_together(
    leader: ShardLeader<'_>,
    queue: QueueId,
    calls: &[SettleRequest],
) -> ServiceResult<Results<SettleRequest>> {
    let commands =
        calls.iter().map(|call| Ok(Command::Settle { queue, settlements: settlements_of(call)? }));
    let commands = commands.collect::<ServiceResult<_>>()?;
    let (replies, _) = leader.propose_merged(commands, |_| {}).await?;
    let replies = calls.iter().zip(replies).map(|(call, reply)| {
        let receipts = call.settlements.iter().map(|entry| entry.receipt);
        Some(receipt_results(reply, receipts).map(|results| SettleReply { results }))
    });
    Ok(replies.collect())
}

fn settlements_of(call: &SettleRequest) -> ServiceResult<Vec<tercet_queue_core::Settlement>> {
    let is_honoured =
        |one: &Settlement| one.lease_ms == 0 || one.action() == SettleAction::SetLease;
    ensure_honoured(call.settlements.iter().all(is_honoured), "lease_ms needs SET_LEASE")?;
    let settlements: Option<Vec<_>> = call.settlements.iter().map(settlement).collect();
    Ok(settlements.ok_or(ServiceRefusal::ValueMissing)?)
}

/// Counts a call as a delete, unless it only changes leases.
pub(in crate::service) fn count_delete(
    leader: ShardLeader<'_>,
    queue: QueueId,
    call: &SettleRequest,
) {
    if call.settlements.iter().any(|entry| entry.action() != SettleAction::SetLease) {
        let counters = leader.service.node().request_counters();
        counters.count(leader.shard.id(), queue.0, CountedRequest::Delete);
    }
}

/// Proposes a command that settles messages, and returns a result for each receipt.
async fn propose_settle(
    leader: ShardLeader<'_>,
    request: RequestId,
    mut command: Command,
    receipts: &[u64],
) -> ServiceResult<Vec<ReceiptResult>> {
    if let Some(duplicates) = leader.service.duplicates() {
        duplicates.before_settle(&mut command);
    }
    let reply = leader.propose(request, &command).await?.reply;
    receipt_results(reply, receipts.iter().copied())
}

fn receipt_results(
    reply: Reply,
    receipts: impl Iterator<Item = u64>,
) -> ServiceResult<Vec<ReceiptResult>> {
    let (results, deadline_ms) = match reply {
        Reply::Settled { results } => (results, 0),
        Reply::Extended { deadline, results } => (results, deadline.0),
        other => return Err(other.into()),
    };
    let result = |(receipt, refusal): (u64, Option<Refusal>)| {
        receipt_result(receipt, refusal, if refusal.is_none() { deadline_ms } else { 0 })
    };
    Ok(receipts.zip(results).map(result).collect())
}

fn delivery_numbers(receipts: &[u64]) -> impl Iterator<Item = DeliveryNumber> {
    receipts.iter().copied().map(DeliveryNumber)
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

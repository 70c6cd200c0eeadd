//! The calls that *settle* received messages: they ack (delete) them, nack them, or change their
//! leases. The public name of a nack is `Release`.
//!
//! gRPC repeats a call whose answer was lost. So `Ack` and `Release` succeed if what they ask for
//! is already the case.

use tercet_machine::RequestId;
use tercet_proto::limits::MAX_MESSAGES_PER_CALL;
use tercet_proto::queue::v1::*;
use tercet_proto::sqs::{ReceiptHandle, ReceiptHandleError};
use tercet_queue_core::{
    self as machine, Command, DeliveryNumber, MessageId, QueueId, Refusal, Reply, SettleAction,
};

use crate::service::convert::{SettleReply, SettleRequest, Settlement, receipt_result};
use crate::service::error::{ServiceRefusal, ServiceResult, ensure_any_success};
use crate::service::leader::batching::{Results, at_leader_batched, only_result};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::metrics::request_counters::CountedRequest;
use crate::service::state::QueueService;

/// What the repeat of a successful `Ack` finds.
const ALREADY_DELETED: &[Refusal] = &[Refusal::MessageMissing];
/// What the repeat of a successful nack finds.
const ALREADY_NACKED: &[Refusal] =
    &[Refusal::LeaseExpired, Refusal::ReceivedAgain, Refusal::MessageMissing];

/// Deletes received messages.
///
/// Refuses: `ReceiptInvalid`, and with the refusal of a receipt if no message is deleted.
pub(in crate::service) async fn ack(
    service: &QueueService,
    call: AckRequest,
) -> ServiceResult<AckReply> {
    let reply = at_leader_batched(service, deletes_of(call)?).await?;
    Ok(AckReply { results: check_results(reply.results, ALREADY_DELETED)? })
}

/// As [`ack`], for a client that has called the leader.
pub(in crate::service) async fn ack_in(
    leader: ShardLeader<'_>,
    call: AckRequest,
) -> ServiceResult<AckReply> {
    let reply = settle_in(leader, deletes_of(call)?).await?;
    Ok(AckReply { results: check_results(reply.results, ALREADY_DELETED)? })
}

fn deletes_of(call: AckRequest) -> ServiceResult<SettleRequest> {
    let handles = parse_receipts(&call.receipts, &call.queue)?;
    let settlements = handles.into_iter().map(Settlement::delete).collect();
    Ok(SettleRequest { request: call.request, queue: call.queue, settlements })
}

/// Extends leases. A `lease_ms` of 0 selects the visibility timeout of the queue.
///
/// Refuses: `ReceiptInvalid`, and with the refusal of a receipt if no lease is extended.
pub(in crate::service) async fn extend_in(
    leader: ShardLeader<'_>,
    call: ExtendRequest,
) -> ServiceResult<ExtendReply> {
    let handles = parse_receipts(&call.receipts, &call.queue)?;
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
    let lease_ms = match call.lease_ms {
        0 => default_lease_ms(leader, queue)?,
        lease_ms => lease_ms,
    };

    let command = settle_each(queue, &handles, SettleAction::Extend(lease_ms));
    let reply = propose_settle(leader, request, command).await?;
    Ok(ExtendReply { results: check_results(reply.results, &[])? })
}

fn default_lease_ms(leader: ShardLeader<'_>, queue: QueueId) -> ServiceResult<u64> {
    let status = leader.shard.with_machine(|machine| machine.status(queue))?;
    // If the queue is gone, the state machine refuses the command.
    let attributes = status.map(|status| status.attributes).unwrap_or_default();
    Ok(u64::from(attributes.visibility_timeout_s) * 1_000)
}

/// Nacks messages: they become visible again, at once or after a delay. Refuses: `ReceiptInvalid`.
pub(in crate::service) async fn nack_in(
    leader: ShardLeader<'_>,
    call: ReleaseRequest,
) -> ServiceResult<ReleaseReply> {
    let handles = parse_receipts(&call.receipts, &call.queue)?;
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;

    let action = SettleAction::Nack { delay_ms: call.delay_ms, failed: call.failed };
    let reply = propose_settle(leader, request, settle_each(queue, &handles, action)).await?;
    Ok(ReleaseReply { results: check_results(reply.results, ALREADY_NACKED)? })
}

/// Deletes messages or sets their leases. Each settlement has its own result.
pub(in crate::service) async fn settle_in(
    leader: ShardLeader<'_>,
    call: SettleRequest,
) -> ServiceResult<SettleReply> {
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
    count_delete(leader, queue, &call);

    propose_settle(leader, request, settle_command(queue, &call)).await
}

/// As [`settle_in`], for a batch of calls.
pub(in crate::service) async fn settle_batch_in(
    leader: ShardLeader<'_>,
    queue: QueueId,
    calls: &[SettleRequest],
) -> ServiceResult<Results<SettleRequest>> {
    let commands = calls.iter().map(|call| settle_command(queue, call)).collect();
    propose_settles(leader, RequestId::NONE, commands).await
}

/// Counts a call as a delete, unless it only changes leases.
pub(in crate::service) fn count_delete(
    leader: ShardLeader<'_>,
    queue: QueueId,
    call: &SettleRequest,
) {
    if call.settlements.iter().any(Settlement::is_delete) {
        let counters = leader.service.node().request_counters();
        counters.count(leader.shard.id(), queue.0, CountedRequest::Delete);
    }
}

fn parse_receipts(receipts: &[String], queue: &str) -> ServiceResult<Vec<ReceiptHandle>> {
    if receipts.len() > MAX_MESSAGES_PER_CALL {
        return Err(Refusal::CountOutOfRange.into());
    }
    receipts.iter().map(|receipt| parse_receipt(receipt, queue)).collect()
}

fn parse_receipt(receipt: &str, queue: &str) -> ServiceResult<ReceiptHandle> {
    let problem = match ReceiptHandle::decode(receipt, queue) {
        Ok(handle) => return Ok(handle),
        Err(ReceiptHandleError::Invalid) => "is invalid; pass it as the receive has returned it",
        Err(ReceiptHandleError::OtherQueue) => {
            "is of another queue; name the queue from which you have received the message"
        }
    };
    Err(ServiceRefusal::ReceiptInvalid.because(format!("the receipt \"{receipt:.64}\" {problem}")))
}

fn settle_command(queue: QueueId, call: &SettleRequest) -> Command {
    let settlements = call.settlements.iter().map(|entry| entry.for_machine(&call.queue));
    Command::Settle { queue, settlements: settlements.collect() }
}

fn settle_each(queue: QueueId, handles: &[ReceiptHandle], action: SettleAction) -> Command {
    let settlements = handles.iter().map(|handle| machine::Settlement {
        receipt: DeliveryNumber(handle.delivery_number),
        message: Some(MessageId(handle.message_number)),
        action,
    });
    Command::Settle { queue, settlements: settlements.collect() }
}

async fn propose_settle(
    leader: ShardLeader<'_>,
    request: RequestId,
    command: Command,
) -> ServiceResult<SettleReply> {
    only_result(propose_settles(leader, request, vec![command]).await?)
}

async fn propose_settles(
    leader: ShardLeader<'_>,
    request: RequestId,
    mut commands: Vec<Command>,
) -> ServiceResult<Results<SettleRequest>> {
    if let Some(duplicates) = leader.service.duplicates() {
        commands.iter_mut().for_each(|command| duplicates.before_settle(command));
    }

    let (replies, _) = leader.propose_batch(request, commands, |_| {}).await?;
    Ok(replies.into_iter().map(|reply| Some(settle_reply(reply))).collect())
}

fn settle_reply(reply: Reply) -> ServiceResult<SettleReply> {
    let (results, deadline_ms) = match reply {
        Reply::Settled { results } => (results, 0),
        Reply::Extended { deadline, results } => (results, deadline.0),
        other => return Err(other.into()),
    };
    let results = results.into_iter().map(|refusal| receipt_result(refusal, deadline_ms));
    Ok(SettleReply { results: results.collect() })
}

/// Turns the refusals in `already_done` into successes, and fails if there is still no success.
fn check_results(
    mut results: Vec<ReceiptResult>,
    already_done: &[Refusal],
) -> ServiceResult<Vec<ReceiptResult>> {
    for result in &mut results {
        if already_done.iter().any(|refusal| u32::from(refusal.number()) == result.refusal) {
            *result = ReceiptResult::default();
        }
    }

    ensure_any_success(results.iter().map(|result| (result.refusal, &result.text)))?;
    Ok(results)
}

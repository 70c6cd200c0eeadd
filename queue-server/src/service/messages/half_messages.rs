//! Half messages, which are sent in a transaction and stay invisible until their producer commits
//! them or rolls them back. For a message that stays undecided, the producer gets a transaction
//! check: a request for its decision.

use std::time::Duration;

use tercet_machine::{RequestId, RowSource as _, StoreFailure};
use tercet_proto::limits::{MAX_MESSAGES_PER_CALL, MAX_WAIT_MS};
use tercet_proto::queue::v1::*;
use tercet_queue_core::{
    Command, MessageId, QueueId, QueueMachine, Refusal, Reply, TransactionCheck,
};
use tercet_replica::{RaftGroup, View};
use tokio::time::{Instant, sleep_until};

use crate::service::access::data_keys::DataKeys;
use crate::service::convert::stored_message;
use crate::service::error::{ServiceRefusal, ServiceResult, flatten};
use crate::service::leader::forwarding::at_leader;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::messages::delivery::{ReplyBudget, messages_per_reply, read_after_change};
use crate::service::messages::receive::poll_until_closing;
use crate::service::state::QueueService;

/// Checks become due by time alone, so a wait polls for them at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Commits half messages or rolls them back. Each message has its own result.
pub(in crate::service) async fn confirm_half_in(
    leader: ShardLeader<'_>,
    call: ConfirmHalfRequest,
) -> ServiceResult<ConfirmHalfReply> {
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;

    let ids = call.ids.iter().copied().map(MessageId).collect();
    let command = Command::Confirm { queue, ids, is_commit: call.commit };
    let results = match leader.propose(request, &command).await?.reply {
        Reply::Settled { results } => results,
        other => return Err(other.into()),
    };

    // A conflict means that the producer's database and the queue disagree. It is logged, because
    // CMQ's Java SDK never reads this reply.
    for (id, result) in call.ids.iter().zip(&results) {
        if let Some(refusal @ (Refusal::AlreadyRolledBack | Refusal::AlreadyCommitted)) = result {
            tracing::warn!(queue = call.queue, id, %refusal, "conflicting decisions");
            // One line for each call, so that a batch cannot flood the log.
            break;
        }
    }

    let results = call.ids.iter().zip(results).map(|(id, refusal)| half_result(*id, refusal));
    Ok(ConfirmHalfReply { results: results.collect() })
}

fn half_result(id: u64, refusal: Option<Refusal>) -> HalfResult {
    match refusal {
        Some(refusal) => {
            HalfResult { id, refusal: refusal.number().into(), text: refusal.to_string() }
        }
        None => HalfResult { id, refusal: 0, text: String::new() },
    }
}

/// Takes the transaction checks that are due. If none is due, waits up to `wait_ms` for one.
///
/// Refuses: `WaitTooLong`.
pub(in crate::service) async fn take_transaction_checks(
    service: &QueueService,
    call: TakeTransactionChecksRequest,
) -> ServiceResult<TakeTransactionChecksReply> {
    poll_until_closing(service, call.request, Box::pin(at_leader(service, call))).await
}

pub(in crate::service) async fn take_transaction_checks_in(
    leader: ShardLeader<'_>,
    call: TakeTransactionChecksRequest,
) -> ServiceResult<TakeTransactionChecksReply> {
    let ShardLeader { service, shard } = leader;
    if call.wait_ms > MAX_WAIT_MS {
        return Err(ServiceRefusal::WaitTooLong.into());
    }

    let until = Instant::now() + Duration::from_millis(call.wait_ms.into());
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;

    loop {
        // An earlier attempt with the same request id may be applied while this one waits, so
        // the cached reply is looked up at every poll.
        if request != RequestId::NONE
            && let Some(Reply::TransactionChecks { checks }) = shard.cached_reply(request)
        {
            return read_half_messages(leader, queue, &checks);
        }

        if !shard.is_new(request) || is_worth_proposing(shard, queue)? {
            let count = checks_to_take(shard, queue, call.max_messages.max(1))?;
            let command = Command::TakeTransactionChecks { queue, count };
            match leader.propose(request, &command).await?.reply {
                Reply::TransactionChecks { checks } => {
                    return read_half_messages(leader, queue, &checks);
                }
                // A call without a request id keeps waiting. A call with one ends here, because
                // any reply uses up the id.
                Reply::Empty if request == RequestId::NONE => {}
                Reply::Empty => return Ok(TakeTransactionChecksReply::default()),
                other => return Err(other.into()),
            }
        }

        if Instant::now() >= until || service.node().shutdown().is_closing() {
            return Ok(TakeTransactionChecksReply::default());
        }
        sleep_until(until.min(Instant::now() + POLL_INTERVAL)).await;
        if !shard.is_leader() {
            return Err(shard.leader().into());
        }
    }
}

/// The next check of a message is scheduled as soon as this one is taken, so only as many are taken
/// as fit into the reply. An invalid count stays, so that the command is refused.
fn checks_to_take(
    shard: &RaftGroup<QueueMachine>,
    queue: QueueId,
    requested: u32,
) -> ServiceResult<u32> {
    let count = requested as usize;
    if count > MAX_MESSAGES_PER_CALL {
        return Ok(requested);
    }

    let sizes = shard
        .read_stale(|view| view.machine.sizes_of_due_checks(view.rows, queue, view.now, count));
    let largest = flatten(sizes)?.into_iter().max().unwrap_or(0);
    Ok(requested.min(messages_per_reply(largest as u64)))
}

/// Whether a check is due, or the queue is missing or not transactional. In the last two cases the
/// command is proposed so that the caller gets the state machine's refusal.
fn is_worth_proposing(shard: &RaftGroup<QueueMachine>, queue: QueueId) -> ServiceResult<bool> {
    let read = shard.read_stale(|view| {
        let has_policy = view.machine.status(queue)?.attributes.transaction.is_some();
        let is_due = view.machine.next_transaction_check(queue).is_some_and(|due| due <= view.now);
        Some(is_due || !has_policy)
    });
    Ok(read?.unwrap_or(true))
}

/// Reads the half messages of the given checks. Messages that were confirmed meanwhile are left
/// out. A message that does not fit into the reply is returned when its next check is due.
fn read_half_messages(
    ShardLeader { service, shard }: ShardLeader<'_>,
    queue: QueueId,
    checks: &[TransactionCheck],
) -> ServiceResult<TakeTransactionChecksReply> {
    let keys = &service.node().data_keys;
    let read = shard.read_stale(|view| read_rows(view, keys, queue, checks));
    Ok(TakeTransactionChecksReply { messages: read_after_change(read)? })
}

fn read_rows(
    view: &View<'_, QueueMachine>,
    keys: &DataKeys,
    queue: QueueId,
    checks: &[TransactionCheck],
) -> Result<Vec<Message>, StoreFailure> {
    let mut messages = Vec::with_capacity(checks.len());
    let mut budget = ReplyBudget::default();

    for half in view.machine.half_messages(view.rows, queue, checks)? {
        let Some(body) = keys.opened(view.rows).body(half.message.id.body())? else { continue };
        let message = stored_message(half.message, half.attempts, body);
        if budget.try_reserve(&message) {
            messages.push(message);
        }
    }
    Ok(messages)
}

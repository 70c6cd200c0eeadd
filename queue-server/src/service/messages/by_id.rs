//! Deletes, retries, moves, commits and rolls back messages by their ids. Each message is a command
//! of its own, so that messages move in the order in which they were given.

use std::time::Duration;

use tercet_machine::RequestId;
use tercet_proto::ids::{parse_message_id, parse_uuid};
use tercet_proto::queue::v1::*;
use tercet_queue_core::limits::MAX_BATCH;
use tercet_queue_core::{
    Command, MessageAction, MessageId, PreparedChange, QueueId, QueueMachine, Refusal, Reply,
    is_fifo,
};
use tercet_queue_directory::Permission;
use tercet_replica::RaftGroup;
use tokio::time::timeout;

use crate::service::Caller;
use crate::service::access::permissions::{denial, is_in_scope};
use crate::service::error::{
    ServiceError, ServiceRefusal, ServiceResult, ensure_any_success, flatten,
};
use crate::service::leader::forwarding::at_leader;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::queues::admin::address_of;
use crate::service::queues::inspection::wait_texts;
use crate::service::state::QueueService;

/// How long the leader works on a call.
pub(in crate::service) const CHANGE_TIMEOUT: Duration = Duration::from_secs(8);
/// How often a message is looked up. It can move at most twice between a lookup and the command:
/// when it is committed or becomes due, and with a migration.
const MAX_LOOKUPS: usize = 3;

/// What a call does with each of its messages.
enum Change {
    Apply(MessageAction),
    Decide { is_commit: bool },
}

/// Checks a call and runs it at the leader. Unless `allow_all_refused` is set, it fails if no
/// message was changed.
pub(in crate::service) async fn change_messages(
    service: &QueueService,
    mut call: ChangeMessagesRequest,
    caller: &Caller,
) -> ServiceResult<ChangeMessagesReply> {
    if !(1..=MAX_BATCH).contains(&call.ids.len()) {
        return Err(Refusal::CountOutOfRange.into());
    }
    for id in &call.ids {
        parse_message_id(id).map_err(|text| ServiceRefusal::ValueMissing.because(text))?;
    }

    let is_move = call.change() == MessageChange::Move;
    let has_target = !call.target.is_empty();
    if is_move != has_target {
        return Err(ServiceRefusal::FieldUnusable.because("a move needs a target, and only a move"));
    }
    check_kind_of_target(&call.queue, &call.target)?;
    if call.target == call.queue {
        return Err(Refusal::RedriveToItself.into());
    }
    caller.set_scope(&mut call.scope, &[Permission::Send])?;

    let allows_all_refused = call.allow_all_refused;
    let reply = at_leader(service, call).await?;
    if !allows_all_refused {
        ensure_any_success(reply.results.iter().map(|result| (result.refusal, &result.text)))?;
    }
    Ok(reply)
}

pub(in crate::service) async fn change_messages_in(
    leader: ShardLeader<'_>,
    call: ChangeMessagesRequest,
) -> ServiceResult<ChangeMessagesReply> {
    let service = leader.service;
    let (queue, _) = leader.resolve_ids(&call.queue, None).await?;
    let change = match (call.change(), address_of(service, &call.target).await?) {
        (MessageChange::Delete, _) => Change::Apply(MessageAction::Delete),
        (MessageChange::Retry, _) => Change::Apply(MessageAction::Retry),
        (MessageChange::Move, Some(to)) if to.shard.is_some() => {
            Change::Apply(MessageAction::Move(to))
        }
        (MessageChange::Move, _) => return Err(Refusal::RedriveTargetMissing.into()),
        (MessageChange::Commit, _) => Change::Decide { is_commit: true },
        (MessageChange::Rollback, _) => Change::Decide { is_commit: false },
        (MessageChange::Unspecified, _) => return Err(ServiceRefusal::ValueMissing.into()),
    };

    let mut results = Vec::new();
    let change_all = async {
        for id in call.ids.iter().cloned() {
            let changed = match &change {
                Change::Apply(action) => {
                    change_one(leader, queue, &id, action, call.scope.as_ref()).await
                }
                Change::Decide { is_commit } => {
                    decide_one(leader, queue, &id, *is_commit).await.map(|()| String::new())
                }
            };

            results.push(match changed {
                Ok(moved_to) => MessageResult { id, moved_to, ..MessageResult::default() },
                Err(ServiceError::Refused { number, text }) => {
                    MessageResult { id, refusal: number.into(), text, moved_to: String::new() }
                }
                Err(error) if results.is_empty() => return Err(error),
                Err(error) => return Err(error.after_change()),
            });
        }
        Ok(())
    };

    let Ok(changed) = timeout(CHANGE_TIMEOUT, change_all).await else {
        return Err(ServiceError::unknown("not all messages were changed in time"));
    };
    changed?;
    Ok(ChangeMessagesReply { results })
}

/// Returns the queue to which the message has moved, or an empty name.
async fn change_one(
    leader: ShardLeader<'_>,
    queue: QueueId,
    text: &str,
    action: &MessageAction,
    scope: Option<&NameScope>,
) -> ServiceResult<String> {
    let shard = leader.shard;
    let id = MessageId(parse_message_id(text).map_err(|_| Refusal::MessageMissing)?);

    for _ in 0..MAX_LOOKUPS {
        let found = shard
            .read(|view| view.machine.prepare_change(view.rows, shard.id(), queue, id, action));
        let Some(found) = flatten(found.await)? else { break };
        if !is_meant(leader, queue, text, &found) {
            break;
        }
        if found.is_half {
            return Err(Refusal::MessageUncommitted.into());
        }

        let target = found.target.unwrap_or_default();
        if !target.is_empty() && !is_in_scope(scope, &target) {
            return Err(denial(Permission::Send, &target));
        }

        let command = Command::ChangeMessage { queue, change: found.change };
        match leader.propose(RequestId::NONE, &command).await.map(|it| it.reply) {
            Ok(Reply::InTransit) => wait_for_transfer(shard, queue, id).await?,
            Ok(_) => {}
            // It has moved since the lookup.
            Err(error) if error == Refusal::MessageMissing.into() => continue,
            Err(error) => return Err(error),
        }
        return Ok(target);
    }

    // During a migration the message may still be in the other shard.
    let is_queue_complete = shard.with_machine(|machine| {
        machine.attributes(queue).is_some() && machine.incoming_migration(queue).is_none()
    })?;
    let refusal = if is_queue_complete { Refusal::MessageMissing } else { Refusal::QueueMigrating };
    Err(refusal.into())
}

/// Commits a half message or rolls it back. Refuses: `MessageMissing`, and as `Command::Confirm`.
async fn decide_one(
    leader: ShardLeader<'_>,
    queue: QueueId,
    text: &str,
    is_commit: bool,
) -> ServiceResult<()> {
    let shard = leader.shard;
    let id = MessageId(parse_message_id(text).map_err(|_| Refusal::MessageMissing)?);

    let found = shard.read(|view| {
        view.machine.prepare_change(view.rows, shard.id(), queue, id, &MessageAction::Delete)
    });
    // If the message is gone, the queue may still remember its decision.
    if flatten(found.await)?.is_some_and(|found| !is_meant(leader, queue, text, &found)) {
        return Err(Refusal::MessageMissing.into());
    }

    let command = Command::Confirm { queue, ids: vec![id], is_commit };
    match leader.propose(RequestId::NONE, &command).await?.reply {
        Reply::Settled { results } => match results[..] {
            [Some(refusal)] => Err(refusal.into()),
            _ => Ok(()),
        },
        other => Err(other.into()),
    }
}

/// Whether the id `text` names the message that was found. A message of another cluster, or from
/// before a restore, may have had the same number. Only a UUID can tell them apart.
fn is_meant(leader: ShardLeader<'_>, queue: QueueId, text: &str, found: &PreparedChange) -> bool {
    if parse_uuid(text).is_none() {
        return true;
    }
    let Ok(id) = parse_message_id(text) else { return true };

    let uuid = wait_texts(leader, queue).message_id(MessageId(id), found.sent);
    uuid.eq_ignore_ascii_case(text)
}

/// Waits until another shard has answered for a message. Refuses: `TargetFull`.
async fn wait_for_transfer(
    shard: &RaftGroup<QueueMachine>,
    queue: QueueId,
    id: MessageId,
) -> ServiceResult<()> {
    let mut applied = shard.applied_index();
    loop {
        applied.mark_unchanged();

        let in_transit = shard.read_stale(|view| view.machine.is_in_transit(view.rows, queue, id));
        match in_transit.map_err(ServiceError::unknown)?.map_err(ServiceError::unknown)? {
            None => return Ok(()),
            Some(true) => applied.changed().await.map_err(ServiceError::unknown)?,
            Some(false) => {
                let text = "the target queue is full, or does not exist".to_owned();
                return Err(ServiceError::Refused { number: Refusal::TargetFull.number(), text });
            }
        }
    }
}

/// Refuses a move of messages without a group into a queue that promises an order.
pub(super) fn check_kind_of_target(queue: &str, target: &str) -> ServiceResult<()> {
    if is_fifo(target) && !is_fifo(queue) {
        let reason = "only the messages of a FIFO queue can move to a FIFO queue";
        return Err(ServiceRefusal::FieldUnusable.because(reason));
    }
    Ok(())
}

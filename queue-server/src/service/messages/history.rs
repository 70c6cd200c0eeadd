//! The calls that inspect and recover messages.
//!
//! - A search lists messages without receiving them.
//! - An explain reports the state and the events of one message.
//! - A find names the queue of a message, and a tail shows what consumers receive.
//! - A rewind makes acknowledged messages visible again.
//! - A redrive moves messages out of a dead-letter queue.

use bytes::Bytes;
use futures::future::join_all;
use tercet_machine::{Layout as _, RequestId, RowSource, StoreFailure, TimestampMs};
use tercet_proto::queue::v1::*;
use tercet_queue_core::limits::MAX_SEARCH_TEXT_BYTES;
use tercet_queue_core::limits::{MAX_FILTER_ATTRIBUTES, MAX_LANES, MAX_REWIND_POSITIONS};
use tercet_queue_core::{
    Command, MessageId, QueueMachine, Refusal, Reply, RewindRound, SearchCandidates, TopicCommand,
};
use tercet_queue_directory::Permission;
use tercet_replica::View;
use tokio::time::{Instant, timeout_at};

use super::by_id::check_kind_of_target;
use crate::service::access::permissions::is_in_scope;
use crate::service::ensure_honoured;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult, flatten};
use crate::service::leader::forwarding::REWIND_TIMEOUT;
use crate::service::leader::forwarding::at_leader_as;
use crate::service::leader::forwarding::{at_leader, in_shard};
use crate::service::leader::leader_call::WithAuthor;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::queues::admin::address_of;
use crate::service::queues::inspection::wait_texts;
use crate::service::queues::lists::dead_letter_sources;
use crate::service::state::QueueService;
use crate::service::{Caller, RequiredPermission, convert};

const DEFAULT_MESSAGES_PER_PAGE: u32 = 20;
const MAX_MESSAGES_PER_PAGE: u32 = 128;
const DEFAULT_EVENTS_PER_PAGE: u32 = 100;
const MAX_EVENTS_PER_PAGE: u32 = 1_000;

/// Each round of a rewind restores up to 1024 lanes (sub-queues by priority, tenant and message
/// group). There must be enough rounds for all lane numbers, because a migrated queue may use every
/// one of them.
const MAX_REWIND_ROUNDS: usize = 65_536;

const _: () = assert!((MAX_REWIND_ROUNDS * MAX_REWIND_POSITIONS) as u64 >= 2 * MAX_LANES);

/// Validates a page size; 0 selects the default. Refuses: `BadPage`.
fn checked_limit(limit: u32, default: u32, max_limit: u32) -> ServiceResult<usize> {
    let limit = if limit == 0 { default } else { limit };
    if limit <= max_limit { Ok(limit as usize) } else { Err(ServiceRefusal::BadPage.into()) }
}

fn check_filter(filter: Option<&tercet_proto::queue::v1::MessageFilter>) -> ServiceResult<()> {
    let Some(filter) = filter else { return Ok(()) };
    let has_name = filter.header_value.is_empty() || !filter.header_name.is_empty();
    ensure_honoured(has_name, "header_value needs a header_name")?;
    ensure_honoured(
        filter.attributes.len() <= MAX_FILTER_ATTRIBUTES,
        "a filter has at most 10 attributes",
    )?;
    let reason = format!("body_contains may have at most {MAX_SEARCH_TEXT_BYTES} bytes");
    ensure_honoured(filter.body_contains.len() <= MAX_SEARCH_TEXT_BYTES, &reason)
}

pub(in crate::service) async fn search(
    service: &QueueService,
    call: SearchRequest,
) -> ServiceResult<SearchReply> {
    check_filter(call.filter.as_ref())?;
    at_leader(service, call).await
}

/// A peek is a search without a filter.
pub(in crate::service) async fn peek(
    service: &QueueService,
    call: PeekRequest,
) -> ServiceResult<PeekReply> {
    let PeekRequest { queue, state, after, limit } = call;
    let unfiltered = SearchRequest { queue, state, filter: None, after, limit };
    let SearchReply { messages, next } = search(service, unfiltered).await?;
    Ok(PeekReply { messages, next })
}

pub(in crate::service) async fn search_in(
    leader: ShardLeader<'_>,
    call: SearchRequest,
) -> ServiceResult<SearchReply> {
    let shard = leader.shard;
    let keys = &leader.service.node().data_keys;
    let state = call.state();
    let peek_state = convert::peek_state(state).ok_or(ServiceRefusal::ValueMissing)?;
    let limit = checked_limit(call.limit, DEFAULT_MESSAGES_PER_PAGE, MAX_MESSAGES_PER_PAGE)?;
    let after = convert::read_cursor(&call.after).map_err(|_| ServiceRefusal::BadPage)?;
    let filter = convert::filter(&call.filter.unwrap_or_default());
    let (queue, _) = leader.resolve_ids(&call.queue, None).await?;
    let scan_step = |view: &View<'_, QueueMachine>, earlier: &SearchCandidates| {
        let (selection, mut found) = ((peek_state, &filter), earlier.clone());
        let has_more =
            view.machine.add_candidates(view.rows, queue, selection, after, limit, &mut found);
        has_more.map(|has_more| (found, has_more))
    };
    // The scan runs in steps, so that it does not delay writes. Log entries can be applied
    // between two steps, and while the bodies are read.
    let first_step = shard.read(|view| scan_step(view, &SearchCandidates::default()));
    let (mut candidates, mut has_more) = flatten(first_step.await)?;
    while has_more {
        tokio::task::yield_now().await;
        (candidates, has_more) = flatten(shard.read_stale(|view| scan_step(view, &candidates)))?;
    }
    let page = shard.read_bodies(|rows| candidates.search(&keys.opened(rows), &filter, limit))?;
    let waits = |view: &View<'_, QueueMachine>| {
        view.machine.waits(view.rows, queue, peek_state, &page.messages)
    };
    let (waits, texts) = (flatten(shard.read_stale(waits))?, wait_texts(leader, queue));
    let read_bodies = |rows: &dyn RowSource| -> Result<SearchReply, StoreFailure> {
        let mut messages = Vec::with_capacity(page.messages.len());
        for (peeked, wait) in page.messages.into_iter().zip(waits) {
            if let Some(body) = keys.opened(rows).body(peeked.message.id.body())? {
                messages.push(convert::peeked_message(
                    peeked,
                    (&call.queue, state),
                    (texts, wait),
                    body,
                ));
            }
        }
        let next = page.next.map_or_else(Bytes::new, |cursor| cursor.to_bytes());
        Ok(SearchReply { messages, next })
    };
    Ok(shard.read_bodies(read_bodies)?)
}

pub(in crate::service) async fn explain_in(
    leader: ShardLeader<'_>,
    call: ExplainRequest,
) -> ServiceResult<ExplainReply> {
    let ShardLeader { service, shard } = leader;
    let (queue, _) = leader.resolve_ids(&call.queue, None).await?;
    let (id, location) = (MessageId(call.id), (shard.id(), queue));
    let cluster_id = service.node().cluster_id().unwrap_or_default();
    let read = |view: &View<'_, QueueMachine>| -> Result<ExplainReply, StoreFailure> {
        let explained = view.machine.find_message(view.rows, id)?;
        let trace = view.machine.message_trace(view.rows, id)?;
        let complete = trace.is_complete;
        // The permission covers only this queue, so messages of other queues are hidden.
        if !explained.involves(view.machine, location, id, &trace.events) {
            return Ok(ExplainReply { complete, ..ExplainReply::default() });
        }
        let mut message = None;
        if let Some(found) = explained.found
            && let Some(body) = service.node().data_keys.opened(view.rows).body(id.body())?
        {
            let (views, status) =
                (std::slice::from_ref(&found.message), view.machine.status(found.queue));
            let wait =
                view.machine.waits(view.rows, found.queue, found.state, views)?.pop().flatten();
            let has_consumers =
                service.node().consumers.count(view.machine, (shard.id(), found.queue)) > 0;
            let name = status.map(|status| status.name).unwrap_or_default();
            let place = (name.as_str(), convert::wire_state(found.state));
            let texts = convert::WaitTexts { cluster_id, has_consumers };
            message = Some(convert::peeked_message(found.message, place, (texts, wait), body));
        }
        let events = trace.events.iter().map(|event| convert::event(view.machine, event));
        Ok(ExplainReply { message, events: events.collect(), complete })
    };
    flatten(shard.read(read).await)
}

/// A message keeps its id when it moves, so each shard is asked. One that does not answer matters only
/// if no other has the message.
pub(in crate::service) async fn find_message(
    service: &QueueService,
    mut call: FindMessageRequest,
    caller: &Caller,
) -> ServiceResult<FindMessageReply> {
    caller.set_scope(&mut call.scope, &[Permission::Manage])?;
    let shards = service.router().shard_ids()?.into_iter();
    let replies = join_all(shards.map(|shard| in_shard(service, shard, &call))).await;
    if let Some(present) = replies.iter().flatten().find(|reply| reply.present) {
        return Ok(present.clone());
    }
    let replies = replies.into_iter().collect::<ServiceResult<Vec<_>>>()?;
    Ok(replies.into_iter().find(|reply| !reply.queue.is_empty()).unwrap_or_default())
}

pub(in crate::service) async fn find_message_in(
    leader: ShardLeader<'_>,
    call: FindMessageRequest,
) -> ServiceResult<FindMessageReply> {
    let id = MessageId(call.id);
    let read = |view: &View<'_, QueueMachine>| -> Result<FindMessageReply, StoreFailure> {
        let scope = call.scope.as_ref();
        let holder =
            view.machine.queue_of_message(view.rows, id, |name| is_in_scope(scope, name))?;
        if let Some(queue) = holder {
            return Ok(FindMessageReply { queue: queue.to_owned(), present: true });
        }
        let events = view.machine.message_trace(view.rows, id)?.events;
        let mut names = events.iter().rev().filter_map(|event| {
            let name = view.machine.status(event.queue)?.name;
            // The queue of a subscription has events too, but no name of a queue.
            (view.machine.queue_id(&name) == Some(event.queue)).then_some(name)
        });
        let queue = names.find(|name| is_in_scope(scope, name)).unwrap_or_default();
        Ok(FindMessageReply { queue, present: false })
    };
    flatten(leader.shard.read(read).await)
}

pub(in crate::service) async fn tail_in(
    leader: ShardLeader<'_>,
    call: TailRequest,
) -> ServiceResult<TailReply> {
    let ShardLeader { service, shard } = leader;
    let (queue, _) = leader.resolve_ids(&call.queue, None).await?;
    // A leader that was deposed without knowing it would show a queue without traffic.
    shard.read(|_| ()).await?;
    let party = service.node().quotas.party_of(&call.queue);
    service.taps().read((shard.id(), queue), shard.status().term, party, call.after)
}

pub(in crate::service) async fn list_events_in(
    leader: ShardLeader<'_>,
    call: ListEventsRequest,
) -> ServiceResult<ListEventsReply> {
    let shard = leader.shard;
    let limit = checked_limit(call.limit, DEFAULT_EVENTS_PER_PAGE, MAX_EVENTS_PER_PAGE)?;
    let after = match call.after.as_ref() {
        [] => None,
        number => {
            let number = number.try_into().map_err(|_| ServiceRefusal::BadPage)?;
            Some(u64::from_be_bytes(number))
        }
    };
    let until = TimestampMs(if call.until_ms == 0 { u64::MAX } else { call.until_ms });
    let time_range = (TimestampMs(call.from_ms), until);
    let (queue, _) = leader.resolve_ids(&call.queue, None).await?;
    let read = |view: &View<'_, QueueMachine>| -> Result<ListEventsReply, StoreFailure> {
        let page = view.machine.events(view.rows, queue, time_range, after, limit)?;
        let events = page.events.iter().map(|event| convert::event(view.machine, event));
        let next = page.next.map_or_else(Bytes::new, |next| next.to_be_bytes().to_vec().into());
        Ok(ListEventsReply { events: events.collect(), next })
    };
    flatten(shard.read(read).await)
}

/// Makes the messages sent since a given time visible again. It runs in rounds: a queue with
/// many lanes needs several commands, and a position is looked up again if its message was
/// erased meanwhile.
pub(in crate::service) async fn rewind_in(
    leader: ShardLeader<'_>,
    call: RewindRequest,
) -> ServiceResult<RewindReply> {
    let shard = leader.shard;
    let (queue, mut request) = leader.resolve_ids(&call.queue, call.request).await?;
    // Only the last round carries the request id. So a cached reply means that the rewind is
    // complete, and the retry of an interrupted rewind continues it.
    if request != RequestId::NONE
        && let Some(Reply::Rewound { messages }) = shard.cached_reply(request)
    {
        return Ok(RewindReply { messages });
    }
    let (to, deadline) = (TimestampMs(call.to_ms), Instant::now() + REWIND_TIMEOUT);
    let (mut messages, mut from) = (0_u64, None);
    let rounds = async {
        for _ in 0..MAX_REWIND_ROUNDS {
            let RewindRound { positions, next } = flatten(
                shard.read(|view| view.machine.rewind_positions(view.rows, queue, to, from)).await,
            )?;
            let is_last_round = next.is_none();
            // An id that was used or has expired must be refused before anything is rewound.
            let round_request = match is_last_round || !shard.is_new(request) {
                true => std::mem::replace(&mut request, RequestId::NONE),
                false => RequestId::NONE,
            };
            let command = Command::Rewind { queue, to, positions };
            match leader.propose(round_request, &command).await.map(|applied| applied.reply) {
                Ok(Reply::Rewound { messages: count }) => {
                    messages = messages.saturating_add(count);
                }
                Ok(other) => return Err(other.into()),
                Err(error) if error == Refusal::RewindPositionChanged.into() => continue,
                Err(error) => return Err(error),
            }
            if is_last_round {
                return Ok(());
            }
            from = next;
        }
        Err(ServiceError::unknown("the rewind is incomplete; repeat it"))
    };
    let result: ServiceResult<()> = timeout_at(deadline, rounds)
        .await
        .unwrap_or_else(|_| Err(ServiceError::unknown("the rewind did not end in time")));
    match result {
        Ok(()) => Ok(RewindReply { messages }),
        Err(error) if messages > 0 => Err(error.after_change()),
        Err(error) => Err(error),
    }
}

pub(in crate::service) async fn start_redrive(
    service: &QueueService,
    mut call: StartRedriveRequest,
    caller: &Caller,
) -> ServiceResult<StartRedriveReply> {
    check_filter(call.filter.as_ref())?;
    ensure_honoured(
        !call.delete || call.target.is_empty(),
        "a redrive that deletes has no target",
    )?;
    check_kind_of_target(&call.queue, &call.target)?;
    caller.set_scope(&mut call.scope, &[Permission::Send, Permission::Operate])?;
    if call.target.is_empty() && !call.delete && call.scope.is_some() {
        let origin = call.filter.as_ref().map_or("", |filter| &filter.origin_queue);
        let sources = match origin {
            "" => dead_letter_sources(service, &call.queue).await?,
            origin => vec![origin.to_owned()],
        };
        let needed = sources
            .iter()
            .filter(|source| !caller.may(Permission::Operate, source))
            .map(|source| (Permission::Send, source.as_str()));
        caller.authorize("StartRedrive", &RequiredPermission::All(needed.collect()))?;
    }
    at_leader_as(service, caller, call).await
}

pub(in crate::service) async fn start_redrive_in(
    leader: ShardLeader<'_>,
    WithAuthor { call, author }: WithAuthor<StartRedriveRequest>,
) -> ServiceResult<StartRedriveReply> {
    let service = leader.service;
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
    let target = address_of(service, &call.target).await?;
    let options = convert::redrive_options(&call, target, author.creator())?;
    let command = Command::Topic(TopicCommand::Redrive { queue, options });
    leader.propose_change(request, &command).await?;
    Ok(StartRedriveReply {})
}

pub(in crate::service) async fn stop_redrive_in(
    leader: ShardLeader<'_>,
    call: StopRedriveRequest,
) -> ServiceResult<StopRedriveReply> {
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;
    let command = Command::Topic(TopicCommand::StopRedrive { queue, id: call.id });
    leader.propose_change(request, &command).await?;
    Ok(StopRedriveReply {})
}

pub(in crate::service) async fn get_redrive_in(
    leader: ShardLeader<'_>,
    call: GetRedriveRequest,
) -> ServiceResult<GetRedriveReply> {
    let shard = leader.shard;
    let (queue, _) = leader.resolve_ids(&call.queue, None).await?;
    let jobs = shard
        .read(|view| view.machine.redrives_of(queue).map(convert::redrive).collect::<Vec<_>>());
    let mut jobs = jobs.await?.into_iter();
    Ok(match jobs.next() {
        Some(newest) => GetRedriveReply { earlier: jobs.collect(), ..newest },
        None => GetRedriveReply { none: true, ..GetRedriveReply::default() },
    })
}

//! The calls that inspect and recover messages.
//!
//! - A search lists messages without receiving them.
//! - An explain reports the state and the events of one message.
//! - A find names the queue of a message, and a tail shows what consumers receive.
//! - A rewind makes acknowledged messages visible again.
//! - A redrive moves messages out of a dead-letter queue.

use bytes::Bytes;
use futures::future::join_all;
use tercet_machine::{Layout as _, RequestId, RowSource as _, StoreFailure, TimestampMs};
use tercet_proto::queue::v1::*;
use tercet_queue_core::limits::MAX_SEARCH_TEXT_BYTES;
use tercet_queue_core::limits::{MAX_FILTER_ATTRIBUTES, MAX_LANES, MAX_REWIND_POSITIONS};
use tercet_queue_core::{
    Command, MessageId, QueueId, QueueMachine, Refusal, Reply, RewindRound, SearchCandidates,
    SearchQuery, TopicCommand,
};
use tercet_queue_directory::Permission;
use tercet_replica::View;
use tokio::time::{Instant, timeout_at};

use super::by_id::check_kind_of_target;
use crate::service::access::permissions::is_in_scope;
use crate::service::convert::{MessagePlace, WaitTexts};
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult, flatten};
use crate::service::leader::forwarding::{REWIND_TIMEOUT, at_leader, at_leader_as, in_shard};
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

    if !filter.header_value.is_empty() && filter.header_name.is_empty() {
        return Err(ServiceRefusal::FieldUnusable.because("header_value needs a header_name"));
    }
    if filter.attributes.len() > MAX_FILTER_ATTRIBUTES {
        return Err(ServiceRefusal::FieldUnusable.because("a filter has at most 10 attributes"));
    }
    if filter.body_contains.len() > MAX_SEARCH_TEXT_BYTES {
        let reason = format!("body_contains may have at most {MAX_SEARCH_TEXT_BYTES} bytes");
        return Err(ServiceRefusal::FieldUnusable.because(reason));
    }
    Ok(())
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

/// Returns one page of the messages that match a filter. Refuses: `ValueMissing`, `BadPage`.
/// Errors: `NotApplied` while this node lacks the data key of a message.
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
        let query = SearchQuery { state: peek_state, filter: &filter };
        let mut found = earlier.clone();
        let has_more =
            view.machine.add_candidates(view.rows, queue, query, after, limit, &mut found);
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
    let page = shard.read_bodies(|rows| -> ServiceResult<_> {
        let rows = keys.opened(rows);
        let page = candidates.search(&rows, &filter, limit)?;
        rows.check_keys()?;
        Ok(page)
    })?;

    let waits =
        shard.read_stale(|view| view.machine.waits(view.rows, queue, peek_state, &page.messages));
    let waits = flatten(waits)?;
    let texts = wait_texts(leader, queue);
    let place = MessagePlace { queue: &call.queue, state };

    shard.read_bodies(|rows| -> ServiceResult<SearchReply> {
        let rows = keys.opened(rows);
        let mut messages = Vec::with_capacity(page.messages.len());
        for (peeked, wait) in page.messages.into_iter().zip(waits) {
            if let Some(body) = rows.body(peeked.message.id.body())? {
                messages.push(convert::peeked_message(peeked, place, texts, wait, body));
            }
        }
        rows.check_keys()?;

        let next = page.next.map_or_else(Bytes::new, |cursor| cursor.to_bytes());
        Ok(SearchReply { messages, next })
    })
}

/// Reports the state and the events of one message.
pub(in crate::service) async fn explain_in(
    leader: ShardLeader<'_>,
    call: ExplainRequest,
) -> ServiceResult<ExplainReply> {
    let (queue, _) = leader.resolve_ids(&call.queue, None).await?;
    let cluster_id = leader.service.node().cluster_id().unwrap_or_default();

    let read =
        leader.shard.read(|view| explain(leader, view, queue, MessageId(call.id), cluster_id));
    flatten(read.await)
}

fn explain(
    ShardLeader { service, shard }: ShardLeader<'_>,
    view: &View<'_, QueueMachine>,
    queue: QueueId,
    id: MessageId,
    cluster_id: u64,
) -> ServiceResult<ExplainReply> {
    let explained = view.machine.find_message(view.rows, id)?;
    let trace = view.machine.message_trace(view.rows, id)?;
    let complete = trace.is_complete;

    // The permission covers only this queue, so messages of other queues are hidden.
    if !explained.involves(view.machine, shard.id(), queue, id, &trace.events) {
        return Ok(ExplainReply { complete, ..ExplainReply::default() });
    }

    let rows = service.node().data_keys.opened(view.rows);
    let mut message = None;
    if let Some(found) = explained.found
        && let Some(body) = rows.body(id.body())?
    {
        let name = view.machine.status(found.queue).map(|status| status.name).unwrap_or_default();
        let place = MessagePlace { queue: &name, state: convert::wire_state(found.state) };

        let views = std::slice::from_ref(&found.message);
        let wait = view.machine.waits(view.rows, found.queue, found.state, views)?.pop().flatten();
        let consumers = service.node().consumers.count(view.machine, shard.id(), found.queue);
        let texts = WaitTexts { cluster_id, has_consumers: consumers > 0 };
        message = Some(convert::peeked_message(found.message, place, texts, wait, body));
    }
    rows.check_keys()?;

    let events = trace.events.iter().map(|event| convert::event(view.machine, event));
    Ok(ExplainReply { message, events: events.collect(), complete })
}

/// Finds the queue of a message. A message keeps its id when it moves, so all shards are asked. The
/// failure of a shard matters only if no other shard has the message.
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
    flatten(leader.shard.read(|view| find_queue_of(view, id, call.scope.as_ref())).await)
}

/// The queue that contains a message, or else the last one that has an event for it.
fn find_queue_of(
    view: &View<'_, QueueMachine>,
    id: MessageId,
    scope: Option<&NameScope>,
) -> Result<FindMessageReply, StoreFailure> {
    let current = view.machine.queue_of_message(view.rows, id, |name| is_in_scope(scope, name))?;
    if let Some(queue) = current {
        return Ok(FindMessageReply { queue: queue.to_owned(), present: true });
    }

    let events = view.machine.message_trace(view.rows, id)?.events;
    for event in events.iter().rev() {
        let Some(status) = view.machine.status(event.queue) else { continue };
        // The internal queue of a subscription has events too, but clients cannot address it.
        let is_addressable = view.machine.queue_id(&status.name) == Some(event.queue);
        if is_addressable && is_in_scope(scope, &status.name) {
            return Ok(FindMessageReply { queue: status.name, present: false });
        }
    }
    Ok(FindMessageReply::default())
}

/// Returns the copies of the deliveries since the cursor of the call.
pub(in crate::service) async fn tail_in(
    leader: ShardLeader<'_>,
    call: TailRequest,
) -> ServiceResult<TailReply> {
    let ShardLeader { service, shard } = leader;
    let (queue, _) = leader.resolve_ids(&call.queue, None).await?;

    // A leader that was deposed without knowing it would show a queue without traffic.
    shard.read(|_| ()).await?;

    let party = service.node().quotas.party_of(&call.queue);
    service.taps().read(shard.id(), queue, shard.status().term, party, call.after)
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

    let from = TimestampMs(call.from_ms);
    let until = TimestampMs(if call.until_ms == 0 { u64::MAX } else { call.until_ms });
    let (queue, _) = leader.resolve_ids(&call.queue, None).await?;

    let read = shard.read(|view| -> Result<ListEventsReply, StoreFailure> {
        let page = view.machine.events(view.rows, queue, from..until, after, limit)?;
        let events = page.events.iter().map(|event| convert::event(view.machine, event));
        let next = page.next.map_or_else(Bytes::new, |next| next.to_be_bytes().to_vec().into());
        Ok(ListEventsReply { events: events.collect(), next })
    });
    flatten(read.await)
}

/// Makes the messages sent since a given time visible again. It runs in rounds: a queue with
/// many lanes needs several commands, and a position is looked up again if its message was
/// erased meanwhile.
pub(in crate::service) async fn rewind_in(
    leader: ShardLeader<'_>,
    call: RewindRequest,
) -> ServiceResult<RewindReply> {
    let shard = leader.shard;
    let (queue, request) = leader.resolve_ids(&call.queue, call.request).await?;

    // Only the last round carries the request id. So a cached reply means that the rewind is
    // complete, and the retry of an interrupted rewind continues it.
    if request != RequestId::NONE
        && let Some(Reply::Rewound { messages }) = shard.cached_reply(request)
    {
        return Ok(RewindReply { messages });
    }

    let mut messages = 0;
    let rounds = rewind_in_rounds(leader, queue, request, TimestampMs(call.to_ms), &mut messages);
    let result = match timeout_at(Instant::now() + REWIND_TIMEOUT, rounds).await {
        Ok(result) => result,
        Err(_) => Err(ServiceError::unknown("the rewind did not end in time")),
    };

    match result {
        Ok(()) => Ok(RewindReply { messages }),
        Err(error) if messages > 0 => Err(error.after_change()),
        Err(error) => Err(error),
    }
}

/// Proposes the rounds of a rewind. It adds to `rewound` after each round, so that the caller knows
/// how many messages were restored even after an error or a timeout.
async fn rewind_in_rounds(
    leader: ShardLeader<'_>,
    queue: QueueId,
    mut request: RequestId,
    to: TimestampMs,
    rewound: &mut u64,
) -> ServiceResult<()> {
    let shard = leader.shard;
    let mut from = None;

    for _ in 0..MAX_REWIND_ROUNDS {
        let round = shard.read(|view| view.machine.rewind_positions(view.rows, queue, to, from));
        let RewindRound { positions, next } = flatten(round.await)?;
        let is_last_round = next.is_none();

        // An id that was used or has expired must be refused before anything is rewound.
        let round_request = if is_last_round || !shard.is_new(request) {
            std::mem::replace(&mut request, RequestId::NONE)
        } else {
            RequestId::NONE
        };

        let command = Command::Rewind { queue, to, positions };
        match leader.propose(round_request, &command).await.map(|applied| applied.reply) {
            Ok(Reply::Rewound { messages }) => *rewound += messages,
            Ok(other) => return Err(other.into()),
            Err(error) if error == Refusal::RewindPositionChanged.into() => continue,
            Err(error) => return Err(error),
        }

        // Any other round carries only a used id, and has got the reply of the complete rewind.
        if is_last_round || round_request != RequestId::NONE {
            return Ok(());
        }
        from = next;
    }
    Err(ServiceError::unknown("the rewind is incomplete; repeat it"))
}

pub(in crate::service) async fn start_redrive(
    service: &QueueService,
    mut call: StartRedriveRequest,
    caller: &Caller,
) -> ServiceResult<StartRedriveReply> {
    check_filter(call.filter.as_ref())?;
    if call.delete && !call.target.is_empty() {
        return Err(ServiceRefusal::FieldUnusable.because("a redrive that deletes has no target"));
    }
    check_kind_of_target(&call.queue, &call.target)?;

    // Without a target, each message returns to its source. The caller must operate that, or send
    // to it.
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

    let read = shard
        .read(|view| view.machine.redrives_of(queue).map(convert::redrive).collect::<Vec<_>>());
    let mut jobs = read.await?.into_iter();
    Ok(match jobs.next() {
        Some(newest) => GetRedriveReply { earlier: jobs.collect(), ..newest },
        None => GetRedriveReply { none: true, ..GetRedriveReply::default() },
    })
}

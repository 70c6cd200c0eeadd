//! The lists that span all shards: queues, topics, and the queues that send their dead letters
//! to a given queue.
//!
//! The cursor is the last name of the previous page, so creations and deletions between two pages
//! skip no other name. Each shard's leader returns one page, and these are merged.

use futures::future::try_join_all;
use tercet_machine::ShardId;
use tercet_proto::queue::v1::*;
use tercet_queue_core::{NameKind, QueueId, matches_search};
use tercet_queue_directory::Permission;

use crate::service::Caller;
use crate::service::access::permissions::is_in_scope;
use crate::service::convert::topic_summary;
use crate::service::error::{ServiceRefusal, ServiceResult};
use crate::service::leader::forwarding::{LEADER_TIMEOUT, in_all_shards, in_shard};
use crate::service::leader::leader_call::LeaderCall;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::state::QueueService;

const DEFAULT_PAGE_SIZE: usize = 20;
const MAX_PAGE_SIZE: u32 = 1_000;

/// Validates a page size. A size of 0 selects the default. Refuses: `BadPage`.
pub(in crate::service) fn page_limit(limit: u32) -> ServiceResult<usize> {
    match limit {
        0 => Ok(DEFAULT_PAGE_SIZE),
        limit @ 1..=MAX_PAGE_SIZE => Ok(limit as usize),
        _ => Err(ServiceRefusal::BadPage.because("a page holds at most 1000 names")),
    }
}

/// Returns a page of a list, and the cursor of the next page. The cursor is empty after the last
/// page.
pub(in crate::service) fn page<T>(
    mut items: Vec<T>,
    name: impl Fn(&T) -> &str,
    after: &str,
    limit: usize,
) -> (Vec<T>, String) {
    items.retain(|item| name(item) > after);
    items.sort_by(|a, b| name(a).cmp(name(b)));

    let has_more = items.len() > limit;
    items.truncate(limit);

    let next = match items.last() {
        Some(last) if has_more => name(last).to_owned(),
        _ => String::new(),
    };
    (items, next)
}

/// Merges the pages of all shards into one. A page is its items and the next cursor.
pub(in crate::service) fn merge<T>(
    pages: Vec<(Vec<T>, String)>,
    name: impl Fn(&T) -> &str,
    limit: usize,
) -> (Vec<T>, String) {
    let has_more = pages.iter().any(|(_, next)| !next.is_empty());
    let items = pages.into_iter().flat_map(|(items, _)| items).collect();
    let (items, mut next) = page(items, &name, "", limit);

    // Even if all items fit into this page, a shard may have more.
    if has_more
        && next.is_empty()
        && let Some(last) = items.last()
    {
        next = name(last).to_owned();
    }
    (items, next)
}

pub(in crate::service) async fn list_queues(
    service: &QueueService,
    mut call: ListQueuesRequest,
    caller: &Caller,
) -> ServiceResult<ListQueuesReply> {
    caller.set_scope(&mut call.scope, &[Permission::Read])?;
    let limit = page_limit(call.limit)?;

    let pages = from_all_shards(service, &call, NameKind::Queue, |shard, mut names| {
        names.retain(|name| is_listed_queue(&call, name));
        let names = queue_names(shard, names.into_iter().map(|it| (QueueId(0), it)).collect());
        let total = u32::try_from(names.len()).unwrap_or(u32::MAX);
        let (queues, next) = page(names, |queue| &queue.queue, &call.after, limit);
        ListQueuesReply { total, queues, next }
    });
    let pages = pages.await?;

    let total = pages.iter().map(|page| page.total).sum();
    let pages = pages.into_iter().map(|page| (page.queues, page.next)).collect();
    let (queues, next) = merge(pages, |queue: &QueueName| &queue.queue, limit);
    Ok(ListQueuesReply { total, queues, next })
}

pub(in crate::service) async fn list_queues_in(
    leader: ShardLeader<'_>,
    call: ListQueuesRequest,
) -> ServiceResult<ListQueuesReply> {
    let shard = leader.shard;
    let limit = page_limit(call.limit)?;

    let matching = shard.read(|view| {
        let queues = view.machine.queue_names().filter(|(_, name)| is_listed_queue(&call, name));
        queues.map(|(queue, name)| (queue, name.to_owned())).collect()
    });

    let names = queue_names(shard.id(), matching.await?);
    let total = u32::try_from(names.len()).unwrap_or(u32::MAX);
    let (queues, next) = page(names, |queue| &queue.queue, &call.after, limit);
    Ok(ListQueuesReply { total, queues, next })
}

pub(in crate::service) async fn list_dead_letter_sources(
    service: &QueueService,
    mut call: ListDeadLetterSourcesRequest,
    caller: &Caller,
) -> ServiceResult<ListDeadLetterSourcesReply> {
    caller.set_scope(&mut call.scope, &[Permission::Read])?;
    let limit = page_limit(call.limit)?;

    let pages = in_all_shards(service, &call).await?.into_iter();
    let pages = pages.map(|page| (page.queues, page.next)).collect();
    let (queues, next) = merge(pages, |queue: &QueueName| &queue.queue, limit);
    Ok(ListDeadLetterSourcesReply { queues, next })
}

/// Up to 1,000 queues of each shard that have `queue` as their dead-letter queue. Checks no
/// permission.
pub(crate) async fn dead_letter_sources(
    service: &QueueService,
    queue: &str,
) -> ServiceResult<Vec<String>> {
    let call = ListDeadLetterSourcesRequest {
        queue: queue.to_owned(),
        limit: MAX_PAGE_SIZE,
        ..Default::default()
    };
    let pages = in_all_shards(service, &call).await?;
    Ok(pages.into_iter().flat_map(|page| page.queues).map(|name| name.queue).collect())
}

pub(in crate::service) async fn list_sources_in(
    leader: ShardLeader<'_>,
    call: ListDeadLetterSourcesRequest,
) -> ServiceResult<ListDeadLetterSourcesReply> {
    let ShardLeader { service, shard } = leader;
    let limit = page_limit(call.limit)?;
    service.router().resolve(NameKind::Queue, &call.queue).await?;

    let read_sources = shard.read(|view| {
        let sources = view.machine.dead_letter_sources(&call.queue);
        sources
            .into_iter()
            .filter_map(|queue| Some((queue, view.machine.status(queue)?.name)))
            .collect()
    });

    let mut names = queue_names(shard.id(), read_sources.await?);
    names.retain(|name| is_in_scope(call.scope.as_ref(), &name.queue));
    let (queues, next) = page(names, |queue| &queue.queue, &call.after, limit);
    Ok(ListDeadLetterSourcesReply { queues, next })
}

pub(in crate::service) async fn list_topics(
    service: &QueueService,
    mut call: ListTopicsRequest,
    caller: &Caller,
) -> ServiceResult<ListTopicsReply> {
    caller.set_scope(&mut call.scope, &[Permission::Read])?;
    let limit = page_limit(call.limit)?;

    let pages = from_all_shards(service, &call, NameKind::Topic, |shard, mut names| {
        names.retain(|name| is_listed_topic(&call, name));
        let total = u32::try_from(names.len()).unwrap_or(u32::MAX);
        let (names, next) = page(names, |name| name, &call.after, limit);
        let topics = names.into_iter().map(|topic| TopicName {
            topic,
            shard: shard.0,
            ..TopicName::default()
        });
        ListTopicsReply { total, topics: topics.collect(), next }
    });
    let pages = pages.await?;

    let total = pages.iter().map(|page| page.total).sum();
    let pages = pages.into_iter().map(|page| (page.topics, page.next)).collect();
    let (topics, next) = merge(pages, |topic: &TopicName| &topic.topic, limit);
    Ok(ListTopicsReply { total, topics, next })
}

pub(in crate::service) async fn list_topics_in(
    leader: ShardLeader<'_>,
    call: ListTopicsRequest,
) -> ServiceResult<ListTopicsReply> {
    let shard = leader.shard;
    let limit = page_limit(call.limit)?;

    let statuses = shard.read(|view| {
        let topics = view.machine.topic_names();
        let matching = topics.filter(|(_, name)| is_listed_topic(&call, name));
        matching.filter_map(|(topic, _)| view.machine.topic_status(topic)).collect::<Vec<_>>()
    });

    let topics: Vec<TopicName> =
        statuses.await?.into_iter().map(|topic| topic_summary(topic, shard.id())).collect();
    let total = u32::try_from(topics.len()).unwrap_or(u32::MAX);
    let (topics, next) = page(topics, |topic| &topic.topic, &call.after, limit);
    Ok(ListTopicsReply { total, topics, next })
}

fn is_listed_queue(call: &ListQueuesRequest, name: &str) -> bool {
    name.starts_with(&call.prefix)
        && matches_search(name, &call.search)
        && is_in_scope(call.scope.as_ref(), name)
}

fn is_listed_topic(call: &ListTopicsRequest, name: &str) -> bool {
    matches_search(name, &call.search) && is_in_scope(call.scope.as_ref(), name)
}

/// One page of each shard. If a shard has no leader, `from_names` makes its page from the names in
/// the directory. These may include a name for a minute after its deletion.
async fn from_all_shards<C: LeaderCall>(
    service: &QueueService,
    call: &C,
    kind: NameKind,
    from_names: impl Fn(ShardId, Vec<String>) -> C::Reply,
) -> ServiceResult<Vec<C::Reply>> {
    let from_names = &from_names;
    let pages = service.router().shard_ids()?.into_iter().map(|shard| async move {
        let error = match in_shard(service, shard, call).await {
            Ok(page) => return Ok(page),
            Err(error) => error,
        };

        if service.node().replica().has_working_leader(shard).await {
            return Err(error);
        }

        let directory = service.router().directory()?;
        let names = directory.read_via_leader(LEADER_TIMEOUT, |view| {
            view.machine.names_in(kind, shard).map(str::to_owned).collect::<Vec<_>>()
        });
        Ok(from_names(shard, names.await.map_err(|_| error)?))
    });
    try_join_all(pages).await
}

fn queue_names(shard: ShardId, queues: Vec<(QueueId, String)>) -> Vec<QueueName> {
    let names =
        queues.into_iter().map(|(id, queue)| QueueName { queue, queue_id: id.0, shard: shard.0 });
    names.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(range: std::ops::Range<usize>) -> Vec<String> {
        range.map(|number| format!("Queue-{number:02}")).collect()
    }

    #[test]
    fn a_list_that_changes_between_two_pages_skips_no_name() {
        let (mut current, mut after, mut listed) = (names(0..30), String::new(), Vec::new());
        loop {
            let (shown, next) = page(current.clone(), |name| name, &after, 10);
            current.retain(|name| !shown.contains(name));
            current.insert(0, format!("A-new-one-{}", listed.len()));
            listed.extend(shown);
            if next.is_empty() {
                break;
            }
            after = next;
        }
        assert_eq!(listed, names(0..30));
        assert_eq!(page(current, |name| name, "zzz", 10), (Vec::new(), String::new()));
    }

    #[test]
    fn pages_over_all_shards_hold_each_name_once() {
        let shards: [Vec<String>; 3] = [names(0..7), names(7..20), names(20..21)];
        for limit in [1, 5, 20, 21, 50] {
            let (mut after, mut listed) = (String::new(), Vec::new());
            loop {
                let page_of = |shard: &Vec<String>| page(shard.clone(), |name| name, &after, limit);
                let (shown, next) = merge(shards.iter().map(page_of).collect(), |name| name, limit);
                assert!(shown.len() <= limit);
                listed.extend(shown);
                if next.is_empty() {
                    break;
                }
                after = next;
            }
            assert_eq!(listed, names(0..21), "pages of {limit}");
        }
    }
}

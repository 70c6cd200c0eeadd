//! Publishes messages to a topic.

use std::collections::BTreeSet;

use tercet_proto::queue::v1::*;
use tercet_proto::sqs::sent_times;
use tercet_queue_core::limits::MAX_PREFETCHED_COPIES;
use tercet_queue_core::{
    Command, IdempotencyKey, NameKind, NotifyFormat, Publication, PublishOptions, Refusal, Reply,
    TopicCommand, TopicId, is_fifo,
};
use tercet_replica::Applied;

use crate::service::convert;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::leader::forwarding::confirm_missing;
use crate::service::leader::shard_leader::{ShardLeader, check_sizes, request_id};
use crate::service::messages::notifications::{
    PublishedMessage, fits_into_notification, sign_ahead,
};
use crate::service::messages::send::durability;
use crate::service::metrics::request_counters::CountedRequest;
use crate::service::queues::admin::find_shard;

/// Copies messages to every subscription with a matching filter, atomically.
pub(in crate::service) async fn publish_in(
    leader: ShardLeader<'_>,
    call: PublishRequest,
) -> ServiceResult<PublishReply> {
    let shard = leader.shard;
    let request = request_id(call.request, shard.id())?;
    let topic = find_topic(leader, &call.topic, request).await?;
    shard.check_disk_space().map_err(ServiceError::not_applied)?;
    count_publish(leader, topic, &call);

    let content_dedup = shard.with_machine(|machine| {
        machine.topic_attributes(topic).is_some_and(|topic| topic.content_dedup)
    })?;
    let options = PublishOptions {
        key: IdempotencyKey::parse(&call.idempotency_key)?,
        allows_unmatched: call.allow_unmatched,
        ..publish_options(leader, topic, call.messages.len()).await?
    };

    let is_fifo = is_fifo(&call.topic);
    let count = call.messages.len();
    let mut messages = Vec::with_capacity(count);
    for (index, message) in call.messages.into_iter().enumerate() {
        let message =
            convert::publication(message, content_dedup, is_fifo).map_err(ServiceError::from);
        messages.push(message.map_err(|error| error.for_message(index, count))?);
    }
    check_notification_sizes(leader, topic, &messages)?;

    let mut command = Command::Topic(TopicCommand::Publish { topic, messages, options });
    let applied = match_and_propose(leader, request, &call.topic, &mut command).await?;
    let reply = match applied.reply {
        Reply::Published { ids, sequences, sent } => PublishReply {
            ids: ids.into_iter().map(|id| id.0).collect(),
            durability: Some(durability(applied.commit)),
            sequences,
            sent_ms: sent.into_iter().map(|time| time.0).collect(),
            message_ids: Vec::new(),
        },
        other => return Err(other.into()),
    };

    if !is_fifo {
        sign_notifications(leader, &call.topic, &command, &reply);
    }
    Ok(reply)
}

/// Adds a publish to the request counters of its topic.
fn count_publish(leader: ShardLeader<'_>, topic: TopicId, call: &PublishRequest) {
    let shard = leader.shard.id();
    let bytes = call.messages.iter().map(|message| message.body.len() as u64).sum();

    let counters = leader.service.node().request_counters();
    counters.count(shard, topic.0, CountedRequest::publish(call.messages.len()));
    counters.add(shard, topic.0, CountedRequest::PublishBytes, bytes);
}

/// Refuses a message that a queue would get as an SNS notification, if that is too large for a
/// reply.
fn check_notification_sizes(
    leader: ShardLeader<'_>,
    topic: TopicId,
    messages: &[Publication],
) -> ServiceResult<()> {
    if messages.iter().all(fits_into_notification) {
        return Ok(());
    }

    let has_notifications = leader.shard.with_machine(|machine| {
        machine.endpoint_queues(topic).any(|queue| queue.format == NotifyFormat::Sns)
    })?;
    if has_notifications {
        return Err(ServiceRefusal::FieldUnusable.because(
            "the message has so many control characters that its JSON notification would be too large \
             to receive; encode it as Base64, or turn on raw message delivery",
        ));
    }
    Ok(())
}

/// Starts to sign the published messages that a queue has got as notifications of SNS.
fn sign_notifications(
    leader: ShardLeader<'_>,
    name: &str,
    command: &Command,
    reply: &PublishReply,
) {
    let Command::Topic(TopicCommand::Publish { topic, messages, options }) = command else {
        unreachable!("the command is a publish");
    };

    let found = leader.shard.with_machine(|machine| {
        let queues = machine.endpoint_queues(*topic).filter(|it| it.format == NotifyFormat::Sns);
        let subscriptions: BTreeSet<_> = queues.map(|queue| queue.subscription).collect();
        if subscriptions.is_empty() {
            return None;
        }
        Some((subscriptions, machine.topic_attributes(*topic)?.clone()))
    });
    let Ok(Some((subscriptions, attributes))) = found else { return };

    let published = messages.iter().zip(&options.matches.recipients).zip(&reply.ids);
    for (((message, recipients), id), sent_ms) in published.zip(sent_times(&reply.sent_ms)) {
        if recipients.queues.iter().any(|queue| subscriptions.contains(queue)) {
            let published = PublishedMessage {
                topic: name,
                attributes: &attributes,
                message,
                id: *id,
                sent_ms,
            };
            sign_ahead(leader.service, &published);
        }
    }
}

async fn find_topic(
    leader: ShardLeader<'_>,
    name: &str,
    request: tercet_machine::RequestId,
) -> ServiceResult<TopicId> {
    let ShardLeader { service, shard } = leader;
    if let Some(topic) = shard.with_machine(|machine| machine.topic_id(name))? {
        return Ok(topic);
    }

    // A new leader may not have applied the creation of the topic yet.
    if let Some(topic) = shard.read(|view| view.machine.topic_id(name)).await? {
        return Ok(topic);
    }

    let missing = ServiceError::topic_not_found();
    let has_request_id = request != tercet_machine::RequestId::NONE;
    Err(confirm_missing(service, shard.id(), NameKind::Topic, name, has_request_id, missing).await)
}

/// Runs the filters for a publish, and proposes it with their result. If the subscriptions have
/// changed meanwhile, the state machine refuses it, and it is matched again.
async fn match_and_propose(
    leader: ShardLeader<'_>,
    request: tercet_machine::RequestId,
    name: &str,
    command: &mut Command,
) -> ServiceResult<Applied<Reply>> {
    let ShardLeader { service, shard } = leader;
    let quotas = &service.node().quotas;
    check_sizes(command)?;

    // A retry gets the reply of its first attempt, whatever the quotas and the filters say now.
    if !shard.is_new(request) {
        return leader.propose(request, command).await;
    }

    quotas.check_not_exhausted(name).inspect_err(|error| leader.record_limit(command, error))?;
    let party = quotas.party_of(name);
    let mut pinned = None;
    loop {
        let Command::Topic(TopicCommand::Publish { topic, messages, options }) = &mut *command
        else {
            unreachable!("the command is a publish");
        };
        let topic = *topic;
        match service.matchers().find_matches(shard, topic, &party, messages).await {
            Ok(matches) => options.matches = matches,
            // The state machine refuses it, or has the reply of an earlier attempt.
            Err(error) if error.is_refusal(Refusal::TopicMissing) => {}
            Err(error) => return Err(error),
        }

        match leader.propose(request, command).await {
            Err(error) if error.is_refusal(Refusal::TopicChanged) => {}
            result => return result,
        }

        // Further changes of the subscriptions wait, so that they cannot starve this publish.
        if pinned.is_none() {
            pinned = Some(service.matchers().pin_subscriptions(shard.id(), topic).await);
        }
    }
}

/// Looks up the queues that a publish of `count` messages may reach.
async fn publish_options(
    leader: ShardLeader<'_>,
    topic: TopicId,
    count: usize,
) -> ServiceResult<PublishOptions> {
    let ShardLeader { service, shard } = leader;
    let node = service.node();

    let mut options = PublishOptions::default();
    // The optional endpoints that are not in this shard, and may not exist at all.
    let mut elsewhere = Vec::new();
    shard.with_machine(|machine| {
        for queue in machine.endpoint_queues(topic) {
            if let Some(flow) = machine.flow_of(queue.subscription)
                && node.quotas.meters_flow(flow.source, queue.name)
            {
                options.checked.push(queue.subscription);
            }
            match queue.local {
                Some(id) if is_fifo(queue.name) => options.deduplicating.push(id),
                None if queue.is_optional => {
                    elsewhere.push((queue.subscription, queue.name.to_owned()));
                }
                _ => {}
            }
        }
    })?;
    options.deduplicating.truncate(MAX_PREFETCHED_COPIES / count.max(1));

    if !elsewhere.is_empty() {
        service.router().directory()?.with_machine(|directory| {
            elsewhere.retain(|(_, name)| !directory.is_queue_expected(name));
        })?;
    }

    // The local directory may be stale, so each of these queues is looked up. If a lookup fails,
    // the queue is assumed to exist, and the message waits for it.
    let lookups = elsewhere.iter().map(|(_, name)| find_shard(service, name));
    let shards = futures::future::join_all(lookups).await;
    for ((subscription, _), shard) in elsewhere.iter().zip(shards) {
        if matches!(shard, Ok(None)) {
            options.missing.push(*subscription);
        }
    }
    Ok(options)
}

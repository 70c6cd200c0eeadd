//! What only `tercet dev` does: it moves its clock, and empties itself. It is a single node, so it
//! leads every shard.

mod workers;

use std::time::Duration;

use tercet_machine::{RequestId, TimestampMs};
use tercet_proto::admin::v1::{
    DeleteQuotaRequest, FlowChoice, ListQuotasRequest, RevokeKeyRequest,
};
use tercet_proto::queue::v1::{
    DeleteQueueRequest, DeleteTopicRequest, QueueAttributes, UnsubscribeRequest,
};
use tercet_queue_core::{Command, QueueMachine};
use tercet_replica::RaftGroup;
use tercet_runtime::run_in_place;
use tokio::time::sleep;

use self::workers::Workers;
use crate::service::access::caller::{Caller, DEV_CALLER, Origin};
use crate::service::convert::wire_attributes;
use crate::service::error::ServiceResult;
use crate::service::messages::schedules::run_due_schedules;
use crate::service::metrics::samples::sample_now;
use crate::service::state::QueueService;

/// How often an advance checks whether the running pushes have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How far the time of a shard may be behind the clock that it has just followed.
const ROUNDING_MS: u64 = 2;

/// Moves the clock ahead by `by_ms`. It stops at each time at which something is due, until that
/// work is done. If the future is dropped, the clock stays where it is then.
pub(crate) async fn advance_clock(service: &QueueService, by_ms: u64) {
    let clock = service.node().replica().clock();
    // The graphs and the list of problems must see that the time has passed.
    run_in_place(|| sample_now(service.node(), 0));

    let mut workers = Workers::new(service);
    let mut left_ms = by_ms;
    loop {
        let finished_until = TimestampMs(clock.now_ms().saturating_sub(ROUNDING_MS));
        finish_due_work(service).await;
        if workers.wait(service).await {
            finish_due_work(service).await;
        }
        if left_ms == 0 {
            break;
        }

        let shards = service.node().shards();
        let gaps_ms = shards.iter().filter_map(|it| time_to_next_work_ms(it, finished_until));
        let step_ms = gaps_ms.fold(left_ms, u64::min);
        clock.set_advance_ms(clock.advance_ms() + step_ms);
        left_ms -= step_ms;
    }

    run_in_place(|| sample_now(service.node(), 0));
    if let Some(directory) = service.node().directory() {
        directory.catch_up_with_clock().await;
    }
}

/// The time until the next work of a shard is due. It is at least 1, because the real time goes on,
/// so the work may be due already.
fn time_to_next_work_ms(
    shard: &RaftGroup<QueueMachine>,
    finished_until: TimestampMs,
) -> Option<u64> {
    let read = shard.read_stale(|view| {
        view.machine.next_due_after(finished_until).map(|due| due.since(view.now).max(1))
    });
    read.ok().flatten()
}

/// Returns when no timer, schedule or push is due, except for schedules that are refused.
async fn finish_due_work(service: &QueueService) {
    for shard in service.node().shards() {
        loop {
            // A push that ends after the tick leaves work, which would hide the time of its retry.
            let had_pushes = shard.with_machine(QueueMachine::has_pushes) == Ok(true);
            let has_ticked = shard.catch_up_with_clock().await;
            if run_due_schedules(service, &shard).await {
                continue;
            }

            let has_pushes = had_pushes || shard.with_machine(QueueMachine::has_pushes) == Ok(true);
            if has_ticked && !has_pushes {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The queues that have or had a consumer, and their attributes without the dead-letter queue.
fn consumed_queues(service: &QueueService) -> Vec<(String, QueueAttributes)> {
    let mut queues = Vec::new();
    for shard in service.node().shards() {
        let statuses = shard.with_machine(|machine| {
            machine.queue_names().filter_map(|(id, _)| machine.status(id)).collect::<Vec<_>>()
        });

        for status in statuses.unwrap_or_default() {
            if status.totals.received > 0 || service.waiters().has_any(shard.id(), status.queue) {
                let attributes =
                    QueueAttributes { dead_letter: None, ..wire_attributes(&status.attributes) };
                queues.push((status.name, attributes));
            }
        }
    }
    queues
}

/// Deletes all topics, queues, quotas and key pairs, and sets the clock back to the real time.
pub(crate) async fn reset(service: &QueueService) -> ServiceResult<()> {
    let caller = &Caller::keyless(DEV_CALLER, Origin::LOCAL);
    let consumed = consumed_queues(service);

    for shard in service.node().shards() {
        delete_topics(service, caller, &shard).await?;
        delete_queues(service, caller, &shard).await?;
    }
    delete_quotas(service, caller).await?;
    revoke_keys(service, caller).await?;

    service.resets().consumed_queues.lock().await.on_reset(consumed);
    if let Some(duplicates) = service.duplicates() {
        duplicates.restart();
    }

    service.node().replica().clock().set_advance_ms(0);
    service.router().directory()?.catch_up_with_clock().await;
    finish_due_work(service).await;
    Ok(())
}

async fn delete_queues(
    service: &QueueService,
    caller: &Caller,
    shard: &RaftGroup<QueueMachine>,
) -> ServiceResult<()> {
    let queues: Vec<String> = shard
        .with_machine(|machine| machine.queue_names().map(|(_, name)| name.to_owned()).collect())?;

    for queue in queues {
        or_missing(service.call(caller, DeleteQueueRequest { request: None, queue }).await)?;
    }
    Ok(())
}

async fn delete_quotas(service: &QueueService, caller: &Caller) -> ServiceResult<()> {
    let quotas = service.call(caller, ListQuotasRequest {}).await?.quotas;

    for quota in quotas.into_iter().filter_map(|status| status.quota) {
        service.call(caller, DeleteQuotaRequest { pattern: quota.pattern }).await?;
    }
    Ok(())
}

async fn revoke_keys(service: &QueueService, caller: &Caller) -> ServiceResult<()> {
    let directory = service.router().directory()?;
    let ids: Vec<String> = directory
        .with_machine(|machine| machine.key_pairs().map(|pair| pair.id.clone()).collect())?;

    for id in ids {
        service.call(caller, RevokeKeyRequest { id, flows: FlowChoice::Keep.into() }).await?;
    }
    Ok(())
}

async fn delete_topics(
    service: &QueueService,
    caller: &Caller,
    shard: &RaftGroup<QueueMachine>,
) -> ServiceResult<()> {
    for (topic, subscriptions) in shard.with_machine(topics_of)? {
        for name in subscriptions {
            let request = UnsubscribeRequest { request: None, topic: topic.clone(), name };
            or_missing(service.call(caller, request).await)?;
        }
        or_missing(service.call(caller, DeleteTopicRequest { request: None, topic }).await)?;
    }

    // A removed subscription would go on delivering its messages, into the next test.
    let queues: Vec<_> = shard.with_machine(|machine| machine.subscription_queues().collect())?;
    for queue in queues {
        shard.propose(RequestId::NONE, &Command::Purge { queue }).await?;
    }
    Ok(())
}

/// The names of the topics, each with those of its subscriptions.
fn topics_of(machine: &QueueMachine) -> Vec<(String, Vec<String>)> {
    let topics = machine.topic_names().map(|(id, topic)| {
        let subscriptions = machine.subscription_names(id).map(|(_, name)| name.to_owned());
        (topic.to_owned(), subscriptions.collect())
    });
    topics.collect()
}

/// Treats a missing queue or topic as success, because a test may delete it at the same time.
fn or_missing<T>(result: ServiceResult<T>) -> ServiceResult<()> {
    match result {
        Err(error) if !error.is_missing() => Err(error),
        _ => Ok(()),
    }
}

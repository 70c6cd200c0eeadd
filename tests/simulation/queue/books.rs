//! The books of each queue and subscription balance after the faults. A backlog whose retention
//! ends during them becomes dead letters, each message once.

use std::time::Duration;

use tercet_proto::queue::v1::*;
use tercet_proto::rpc::Rpc;
use tokio::time::sleep;

use super::queues::{Queue, Topic};
use super::run::Run;

const UNREAD: &str = "unread";
const EXPIRED: &str = "expired";
pub(crate) const QUEUES: [&str; 2] = [UNREAD, EXPIRED];
const RETENTION_S: u32 = 60;
/// One is sent in each second.
const BATCHES: u32 = 8;
const BATCH_SIZE: u32 = 20;

async fn call<R: Rpc>(run: &Run, request: R) -> Option<R::Reply> {
    let cluster = &run.cluster;
    run.world.wait_for(async || cluster.call(cluster.random_member(), &request).await.ok()).await
}

/// Sends the backlog, and returns shortly before it begins to expire.
pub(crate) async fn age_backlog(run: &Run) -> Option<()> {
    // The policy comes later, so that the queues may be in different shards.
    for queue in QUEUES {
        call(run, CreateQueueRequest { queue: queue.into(), ..Default::default() }).await?;
    }
    let dead_letter = Some(DeadLetterPolicy {
        queue: EXPIRED.into(),
        count: DeadLetterCount::Received.into(),
        max_times: 1,
    });
    let attributes =
        Some(QueueAttributes { retention_s: Some(RETENTION_S), dead_letter, ..Default::default() });
    call(run, SetQueueAttributesRequest { queue: UNREAD.into(), attributes, ..Default::default() })
        .await?;

    for batch in 0..BATCHES {
        let messages =
            vec![NewMessage { body: "job".into(), ..Default::default() }; BATCH_SIZE as usize];
        let idempotency_key = batch.to_string();
        call(run, SendRequest { request: None, queue: UNREAD.into(), messages, idempotency_key })
            .await?;
        sleep(Duration::from_secs(1)).await;
    }

    sleep(Duration::from_secs((RETENTION_S - BATCHES - 3).into())).await;
    Some(())
}

pub(crate) async fn check(run: &Run) {
    let mut queues: Vec<&str> = Queue::of(&run.plan).map(Queue::name).collect();
    if run.plan.has_expiring_backlog {
        check_backlog(run).await;
        queues.extend(QUEUES);
    }

    for queue in queues {
        check_balance(run, queue, counters_of(run, queue).await);
    }
    for topic in Topic::of(&run.plan).map(Topic::name) {
        let list = ListSubscriptionsRequest { topic: topic.into(), ..Default::default() };
        for listed in call(run, list).await.unwrap_or_default().subscriptions {
            let request = GetSubscriptionRequest {
                topic: topic.into(),
                name: listed.name,
                measure_bytes: false,
            };
            check_balance(run, topic, call(run, request).await.and_then(|reply| reply.counters));
        }
    }
}

async fn counters_of(run: &Run, queue: &str) -> Option<QueueCounters> {
    call(run, GetQueueRequest { queue: queue.into() }).await?.counters
}

fn check_balance(run: &Run, name: &str, counters: Option<QueueCounters>) {
    let Some(counters) = counters else {
        return run.world.report(format!("progress: the books of {name} cannot be read"));
    };

    let left: u64 = counters.left().iter().map(|(_, count)| count).sum();
    if counters.entered() != counters.stored() + left || counters.lost > 0 {
        run.world.report(format!("books: those of {name} do not balance: {counters:?}"));
    }
}

async fn check_backlog(run: &Run) {
    // After a jump of the time, expiry may wait for an operator.
    if run.cluster.may_have_time_jumps() {
        return;
    }

    run.world.wait_for(async || counters_of(run, UNREAD).await.filter(|it| it.stored() == 0)).await;
    let dead_letters = counters_of(run, EXPIRED).await.unwrap_or_default().stored();
    if dead_letters != u64::from(BATCHES * BATCH_SIZE) {
        run.world.report(format!("lost: the expired backlog has left {dead_letters} dead letters"));
    }
}

//! The part of a queue's page that needs the permission to operate it: why its messages wait, its
//! consumers, tenants and schedules, and its last 24 hours.

use axum::extract::Query;
use axum::{Extension, Json};
use serde_json::{Value, json};
use tercet_proto::queue::v1::{
    BlockedGroup, InspectQueueRequest, ListFlowsRequest, ListSchedulesRequest, QueueConsumer,
    QueueSample, ScheduleStatus, TenantLoad,
};
use tercet_queue_directory::Permission;

use super::cluster::now_ms;
use super::convert;
use super::limits::MAX_EXCERPT_BYTES;
use super::queues::QueueForm;
use super::request::{Authenticated, JsonResult};

pub(super) async fn show(
    Extension(console): Authenticated,
    Query(QueueForm { queue }): Query<QueueForm>,
) -> JsonResult {
    let inspection =
        console.call(InspectQueueRequest { queue: queue.clone(), measure_bytes: false }).await?;

    // A schedule contains a message body, so reading it needs more than the permission to operate.
    let schedules = if console.caller.may(Permission::Manage, &queue) {
        console.call(ListSchedulesRequest { queue, after: String::new() }).await?.schedules
    } else {
        Vec::new()
    };

    Ok(Json(json!({
        "now_ms": now_ms(&console),
        "waits": list(&inspection.waits, convert::wait),
        "reached_limits": inspection.reached_limits,
        "blocked_groups": list(&inspection.blocked_groups, blocked_group),
        "consumers": list(&inspection.consumers, consumer),
        "tenants": list(&inspection.tenants, tenant),
        "tenants_sampled": inspection.tenants_sampled,
        "samples": list(&inspection.samples, sample),
        "schedules": list(&schedules, schedule),
    })))
}

/// The first queues and subscriptions that send their messages to a queue.
pub(super) async fn dependents(
    Extension(console): Authenticated,
    Query(QueueForm { queue }): Query<QueueForm>,
) -> JsonResult {
    let own_schedules = format!("{queue}:");
    let page = console.call(ListFlowsRequest { queue, ..Default::default() }).await?;

    let sources = page.flows.into_iter().map(|flow| flow.source);
    let sources: Vec<String> =
        sources.filter(|source| !source.starts_with(&own_schedules)).collect();
    Ok(Json(json!({"sources": sources, "has_more": !page.next.is_empty()})))
}

fn list<T>(items: &[T], to_json: fn(&T) -> Value) -> Vec<Value> {
    items.iter().map(to_json).collect()
}

fn blocked_group(group: &BlockedGroup) -> Value {
    json!({
        "group": group.group,
        "id": group.message_id,
        "times_received": group.times_received,
        "waiting": group.waiting,
    })
}

fn consumer(consumer: &QueueConsumer) -> Value {
    json!({
        "key": consumer.key,
        "key_name": consumer.key_name,
        "address": consumer.address,
        "last_receive_ms": consumer.last_receive_ms,
        "in_flight": consumer.in_flight,
    })
}

fn tenant(tenant: &TenantLoad) -> Value {
    json!({
        "tenant": tenant.tenant,
        "visible": tenant.visible,
        "in_flight": tenant.in_flight,
        "retrying": tenant.retrying,
        "wait": tenant.wait.as_ref().map(convert::wait),
    })
}

fn sample(sample: &QueueSample) -> Value {
    json!({
        "at_ms": sample.at_ms,
        "visible": sample.visible,
        "in_flight": sample.in_flight,
        "delayed": sample.delayed,
        "oldest_s": sample.oldest_s,
        "sent": sample.sent_per_s,
        "deleted": sample.deleted_per_s,
        "dead_lettered": sample.dead_lettered_per_s,
    })
}

fn schedule(status: &ScheduleStatus) -> Value {
    let schedule = status.schedule.clone().unwrap_or_default();
    json!({
        "name": schedule.name,
        "cron": schedule.cron,
        "time_zone": schedule.time_zone,
        "body": convert::body(&schedule.body, MAX_EXCERPT_BYTES),
        "next_ms": status.next_ms,
        "last_ms": status.last_ms,
        "paused": status.paused,
    })
}

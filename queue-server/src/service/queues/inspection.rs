//! Inspects a queue: why its messages wait, who consumes them, and its last 24 hours.

use std::time::Duration;

use tercet_proto::queue::v1::*;
use tercet_queue_core::limits::SEAL_BYTES;
use tercet_queue_core::{Measurement, QueueId};
use tokio::time::Instant;

use crate::service::convert::WaitTexts;
use crate::service::error::{ServiceResult, flatten};
use crate::service::leader::shard_leader::ShardLeader;

/// How long the rows of a queue are read to find its size.
const MEASURING_TIME: Duration = Duration::from_secs(1);

/// The size of the messages in a queue, before their encryption.
#[derive(Default)]
pub(in crate::service) struct QueueSize {
    pub(in crate::service) bytes: u64,
    /// Whether the size is extrapolated, because the time did not suffice to read all rows.
    pub(in crate::service) is_sampled: bool,
}

/// Finds the size of a queue by reading its rows. No counter has it, because an ack reads no row,
/// and so does not know the size of its message.
pub(in crate::service) async fn measure(
    leader: ShardLeader<'_>,
    queue: QueueId,
) -> ServiceResult<QueueSize> {
    let until = Instant::now() + MEASURING_TIME;
    let mut pass = Measurement::default();
    while !pass.is_complete() && Instant::now() < until {
        pass =
            flatten(leader.shard.read_stale(|view| view.machine.measure(view.rows, queue, pass)))?;
        tokio::task::yield_now().await;
    }

    let bytes = pass.seen.bytes.saturating_sub(pass.seen.count * SEAL_BYTES as u64);
    if pass.is_complete() {
        return Ok(QueueSize { bytes, is_sampled: false });
    }

    let status = leader.shard.with_machine(|machine| machine.status(queue))?;
    let counts = status.map(|status| status.counts).unwrap_or_default();
    let count = counts.visible + counts.leased + counts.delayed + counts.half + counts.rewindable;
    Ok(QueueSize { bytes: bytes / pass.seen.count.max(1) * count, is_sampled: true })
}

/// What is needed to describe why the messages of a queue wait.
pub(in crate::service) fn wait_texts(leader: ShardLeader<'_>, queue: QueueId) -> WaitTexts {
    let ShardLeader { service, shard } = leader;
    let count =
        shard.with_machine(|machine| service.node().consumers.count(machine, shard.id(), queue));
    let cluster_id = service.node().cluster_id().unwrap_or_default();
    WaitTexts { cluster_id, has_consumers: count.is_ok_and(|count| count > 0) }
}

pub(in crate::service) async fn inspect_queue_in(
    leader: ShardLeader<'_>,
    call: InspectQueueRequest,
) -> ServiceResult<InspectQueueReply> {
    let ShardLeader { service, shard } = leader;
    let (queue, _) = leader.resolve_ids(&call.queue, None).await?;

    let read = shard.read(|view| {
        let consumers = service.node().consumers.list(view.machine, shard.id(), queue, view.now);
        view.machine.inspect(view.rows, queue).map(|inspection| (inspection, consumers))
    });
    let (inspection, mut consumers) = flatten(read.await)?;

    for consumer in &mut consumers {
        let directory = service.router().directory()?;
        let name = directory.with_machine(|it| Some(it.key_pair(&consumer.key)?.name.clone()));
        consumer.key_name = name.ok().flatten().unwrap_or_default();
    }

    let size =
        if call.measure_bytes { measure(leader, queue).await? } else { QueueSize::default() };

    let texts = wait_texts(leader, queue);
    let blocked_groups = inspection.blocked_groups.into_iter().map(|it| BlockedGroup {
        group: it.group,
        message_id: texts.message_id(it.first.0, it.first.1),
        times_received: it.received,
        waiting: it.waiting,
    });
    let tenants = inspection.tenants.into_iter().map(|it| TenantLoad {
        tenant: it.name,
        visible: it.visible,
        in_flight: it.in_flight,
        retrying: it.retrying,
        wait: it.limit.map(|limit| texts.describe(tercet_queue_core::Wait::TenantLimit(limit))),
    });

    Ok(InspectQueueReply {
        waits: inspection.waits.into_iter().map(|wait| texts.describe(wait)).collect(),
        blocked_groups: blocked_groups.collect(),
        consumers,
        tenants: tenants.collect(),
        tenants_sampled: inspection.is_sampled,
        stored_bytes: size.bytes,
        stored_bytes_sampled: size.is_sampled,
        reached_limits: service.reached_limits().of(&call.queue),
        samples: service.node().samples.of(&call.queue),
    })
}

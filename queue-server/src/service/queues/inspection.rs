//! Inspects a queue: why its messages wait, who consumes them, and its last 24 hours.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tercet_proto::queue::v1::*;
use tercet_queue_core::limits::MAX_INSPECTION_ITEMS;
use tercet_queue_core::{QueueId, QueueMachine, stored_name};
use tercet_replica::RaftGroup;

use crate::service::QueueService;
use crate::service::convert::WaitTexts;
use crate::service::error::{ServiceResult, flatten};

impl QueueService {
    pub(in crate::service) fn wait_texts(
        &self,
        shard: &RaftGroup<QueueMachine>,
        queue: QueueId,
    ) -> WaitTexts {
        let count =
            shard.with_machine(|machine| self.node().consumers.count(machine, (shard.id(), queue)));
        let cluster_id = self.node().cluster_id().unwrap_or_default();
        WaitTexts { cluster_id, has_consumers: count.is_ok_and(|count| count > 0) }
    }

    pub(in crate::service) async fn inspect_queue(
        &self,
        call: InspectQueueRequest,
    ) -> ServiceResult<InspectQueueReply> {
        Ok(self.call_each_partition(&call).await?.into_iter().reduce(merge).unwrap_or_default())
    }

    pub(in crate::service) async fn inspect_queue_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        call: InspectQueueRequest,
    ) -> ServiceResult<InspectQueueReply> {
        let (queue, _) = self.resolve_ids(shard, &call.queue, None).await?;
        let read = shard.read(|view| {
            let consumers = self.node().consumers.list(view.machine, (shard.id(), queue), view.now);
            view.machine.inspect(view.rows, queue).map(|inspection| (inspection, consumers))
        });
        let (inspection, consumers) = flatten(read.await)?;
        let texts = self.wait_texts(shard, queue);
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
            wait: it.limit.map(|limit| texts.describe(tercet_queue_core::Wait::TenantLimit(limit))),
        });
        Ok(InspectQueueReply {
            waits: inspection.waits.into_iter().map(|wait| texts.describe(wait)).collect(),
            blocked_groups: blocked_groups.collect(),
            consumers,
            tenants: tenants.collect(),
            tenants_sampled: inspection.is_sampled,
            samples: self.node().samples.of(stored_name(&call.queue)),
        })
    }
}

/// Merges the items of two lists that have the same key.
fn merge_by<T, K: Ord>(
    lists: [Vec<T>; 2],
    key: impl Fn(&T) -> K,
    add: impl Fn(&mut T, &T),
) -> Vec<T> {
    let mut merged: BTreeMap<K, T> = BTreeMap::new();
    for item in lists.into_iter().flatten() {
        merged.entry(key(&item)).and_modify(|sum| add(sum, &item)).or_insert(item);
    }
    merged.into_values().collect()
}

/// Merges the replies of two partitions.
fn merge(mut left: InspectQueueReply, right: InspectQueueReply) -> InspectQueueReply {
    for wait in right.waits {
        if left.waits.iter().all(|known| known.reason != wait.reason) {
            left.waits.push(wait);
        }
    }
    left.blocked_groups.extend(right.blocked_groups);
    left.blocked_groups.sort_by_key(|group| Reverse(group.waiting));
    left.blocked_groups.truncate(MAX_INSPECTION_ITEMS);
    let name = |it: &QueueConsumer| (it.key.clone(), it.address.clone());
    left.consumers = merge_by([left.consumers, right.consumers], name, |sum, it| {
        sum.last_receive_ms = sum.last_receive_ms.max(it.last_receive_ms);
        sum.in_flight += it.in_flight;
    });
    left.tenants = merge_by(
        [left.tenants, right.tenants],
        |it| it.tenant.clone(),
        |sum, it| {
            sum.visible += it.visible;
            sum.in_flight += it.in_flight;
        },
    );
    left.tenants.sort_by_key(|tenant| Reverse(tenant.visible + tenant.in_flight));
    left.tenants.truncate(MAX_INSPECTION_ITEMS);
    left.tenants_sampled |= right.tenants_sampled;
    // One leader may have taken its newest sample before the other.
    let newest = |samples: &[QueueSample]| samples.last().map_or(u64::MAX, |last| last.at_ms);
    let end_ms = newest(&left.samples).min(newest(&right.samples));
    left.samples = merge_by(
        [left.samples, right.samples],
        |it| it.at_ms,
        |sum, it| {
            sum.visible += it.visible;
            sum.in_flight += it.in_flight;
            sum.delayed += it.delayed;
            sum.oldest_s = sum.oldest_s.max(it.oldest_s);
            sum.sent_per_s += it.sent_per_s;
            sum.deleted_per_s += it.deleted_per_s;
            sum.dead_lettered_per_s += it.dead_lettered_per_s;
        },
    );
    left.samples.retain(|sample| sample.at_ms <= end_ms);
    left
}

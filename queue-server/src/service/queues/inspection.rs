//! Inspects a queue: why its messages wait, who consumes them, and its last 24 hours.

use tercet_proto::queue::v1::*;
use tercet_queue_core::{QueueId, QueueMachine};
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
            samples: self.node().samples.of(&call.queue),
        })
    }
}

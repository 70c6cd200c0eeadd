//! The status of a shard's queues, for operators and metrics. It is read from this node's replica.

use tercet_proto::admin::v1::QueueOverview;
use tercet_queue_core::{QueueId, QueueMachine};
use tercet_replica::RaftGroup;

use crate::node::Node;

/// The queues of a shard, from this node's replica. The list is empty if the replica cannot be
/// read.
pub(crate) fn queues(node: &Node, shard: &RaftGroup<QueueMachine>) -> Vec<QueueOverview> {
    let id = shard.id().0;
    let read = shard.read_stale(|view| {
        let overview_of = |(queue, name): (QueueId, &str)| {
            let status = view.machine.status(queue)?;
            let oldest = view.machine.oldest_unconsumed(view.rows, queue).ok().flatten();
            Some(QueueOverview {
                queue: name.to_owned(),
                shard: id,
                visible: status.counts.visible,
                leased: status.counts.leased,
                delayed: status.counts.delayed,
                oldest_ms: oldest.map_or(0, |oldest| view.now.since(oldest)),
                sent: status.totals.sent,
                acked: status.totals.acked,
                redelivered: status.totals.redelivered,
                dead_lettered: status.totals.dead_lettered,
                paused: status.attributes.in_effect().is_paused,
                blocked_groups: view.machine.blocked_group_count(queue),
                consumers: node.consumers.count(view.machine, (shard.id(), queue)),
            })
        };
        view.machine.queue_names().filter_map(overview_of).collect()
    });
    read.unwrap_or_default()
}

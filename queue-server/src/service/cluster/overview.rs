//! The status of a shard's queues, for operators and metrics. It is read from this node's replica.

use tercet_machine::ShardId;
use tercet_proto::admin::v1::QueueOverview;
use tercet_queue_core::{QueueId, QueueMachine};
use tercet_replica::{RaftGroup, ReadError, View};

use crate::node::Node;

/// The queues of a shard, from this node's replica. Fails if the replica cannot be read.
pub(crate) fn queues(
    node: &Node,
    shard: &RaftGroup<QueueMachine>,
) -> Result<Vec<QueueOverview>, ReadError> {
    shard.read_stale(|view| {
        let queues = view.machine.queue_names();
        queues
            .filter_map(|(queue, name)| overview_of(node, view, shard.id(), queue, name))
            .collect()
    })
}

fn overview_of(
    node: &Node,
    view: &View<'_, QueueMachine>,
    shard: ShardId,
    queue: QueueId,
    name: &str,
) -> Option<QueueOverview> {
    let status = view.machine.status(queue)?;
    let oldest = view.machine.oldest_unconsumed(view.rows, queue).ok().flatten();

    Some(QueueOverview {
        queue: name.to_owned(),
        shard: shard.0,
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
        consumers: node.consumers.count(view.machine, shard, queue),
    })
}

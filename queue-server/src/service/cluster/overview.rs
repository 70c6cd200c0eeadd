//! The status of a shard's queues and their blocked messages, for operators and metrics. It is read
//! from this node's replica. Messages are blocked if they cannot move to their target queue, for
//! example because their dead-letter queue is full.

use tercet_proto::admin::v1::QueueOverview;
use tercet_queue_core::{BlockedMessages, QueueId, QueueMachine};
use tercet_replica::RaftGroup;

use crate::node::Node;

/// The limit of lines in one reply.
const MAX_BLOCKED_LINES: usize = 100;

/// The blocked messages in the shards that this node leads, with one line for each queue or
/// subscription. The longest blocked comes first.
pub(crate) fn blocked(node: &Node) -> Vec<String> {
    let led_shards = node.shards().into_iter().filter(RaftGroup::is_leader);
    let read = |shard: RaftGroup<QueueMachine>| {
        shard.read_stale(|view| (view.now, view.machine.blocked())).ok()
    };
    let mut by_age: Vec<(u64, BlockedMessages)> = led_shards
        .filter_map(read)
        .flat_map(|(now, entries)| {
            entries.into_iter().map(move |entry| (now.since(entry.since), entry))
        })
        .collect();
    by_age.sort_by_key(|(age_ms, _)| std::cmp::Reverse(*age_ms));
    by_age
        .iter()
        .take(MAX_BLOCKED_LINES)
        .map(|(age_ms, blocked)| describe_blocked(*age_ms, blocked))
        .collect()
}

fn describe_blocked(age_ms: u64, blocked: &BlockedMessages) -> String {
    let BlockedMessages { topic, name, target, reason, waiting, .. } = blocked;
    let source = match topic {
        Some(topic) => format!("subscription {name} of topic {topic}"),
        None => format!("queue {name}"),
    };
    let minutes = age_ms / 60_000;
    format!("{source}: {waiting} messages wait for queue {target} ({minutes} min so far): {reason}")
}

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

//! The state machine that holds the queues of one shard, and how queues are found in
//! it. The commands are in other files, see `apply`.

use std::collections::{BTreeMap, BTreeSet};

use tercet_machine::{ShardId, TimestampMs};

use crate::migration::state::{IncomingMigration, OutgoingMigration};
use crate::model::filter::Filter;
use crate::model::ids::{QueueId, TopicId};
use crate::model::redrive::RedriveJob;
use crate::model::refusal::Refusal;
use crate::model::subscription::Subscription;
use crate::model::topic::Topic;
use crate::queue::state::Queue;
use crate::storage::rows::MachineRow;

/// All queues and topics of one shard.
///
/// Invariant: its state is a function of its rows. The rows of messages, and bodies, are not in
/// memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueMachine {
    /// Live queues, and deleted ones that are not erased yet.
    pub(crate) queues: BTreeMap<QueueId, Queue>,
    /// Live queues by name.
    pub(crate) names: BTreeMap<String, QueueId>,
    pub(crate) row: MachineRow,
    /// The shards of queues that were looked for here, see `name_release`.
    pub(crate) located: BTreeMap<String, ShardId>,
    /// The number of unacked deliveries and half messages of all queues, see `Queue::unsettled`.
    pub(crate) unsettled: u64,
    pub(crate) topics: Topics,
    /// The last redrive of each queue.
    pub(crate) redrives: BTreeMap<QueueId, RedriveJob>,
    /// The redrives before the last one, newest first.
    pub(crate) earlier_redrives: BTreeMap<QueueId, Vec<RedriveJob>>,
    /// Migrations to other shards, by name. A finished one redirects to the new shard.
    pub(crate) outgoing: BTreeMap<String, OutgoingMigration>,
    /// Migrations from other shards that have not finished.
    pub(crate) incoming: BTreeMap<QueueId, IncomingMigration>,
    /// The number of lanes of all queues (see `lanes`), without their default lanes.
    pub(crate) lanes: u64,
    /// Queues with changes that are only in memory.
    pub(crate) dirty: BTreeSet<QueueId>,
    /// Queues by when a tick has to visit them, so that idle ones cost no time. It is updated at
    /// the end of each batch.
    pub(crate) due_queues: BTreeSet<(TimestampMs, QueueId)>,
}

/// All topics of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Topics {
    pub(crate) by_id: BTreeMap<TopicId, Topic>,
    /// The ids of the topics by name.
    pub(crate) names: BTreeMap<String, TopicId>,
    /// All subscriptions, by the queue that holds their copies.
    pub(crate) subscriptions: BTreeMap<QueueId, Subscription>,
    /// The filters of those that were not removed from their topics.
    pub(crate) filters: BTreeMap<QueueId, Filter>,
}

impl QueueMachine {
    /// A queue that is neither deleted nor migrated to another shard.
    pub(crate) fn live_queue(&self, id: QueueId) -> Option<&Queue> {
        self.queues.get(&id).filter(|queue| !queue.definition.is_deleted && !queue.is_cut_over)
    }

    /// The id of the queue `name`.
    #[must_use]
    pub fn queue_id(&self, name: &str) -> Option<QueueId> {
        self.names.get(name).copied()
    }

    /// Whether the queue `name` is in this shard, or was migrated from here and has a redirect.
    pub(crate) fn has_queue_or_redirect(&self, name: &str) -> bool {
        self.queue_id(name).is_some() || self.redirect(name).is_some()
    }

    /// The id of the queue `name` if it is being migrated here and cannot be used yet.
    #[must_use]
    pub fn incoming_queue_id(&self, name: &str) -> Option<QueueId> {
        let has_name =
            |id: &QueueId| self.live_queue(*id).is_some_and(|queue| queue.definition.name == name);
        let not_open = self.incoming.iter().rev().filter(|(_, migration)| !migration.is_open);
        not_open.map(|(id, _)| *id).find(has_name)
    }

    /// The refusal of a command to a queue that is not live.
    pub(crate) fn refusal_for_missing(&self, id: QueueId) -> Refusal {
        if self.redirect_by_id(id).is_some() {
            Refusal::QueueMigrated
        } else {
            Refusal::QueueMissing
        }
    }

    /// The finished or cut-over migration of the queue `name`, if any. It redirects requests to the
    /// shard that owns the queue now.
    pub(crate) fn redirect(&self, name: &str) -> Option<&OutgoingMigration> {
        self.outgoing.get(name).filter(|migration| migration.phase.is_cut_over())
    }

    /// As [`Self::redirect`], by the id that the queue had here.
    pub(crate) fn redirect_by_id(&self, id: QueueId) -> Option<&OutgoingMigration> {
        self.outgoing
            .values()
            .find(|migration| migration.queue == id && migration.phase.is_cut_over())
    }

    /// Changes one queue, and updates the sums over all queues. Returns `None` if the queue does
    /// not exist.
    pub(crate) fn change_queue<R>(
        &mut self,
        id: QueueId,
        change: impl FnOnce(&mut Queue) -> R,
    ) -> Option<R> {
        let queue = self.queues.get_mut(&id)?;
        let (unsettled_before, lanes_before) = (queue.unsettled(), queue.used_lanes());
        queue.counters.held_before = self.row.held_before;
        let result = change(queue);
        if queue.counters.set_back_to.is_some() && queue.count() == 0 {
            queue.counters.set_back_to = None;
        }
        queue.update_group_batches();
        self.unsettled =
            self.unsettled.saturating_add(queue.unsettled()).saturating_sub(unsettled_before);
        self.lanes = self.lanes.saturating_add(queue.used_lanes()).saturating_sub(lanes_before);
        self.dirty.insert(id);
        Some(result)
    }

    /// How many lanes may still be created.
    pub(crate) const fn free_lanes(&self) -> u64 {
        self.row.lane_limit.lanes.saturating_sub(self.lanes)
    }
}

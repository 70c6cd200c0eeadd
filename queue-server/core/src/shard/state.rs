//! The state machine that holds the queues of one shard, and how queues are found in
//! it. The commands are in other files, see `apply`.

use std::collections::{BTreeMap, BTreeSet};

use tercet_machine::{Layout as _, LoadError, RowSource, ShardId, Tagged, TimestampMs};

use crate::limits::{MAX_HALF_MESSAGES, MAX_IN_FLIGHT, MAX_LANES};
use crate::model::ids::{QueueId, TopicId};
use crate::model::redrive::RedriveJob;
use crate::model::refusal::Refusal;
use crate::model::subscription::Subscription;
use crate::model::topic::Topic;
use crate::queue::state::{Queue, Usage};
use crate::shard::busy_queues::BusyQueues;
use crate::shard::migrations::{IncomingMigration, OutgoingMigration};
use crate::storage::keys;

/// The row of the state machine itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct MachineRow {
    /// The last assigned id of a queue or topic.
    pub(crate) last_queue: QueueId,
    /// A create with a lower fencing token is refused, see `directory_records`.
    pub(crate) min_token: u64,
    /// The greatest token or revision that this shard has seen.
    pub(crate) last_revision: u64,
    /// Whether an id that is assigned now may have been that of an earlier queue or topic.
    pub(crate) reuses_ids: bool,
    /// The next block of message ids, see `id_pool`.
    pub(crate) next_block: u64,
    pub(crate) lane_limit: LaneLimit,
    /// Messages from before this time do not expire, see `time_jumps`. Normally it is 0.
    pub(crate) held_before: TimestampMs,
    /// The shard was restored from a backup, and is not released yet. See `release`.
    pub(crate) is_restored: bool,
    /// When the shard last continued from a copy that was behind the other shards. See `resume`.
    pub(crate) recovered_at: TimestampMs,
    /// The shards that have not said yet which queues they migrated here after `last_known_queue`. See
    /// `migration::forgotten`.
    pub(crate) awaited_shards: Vec<ShardId>,
    /// The value of `last_queue` in the copy from which the shard was recovered.
    pub(crate) last_known_queue: QueueId,
}

impl Tagged for MachineRow {}

impl MachineRow {
    /// Reads the row, which does not exist before the first queue.
    pub(crate) fn read(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let Some(value) = rows.get(&keys::machine())? else { return Ok(Self::default()) };
        Self::from_bytes(&value).map_err(|error| LoadError::row(&keys::machine(), error))
    }
}

/// The limit on the lanes of all queues of a shard. It is stored, so that the replicas
/// refuse the same sends even while their releases have different defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct LaneLimit {
    pub(crate) lanes: u64,
}

impl Default for LaneLimit {
    fn default() -> Self {
        Self { lanes: MAX_LANES }
    }
}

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
    /// What all queues use of the limits that they share.
    pub(crate) usage: Usage,
    pub(crate) topics: Topics,
    /// The last redrive of each queue.
    pub(crate) redrives: BTreeMap<QueueId, RedriveJob>,
    /// The redrives before the last one, newest first.
    pub(crate) earlier_redrives: BTreeMap<QueueId, Vec<RedriveJob>>,
    /// Migrations to other shards, by name. A finished one redirects to the new shard.
    pub(crate) outgoing: BTreeMap<String, OutgoingMigration>,
    /// Migrations from other shards that have not finished.
    pub(crate) incoming: BTreeMap<QueueId, IncomingMigration>,
    /// Queues with changes that are only in memory.
    pub(crate) dirty: BTreeSet<QueueId>,
    /// Queues by when a tick has to visit them, so that idle ones cost no time. It is updated at
    /// the end of each batch.
    pub(crate) due_queues: BTreeSet<(TimestampMs, QueueId)>,
    pub(crate) busy_queues: BusyQueues,
}

/// All topics of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Topics {
    pub(crate) by_id: BTreeMap<TopicId, Topic>,
    /// The ids of the topics by name.
    pub(crate) names: BTreeMap<String, TopicId>,
    /// All subscriptions, by the queue that holds their copies.
    pub(crate) subscriptions: BTreeMap<QueueId, Subscription>,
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
        let used_before = queue.usage();
        queue.counters.held_before =
            if self.row.is_restored { TimestampMs(u64::MAX) } else { self.row.held_before };
        let result = change(queue);
        if queue.count() == 0 {
            queue.counters.has_expired_arrivals = false;
            queue.counters.set_back_to = None;
        }
        if queue.counters.dead_letter_blocked.is_some() && !queue.may_have_dead_letters() {
            queue.unblock_dead_letters();
        }
        queue.update_group_batches();
        self.usage.replace(used_before, queue.usage());
        self.dirty.insert(id);
        Some(result)
    }

    /// How much of the shard's limits is left.
    pub(crate) const fn capacity(&self) -> Usage {
        Usage {
            in_flight: MAX_IN_FLIGHT.saturating_sub(self.usage.in_flight),
            half_messages: MAX_HALF_MESSAGES.saturating_sub(self.usage.half_messages),
            lanes: self.free_lanes(),
        }
    }

    /// How many lanes may still be created.
    pub(crate) const fn free_lanes(&self) -> u64 {
        self.row.lane_limit.lanes.saturating_sub(self.usage.lanes)
    }
}

//! The queues of one shard in memory: how they are found, changed, saved and loaded.

use std::collections::{BTreeMap, BTreeSet};

use tercet_machine::{
    Context, Layout as _, LoadError, RowSource, Rows, ShardId, Tagged, TimestampMs, read_name,
    scan_kind,
};

use crate::commands::command::NewMessage;
use crate::limits::{MAX_HALF_MESSAGES, MAX_IN_FLIGHT, MAX_LANES};
use crate::model::ids::QueueId;
use crate::model::queue_kind::QueueKind;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::parts::dedup::DedupKey;
use crate::queue::due_times::DueIndex;
use crate::queue::duplicates::DedupCopyTarget;
use crate::queue::load::{QueueRole, load_queues};
use crate::queue::migration::MigrationSource;
use crate::queue::state::{Queue, Usage};
use crate::shard::busy_queues::BusyQueues;
use crate::storage::keys;

/// The row of the state machine itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(super) struct MachineRow {
    /// The last assigned id of a queue or topic.
    #[bilrost(1)]
    pub(super) last_queue: QueueId,
    /// A create with a lower fencing token is refused, see `directory_records`.
    #[bilrost(2)]
    pub(super) min_token: u64,
    /// The greatest token or revision that this shard has seen.
    #[bilrost(3)]
    pub(super) last_revision: u64,
    /// Whether an id that is assigned now may have been that of an earlier queue or topic.
    #[bilrost(4)]
    pub(super) reuses_ids: bool,
    /// The next block of message ids, see `id_pool`.
    #[bilrost(5)]
    pub(super) next_block: u64,
    #[bilrost(6)]
    lane_limit: LaneLimit,
    /// Messages from before this time do not expire, see `time_jumps`. Normally it is 0.
    #[bilrost(7)]
    pub(super) suspended_before: TimestampMs,
    /// The shard was restored from a backup, and an operator has not activated it yet. See
    /// `time_jumps`.
    #[bilrost(8)]
    pub(super) is_restored: bool,
    /// When the shard last continued from a copy that was behind the other shards. See `resume`.
    #[bilrost(9)]
    pub(super) recovered_at: TimestampMs,
    /// The shards that have not said yet which queues they migrated here after `last_known_queue`.
    /// See `migration::forgotten`.
    #[bilrost(10)]
    pub(super) awaited_shards: Vec<ShardId>,
    /// The value of `last_queue` in the copy from which the shard was recovered.
    #[bilrost(11)]
    pub(super) last_known_queue: QueueId,
}

impl Tagged for MachineRow {}

impl MachineRow {
    /// Reads the row, which does not exist before the first queue.
    fn read(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let Some(value) = rows.get(&keys::machine())? else { return Ok(Self::default()) };
        Self::from_bytes(&value).map_err(|error| LoadError::row(&keys::machine(), error))
    }
}

/// The limit on the lanes of all queues of a shard. It is stored, so that the replicas
/// refuse the same sends even while their releases have different defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
struct LaneLimit {
    #[bilrost(1)]
    lanes: u64,
}

impl Default for LaneLimit {
    fn default() -> Self {
        Self { lanes: MAX_LANES }
    }
}

/// All queues of one shard, including those of topics and subscriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Queues {
    /// Live queues, and deleted or migrated ones that are not erased yet.
    pub(super) by_id: BTreeMap<QueueId, Queue>,
    /// The queues that clients can use by name.
    pub(super) names: BTreeMap<String, QueueId>,
    pub(super) row: MachineRow,
    /// The shards of queues that were looked for here, see `names`.
    pub(super) located: BTreeMap<String, ShardId>,
    /// What all queues use of the limits that they share.
    usage: Usage,
    /// Queues with changes that are only in memory.
    pub(super) dirty: BTreeSet<QueueId>,
    /// It is updated at the end of each batch.
    pub(super) due: DueIndex,
    busy: BusyQueues,
}

impl Queues {
    /// Loads the queues. `role_of` gets the id and the name of each.
    ///
    /// Errors: the store failed, or a row is damaged or was written by a newer release.
    pub(crate) fn load(
        rows: &dyn RowSource,
        role_of: impl Fn(QueueId, &str) -> QueueRole,
    ) -> Result<Self, LoadError> {
        let mut loaded = Self { row: MachineRow::read(rows)?, ..Self::default() };
        scan_kind(rows, keys::LOCATED, &mut |key, value| {
            loaded.located.insert(read_name(key)?, ShardId::from_bytes(value)?);
            Ok(())
        })?;
        loaded.by_id = load_queues(rows, &role_of)?;

        for queue in loaded.by_id.values_mut() {
            let is_closed = role_of(queue.id(), queue.name()).is_closed;
            if queue.is_live() && queue.kind() == QueueKind::Named && !is_closed {
                loaded.names.insert(queue.name().to_owned(), queue.id());
            }
            queue.update_due_index(&mut loaded.due);
            loaded.usage.replace(Usage::default(), queue.usage());
        }
        Ok(loaded)
    }

    /// Writes the changes of a batch that are only in memory.
    pub(crate) fn save(&mut self, rows: &mut Rows) {
        for id in std::mem::take(&mut self.dirty) {
            let Some(queue) = self.by_id.get_mut(&id) else { continue };
            queue.write(rows);
            queue.update_due_index(&mut self.due);

            if queue.parts().lanes.has_unpacked()
                && let Some(evicted) = self.busy.add(id)
                && let Some(evicted) = self.by_id.get_mut(&evicted)
            {
                evicted.pack_lanes();
            }
        }
    }

    /// Any queue, even one that is deleted or migrated.
    pub(crate) fn get(&self, id: QueueId) -> Option<&Queue> {
        self.by_id.get(&id)
    }

    /// A queue that is neither deleted nor migrated to another shard.
    pub(crate) fn live(&self, id: QueueId) -> Option<&Queue> {
        self.get(id).filter(|queue| queue.is_live())
    }

    /// All queues in the order of their ids, even those that are deleted or migrated.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Queue> {
        self.by_id.values()
    }

    pub(crate) fn iter_live(&self) -> impl Iterator<Item = &Queue> {
        self.iter().filter(|queue| queue.is_live())
    }

    /// Changes one queue, and updates the sums over all queues. Returns `None` if the queue does
    /// not exist.
    pub(crate) fn change<R>(
        &mut self,
        id: QueueId,
        change: impl FnOnce(&mut Queue) -> R,
    ) -> Option<R> {
        let queue = self.by_id.get_mut(&id)?;
        let suspended_before =
            if self.row.is_restored { TimestampMs(u64::MAX) } else { self.row.suspended_before };

        let used_before = queue.usage();
        let result = queue.apply(suspended_before, change);
        self.usage.replace(used_before, queue.usage());
        self.dirty.insert(id);
        Some(result)
    }

    /// See [`MigrationSource::copy_dedup_ids_to`]. The target is stored with its migration, so no
    /// row of the queue changes.
    pub(crate) fn copy_dedup_ids_to(&mut self, id: QueueId, target: Option<DedupCopyTarget>) {
        if let Some(queue) = self.by_id.get_mut(&id) {
            MigrationSource::of(queue).copy_dedup_ids_to(target);
        }
    }

    /// Sends messages to a live queue, within the limits of the shard. For the refusals, see
    /// [`crate::Command::Send`].
    pub(crate) fn send(
        &mut self,
        context: &Context,
        id: QueueId,
        key: Option<DedupKey>,
        messages: Vec<NewMessage>,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        // Only a publish adds messages to the queue of a subscription.
        if self.live(id).is_none_or(|queue| queue.kind() != QueueKind::Named) {
            return Err(Refusal::QueueMissing);
        }

        let capacity = self.capacity();
        let sent = self.change(id, |queue| queue.send(context, key, messages, capacity, rows));
        let reply = sent.ok_or(Refusal::QueueMissing)??;

        self.renew_message_ids(id, rows);
        Ok(reply)
    }

    /// Changes the row of the state machine itself.
    pub(super) fn change_row<R>(
        &mut self,
        rows: &mut Rows,
        change: impl FnOnce(&mut MachineRow) -> R,
    ) -> R {
        let result = change(&mut self.row);
        rows.put(keys::machine(), self.row.to_bytes());
        result
    }

    /// The queues with pending work, by its due time.
    pub(crate) const fn due(&self) -> &DueIndex {
        &self.due
    }

    /// What all queues together use of the shard's limits.
    pub(crate) const fn usage(&self) -> Usage {
        self.usage
    }

    pub(crate) const fn lane_limit(&self) -> u64 {
        self.row.lane_limit.lanes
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

    /// How many more messages of a queue the limits of the server allow in flight.
    pub(crate) fn in_flight_capacity(&self, queue: &Queue) -> u64 {
        queue.in_flight_capacity().min(self.capacity().in_flight)
    }
}

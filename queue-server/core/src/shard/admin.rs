//! Adds queues to a shard, and removes them.
//!
//! Deleting a queue only marks it as deleted. Ticks then erase its messages in small steps, and the
//! queue is forgotten when nothing is left of it.

use tercet_machine::{Context, Rows, TimestampMs};

use crate::limits::{MAX_QUEUE_SLOTS, MAX_QUEUES};
use crate::model::attributes::Attributes;
use crate::model::ids::QueueId;
use crate::queue::state::Queue;
use crate::shard::state::Queues;

impl Queues {
    /// Whether the limit on all queues allows another one. Deleted queues count until they are
    /// erased.
    pub(crate) fn has_free_slot(&self) -> bool {
        self.by_id.len() < MAX_QUEUE_SLOTS
    }

    /// Whether the limits allow another queue that clients use by name.
    pub(crate) fn has_capacity_for_named_queue(&self) -> bool {
        self.names.len() < MAX_QUEUES && self.has_free_slot()
    }

    /// Adds an empty queue. Clients find it by its name only after [`Self::register_name`].
    pub(crate) fn add(
        &mut self,
        context: &Context,
        id: QueueId,
        name: String,
        attributes: Attributes,
        rows: &mut Rows,
    ) {
        let next_message = self.first_message_count(rows);
        self.by_id.insert(id, Queue::create(context, id, name, attributes, next_message, rows));
        self.dirty.insert(id);
    }

    /// Marks a queue as deleted and drops its messages, which later ticks erase. Its name must not
    /// be registered any more.
    pub(crate) fn remove(&mut self, now: TimestampMs, id: QueueId, rows: &mut Rows) {
        self.change(id, |queue| queue.delete(now, rows));
        self.forget_if_erased(id, rows);
    }

    /// Forgets a deleted queue when everything is erased.
    pub(crate) fn forget_if_erased(&mut self, id: QueueId, rows: &mut Rows) {
        let Some(queue) = self.by_id.get_mut(&id) else { return };
        if !queue.definition().is_deleted || !queue.is_erased() {
            return;
        }

        queue.delete_rows(rows);
        queue.leave_due_index(&mut self.due);
        self.by_id.remove(&id);
        self.free_id(id.0, rows);
    }
}

//! The queue attribute `group_batches`: one receive takes several consecutive messages of a message
//! group, as in the FIFO queues of SQS. Without it, a message group delivers one message at a time.
//!
//! ```text
//!  one message group:   visible visible │ leased visible leased visible
//!                       can be received │ wait for the first leased message
//! ```
//!
//! A message is delivered if no earlier one of its message group is leased or parked. Each message group has
//! a *lane*, its ordered list of messages (see `lanes`). The lane stores how many of its messages
//! can be delivered. That number is recomputed after each command for the lanes that have changed.

use crate::model::position::lane_of;
use crate::parts::ready::lane::QueueLane;
use crate::queue::state::Queue;

impl Queue {
    /// Updates the lanes after the attribute `group_batches` was set or loaded. If its value has
    /// changed, this visits every lease, and every lane with a parked message.
    pub(crate) fn apply_group_batches(&mut self) {
        let is_enabled = self.definition.attributes.group_batches;
        if is_enabled == self.lanes.has_batches() {
            return;
        }
        let leased = self.leases.iter().map(|(_, lease)| lane_of(lease.seq));
        let blocked: Vec<u32> = leased
            .chain(self.waiting.parked.lanes())
            .filter(|lane| self.lanes.get(*lane).is_some_and(|lane| lane.visible > 0))
            .collect();
        self.lanes.set_batches(is_enabled, blocked.into_iter());
        self.leases.set_batches(|seq| self.lanes.is_batched(lane_of(seq)));
        self.update_group_batches();
    }

    /// Whether the message at `seq` belongs to a message group that is delivered in batches.
    pub(crate) fn is_in_batch_lane(&self, seq: u64) -> bool {
        self.lanes.is_batched(lane_of(seq))
    }

    /// Computes how many messages each changed lane can deliver.
    pub(crate) fn update_group_batches(&mut self) {
        while let Some(lane) = self.lanes.next_outdated_batch() {
            // The range starts at the lane's floor. A leased message below it was purged or has
            // expired, and blocks no other message.
            let (from, to) = self.visible_span(lane, 0);
            let first_leased = self.leases.in_batches((from, to)).next().map(|(seq, _)| seq);
            let first_parked = self.waiting.parked.within((from, to)).next();
            let blocker = first_leased.into_iter().chain(first_parked).min();
            let is_blocked = |lane: &QueueLane| lane.leased > 0 && lane.name.has_group();
            let state = self.lanes.get(lane).filter(is_blocked);
            let count = state.filter(|_| self.lanes.has_batches()).map_or(0, |state| {
                blocker.map_or(state.visible, |seq| self.index.count_ready((from, seq)))
            });
            self.lanes.set_max_batch(lane, count);
        }
    }
}

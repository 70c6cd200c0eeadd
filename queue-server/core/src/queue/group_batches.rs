//! The queue attribute `group_batches`: one receive takes several consecutive messages of a message
//! group, as in the FIFO queues of SQS. Without it, a message group delivers one message at a time.
//!
//! ```text
//!  one message group:   visible visible │ leased visible leased visible
//!                       can be received │ wait for the first leased message
//! ```
//!
//! A message is delivered if no earlier one of its message group is leased or parked. Each message
//! group has a *lane*, its ordered list of messages (see `lanes`). The lane stores how many of its
//! messages can be delivered. That number is recomputed after each command for the lanes that have
//! changed.

use crate::model::position::lane_of;
use crate::queue::state::Queue;

impl Queue {
    /// Updates the lanes after the attribute `group_batches` was set or loaded. If its value has
    /// changed, this visits every lease, and every lane with a parked message.
    pub(super) fn apply_group_batches(&mut self) {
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
    pub(super) fn is_in_batch_lane(&self, seq: u64) -> bool {
        self.lanes.is_batched(lane_of(seq))
    }

    /// Computes how many messages each changed lane can deliver.
    pub(super) fn update_group_batches(&mut self) {
        while let Some(lane) = self.lanes.next_outdated_batch() {
            self.lanes.set_max_batch(lane, self.deliverable_in_batch(lane));
        }
    }

    /// How many messages of a message group come before its first leased or parked one. It is 0 for
    /// a lane without leased messages, which needs no such limit.
    fn deliverable_in_batch(&self, lane: u32) -> u64 {
        let Some(state) = self.lanes.get(lane) else { return 0 };
        if !self.lanes.has_batches() || state.leased == 0 || !state.name.has_group() {
            return 0;
        }

        // The range starts at the lane's floor. A leased message below it was purged or has
        // expired, and blocks no other message.
        let span = self.visible_span(lane, 0);
        let first_leased = self.leases.in_batches(span.clone()).next().map(|(seq, _)| seq);
        let first_parked = self.waiting.parked.within(span.clone()).next();

        match first_leased.into_iter().chain(first_parked).min() {
            Some(blocker) => self.index.count_ready(span.start..blocker),
            None => state.visible,
        }
    }
}

//! Creates and deletes a queue, and changes its definition. The caller has checked the new values.

use tercet_machine::{Context, Layout as _, Rows, TimestampMs};

use crate::limits::MAX_IN_FLIGHT_PER_QUEUE;
use crate::model::attributes::Attributes;
use crate::model::ids::QueueId;
use crate::model::queue_kind::QueueKind;
use crate::model::refusal::Refusal;
use crate::model::subscription::SubscriptionEnd;
use crate::queue::rows::QueueDefinition;
use crate::queue::state::Queue;
use crate::storage::keys;

impl Queue {
    /// Creates an empty queue, and writes its definition. `next_message` is the first value of the
    /// counter from which it builds message ids.
    pub(crate) fn create(
        context: &Context,
        id: QueueId,
        name: String,
        attributes: Attributes,
        next_message: u64,
        rows: &mut Rows,
    ) -> Self {
        let definition = QueueDefinition {
            name,
            attributes,
            created: context.now,
            modified: context.now,
            is_deleted: false,
        };
        let mut queue = Self::new(id, definition);
        queue.write_definition(rows);

        queue.counters.next_message = next_message;
        queue.lanes.set_hash_key(context.seed);
        queue.apply_group_batches();
        queue.apply_limits();
        queue
    }

    pub(super) fn write_definition(&self, rows: &mut Rows) {
        rows.put(keys::definition(self.id), self.definition.to_bytes());
    }

    /// Checks that the messages which are in the queue now allow a change to `new`. Refuses:
    /// `TooManyLeased`, `TransactionsUndecided`.
    pub(crate) fn check_attribute_change(&self, new: &Attributes) -> Result<(), Refusal> {
        let old = &self.definition.attributes;

        // That change visits each lane with a parked message.
        let changes_batches = new.group_batches != old.group_batches;
        if changes_batches && self.waiting.parked.len() > MAX_IN_FLIGHT_PER_QUEUE {
            return Err(Refusal::TooManyLeased);
        }

        // Without the policy, nobody would be asked about the half messages.
        let removes_transactions = old.transaction.is_some() && new.transaction.is_none();
        if removes_transactions && self.half_messages.len() > 0 {
            return Err(Refusal::TransactionsUndecided);
        }
        Ok(())
    }

    /// Sets the attributes of a named queue, and adapts its state to them.
    pub(crate) fn set_attributes(
        &mut self,
        now: TimestampMs,
        attributes: Attributes,
        rows: &mut Rows,
    ) {
        if attributes.rewind_s == 0 {
            self.retained.drop_all();
        }

        // The messages that a paused policy has kept may be past their retention. Its pause also
        // ends when the policy is removed, or gets another dead-letter queue.
        let was_paused = self.definition.attributes.is_flow_paused;
        let would_drop = attributes.dead_letter.is_none()
            || (attributes.drop_expired && !attributes.is_flow_paused);
        if was_paused && would_drop {
            self.counters.resumed_at = now;
        }

        let has_same_limits = attributes.has_same_limits(&self.definition.attributes);
        self.redefine(now, attributes, rows);

        if !has_same_limits {
            self.apply_limits();
        }
        self.apply_group_batches();
    }

    /// Replaces the attributes, without adapting any other state. The queues of topics and
    /// subscriptions use this.
    pub(crate) fn redefine(&mut self, now: TimestampMs, attributes: Attributes, rows: &mut Rows) {
        self.definition.attributes = attributes;
        self.definition.modified = now;
        self.write_definition(rows);
    }

    /// Sets what the queue is used for, and when its subscription ends, if it has one. Both are
    /// stored in the row of the topic or subscription.
    pub(crate) const fn set_kind(&mut self, kind: QueueKind, end: Option<SubscriptionEnd>) {
        self.kind = kind;
        self.end = end;
    }

    /// Lets the queue of a removed subscription deliver the messages that it still has.
    pub(crate) const fn drain(&mut self) {
        self.end = Some(SubscriptionEnd::WhenDrained);
        // A failure stays until the next success, so it may be older than the waiting messages.
        self.counters.failing = None;
    }

    /// Pauses or resumes the flow out of this queue.
    pub(crate) fn pause_flow(&mut self, now: TimestampMs, is_paused: bool, rows: &mut Rows) {
        self.definition.attributes.is_flow_paused = is_paused;
        self.definition.modified = now;
        self.write_definition(rows);

        self.unblock_dead_letters();
        self.counters.failing = None;
        // In other queues, a message that is past its retention becomes a dead letter.
        if self.kind != QueueKind::Named || self.definition.attributes.drop_expired {
            self.counters.resumed_at = now;
        }
    }

    /// Marks the queue as deleted and drops its messages, which later ticks erase.
    pub(crate) fn delete(&mut self, now: TimestampMs, rows: &mut Rows) {
        self.purge(now, rows);
        self.lanes.cancel_arrival();
        self.forget_outcomes(rows);
        self.schedules.take(usize::MAX, rows);
        self.events.drop_all(self.id, rows);

        self.definition.is_deleted = true;
        self.write_definition(rows);
    }
}

//! Creates, changes and deletes queues.
//!
//! Deleting a queue only marks it as deleted. Ticks then erase its messages in small steps, and the
//! queue is forgotten when nothing is left of it.

use tercet_machine::{Context, Layout, Rows, TimestampMs};

use crate::commands::directory_records::{NameKind, ToDirectory};
use crate::limits::{MAX_IN_FLIGHT_PER_QUEUE, MAX_METADATA_BYTES, MAX_QUEUE_SLOTS, MAX_QUEUES};
use crate::model::attributes::{AttributeChanges, Attributes};
use crate::model::ids::{QueueId, TopicId};
use crate::model::names::is_queue_name;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::model::schedule::Schedule;
use crate::queue::rows::QueueDefinition;
use crate::queue::state::Queue;
use crate::shard::state::QueueMachine;
use crate::storage::keys;

impl QueueMachine {
    /// For the refusals, see [`crate::Command::CreateQueue`].
    pub(crate) fn create_queue(
        &mut self,
        context: &Context,
        name: String,
        attributes: Attributes,
        token: u64,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        Refusal::NameInvalid.unless(is_queue_name(&name))?;
        let exists = self.queue_id(&name).is_some() || self.incoming_queue_id(&name).is_some();
        Refusal::QueueExists.unless(!exists)?;
        let attributes = attributes.relative_to(context.shard);
        attributes.check()?;
        self.check_dead_letter_queue(&name, &attributes)?;
        let has_capacity = self.names.len() < MAX_QUEUES && self.queues.len() < MAX_QUEUE_SLOTS;
        Refusal::TooManyQueues.unless(has_capacity)?;
        attributes.check_policies()?;
        self.check_metadata_capacity(0, attributes.metadata_bytes())?;
        Refusal::QueueMigrated.unless(self.redirect(&name).is_none())?;
        self.check_token(token)?;
        let id = self.assign_id(rows);
        self.observe_revision(token, rows);
        self.forget_located(&name, rows);
        self.names.insert(name.clone(), id);
        self.add_queue(context, id, name, attributes, rows);
        self.change_queue(id, |queue| queue.counters.offset_deliveries(token));
        Ok(Reply::Created { queue: id })
    }

    /// Adds an empty queue.
    pub(crate) fn add_queue(
        &mut self,
        context: &Context,
        id: QueueId,
        name: String,
        attributes: Attributes,
        rows: &mut Rows,
    ) {
        let (created, modified) = (context.now, context.now);
        let definition = QueueDefinition { name, attributes, created, modified, is_deleted: false };
        rows.put(keys::definition(id), definition.to_bytes());
        let mut queue = Queue::new(id, definition);
        queue.counters.next_message = self.first_message_count(rows);
        queue.lanes.set_hash_key(context.seed);
        queue.apply_group_batches();
        queue.apply_limits();
        self.queues.insert(id, queue);
        self.dirty.insert(id);
    }

    /// For the refusals, see [`crate::Command::SetQueueAttributes`].
    pub(crate) fn set_attributes(
        &mut self,
        context: &Context,
        name: &str,
        changes: AttributeChanges,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let id = self.find_queue(name)?;
        let definition =
            self.queues.get(&id).map(|queue| &queue.definition).ok_or(Refusal::QueueMissing)?;
        let sets_dead_letter_policy = changes.dead_letter.is_some();
        let metadata = &definition.attributes.metadata;
        let is_metadata_as_expected = metadata.matches(&changes.expected_metadata);
        let declared_s = changes.retention_s.unwrap_or(definition.attributes.retention_s);
        if changes.overrides.iter().any(|it| it.could_drop_messages(declared_s)) {
            return Err(Refusal::OverrideDropsMessages);
        }

        let mut attributes = definition.attributes.changed(changes).relative_to(context.shard);
        // A policy with another target is another flow.
        if attributes.dead_letter_queue() == definition.attributes.dead_letter_queue() {
            attributes.dead_letter_creator.clone_from(&definition.attributes.dead_letter_creator);
        } else {
            attributes.is_flow_paused = false;
        }

        attributes.check()?;
        if sets_dead_letter_policy {
            self.check_dead_letter_queue(name, &attributes)?;
        }
        attributes.check_policies()?;
        Refusal::MetadataChanged.unless(is_metadata_as_expected)?;
        self.check_metadata_capacity(
            definition.attributes.metadata_bytes(),
            attributes.metadata_bytes(),
        )?;
        Refusal::QueueMigrating.unless(!self.is_migrating_away(id))?;
        // That change visits each lane with a parked message.
        let parked = self.queues.get(&id).map_or(0, |queue| queue.waiting.parked.len());
        let keeps_batches = attributes.group_batches == definition.attributes.group_batches;
        Refusal::TooManyLeased.unless(keeps_batches || parked <= MAX_IN_FLIGHT_PER_QUEUE)?;

        // Without the policy, nobody would be asked about the half messages.
        let removes_policy =
            definition.attributes.transaction.is_some() && attributes.transaction.is_none();
        if removes_policy && self.queues.get(&id).is_some_and(|it| it.half_messages.len() > 0) {
            return Err(Refusal::TransactionsUndecided);
        }

        self.change_queue(id, |queue| {
            if attributes.rewind_s == 0 {
                queue.retained.drop_all();
            }
            // The messages that a paused policy has kept may be past their retention.
            if queue.definition.attributes.is_flow_paused && attributes.dead_letter.is_none() {
                queue.counters.resumed_at = context.now;
            }
            let has_same_limits = attributes.has_same_limits(&queue.definition.attributes);
            queue.definition.attributes = attributes;
            if !has_same_limits {
                queue.apply_limits();
            }
            queue.apply_group_batches();
            queue.definition.modified = context.now;
            // Clear the blocked state: the new dead-letter queue may accept messages.
            if sets_dead_letter_policy {
                queue.unblock_dead_letters();
            }
            rows.put(keys::definition(id), queue.definition.to_bytes());
        });
        Ok(Reply::Done)
    }

    /// For the refusals, see [`crate::Command::DeleteQueue`].
    pub(crate) fn delete_queue(
        &mut self,
        now: TimestampMs,
        name: &str,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let id = self.find_queue(name)?;
        self.names.remove(name);
        self.cancel_migration_of(now, id, rows);
        self.remove_queue(now, id, rows);
        ToDirectory::Deleted { kind: NameKind::Queue, name: name.to_owned() }.post(rows);
        Ok(Reply::Done)
    }

    /// Marks a queue as deleted and drops its messages, which later ticks erase. The queue must not
    /// be in `names` any more.
    pub(crate) fn remove_queue(&mut self, now: TimestampMs, id: QueueId, rows: &mut Rows) {
        self.forget_redrives(id, rows);
        self.forget_incoming(id, rows);
        self.change_queue(id, |queue| {
            queue.purge(now, rows);
            queue.lanes.cancel_arrival();
            queue.forget_outcomes(rows);
            queue.schedules.take(usize::MAX, rows);
            queue.events.drop_all(id, rows);
            queue.definition.is_deleted = true;
            rows.put(keys::definition(id), queue.definition.to_bytes());
        });
        self.forget_if_erased(id, rows);
    }

    /// Forgets a deleted queue when everything is erased.
    pub(crate) fn forget_if_erased(&mut self, id: QueueId, rows: &mut Rows) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        if queue.definition.is_deleted && queue.is_erased() {
            // This write deletes the rows of the queue's indexes, which are empty now.
            queue.write(rows);
            rows.delete(keys::counters(id));
            rows.delete(keys::event_log(id));
            rows.delete(keys::definition(id));
            queue.indexed_due.map(|due| self.due_queues.remove(&(due, id)));
            self.queues.remove(&id);
            self.release_id(id.0, rows);
        }
    }

    /// The id of the queue `name`. Refuses: `NameInvalid`, `QueueMissing`, `QueueMigrated`.
    pub(crate) fn find_queue(&self, name: &str) -> Result<QueueId, Refusal> {
        Refusal::NameInvalid.unless(is_queue_name(name))?;
        let missing = if self.redirect(name).is_some() {
            Refusal::QueueMigrated
        } else {
            Refusal::QueueMissing
        };
        self.queue_id(name).ok_or(missing)
    }

    /// Checks the limit on the metadata of the shard, for a change from `before` to `after` bytes.
    /// Refuses: `TooMuchMetadata`.
    pub(crate) fn check_metadata_capacity(
        &self,
        before: usize,
        after: usize,
    ) -> Result<(), Refusal> {
        let added = after.saturating_sub(before);
        let sizes = self.queues.values().map(|queue| self.metadata_bytes(queue));
        Refusal::TooMuchMetadata
            .unless(added == 0 || sizes.fold(added, usize::saturating_add) <= MAX_METADATA_BYTES)
    }

    /// The bytes of the metadata of a queue, or of the topic or subscription that it belongs to.
    pub(crate) fn metadata_bytes(&self, queue: &Queue) -> usize {
        if let Some(subscription) = self.topics.subscriptions.get(&queue.id) {
            return subscription.attributes.metadata_bytes();
        }
        if let Some(topic) = self.topics.by_id.get(&TopicId(queue.id.0)) {
            return topic.definition.attributes.metadata.bytes();
        }
        let schedules = queue.schedules.iter().map(Schedule::bytes);
        schedules.fold(queue.definition.attributes.metadata_bytes(), usize::saturating_add)
    }

    /// Checks the dead-letter queue of the queue `name`. For a queue in another shard,
    /// only the syntax of the name can be checked. Refuses: `DeadLetterQueueIsItself`,
    /// `DeadLetterQueueMissing`.
    fn check_dead_letter_queue(&self, name: &str, attributes: &Attributes) -> Result<(), Refusal> {
        let Some(policy) = &attributes.dead_letter else { return Ok(()) };
        if policy.shard.is_some() {
            return Refusal::DeadLetterQueueMissing.unless(is_queue_name(&policy.queue));
        }
        Refusal::DeadLetterQueueIsItself.unless(policy.queue != name)?;
        Refusal::DeadLetterQueueMissing.unless(self.has_queue_or_redirect(&policy.queue))
    }
}

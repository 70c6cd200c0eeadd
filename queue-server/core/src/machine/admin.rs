//! The commands that manage a queue. Their checks span the shard: a name may belong to a migration,
//! and the limit on metadata is shared with the topics.

use tercet_machine::{Context, Rows, ShardId, TimestampMs};

use crate::commands::directory_records::{NameKind, ToDirectory};
use crate::machine::state::QueueMachine;
use crate::model::attributes::{AttributeChanges, Attributes};
use crate::model::ids::QueueId;
use crate::model::names::is_queue_name;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::model::schedule::Schedule;

impl QueueMachine {
    /// For the refusals, see [`crate::Command::CreateQueue`].
    pub(super) fn create_queue(
        &mut self,
        context: &Context,
        name: String,
        attributes: Attributes,
        token: u64,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        if !is_queue_name(&name) {
            return Err(Refusal::NameInvalid);
        }
        if self.migrations.named_or_incoming(&self.queues, &name).is_some() {
            return Err(Refusal::QueueExists);
        }

        let attributes = attributes.relative_to(context.shard);
        attributes.check()?;
        self.check_dead_letter_queue(&name, &attributes)?;
        if !self.queues.has_capacity_for_named_queue() {
            return Err(Refusal::TooManyQueues);
        }
        attributes.check_policies()?;
        self.topics.check_metadata_capacity(&self.queues, 0, attributes.metadata_bytes())?;
        if self.migrations.redirect(&name).is_some() {
            return Err(Refusal::QueueMigrated);
        }
        self.queues.check_token(token)?;

        let id = self.queues.assign_id(&self.migrations.reserved_ids(), rows);
        self.queues.observe_revision(token, rows);
        self.queues.forget_located(&name, rows);
        self.queues.register_name(name.clone(), id);
        self.queues.add(context, id, name, attributes, rows);
        self.queues.change(id, |queue| queue.offset_deliveries(token));
        Ok(Reply::Created { queue: id })
    }

    /// Makes all checks of [`crate::Command::SetQueueAttributes`] in this shard, which is `shard`.
    /// Returns the queue, and the attributes that it would get.
    pub fn check_attribute_changes(
        &self,
        shard: ShardId,
        name: &str,
        changes: AttributeChanges,
    ) -> Result<(QueueId, Attributes), Refusal> {
        let id = self.migrations.find_queue(&self.queues, name)?;
        let queue = self.queues.get(id).ok_or(Refusal::QueueMissing)?;
        let old = queue.attributes();

        let sets_dead_letter_policy = changes.dead_letter.is_some();
        let is_metadata_as_expected = old.metadata.matches(&changes.expected_metadata);
        let declared_s = changes.retention_s.unwrap_or(old.retention_s);
        if changes.overrides.iter().any(|it| it.could_drop_messages(declared_s)) {
            return Err(Refusal::OverrideDropsMessages);
        }

        let mut attributes = old.changed(changes).relative_to(shard);
        // A policy with another target is another flow.
        if attributes.dead_letter_queue() == old.dead_letter_queue() {
            attributes.dead_letter_creator.clone_from(&old.dead_letter_creator);
        } else {
            attributes.is_flow_paused = false;
        }

        attributes.check()?;
        if sets_dead_letter_policy {
            self.check_dead_letter_queue(name, &attributes)?;
        }
        attributes.check_policies()?;
        if !is_metadata_as_expected {
            return Err(Refusal::MetadataChanged);
        }
        self.topics.check_metadata_capacity(
            &self.queues,
            old.metadata_bytes(),
            attributes.metadata_bytes(),
        )?;
        if self.migrations.is_migrating_away(id) {
            return Err(Refusal::QueueMigrating);
        }
        queue.check_attribute_change(&attributes)?;
        Ok((id, attributes))
    }

    /// For the refusals, see [`crate::Command::SetQueueAttributes`].
    pub(super) fn set_attributes(
        &mut self,
        context: &Context,
        name: &str,
        changes: AttributeChanges,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let sets_dead_letter_policy = changes.dead_letter.is_some();
        let (id, attributes) = self.check_attribute_changes(context.shard, name, changes)?;

        self.queues.change(id, |queue| {
            queue.set_attributes(context.now, attributes, rows);
            // The new dead-letter queue may accept messages.
            if sets_dead_letter_policy {
                queue.unblock_dead_letters();
            }
        });
        Ok(Reply::Done)
    }

    /// For the refusals, see [`crate::Command::DeleteQueue`].
    pub(super) fn delete_queue(
        &mut self,
        now: TimestampMs,
        name: &str,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        let id = self.migrations.find_queue(&self.queues, name)?;

        self.queues.unregister_name(name);
        self.redrives.forget(id, rows);
        let mut migrator = self.migrator();
        migrator.cancel_if_running(now, id, rows);
        migrator.remove_queue(now, id, rows);

        ToDirectory::Deleted { kind: NameKind::Queue, name: name.to_owned() }.post(rows);
        Ok(Reply::Done)
    }

    /// For the refusals, see [`crate::TopicCommand::PauseFlow`].
    pub(super) fn pause_flow(
        &mut self,
        now: TimestampMs,
        id: QueueId,
        is_paused: bool,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        self.find_live(id)?;
        if self.flow_of(id).ok_or(Refusal::QueueMissing)?.is_paused == is_paused {
            return Ok(Reply::Done);
        }
        if self.migrations.is_migrating_away(id) {
            return Err(Refusal::QueueMigrating);
        }

        self.queues.change(id, |queue| queue.pause_flow(now, is_paused, rows));
        Ok(Reply::Done)
    }

    /// For the refusals, see [`crate::Command::PutSchedule`].
    pub(super) fn put_schedule(
        &mut self,
        now: TimestampMs,
        id: QueueId,
        schedule: Schedule,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        self.find_live(id)?;
        let replaced_bytes = self.queues.check_schedule(id, &schedule)?;
        self.topics.check_metadata_capacity(&self.queues, replaced_bytes, schedule.bytes())?;

        self.queues.put_schedule(now, id, schedule, rows);
        Ok(Reply::Done)
    }

    /// Checks the dead-letter queue of the queue `name`. For a queue in another shard,
    /// only the syntax of the name can be checked. Refuses: `DeadLetterQueueIsItself`,
    /// `DeadLetterQueueMissing`.
    fn check_dead_letter_queue(&self, name: &str, attributes: &Attributes) -> Result<(), Refusal> {
        let Some(policy) = &attributes.dead_letter else { return Ok(()) };
        let is_local = policy.shard.is_none();
        if is_local && policy.queue == name {
            return Err(Refusal::DeadLetterQueueIsItself);
        }

        let may_exist = if is_local {
            self.migrations.has_queue_or_redirect(&self.queues, &policy.queue)
        } else {
            is_queue_name(&policy.queue)
        };
        if !may_exist {
            return Err(Refusal::DeadLetterQueueMissing);
        }
        Ok(())
    }
}

//! Creates, changes and deletes topics, and dispatches the commands for subscriptions, publishes
//! and redrives to their modules.

use tercet_machine::{Context, Layout, Rows};

use crate::commands::directory_records::{NameKind, ToDirectory};
use crate::commands::topic_command::TopicCommand;
use crate::limits::{MAX_QUEUE_SLOTS, MAX_TOPICS};
use crate::model::ids::TopicId;
use crate::model::names::is_topic_name;
use crate::model::queue_kind::QueueKind;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::model::topic::{Topic, TopicAttributes, TopicChanges, TopicDefinition};
use crate::shard::state::QueueMachine;
use crate::storage::keys;

impl QueueMachine {
    /// Applies a command for topics or redrives.
    pub(crate) fn apply_topic_command(
        &mut self,
        context: &Context,
        command: TopicCommand,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        match command {
            TopicCommand::Create { name, attributes, token } => {
                self.create_topic(context, name, attributes, token, rows)
            }
            TopicCommand::Set { name, changes } => self.set_topic(context, &name, changes, rows),
            TopicCommand::Delete { name } => self.delete_topic(context, &name, rows),
            TopicCommand::Subscribe { topic, name, attributes, notice } => {
                self.subscribe(context, (&topic, name), attributes, notice, rows)
            }
            TopicCommand::SetSubscription { topic, name, changes, notice } => {
                self.set_subscription(context, (&topic, &name), changes, notice, rows)
            }
            TopicCommand::Unsubscribe { topic, name } => {
                self.unsubscribe(context, &topic, &name, rows)
            }
            TopicCommand::Publish { topic, messages, options } => {
                self.publish(context, topic, &messages, &options, rows)
            }
            TopicCommand::Redrive { queue, options } => {
                self.start_redrive(context, queue, options, rows)
            }
            TopicCommand::PauseFlow { queue, is_paused } => {
                self.pause_flow(context.now, queue, is_paused, rows)
            }
            TopicCommand::DropSubscription { queue } => {
                self.drop_subscription(context.now, queue, rows)
            }
            TopicCommand::StopRedrive { queue, id } => self.stop_redrive(context, queue, &id, rows),
        }
    }

    fn create_topic(
        &mut self,
        context: &Context,
        name: String,
        attributes: TopicAttributes,
        token: u64,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        Refusal::NameInvalid.unless(is_topic_name(&name))?;
        attributes.check(&name)?;
        Refusal::TopicExists.unless(self.topic_id(&name).is_none())?;
        Refusal::TooManyTopics
            .unless(self.topics.by_id.len() < MAX_TOPICS && self.queues.len() < MAX_QUEUE_SLOTS)?;
        self.check_metadata_capacity(0, attributes.metadata.bytes())?;
        self.check_token(token)?;
        let id = TopicId(self.assign_id(rows).0);
        self.topics.names.insert(name.clone(), id);
        self.add_queue(context, id.queue(), name.clone(), attributes.queue_attributes(), rows);
        self.change_queue(id.queue(), |queue| queue.kind = QueueKind::Topic);
        let definition = TopicDefinition {
            name,
            attributes,
            created: context.now,
            modified: context.now,
            revision: context.now.0,
        };
        rows.put(keys::topic(id), definition.to_bytes());
        self.topics.by_id.insert(id, Topic::new(definition));
        Ok(Reply::TopicCreated { topic: id })
    }

    fn set_topic(
        &mut self,
        context: &Context,
        name: &str,
        changes: TopicChanges,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        Refusal::NameInvalid.unless(is_topic_name(name))?;
        let id = self.topic_id(name);
        // An attribute out of range takes precedence over a missing topic, so the changes are
        // checked first, against the defaults if there is no topic.
        let topic = id.and_then(|id| self.topics.by_id.get(&id));
        let current = topic.map(|topic| topic.definition.attributes.clone()).unwrap_or_default();
        let is_metadata_as_expected = current.metadata.matches(&changes.expected_metadata);
        let attributes = current.changed(changes);
        attributes.check(name)?;
        let id = id.ok_or(Refusal::TopicMissing)?;
        Refusal::MetadataChanged.unless(is_metadata_as_expected)?;
        self.check_metadata_capacity(current.metadata.bytes(), attributes.metadata.bytes())?;
        self.change_queue(id.queue(), |queue| {
            queue.redefine(context.now, attributes.queue_attributes(), rows);
        });
        let topic = self.topics.by_id.get_mut(&id).ok_or(Refusal::TopicMissing)?;
        topic.definition.attributes = attributes;
        topic.definition.modified = context.now;
        rows.put(keys::topic(id), topic.definition.to_bytes());
        let queues: Vec<_> = topic.subscriptions.values().copied().collect();
        for queue in queues {
            self.update_subscription_queue(context, queue, rows);
        }
        Ok(Reply::Done)
    }

    fn delete_topic(
        &mut self,
        context: &Context,
        name: &str,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        Refusal::NameInvalid.unless(is_topic_name(name))?;
        let id = self.topic_id(name).ok_or(Refusal::TopicMissing)?;
        let is_unused =
            self.topics.by_id.get(&id).is_none_or(|topic| topic.subscriptions.is_empty());
        Refusal::TopicHasSubscriptions.unless(is_unused)?;
        self.topics.names.remove(name);
        self.topics.by_id.remove(&id);
        self.change_queue(id.queue(), |queue| queue.kind = QueueKind::Named);
        self.remove_queue(context.now, id.queue(), rows);
        rows.delete(keys::topic(id));
        ToDirectory::Deleted { kind: NameKind::Topic, name: name.to_owned() }.post(rows);
        Ok(Reply::Done)
    }
}

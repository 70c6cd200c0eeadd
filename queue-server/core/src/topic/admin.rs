//! Creates, changes and deletes topics.

use tercet_machine::{Context, Layout as _, Rows};

use crate::commands::directory_records::{NameKind, ToDirectory};
use crate::limits::MAX_TOPICS;
use crate::model::ids::TopicId;
use crate::model::names::is_topic_name;
use crate::model::queue_kind::QueueKind;
use crate::model::refusal::Refusal;
use crate::model::reply::Reply;
use crate::model::topic::{Topic, TopicAttributes, TopicChanges, TopicDefinition};
use crate::storage::keys;
use crate::topic::state::TopicCommands;

impl TopicCommands<'_> {
    /// For the refusals, see [`crate::TopicCommand::Create`].
    pub(crate) fn create_topic(
        &mut self,
        context: &Context,
        name: String,
        attributes: TopicAttributes,
        token: u64,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        if !is_topic_name(&name) {
            return Err(Refusal::NameInvalid);
        }
        attributes.check(&name)?;
        if self.topics.id_of(&name).is_some() {
            return Err(Refusal::TopicExists);
        }
        if self.topics.by_id.len() >= MAX_TOPICS || !self.queues.has_free_slot() {
            return Err(Refusal::TooManyTopics);
        }
        self.topics.check_metadata_capacity(self.queues, 0, attributes.metadata.bytes())?;
        self.queues.check_token(token)?;

        let queue = self.add_queue(context, name.clone(), attributes.queue_attributes(), rows);
        self.queues.change(queue, |queue| queue.set_kind(QueueKind::Topic, None));

        let id = TopicId(queue.0);
        self.topics.names.insert(name.clone(), id);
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

    /// For the refusals, see [`crate::TopicCommand::Set`].
    pub(crate) fn set_topic(
        &mut self,
        context: &Context,
        name: &str,
        changes: TopicChanges,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        if !is_topic_name(name) {
            return Err(Refusal::NameInvalid);
        }

        // An attribute out of range takes precedence over a missing topic, so the changes are
        // checked first, against the defaults if there is no topic.
        let topic = self.topics.by_name(name);
        let current = topic.map(|topic| topic.definition.attributes.clone()).unwrap_or_default();
        let is_metadata_as_expected = current.metadata.matches(&changes.expected_metadata);
        let attributes = current.changed(changes);
        attributes.check(name)?;

        let id = self.topics.id_of(name).ok_or(Refusal::TopicMissing)?;
        if !is_metadata_as_expected {
            return Err(Refusal::MetadataChanged);
        }
        self.topics.check_metadata_capacity(
            self.queues,
            current.metadata.bytes(),
            attributes.metadata.bytes(),
        )?;

        self.queues.change(id.queue(), |queue| {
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

    /// For the refusals, see [`crate::TopicCommand::Delete`].
    pub(crate) fn delete_topic(
        &mut self,
        context: &Context,
        name: &str,
        rows: &mut Rows,
    ) -> Result<Reply, Refusal> {
        if !is_topic_name(name) {
            return Err(Refusal::NameInvalid);
        }
        let id = self.topics.id_of(name).ok_or(Refusal::TopicMissing)?;
        if self.topics.get(id).is_some_and(|topic| !topic.subscriptions.is_empty()) {
            return Err(Refusal::TopicHasSubscriptions);
        }

        self.topics.names.remove(name);
        self.topics.by_id.remove(&id);
        self.remove_queue(context.now, id.queue(), rows);
        rows.delete(keys::topic(id));
        ToDirectory::Deleted { kind: NameKind::Topic, name: name.to_owned() }.post(rows);
        Ok(Reply::Done)
    }
}

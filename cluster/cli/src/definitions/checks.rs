//! Finds the values in a file that the server would refuse, before any change is made.

use std::collections::BTreeMap;

use tercet_proto::queue::v1::{CreateQueueRequest, CreateTopicRequest, Schedule, SubscribeRequest};

use super::file::{Definitions, QueueDefinition, TopicDefinition};
use super::plan::{Change, Transition};
use crate::error::Cause;

/// The server's checks of a definition. They need no cluster, and their errors name what is wrong.
#[derive(Clone, Copy, Debug)]
pub struct DefinitionChecks {
    /// Checks a queue and some of its schedules.
    pub queue: fn(&CreateQueueRequest, Vec<Schedule>) -> Result<(), Cause>,
    /// Checks a topic and its subscriptions.
    pub topic: fn(&CreateTopicRequest, Vec<SubscribeRequest>) -> Result<(), Cause>,
}

impl DefinitionChecks {
    /// Checks what the changes create or update. The rest of a queue or topic that they touch is
    /// taken from `wanted`, except for its schedules: one is not valid after its last due time.
    pub(super) fn check(self, wanted: &Definitions, changes: &[Change]) -> Result<(), Cause> {
        self.check_queues(wanted, changes)?;
        self.check_topics(wanted, changes)
    }

    fn check_queues(self, wanted: &Definitions, changes: &[Change]) -> Result<(), Cause> {
        let mut queues: BTreeMap<&String, (QueueDefinition, Vec<Schedule>)> = BTreeMap::new();
        for change in changes {
            match change {
                Change::Queue(name, Transition { after: Some(after), .. }) => {
                    queues.entry(name).or_default().0 = after.clone();
                }
                Change::Schedule {
                    queue,
                    name,
                    transition: Transition { after: Some(after), .. },
                } => {
                    let (_, schedules) = queues.entry(queue).or_insert_with(|| {
                        (wanted.queues[queue].clone().completed(queue), Vec::new())
                    });
                    schedules.push(after.schedule(name));
                }
                _ => {}
            }
        }

        for (name, (queue, schedules)) in queues {
            let attributes = Some(queue.attributes());
            let creation = CreateQueueRequest { request: None, queue: name.clone(), attributes };
            (self.queue)(&creation, schedules)?;
        }
        Ok(())
    }

    fn check_topics(self, wanted: &Definitions, changes: &[Change]) -> Result<(), Cause> {
        // A change also has the metadata that the file does not name.
        let mut topics: BTreeMap<&String, TopicDefinition> = BTreeMap::new();
        for change in changes {
            match change {
                // The change of a topic precedes those of its subscriptions.
                Change::Topic(name, Transition { after: Some(after), .. }) => {
                    let mut topic = after.clone();
                    topic.subscriptions.clone_from(&wanted.topics[name].subscriptions);
                    topics.insert(name, topic);
                }
                Change::Subscription {
                    topic,
                    name,
                    transition: Transition { after: Some(after), .. },
                } => {
                    let topic = topics.entry(topic).or_insert_with(|| wanted.topics[topic].clone());
                    // The file may have another name for it.
                    topic.subscriptions.retain(|_, other| !other.is_twin_of(after));
                    topic.subscriptions.insert(name.clone(), after.clone());
                }
                _ => {}
            }
        }

        topics.into_iter().try_for_each(|(name, topic)| self.check_topic(name, topic))
    }

    fn check_topic(self, name: &str, topic: TopicDefinition) -> Result<(), Cause> {
        let creation = CreateTopicRequest {
            request: None,
            topic: name.to_owned(),
            filter: topic.filter_kind().into(),
            attributes: Some(topic.attributes()),
        };

        let subscriptions =
            topic.subscriptions.into_iter().map(|(own_name, definition)| SubscribeRequest {
                request: None,
                topic: name.to_owned(),
                name: own_name,
                subscription: Some(definition.completed().subscription()),
            });
        (self.topic)(&creation, subscriptions.collect())
    }
}

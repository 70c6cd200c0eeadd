//! Finds the values in a file that the server would refuse, before any change is made.

use std::collections::{BTreeMap, BTreeSet};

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
    /// Checks the queues and topics of `wanted` that the changes touch.
    ///
    /// A schedule that stays as it is can no longer be created if its last due time has passed. So
    /// only the changed ones are checked.
    pub(super) fn check(self, wanted: &Definitions, changes: &[Change]) -> Result<(), Cause> {
        let mut queues: BTreeMap<&String, Vec<Schedule>> = BTreeMap::new();
        let mut topics = BTreeSet::new();
        for change in changes {
            match change {
                Change::Queue(name, _) => {
                    queues.entry(name).or_default();
                }
                Change::Schedule { queue, name, transition: Transition { after, .. } } => {
                    if let Some(after) = after {
                        queues.entry(queue).or_default().push(after.schedule(name));
                    }
                }
                Change::Topic(topic, _) | Change::Subscription { topic, .. } => {
                    topics.insert(topic);
                }
            }
        }

        // What `wanted` lacks is deleted.
        for (name, schedules) in queues {
            if let Some(queue) = wanted.queues.get(name) {
                self.check_queue(name, queue, schedules)?;
            }
        }
        for name in topics {
            if let Some(topic) = wanted.topics.get(name) {
                self.check_topic(name, topic)?;
            }
        }
        Ok(())
    }

    fn check_queue(
        self,
        name: &str,
        queue: &QueueDefinition,
        schedules: Vec<Schedule>,
    ) -> Result<(), Cause> {
        let attributes = Some(queue.clone().completed(name).attributes());
        let creation = CreateQueueRequest { request: None, queue: name.to_owned(), attributes };
        (self.queue)(&creation, schedules)
    }

    fn check_topic(self, name: &str, topic: &TopicDefinition) -> Result<(), Cause> {
        let creation = CreateTopicRequest {
            request: None,
            topic: name.to_owned(),
            filter: topic.filter_kind().into(),
            attributes: Some(topic.attributes()),
        };

        let subscriptions =
            topic.subscriptions.iter().map(|(own_name, definition)| SubscribeRequest {
                request: None,
                topic: name.to_owned(),
                name: own_name.clone(),
                subscription: Some(definition.clone().completed().subscription()),
            });
        (self.topic)(&creation, subscriptions.collect())
    }
}

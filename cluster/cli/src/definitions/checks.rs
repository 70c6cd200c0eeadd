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
    /// Checks a topic and some of its subscriptions.
    pub topic: fn(&CreateTopicRequest, Vec<SubscribeRequest>) -> Result<(), Cause>,
}

impl DefinitionChecks {
    /// Checks what the changes create or update. If only a schedule or a subscription changes, its
    /// queue or topic is taken from `wanted`.
    ///
    /// What stays as it is may no longer be valid, such as a schedule after its last due time.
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
        let mut topics: BTreeMap<&String, (&TopicDefinition, Vec<SubscribeRequest>)> =
            BTreeMap::new();
        for change in changes {
            match change {
                // The change of a topic precedes those of its subscriptions.
                Change::Topic(name, Transition { after: Some(after), .. }) => {
                    topics.insert(name, (after, Vec::new()));
                }
                Change::Subscription {
                    topic,
                    name,
                    transition: Transition { after: Some(after), .. },
                } => {
                    let (_, subscriptions) =
                        topics.entry(topic).or_insert_with(|| (&wanted.topics[topic], Vec::new()));
                    subscriptions.push(SubscribeRequest {
                        request: None,
                        topic: topic.clone(),
                        name: name.clone(),
                        subscription: Some(after.subscription()),
                    });
                }
                _ => {}
            }
        }

        for (name, (topic, subscriptions)) in topics {
            let creation = CreateTopicRequest {
                request: None,
                topic: name.clone(),
                filter: topic.filter_kind().into(),
                attributes: Some(topic.attributes()),
            };
            (self.topic)(&creation, subscriptions)?;
        }
        Ok(())
    }
}

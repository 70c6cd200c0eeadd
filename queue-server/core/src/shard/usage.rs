//! What the queues and topics of a pattern use of a shard. The leader compares it with quotas, and
//! with the team's share of the shard's limits, before it proposes a command.
//!
//! A team leaves as much of each limit free as it uses. So one team gets at most half, and several
//! together never get all.

use std::collections::BTreeMap;
use std::iter::repeat_n;

use crate::commands::command::{Command, NewMessage};
use crate::commands::topic_command::{Publication, TopicCommand};
use crate::limits::{
    MAX_HALF_MESSAGES, MAX_IN_FLIGHT, MAX_METADATA_BYTES, MAX_PUBLISH_BYTES, MAX_QUEUES,
    MAX_SUBSCRIPTIONS, MAX_TOPICS, MESSAGE_OVERHEAD_BYTES,
};
use crate::model::ids::QueueId;
use crate::model::pattern::{matches_pattern, pattern_prefix};
use crate::model::refusal::Refusal;
use crate::model::schedule::Schedule;
use crate::model::topic::Topic;
use crate::queue::state::Queue;
use crate::shard::state::QueueMachine;

/// The work for a message that needs rows of its own, and for a copy of a published one; see
/// [`QueueMachine::work_of`]. Source: `tercet-bench bystander`.
const COSTLY_MESSAGE_WORK: usize = 8;
const COPY_WORK: usize = 4;

/// A number of messages, and their bytes as a quota counts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageVolume {
    /// The number.
    pub count: u64,
    /// The bytes, with [`MESSAGE_OVERHEAD_BYTES`] for each message.
    pub bytes: u64,
}

/// What a queue's counters tell about its stored messages. An ack reads no row, so they do not tell
/// the bytes; see [`QueueMachine::measure`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredMessages {
    /// The messages that are stored now, including those that are retained for a rewind.
    pub count: u64,
    /// All messages that have entered the queue. Only the bodies of sent ones are in its bytes.
    pub added: MessageVolume,
}

impl MessageVolume {
    pub(crate) fn plus_message(self, bytes: usize) -> Self {
        let bytes = MESSAGE_OVERHEAD_BYTES.saturating_add(bytes as u64);
        Self { count: self.count.saturating_add(1), bytes: self.bytes.saturating_add(bytes) }
    }
}

impl Command {
    /// The messages that a send or a publish brings, and the bytes of their copies for the subscriptions
    /// that are counted. Returns `None` for other commands.
    #[must_use]
    pub fn volume(&self, is_counted: &dyn Fn(QueueId) -> bool) -> Option<MessageVolume> {
        let sum = |sizes: &mut dyn Iterator<Item = usize>| {
            sizes.fold(MessageVolume::default(), MessageVolume::plus_message)
        };
        match self {
            Self::Send { messages, .. } | Self::SendWithKey { messages, .. } => {
                Some(sum(&mut messages.iter().map(NewMessage::size)))
            }
            Self::Merged { commands } => commands
                .iter()
                .filter_map(|it| it.volume(is_counted))
                .reduce(|sum, next| MessageVolume {
                    count: sum.count.saturating_add(next.count),
                    bytes: sum.bytes.saturating_add(next.bytes),
                }),
            Self::RunSchedule { run, .. } => {
                Some(MessageVolume::default().plus_message(run.message.size()))
            }
            Self::Topic(TopicCommand::Publish { messages, options, .. }) => {
                let copies = messages.iter().zip(&options.matches.recipients);
                let copies = sum(&mut copies.flat_map(|(message, to)| {
                    repeat_n(message.size(), to.queues.iter().filter(|it| is_counted(**it)).count())
                }));
                // A larger publish is refused, and stores nothing.
                let bytes = copies.bytes.min(MAX_PUBLISH_BYTES as u64);
                Some(MessageVolume { count: messages.len() as u64, bytes })
            }
            _ => None,
        }
    }
}

impl QueueMachine {
    /// The name of the queue or topic that a command is about. Returns `None` if its id is unknown.
    #[must_use]
    pub fn subject_of<'a>(&'a self, command: &'a Command) -> Option<&'a str> {
        let queue_name = |id| self.queues.get(id).map(|queue| queue.definition.name.as_str());
        match command {
            Command::CreateQueue { name, .. }
            | Command::SetQueueAttributes { name, .. }
            | Command::DeleteQueue { name }
            | Command::MigrateQueue { name, .. }
            | Command::CancelMigration { name }
            | Command::Topic(
                TopicCommand::Create { name, .. }
                | TopicCommand::Set { name, .. }
                | TopicCommand::Delete { name }
                | TopicCommand::Subscribe { topic: name, .. }
                | TopicCommand::SetSubscription { topic: name, .. }
                | TopicCommand::Unsubscribe { topic: name, .. },
            ) => Some(name),
            Command::Send { queue, .. }
            | Command::SendWithKey { queue, .. }
            | Command::Receive { queue, .. }
            | Command::ReceiveWithKey { queue, .. }
            | Command::Settle { queue, .. }
            | Command::Purge { queue }
            | Command::ChangeMessage { queue, .. }
            | Command::PutSchedule { queue, .. }
            | Command::DeleteSchedule { queue, .. }
            | Command::PauseSchedule { queue, .. }
            | Command::ResumeSchedule { queue, .. }
            | Command::RunSchedule { queue, .. }
            | Command::Rewind { queue, .. }
            | Command::Confirm { queue, .. }
            | Command::TakeTransactionChecks { queue, .. }
            | Command::Topic(
                TopicCommand::Redrive { queue, .. }
                | TopicCommand::StopRedrive { queue, .. }
                | TopicCommand::PauseFlow { queue, .. }
                | TopicCommand::DropSubscription { queue },
            ) => queue_name(queue),
            Command::Topic(TopicCommand::Publish { topic, .. }) => {
                self.topics.by_id.get(topic).map(|topic| topic.definition.name.as_str())
            }
            Command::Merged { commands } => self.subject_of(commands.first()?),
            Command::Tick { .. } => None,
        }
    }

    /// The name whose team pays for a command. That is its subject, but a subscriber pays for its subscription.
    #[must_use]
    pub fn payer_of<'a>(&'a self, command: &'a Command) -> Option<&'a str> {
        let subscriber = match command {
            Command::Topic(TopicCommand::Subscribe { topic, attributes, .. }) => {
                Some(attributes.subscriber(topic))
            }
            Command::Topic(TopicCommand::SetSubscription { topic, name, .. }) => {
                self.subscriber_of(self.subscription_queue(self.topic_id(topic)?, name)?)
            }
            Command::Receive { queue, .. } => self.subscriber_of(*queue),
            _ => None,
        };
        subscriber.or_else(|| self.subject_of(command))
    }

    /// See [`crate::SubscriptionAttributes::subscriber`]. Returns `None` unless the queue is a subscription's.
    #[must_use]
    pub fn subscriber_of(&self, queue: QueueId) -> Option<&str> {
        let attributes = self.subscription_attributes(queue)?;
        Some(attributes.subscriber(self.queues.get(&queue)?.topic_name()))
    }

    fn is_of_team(&self, team: &str, queue: &Queue) -> bool {
        let payer = self.subscriber_of(queue.id).unwrap_or(&queue.definition.name);
        !queue.definition.is_deleted && matches_pattern(team, payer)
    }

    /// An estimate of the time that `apply` takes for a command. The unit is a message without a lane,
    /// a deduplication id or a delay.
    #[must_use]
    pub fn work_of(&self, command: &Command) -> usize {
        let weight = |is_plain: bool| if is_plain { 1 } else { COSTLY_MESSAGE_WORK };
        let in_queue = |queue: &QueueId, count: usize| {
            count.saturating_mul(weight(
                self.queues.get(queue).is_none_or(|it| it.lanes.count() == 0),
            ))
        };
        match command {
            Command::Send { messages, .. } | Command::SendWithKey { messages, .. } => {
                let is_plain = |it: &NewMessage| {
                    it.lanes() == 0 && it.dedup_id.is_empty() && it.delay_ms.unwrap_or(0) == 0
                };
                messages.iter().map(is_plain).map(weight).sum()
            }
            Command::Receive { queue, count, .. }
            | Command::ReceiveWithKey { queue, count, .. } => {
                let ready = self.ready(*queue).unwrap_or(0).min((*count).into());
                in_queue(queue, ready.try_into().unwrap_or(usize::MAX))
            }
            Command::Settle { queue, settlements } => in_queue(queue, settlements.len()),
            Command::Merged { commands } => commands.iter().map(|it| self.work_of(it)).sum(),
            Command::Confirm { queue, ids, .. } => in_queue(queue, ids.len()),
            Command::Rewind { queue, positions, .. } => in_queue(queue, positions.len()),
            Command::Topic(TopicCommand::Publish { options, .. }) => {
                options.matches.copies().saturating_mul(COPY_WORK)
            }
            Command::SetQueueAttributes { name, .. }
            | Command::DeleteQueue { name }
            | Command::MigrateQueue { name, .. } => self.work_of_visiting(self.queue_id(name)),
            Command::Purge { queue } | Command::ChangeMessage { queue, .. } => {
                self.work_of_visiting(Some(*queue))
            }
            _ => COSTLY_MESSAGE_WORK,
        }
    }

    /// The work of a command that may visit each lease of a queue.
    fn work_of_visiting(&self, queue: Option<QueueId>) -> usize {
        let leases = queue.and_then(|id| self.queues.get(&id)).map_or(0, |it| it.leases.len());
        COSTLY_MESSAGE_WORK.max(leases.try_into().unwrap_or(usize::MAX))
    }

    /// Checks that `team` stays within its share if the command is applied. Refuses: `TooManyQueues`,
    /// `TooManyTopics`, `TooManySubscriptions`, `TooMuchMetadata`, `TooManyLanes`,
    /// `TooManyHalfMessages`, `TooManyLeased`.
    pub fn check_share(&self, team: &str, command: &Command) -> Result<(), Refusal> {
        let count = |count: usize| count as u64;
        match command {
            Command::CreateQueue { name, attributes, .. } if self.queue_id(name).is_none() => {
                let own = || count(matching(&self.names, team).count());
                Refusal::TooManyQueues.unless(fits(1, own, self.names.len(), MAX_QUEUES))?;
                self.check_metadata_share(team, attributes.metadata_bytes())
            }
            Command::SetQueueAttributes { name, changes } => {
                let queue = self.queue_id(name).and_then(|id| self.queues.get(&id));
                let Some(before) = queue.map(|queue| &queue.definition.attributes) else {
                    return Ok(());
                };
                let after = before.changed(changes.clone()).metadata_bytes();
                self.check_metadata_share(team, after.saturating_sub(before.metadata_bytes()))
            }
            Command::PutSchedule { queue, schedule } => {
                let before = self.schedules(*queue).find(|it| it.name == schedule.name);
                let before = before.map_or(0, Schedule::bytes);
                self.check_metadata_share(team, schedule.bytes().saturating_sub(before))
            }
            Command::RunSchedule { run, .. } => {
                self.check_lane_share(team, run.message.lanes().into())
            }
            Command::Topic(command) => self.check_topic_share(team, command),
            Command::Merged { commands } => self.check_message_share(team, commands),
            other => self.check_message_share(team, std::slice::from_ref(other)),
        }
    }

    /// Checks what the sends and receives among `commands` take together.
    fn check_message_share(&self, team: &str, commands: &[Command]) -> Result<(), Refusal> {
        let messages = commands.iter().flat_map(|command| match command {
            Command::Send { messages, .. } | Command::SendWithKey { messages, .. } => {
                messages.as_slice()
            }
            _ => &[],
        });
        let lanes = messages.clone().map(|message| u64::from(message.lanes())).sum();
        self.check_lane_share(team, lanes)?;
        let half = messages.filter(|message| message.is_half).count() as u64;
        let own = || self.queues_of(team).map(|queue| queue.usage().half_messages).sum();
        let used = self.usage.half_messages;
        Refusal::TooManyHalfMessages.unless(fits(half, own, used, MAX_HALF_MESSAGES))?;
        let leases = commands.iter().map(|command| match command {
            Command::Receive { count, .. } | Command::ReceiveWithKey { count, .. } => {
                u64::from(*count)
            }
            _ => 0,
        });
        Refusal::TooManyLeased.unless(self.has_in_flight_share(team, leases.sum()))
    }

    fn check_topic_share(&self, team: &str, command: &TopicCommand) -> Result<(), Refusal> {
        let topic = |name: &str| self.topics.by_id.get(&self.topic_id(name)?);
        let (before, after) = match command {
            TopicCommand::Create { name, attributes, .. } if topic(name).is_none() => {
                let own = || self.topics_of(team).count() as u64;
                Refusal::TooManyTopics.unless(fits(1, own, self.topics.by_id.len(), MAX_TOPICS))?;
                (0, attributes.metadata.bytes())
            }
            TopicCommand::Set { name, changes } => topic(name).map_or((0, 0), |topic| {
                let metadata = &topic.definition.attributes.metadata;
                (metadata.bytes(), metadata.changed(changes.metadata.clone()).bytes())
            }),
            TopicCommand::Subscribe { attributes, .. } => {
                // Removed subscriptions count until they end.
                let queues = self.topics.subscriptions.keys().filter_map(|id| self.queues.get(id));
                let own = || queues.filter(|queue| self.is_of_team(team, queue)).count() as u64;
                let used = self.topics.subscriptions.len();
                Refusal::TooManySubscriptions.unless(fits(1, own, used, MAX_SUBSCRIPTIONS))?;
                (0, attributes.metadata_bytes())
            }
            TopicCommand::SetSubscription { topic: topic_name, name, changes, .. } => {
                let queue = topic(topic_name).and_then(|topic| topic.subscriptions.get(name));
                queue.and_then(|queue| self.topics.subscriptions.get(queue)).map_or((0, 0), |it| {
                    let changed = it.attributes.changed(changes.clone());
                    (it.attributes.metadata_bytes(), changed.metadata_bytes())
                })
            }
            TopicCommand::Publish { topic, messages, .. } => {
                let copies =
                    self.topics.by_id.get(topic).map_or(0, |topic| topic.subscriptions.len());
                let lanes: usize = messages.iter().map(Publication::lanes).sum();
                return self.check_lane_share(team, lanes.saturating_mul(copies) as u64);
            }
            _ => (0, 0),
        };
        self.check_metadata_share(team, after.saturating_sub(before))
    }

    fn check_lane_share(&self, team: &str, added: u64) -> Result<(), Refusal> {
        let own = || self.queues_of(team).map(Queue::used_lanes).sum();
        Refusal::TooManyLanes.unless(fits(added, own, self.usage.lanes, self.row.lane_limit.lanes))
    }

    /// Whether `team` may have `count` more messages in flight.
    #[must_use]
    pub fn has_in_flight_share(&self, team: &str, count: u64) -> bool {
        let own = || self.queues_of(team).map(|queue| queue.usage().in_flight).sum();
        fits(count, own, self.usage.in_flight, MAX_IN_FLIGHT)
    }

    fn check_metadata_share(&self, team: &str, added: usize) -> Result<(), Refusal> {
        let bytes = |queue: &Queue| self.metadata_bytes(queue);
        let queues = self.queues.values().filter(|queue| self.is_of_team(team, queue));
        let own = || queues.map(bytes).sum::<usize>() as u64;
        let used: usize = if added == 0 { 0 } else { self.queues.values().map(bytes).sum() };
        Refusal::TooMuchMetadata.unless(fits(added as u64, own, used, MAX_METADATA_BYTES))
    }

    fn topics_of<'a>(&'a self, pattern: &'a str) -> impl Iterator<Item = &'a Topic> {
        matching(&self.topics.names, pattern).filter_map(|id| self.topics.by_id.get(id))
    }

    /// The queues that match a pattern, with those of the subscriptions of matching subscribers.
    fn queues_of<'a>(&'a self, pattern: &'a str) -> impl Iterator<Item = &'a Queue> {
        let named = matching(&self.names, pattern).filter_map(|id| self.queues.get(id));
        let subscriptions = self.topics.subscriptions.keys().filter_map(|id| self.queues.get(id));
        named.chain(subscriptions.filter(move |queue| self.is_of_team(pattern, queue)))
    }

    /// The counters of each queue with a name that matches a pattern.
    #[must_use]
    pub fn stored_messages(&self, pattern: &str) -> Vec<(QueueId, StoredMessages)> {
        let queues = matching(&self.names, pattern).filter_map(|id| self.queues.get(id));
        queues.map(|queue| (queue.id, queue.stored_messages())).collect()
    }

    /// The counters of the queue of each subscription, also of those that were removed.
    pub fn stored_copies(&self) -> impl Iterator<Item = (QueueId, StoredMessages)> {
        let queues = self.topics.subscriptions.keys().filter_map(|id| self.queues.get(id));
        queues.map(|queue| (queue.id, queue.stored_messages()))
    }
}

impl Queue {
    fn stored_messages(&self) -> StoredMessages {
        let totals = &self.counters.totals;
        let count = totals.sent.saturating_add(totals.arrived);
        let bytes = count.saturating_mul(MESSAGE_OVERHEAD_BYTES).saturating_add(totals.sent_bytes);

        StoredMessages {
            count: self.count().saturating_add(self.retained.len()),
            added: MessageVolume { count, bytes },
        }
    }
}

/// The values of the names that match a pattern.
fn matching<'a, T>(
    names: &'a BTreeMap<String, T>,
    pattern: &'a str,
) -> impl Iterator<Item = &'a T> {
    let prefix = pattern_prefix(pattern);
    let from_prefix = names.range(prefix.to_owned()..);
    let with_prefix = from_prefix.take_while(move |(name, _)| name.starts_with(prefix));
    with_prefix.filter(move |(name, _)| matches_pattern(pattern, name)).map(|(_, value)| value)
}

/// Whether a team that uses `own` of a `limit` may add to it. All teams together have `used`. Its
/// own use is counted only if more than half of the limit is in use.
fn fits<N: TryInto<u64>>(added: u64, own: impl FnOnce() -> u64, used: N, limit: N) -> bool {
    let [used, limit] = [used, limit].map(|number| number.try_into().unwrap_or(u64::MAX));
    let used = used.saturating_add(added);
    let free = limit.saturating_sub(used);
    added == 0 || used <= free || own().saturating_add(added) <= free
}

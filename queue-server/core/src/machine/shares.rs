//! What the queues and topics of a pattern use of a shard. The leader compares it with quotas, and
//! with the team's share of the shard's limits, before it proposes a command.
//!
//! A team leaves as much of each limit free as it uses. So one team gets at most half, and several
//! together never get all.

use std::collections::BTreeMap;
use std::slice;

use crate::commands::command::{Command, NewMessage};
use crate::commands::topic_command::{Publication, TopicCommand};
use crate::limits::{
    MAX_HALF_MESSAGES, MAX_IN_FLIGHT, MAX_METADATA_BYTES, MAX_QUEUES, MAX_SUBSCRIPTIONS, MAX_TOPICS,
};
use crate::machine::state::QueueMachine;
use crate::model::ids::QueueId;
use crate::model::pattern::{matches_pattern, pattern_prefix};
use crate::model::refusal::Refusal;
use crate::model::schedule::Schedule;
use crate::queue::state::{Queue, Usage};
use crate::queue::status::StoredMessages;

/// The work for a message that needs rows of its own, and for a copy of a published one; see
/// [`QueueMachine::work_of`]. Source: `tercet-bench bystander`.
const COSTLY_MESSAGE_WORK: usize = 8;
const COPY_WORK: usize = 4;

impl QueueMachine {
    /// The name of the queue or topic that a command is about. Returns `None` if its id is unknown.
    #[must_use]
    pub fn subject_of<'a>(&'a self, command: &'a Command) -> Option<&'a str> {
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
            ) => self.queues.get(*queue).map(Queue::name),
            Command::Topic(TopicCommand::Publish { topic, .. }) => {
                self.topics.get(*topic).map(|topic| topic.definition.name.as_str())
            }
            Command::Merged { commands } => self.subject_of(commands.first()?),
            Command::Tick { .. } => None,
        }
    }

    /// The name whose team pays for a command. That is its subject, but a subscriber pays for its
    /// subscription.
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

    /// See [`crate::SubscriptionAttributes::subscriber`]. Returns `None` unless the queue is a
    /// subscription's.
    #[must_use]
    pub fn subscriber_of(&self, queue: QueueId) -> Option<&str> {
        self.topics.subscriber_of(self.queues.get(queue)?)
    }

    fn is_of_team(&self, team: &str, queue: &Queue) -> bool {
        let payer = self.topics.subscriber_of(queue).unwrap_or(queue.name());
        !queue.definition().is_deleted && matches_pattern(team, payer)
    }

    /// An estimate of the time that `apply` takes for a command. The unit is a message without a
    /// lane, a deduplication id or a delay.
    #[must_use]
    pub fn work_of(&self, command: &Command) -> usize {
        match command {
            Command::Send { messages, .. } | Command::SendWithKey { messages, .. } => {
                messages.iter().map(work_of_sending).sum()
            }
            Command::Receive { queue, count, .. }
            | Command::ReceiveWithKey { queue, count, .. } => {
                let ready = self.ready(*queue).unwrap_or(0).min((*count).into());
                self.work_in_queue(*queue, ready.try_into().unwrap_or(usize::MAX))
            }
            Command::Settle { queue, settlements } => self.work_in_queue(*queue, settlements.len()),
            Command::Merged { commands } => commands.iter().map(|it| self.work_of(it)).sum(),
            Command::Confirm { queue, ids, .. } => self.work_in_queue(*queue, ids.len()),
            Command::Rewind { queue, positions, .. } => self.work_in_queue(*queue, positions.len()),
            Command::Topic(TopicCommand::Publish { options, .. }) => {
                options.matches.copies().saturating_mul(COPY_WORK)
            }
            Command::SetQueueAttributes { name, .. }
            | Command::DeleteQueue { name }
            | Command::MigrateQueue { name, .. } => self.work_of_visiting(self.queues.id_of(name)),
            Command::Purge { queue } | Command::ChangeMessage { queue, .. } => {
                self.work_of_visiting(Some(*queue))
            }
            _ => COSTLY_MESSAGE_WORK,
        }
    }

    /// The work for `count` messages that are in a queue.
    fn work_in_queue(&self, queue: QueueId, count: usize) -> usize {
        let has_lanes = self.queues.get(queue).is_some_and(|queue| queue.parts().lanes.count() > 0);
        if has_lanes { count.saturating_mul(COSTLY_MESSAGE_WORK) } else { count }
    }

    /// The work of a command that may visit each lease of a queue.
    fn work_of_visiting(&self, queue: Option<QueueId>) -> usize {
        let leases =
            queue.and_then(|id| self.queues.get(id)).map_or(0, |queue| queue.parts().leases.len());
        COSTLY_MESSAGE_WORK.max(leases.try_into().unwrap_or(usize::MAX))
    }

    /// Checks that `team` stays within its share if the command is applied. Refuses:
    /// `TooManyQueues`, `TooManyTopics`, `TooManySubscriptions`, `TooMuchMetadata`, `TooManyLanes`,
    /// `TooManyHalfMessages`, `TooManyLeased`.
    pub fn check_share(&self, team: &str, command: &Command) -> Result<(), Refusal> {
        match command {
            Command::CreateQueue { name, attributes, .. } if self.queues.id_of(name).is_none() => {
                let names = self.queues.names();
                if !fits(1, || matching(names, team).count() as u64, names.len(), MAX_QUEUES) {
                    return Err(Refusal::TooManyQueues);
                }
                self.check_metadata_share(team, attributes.metadata_bytes())
            }
            Command::SetQueueAttributes { name, changes } => {
                let queue = self.queues.id_of(name).and_then(|id| self.queues.get(id));
                let Some(before) = queue.map(Queue::attributes) else {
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
            other => self.check_message_share(team, slice::from_ref(other)),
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
        let used = self.queues.usage().half_messages;
        if !fits(half, || self.usage_of(team).half_messages, used, MAX_HALF_MESSAGES) {
            return Err(Refusal::TooManyHalfMessages);
        }

        let leases = commands.iter().map(|command| match command {
            Command::Receive { count, .. } | Command::ReceiveWithKey { count, .. } => {
                u64::from(*count)
            }
            _ => 0,
        });
        if !self.has_in_flight_share(team, leases.sum()) {
            return Err(Refusal::TooManyLeased);
        }
        Ok(())
    }

    fn check_topic_share(&self, team: &str, command: &TopicCommand) -> Result<(), Refusal> {
        match command {
            TopicCommand::Create { name, attributes, .. } if self.topics.id_of(name).is_none() => {
                let names = self.topics.names();
                if !fits(1, || matching(names, team).count() as u64, names.len(), MAX_TOPICS) {
                    return Err(Refusal::TooManyTopics);
                }
                self.check_metadata_share(team, attributes.metadata.bytes())
            }
            TopicCommand::Set { name, changes } => {
                let Some(topic) = self.topics.by_name(name) else { return Ok(()) };
                let before = &topic.definition.attributes.metadata;
                let after = before.changed(changes.metadata.clone());
                self.check_metadata_share(team, after.bytes().saturating_sub(before.bytes()))
            }
            TopicCommand::Subscribe { attributes, .. } => {
                // Removed subscriptions count until they end.
                let used = self.topics.subscription_queues().len();
                if !fits(1, || self.subscriptions_of(team).count() as u64, used, MAX_SUBSCRIPTIONS)
                {
                    return Err(Refusal::TooManySubscriptions);
                }
                self.check_metadata_share(team, attributes.metadata_bytes())
            }
            TopicCommand::SetSubscription { topic, name, changes, .. } => {
                let queue =
                    self.topics.by_name(topic).and_then(|topic| topic.subscriptions.get(name));
                let Some(before) = queue.and_then(|queue| self.subscription_attributes(*queue))
                else {
                    return Ok(());
                };
                let after = before.changed(changes.clone()).metadata_bytes();
                self.check_metadata_share(team, after.saturating_sub(before.metadata_bytes()))
            }
            TopicCommand::Publish { topic, messages, .. } => {
                let copies = self.topics.get(*topic).map_or(0, |topic| topic.subscriptions.len());
                let lanes: usize = messages.iter().map(Publication::lanes).sum();
                self.check_lane_share(team, lanes.saturating_mul(copies) as u64)
            }
            _ => Ok(()),
        }
    }

    fn check_lane_share(&self, team: &str, added: u64) -> Result<(), Refusal> {
        let used = self.queues.usage().lanes;
        if !fits(added, || self.usage_of(team).lanes, used, self.queues.lane_limit()) {
            return Err(Refusal::TooManyLanes);
        }
        Ok(())
    }

    /// Whether `team` may have `count` more messages in flight.
    #[must_use]
    pub fn has_in_flight_share(&self, team: &str, count: u64) -> bool {
        fits(count, || self.usage_of(team).in_flight, self.queues.usage().in_flight, MAX_IN_FLIGHT)
    }

    fn check_metadata_share(&self, team: &str, added: usize) -> Result<(), Refusal> {
        if added == 0 {
            return Ok(());
        }

        let used: usize = self.queues.iter().map(|queue| self.topics.metadata_bytes(queue)).sum();
        let own = self.queues.iter().filter(|queue| self.is_of_team(team, queue));
        let own_bytes = own.map(|queue| self.topics.metadata_bytes(queue) as u64);
        if !fits(added as u64, || own_bytes.sum(), used, MAX_METADATA_BYTES) {
            return Err(Refusal::TooMuchMetadata);
        }
        Ok(())
    }

    /// What the queues and the subscriptions of a team use of the shard's limits.
    fn usage_of(&self, team: &str) -> Usage {
        let mut sum = Usage::default();
        for queue in self.named_queues_of(team).chain(self.subscriptions_of(team)) {
            sum.replace(Usage::default(), queue.usage());
        }
        sum
    }

    /// The queues with a name that matches a pattern.
    fn named_queues_of<'a>(&'a self, pattern: &'a str) -> impl Iterator<Item = &'a Queue> {
        matching(self.queues.names(), pattern).filter_map(|id| self.queues.get(*id))
    }

    /// The queues of the subscriptions whose subscriber belongs to a team.
    fn subscriptions_of<'a>(&'a self, team: &'a str) -> impl Iterator<Item = &'a Queue> {
        let queues = self.topics.subscription_queues().filter_map(|id| self.queues.get(id));
        queues.filter(move |queue| self.is_of_team(team, queue))
    }

    /// The counters of each queue with a name that matches a pattern.
    #[must_use]
    pub fn stored_messages(&self, pattern: &str) -> Vec<(QueueId, StoredMessages)> {
        self.named_queues_of(pattern).map(|queue| (queue.id(), StoredMessages::of(queue))).collect()
    }

    /// The counters of the queue of each subscription, also of those that were removed.
    pub fn stored_copies(&self) -> impl Iterator<Item = (QueueId, StoredMessages)> {
        let queues = self.topics.subscription_queues().filter_map(|id| self.queues.get(id));
        queues.map(|queue| (queue.id(), StoredMessages::of(queue)))
    }
}

/// The work for a new message. One with a lane, a deduplication id or a delay needs rows of its
/// own.
fn work_of_sending(message: &NewMessage) -> usize {
    let is_plain =
        message.lanes() == 0 && message.dedup_id.is_empty() && message.delay_ms.unwrap_or(0) == 0;
    if is_plain { 1 } else { COSTLY_MESSAGE_WORK }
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
    let limit = limit.try_into().unwrap_or(u64::MAX);
    let used = used.try_into().unwrap_or(u64::MAX).saturating_add(added);
    let free = limit.saturating_sub(used);
    added == 0 || used <= free || own().saturating_add(added) <= free
}

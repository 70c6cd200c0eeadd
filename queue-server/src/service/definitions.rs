//! Checks the definitions of `tercet apply` without a node, by creating them in an empty state
//! machine in memory. So the limits and the errors are those of a real shard.
//!
//! It cannot check what depends on the cluster: permissions, access policies, quotas, and the room
//! that is left.

use bytes::Bytes;
use tercet_machine::{FeatureLevel, Host, LogIndex, MemoryStore, ShardId, TimestampMs};
use tercet_proto::queue::v1::{CreateQueueRequest, CreateTopicRequest, Schedule, SubscribeRequest};
use tercet_queue_core::{
    Command, Creator, EncryptedSecret, NameKind, QueueAddress, QueueId, QueueMachine, Reply,
    TopicCommand,
};

use crate::service::convert::{TargetQueues, subscription_attributes, target_queues};
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::messages::cron::due_after;
use crate::service::messages::schedules::{
    checked_schedule, message_for, never_due, schedule_command,
};
use crate::service::queues::admin::{
    assume_dead_letter_queue, attribute_changes, default_attributes, other_shard,
};
use crate::service::queues::transport_policy::denials_among;
use crate::service::topics::admin::requested_attributes;
use crate::service::topics::subscriber_limits::invalid_policy;
use crate::service::topics::subscriptions::checked_subscription;

/// The shard in memory. All target queues are assumed to exist in another one.
const SHARD: ShardId = ShardId(1);

/// A definition that every cluster would refuse.
#[derive(Debug, thiserror::Error)]
#[error("{subject}: {refusal}")]
pub struct InvalidDefinition {
    /// Such as "schedule nightly of queue reports".
    subject: String,
    refusal: ServiceError,
}

impl InvalidDefinition {
    /// For `map_err`.
    fn of(subject: String) -> impl FnOnce(ServiceError) -> Self {
        move |refusal| Self { subject, refusal }
    }
}

/// Checks a queue and some of its schedules.
///
/// # Errors
/// The first of them that a server would refuse.
pub fn check_queue(
    queue: &CreateQueueRequest,
    schedules: Vec<Schedule>,
) -> Result<(), InvalidDefinition> {
    let name = &queue.queue;
    let mut shard = ScratchShard::new();
    let id = shard.create_queue(queue).map_err(InvalidDefinition::of(format!("queue {name}")))?;

    for schedule in schedules {
        let subject = format!("schedule {} of queue {name}", schedule.name);
        shard.put_schedule(name, id, schedule).map_err(InvalidDefinition::of(subject))?;
    }
    Ok(())
}

/// Checks a topic and its subscriptions.
///
/// # Errors
/// The first of them that a server would refuse.
pub fn check_topic(
    topic: &CreateTopicRequest,
    subscriptions: Vec<SubscribeRequest>,
) -> Result<(), InvalidDefinition> {
    let name = &topic.topic;
    let mut shard = ScratchShard::new();
    shard.create_topic(topic).map_err(InvalidDefinition::of(format!("topic {name}")))?;

    for subscription in subscriptions {
        let subject = format!("subscription {} of topic {name}", subscription.name);
        shard.subscribe(subscription).map_err(InvalidDefinition::of(subject))?;
    }
    Ok(())
}

/// A state machine without a log. Its methods do what the leader does for these calls.
struct ScratchShard {
    rows: MemoryStore,
    host: Host<QueueMachine>,
    applied: u64,
    now: TimestampMs,
}

impl ScratchShard {
    fn new() -> Self {
        let rows = MemoryStore::with_feature_level(FeatureLevel::LATEST);
        let host = rows.host(SHARD).expect("an empty shard loads");
        let now = TimestampMs(jiff::Timestamp::now().as_millisecond().unsigned_abs());
        Self { rows, host, applied: 0, now }
    }

    fn create_queue(&mut self, call: &CreateQueueRequest) -> ServiceResult<QueueId> {
        let mut changes = attribute_changes(call.attributes.as_ref(), Creator::default())?;
        assume_dead_letter_queue(SHARD, &call.queue, &mut changes);
        let attributes = default_attributes(&call.queue).changed(changes);
        denials_among(NameKind::Queue, attributes.metadata.entries())?;

        let creation = Command::CreateQueue { name: call.queue.clone(), attributes, token: 0 };
        match self.apply(&creation)? {
            Reply::Created { queue } => Ok(queue),
            other => Err(other.into()),
        }
    }

    fn put_schedule(&mut self, name: &str, queue: QueueId, given: Schedule) -> ServiceResult<()> {
        let given = checked_schedule(given)?;
        let next = due_after(&given.cron, &given.time_zone, self.now, self.now)?;
        let next = next.ok_or_else(|| never_due(&given))?;

        let command = schedule_command(queue, given.clone(), next, Creator::default())?;
        let message = message_for(name, given, next)?;
        self.host.machine().check_scheduled_size(queue, &message)?;
        self.apply(&command).map(drop)
    }

    fn create_topic(&mut self, call: &CreateTopicRequest) -> ServiceResult<()> {
        let attributes = requested_attributes(call)?;
        denials_among(NameKind::Topic, attributes.metadata.entries())?;

        let creation = TopicCommand::Create { name: call.topic.clone(), attributes, token: 0 };
        self.apply(&Command::Topic(creation)).map(drop)
    }

    fn subscribe(&mut self, call: SubscribeRequest) -> ServiceResult<()> {
        let requested = checked_subscription(call.subscription)?;
        let [endpoint, dead_letter] = target_queues(&requested).map(assumed_address);
        let queues = TargetQueues { endpoint, dead_letter };

        let attributes = subscription_attributes(requested, queues, EncryptedSecret::default())?;
        attributes.filter_scope.check_policy(&attributes.filter_policy).map_err(invalid_policy)?;

        let SubscribeRequest { topic, name, .. } = call;
        let subscription =
            TopicCommand::Subscribe { topic, name, attributes, notice: Bytes::new() };
        self.apply(&Command::Topic(subscription)).map(drop)
    }

    /// A refusal of the state machine becomes an error.
    fn apply(&mut self, command: &Command) -> ServiceResult<Reply> {
        command.check_sizes()?;

        self.applied += 1;
        let reply = self.rows.run(&mut self.host, LogIndex(self.applied), self.now, command);
        match reply.map_err(ServiceError::not_applied)? {
            Reply::Refused(refusal) => Err(refusal.into()),
            reply => Ok(reply),
        }
    }
}

/// The address of a target queue. An empty name has none.
fn assumed_address(queue: &str) -> Option<QueueAddress> {
    if queue.is_empty() {
        return None;
    }
    Some(QueueAddress { shard: Some(other_shard(SHARD)), queue: queue.to_owned() })
}

//! The commands of the queue state machine. Queues are managed by name, and used by id: a name can
//! be reused by a later queue, but an id cannot.
//!
//! A receive gives the consumer a *lease* on each message, which keeps the message invisible until
//! a deadline, and a *receipt*, which identifies the lease in later commands. "Refuses" lists the
//! variants of [`crate::Refusal`] that a command can return.

use bytes::Bytes;
use tercet_machine::{Count as _, ShardId, Tagged, TimestampMs};

use crate::commands::due_work::DueWork;
use crate::commands::message_change::MessageChange;
use crate::commands::topic_command::TopicCommand;
use crate::limits::PRIORITY_DEFAULT;
use crate::model::attributes::{AttributeChanges, Attributes};
use crate::model::idempotency_key::IdempotencyKey;
use crate::model::ids::{DeliveryNumber, MessageId, QueueId};
use crate::model::message::{Header, UniqueMode, size};
use crate::model::message_attributes::{check_body, plain_len};
use crate::model::refusal::Refusal;
use crate::model::runs::{RunItem, Runs};
use crate::model::schedule::Schedule;

/// A command. Each variant documents its reply, and its refusals in order of precedence. Those
/// of [`Command::check_sizes`] come first.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum Command {
    /// Creates a queue. Reply: `Created`.
    ///
    /// Refuses: `NameInvalid`, `QueueExists`, the ranges of attributes, `DeadLetterQueueIsItself`,
    /// `DeadLetterQueueMissing`, `TooManyQueues`, `DedupWindowOutOfRange`,
    /// `TransactionOutOfRange`, `DelayInTransaction`, `DefaultDelayOutOfRange`,
    /// `MetadataOutOfRange`, `ShardOutOfRange`, `TooMuchMetadata`, `QueueMigrated`, `TokenFenced`.
    #[bilrost(tag(1), message)]
    CreateQueue {
        /// Its name.
        #[bilrost(1)]
        name: String,
        /// Its attributes.
        #[bilrost(2)]
        attributes: Attributes,
        /// The fencing token from the directory, see [`crate::Assignment`].
        #[bilrost(3)]
        token: u64,
    },
    /// Changes attributes of a queue. Reply: `Done`. Leases keep their deadlines.
    ///
    /// Refuses: `NameInvalid`, `QueueMissing`, the ranges of attributes, `DeadLetterQueueIsItself`,
    /// `DeadLetterQueueMissing` (if the policy is changed), `DedupWindowOutOfRange`,
    /// `TransactionOutOfRange`, `DelayInTransaction`, `DefaultDelayOutOfRange`,
    /// `MetadataOutOfRange`, `ShardOutOfRange`, `MetadataChanged`, `TooMuchMetadata`,
    /// `QueueMigrating`, `TooManyLeased` (if `group_batches` is changed while too many are parked),
    /// `TransactionsUndecided`, `OverrideDropsMessages`.
    #[bilrost(tag(2), message)]
    SetQueueAttributes {
        /// The queue's name.
        #[bilrost(1)]
        name: String,
        /// The changes.
        #[bilrost(2)]
        changes: AttributeChanges,
    },
    /// Deletes a queue with all its messages. Reply: `Done`. Rows and bodies are erased by later
    /// ticks.
    ///
    /// Refuses: `NameInvalid`, `QueueMissing`.
    #[bilrost(tag(3), message)]
    DeleteQueue {
        /// The queue's name.
        #[bilrost(1)]
        name: String,
    },
    /// Sends messages to a queue, all or none. Duplicates get the ids of the messages that they
    /// repeat. Reply: `Sent`.
    ///
    /// Refuses: `QueueMissing`, `DelayOutOfRange`, `BodyTooLarge`, `QueueMigrating` (for a unique
    /// key), `QueueFull`, `NumbersExhausted`,
    /// `TooManyLanes`, `DelayInTransaction`, `NotTransactional`,
    /// `TooManyHalfMessages`.
    #[bilrost(tag(4), message)]
    Send {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The messages in order.
        #[bilrost(2)]
        messages: Vec<NewMessage>,
    },
    /// Takes leases on ready messages: highest priority first, then round-robin over tenants, then
    /// round-robin over each tenant's message groups. Reply: `Received`, or `Empty` if none is
    /// ready. A message that was received as often as the dead-letter policy allows is skipped,
    /// and the next tick moves it.
    ///
    /// Refuses: `CountOutOfRange`, `QueueMissing`, `LeaseOutOfRange`, `TooManyLeased`,
    /// `NumbersExhausted`.
    #[bilrost(tag(5), message)]
    Receive {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// Maximum number of messages to return.
        #[bilrost(2)]
        count: u32,
        /// Duration of the leases. The default is the queue's visibility timeout. With 0, the
        /// messages count as received, but stay visible. Units: milliseconds.
        #[bilrost(3)]
        lease_ms: Option<u64>,
    },
    /// Drops all messages, including the acked ones that are kept for a rewind, and forgets the
    /// deduplication ids. Reply: `Purged`.
    ///
    /// Refuses: `QueueMissing`.
    #[bilrost(tag(9), message)]
    Purge {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
    },
    /// Does the work that depends on time, such as ending expired leases. The leader proposes it.
    /// Items that are not due by the timestamp of the entry do nothing. Reply: `Ticked`.
    ///
    /// Refuses: `CountOutOfRange`.
    #[bilrost(tag(10), message)]
    Tick {
        /// The items.
        #[bilrost(1)]
        items: Vec<DueWork>,
    },
    /// Makes acked messages visible again, in their old order and without their delivery attempts.
    /// Other messages do not change. Reply: `Rewound`.
    ///
    /// Refuses: `CountOutOfRange`, `QueueMissing`, `RewindOff`, `RewindPositionChanged`.
    #[bilrost(tag(11), message)]
    Rewind {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// Messages that were enqueued at this time or later are restored.
        #[bilrost(2)]
        to: TimestampMs,
        /// The position of the first message to restore in each lane (an ordered list of messages
        /// within the queue), from [`crate::QueueMachine::rewind_positions`]. Empty if there is
        /// nothing to restore.
        #[bilrost(3)]
        positions: Vec<u64>,
    },
    /// Commits half messages, or rolls them back. Reply: `Settled`, with success,
    /// `DecisionUnknown`, `AlreadyCommitted` or `AlreadyRolledBack` for each id.
    /// Repeating a decision succeeds as long as the queue remembers it.
    ///
    /// Refuses: `CountOutOfRange`, `QueueMissing`.
    #[bilrost(tag(12), message)]
    Confirm {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The half messages.
        #[bilrost(2)]
        ids: Vec<MessageId>,
        /// True commits the messages, and false rolls them back.
        #[bilrost(3)]
        is_commit: bool,
    },
    /// Returns the undecided half messages that are due to be checked with their producers, and
    /// schedules the next check of each. Reply: `TransactionChecks`, or `Empty`.
    ///
    /// Refuses: `CountOutOfRange`, `QueueMissing`, `NotTransactional`.
    #[bilrost(tag(13), message)]
    TakeTransactionChecks {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// Maximum number of checks to return.
        #[bilrost(2)]
        count: u32,
    },
    /// Starts to migrate a queue to another shard while it is used. Reply: `Done`.
    /// Ticks continue the migration.
    ///
    /// Refuses: `NameInvalid`, `QueueMissing`, `TooManyQueues`, `ShardOutOfRange`,
    /// `RedriveRunning`, `QueueMigrated`, `QueueMigrating`, `MigrationToSameShard`.
    #[bilrost(tag(14), message)]
    MigrateQueue {
        /// The queue's name.
        #[bilrost(1)]
        name: String,
        /// The target shard.
        #[bilrost(2)]
        to: ShardId,
    },
    /// Cancels a migration before its cutover, the point at which the target takes over the queue.
    /// Reply: `Done`.
    ///
    /// Refuses: `MigrationMissing`, `MigrationCutOver`.
    #[bilrost(tag(15), message)]
    CancelMigration {
        /// The queue's name.
        #[bilrost(1)]
        name: String,
    },
    /// As `Send`, unless the queue remembers a send with this key: then the original reply is
    /// returned.
    ///
    /// Refuses: as `Send`. If the key is remembered: `IdempotencyKeyReused` if the first send had a
    /// different number of messages.
    #[bilrost(tag(17), message)]
    SendWithKey {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The idempotency key.
        #[bilrost(2)]
        key: IdempotencyKey,
        /// The messages in order.
        #[bilrost(3)]
        messages: Vec<NewMessage>,
    },
    /// As `Receive`, unless the queue remembers a receive with this key, and its first leases are
    /// unchanged: then those restart, and the reply has their messages and receipts.
    ///
    /// Refuses: as `Receive`.
    #[bilrost(tag(18), message)]
    ReceiveWithKey {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The idempotency key.
        #[bilrost(2)]
        key: IdempotencyKey,
        /// Maximum number of messages to return.
        #[bilrost(3)]
        count: u32,
        /// As for `Receive`.
        #[bilrost(4)]
        lease_ms: Option<u64>,
    },
    /// Ends or changes leases. Reply: `Settled`, or `Extended` if an action is `Extend`. Each
    /// settlement has its own result: success, `StaleReceipt`, `LeaseOutOfRange`, `LeaseExpired`,
    /// `ReceivedAgain`, `MessageMissing`, `LeaseTooLong`, or `QueueMigrating` if the message may
    /// not have arrived yet.
    ///
    /// Refuses: `CountOutOfRange`, `QueueMissing`, `LeaseOutOfRange` (of an `Extend`),
    /// `DelayOutOfRange`.
    #[bilrost(tag(19), message)]
    Settle {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The deliveries, and what to do with each.
        #[bilrost(tag(2), encoding(Runs))]
        settlements: Vec<Settlement>,
    },
    /// A command for topics or redrives.
    #[bilrost(20)]
    Topic(TopicCommand),
    /// Deletes, retries or moves a message by its id. Reply: `Done`, or `InTransit` if it moves to
    /// another shard.
    ///
    /// Refuses: `QueueMissing`, `MessageMissing`, `MessageInTransit`, `MessageUncommitted`, and for
    /// a move `QueueMigrating`, `TooManyLeased`, `RedriveToItself`, `RedriveTargetMissing`,
    /// `TargetFull`, `NumbersExhausted`, and `BodyEmpty` if a recovery has lost the body that
    /// another shard would need.
    #[bilrost(tag(22), message)]
    ChangeMessage {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The message, and what to do with it.
        #[bilrost(2)]
        change: MessageChange,
    },
    /// Adds a schedule, or replaces the one with its name. The next due time stays if the
    /// expression and the time zone do. Reply: `Done`.
    ///
    /// Refuses: `NameInvalid`, `QueueMissing`, `BodyEmpty`, `BodyTooLarge`, `ScheduleOutOfRange`,
    /// `TooMuchMetadata`.
    #[bilrost(tag(23), message)]
    PutSchedule {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The schedule, with its first due time.
        #[bilrost(2)]
        schedule: Schedule,
    },
    /// Deletes a schedule. Reply: `Done`.
    ///
    /// Refuses: `QueueMissing`, `ScheduleMissing`.
    #[bilrost(tag(24), message)]
    DeleteSchedule {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The schedule's name.
        #[bilrost(2)]
        name: String,
    },
    /// Sends the message of a schedule that is due, and stores its next due time. Reply: `Sent`.
    ///
    /// Refuses: `QueueMissing`, `ScheduleNotDue`, and as `Send`.
    #[bilrost(tag(25), message)]
    RunSchedule {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The schedule and its message.
        #[bilrost(2)]
        run: ScheduleRun,
    },
    /// Makes a schedule send nothing. Reply: `Done`.
    ///
    /// Refuses: `QueueMissing`, `ScheduleMissing`.
    #[bilrost(tag(26), message)]
    PauseSchedule {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The schedule's name.
        #[bilrost(2)]
        name: String,
    },
    /// Ends the pause of a schedule, if it has one. Reply: `Done`.
    ///
    /// Refuses: `QueueMissing`, `ScheduleMissing`, `ScheduleNotDue` (if it has been replaced).
    #[bilrost(tag(27), message)]
    ResumeSchedule {
        /// The queue.
        #[bilrost(1)]
        queue: QueueId,
        /// The schedule's name.
        #[bilrost(2)]
        name: String,
        /// The [`Schedule::revision`] that the leader has read.
        #[bilrost(3)]
        revision: u64,
        /// Its first due time from now on. Those during the pause are skipped.
        #[bilrost(4)]
        next: Option<TimestampMs>,
    },
    /// Applies sends, receives or settlements for one queue in order, as if each were a command of
    /// its own. Reply: `Merged`. To bound its work, it ends after a receive that finds nothing,
    /// skips a dead letter, or brings the leases to `MAX_BATCH`.
    ///
    /// Refuses: `CountOutOfRange` for any other command, or for more messages than one of them may
    /// have, and `SendTooLarge`.
    #[bilrost(tag(28), message)]
    Merged {
        /// The commands.
        #[bilrost(tag(1), recurses)]
        commands: Vec<Command>,
    },
}

tercet_machine::tagged_enum!(Command::DeleteQueue { name });
impl Tagged for Command {
    fn is_valid(&self) -> bool {
        match self {
            Self::Tick { items } => !items.iter().any(DueWork::is_too_large),
            _ => true,
        }
    }
}

impl Command {
    /// [`Self::Send`], or [`Self::SendWithKey`] if there is a key.
    pub const fn send(
        queue: QueueId,
        key: Option<IdempotencyKey>,
        messages: Vec<NewMessage>,
    ) -> Self {
        match key {
            None => Self::Send { queue, messages },
            Some(key) => Self::SendWithKey { queue, key, messages },
        }
    }

    /// [`Self::Receive`], or [`Self::ReceiveWithKey`] if there is a key.
    pub const fn receive(
        queue: QueueId,
        key: Option<IdempotencyKey>,
        count: u32,
        lease_ms: Option<u64>,
    ) -> Self {
        match key {
            None => Self::Receive { queue, count, lease_ms },
            Some(key) => Self::ReceiveWithKey { queue, key, count, lease_ms },
        }
    }

    /// A `Settle` with the same action for all receipts.
    pub fn settle_each(
        queue: QueueId,
        receipts: impl IntoIterator<Item = DeliveryNumber>,
        action: SettleAction,
    ) -> Self {
        let settlements =
            receipts.into_iter().map(|receipt| Settlement { receipt, message: None, action });
        Self::Settle { queue, settlements: settlements.collect() }
    }
}

/// What to do with one delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Settlement {
    /// Its receipt.
    #[bilrost(1)]
    pub receipt: DeliveryNumber,
    /// The id of the message, used to find it after the lease has ended. Without it, the result for
    /// such a lease is `StaleReceipt`.
    #[bilrost(2)]
    pub message: Option<MessageId>,
    /// What to do.
    #[bilrost(3)]
    pub action: SettleAction,
}

impl RunItem for Settlement {
    fn successor(self) -> Self {
        Self { receipt: self.receipt.plus(1), message: self.message.map(|id| id.plus(1)), ..self }
    }
}

/// What a [`Settlement`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum SettleAction {
    /// Acks the message while the lease lasts.
    #[bilrost(tag(1), message)]
    Ack,
    /// Acks the message even if the lease has ended, unless it is leased again.
    #[bilrost(tag(2), message)]
    AckLate,
    /// The lease ends after this time. A delivery lasts at most 12 hours in all, as in SQS. 0 nacks
    /// the message; in a queue with a backoff, as failed from the second time on. Units:
    /// milliseconds.
    #[bilrost(3)]
    SetLease(u64),
    /// The lease ends after this time, however long it has lasted. Units: milliseconds.
    #[bilrost(4)]
    Extend(u64),
    /// Nacks the message: ends the lease early. The API calls this a release.
    #[bilrost(tag(5), message)]
    Nack {
        /// How long the message stays invisible. Units: milliseconds.
        #[bilrost(1)]
        delay_ms: u64,
        /// Whether the delivery counts as a failure.
        #[bilrost(2)]
        failed: bool,
    },
    /// Returns a message that never reached a consumer. The delivery does not count as an attempt,
    /// nor towards a rate. If the settlement names its message, that also holds after the lease has
    /// ended. A message that is leased again by then stays with its new consumer.
    #[bilrost(tag(6), message)]
    Return,
    /// Gives a push up without a retry: the message becomes a dead letter, or is dropped.
    #[bilrost(tag(7), message)]
    Reject,
}

tercet_machine::tagged_enum!(SettleAction::Ack);

/// A message to send.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct NewMessage {
    /// The body, followed by the attributes; see [`crate::append_attributes`].
    #[bilrost(1)]
    pub body: Bytes,
    /// Size of the attributes at the end of the body.
    #[bilrost(2)]
    pub attribute_bytes: u32,
    /// How long it stays invisible. The default is the queue's delay. Units: milliseconds.
    #[bilrost(3)]
    pub delay_ms: Option<u64>,
    /// The headers.
    #[bilrost(4)]
    pub headers: Vec<Header>,
    /// 0 to 9; higher priorities are delivered first.
    #[bilrost(tag(5), encoding(varint))]
    pub priority: u8,
    /// Its tenant, at most 128 bytes, or empty if it has none. Tenants with the same priority are
    /// served in turn.
    #[bilrost(6)]
    pub tenant: String,
    /// Its message group, at most 128 bytes, or empty if it has none. A message is not delivered
    /// while an earlier one of its message group is leased.
    #[bilrost(7)]
    pub group: String,
    /// Its deduplication id, which identifies repeated sends: at most 128 bytes, or empty if it has
    /// none. See [`crate::Attributes::dedup_window_s`].
    #[bilrost(8)]
    pub dedup_id: String,
    /// Whether it stays invisible until it is committed.
    #[bilrost(9)]
    pub is_half: bool,
    /// It stays invisible at least until this time; 0 is no time.
    #[bilrost(10)]
    pub deliver_at: TimestampMs,
    /// At most 128 bytes, or empty. While another message has this key, this one is a duplicate of
    /// it.
    #[bilrost(11)]
    pub unique_key: String,
    /// What the unique key means.
    #[bilrost(12)]
    pub unique_mode: UniqueMode,
    /// Set if the body is sealed: the size of the body and its attributes before sealing, which
    /// counts towards the `max_message_bytes` of the queue. Units: bytes.
    #[bilrost(13)]
    pub sealed_size: Option<u32>,
    /// The time from the send of a half message to its first check. The default is that of the
    /// queue. Units: seconds.
    #[bilrost(14)]
    pub first_check_s: Option<u32>,
}

impl NewMessage {
    /// Bytes of its plaintext and its headers.
    pub(crate) fn size(&self) -> usize {
        size(plain_len(&self.body, self.sealed_size), &self.headers)
    }

    /// Refuses: as [`check_body`].
    pub(crate) fn check_body(&self, max_bytes: u32) -> Result<(), Refusal> {
        check_body(&self.body, self.attribute_bytes, self.sealed_size, max_bytes)
    }

    /// Whether it does not belong to the default lane.
    pub(crate) fn needs_own_lane(&self) -> bool {
        self.priority != PRIORITY_DEFAULT || !self.tenant.is_empty() || !self.group.is_empty()
    }

    /// The most that it adds towards the limit on lanes.
    pub(crate) fn lanes(&self) -> u8 {
        u8::from(self.needs_own_lane()).plus(u8::from(!self.unique_key.is_empty()))
    }
}

impl Default for NewMessage {
    fn default() -> Self {
        Self {
            body: Bytes::new(),
            attribute_bytes: 0,
            delay_ms: None,
            headers: Vec::new(),
            priority: PRIORITY_DEFAULT,
            tenant: String::new(),
            group: String::new(),
            dedup_id: String::new(),
            is_half: false,
            deliver_at: TimestampMs(0),
            unique_key: String::new(),
            unique_mode: UniqueMode::default(),
            sealed_size: None,
            first_check_s: None,
        }
    }
}

/// The message of a schedule for its next due time.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct ScheduleRun {
    /// The schedule's name.
    #[bilrost(1)]
    pub name: String,
    /// The [`Schedule::revision`] that the leader has read.
    #[bilrost(2)]
    pub revision: u64,
    /// The due time after this one, if there is one.
    #[bilrost(3)]
    pub next: Option<TimestampMs>,
    /// The message.
    #[bilrost(4)]
    pub message: NewMessage,
}

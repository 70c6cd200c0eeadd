//! The replies of the queue state machine. A receive returns positions, not bodies: the API server
//! reads the bodies afterwards, so they do not pass through the log a second time.

use tercet_machine::{Tagged, TimestampMs};

use crate::model::attempts::DeliveryAttempts;
use crate::model::ids::{DeliveryNumber, MessageId, QueueId, TopicId};
use crate::model::refusal::Refusal;
use crate::model::runs::{RunItem, Runs};

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum Reply {
    /// The command was refused, and changed nothing.
    #[bilrost(0)]
    Refused(Refusal),
    /// The queue was created.
    #[bilrost(tag(1), message)]
    Created {
        /// Its id.
        #[bilrost(1)]
        queue: QueueId,
    },
    /// The command was applied.
    #[bilrost(tag(2), message)]
    Done,
    /// The messages were stored.
    #[bilrost(tag(3), message)]
    Sent {
        /// Their ids, in the order of the send.
        #[bilrost(1)]
        ids: Vec<MessageId>,
        /// The position of the first message that became visible at once, or 0 if none did.
        #[bilrost(2)]
        first_seq: u64,
        /// Indexes of duplicates. They were not stored, and have the ids of the messages that they
        /// repeat.
        #[bilrost(3)]
        duplicates: Vec<u32>,
        /// The FIFO sequence number of each message, see [`crate::MessageRow::sequence`]. Empty if
        /// no message has one.
        #[bilrost(4)]
        sequences: Vec<u64>,
        /// When each message was first sent. One time stands for all.
        #[bilrost(5)]
        sent: Vec<TimestampMs>,
    },
    /// Messages were leased; never empty.
    #[bilrost(tag(4), message)]
    Received {
        /// The messages, in the order of delivery.
        #[bilrost(tag(1), encoding(Runs))]
        deliveries: Vec<LeasedMessage>,
        /// Whether the receive has also skipped a message that has used up its attempts, and is a
        /// dead letter now.
        #[bilrost(2)]
        has_passed_over: bool,
    },
    /// Nothing is ready.
    #[bilrost(tag(5), message)]
    Empty,
    /// The result of an ack, nack or commit for each receipt or id, in order: `None` for
    /// success, or the refusal.
    #[bilrost(tag(6), message)]
    Settled {
        /// The results.
        #[bilrost(tag(1), encoding(Runs))]
        results: Vec<Option<Refusal>>,
    },
    /// The result of an extension for each receipt, in order: `None` for success, or the refusal.
    #[bilrost(tag(7), message)]
    Extended {
        /// The deadline that the last `Extend` sets.
        #[bilrost(1)]
        deadline: TimestampMs,
        /// The results.
        #[bilrost(tag(2), encoding(Runs))]
        results: Vec<Option<Refusal>>,
    },
    /// The messages were dropped.
    #[bilrost(tag(8), message)]
    Purged {
        /// Their number.
        #[bilrost(1)]
        messages: u64,
    },
    /// The tick was applied.
    #[bilrost(tag(9), message)]
    Ticked {
        /// Number of items that were applied. The others were not due.
        #[bilrost(1)]
        applied: u32,
        /// Queues in which messages became ready.
        #[bilrost(2)]
        readied: Vec<QueueId>,
    },
    /// Acked messages are visible again.
    #[bilrost(tag(10), message)]
    Rewound {
        /// Their number.
        #[bilrost(1)]
        messages: u64,
    },
    /// Half messages to check with their producers; never empty.
    #[bilrost(tag(11), message)]
    TransactionChecks {
        /// The checks, in the order in which they became due.
        #[bilrost(1)]
        checks: Vec<TransactionCheck>,
    },
    /// The topic was created.
    #[bilrost(tag(12), message)]
    TopicCreated {
        /// Its id.
        #[bilrost(1)]
        topic: TopicId,
    },
    /// The subscription was created.
    #[bilrost(tag(13), message)]
    Subscribed {
        /// The id of the queue that buffers its messages, which also identifies the subscription.
        #[bilrost(1)]
        queue: QueueId,
    },
    /// The messages wait in the queues of the subscriptions that they match.
    #[bilrost(tag(14), message)]
    Published {
        /// Their ids, in the order of the publish.
        #[bilrost(1)]
        ids: Vec<MessageId>,
        /// The number of each message in a FIFO topic. Empty for other topics.
        #[bilrost(2)]
        sequences: Vec<u64>,
        /// As for `Sent`.
        #[bilrost(3)]
        sent: Vec<TimestampMs>,
    },
    /// The message is on its way to another shard, which may still reject it.
    #[bilrost(tag(15), message)]
    InTransit,
    /// The replies to merged commands, in order. Commands beyond them were not applied.
    #[bilrost(tag(16), message)]
    Merged {
        /// The replies.
        #[bilrost(tag(1), recurses)]
        replies: Vec<Reply>,
    },
}

tercet_machine::tagged_enum!(Reply::Done);
impl Tagged for Reply {}

/// A half message (an undecided transactional message) that its producer should now commit or roll
/// back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct TransactionCheck {
    /// The message.
    #[bilrost(1)]
    pub id: MessageId,
    /// When it was sent.
    #[bilrost(2)]
    pub sent: TimestampMs,
    /// Number of checks, including this one.
    #[bilrost(3)]
    pub check_count: u32,
    /// When the next check is due; after the last one, when the message is rolled back.
    #[bilrost(4)]
    pub next: TimestampMs,
}

/// A message that was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct LeasedMessage {
    /// Its position in the queue, by which its row is read.
    #[bilrost(1)]
    pub seq: u64,
    /// Its id, by which its body is read.
    #[bilrost(2)]
    pub id: MessageId,
    /// The receipt, with which the consumer acks the message. Receipts only grow, so it can also
    /// serve as a fencing token.
    #[bilrost(3)]
    pub receipt: DeliveryNumber,
    /// When the lease ends.
    #[bilrost(4)]
    pub deadline: TimestampMs,
    /// Its delivery attempts, including this one.
    #[bilrost(5)]
    pub attempts: DeliveryAttempts,
}

impl RunItem for LeasedMessage {
    fn successor(self) -> Self {
        Self {
            seq: self.seq.saturating_add(1),
            id: self.id.plus(1),
            receipt: self.receipt.plus(1),
            ..self
        }
    }
}

impl RunItem for Option<Refusal> {
    fn successor(self) -> Self {
        self
    }
}

/// What a producer learns about its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct Accepted {
    #[bilrost(1)]
    pub(crate) id: MessageId,
    /// See [`MessageRow::sequence`].
    #[bilrost(2)]
    pub(crate) sequence: u64,
    #[bilrost(3)]
    pub(crate) sent: TimestampMs,
}

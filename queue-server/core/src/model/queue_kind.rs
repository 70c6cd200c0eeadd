//! The kinds of queues.
//!
//! Each subscription of a topic has a queue of its own, which buffers its copies of the published
//! messages. From there they are *pushed* to a URL, or *forwarded* to another queue. Such a queue
//! also records since when its deliveries fail.

/// What a queue is used for. The kind is not stored, but derived from the queue's subscription.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum QueueKind {
    /// It has a name, and clients send and receive.
    #[default]
    Named,
    /// It stores a subscription's copies until they are pushed.
    Pushed {
        /// Failed pushes after which a message is given up.
        max_attempts: u32,
    },
    /// It stores a subscription's copies until they are forwarded to a queue.
    Forwarded,
    /// It stores no messages, only the counters and deduplication ids of the topic with its id.
    Topic,
}

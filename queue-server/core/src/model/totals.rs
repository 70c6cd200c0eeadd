//! The cumulative counters of a queue, for its status and its metrics.

/// Defines the totals, and how those of two queues are added.
macro_rules! totals {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Totals since a queue was created. Units: messages.
        ///
        /// Invariant: `sent + arrived + rewound` = visible + leased + delayed + half + `acked` +
        /// `expired` + `purged` + `dead_lettered` + `half_rolled_back` +
        /// `forwarded` + `given_up` + `redriven`. For a queue that is being migrated here, messages
        /// that have not arrived yet are missing from the right side of the equation. Retained
        /// messages are not migrated, and count as acked.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
        pub struct QueueTotals {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl QueueTotals {
            pub(crate) const fn plus(&self, other: &Self) -> Self {
                Self { $($name: self.$name.saturating_add(other.$name),)* }
            }
        }
    };
}

totals! {
    /// Sent by producers, including delayed ones. For the queue of a subscription, these are its
    /// copies of published messages.
    sent,
    /// Came from other queues as dead letters, forwarded or redriven messages.
    arrived,
    /// Deliveries.
    received,
    /// Deliveries that were not a message's first in this queue.
    redelivered,
    /// Acked by consumers.
    acked,
    /// Outlived the retention.
    expired,
    /// Dropped by a purge, or deleted by their ids.
    purged,
    /// Moved to the dead-letter queue.
    dead_lettered,
    /// Size of the bodies that were sent. Units: bytes.
    sent_bytes,
    /// Sent as half messages. They count as sent, too.
    half_sent,
    /// Half messages that were committed.
    half_committed,
    /// Half messages that were rolled back.
    half_rolled_back,
    /// Commits that came after a rollback, and rollbacks after a commit. They were refused.
    conflicting_decisions,
    /// Acked messages that a rewind made visible again.
    rewound,
    /// Moved to the queue of their subscription's endpoint.
    forwarded,
    /// Dropped by a subscription that could not deliver them, or lost in transit to a recovered shard.
    given_up,
    /// Moved by a redrive, or by their ids.
    redriven,
    /// FIFO sequence numbers that no message has got, because a restore or a recovery has skipped them.
    skipped_sequences,
}

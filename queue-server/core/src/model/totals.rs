//! The cumulative counters of a queue, for its status and its metrics.

use crate::model::departure::Departure;

/// Defines the totals, and how those of two queues are added.
macro_rules! totals {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Totals since a queue was created. Units: messages.
        ///
        /// Invariant: [`Self::entered`] = the stored messages + [`Self::left`] for all reasons. Messages that
        /// a migration has yet to bring count as stored. Those that are retained for a rewind have left.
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
    /// Dropped by a purge.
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
    rolled_back,
    /// Commits that came after a rollback, and rollbacks after a commit. They were refused.
    conflicting_decisions,
    /// Acked messages that a rewind made visible again.
    rewound,
    /// Moved to the queue of their subscription's endpoint.
    forwarded,
    /// Dropped by a subscription that could not deliver them.
    given_up,
    /// Moved by a redrive, or by their ids.
    redriven,
    /// FIFO sequence numbers that no message has got, because a restore or a recovery has skipped them.
    skipped_sequences,
    /// Deleted by an operator.
    deleted,
    /// Replaced by newer messages with their unique keys.
    replaced,
    /// Lost in the recovery of a shard.
    lost,
}

impl QueueTotals {
    /// The messages that have come into the queue.
    #[must_use]
    pub const fn entered(&self) -> u64 {
        self.sent.saturating_add(self.arrived).saturating_add(self.rewound)
    }

    /// The messages that have left the queue for this reason.
    #[must_use]
    pub const fn left(mut self, reason: Departure) -> u64 {
        *self.left_mut(reason)
    }

    pub(crate) const fn left_mut(&mut self, reason: Departure) -> &mut u64 {
        match reason {
            Departure::Acked => &mut self.acked,
            Departure::Forwarded => &mut self.forwarded,
            Departure::DeadLettered => &mut self.dead_lettered,
            Departure::Redriven => &mut self.redriven,
            Departure::Expired => &mut self.expired,
            Departure::GivenUp => &mut self.given_up,
            Departure::Purged => &mut self.purged,
            Departure::Deleted => &mut self.deleted,
            Departure::Replaced => &mut self.replaced,
            Departure::RolledBack => &mut self.rolled_back,
            Departure::Lost => &mut self.lost,
        }
    }
}

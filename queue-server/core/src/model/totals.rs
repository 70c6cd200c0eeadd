//! The cumulative counters of a queue, for its status and its metrics.

use crate::limits::MAX_MIGRATED_TOTAL;
use crate::model::departure::Departure;

/// Defines the totals, and how those of two queues are added.
macro_rules! totals {
    ($($(#[$doc:meta])* $tag:literal => $name:ident,)*) => {
        /// Totals since a queue was created. Units: messages.
        ///
        /// Invariant: [`Self::entered`] = the stored messages + [`Self::left`] for all reasons.
        /// Messages that a migration has yet to bring count as stored. Those that are retained for
        /// a rewind have left.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
        pub struct QueueTotals {
            $($(#[$doc])* #[bilrost($tag)] pub $name: u64,)*
        }

        impl QueueTotals {
            const fn saturating_add(&self, other: &Self) -> Self {
                Self { $($name: self.$name.saturating_add(other.$name),)* }
            }

            fn clamp_each(&self, max: u64) -> Self {
                Self { $($name: self.$name.min(max),)* }
            }
        }
    };
}

totals! {
    /// Sent by producers, including delayed ones. For the queue of a subscription, these are its
    /// copies of published messages.
    1 => sent,
    /// Came from other queues as dead letters, forwarded or redriven messages.
    2 => arrived,
    /// Deliveries.
    3 => received,
    /// Deliveries that were not a message's first in this queue.
    4 => redelivered,
    /// Acked by consumers.
    5 => acked,
    /// Outlived the retention.
    6 => expired,
    /// Dropped by a purge.
    7 => purged,
    /// Moved to the dead-letter queue.
    8 => dead_lettered,
    /// Size of the bodies that were sent. Units: bytes.
    9 => sent_bytes,
    /// Sent as half messages. They count as sent, too.
    10 => half_sent,
    /// Half messages that were committed.
    11 => half_committed,
    /// Half messages that were rolled back.
    12 => rolled_back,
    /// Commits that came after a rollback, and rollbacks after a commit. They were refused.
    13 => conflicting_decisions,
    /// Acked messages that a rewind made visible again.
    14 => rewound,
    /// Moved to the queue of their subscription's endpoint.
    15 => forwarded,
    /// Dropped by a subscription that could not deliver them.
    16 => given_up,
    /// Moved by a redrive, or by their ids.
    17 => redriven,
    /// FIFO sequence numbers that no message has got, because a restore or a recovery has skipped
    /// them.
    18 => skipped_sequences,
    /// Deleted by an operator.
    19 => deleted,
    /// Replaced by newer messages with their unique keys.
    20 => replaced,
    /// Lost in the recovery of a shard.
    21 => lost,
}

impl QueueTotals {
    /// Adds the totals that a migration brings. A record from another shard may contain any number,
    /// so the sums are clamped. After that, they are safe to use with `Count`.
    pub(crate) fn add_migrated(&mut self, source: &Self) {
        let sum = self.saturating_add(source);

        // The skipped sequence numbers follow from the time, and must never go back. They always
        // saturate.
        let skipped_sequences = sum.skipped_sequences;
        *self = Self { skipped_sequences, ..sum.clamp_each(MAX_MIGRATED_TOTAL) };
    }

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

#[cfg(test)]
mod tests {
    use super::{Departure, MAX_MIGRATED_TOTAL, QueueTotals};

    #[test]
    fn migrated_totals_are_added_and_clamped() {
        let cases =
            [(5, 7), (MAX_MIGRATED_TOTAL, MAX_MIGRATED_TOTAL), (u64::MAX, MAX_MIGRATED_TOTAL)];
        for (sent, expected) in cases {
            let mut totals = QueueTotals { sent: 2, ..QueueTotals::default() };
            totals.add_migrated(&QueueTotals { sent, ..QueueTotals::default() });
            assert_eq!(totals.sent, expected, "the source has sent {sent}");
        }
    }

    #[test]
    fn the_largest_migrated_totals_leave_room_to_count() {
        let mut source = QueueTotals {
            sent: u64::MAX,
            arrived: u64::MAX,
            rewound: u64::MAX,
            skipped_sequences: u64::MAX,
            ..QueueTotals::default()
        };
        for reason in Departure::ALL {
            *source.left_mut(reason) = u64::MAX;
        }

        let mut totals = QueueTotals::default();
        totals.add_migrated(&source);
        totals.add_migrated(&source);

        let left = Departure::ALL.map(|reason| totals.left(reason));
        let sum = left.into_iter().fold(totals.entered(), u64::saturating_add);
        assert!(sum < u64::MAX / 2, "the books add up to {sum}");
        assert_eq!(totals.skipped_sequences, u64::MAX);
    }
}

//! The ways in which a message can leave a queue. See `queue::books`.

/// Why a message has left its queue, or its subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Departure {
    /// A consumer has acknowledged it, or a subscriber has accepted its push.
    Acked,
    /// It has moved from a subscription to the subscribed queue.
    Forwarded,
    /// It has moved to the dead-letter queue.
    DeadLettered,
    /// A redrive has moved it, or an operator by its id.
    Redriven,
    /// It has outlived the retention.
    Expired,
    /// A subscription without a dead-letter queue could not deliver it.
    GivenUp,
    /// Its queue was purged.
    Purged,
    /// An operator has deleted it, by its id or by a filter.
    Deleted,
    /// A newer message with its unique key has taken its place.
    Replaced,
    /// It was a half message, and was rolled back.
    RolledBack,
    /// A shard was recovered without its majority, and the message cannot be accounted for.
    Lost,
}

impl Departure {
    /// All reasons, in the order in which they are shown.
    pub const ALL: [Self; 11] = [
        Self::Acked,
        Self::Forwarded,
        Self::DeadLettered,
        Self::Redriven,
        Self::Expired,
        Self::GivenUp,
        Self::Purged,
        Self::Deleted,
        Self::Replaced,
        Self::RolledBack,
        Self::Lost,
    ];

    /// Its name in the metrics, the API and the guides.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Acked => "acked",
            Self::Forwarded => "forwarded",
            Self::DeadLettered => "dead_lettered",
            Self::Redriven => "redriven",
            Self::Expired => "expired",
            Self::GivenUp => "given_up",
            Self::Purged => "purged",
            Self::Deleted => "deleted",
            Self::Replaced => "replaced",
            Self::RolledBack => "rolled_back",
            Self::Lost => "lost",
        }
    }

    /// Whether the message is gone although no consumer has processed it.
    #[must_use]
    pub const fn destroys_message(self) -> bool {
        !matches!(self, Self::Acked | Self::Forwarded | Self::DeadLettered | Self::Redriven)
    }
}

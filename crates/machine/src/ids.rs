//! Types for times, log positions, groups and message bodies, so that they cannot be mixed up.

/// A time in milliseconds since the Unix epoch, taken from log entries. Within a group it never
/// decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimestampMs(pub u64);

crate::newtype!(TimestampMs(u64));

impl TimestampMs {
    /// This time plus `ms`. Saturates.
    #[must_use]
    pub const fn plus(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// This time minus `ms`. Saturates.
    #[must_use]
    pub const fn minus(self, ms: u64) -> Self {
        Self(self.0.saturating_sub(ms))
    }

    /// Milliseconds from `earlier` to this time; 0 if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The version of the formats that a release can read: commands, rows, records and messages.
///
/// Each group has a level too, which all of its members support. It rises when the last member is
/// upgraded. A new command or row format is used only after the group has reached the level that
/// introduced it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(pub u32);

crate::newtype!(FeatureLevel(u32));

impl FeatureLevel {
    /// The level of a new group.
    pub const FIRST: Self = Self(1);
    /// The highest level that this build supports.
    pub const LATEST: Self = Self(1);
}

/// The index of an entry in a group's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogIndex(pub u64);

crate::newtype!(LogIndex(u64));

/// A Raft group of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u32);

crate::newtype!(GroupId(u32));

impl GroupId {
    /// The directory: the group that maps queue names to the groups that hold the queues.
    pub const DIRECTORY: Self = Self(0);
    /// Outbox target for records that leave the cluster. The leader of the source group delivers
    /// them.
    pub const OUTSIDE: Self = Self(u32::MAX);
}

/// An ordered stream of outbox records, which are the messages that one group sends to another.
///
/// Each stream has its own sequence numbers, so a record that the target rejects delays only its
/// own stream. The sending state machine decides which records share a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OutboxStream(pub u16);

crate::newtype!(OutboxStream(u16));

/// A stream and the remote group at its other end. In an outbox, that group is the target of the
/// records. In an inbox, it is their source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, bilrost::Message)]
pub struct Destination {
    /// The other group.
    pub group: GroupId,
    /// The stream between the two groups.
    pub stream: OutboxStream,
}

crate::layout!(struct Destination { group, stream });

impl From<GroupId> for Destination {
    /// The default stream to `group`.
    fn from(group: GroupId) -> Self {
        Self { group, stream: OutboxStream::default() }
    }
}

/// Identifies a message body within its group. The state machine chooses the number and never
/// reuses it for other bytes. Where the bytes are stored is not part of the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BodyRef(pub u64);

crate::newtype!(BodyRef(u64));

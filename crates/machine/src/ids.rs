//! Types for times, log positions, shards and message bodies, so that they cannot be mixed up.

/// A time in milliseconds since the Unix epoch, taken from log entries. Within a shard it never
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

/// The version of all formats: of data directories, backups, and the messages between
/// nodes. A build refuses every other version before it reads or changes anything.
///
/// Until the first release is tagged, raise it with each change of a format or of what `apply`
/// does; see `tests/data/README.md`. After that it stays, and formats grow by [`FeatureLevel`]s.
pub const FORMAT_VERSION: u8 = 18;

/// The first file that a node writes into its data directory.
pub const IDENTITY_FILE: &str = "IDENTITY";

/// The [`FORMAT_VERSION`] of a data directory, from the text of its [`IDENTITY_FILE`]. Returns
/// `None` if the text names none.
#[must_use]
pub fn format_version_of(identity: &str) -> Option<u8> {
    if identity.starts_with("feature-level ") {
        return Some(1);
    }
    identity.lines().next()?.strip_prefix("format-version ")?.parse().ok()
}

/// The version of the formats and of the behaviour of all state machines.
///
/// A release supports all levels up to [`Self::LATEST`]. A cluster has one level, which rises when
/// its last node is upgraded. A new field, command, limit or rule of `apply` is used only from the
/// level that introduced it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(pub u32);

crate::newtype!(FeatureLevel(u32));

impl FeatureLevel {
    /// The level of a new shard.
    pub const FIRST: Self = Self(1);
    /// The highest level that this build supports.
    pub const LATEST: Self = Self(1);
}

/// The index of an entry in a shard's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogIndex(pub u64);

crate::newtype!(LogIndex(u64));

/// A shard of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u32);

crate::newtype!(ShardId(u32));

impl ShardId {
    /// The directory: the shard that every node has. It lists the other shards, and its state
    /// machine maps names to them.
    pub const DIRECTORY: Self = Self(0);
    /// Outbox target for records that leave the cluster. The leader of the source shard delivers
    /// them.
    pub const OUTSIDE: Self = Self(u32::MAX);
}

/// An ordered stream of outbox records, which are the messages that one shard sends to another.
///
/// Each stream has its own sequence numbers, so a record that the target rejects delays only its
/// own stream. The sending state machine decides which records share a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OutboxStream(pub u16);

crate::newtype!(OutboxStream(u16));

/// A stream and the remote shard at its other end. In an outbox, that shard is the target of the
/// records. In an inbox, it is their source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, bilrost::Message)]
pub struct Destination {
    /// The other shard.
    #[bilrost(1)]
    pub shard: ShardId,
    /// The stream between the two shards.
    #[bilrost(2)]
    pub stream: OutboxStream,
}

crate::layout!(struct Destination { shard, stream });

impl From<ShardId> for Destination {
    /// The default stream to `shard`.
    fn from(shard: ShardId) -> Self {
        Self { shard, stream: OutboxStream::default() }
    }
}

/// Identifies a message body within its shard. The state machine chooses the number and never
/// reuses it for other bytes. Where the bytes are stored is not part of the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BodyRef(pub u64);

crate::newtype!(BodyRef(u64));

//! The payload of a log entry: a batch of commands with one timestamp.
//!
//! ```text
//!  version u8 = 1 | timestamp_ms u64 | seed u64 | count u16 | count x { request id | command }
//!  request id:  0 u64                                             without a session
//!               session u64 | sequence u64 | owner u64 | digest u64
//!  command:     kind u8 | length u32 | bytes
//! ```
//! Integers are big-endian. A golden test fixes the bytes; a change needs a new version.

use bytes::Bytes;

use crate::Layout;
use crate::Tagged;
use crate::count::Count as _;
use crate::ids::{Destination, FeatureLevel, OutboxStream, ShardId, TimestampMs};
use crate::layout::{DecodeError, Reader, Writer};
use crate::limits::{ENTRY_SOFT_LIMIT_BYTES, MAX_COMMANDS_PER_ENTRY, MAX_OUTBOX_BATCH_RECORDS};
use crate::topology::Unit;

const VERSION: u8 = 1;
const KIND_SYSTEM: u8 = 0;
const KIND_MACHINE: u8 = 1;
/// Version, timestamp, seed and count.
const HEADER_BYTES: usize = 1 + 8 + 8 + 2;
/// Kind and length.
const COMMAND_HEADER_BYTES: usize = 1 + 4;

/// Identifies a request. A repeated request gets the reply of the first one, and is not applied
/// again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId {
    /// A session that was opened with [`SystemCommand::OpenSession`]. 0 means no session, so that
    /// the command is applied each time that it is sent.
    pub session: u64,
    /// The number of the request in its session, from 1. Requests can arrive out of order, as long
    /// as they stay within [`crate::limits::SESSION_WINDOW`].
    pub sequence: u64,
    /// The authenticated caller that opened the session. Other callers cannot use it.
    pub owner: u64,
    /// A digest of the request. A repeat with another digest is rejected.
    pub digest: u64,
}

impl RequestId {
    /// No request id, and so no check for duplicates. It is for commands that have ids of their
    /// own, such as transfers, or that can safely be applied twice.
    pub const NONE: Self = Self { session: 0, sequence: 0, owner: 0, digest: 0 };
    const MAX_BYTES: usize = 4 * 8;

    const fn encoded_bytes(&self) -> usize {
        if self.session == 0 { 8 } else { Self::MAX_BYTES }
    }
}

/// Written by hand, because most commands have no session and need only 8 bytes.
impl Layout for RequestId {
    fn encode(&self, out: &mut Writer) {
        out.u64(self.session);
        if self.session != 0 {
            out.u64(self.sequence);
            out.u64(self.owner);
            out.u64(self.digest);
        }
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let session = input.u64()?;
        if session == 0 {
            return Ok(Self::NONE);
        }
        Ok(Self { session, sequence: input.u64()?, owner: input.u64()?, digest: input.u64()? })
    }
}

/// A command in an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// A command that the [`crate::Host`] handles itself, for sessions, the outbox, the feature
    /// level, the topology or the time.
    System(SystemCommand),
    /// An encoded command of the state machine.
    Machine(Bytes),
}

/// Commands that every shard understands, with any state machine.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum SystemCommand {
    /// Opens a session. The reply is its id, a u64.
    #[bilrost(tag(0), message)]
    OpenSession {
        /// Random bits from the leader, so that other callers cannot guess the id. Not 0.
        #[bilrost(1)]
        id: u64,
        /// The caller that can use the session.
        #[bilrost(2)]
        owner: u64,
    },
    /// Delivers records from the outbox of another shard. The reply is a [`crate::DeliveryReply`].
    #[bilrost(tag(1), message)]
    Deliver {
        /// The shard that sends the records.
        #[bilrost(1)]
        source: ShardId,
        /// The stream to which the records belong.
        #[bilrost(2)]
        stream: OutboxStream,
        /// The outbox incarnation of the source, which rises each time that the source is
        /// recovered. If it is lower than in an earlier delivery, the records were applied before,
        /// and are only acknowledged. If it is higher, they are new, whatever their numbers.
        #[bilrost(3)]
        incarnation: u64,
        /// Sequence number of the first record.
        #[bilrost(4)]
        first: u64,
        /// Consecutive records.
        #[bilrost(5)]
        records: Vec<Bytes>,
    },
    /// Deletes the outbox records that `target` has applied.
    #[bilrost(tag(2), message)]
    Acknowledge {
        /// The target of the records.
        #[bilrost(1)]
        target: Destination,
        /// Sequence number of the last applied record.
        #[bilrost(2)]
        upto: u64,
    },
    /// Raises the shard's feature level to that of the cluster, which all nodes support.
    #[bilrost(tag(3), message)]
    SetFeatureLevel {
        /// The new level.
        #[bilrost(1)]
        level: FeatureLevel,
    },
    /// Adds shards to the [`crate::Topology`], unless another command has added `first` already.
    /// The reply is whether it did, a bool.
    #[bilrost(tag(4), message)]
    AddUnits {
        /// The first new shard.
        #[bilrost(1)]
        first: ShardId,
        /// The same for all units of a cluster.
        #[bilrost(2)]
        shards_per_unit: u32,
        /// The new units.
        #[bilrost(3)]
        units: Vec<Unit>,
    },
    /// Records the zone of a node in the [`crate::Topology`].
    #[bilrost(tag(5), message)]
    SetZone {
        /// The node.
        #[bilrost(1)]
        node: u64,
        /// Empty for a node without a zone, or one that has left.
        #[bilrost(2)]
        zone: String,
    },
    /// Only records the time of its entry. It shows that an idle shard was running then.
    #[bilrost(tag(6), message)]
    KeepAlive {},
    /// Suspends expiry after a jump of the time; see [`crate::TimeEvent::Jumped`].
    #[bilrost(tag(7), message)]
    SuspendExpiry {
        /// The time after the jump.
        #[bilrost(1)]
        time: TimestampMs,
    },
    /// See [`crate::TimeEvent::Accepted`]. It does nothing unless `epoch` is new to the shard.
    #[bilrost(tag(8), message)]
    AcceptTime {
        /// How often an operator has accepted a time.
        #[bilrost(1)]
        epoch: u64,
        /// The true time, if that of the shard is far ahead of it.
        #[bilrost(2)]
        set_back_to: Option<TimestampMs>,
    },
    /// The shard has lost its majority, and continues with the log of one member.
    #[bilrost(tag(9), message)]
    Recovered {
        /// See [`crate::Resumption::shard_count`].
        #[bilrost(1)]
        shard_count: u32,
    },
    /// Makes a recovered shard accept commands again.
    #[bilrost(tag(10), message)]
    Unlock {},
    /// Ends the suspension of a restored shard. It is proposed by `tercet cluster release`.
    #[bilrost(tag(11), message)]
    Activate {},
}

crate::tagged_enum!(SystemCommand::SetFeatureLevel { level });
impl Tagged for SystemCommand {
    fn is_valid(&self) -> bool {
        match self {
            Self::Deliver { records, .. } => records.len() <= MAX_OUTBOX_BATCH_RECORDS,
            _ => true,
        }
    }
}

/// A command whose bytes wait to be copied into an entry.
#[derive(Debug)]
struct EncodedCommand {
    request: RequestId,
    kind: u8,
    bytes: Bytes,
}

/// Collects commands for an entry.
#[derive(Debug, Default)]
pub struct EntryWriter {
    /// They are copied into the entry only in [`Self::finish`], where its size is known, so the
    /// buffer never has to grow.
    commands: Vec<EncodedCommand>,
    /// Encoded size of `commands`.
    bytes: usize,
}

impl EntryWriter {
    /// Adds a command.
    pub fn push(&mut self, request: RequestId, command: &Command) {
        let (kind, bytes) = match command {
            Command::System(system) => (KIND_SYSTEM, system.to_bytes()),
            Command::Machine(bytes) => (KIND_MACHINE, bytes.clone()),
        };

        let header_bytes = request.encoded_bytes().plus(COMMAND_HEADER_BYTES);
        self.bytes.increase(header_bytes.plus(bytes.len()));
        self.commands.push(EncodedCommand { request, kind, bytes });
    }

    /// Whether a command of `bytes` fits into this entry. An empty entry takes any command.
    #[must_use]
    pub fn has_room(&self, bytes: usize) -> bool {
        const MAX_HEADER_BYTES: usize = RequestId::MAX_BYTES + COMMAND_HEADER_BYTES;

        if self.commands.is_empty() {
            return true;
        }
        let new_size = self.size_bytes().plus(MAX_HEADER_BYTES).saturating_add(bytes);
        self.commands.len() < MAX_COMMANDS_PER_ENTRY && new_size <= ENTRY_SOFT_LIMIT_BYTES
    }

    /// The size of the entry with the commands so far.
    #[must_use]
    pub const fn size_bytes(&self) -> usize {
        HEADER_BYTES.saturating_add(self.bytes)
    }

    /// Encodes the entry. The leader sets the time and the seed.
    #[must_use]
    pub fn finish(self, now: TimestampMs, seed: u64) -> Bytes {
        let mut out = Writer::with_capacity(self.size_bytes());
        out.u8(VERSION);
        out.u64(now.0);
        out.u64(seed);
        // If the count does not fit, `u16::MAX` is written, which the decoder rejects.
        out.u16(u16::try_from(self.commands.len()).unwrap_or(u16::MAX));

        for EncodedCommand { request, kind, bytes } in &self.commands {
            request.encode(&mut out);
            out.u8(*kind);
            out.bytes(bytes);
        }
        out.finish()
    }
}

/// A decoded entry. Its commands are slices of the entry's bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryView {
    /// The leader's time. If the previous entry has a later time, the host uses that instead.
    pub timestamp: TimestampMs,
    /// Random bits from which the seed of each command is derived.
    pub seed: u64,
    /// The commands in order.
    pub commands: Vec<(RequestId, Command)>,
}

impl EntryView {
    /// Decodes an entry. Errors: it is damaged, or was written by a newer release.
    pub fn decode(entry: Bytes) -> Result<Self, DecodeError> {
        let mut input = Reader::new(entry);
        let version = input.u8()?;
        if version != VERSION {
            return Err(DecodeError::Unknown { what: "entry version", tag: version });
        }

        let timestamp = TimestampMs(input.u64()?);
        let seed = input.u64()?;
        let count = usize::from(input.u16()?);
        if count > MAX_COMMANDS_PER_ENTRY {
            return Err(DecodeError::Invalid("number of commands"));
        }

        let mut commands = Vec::with_capacity(count);
        for _ in 0..count {
            let request = RequestId::decode(&mut input)?;
            let kind = input.u8()?;
            let bytes = input.bytes()?;
            let command = match kind {
                KIND_SYSTEM => Command::System(SystemCommand::from_bytes(&bytes)?),
                KIND_MACHINE => Command::Machine(bytes),
                tag => return Err(DecodeError::Unknown { what: "command kind", tag }),
            };
            commands.push((request, command));
        }

        input.end()?;
        Ok(Self { timestamp, seed, commands })
    }
}

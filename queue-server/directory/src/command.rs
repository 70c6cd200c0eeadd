//! The commands and replies of the directory: the state machine that records which
//! shard contains each queue and topic, and which key pairs exist (see `machine`).

use tercet_machine::{ShardId, Tagged};
use tercet_queue_core::{NameKind, QueueLocation};

use crate::data_keys::WrappedKeys;
use crate::key_pairs::{KeyCommand, KeyRefusal};
use crate::limits::{MAX_DATA_KEYS_COMMAND_BYTES, MAX_DIRECTORY_COMMAND_BYTES};
use crate::quotas::Quota;

/// Maximum number of shards that a command may list.
const MAX_SHARDS: usize = tercet_machine::limits::MAX_SHARDS as usize;

/// The permission to create a queue or topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Message)]
pub struct Assignment {
    /// Where it may be created.
    #[bilrost(1)]
    pub location: QueueLocation,
    /// The fencing token for the create. It is valid only in that shard, and until the shard has
    /// told the directory that the name is unused.
    #[bilrost(2)]
    pub token: u64,
}

/// Looks up the location of a name, and assigns one if it has none. The name is freed again unless
/// its queue or topic exists [`crate::limits::NAME_CHECK_DELAY_MS`] later.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct AssignLocation {
    /// What the name belongs to.
    #[bilrost(1)]
    pub kind: NameKind,
    /// The name of the queue or topic.
    #[bilrost(2)]
    pub name: String,
    /// The shards to choose from. The one with the fewest names is chosen.
    #[bilrost(3)]
    pub shards: Vec<ShardId>,
    /// The name of a related queue, such as the dead-letter queue. If that queue has a location,
    /// its shard is chosen. May be empty.
    #[bilrost(4)]
    pub colocate_with: String,
}

/// Why the directory refuses a command. [`KeyRefusal`] uses the numbers 4 to 8, and 16.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub enum DirectoryRefusal {
    /// The name is invalid.
    NameInvalid = 1,
    /// There is no shard to choose from.
    NoShard = 2,
    /// The directory contains too many names.
    DirectoryFull = 3,
    /// A quota allows no further queue.
    QuotaExceeded = 9,
    /// The team of the name has as many names as are free.
    ShareExceeded = 10,
    /// The pattern of a quota is invalid, or there are too many quotas.
    QuotaInvalid = 11,
    /// No quota has this pattern.
    QuotaMissing = 12,
    /// The command is larger than any valid one.
    CommandTooLarge = 13,
    /// The data keys are no longer those that the command was made from.
    DataKeysChanged = 14,
    /// The limit on data keys is reached.
    TooManyDataKeys = 15,
}

bilrost::empty_state_via_for_overwrite!(DirectoryRefusal);

/// A command for the directory.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum DirectoryCommand {
    /// Reply: `Location`.
    #[bilrost(1)]
    AssignLocation(AssignLocation),
    /// Asks the shards about the names that may be unused. The leader proposes it. Reply: `Ticked`.
    #[bilrost(tag(7), message)]
    Tick,
    /// Manages key pairs. Reply: `KeyDone`.
    #[bilrost(8)]
    Key(KeyCommand),
    /// Creates or replaces a quota. Reply: `Done`. Refuses: `QuotaInvalid`.
    #[bilrost(9)]
    SetQuota(Quota),
    /// Deletes the quota with this pattern. Reply: `Done`. Refuses: `QuotaMissing`.
    #[bilrost(10)]
    DeleteQuota(String),
    /// Reports that a name has no queue, so that quotas do not count it until it is freed. Reply:
    /// `Done`.
    #[bilrost(tag(11), message)]
    ReportUnused {
        /// The name.
        #[bilrost(1)]
        name: String,
        /// The fencing token that the name had before the queue was found missing. The report is
        /// ignored if the name has been assigned again since.
        #[bilrost(2)]
        token: u64,
    },
    /// Replaces the stored data keys, to wrap them again or to add some. Its `revision` must equal
    /// the stored one. Reply: `Done`. Refuses: `DataKeysChanged`, `TooManyDataKeys`.
    #[bilrost(12)]
    SetDataKeys(WrappedKeys),
    /// Stores what the policy of a queue or topic denies to calls without TLS, so that each node
    /// can check it. Reply: `Done`.
    #[bilrost(tag(13), message)]
    RequireTls {
        /// What the name belongs to.
        #[bilrost(1)]
        kind: NameKind,
        /// The name.
        #[bilrost(2)]
        name: String,
        /// A bit set of [`crate::Permission`]s.
        #[bilrost(tag(3), encoding(varint))]
        permissions: u8,
    },
}

impl DirectoryCommand {
    /// Checks the encoded size of the command, before any work is done on it. Refuses:
    /// `CommandTooLarge`.
    pub fn check_size(&self) -> Result<(), DirectoryRefusal> {
        let max_bytes = match self {
            Self::SetDataKeys(_) => MAX_DATA_KEYS_COMMAND_BYTES,
            _ => MAX_DIRECTORY_COMMAND_BYTES,
        };
        if bilrost::Message::encoded_len(self) > max_bytes {
            return Err(DirectoryRefusal::CommandTooLarge);
        }
        Ok(())
    }
}

tercet_machine::tagged_enum!(DirectoryCommand::Tick);
impl Tagged for DirectoryCommand {
    fn is_valid(&self) -> bool {
        match self {
            Self::AssignLocation(assign) => assign.shards.len() <= MAX_SHARDS,
            _ => true,
        }
    }
}

/// The reply of the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Oneof)]
pub enum DirectoryReply {
    /// The location of a name.
    #[bilrost(tag(1), encoding(tercet_machine::Nested))]
    Location(Result<Assignment, DirectoryRefusal>),
    /// The result of a key command.
    #[bilrost(tag(2), encoding(tercet_machine::Nested))]
    KeyDone(Result<(), KeyRefusal>),
    /// The tick was applied.
    #[bilrost(tag(4), message)]
    Ticked,
    /// The result of a command that returns nothing, or the refusal of one that is too large.
    #[bilrost(tag(5), encoding(tercet_machine::Nested))]
    Done(Result<(), DirectoryRefusal>),
}

tercet_machine::tagged_enum!(DirectoryReply::Ticked);
impl Tagged for DirectoryReply {}

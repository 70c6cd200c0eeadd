//! The types with which openraft is instantiated. Their binary formats are in [`crate::codec`].

use bytes::Bytes;
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::impls::{BasicNode, leader_id_adv::LeaderId};
use openraft::raft::responder::Responder;
use openraft::{EntryPayload, OptionalSend, RaftTypeConfig};

use tercet_machine::Answer;

use crate::raft_runtime::Runtime;

/// The encoded commands of a log entry. `tercet_machine::EntryView` decodes them.
#[derive(Clone, Default)]
pub(crate) struct Payload {
    bytes: Bytes,
    /// A cached copy of the entry's encoded header, with its checksum and log id (see
    /// [`crate::codec::Frame`]). Empty if the entry has not been encoded yet.
    head: Bytes,
}

impl Payload {
    /// Commands that have not been encoded as an entry yet.
    pub(crate) const fn new(bytes: Bytes) -> Self {
        Self { bytes, head: Bytes::new() }
    }

    /// Commands with the encoded header of their entry, so that the checksum is computed only once.
    pub(crate) const fn framed(head: Bytes, bytes: Bytes) -> Self {
        Self { bytes, head }
    }

    /// The commands.
    pub(crate) const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The encoded header of the entry. Empty if the entry has not been encoded yet.
    pub(crate) const fn head(&self) -> &Bytes {
        &self.head
    }
}

/// Compares only the commands, because the head is a cache.
impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Payload {}

impl std::fmt::Debug for Payload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Payload({} bytes)", self.bytes.len())
    }
}

impl std::fmt::Display for Payload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}

/// The result of applying an entry: one answer for each command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Answers(pub Vec<Answer>);

/// Receives the result of a proposed entry. The result comes from the apply loop, or from Raft if
/// Raft refuses the entry.
pub(crate) struct WriteCallback<T>(Box<dyn FnOnce(T) + Send>);

impl<T> WriteCallback<T> {
    /// `call` runs once, or is dropped if the replica stops.
    pub(crate) fn new(call: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(call))
    }
}

impl<C: RaftTypeConfig, T: OptionalSend + 'static> Responder<C, T> for WriteCallback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

/// The type configuration of openraft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Config;

impl RaftTypeConfig for Config {
    type D = Payload;
    type R = Answers;
    type NodeId = u64;
    type Node = BasicNode;
    type Term = u64;
    type LeaderId = LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = openraft::Membership<u64, BasicNode>;
    type MembershipEdit = openraft::ChangeMembers<u64, BasicNode>;
    type Payload = EntryPayload<Payload, Self::Membership>;
    type Entry = openraft::Entry<LeaderId<u64, u64>, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = WriteCallback<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(crate) type Entry = EntryOf<Config>;
pub(crate) type LogId = LogIdOf<Config>;
pub(crate) type Vote = VoteOf<Config>;
pub(crate) type StoredMembership = StoredMembershipOf<Config>;
pub(crate) type SnapshotMeta = SnapshotMetaOf<Config>;
pub(crate) type Snapshot<Data> = SnapshotOf<Config, Data>;

/// Whether two entries can be in one log. There, the order of the ids is the order of their indexes.
pub(crate) fn can_share_log(first: LogId, second: LogId) -> bool {
    first.cmp(&second) == first.index.cmp(&second.index)
}

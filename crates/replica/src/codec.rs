//! The binary format of what Raft stores and sends: votes, log ids, memberships and entries. Golden
//! tests fix the bytes.
//!
//! ```text
//!  frame of an entry:  crc32 u32 | term u64 | node u64 | index u64 | kind u8 | payload
//!  kind:               0 blank, 1 commands (`tercet_machine::EntryView`), 2 membership
//! ```
//! A frame is an encoded entry with its checksum. The leader computes the checksum once, from the
//! bytes that it writes to its log. Followers receive the same frame and store it, so every replica
//! checks its data against the leader's checksum.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::entry::RaftEntry as _;
use openraft::impls::{BasicNode, leader_id_adv::LeaderId};
use openraft::{EntryPayload, Membership};
use tercet_machine::{DecodeError, Layout, Reader, Writer};

use crate::limits::{MAX_MEMBERS, MAX_NODE_ADDRESS_BYTES};
use crate::raft_types::{Entry, LogId, Payload, SnapshotMeta, StoredMembership, Vote};

const BLANK: u8 = 0;
const COMMANDS: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Bytes of a frame before its payload: checksum, term, node, index and kind.
pub(crate) const FRAME_HEADER_BYTES: usize = CHECKSUM_BYTES + 8 + 8 + 8 + 1;
/// A frame begins with its checksum.
pub(crate) const CHECKSUM_BYTES: usize = 4;

/// An encoded record in two parts, so that large payloads are not copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    /// The checksum and everything else before the payload.
    pub head: Bytes,
    /// The commands or the membership of an entry. Empty if the whole record is in `head`.
    pub payload: Bytes,
}

impl Frame {
    /// The frame of an entry. If the entry has a cached frame, the checksum is not computed again.
    pub(crate) fn of(entry: &Entry) -> Self {
        let (kind, payload) = match &entry.payload {
            EntryPayload::Blank => (BLANK, Bytes::new()),
            EntryPayload::Normal(payload) if is_head_of(payload.head(), &entry.log_id) => {
                return Self { head: payload.head().clone(), payload: payload.bytes().clone() };
            }
            EntryPayload::Normal(payload) => (COMMANDS, payload.bytes().clone()),
            EntryPayload::Membership(membership) => {
                (MEMBERSHIP, MembershipLayout::from(membership).to_bytes())
            }
        };

        let mut header_fields = Writer::with_capacity(FRAME_HEADER_BYTES - CHECKSUM_BYTES);
        write_log_id(&mut header_fields, &entry.log_id());
        header_fields.u8(kind);

        let mut checksum = crc32fast::Hasher::new();
        checksum.update(header_fields.as_slice());
        checksum.update(&payload);

        let mut head = Writer::with_capacity(FRAME_HEADER_BYTES);
        head.u32(checksum.finalize());
        head.raw(header_fields.as_slice());
        Self { head: head.finish(), payload }
    }

    /// As [`Self::of`], and stores the frame in the entry, so that clones of it need not compute it
    /// again.
    pub(crate) fn compute_and_cache(entry: &mut Entry) -> Self {
        let frame = Self::of(entry);
        if let EntryPayload::Normal(payload) = &mut entry.payload {
            *payload = Payload::framed(frame.head.clone(), frame.payload.clone());
        }
        frame
    }

    /// The frame of a small record that is not an entry. The whole record is copied into `head`.
    pub(crate) fn small(body: &[u8]) -> Self {
        Self { head: with_checksum(body), payload: Bytes::new() }
    }

    /// The size of both parts.
    pub(crate) const fn len(&self) -> usize {
        self.head.len() + self.payload.len()
    }

    /// The frame in one buffer.
    pub(crate) fn join(&self) -> Bytes {
        let mut out = Writer::with_capacity(self.len());
        out.raw(&self.head);
        out.raw(&self.payload);
        out.finish()
    }
}

/// Whether `head` is the frame head of the entry `id`. False if `head` is empty.
fn is_head_of(head: &Bytes, id: &LogId) -> bool {
    let mut input = Reader::new(head.clone());
    let Ok(_checksum) = input.u32() else { return false };
    read_log_id(&mut input).is_ok_and(|stored_id| stored_id == *id)
}

/// The size of an entry's commands.
pub(crate) fn payload_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(payload) => payload.bytes().len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

/// Decodes a frame and checks its checksum.
pub(crate) fn read_entry(frame: &Bytes) -> Result<Entry, DecodeError> {
    let mut input = verify_checksum(frame)?;
    let log_id = read_log_id(&mut input)?;
    let payload = match input.u8()? {
        BLANK => EntryPayload::Blank,
        COMMANDS => {
            let commands = input.raw(input.left())?;
            // The entry keeps the checksum, so that later readers check against the same one.
            EntryPayload::Normal(Payload::framed(frame.slice(..FRAME_HEADER_BYTES), commands))
        }
        MEMBERSHIP => EntryPayload::Membership(read_membership(&mut input)?),
        tag => return Err(DecodeError::Unknown { what: "entry kind", tag }),
    };

    input.end()?;
    Ok(Entry { log_id, payload })
}

/// Returns `bytes` with their CRC-32 in front.
pub(crate) fn with_checksum(bytes: &[u8]) -> Bytes {
    let mut out = Writer::with_capacity(CHECKSUM_BYTES + bytes.len());
    out.u32(crc32fast::hash(bytes));
    out.raw(bytes);
    out.finish()
}

/// Checks the checksum at the beginning of a record, and returns the rest.
pub(crate) fn verify_checksum(record: &Bytes) -> Result<Reader, DecodeError> {
    let checksum = Reader::new(record.clone()).u32()?;
    let body = record.slice(CHECKSUM_BYTES..);
    if crc32fast::hash(&body) != checksum {
        return Err(DecodeError::Invalid("checksum"));
    }
    Ok(Reader::new(body))
}

pub(crate) fn write_log_id(out: &mut Writer, id: &LogId) {
    out.u64(id.leader_id.term);
    out.u64(id.leader_id.node_id);
    out.u64(id.index);
}

pub(crate) fn read_log_id(input: &mut Reader) -> Result<LogId, DecodeError> {
    Ok(LogId::new(LeaderId { term: input.u64()?, node_id: input.u64()? }, input.u64()?))
}

pub(crate) fn write_optional_log_id(out: &mut Writer, id: Option<&LogId>) {
    out.bool(id.is_some());
    if let Some(id) = id {
        write_log_id(out, id);
    }
}

pub(crate) fn read_optional_log_id(input: &mut Reader) -> Result<Option<LogId>, DecodeError> {
    if input.bool()? { read_log_id(input).map(Some) } else { Ok(None) }
}

pub(crate) fn write_vote(out: &mut Writer, vote: &Vote) {
    out.u64(vote.leader_id.term);
    out.u64(vote.leader_id.node_id);
    out.bool(vote.committed);
}

pub(crate) fn read_vote(input: &mut Reader) -> Result<Vote, DecodeError> {
    Ok(Vote {
        leader_id: LeaderId { term: input.u64()?, node_id: input.u64()? },
        committed: input.bool()?,
    })
}

/// The members of a shard.
struct MembershipLayout {
    /// The sets of voters. There is one set, or two in a joint configuration.
    configs: Vec<Vec<u64>>,
    /// All members with their addresses.
    nodes: Vec<(u64, String)>,
}

tercet_machine::layout!(struct MembershipLayout { configs, nodes });

impl From<&Membership<u64, BasicNode>> for MembershipLayout {
    fn from(membership: &Membership<u64, BasicNode>) -> Self {
        let configs = membership.get_joint_config().iter();
        Self {
            configs: configs.map(|config| config.iter().copied().collect()).collect(),
            nodes: membership.nodes().map(|(id, node)| (*id, node.addr.clone())).collect(),
        }
    }
}

fn read_membership(input: &mut Reader) -> Result<Membership<u64, BasicNode>, DecodeError> {
    let MembershipLayout { configs, nodes } = MembershipLayout::decode(input)?;
    if configs.len() > 2 || nodes.len() > MAX_MEMBERS {
        return Err(DecodeError::Invalid("size of the membership"));
    }
    if nodes.iter().any(|(_, addr)| addr.len() > MAX_NODE_ADDRESS_BYTES) {
        return Err(DecodeError::Invalid("node address"));
    }

    let configs: Vec<BTreeSet<u64>> =
        configs.into_iter().map(|config| config.into_iter().collect()).collect();
    let nodes: BTreeMap<u64, BasicNode> =
        nodes.into_iter().map(|(id, addr)| (id, BasicNode { addr })).collect();
    Membership::new(configs, nodes).map_err(|_| DecodeError::Invalid("membership"))
}

pub(crate) fn write_stored_membership(out: &mut Writer, stored: &StoredMembership) {
    write_optional_log_id(out, stored.log_id().as_ref());
    MembershipLayout::from(stored.membership()).encode(out);
}

pub(crate) fn read_stored_membership(input: &mut Reader) -> Result<StoredMembership, DecodeError> {
    let log_id = read_optional_log_id(input)?;
    Ok(StoredMembership::new(log_id, read_membership(input)?))
}

pub(crate) fn write_snapshot_meta(out: &mut Writer, meta: &SnapshotMeta) {
    write_optional_log_id(out, meta.last_log_id.as_ref());
    write_stored_membership(out, &meta.last_membership);
}

pub(crate) fn read_snapshot_meta(input: &mut Reader) -> Result<SnapshotMeta, DecodeError> {
    Ok(SnapshotMeta {
        last_log_id: read_optional_log_id(input)?,
        last_membership: read_stored_membership(input)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn id(term: u64, node: u64, index: u64) -> LogId {
        LogId::new(LeaderId { term, node_id: node }, index)
    }

    fn entry_of_commands(log_id: LogId) -> Entry {
        let payload = Payload::new(Bytes::from_static(b"body"));
        Entry { log_id, payload: EntryPayload::Normal(payload) }
    }

    #[test]
    fn entry_frames_have_golden_bytes() {
        let nodes = BTreeMap::from([
            (1, BasicNode { addr: "a:1".into() }),
            (2, BasicNode { addr: "b:2".into() }),
        ]);
        let membership =
            Membership::new(vec![BTreeSet::from([1, 2])], nodes).expect("a valid membership");
        let table = [
            (
                Entry { log_id: id(1, 2, 3), payload: EntryPayload::Blank },
                "29453b9000000000000000010000000000000002000000000000000300",
            ),
            (
                Entry {
                    log_id: id(1, 2, 3),
                    payload: EntryPayload::Normal(Payload::new(Bytes::from_static(b"hi"))),
                },
                concat!("191b0ae000000000000000010000000000000002000000000000000301", "6869"),
            ),
            (
                Entry { log_id: id(7, 1, 9), payload: EntryPayload::Membership(membership) },
                concat!(
                    "1313275400000000000000070000000000000001000000000000000902",
                    "00000001000000020000000000000001000000000000000200000002000000000000000100000003",
                    "613a31000000000000000200000003623a32"
                ),
            ),
        ];
        for (entry, golden) in table {
            let frame = Frame::of(&entry).join();
            assert_eq!(hex(&frame), golden);
            assert_eq!(read_entry(&frame).as_ref(), Ok(&entry));
        }
    }

    /// The commands of an entry after a bit has flipped in memory.
    fn with_flipped_bit(entry: &Entry) -> Payload {
        let EntryPayload::Normal(payload) = &entry.payload else { panic!("no commands") };
        let mut bytes = payload.bytes().to_vec();
        bytes[0] ^= 1;
        Payload::framed(payload.head().clone(), Bytes::from(bytes))
    }

    #[test]
    fn all_replicas_use_the_checksum_of_the_leader() {
        let log_id = id(5, 1, 77);
        let mut entry = entry_of_commands(log_id);
        let logged = Frame::compute_and_cache(&mut entry).join();
        assert_eq!(Frame::of(&entry).join(), logged, "the leader sends what it logs");
        let received = read_entry(&logged).expect("intact");
        assert_eq!(Frame::of(&received).join(), logged, "followers log the same");
        for (node, entry) in [("the leader", &entry), ("a follower", &received)] {
            let changed = Entry { log_id, payload: EntryPayload::Normal(with_flipped_bit(entry)) };
            let decoded = read_entry(&Frame::of(&changed).join());
            assert_eq!(decoded, Err(DecodeError::Invalid("checksum")), "from {node}");
        }
    }

    #[test]
    fn commands_in_another_entry_get_another_frame() {
        let frame = Frame::of(&entry_of_commands(id(5, 1, 77))).join();
        let EntryPayload::Normal(payload) = read_entry(&frame).expect("intact").payload else {
            panic!("no commands")
        };
        for log_id in [id(6, 1, 77), id(5, 2, 77), id(5, 1, 78)] {
            let mut other = Entry { log_id, payload: EntryPayload::Normal(payload.clone()) };
            let frame = Frame::compute_and_cache(&mut other).join();
            assert_eq!(read_entry(&frame).as_ref(), Ok(&other), "{log_id}");
            assert_eq!(Frame::of(&other).join(), frame);
        }
    }

    #[test]
    fn checksum_covers_every_bit_of_a_frame() {
        let frame = Frame::of(&entry_of_commands(id(5, 1, 77))).join();
        for bit in 0..frame.len() * 8 {
            let mut broken = frame.to_vec();
            broken[bit / 8] ^= 1 << (bit % 8);
            assert!(read_entry(&Bytes::from(broken)).is_err(), "bit {bit}");
        }
        for length in 0..frame.len() {
            assert!(read_entry(&frame.slice(..length)).is_err(), "truncated to {length}");
        }
    }
}

//! The messages of the replication protocol and their binary formats.
//!
//! ```text
//!  request:    format version u8 | shard u32 | kind u8 | body
//!  response:   0 | body,   or   1 | error text
//! ```
//! Decoding never panics. An invalid request is answered with an error.

use std::fmt::Display;

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use tercet_machine::{
    Answer, BodyRef, DecodeError, FORMAT_VERSION, FeatureLevel, Layout, Reader, RequestId, ShardId,
    Tagged, Writer,
};

use super::log_id_checks::{check_append, check_snapshot};
use super::vectored::{VectoredMessage, VectoredWriter};
use crate::Urgency;
use crate::cluster_clock::ClockReport;
use crate::cluster_clock::system_time_ms;
use crate::cluster_id::ClusterId;
use crate::codec;
use crate::disk_health::DiskHealth;
use crate::limits::max_term;
use crate::raft_types::{Config, LogId, SnapshotMeta, Vote};
use crate::state::SnapshotFile;

const MAX_APPEND_ENTRIES: usize = 1 << 20;
const MAX_SNAPSHOT_FILES: usize = 100_000;
/// An upper bound of the bytes of a message, not counting its entries or other payload.
const MESSAGE_HEAD_BYTES: usize = 256;
/// Bytes of an entry in a message, not counting its commands: the frame header and a length.
const ENTRY_HEAD_BYTES: usize = codec::FRAME_HEADER_BYTES + 4;

/// The byte that identifies each kind of [`Request`] on the wire.
mod kind {
    pub(super) const VOTE: u8 = 1;
    pub(super) const PRE_VOTE: u8 = 2;
    pub(super) const TRANSFER_LEADER: u8 = 3;
    pub(super) const APPEND: u8 = 4;
    pub(super) const SNAPSHOT_OFFER: u8 = 5;
    pub(super) const SNAPSHOT_CHUNK: u8 = 6;
    pub(super) const SNAPSHOT_INSTALL: u8 = 7;
    pub(super) const PROPOSE: u8 = 8;
    pub(super) const HELLO: u8 = 9;
    pub(super) const READ_INDEX: u8 = 10;
    pub(super) const BODY: u8 = 11;
    pub(super) const MEMBERSHIP_INFO: u8 = 12;
    pub(super) const FORWARDED_CALL: u8 = 13;
    pub(super) const ENTRY: u8 = 14;
    pub(super) const FETCH_SNAPSHOT: u8 = 15;
    pub(super) const CLAIM_LEADERSHIP: u8 = 16;
    pub(super) const HEALTH: u8 = 17;
    pub(super) const CLOCK: u8 = 18;
    pub(super) const VERIFY_COPY: u8 = 19;
}

/// A request from one node to another.
#[derive(Debug)]
pub(crate) enum Request {
    Vote(VoteRequest<Config>),
    PreVote(VoteRequest<Config>),
    TransferLeader(TransferLeaderRequest<Config>),
    Append(AppendEntriesRequest<Config>),
    /// Starts or resumes a snapshot transfer. The response has the received bytes of each file.
    SnapshotOffer {
        id: u64,
        files: Vec<SnapshotFile>,
    },
    SnapshotChunk {
        id: u64,
        name: String,
        offset: u64,
        chunk: Bytes,
    },
    SnapshotInstall {
        id: u64,
        vote: Vote,
        meta: SnapshotMeta,
    },
    /// A command that is forwarded to the leader.
    Propose {
        /// The cluster's feature level, as the sender knows it.
        level: FeatureLevel,
        request: RequestId,
        urgency: Urgency,
        /// Whether `command` is a `tercet_machine::SystemCommand`, and not one of the state
        /// machine.
        is_system: bool,
        command: Bytes,
    },
    /// Requests the leader's read index.
    ReadIndex,
    /// Makes the receiver verify all its rows and bodies. The response is their applied index.
    VerifyCopy,
    /// Requests the payload of a queue message, to repair a damaged copy.
    Body {
        body: BodyRef,
    },
    /// Requests the frame of a committed entry for a repair.
    Entry {
        index: u64,
    },
    /// Requests the receiver's state as a [`Hello`]. `node` is the sender.
    Hello {
        node: u64,
    },
    /// Requests the committed membership and the leader. Only members answer.
    MembershipInfo,
    /// The sender `node` cannot apply an entry (it is halted), and requests a snapshot from the
    /// leader.
    FetchSnapshot {
        node: u64,
    },
    /// The sender `node` is the shard's preferred leader, and requests a leader transfer to itself.
    ClaimLeadership {
        node: u64,
    },
    /// Reports the health of the sender `node`, and requests that of the receiver as a
    /// [`PeerHealth`].
    Health {
        node: u64,
        disk: DiskHealth,
        leader: LeaderHealth,
    },
    /// Reports the sender's clock. The response is the [`ClockReport`] of the receiver.
    Clock(ClockReport),
    /// A call that one process forwards to another. It is opaque to this crate.
    ForwardedCall {
        /// The cluster's feature level, as the sender knows it.
        level: FeatureLevel,
        payload: Bytes,
    },
}

/// The response to [`Request::Hello`]: the state of the responding node.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct Hello {
    /// The shard has a membership, on this node or on others.
    #[bilrost(1)]
    pub is_initialized: bool,
    /// The sender of the request is a voter.
    #[bilrost(2)]
    pub is_voter: bool,
    /// The responding node could not serve as a leader, for example because it has halted.
    #[bilrost(3)]
    pub is_unfit_to_lead: bool,
    /// The highest index that the sender of the request has acknowledged. Only a leader sets it.
    #[bilrost(4)]
    pub acknowledged: Option<u64>,
    /// The highest supported feature level.
    #[bilrost(5)]
    pub max_feature_level: FeatureLevel,
    /// The last applied index.
    #[bilrost(6)]
    pub applied: u64,
    /// The responding node's cluster id.
    #[bilrost(7)]
    pub cluster_id: ClusterId,
    /// The responding node's zone.
    #[bilrost(8)]
    pub zone: String,
    /// The responding node's rows wait for a copy from another one.
    #[bilrost(9)]
    pub is_damaged: bool,
    /// An operator wants the responding node to lead only if no other can.
    #[bilrost(10)]
    pub is_drained: bool,
}

impl Hello {
    /// Whether nothing speaks against the responding node as a leader.
    pub(crate) const fn is_willing_to_lead(&self) -> bool {
        !self.is_unfit_to_lead && !self.is_drained
    }
}

impl Tagged for Hello {
    const IGNORES_UNKNOWN_FIELDS: bool = true;
}

/// What a leader reports about itself, because its heartbeats do not show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderHealth {
    /// It serves calls, or the sender does not lead.
    Working,
    /// It cannot serve calls at the moment.
    Failing,
    /// No majority has answered it in time, for longer than an election takes.
    CutOff,
}

tercet_machine::layout!(enum LeaderHealth {
    0 => Working,
    1 => Failing,
    2 => CutOff,
});

/// The response to [`Request::Health`].
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct PeerHealth {
    #[bilrost(1)]
    pub disk: DiskHealth,
    #[bilrost(2)]
    pub declines_leadership: bool,
    #[bilrost(3)]
    pub is_halted: bool,
    #[bilrost(4)]
    pub term: u64,
    /// The leader, if the responding node is in contact with it.
    #[bilrost(5)]
    pub leader: Option<u64>,
    /// The responding node has no reliable route to the leader of `term`.
    #[bilrost(6)]
    pub cannot_reach_leader: bool,
    /// See [`super::Transport::congested_links`].
    #[bilrost(8)]
    pub congested_links: Vec<u64>,
    /// See [`crate::RaftNode::report_readiness`].
    #[bilrost(9)]
    pub is_ready: bool,
}

impl Tagged for PeerHealth {
    const IGNORES_UNKNOWN_FIELDS: bool = true;
}

/// The response to [`Request::Propose`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProposeResponse {
    Applied {
        answer: Answer,
        log_id: LogId,
    },
    /// Not applied: the node is not the leader, or is stopping. The sender tries the next leader.
    NotLeader,
    /// Not applied: the leader refused the command for this reason.
    NotApplied(String),
    /// It may have been applied, or may be later.
    Unknown(String),
}

tercet_machine::layout!(enum ProposeResponse {
    0 => Applied { answer, log_id with log_id_layout },
    1 => NotLeader,
    2 => NotApplied(text),
    3 => Unknown(text),
});

/// `LogId` is a type of openraft, so this crate cannot implement `Layout` for it.
mod log_id_layout {
    pub(super) use crate::codec::read_log_id as decode;

    pub(super) fn encode(id: &super::LogId, out: &mut tercet_machine::Writer) {
        crate::codec::write_log_id(out, id);
    }
}

impl Request {
    pub(crate) fn encode(&self, shard: ShardId) -> Bytes {
        self.encode_vectored(shard).join()
    }

    /// Encodes the request without copying large entries.
    pub(crate) fn encode_vectored(&self, shard: ShardId) -> VectoredMessage {
        let mut writer = VectoredWriter::with_capacity(self.size_hint());
        let out = &mut writer.out;
        out.u8(FORMAT_VERSION);
        out.u32(shard.0);

        match self {
            Self::Vote(vote) => write_vote_request(out, kind::VOTE, vote),
            Self::PreVote(vote) => write_vote_request(out, kind::PRE_VOTE, vote),
            Self::TransferLeader(transfer) => {
                out.u8(kind::TRANSFER_LEADER);
                codec::write_vote(out, transfer.from_leader());
                out.u64(*transfer.to_node_id());
                codec::write_optional_log_id(out, transfer.last_log_id());
            }
            Self::Append(append) => write_append(&mut writer, append),
            Self::SnapshotOffer { id, files } => {
                out.u8(kind::SNAPSHOT_OFFER);
                out.u64(*id);
                out.len(files.len());
                for file in files {
                    out.str(&file.name);
                    out.u64(file.bytes);
                }
            }
            Self::SnapshotChunk { id, name, offset, chunk } => {
                out.u8(kind::SNAPSHOT_CHUNK);
                out.u64(*id);
                out.str(name);
                out.u64(*offset);
                out.u32(crc32fast::hash(chunk));
                out.bytes(chunk);
            }
            Self::SnapshotInstall { id, vote, meta } => {
                out.u8(kind::SNAPSHOT_INSTALL);
                out.u64(*id);
                codec::write_vote(out, vote);
                codec::write_snapshot_meta(out, meta);
            }
            Self::Propose { level, request, urgency, is_system, command } => {
                out.u8(kind::PROPOSE);
                out.u32(level.0);
                request.encode(out);
                urgency.encode(out);
                out.bool(*is_system);
                out.bytes(command);
            }
            Self::ReadIndex => out.u8(kind::READ_INDEX),
            Self::VerifyCopy => out.u8(kind::VERIFY_COPY),
            Self::Body { body } => {
                out.u8(kind::BODY);
                body.encode(out);
            }
            Self::Entry { index } => {
                out.u8(kind::ENTRY);
                out.u64(*index);
            }
            Self::Hello { node } => {
                out.u8(kind::HELLO);
                out.u64(*node);
            }
            Self::MembershipInfo => out.u8(kind::MEMBERSHIP_INFO),
            Self::FetchSnapshot { node } => {
                out.u8(kind::FETCH_SNAPSHOT);
                out.u64(*node);
            }
            Self::ClaimLeadership { node } => {
                out.u8(kind::CLAIM_LEADERSHIP);
                out.u64(*node);
            }
            Self::Health { node, disk, leader } => {
                out.u8(kind::HEALTH);
                out.u64(*node);
                disk.encode(out);
                leader.encode(out);
            }
            Self::Clock(report) => {
                out.u8(kind::CLOCK);
                out.bytes(&report.to_bytes());
            }
            Self::ForwardedCall { level, payload } => {
                out.u8(kind::FORWARDED_CALL);
                out.u32(level.0);
                out.bytes(payload);
            }
        }

        writer.finish()
    }

    /// An upper bound of the bytes that encoding copies. Large entries are not copied.
    fn size_hint(&self) -> usize {
        let payload_bytes = match self {
            Self::Append(append) => {
                let entries = append.entries.iter();
                entries
                    .map(|entry| {
                        VectoredWriter::copied(codec::payload_bytes(entry)) + ENTRY_HEAD_BYTES
                    })
                    .sum()
            }
            Self::SnapshotChunk { chunk, .. } => chunk.len(),
            Self::Propose { command, .. } => command.len(),
            Self::ForwardedCall { payload, .. } => payload.len(),
            _ => 0,
        };
        MESSAGE_HEAD_BYTES + payload_bytes
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<(ShardId, Self), DecodeError> {
        let mut input = Reader::new(bytes);
        let version = input.u8()?;
        if version != FORMAT_VERSION {
            return Err(DecodeError::Unknown { what: "format version", tag: version });
        }

        let shard = ShardId(input.u32()?);
        let request = match input.u8()? {
            kind::VOTE => Self::Vote(read_vote_request(&mut input)?),
            kind::PRE_VOTE => Self::PreVote(read_vote_request(&mut input)?),
            kind::TRANSFER_LEADER => {
                let from = read_vote(&mut input)?;
                let to = input.u64()?;
                let last_log_id = codec::read_optional_log_id(&mut input)?;
                Self::TransferLeader(TransferLeaderRequest::new(from, to, last_log_id))
            }
            kind::APPEND => Self::Append(read_append(&mut input)?),
            kind::SNAPSHOT_OFFER => {
                Self::SnapshotOffer { id: input.u64()?, files: read_files(&mut input)? }
            }
            kind::SNAPSHOT_CHUNK => {
                let id = input.u64()?;
                let name = input.str()?;
                let offset = input.u64()?;
                let checksum = input.u32()?;
                let chunk = input.bytes()?;
                if crc32fast::hash(&chunk) != checksum {
                    return Err(DecodeError::Invalid("checksum of a snapshot chunk"));
                }
                Self::SnapshotChunk { id, name, offset, chunk }
            }
            kind::SNAPSHOT_INSTALL => {
                let id = input.u64()?;
                let vote = read_vote(&mut input)?;
                let meta = codec::read_snapshot_meta(&mut input)?;
                check_snapshot(&vote, &meta)?;
                Self::SnapshotInstall { id, vote, meta }
            }
            kind::PROPOSE => Self::Propose {
                level: FeatureLevel(input.u32()?),
                request: RequestId::decode(&mut input)?,
                urgency: Urgency::decode(&mut input)?,
                is_system: input.bool()?,
                command: input.bytes()?,
            },
            kind::HELLO => Self::Hello { node: input.u64()? },
            kind::READ_INDEX => Self::ReadIndex,
            kind::VERIFY_COPY => Self::VerifyCopy,
            kind::BODY => Self::Body { body: BodyRef::decode(&mut input)? },
            kind::MEMBERSHIP_INFO => Self::MembershipInfo,
            kind::FORWARDED_CALL => {
                Self::ForwardedCall { level: FeatureLevel(input.u32()?), payload: input.bytes()? }
            }
            kind::ENTRY => Self::Entry { index: input.u64()? },
            kind::FETCH_SNAPSHOT => Self::FetchSnapshot { node: input.u64()? },
            kind::CLAIM_LEADERSHIP => Self::ClaimLeadership { node: input.u64()? },
            kind::CLOCK => Self::Clock(ClockReport::from_bytes(&input.bytes()?)?),
            kind::HEALTH => Self::Health {
                node: input.u64()?,
                disk: DiskHealth::decode(&mut input)?,
                leader: LeaderHealth::decode(&mut input)?,
            },
            tag => return Err(DecodeError::Unknown { what: "protocol message", tag }),
        };

        input.end()?;
        Ok((shard, request))
    }
}

/// Reads a peer's vote, which Raft may adopt.
fn read_vote(input: &mut Reader) -> Result<Vote, DecodeError> {
    let vote = codec::read_vote(input)?;
    if vote.leader_id.term > max_term(system_time_ms()) {
        return Err(DecodeError::Invalid("term"));
    }
    Ok(vote)
}

fn write_vote_request(out: &mut Writer, kind: u8, request: &VoteRequest<Config>) {
    out.u8(kind);
    codec::write_vote(out, &request.vote);
    codec::write_optional_log_id(out, request.last_log_id.as_ref());

    out.bool(request.leadership_transfer_from.is_some());
    if let Some(leader) = &request.leadership_transfer_from {
        codec::write_vote(out, leader);
    }
}

fn read_vote_request(input: &mut Reader) -> Result<VoteRequest<Config>, DecodeError> {
    let mut request = VoteRequest::new(read_vote(input)?, codec::read_optional_log_id(input)?);
    if input.bool()? {
        request.leadership_transfer_from = Some(read_vote(input)?);
    }
    Ok(request)
}

fn write_append(writer: &mut VectoredWriter, append: &AppendEntriesRequest<Config>) {
    let out = &mut writer.out;
    out.u8(kind::APPEND);
    codec::write_vote(out, &append.vote);
    codec::write_optional_log_id(out, append.prev_log_id.as_ref());
    codec::write_optional_log_id(out, append.leader_commit.as_ref());
    out.len(append.entries.len());

    for entry in &append.entries {
        let frame = codec::Frame::of(entry);
        writer.out.len(frame.len());
        writer.out.raw(&frame.head);
        writer.add(&frame.payload);
    }
}

fn read_append(input: &mut Reader) -> Result<AppendEntriesRequest<Config>, DecodeError> {
    let vote = read_vote(input)?;
    let prev_log_id = codec::read_optional_log_id(input)?;
    let leader_commit = codec::read_optional_log_id(input)?;

    let mut entries = Vec::new();
    for _ in 0..input.count(MAX_APPEND_ENTRIES)? {
        entries.push(codec::read_entry(&input.bytes()?)?);
    }

    let append = AppendEntriesRequest { vote, prev_log_id, entries, leader_commit };
    check_append(&append)?;
    Ok(append)
}

fn read_files(input: &mut Reader) -> Result<Vec<SnapshotFile>, DecodeError> {
    let mut files = Vec::new();
    for _ in 0..input.count(MAX_SNAPSHOT_FILES)? {
        files.push(SnapshotFile { name: input.str()?, bytes: input.u64()? });
    }
    Ok(files)
}

pub(crate) fn write_vote_response(response: &VoteResponse<Config>) -> Bytes {
    let mut out = Writer::default();
    codec::write_vote(&mut out, &response.vote);
    out.bool(response.vote_granted);
    codec::write_optional_log_id(&mut out, response.last_log_id.as_ref());
    out.finish()
}

pub(crate) fn read_vote_response(body: Bytes) -> Result<VoteResponse<Config>, DecodeError> {
    let mut input = Reader::new(body);
    let vote = read_vote(&mut input)?;
    let is_granted = input.bool()?;
    let last_log_id = codec::read_optional_log_id(&mut input)?;
    Ok(VoteResponse::new(vote, last_log_id, is_granted))
}

/// A follower's response to one append request.
pub(crate) type AppendResult = Result<Option<LogId>, AppendError<Config>>;

pub(crate) fn write_append_result(result: &AppendResult) -> Bytes {
    let mut out = Writer::default();
    match result {
        Ok(matched) => {
            out.u8(0);
            codec::write_optional_log_id(&mut out, matched.as_ref());
        }
        // The hint is not sent. Without it the leader finds the common entry by a binary search.
        Err(AppendError::Conflict { log_id: at, hint: _ }) => {
            out.u8(1);
            codec::write_log_id(&mut out, at);
        }
        Err(AppendError::HigherVote(vote)) => {
            out.u8(2);
            codec::write_vote(&mut out, vote);
        }
    }
    out.finish()
}

pub(crate) fn read_append_result(body: Bytes) -> Result<AppendResult, DecodeError> {
    let mut input = Reader::new(body);
    Ok(match input.u8()? {
        0 => Ok(codec::read_optional_log_id(&mut input)?),
        1 => Err(AppendError::Conflict { log_id: codec::read_log_id(&mut input)?, hint: None }),
        2 => Err(AppendError::HigherVote(read_vote(&mut input)?)),
        tag => return Err(DecodeError::Unknown { what: "append result", tag }),
    })
}

/// Encodes the response to [`Request::SnapshotOffer`]: the received bytes of each file.
pub(crate) fn write_snapshot_progress(offsets: &[u64]) -> Bytes {
    let mut out = Writer::default();
    for offset in offsets {
        out.u64(*offset);
    }
    out.finish()
}

pub(crate) fn read_snapshot_progress(body: Bytes, files: usize) -> Result<Vec<u64>, DecodeError> {
    let mut input = Reader::new(body);
    (0..files).map(|_| input.u64()).collect()
}

/// Encodes the response to [`Request::SnapshotInstall`]: the receiver's vote.
pub(crate) fn write_install_response(vote: &Vote) -> Bytes {
    let mut out = Writer::default();
    codec::write_vote(&mut out, vote);
    out.finish()
}

pub(crate) fn read_install_response(body: Bytes) -> Result<Vote, DecodeError> {
    read_vote(&mut Reader::new(body))
}

/// The first byte of a response. After an error, the rest is the error's text.
#[derive(Clone, Copy)]
enum ResponseStatus {
    Success = 0,
    Failure = 1,
    NotOpen = 2,
    NonMember = 3,
}

/// Encodes a response.
pub(crate) fn write_response(response: Result<Bytes, impl Display>) -> Bytes {
    match response {
        Ok(body) => write_with_status(ResponseStatus::Success, &body),
        Err(error) => write_with_status(ResponseStatus::Failure, error.to_string().as_bytes()),
    }
}

/// Encodes the response that is decoded as [`ResponseError::NotOpen`].
pub(crate) fn write_not_open_response(text: &str) -> Bytes {
    write_with_status(ResponseStatus::NotOpen, text.as_bytes())
}

/// Encodes the response that is decoded as [`ResponseError::NonMember`].
pub(crate) fn write_non_member_response(text: &str) -> Bytes {
    write_with_status(ResponseStatus::NonMember, text.as_bytes())
}

fn write_with_status(status: ResponseStatus, body: &[u8]) -> Bytes {
    let mut out = Writer::with_capacity(1 + body.len());
    out.u8(status as u8);
    out.raw(body);
    out.finish()
}

/// Why a response has no body.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ResponseError {
    /// The response is malformed.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The peer has no open replica of the shard.
    #[error("{0}")]
    NotOpen(String),
    /// The peer's replica does not count itself as a member of the shard.
    #[error("{0}")]
    NonMember(String),
    /// The peer has answered with another error. Only its text crosses the network.
    #[error("{0}")]
    Remote(String),
}

/// Decodes a response, and returns its body.
pub(crate) fn read_response(response: Bytes) -> Result<Bytes, ResponseError> {
    let mut input = Reader::new(response);
    let status = input.u8()?;
    let body = input.raw(input.left())?;

    if status == ResponseStatus::Success as u8 {
        return Ok(body);
    }

    let text = String::from_utf8_lossy(&body).into_owned();
    if status == ResponseStatus::NotOpen as u8 {
        return Err(ResponseError::NotOpen(text));
    }
    if status == ResponseStatus::NonMember as u8 {
        return Err(ResponseError::NonMember(text));
    }
    Err(ResponseError::Remote(text))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use openraft::impls::{BasicNode, leader_id_adv::LeaderId};
    use openraft::{EntryPayload, Membership};
    use tercet_machine::SessionRefusal;

    use super::*;
    use crate::raft_types::{Entry, Payload, StoredMembership};

    const SHARD: ShardId = ShardId(7);
    const VOTE: &str = "0000000000000005 0000000000000004 01";
    const LOG_ID: &str = "0000000000000001 0000000000000002 0000000000000003";
    const PREVIOUS_LOG_ID: &str = "0000000000000001 0000000000000002 0000000000000002";
    const EIGHT: &str = "0000000000000008";
    const NINE: &str = "0000000000000009";
    /// The text `hi` with its length.
    const HI: &str = "00000002 6869";

    /// An encoded value, the same after decoding and encoding it again, and the golden bytes.
    type Row = (Bytes, Bytes, String);

    fn vote() -> Vote {
        Vote { leader_id: LeaderId { term: 5, node_id: 4 }, committed: true }
    }

    fn log_id() -> LogId {
        LogId::new(LeaderId { term: 1, node_id: 2 }, 3)
    }

    fn hi() -> Bytes {
        Bytes::from_static(b"hi")
    }

    fn request_row(request: &Request, golden: &str) -> Row {
        let encoded = request.encode(SHARD);
        let (shard, decoded) = Request::decode(encoded.clone()).expect(golden);
        (encoded, decoded.encode(shard), format!("{FORMAT_VERSION:02x} 00000007 {golden}"))
    }

    fn layout_row<T: Layout>(value: &T, golden: &str) -> Row {
        let encoded = value.to_bytes();
        let decoded = T::from_bytes(&encoded).expect(golden);
        (encoded, decoded.to_bytes(), golden.to_owned())
    }

    fn raft_requests() -> Vec<Row> {
        let mut transfer_vote = VoteRequest::<Config>::new(vote(), Some(log_id()));
        transfer_vote.leadership_transfer_from = Some(vote());
        let transfer = TransferLeaderRequest::<Config>::new(vote(), 8, Some(log_id()));
        let entry = Entry { log_id: log_id(), payload: EntryPayload::Normal(Payload::new(hi())) };
        let append = AppendEntriesRequest::<Config> {
            vote: vote(),
            prev_log_id: Some(LogId::new(log_id().leader_id, 2)),
            entries: vec![entry],
            leader_commit: Some(log_id()),
        };
        let files = vec![SnapshotFile { name: "hi".to_owned(), bytes: 9 }];
        let nodes = BTreeMap::from([(9, BasicNode { addr: "hi".to_owned() })]);
        let membership =
            Membership::new(vec![BTreeSet::from([9])], nodes).expect("a valid membership");
        let meta = SnapshotMeta {
            last_log_id: Some(log_id()),
            last_membership: StoredMembership::new(None, membership),
        };
        let frame = format!("0000001f 191b0ae0 {LOG_ID} 01 6869");
        let members = format!("00000001 00000001 {NINE} 00000001 {NINE} {HI}");
        vec![
            request_row(&Request::Vote(transfer_vote), &format!("01 {VOTE} 01 {LOG_ID} 01 {VOTE}")),
            request_row(
                &Request::PreVote(VoteRequest::new(vote(), None)),
                &format!("02 {VOTE} 00 00"),
            ),
            request_row(
                &Request::TransferLeader(transfer),
                &format!("03 {VOTE} {EIGHT} 01 {LOG_ID}"),
            ),
            request_row(
                &Request::Append(append),
                &format!("04 {VOTE} 01 {PREVIOUS_LOG_ID} 01 {LOG_ID} 00000001 {frame}"),
            ),
            request_row(
                &Request::SnapshotOffer { id: 8, files },
                &format!("05 {EIGHT} 00000001 {HI} {NINE}"),
            ),
            request_row(
                &Request::SnapshotChunk { id: 8, name: "a".to_owned(), offset: 9, chunk: hi() },
                &format!("06 {EIGHT} 00000001 61 {NINE} d8932aac {HI}"),
            ),
            request_row(
                &Request::SnapshotInstall { id: 8, vote: vote(), meta },
                &format!("07 {EIGHT} {VOTE} 01 {LOG_ID} 00 {members}"),
            ),
        ]
    }

    fn other_requests() -> Vec<Row> {
        let level = FeatureLevel(2);
        let propose = |request, is_system| Request::Propose {
            level,
            request,
            urgency: Urgency::Background,
            is_system,
            command: hi(),
        };
        let id = RequestId { session: 1, sequence: 2, owner: 3, digest: 4 };
        let id_bytes = "0000000000000001 0000000000000002 0000000000000003 0000000000000004";
        vec![
            request_row(&propose(id, false), &format!("08 00000002 {id_bytes} 01 00 {HI}")),
            request_row(
                &propose(RequestId::NONE, true),
                &format!("08 00000002 0000000000000000 01 01 {HI}"),
            ),
            request_row(&Request::Hello { node: 8 }, &format!("09 {EIGHT}")),
            request_row(&Request::ReadIndex, "0a"),
            request_row(&Request::VerifyCopy, "13"),
            request_row(&Request::Body { body: BodyRef(8) }, &format!("0b {EIGHT}")),
            request_row(&Request::MembershipInfo, "0c"),
            request_row(
                &Request::ForwardedCall { level, payload: hi() },
                &format!("0d 00000002 {HI}"),
            ),
            request_row(&Request::Entry { index: 8 }, &format!("0e {EIGHT}")),
            request_row(&Request::FetchSnapshot { node: 8 }, &format!("0f {EIGHT}")),
            request_row(&Request::ClaimLeadership { node: 8 }, &format!("10 {EIGHT}")),
            request_row(
                &Request::Health {
                    node: 8,
                    disk: DiskHealth::Hanging,
                    leader: LeaderHealth::Failing,
                },
                &format!("11 {EIGHT} 03 01"),
            ),
            request_row(
                &Request::Clock(ClockReport { time_ms: 8, epoch: 9, ..ClockReport::default() }),
                "12 00000004 0408 0809",
            ),
        ]
    }

    fn raft_responses() -> Vec<Row> {
        let vote_row = |last_log_id: Option<LogId>, is_granted: bool, golden: String| {
            let encoded = write_vote_response(&VoteResponse::new(vote(), last_log_id, is_granted));
            let decoded = read_vote_response(encoded.clone()).expect("it decodes");
            (encoded, write_vote_response(&decoded), golden)
        };
        let append_row = |result: AppendResult, golden: String| {
            let encoded = write_append_result(&result);
            let decoded = read_append_result(encoded.clone()).expect("it decodes");
            (encoded, write_append_result(&decoded), golden)
        };
        let progress = write_snapshot_progress(&[8, 9]);
        let offsets = read_snapshot_progress(progress.clone(), 2).expect("it decodes");
        let installed = write_install_response(&vote());
        let receiver_vote = read_install_response(installed.clone()).expect("it decodes");
        vec![
            vote_row(None, true, format!("{VOTE} 01 00")),
            vote_row(Some(log_id()), false, format!("{VOTE} 00 01 {LOG_ID}")),
            append_row(Ok(None), "00 00".to_owned()),
            append_row(Ok(Some(log_id())), format!("00 01 {LOG_ID}")),
            append_row(
                Err(AppendError::Conflict { log_id: log_id(), hint: None }),
                format!("01 {LOG_ID}"),
            ),
            append_row(Err(AppendError::HigherVote(vote())), format!("02 {VOTE}")),
            (progress, write_snapshot_progress(&offsets), format!("{EIGHT} {NINE}")),
            (installed, write_install_response(&receiver_vote), VOTE.to_owned()),
        ]
    }

    #[test]
    fn a_shard_that_is_not_open_has_its_own_status() {
        let encoded = write_not_open_response("no");
        assert_eq!(encoded, Bytes::from_static(b"\x02no"));
        assert_eq!(read_response(encoded), Err(ResponseError::NotOpen("no".to_owned())));
    }

    /// `MembershipInfo` has a golden test in its own module.
    fn other_responses() -> Vec<Row> {
        let status_row = |response: Result<Bytes, String>, golden: &str| {
            let encoded = write_response(response);
            (encoded.clone(), write_response(read_response(encoded)), golden.to_owned())
        };
        let applied = |answer| ProposeResponse::Applied { answer, log_id: log_id() };
        let refused_row = |refusal: SessionRefusal, tag: &str| {
            layout_row(&applied(Answer::Refused(refusal)), &format!("00 01 {tag} {LOG_ID}"))
        };
        let hello = Hello {
            is_damaged: false,
            is_drained: false,
            is_initialized: true,
            is_voter: false,
            is_unfit_to_lead: false,
            acknowledged: None,
            max_feature_level: FeatureLevel(2),
            applied: 9,
            cluster_id: ClusterId::NONE,
            zone: String::new(),
        };
        let recovered = Hello {
            is_voter: true,
            acknowledged: Some(9),
            cluster_id: ClusterId::from_number(0x1_0000_0000_beef),
            ..hello.clone()
        };
        let health = PeerHealth {
            disk: DiskHealth::NearlyFull,
            declines_leadership: true,
            is_halted: false,
            term: 8,
            leader: Some(9),
            cannot_reach_leader: false,
            congested_links: vec![2],
            is_ready: true,
        };
        vec![
            layout_row(&health, "0402 0401 0808 0409 0c02 0401"),
            status_row(Ok(Bytes::new()), "00"),
            status_row(Ok(hi()), "00 6869"),
            status_row(Err("hi".to_owned()), "01 6869"),
            layout_row(&hello, "0401 1002 0409"),
            layout_row(&recovered, "0401 0401 0809 0402 0409 04effc81fffefe3e"),
            layout_row(&applied(Answer::Reply(hi())), &format!("00 00 {HI} {LOG_ID}")),
            refused_row(SessionRefusal::RequestTooOld, "01"),
            refused_row(SessionRefusal::TooManySessions, "02"),
            refused_row(SessionRefusal::RequestIdReused, "03"),
            layout_row(&ProposeResponse::NotLeader, "01"),
            layout_row(&ProposeResponse::NotApplied("hi".to_owned()), &format!("02 {HI}")),
            layout_row(&ProposeResponse::Unknown("hi".to_owned()), &format!("03 {HI}")),
            // The response to `ReadIndex`.
            layout_row(&8_u64, EIGHT),
            // The responses to `Body` and `Entry`.
            layout_row(&Some(hi()), &format!("01 {HI}")),
            layout_row(&None::<Bytes>, "00"),
        ]
    }

    #[test]
    fn messages_have_golden_bytes() {
        let table = [raft_requests(), other_requests(), raft_responses(), other_responses()];
        for (encoded, round_trip, golden) in table.concat() {
            let hex: String = encoded.iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(hex, golden.replace(' ', ""));
            assert_eq!(round_trip, encoded, "the round trip of {golden}");
        }
    }

    #[test]
    fn every_request_kind_has_golden_bytes() {
        let table = [raft_requests(), other_requests()].concat();
        for kind in 0..=u8::MAX {
            let head = [FORMAT_VERSION, 0, 0, 0, 7, kind];
            let decoded = Request::decode(Bytes::copy_from_slice(&head));
            let is_known = !matches!(decoded, Err(DecodeError::Unknown { .. }));
            let has_row = table.iter().any(|(encoded, ..)| encoded.starts_with(&head));
            assert_eq!(has_row, is_known, "kind {kind}");
        }
    }
}

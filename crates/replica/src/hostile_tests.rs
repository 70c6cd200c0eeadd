//! Fuzz tests. Mutated bytes from peers and from the disk must give an error or a value, never a
//! panic.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;

use bytes::Bytes;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tercet_machine::{BodyRef, FeatureLevel, Layout as _, RequestId, ShardId};

use crate::cluster_clock::system_time_ms;
use crate::cluster_id::ClusterId;
use crate::codec;
use crate::limits::max_term;
use crate::log::{LogEngine, LogJob, LogOp, SegmentLog, ShardLog};
use crate::net::{Hello, MembershipInfo, ProposeResponse, Request};
use crate::raft_types::{Config, Entry, LogId, Payload, SnapshotMeta, Vote};
use crate::state::{Position, SnapshotFile};

const DECODE_ROUNDS: u64 = 20_000;
const DAMAGED_LOGS: usize = 150;
const ENTRIES_PER_LOG: u64 = 40;
const SHARD: ShardId = ShardId(1);

fn valid_messages() -> Vec<Bytes> {
    let leader_id = LeaderId { term: 3, node_id: 1 };
    let (log_id, vote) = (LogId::new(leader_id, 9), Vote { leader_id, committed: true });
    let append = AppendEntriesRequest::<Config> {
        vote,
        prev_log_id: Some(log_id),
        entries: Vec::new(),
        leader_commit: Some(log_id),
    };
    let files = vec![SnapshotFile { name: "000007.sst".to_owned(), bytes: 9 }];
    let requests = [
        Request::Vote(VoteRequest::new(vote, Some(log_id))),
        Request::Append(append),
        Request::SnapshotOffer { id: 4, files },
        Request::SnapshotChunk {
            id: 4,
            name: "000007.sst".to_owned(),
            offset: 0,
            chunk: Bytes::from_static(b"chunk"),
        },
        Request::Propose {
            level: FeatureLevel::FIRST,
            request: RequestId::NONE,
            urgency: crate::Urgency::Background,
            is_system: true,
            command: Bytes::from_static(&[0]),
        },
        Request::Hello { node: 2 },
        Request::ReadIndex,
        Request::VerifyCopy,
        Request::MembershipInfo,
        Request::ForwardedCall { level: FeatureLevel::FIRST, payload: Bytes::from_static(b"call") },
        Request::Body { body: BodyRef(7) },
        Request::Entry { index: 7 },
        Request::FetchSnapshot { node: 2 },
        Request::ClaimLeadership { node: 2 },
        Request::Health {
            node: 2,
            disk: crate::DiskHealth::Slow,
            leader: crate::net::LeaderHealth::Working,
        },
        Request::Clock(crate::cluster_clock::ClockReport { time_ms: 9, ..Default::default() }),
    ];
    let mut messages: Vec<Bytes> =
        requests.iter().map(|request| request.encode(ShardId(1))).collect();
    let hello = Hello {
        is_damaged: false,
        is_drained: false,
        zone: "a".to_owned(),
        is_initialized: true,
        is_voter: true,
        is_unfit_to_lead: false,
        acknowledged: Some(7),
        max_feature_level: FeatureLevel::LATEST,
        applied: 7,
        cluster_id: ClusterId::from_number(9),
    };
    messages.push(hello.to_bytes());
    messages.push(ProposeResponse::NotLeader.to_bytes());
    messages.push(ProposeResponse::Unknown("no".to_owned()).to_bytes());
    messages.push(Position::default().to_bytes());
    messages.push(MembershipInfo::default().to_bytes());
    messages
}

/// Makes one to three random changes. Each flips a bit, sets a byte to a boundary value, truncates
/// the bytes, writes a huge length, or inserts a byte.
fn mutate(bytes: &mut Vec<u8>, rng: &mut StdRng) {
    for _ in 0..rng.random_range(1..4) {
        let offset = rng.random_range(0..=bytes.len());
        match rng.random_range(0..5) {
            0 if offset < bytes.len() => bytes[offset] ^= 1 << rng.random_range(0..8),
            1 if offset < bytes.len() => {
                bytes[offset] = [0, 1, 0x7f, 0x80, 0xff][rng.random_range(0..5)];
            }
            2 => bytes.truncate(offset),
            3 if offset + 4 <= bytes.len() => {
                bytes[offset..offset + 4].copy_from_slice(&u32::MAX.to_be_bytes());
            }
            _ => bytes.insert(offset, rng.random()),
        }
    }
}

#[test]
fn decoders_never_panic() {
    let seed = rand::random();
    eprintln!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let messages = valid_messages();
    let mut decoded = 0;
    for round in 0..DECODE_ROUNDS {
        let mut bytes = messages[rng.random_range(0..messages.len())].to_vec();
        // The first rounds decode intact messages.
        if round >= messages.len() as u64 * 10 {
            mutate(&mut bytes, &mut rng);
        }
        let bytes = Bytes::from(bytes);
        decoded += u64::from(Request::decode(bytes.clone()).is_ok());
        // Any result is fine, if there is no panic.
        let _ = codec::read_entry(&bytes);
        let _ = (
            Hello::from_bytes(&bytes),
            ProposeResponse::from_bytes(&bytes),
            Position::from_bytes(&bytes),
        );
        let _ = MembershipInfo::from_bytes(&bytes);
    }
    assert!(decoded > DECODE_ROUNDS / 100, "too few mutated messages decode");
}

/// Raft stores a higher term, and panics in each campaign once it cannot add one to it.
#[test]
fn a_term_that_leaves_no_room_for_elections_is_refused() {
    let now_ms = system_time_ms();
    let table = [
        (3, true),
        (max_term(now_ms), true),
        // A member has sent the highest term a second ago, and many elections have followed.
        (max_term(now_ms - 1_000) + 1_000_000, true),
        (max_term(now_ms + 3_600_000), false),
        (u64::MAX, false),
    ];

    for (term, is_accepted) in table {
        let vote = Vote::new_committed(term, 1);
        let append = AppendEntriesRequest::<Config> {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let requests = [
            Request::Vote(VoteRequest::new(vote, None)),
            Request::PreVote(VoteRequest::new(vote, None)),
            Request::TransferLeader(TransferLeaderRequest::new(vote, 2, None)),
            Request::Append(append),
            Request::SnapshotInstall { id: 4, vote, meta: SnapshotMeta::default() },
        ];

        for request in requests {
            assert_eq!(Request::decode(request.encode(SHARD)).is_ok(), is_accepted, "{request:?}");
        }
    }
}

#[test]
fn follower_refuses_an_entry_that_changed_in_the_leaders_memory() {
    let leader_id = LeaderId { term: 3, node_id: 1 };
    let log_id = LogId::new(leader_id, 9);
    let is_accepted = |payload: Payload| {
        let append = AppendEntriesRequest::<Config> {
            vote: Vote { leader_id, committed: true },
            prev_log_id: Some(LogId::new(leader_id, 8)),
            entries: vec![Entry { log_id, payload: openraft::EntryPayload::Normal(payload) }],
            leader_commit: None,
        };
        Request::decode(Request::Append(append).encode(SHARD)).is_ok()
    };
    for payload_bytes in [10, 5000] {
        let payload = Payload::new(Bytes::from(vec![7; payload_bytes]));
        assert!(is_accepted(payload.clone()), "as it was proposed");
        let mut entry = Entry { log_id, payload: openraft::EntryPayload::Normal(payload) };
        let logged = codec::Frame::compute_and_cache(&mut entry);
        assert!(
            is_accepted(Payload::framed(logged.head.clone(), logged.payload)),
            "as it was logged"
        );
        assert!(
            !is_accepted(Payload::framed(logged.head, Bytes::from(vec![8; payload_bytes]))),
            "with changed bytes"
        );
    }
}

/// A log of several small segments.
fn write_log(dir: &Path) {
    let engine = SegmentLog::open_small(dir, 4096).expect("a new log opens");
    for index in 1..=ENTRIES_PER_LOG {
        let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, index);
        let payload = Payload::new(Bytes::from(vec![7; 500]));
        let entry = Entry { log_id, payload: openraft::EntryPayload::Normal(payload) };
        let (sender, receiver) = channel();
        let done = move |result: std::io::Result<()>| sender.send(result).expect("the test waits");
        let ops = vec![LogOp::Append { index, frame: codec::Frame::of(&entry) }];
        engine.submit(LogJob { shard: SHARD, ops, done: Some(Box::new(done)) });
        receiver.recv().expect("the writer answers").expect("written");
    }
}

#[test]
fn damaged_log_never_causes_a_panic() {
    let seed = rand::random();
    eprintln!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let work = tempfile::tempdir().expect("a temporary directory");
    write_log(&work.path().join("log"));
    let items = fs::read_dir(work.path().join("log"))
        .expect("the log")
        .map(|item| item.expect("an item").path());
    let files: Vec<_> =
        items.map(|path| (path.clone(), fs::read(&path).expect("a file"))).collect();
    assert!(files.len() > 3, "the entries fill several segments");
    let mut refused = 0;
    for round in 0..DAMAGED_LOGS {
        let dir = work.path().join(format!("damaged-{round}"));
        fs::create_dir(&dir).expect("the directory is created");
        fs::copy(work.path().join("log.synced"), dir.with_extension("synced")).expect("copied");
        let damaged_file = rng.random_range(0..files.len());
        for (file_number, (path, bytes)) in files.iter().enumerate() {
            let mut bytes = bytes.clone();
            if file_number == damaged_file {
                mutate(&mut bytes, &mut rng);
            }
            fs::write(dir.join(path.file_name().expect("a name")), bytes).expect("written");
        }
        // Opening or reading may fail, but must not panic.
        let opened = SegmentLog::open_small(&dir, 4096).map(Arc::new);
        let read = opened.and_then(|engine| {
            ShardLog::open(SHARD, Arc::clone(&engine) as Arc<dyn LogEngine>)?;
            let frames = engine.read(SHARD, 1, ENTRIES_PER_LOG + 1, usize::MAX)?;
            frames.iter().try_for_each(|frame| {
                codec::read_entry(frame).map(drop).map_err(std::io::Error::other)
            })
        });
        refused += usize::from(read.is_err());
        fs::remove_dir_all(&dir).expect("removed");
    }
    assert!(refused > DAMAGED_LOGS / 20, "too few damaged logs were refused: {refused}");
}

//! Mutation fuzzing of the state machines. No bytes in a log entry, a row or an outbox record may
//! make a replica panic.
//!
//! ```text
//!  golden bytes ──mutate──> entries ──> Host::apply ──> rows ──mutate──> Host::load
//! ```
//!
//! The golden bytes are the expected encodings of each command, reply and row in the golden tests
//! of the stored formats. The inputs start from them, because random bytes never reach a decoder's
//! rare paths. `TERCET_ROUNDS=1000000` runs longer, and `TERCET_SEED=7` repeats a seed.
//! `tests/fuzz/` does the same with coverage feedback.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use redpacket_ledger::LedgerMachine;
use redpacket_packets::PacketsMachine;
use tercet_machine::{
    Command, Destination, EntryView, EntryWriter, FeatureLevel, Host, Layout, LogIndex, Machine,
    MemoryStore, OutboxStream, RequestId, ShardId, SystemCommand, TimestampMs,
};
use tercet_queue_core::QueueMachine;
use tercet_queue_directory::DirectoryMachine;

const QUEUE_GOLDEN_SOURCES: [&str; 2] = [
    include_str!("../../queue-server/core/tests/invariants/golden.rs"),
    include_str!("../../queue-server/core/tests/invariants/golden_topics.rs"),
];
const DIRECTORY_GOLDEN_SOURCES: [&str; 1] =
    [include_str!("../../queue-server/directory/tests/invariants/golden.rs")];
const LEDGER_GOLDEN_SOURCES: [&str; 2] = [
    include_str!("../../redpacket-app/ledger/tests/invariants/golden.rs"),
    include_str!("../../redpacket-app/ledger/tests/invariants/golden_bytes.rs"),
];
const PACKETS_GOLDEN_SOURCES: [&str; 1] =
    [include_str!("../../redpacket-app/packets/tests/invariants/golden.rs")];

/// The default number of entries per state machine.
const DEFAULT_ENTRIES: u64 = 4_000;
/// After this many entries the run starts again with an empty store.
const ENTRIES_PER_HISTORY: u64 = 400;
const HOUR_MS: u64 = 3_600_000;

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// Extracts the golden bytes from source files: strings of hexadecimal digits, with `[n]` for n
/// zero bytes.
fn corpus(sources: &[&str]) -> Vec<Vec<u8>> {
    let texts = sources.iter().flat_map(|source| source.split('"'));
    let inputs: Vec<Vec<u8>> =
        texts.filter_map(parse_golden).filter(|bytes| !bytes.is_empty()).collect();
    assert!(inputs.len() > 10, "too few golden strings were found");
    inputs
}

/// Parses one golden string. Returns `None` for any other text.
fn parse_golden(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut rest: String =
        text.chars().filter(|character| !character.is_whitespace() && *character != '\\').collect();
    while !rest.is_empty() {
        let consumed = if let Some((zeros, _)) =
            rest.strip_prefix('[').and_then(|zeros| zeros.split_once(']'))
        {
            let count: usize = zeros.parse().ok().filter(|count| *count < 10_000)?;
            bytes.resize(bytes.len() + count, 0);
            zeros.len() + 2
        } else {
            bytes.push(u8::from_str_radix(rest.get(..2)?, 16).ok()?);
            2
        };
        rest = rest.split_off(consumed);
    }
    Some(bytes)
}

/// Applies up to three random mutations.
fn mutate(bytes: &mut Vec<u8>, corpus: &[Vec<u8>], rng: &mut StdRng) {
    for _ in 0..rng.random_range(0..4) {
        let at = rng.random_range(0..=bytes.len());
        let end = rng.random_range(at..=bytes.len());
        match rng.random_range(0..7) {
            0 if at < bytes.len() => bytes[at] ^= 1 << rng.random_range(0..8),
            1 if at < bytes.len() => {
                bytes[at] = [0, 1, 2, 0x7f, 0x80, 0xfe, 0xff][rng.random_range(0..7)];
            }
            2 => bytes.truncate(at),
            3 => drop(bytes.drain(at..end)),
            4 => bytes.insert(at, rng.random()),
            5 => {
                let other = &corpus[rng.random_range(0..corpus.len())];
                let part = &other[..rng.random_range(0..=other.len())];
                drop(bytes.splice(at..end, part.iter().copied()));
            }
            _ if at + 8 <= bytes.len() => {
                let number = [u64::MAX, 0, 1, 1 << 63, 1 << 32][rng.random_range(0..5)];
                bytes[at..at + 8].copy_from_slice(&number.to_be_bytes());
            }
            _ => {}
        }
    }
}

/// An input from the corpus, usually mutated. It is mostly a valid `T`, because a single invalid
/// one keeps its whole entry from the state machine.
fn random_input<T: Layout>(corpus: &[Vec<u8>], rng: &mut StdRng) -> Bytes {
    loop {
        let mut bytes = corpus[rng.random_range(0..corpus.len())].clone();
        if rng.random_range(0..3) > 0 {
            mutate(&mut bytes, corpus, rng);
        }
        let bytes = Bytes::from(bytes);
        if T::from_bytes(&bytes).is_ok() || rng.random_range(0..50) == 0 {
            return bytes;
        }
    }
}

/// Builds a log entry of one to four commands from the corpus, most of them mutated.
fn random_entry<M: Machine>(corpus: &[Vec<u8>], now: TimestampMs, rng: &mut StdRng) -> Bytes {
    let mut writer = EntryWriter::default();
    for _ in 0..rng.random_range(1..5) {
        let request = RequestId {
            session: rng.random_range(0..3),
            sequence: rng.random_range(0..50),
            owner: rng.random_range(0..2),
            digest: rng.random_range(0..2),
        };
        let command = match rng.random_range(0..12) {
            0 => Command::System(SystemCommand::OpenSession {
                id: rng.random_range(0..3),
                owner: rng.random_range(0..2),
            }),
            1 => Command::System(SystemCommand::Deliver {
                source: ShardId(rng.random_range(0..4)),
                stream: OutboxStream(rng.random_range(0..2)),
                incarnation: rng.random_range(0..2),
                first: rng.random_range(0..5),
                records: vec![random_input::<M::Record>(corpus, rng)],
            }),
            2 => {
                let target = Destination {
                    shard: ShardId(rng.random_range(0..4)),
                    stream: OutboxStream(rng.random_range(0..2)),
                };
                Command::System(SystemCommand::Acknowledge { target, upto: rng.random() })
            }
            // A new incarnation begins at 1, so this record reaches the state machine.
            3 | 4 => Command::System(SystemCommand::Deliver {
                source: ShardId(2),
                stream: OutboxStream::default(),
                incarnation: now.0,
                first: 1,
                records: vec![random_input::<M::Record>(corpus, rng)],
            }),
            _ => Command::Machine(random_input::<M::Command>(corpus, rng)),
        };
        writer.push(request, &command);
    }
    let mut bytes = writer.finish(now, rng.random()).to_vec();
    if rng.random_range(0..20) == 0 {
        mutate(&mut bytes, corpus, rng);
    }
    Bytes::from(bytes)
}

/// How many entries were generated, and how many of them were applied.
#[derive(Default)]
struct Counts {
    entries: u64,
    applied: u64,
}

/// Applies a series of mutated entries, then loads the state from mutated rows.
fn run_history<M: Machine>(
    corpus: &[Vec<u8>],
    entry_count: u64,
    rng: &mut StdRng,
    counts: &mut Counts,
) {
    let shard = ShardId(1);
    // The two levels differ once there is a level 2.
    let mut store = MemoryStore::with_feature_level(if rng.random() {
        FeatureLevel::LATEST
    } else {
        FeatureLevel::FIRST
    });
    let mut host =
        Host::<M>::load(shard, &store, FeatureLevel::LATEST).expect("load an empty store");
    let mut now = TimestampMs(1_700_000_000_000);
    for index in 1..=entry_count {
        now = now.plus(rng.random_range(0..HOUR_MS));
        let mut entry = random_entry::<M>(corpus, now, rng);
        // Sometimes apply a command that the state machine's timers have made due, as a leader
        // would.
        if rng.random_range(0..4) == 0
            && let Some(due_command) = host.machine().due(&store, now).expect("read the store")
        {
            let mut writer = EntryWriter::default();
            writer.push(RequestId::NONE, &Command::Machine(due_command.to_bytes()));
            entry = writer.finish(now, rng.random());
        }
        counts.entries += 1;
        let outcome =
            host.apply(&[(LogIndex(index), entry.clone())], &store).expect("read the store");
        if outcome.halted.is_none() {
            counts.applied += 1;
            store.commit(&outcome.rows);
        }
        // An entry that cannot be decoded must halt the shard, which then stops applying entries.
        assert!(outcome.halted.is_some() || EntryView::decode(entry).is_ok());
    }
    drop(Host::<M>::load(shard, &store, FeatureLevel::LATEST).expect("load the written rows"));
    for _ in 0..20 {
        let mut rows: std::collections::BTreeMap<_, _> =
            store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
        let at = rng.random_range(0..rows.len().max(1));
        if let Some(value) = rows.values_mut().nth(at) {
            let mut bytes = value.to_vec();
            mutate(&mut bytes, corpus, rng);
            *value = Bytes::from(bytes);
        }
        let mut damaged = MemoryStore::default();
        damaged.replace(rows, std::collections::BTreeMap::new());
        // Both results are fine, because a mutated row may still be valid.
        drop(Host::<M>::load(shard, &damaged, FeatureLevel::LATEST));
    }
}

fn fuzz_machine<M: Machine>(machine: &str, sources: &[&str]) {
    let corpus = corpus(sources);
    let entry_count = env_number("TERCET_ROUNDS").unwrap_or(DEFAULT_ENTRIES);
    let first_seed = env_number("TERCET_SEED").unwrap_or_else(rand::random);
    let mut counts = Counts::default();
    let mut seed = first_seed;
    while counts.entries < entry_count {
        let mut rng = StdRng::seed_from_u64(seed);
        let result = catch_unwind(AssertUnwindSafe(|| {
            run_history::<M>(&corpus, ENTRIES_PER_HISTORY, &mut rng, &mut counts);
        }));
        assert!(result.is_ok(), "{machine} panicked; repeat with TERCET_SEED={seed}");
        seed = seed.wrapping_add(1);
    }
    eprintln!(
        "{machine} from seed {first_seed}: {} entries, {} of them applied",
        counts.entries, counts.applied
    );
    assert!(
        counts.applied * 10 > counts.entries,
        "too few entries were applied for a meaningful test"
    );
}

#[test]
fn queue_machine_survives_mutated_input() {
    fuzz_machine::<QueueMachine>("queue", &QUEUE_GOLDEN_SOURCES);
}

#[test]
fn directory_machine_survives_mutated_input() {
    fuzz_machine::<DirectoryMachine>("directory", &DIRECTORY_GOLDEN_SOURCES);
}

#[test]
fn ledger_machine_survives_mutated_input() {
    fuzz_machine::<LedgerMachine>("ledger", &LEDGER_GOLDEN_SOURCES);
}

#[test]
fn packets_machine_survives_mutated_input() {
    fuzz_machine::<PacketsMachine>("packets", &PACKETS_GOLDEN_SOURCES);
}

#[test]
fn username_directory_survives_mutated_input() {
    fuzz_machine::<redpacket_packets::directory::DirectoryMachine>(
        "usernames",
        &PACKETS_GOLDEN_SOURCES,
    );
}

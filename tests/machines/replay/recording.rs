//! Makes the kept logs from recordings of a state machine's own tests. Those reach its limits and
//! refusals, and its property tests add long random histories. Some logs are kept a second time
//! with random disturbances.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tercet_machine::{
    Command, EntryView, EntryWriter, FeatureLevel, LogIndex, Machine, OutboxStream, RequestId,
    ShardId, SystemCommand, TimestampMs, Unit,
};
use tercet_recorder::RecordedEntry;

use super::kept_log::{KeptEntry, KeptLog, Replay, decode_all, is_for_machine};

/// These keep the files small, and their replay short.
const MAX_ENTRIES_PER_LOG: usize = 400;
const MAX_ENTRIES_PER_TEST: usize = 3_000;
const MAX_BYTES_PER_TEST: usize = 3 << 20;
const DISTURBED_LOGS: usize = 100;

pub(super) fn select_logs<M: Machine>(recordings: &Path) -> Vec<KeptLog> {
    let files = std::fs::read_dir(recordings).expect("the tests were recorded");
    let files: BTreeSet<_> = files.map(|file| file.expect("a file").path()).collect();
    let mut logs: Vec<KeptLog> = files.iter().flat_map(|file| logs_of_test(file)).collect();
    let mut rng = StdRng::seed_from_u64(1);
    let disturbed: Vec<KeptLog> = (0..DISTURBED_LOGS)
        .map(|_| disturb(logs.choose(&mut rng).expect("a log"), &mut rng))
        .collect();
    logs.extend(disturbed);
    logs.iter_mut().for_each(add_hashes::<M>);
    let mut seen = BTreeSet::new();
    logs.retain(|log| {
        seen.insert(log.entries.iter().map(|it| it.bytes.clone()).collect::<Vec<_>>())
    });
    logs
}

fn logs_of_test(file: &Path) -> Vec<KeptLog> {
    let name = file.file_name().expect("a name").to_string_lossy();
    let mut logs: Vec<KeptLog> = Vec::new();
    // The position in `logs` and the last index, for each shard.
    let mut open: BTreeMap<ShardId, (usize, LogIndex)> = BTreeMap::new();
    let mut entry_count = 0;
    let mut byte_count = 0;
    for RecordedEntry { shard, index, bytes } in
        decode_all(std::fs::read(file).expect("a recording"))
    {
        let continued = open.get(&shard).filter(|(_, last)| *last < index);
        let position = continued.map_or(logs.len(), |(position, _)| *position);
        open.insert(shard, (position, index));
        if position == logs.len() {
            logs.push(KeptLog { name: format!("{name} #{position}"), shard, entries: Vec::new() });
        }
        if logs[position].entries.len() < MAX_ENTRIES_PER_LOG {
            entry_count += 1;
            byte_count += bytes.len();
            logs[position].entries.push(KeptEntry {
                index,
                bytes,
                follows_restore: false,
                hash: 0,
            });
        }
        if entry_count == MAX_ENTRIES_PER_TEST || byte_count > MAX_BYTES_PER_TEST {
            break;
        }
    }
    logs
}

/// Ends the log before an entry that does not decode.
fn add_hashes<M: Machine>(log: &mut KeptLog) {
    let mut replay = Replay::<M>::start(log.shard, FeatureLevel::LATEST);
    let entries = std::mem::take(&mut log.entries)
        .into_iter()
        .map_while(|entry| Some(KeptEntry { hash: replay.apply(&entry)?.hash, ..entry }));
    log.entries = entries.collect();
}

/// Adds sessions, repeats, delays, restores and the commands that all shards have.
fn disturb(log: &KeptLog, rng: &mut StdRng) -> KeptLog {
    let mut log = KeptLog { name: format!("{}, disturbed", log.name), ..log.clone() };
    let mut delay_ms = 0;
    for (sequence, entry) in (1..).zip(&mut log.entries) {
        let Ok(view) = EntryView::decode(entry.bytes.clone()) else { continue };
        if rng.random_bool(0.05) {
            delay_ms += 1 << rng.random_range(0..30);
        }
        let now = view.timestamp.plus(delay_ms);
        let mut writer = EntryWriter::default();
        if sequence == 1 {
            writer.push(
                RequestId::NONE,
                &Command::System(SystemCommand::OpenSession { id: 1, owner: 1 }),
            );
        }
        if rng.random_bool(0.2) {
            writer.push(RequestId::NONE, &Command::System(system_command(now, rng)));
        }
        for (_, command) in view.commands {
            let session = u64::from(is_for_machine(&command) && rng.random());
            let request = RequestId { session, sequence, owner: 1, digest: 1 };
            writer.push(request, &command);
            if rng.random_bool(0.1) {
                writer.push(RequestId { digest: rng.random_range(0..2), ..request }, &command);
            }
        }
        entry.follows_restore = rng.random_bool(0.02);
        entry.bytes = writer.finish(now, view.seed);
    }
    log
}

fn system_command(now: TimestampMs, rng: &mut StdRng) -> SystemCommand {
    let shard = ShardId(rng.random_range(1..4));
    let number = rng.random_range(1..4);
    let units = vec![Unit { first_members: vec![1, 2, 3] }];
    let stream = OutboxStream::default();
    let commands = [
        SystemCommand::OpenSession { id: number, owner: rng.random_range(0..2) },
        SystemCommand::Deliver {
            source: shard,
            stream,
            incarnation: 1,
            first: number,
            records: Vec::<Bytes>::new(),
        },
        SystemCommand::Acknowledge { target: shard.into(), upto: number },
        SystemCommand::SetFeatureLevel { level: FeatureLevel::FIRST },
        SystemCommand::AddUnits { first: shard, shards_per_unit: 1, units },
        SystemCommand::SetZone { node: number, zone: "a".repeat(rng.random_range(0..3)) },
        SystemCommand::KeepAlive {},
        SystemCommand::SuspendExpiry { time: now },
        SystemCommand::AcceptTime {
            epoch: number,
            set_back_to: rng.random_bool(0.5).then(|| now.minus(60_000)),
        },
        SystemCommand::Recovered { shard_count: 3 },
        SystemCommand::Unlock {},
        SystemCommand::Activate {},
    ];
    commands.choose(rng).expect("a command").clone()
}

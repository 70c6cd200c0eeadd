//! The writer dies at each step of a script, and the power fails. The log must then open with all
//! that was acknowledged, and at most a part of one more job.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;

use openraft::impls::leader_id_adv::LeaderId;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tercet_machine::ShardId;

use super::SegmentLog;
use super::disk::LogDir;
use super::tests::{ExpectedLog, ExpectedLogs, SHARDS, SMALL_SEGMENT_BYTES, append, id, read_all};
use super::writer::LogWriter;
use crate::log::engine::{LogJob, LogOp};
use crate::log::fsync_stats::FsyncHistogram;
use crate::log::simulated_files::{SimulatedFiles, SyncSite};
use crate::raft_types::Vote;

const DIR: &str = "/log";
/// A start makes fewer calls to the file system, unless it deletes many segments.
const MAX_STEPS_OF_A_START: usize = 20;

type Script = Vec<(ShardId, Vec<LogOp>)>;

fn apply_op(expected_logs: &mut ExpectedLogs, shard: ShardId, op: &LogOp) {
    let expected = expected_logs.entry(shard).or_default();
    match op {
        LogOp::Append { index, frame } => {
            expected.entries.insert(*index, frame.join());
        }
        LogOp::TruncateFrom { index } => {
            expected.entries.split_off(index);
        }
        LogOp::Purge { upto } => {
            expected.purged = Some(*upto);
            expected.entries = expected.entries.split_off(&(upto.index + 1));
        }
        LogOp::Vote(vote) => expected.vote = Some(*vote),
        LogOp::Committed(_) | LogOp::Cleared(_) => {}
    }
    // `read_all` leaves out shards with an empty log, so the expectation must do that too.
    if *expected == ExpectedLog::default() {
        expected_logs.remove(&shard);
    }
}

/// The next job of a script: mostly appends, sometimes a vote, a truncation or a purge.
fn random_job(rng: &mut StdRng, expected_logs: &ExpectedLogs, term: u64) -> (ShardId, Vec<LogOp>) {
    let shard = SHARDS[rng.random_range(0..SHARDS.len())];
    let expected = expected_logs.get(&shard).cloned().unwrap_or_default();
    let first = expected.purged.map_or(0, |id| id.index + 1);
    let next = expected.entries.keys().next_back().map_or(first, |last| last + 1);
    let ops = match rng.random_range(0..10) {
        0 => vec![LogOp::Vote(Vote { leader_id: LeaderId { term, node_id: 1 }, committed: false })],
        1 if next > first => vec![LogOp::TruncateFrom { index: rng.random_range(first..next) }],
        2 | 3 if next > first => {
            vec![LogOp::Purge { upto: id(term, rng.random_range(first..next)) }]
        }
        // A snapshot was installed: the log is empty, and continues after it.
        4 if rng.random_range(0..4) == 0 => {
            vec![LogOp::Purge { upto: id(term, next + 5) }, append(term, next + 6, 40)]
        }
        _ => {
            let count = rng.random_range(1..4);
            let mut ops: Vec<_> = (next..next + count)
                .map(|at| append(term, at, rng.random_range(1..1500)))
                .collect();
            ops.push(LogOp::Committed(next.checked_sub(1).map(|last| id(term, last))));
            ops
        }
    };
    (shard, ops)
}

fn random_script(seed: u64) -> Script {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut logs = ExpectedLogs::new();
    let mut script = Script::new();
    for number in 0..40 {
        let (shard, ops) = random_job(&mut rng, &logs, 1 + number / 7);
        ops.iter().for_each(|op| apply_op(&mut logs, shard, op));
        script.push((shard, ops));
    }
    script
}

/// One shard purges nothing, so its entries are copied. Its writes are small enough for zeros
/// ahead.
fn script_with_garbage_collection() -> Script {
    let mut script: Script = (0..10).map(|index| (SHARDS[0], vec![append(1, index, 10)])).collect();
    for index in 1..22 {
        script.push((
            SHARDS[1],
            vec![LogOp::Purge { upto: id(1, index - 1) }, append(1, index, 2000)],
        ));
    }
    script
}

fn open(files: &SimulatedFiles) -> io::Result<LogWriter> {
    LogWriter::open(LogDir::open(Arc::new(files.clone()), Path::new(DIR), SMALL_SEGMENT_BYTES)?)
}

/// Returns whether the job was acknowledged.
fn commit(writer: &mut LogWriter, shard: ShardId, ops: &[LogOp]) -> bool {
    let (sender, receiver) = channel();
    let done = Box::new(move |result| sender.send(result).expect("the test waits"));
    let job = LogJob { shard, ops: ops.to_vec(), done: Some(done) };
    writer.commit(vec![job], &FsyncHistogram::default());
    receiver.recv().expect("the writer answers").is_ok()
}

/// Runs the script until a job fails, and returns what the log may then have. Returns `None` if
/// none fails.
fn run_until_failure(files: &SimulatedFiles, script: &Script) -> Option<Vec<ExpectedLogs>> {
    let mut logs = ExpectedLogs::new();
    let Ok(mut writer) = open(files) else { return Some(vec![logs]) };

    for (shard, ops) in script {
        if commit(&mut writer, *shard, ops) {
            ops.iter().for_each(|op| apply_op(&mut logs, *shard, op));
            continue;
        }

        let mut allowed = vec![logs.clone()];
        for op in ops {
            apply_op(&mut logs, *shard, op);
            allowed.push(logs.clone());
        }
        return Some(allowed);
    }
    None
}

fn check_power_failure(
    files: &SimulatedFiles,
    allowed: &[ExpectedLogs],
    rng: &mut StdRng,
) -> io::Result<()> {
    for written_share in [0.0, 0.5, 0.9] {
        let writer = open(&files.after_power_failure(rng, written_share))?;
        if !allowed.contains(&read_all(&SegmentLog::reader_of(&writer))?) {
            return Err(io::Error::other("the log has lost or invented a change"));
        }
    }
    Ok(())
}

/// The power fails at once, or only during or after the next start.
fn check_recovery(
    files: &SimulatedFiles,
    allowed: &[ExpectedLogs],
    rng: &mut StdRng,
) -> io::Result<()> {
    check_power_failure(files, allowed, rng)?;

    files.fail_after(Some(rng.random_range(0..MAX_STEPS_OF_A_START)));
    match open(files) {
        // The node may now acknowledge whatever it has found.
        Ok(writer) => {
            check_power_failure(files, &[read_all(&SegmentLog::reader_of(&writer))?], rng)
        }
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(error),
        Err(_) => check_power_failure(files, allowed, rng),
    }
}

/// Returns the syncs that were called.
fn check_script(
    script: &Script,
    skipped_sync: Option<SyncSite>,
    seed: u64,
) -> io::Result<BTreeSet<SyncSite>> {
    // Unsynced zeros or copies would make the fsync of a later job slow.
    let files = SimulatedFiles::without_sync(skipped_sync);
    let mut writer = open(&files)?;
    for (shard, ops) in script {
        assert!(commit(&mut writer, *shard, ops));
        if files.has_unsynced_writes(Path::new(DIR)) {
            return Err(io::Error::other("the writer has left unsynced bytes"));
        }
    }

    let mut rng = StdRng::seed_from_u64(seed);
    let mut sites = BTreeSet::new();
    for steps in 0.. {
        let files = SimulatedFiles::without_sync(skipped_sync);
        files.fail_after(Some(steps));
        let Some(allowed) = run_until_failure(&files, script) else { break };

        check_recovery(&files, &allowed, &mut rng)
            .map_err(|error| io::Error::other(format!("crash after {steps} steps: {error}")))?;
        sites.extend(files.syncs().into_keys());
    }
    Ok(sites)
}

#[test]
fn a_crash_at_any_step_keeps_what_was_acknowledged() {
    let from_env = std::env::var("TERCET_SEED").ok().and_then(|text| text.parse().ok());
    let seed = from_env.unwrap_or_else(rand::random);
    check_script(&random_script(seed), None, seed)
        .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
}

#[test]
fn no_sync_of_the_log_can_be_left_out() {
    let script = script_with_garbage_collection();
    let sites = check_script(&script, None, 0).expect("the log is right with all its syncs");
    assert_eq!(sites.len(), 12, "the script must reach each sync: {sites:#?}");

    for site in sites {
        // Some matter at only one step, and only if the disk reorders two changes.
        assert!(
            (0..20).any(|seed| check_script(&script, Some(site), seed).is_err()),
            "nothing fails without the sync at {site}"
        );
    }
}

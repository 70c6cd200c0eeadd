//! The file of a state machine's logs, and the hashes in it. Neither may change.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use bytes::Bytes;
use ring::digest::{Context, SHA256};
use tercet_machine::{
    Answer, EntryView, FeatureLevel, Host, Layout, LogIndex, Machine, MemoryStore, Reader,
    Resumption, RowSource as _, Rows, ShardId,
};

/// The keys of a state machine begin here. Those before are of sessions, the outbox and the time.
const FIRST_MACHINE_KEY: &[u8] = &[0x10];
const ENTRIES_PER_RESTART: u64 = 16;

/// The life of one shard, from its first entry.
#[derive(Clone)]
pub(super) struct KeptLog {
    /// The test from which it was recorded.
    pub(super) name: String,
    pub(super) shard: ShardId,
    pub(super) entries: Vec<KeptEntry>,
}

tercet_machine::layout!(struct KeptLog { name, shard, entries });

#[derive(Clone)]
pub(super) struct KeptEntry {
    pub(super) index: LogIndex,
    pub(super) bytes: Bytes,
    /// The shard is restored from a backup before this entry.
    pub(super) follows_restore: bool,
    /// See [`Outcome::hash`].
    pub(super) hash: u32,
}

tercet_machine::layout!(struct KeptEntry { index, bytes, follows_restore, hash });

pub(super) fn read(path: &Path) -> Vec<KeptLog> {
    let output = Command::new("gzip").arg("-dc").arg(path).output().expect("run gzip");
    assert!(output.status.success(), "cannot read {}; run tests/data/record-logs", path.display());
    decode_all(output.stdout)
}

/// Decodes values that follow each other.
pub(super) fn decode_all<T: Layout>(bytes: Vec<u8>) -> Vec<T> {
    let mut input = Reader::new(bytes.into());
    let mut values = Vec::new();
    while input.left() > 0 {
        values.push(T::decode(&mut input).expect("the file is intact"));
    }
    values
}

pub(super) fn write(path: &Path, logs: &[KeptLog]) {
    let file = File::create_new(path).expect("the level has no logs yet");
    let gzip = Command::new("gzip").arg("-9n").stdin(Stdio::piped()).stdout(file).spawn();
    let mut gzip = gzip.expect("run gzip");
    for log in logs {
        gzip.stdin.as_mut().expect("a pipe").write_all(&log.to_bytes()).expect("gzip reads");
    }
    assert!(gzip.wait().expect("gzip ends").success());
}

/// What an entry has done.
pub(super) struct Outcome {
    /// Of all rows and bodies after the entry, and of its replies.
    pub(super) hash: u32,
    pub(super) has_changed_machine: bool,
}

/// A shard that applies a log.
pub(super) struct Replay<M> {
    store: MemoryStore,
    host: Host<M>,
    /// The hashes of all rows and bodies, combined with XOR, so that an entry costs only its
    /// changes.
    state_hash: u32,
}

impl<M: Machine> Replay<M> {
    pub(super) fn start(shard: ShardId, level: FeatureLevel) -> Self {
        let store = MemoryStore::with_feature_level(level);
        Self { host: store.host(shard).expect("an empty shard loads"), store, state_hash: 0 }
    }

    /// Returns `None` if the entry halts the shard.
    pub(super) fn apply(&mut self, entry: &KeptEntry) -> Option<Outcome> {
        if entry.follows_restore {
            self.mark_as_restored();
        }
        // An upgraded node loads the rows that the old release has written.
        if entry.follows_restore || entry.index.0.is_multiple_of(ENTRIES_PER_RESTART) {
            self.host = self.store.host(self.host.shard()).expect("the rows load");
        }
        let batch = self.host.apply(&[(entry.index, entry.bytes.clone())], &self.store);
        let batch = batch.ok().filter(|batch| batch.halted.is_none())?;
        let has_changed_machine = batch.rows.changes().any(|(key, value)| {
            &key[..] >= FIRST_MACHINE_KEY && self.store.get(key) != Ok(value.cloned())
        });
        self.commit(&batch.rows);
        // The replies to other commands are not stored, and may have error texts, which can change.
        let commands = EntryView::decode(entry.bytes.clone()).ok()?.commands;
        let answers = commands.iter().zip(batch.answers.into_iter().flatten());
        let replies: Vec<Answer> = answers
            .filter_map(|((_, command), answer)| is_for_machine(command).then_some(answer))
            .collect();
        let hash = self.state_hash ^ hash(b"replies", &replies.to_bytes());
        Some(Outcome { hash, has_changed_machine })
    }

    fn mark_as_restored(&mut self) {
        let mut recovery = self.host.recovery();
        let resumption = Resumption { is_restore: true, shard_count: 3, ..Resumption::default() };
        recovery.begin(resumption, M::IS_CHECKED_AFTER_RECOVERY);
        let mut rows = Rows::default();
        recovery.put(&mut rows);
        self.commit(&rows);
    }

    fn commit(&mut self, changes: &Rows) {
        self.state_hash ^= self.hash_of_stored(changes);
        self.store.commit(changes);
        self.state_hash ^= self.hash_of_stored(changes);
    }

    /// The part of `state_hash` that is due to what `changes` names.
    fn hash_of_stored(&self, changes: &Rows) -> u32 {
        let rows =
            changes.changes().filter_map(|(key, _)| Some(hash(key, &self.store.get(key).ok()??)));
        let bodies = changes
            .bodies()
            .filter_map(|(body, _)| Some(hash(&body.to_bytes(), &self.store.body(body).ok()??)));
        rows.chain(bodies).fold(0, |all, one| all ^ one)
    }
}

pub(super) const fn is_for_machine(command: &tercet_machine::Command) -> bool {
    matches!(command, tercet_machine::Command::Machine(_))
}

fn hash(key: &[u8], value: &[u8]) -> u32 {
    let mut context = Context::new(&SHA256);
    context.update(&(key.len() as u64).to_be_bytes());
    context.update(key);
    context.update(value);
    u32::from_be_bytes(*context.finish().as_ref().first_chunk().expect("a digest has 32 bytes"))
}

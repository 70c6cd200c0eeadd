//! Records the log entries that the tests of a state machine apply, if `TERCET_RECORDINGS` names a
//! folder. `tests/data/record-logs` makes the kept logs of a feature level from them.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tercet_machine::{
    AppliedBatch, Host, Layout as _, LogIndex, Machine, MemoryStore, ShardId, StoreFailure,
    TimestampMs,
};

/// An entry that a test has applied. Each test has one file of these.
#[derive(Clone, Debug)]
pub struct RecordedEntry {
    /// The shard that applied it. A test may have several.
    pub shard: ShardId,
    /// The index of the entry. It decreases when the test begins again with an empty shard.
    pub index: LogIndex,
    /// The encoded entry.
    pub bytes: Bytes,
}

tercet_machine::layout!(struct RecordedEntry { shard, index, bytes });

/// The folder for the recordings of the state machine `M`, if they are asked for.
#[must_use]
pub fn folder_of<M: Machine>() -> Option<PathBuf> {
    let folder = PathBuf::from(std::env::var_os("TERCET_RECORDINGS")?);
    Some(folder.join(std::any::type_name::<M>()))
}

/// Records the entries, and passes them to [`Host::apply`]. Fails as that does.
pub fn apply<M: Machine>(
    host: &mut Host<M>,
    entries: &[(LogIndex, Bytes)],
    store: &MemoryStore,
) -> Result<AppliedBatch, StoreFailure> {
    for (index, bytes) in entries {
        record(host, *index, || bytes.clone());
    }
    host.apply(entries, store)
}

/// Records the command, and passes it to [`MemoryStore::run`]. Fails as that does.
pub fn run<M: Machine>(
    store: &mut MemoryStore,
    host: &mut Host<M>,
    index: LogIndex,
    now: TimestampMs,
    command: &M::Command,
) -> Result<M::Reply, tercet_machine::RunError> {
    record(host, index, || MemoryStore::entry_of(index, now, command));
    store.run(host, index, now, command)
}

fn record<M: Machine>(host: &Host<M>, index: LogIndex, encode: impl FnOnce() -> Bytes) {
    if let Some(folder) = folder_of::<M>() {
        let entry = RecordedEntry { shard: host.shard(), index, bytes: encode() };
        append(&folder, &entry).expect("the folder for recordings is writable");
    }
}

fn append(folder: &Path, entry: &RecordedEntry) -> io::Result<()> {
    fs::create_dir_all(folder)?;

    // The test harness names each thread after its test.
    let path = folder.join(std::thread::current().name().unwrap_or("unnamed"));
    File::options().append(true).create(true).open(path)?.write_all(&entry.to_bytes())
}

//! A snapshot: a set of named files, on disk or (for simulations) in memory. It is sent in chunks.
//!
//! Most snapshots only allow the log to be purged, and are never sent. So a new snapshot lacks the
//! file with the message bodies, which is expensive to write. [`SnapshotData::complete`] adds it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use super::bodies::{BODIES_FILE, bodies_chunk_end};

/// A file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotFile {
    pub name: String,
    pub bytes: u64,
}

/// A directory that is deleted with its last owner, unless it was renamed.
#[derive(Debug)]
struct OwnedDir(PathBuf);

impl Drop for OwnedDir {
    fn drop(&mut self) {
        if self.0.exists()
            && let Err(error) = fs::remove_dir_all(&self.0)
        {
            tracing::warn!(dir = %self.0.display(), %error, "a snapshot could not be deleted");
        }
    }
}

#[derive(Clone, Debug)]
enum SnapshotStorage {
    Dir(Arc<OwnedDir>),
    Memory(Arc<BTreeMap<String, Bytes>>),
}

/// Adds missing files before the snapshot is sent. Most snapshots are never sent.
struct Completion {
    state: Mutex<CompletionState>,
    add_files: Box<dyn Fn() -> io::Result<()> + Send + Sync>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CompletionState {
    Pending,
    Failed,
    Done,
}

/// The files of a snapshot. Clones share them.
#[derive(Clone)]
pub(crate) struct SnapshotData {
    pub files: Vec<SnapshotFile>,
    storage: SnapshotStorage,
    /// Adds the missing files. `None` if no file is missing.
    completion: Option<Arc<Completion>>,
}

impl std::fmt::Debug for SnapshotData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotData")
            .field("files", &self.files)
            .field("storage", &self.storage)
            .finish_non_exhaustive()
    }
}

impl SnapshotData {
    /// A snapshot of all files in a directory, which it owns from now on.
    pub(crate) fn of_dir(dir: PathBuf) -> io::Result<Self> {
        let files = files_in(&dir)?;
        Ok(Self { files, storage: SnapshotStorage::Dir(Arc::new(OwnedDir(dir))), completion: None })
    }

    /// Sets the function that adds missing files before the snapshot is sent.
    pub(crate) fn with_completion(
        self,
        add_files: impl Fn() -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        let state = Mutex::new(CompletionState::Pending);
        let completion = Completion { state, add_files: Box::new(add_files) };
        Self { completion: Some(Arc::new(completion)), ..self }
    }

    /// Adds the missing files, and returns the complete snapshot. This blocks the thread. After an
    /// error the caller needs a newer snapshot.
    pub(crate) fn complete(&self) -> io::Result<Self> {
        let (Some(completion), SnapshotStorage::Dir(dir)) = (&self.completion, &self.storage)
        else {
            return Ok(self.clone());
        };
        let mut state = completion.state.lock();
        if *state != CompletionState::Done {
            // This state remains if `add_files` returns an error.
            *state = CompletionState::Failed;
            (completion.add_files)()?;
            *state = CompletionState::Done;
        }
        Ok(Self { files: files_in(&dir.0)?, storage: self.storage.clone(), completion: None })
    }

    /// Whether the files are gone, truncated or could not be completed, so that a newer snapshot is
    /// needed. A completion in progress is not a failure.
    pub(crate) fn has_failed(&self) -> bool {
        let is_truncated = |dir: &Path, file: &SnapshotFile| {
            fs::metadata(dir.join(&file.name)).is_ok_and(|data| data.len() < file.bytes)
        };
        if let Some(dir) = self.dir()
            && (!dir.exists() || self.files.iter().any(|file| is_truncated(dir, file)))
        {
            return true;
        }
        let state = self.completion.as_ref().and_then(|completion| completion.state.try_lock());
        state.is_some_and(|state| *state == CompletionState::Failed)
    }

    pub(crate) fn of_memory(files: BTreeMap<String, Bytes>) -> Self {
        let list = files
            .iter()
            .map(|(name, bytes)| SnapshotFile { name: name.clone(), bytes: bytes.len() as u64 });
        let files_in_order = list.collect();
        let storage = SnapshotStorage::Memory(Arc::new(files));
        Self { files: files_in_order, storage, completion: None }
    }

    /// Reads up to `count` bytes of a file from `offset` on. Fails if the file is shorter than
    /// listed.
    pub(crate) fn read(&self, name: &str, offset: u64, count: usize) -> io::Result<Bytes> {
        match &self.storage {
            SnapshotStorage::Memory(files) => {
                let contents =
                    files.get(name).ok_or_else(|| io::Error::other("no such snapshot file"))?;
                let from = usize::try_from(offset)
                    .map_or(contents.len(), |offset| offset.min(contents.len()));
                Ok(contents.slice(from..contents.len().min(from.saturating_add(count))))
            }
            SnapshotStorage::Dir(dir) => {
                let file = File::open(dir.0.join(name))?;
                let file_bytes = file.metadata()?.len();
                if self.files.iter().any(|listed| listed.name == name && file_bytes < listed.bytes)
                {
                    return Err(io::Error::other(format!("snapshot file {name} is truncated")));
                }
                let remaining_bytes = file_bytes.saturating_sub(offset);
                let mut buffer = BytesMut::zeroed(
                    usize::try_from(remaining_bytes)
                        .map_or(count, |remaining_bytes| remaining_bytes.min(count)),
                );
                file.read_exact_at(&mut buffer, offset)?;
                Ok(buffer.freeze())
            }
        }
    }

    /// The end of the backup chunk that begins at `from`. The file with bodies has many chunks.
    /// RocksDB's files never change, and are one chunk each.
    pub(crate) fn chunk_end(&self, file: &SnapshotFile, from: u64) -> io::Result<u64> {
        match self.dir() {
            Some(dir) if file.name == BODIES_FILE => {
                bodies_chunk_end(&File::open(dir.join(&file.name))?, from, file.bytes)
            }
            _ => Ok(file.bytes),
        }
    }

    /// The directory, if the snapshot is on disk.
    pub(crate) fn dir(&self) -> Option<&Path> {
        if let SnapshotStorage::Dir(dir) = &self.storage { Some(&dir.0) } else { None }
    }
}

fn files_in(dir: &Path) -> io::Result<Vec<SnapshotFile>> {
    let mut files = Vec::new();
    for item in fs::read_dir(dir)? {
        let item = item?;
        let name = item
            .file_name()
            .into_string()
            .map_err(|_| io::Error::other("a file name is not UTF-8"))?;
        files.push(SnapshotFile { name, bytes: item.metadata()?.len() });
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

/// Whether a received file name stays within the snapshot's directory.
fn is_safe_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(['/', '\\']) && !name.starts_with('.')
}

/// Receives a snapshot. On disk a transfer resumes after a lost connection or a restart.
#[derive(Debug)]
pub(crate) enum SnapshotWriter {
    Dir(PathBuf),
    Memory(BTreeMap<String, BytesMut>),
}

impl SnapshotWriter {
    /// Bytes of a file that were received already.
    pub(crate) fn received(&self, name: &str) -> u64 {
        match self {
            Self::Dir(dir) => fs::metadata(dir.join(name)).map_or(0, |data| data.len()),
            Self::Memory(files) => files.get(name).map_or(0, |bytes| bytes.len() as u64),
        }
    }

    /// Appends a chunk. Fails if it does not follow the last one, or if the file name is unsafe.
    pub(crate) fn write(&mut self, name: &str, offset: u64, chunk: &[u8]) -> io::Result<()> {
        if !is_safe_name(name) {
            return Err(io::Error::other("a snapshot file has an unsafe name"));
        }
        if self.received(name) != offset {
            return Err(io::Error::other("a snapshot chunk is out of order"));
        }
        match self {
            Self::Dir(dir) => {
                fs::create_dir_all(&*dir)?;
                let mut file = File::options().create(true).append(true).open(dir.join(name))?;
                file.write_all(chunk)?;
            }
            Self::Memory(files) => {
                files.entry(name.to_owned()).or_default().extend_from_slice(chunk);
            }
        }
        Ok(())
    }

    /// Syncs and returns the snapshot. Fails if a file is not complete.
    pub(crate) fn finish(self, expected: &[SnapshotFile]) -> io::Result<SnapshotData> {
        if !expected.iter().all(|file| is_safe_name(&file.name)) {
            return Err(io::Error::other("a snapshot file has an unsafe name"));
        }
        if let Some(incomplete) =
            expected.iter().find(|file| self.received(&file.name) != file.bytes)
        {
            return Err(io::Error::other(format!(
                "snapshot file {} is not complete",
                incomplete.name
            )));
        }
        match self {
            Self::Dir(dir) => {
                for file in expected {
                    // No chunk is received for an empty file, so it may have to be created here.
                    File::options()
                        .create(true)
                        .append(true)
                        .open(dir.join(&file.name))?
                        .sync_all()?;
                }
                File::open(&dir)?.sync_all()?;
                SnapshotData::of_dir(dir)
            }
            Self::Memory(files) => Ok(SnapshotData::of_memory(
                files.into_iter().map(|(name, bytes)| (name, bytes.freeze())).collect(),
            )),
        }
    }
}

//! A snapshot: a set of named files, on disk or (for simulations) in memory. It is sent in chunks.
//!
//! On disk it is a checkpoint of RocksDB, which consists of hard links. The message bodies in the
//! log are read only while the snapshot is sent, as its last file (see `snapshot_bodies`).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tercet_machine::StoreFailure;

use super::bodies::BODIES_FILE;
use super::file_checksums::{self, StoredFile};
use crate::limits::BACKUP_CHUNK_BYTES;

/// The bytes at each end of a table or blob file that identify it for incremental backups. Such a
/// file never changes, and has something random near its beginning or its end: the id of the
/// session that wrote a table, or the nonce of a sealed body.
const FINGERPRINT_BYTES: usize = 16 * 1024;

/// A part of a file that backups share while it is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupChunk {
    /// Where it lies in its file.
    pub range: Range<u64>,
    /// Chunks with equal ids have equal bytes. The id is found without reading them all.
    pub id: Bytes,
}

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

/// The replica that has made a snapshot.
pub(super) trait SnapshotOrigin: Send + Sync {
    /// Begins to read the bodies in the log. This blocks the thread.
    fn open(self: Arc<Self>) -> io::Result<Box<dyn BodiesReader>>;

    /// Whether a read has failed.
    fn has_failed(&self) -> bool;

    /// Records that the snapshot, or this `file` of it, cannot be read, and returns the reader's
    /// error.
    fn fail(&self, file: Option<&str>, failure: StoreFailure) -> io::Error;
}

/// Produces [`BODIES_FILE`] from the log.
pub(super) trait BodiesReader: Send + Sync {
    /// The size of the file.
    fn file_bytes(&self) -> u64;

    /// The chunks of the file.
    fn chunks(&self) -> Vec<BackupChunk>;

    /// Reads whole records from the one at `offset` on, until they have `count` bytes or a backup
    /// chunk ends.
    fn read(&self, offset: u64, count: usize) -> io::Result<Bytes>;
}

/// Consumes [`BODIES_FILE`].
pub(super) trait BodiesSink: Send {
    /// Stores the next bytes of the file.
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Makes the bodies durable. Fails if one is missing.
    fn finish(&mut self) -> io::Result<()>;
}

/// The files of a snapshot. Clones share them.
#[derive(Clone)]
pub(crate) struct SnapshotData {
    pub files: Vec<SnapshotFile>,
    /// The snapshot reads no bodies from the log entries up to this index. It is 0 if unknown.
    pub relocated_index: u64,
    storage: SnapshotStorage,
    /// `None` if the files have all bodies.
    origin: Option<Arc<dyn SnapshotOrigin>>,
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
        let storage = SnapshotStorage::Dir(Arc::new(OwnedDir(dir)));
        Ok(Self { files, relocated_index: 0, storage, origin: None })
    }

    pub(super) fn with_origin(self, origin: Arc<dyn SnapshotOrigin>) -> Self {
        Self { origin: Some(origin), ..self }
    }

    /// What a damaged replica has instead of a snapshot. It cannot be opened.
    pub(super) fn unavailable() -> Self {
        Self::of_memory(BTreeMap::new())
    }

    /// The files that have a checksum.
    pub(super) fn stored_files(&self) -> Result<Vec<StoredFile>, StoreFailure> {
        match self.dir() {
            Some(dir) => file_checksums::list(dir),
            None => Ok(Vec::new()),
        }
    }

    fn fail(&self, file: Option<&str>, failure: StoreFailure) -> io::Error {
        match &self.origin {
            Some(origin) => origin.fail(file, failure),
            None => io::Error::other(failure),
        }
    }

    /// Begins to read the snapshot with its bodies. The caller must pin the log for as long as it
    /// reads. This blocks the thread.
    pub(crate) fn open(&self) -> io::Result<SnapshotReader> {
        if self.files.is_empty() {
            return Err(io::Error::other("the rows of this replica are damaged"));
        }

        let stored = self.stored_files().map_err(|failure| self.fail(None, failure))?;
        let unverified = Mutex::new(stored.into_iter().map(|it| (it.name.clone(), it)).collect());
        let bodies = self.origin.clone().map(SnapshotOrigin::open).transpose()?;

        let mut files = self.files.clone();
        if let Some(bodies) = &bodies {
            files.push(SnapshotFile { name: BODIES_FILE.to_owned(), bytes: bodies.file_bytes() });
        }
        Ok(SnapshotReader { files, bodies, unverified, data: self.clone() })
    }

    /// Whether the files are gone or truncated, or a body could not be read, so that a newer
    /// snapshot is needed.
    pub(crate) fn has_failed(&self) -> bool {
        if let Some(dir) = self.dir()
            && (!dir.exists() || self.files.iter().any(|file| is_truncated(dir, file)))
        {
            return true;
        }
        self.origin.as_ref().is_some_and(|origin| origin.has_failed())
    }

    pub(crate) fn of_memory(files: BTreeMap<String, Bytes>) -> Self {
        let list = files
            .iter()
            .map(|(name, bytes)| SnapshotFile { name: name.clone(), bytes: bytes.len() as u64 });
        let files_in_order = list.collect();
        let storage = SnapshotStorage::Memory(Arc::new(files));
        Self { files: files_in_order, relocated_index: 0, storage, origin: None }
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
            SnapshotStorage::Dir(dir) => self.read_from_dir(&dir.0, name, offset, count),
        }
    }

    fn read_from_dir(
        &self,
        dir: &Path,
        name: &str,
        offset: u64,
        count: usize,
    ) -> io::Result<Bytes> {
        let file = File::open(dir.join(name))?;
        let file_bytes = file.metadata()?.len();
        if self.files.iter().any(|listed| listed.name == name && file_bytes < listed.bytes) {
            return Err(io::Error::other(format!("snapshot file {name} is truncated")));
        }

        let remaining_bytes =
            usize::try_from(file_bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut buffer = BytesMut::zeroed(remaining_bytes.min(count));
        file.read_exact_at(&mut buffer, offset)?;
        Ok(buffer.freeze())
    }

    /// The directory, if the snapshot is on disk.
    pub(crate) fn dir(&self) -> Option<&Path> {
        if let SnapshotStorage::Dir(dir) = &self.storage { Some(&dir.0) } else { None }
    }
}

/// A snapshot that is being sent.
pub(crate) struct SnapshotReader {
    /// All files, in the order in which they must be sent.
    pub files: Vec<SnapshotFile>,
    bodies: Option<Box<dyn BodiesReader>>,
    unverified: Mutex<BTreeMap<String, StoredFile>>,
    data: SnapshotData,
}

impl SnapshotReader {
    /// The chunks of a file, in order. An empty file has one. This blocks the thread.
    pub(crate) fn chunks(&self, file: &SnapshotFile) -> io::Result<Vec<BackupChunk>> {
        if let Some(bodies) = &self.bodies
            && file.name == BODIES_FILE
        {
            return Ok(bodies.chunks());
        }

        let mut hash = Sha256::new_with_prefix(&file.name).chain_update(file.bytes.to_be_bytes());
        if file_checksums::is_immutable(&file.name) {
            for offset in [0, file.bytes.saturating_sub(FINGERPRINT_BYTES as u64)] {
                hash.update(self.data.read(&file.name, offset, FINGERPRINT_BYTES)?);
            }
        } else {
            // RocksDB's other files are small.
            hash.update(self.data.read(&file.name, 0, usize::MAX)?);
        }

        let chunk_count = file.bytes.div_ceil(BACKUP_CHUNK_BYTES).max(1);
        let chunks = (0..chunk_count).map(|number| {
            let start = number * BACKUP_CHUNK_BYTES;
            let id = hash.clone().chain_update(start.to_be_bytes()).finalize();
            let range = start..file.bytes.min(start + BACKUP_CHUNK_BYTES);
            BackupChunk { range, id: Bytes::copy_from_slice(&id) }
        });
        Ok(chunks.collect())
    }

    /// Verifies a whole file when it is first read, so a backup does not read the files that it
    /// has.
    fn verify_once(&self, name: &str) -> io::Result<()> {
        let mut unverified = self.unverified.lock();
        if let Some(file) = unverified.get(name)
            && let Some(dir) = self.data.dir()
        {
            file.verify(File::open(dir.join(name))?)
                .map_err(|failure| self.data.fail(Some(name), failure))?;
            unverified.remove(name);
        }
        Ok(())
    }

    /// Reads about `count` bytes of a file, and at least one. Fails if it is damaged. This blocks
    /// the thread.
    pub(crate) fn read(&self, name: &str, offset: u64, count: usize) -> io::Result<Bytes> {
        self.verify_once(name)?;
        let bytes = match &self.bodies {
            Some(bodies) if name == BODIES_FILE => bodies.read(offset, count)?,
            _ => self.data.read(name, offset, count)?,
        };

        if bytes.is_empty() {
            return Err(io::Error::other(format!("snapshot file {name} is shorter than listed")));
        }
        Ok(bytes)
    }
}

fn is_truncated(dir: &Path, file: &SnapshotFile) -> bool {
    fs::metadata(dir.join(&file.name)).is_ok_and(|metadata| metadata.len() < file.bytes)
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
pub(super) fn is_safe_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(['/', '\\']) && !name.starts_with('.')
}

/// Receives a snapshot. If it is dropped, it deletes what it has received.
pub(crate) struct SnapshotWriter {
    /// The bytes of each file that have arrived.
    received: BTreeMap<String, u64>,
    /// The checksums of those bytes, until they are verified.
    digests: BTreeMap<String, crc_fast::Digest>,
    target: WriterTarget,
}

enum WriterTarget {
    /// The sink comes first, so that it closes its files before they are deleted.
    Dir(Box<dyn BodiesSink>, OwnedDir),
    Memory(BTreeMap<String, BytesMut>),
}

impl SnapshotWriter {
    /// Creates the directory `dir`. `bodies` stores the bodies in the database in it.
    pub(super) fn of_dir(dir: PathBuf, bodies: Box<dyn BodiesSink>) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        Ok(Self {
            received: BTreeMap::new(),
            digests: BTreeMap::new(),
            target: WriterTarget::Dir(bodies, OwnedDir(dir)),
        })
    }

    #[cfg_attr(not(feature = "simulation"), expect(dead_code, reason = "for simulated disks"))]
    pub(super) const fn in_memory() -> Self {
        Self {
            received: BTreeMap::new(),
            digests: BTreeMap::new(),
            target: WriterTarget::Memory(BTreeMap::new()),
        }
    }

    /// Bytes of a file that were received already.
    pub(crate) fn received(&self, name: &str) -> u64 {
        self.received.get(name).copied().unwrap_or(0)
    }

    /// Appends to a file, or creates it. Fails if the name is unsafe, or if the file comes after
    /// the bodies. After an error the writer is useless.
    pub(crate) fn append(&mut self, name: &str, chunk: &[u8]) -> io::Result<()> {
        if !is_safe_name(name) {
            return Err(io::Error::other("a snapshot file has an unsafe name"));
        }

        let has_bodies = self.received(BODIES_FILE) > 0;
        if name == BODIES_FILE && !chunk.is_empty() {
            self.verify_files()?;
        }

        match &mut self.target {
            WriterTarget::Dir(..) if name == BODIES_FILE && chunk.is_empty() => {}
            WriterTarget::Dir(bodies, _) if name == BODIES_FILE => bodies.write(chunk)?,
            WriterTarget::Dir(..) if has_bodies => {
                return Err(io::Error::other("a snapshot file comes after the bodies"));
            }
            WriterTarget::Dir(_, dir) => {
                let mut file = File::options().create(true).append(true).open(dir.0.join(name))?;
                file.write_all(chunk)?;
                // One fsync of all files at the end would take long, and delay the log's fsyncs.
                file.sync_data()?;
                self.digests
                    .entry(name.to_owned())
                    .or_insert_with(file_checksums::new_digest)
                    .update(chunk);
            }
            WriterTarget::Memory(files) => {
                files.entry(name.to_owned()).or_default().extend_from_slice(chunk);
            }
        }

        *self.received.entry(name.to_owned()).or_default() += chunk.len() as u64;
        Ok(())
    }

    /// Verifies the files of the database, before it is opened for the first time.
    fn verify_files(&mut self) -> io::Result<()> {
        let digests = std::mem::take(&mut self.digests);
        let WriterTarget::Dir(_, dir) = &self.target else { return Ok(()) };
        if digests.is_empty() {
            return Ok(());
        }

        let files = file_checksums::list(&dir.0).map_err(io::Error::other)?;
        files.iter().try_for_each(|file| file.check(&digests[&file.name])).map_err(io::Error::other)
    }

    /// Syncs and returns the snapshot. Fails if a file is damaged, or a body is missing.
    pub(crate) fn finish(mut self) -> io::Result<SnapshotData> {
        self.verify_files()?;
        match self.target {
            WriterTarget::Dir(mut bodies, dir) => {
                bodies.finish()?;
                File::open(&dir.0)?.sync_all()?;
                let files = files_in(&dir.0)?;
                let storage = SnapshotStorage::Dir(Arc::new(dir));
                Ok(SnapshotData { files, storage, relocated_index: 0, origin: None })
            }
            WriterTarget::Memory(files) => Ok(SnapshotData::of_memory(
                files.into_iter().map(|(name, bytes)| (name, bytes.freeze())).collect(),
            )),
        }
    }
}

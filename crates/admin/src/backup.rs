//! The format of a backup, with code to read and write it. A backup contains the database files of
//! every shard, split into chunks.
//!
//! ```text
//!  FOLDER/manifest.json   shards, their files and chunks, with a checksum; written last
//!  FOLDER/chunks/3f9a…    a chunk, named by its SHA-256, so that equal chunks are stored once
//! ```
//!
//! An incremental backup reuses the chunks that an earlier backup already has, as hard links where
//! that is possible.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tercet_machine::{FORMAT_VERSION, IDENTITY_FILE};
use tercet_proto::admin::v1::BackupRequest;

/// In a manifest, this precedes the [`FORMAT_VERSION`].
const FORMAT_PREFIX: &str = "tercet-backup-";
const MANIFEST: &str = "manifest.json";
const CHUNKS: &str = "chunks";
/// Size of the read buffer.
const READ_BYTES: usize = 1024 * 1024;

/// Why a directory is not a complete backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// A file is missing or unreadable.
    #[error("{}: {source}", path.display())]
    Io {
        /// Path of the file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The backup was written by a build with another [`FORMAT_VERSION`].
    #[error(
        "the backup {} has format version {found}, but this build reads only version \
         {FORMAT_VERSION}: use the build that wrote it",
        folder.display()
    )]
    OtherFormatVersion {
        /// The folder of the backup.
        folder: PathBuf,
        /// Its version.
        found: u8,
    },
    /// The manifest is damaged.
    #[error("{}: damaged: {reason}", path.display())]
    Manifest {
        /// Path of the file.
        path: PathBuf,
        /// What is wrong with the manifest.
        reason: String,
    },
    /// A chunk does not match its SHA-256.
    #[error("{}: damaged: the content does not match its SHA-256", path.display())]
    Chunk {
        /// Path of the file.
        path: PathBuf,
    },
    /// The backup is only of the other kind of server.
    #[error("the backup contains no shard of the {0} server")]
    NoShards(NodeKind),
}

impl BackupError {
    fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
        |source| Self::Io { path: path.to_owned(), source }
    }
}

/// The server that a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeKind {
    /// The queue server.
    Queue,
    /// The payment server.
    App,
}

impl std::fmt::Display for NodeKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if *self == Self::Queue { "queue" } else { "app" })
    }
}

/// The file in a restored node's data directory with its [`Restoration`].
pub const RESTORATION_FILE: &str = "restored-from";
/// For this long after a restore, the payment server reports a queue from another backup.
const MISMATCH_REPORTED_MS: u64 = 86_400_000;

/// From which backup a node was restored, and when. As text it is the two fields with a space between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restoration {
    /// The same for the queue and the payment server of one backup.
    pub backup: String,
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
}

impl Restoration {
    /// That of a restore of `backup` at this time.
    #[must_use]
    pub fn new(backup: &Backup, at_ms: u64) -> Self {
        let hash = backup.all().fold(Sha256::new(), |hash, shard| hash.chain_update(&shard.hash));
        Self { backup: to_hex(&hash.finalize()[..8]), at_ms }
    }

    /// Returns `None` for the empty text of a node that was not restored.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (backup, at_ms) = text.trim().split_once(' ')?;
        Some(Self { backup: backup.to_owned(), at_ms: at_ms.parse().ok()? })
    }

    /// Whether one of two nodes was restored recently, and the other from another backup, or not at all.
    #[must_use]
    pub fn conflict(one: Option<&Self>, other: Option<&Self>, now_ms: u64) -> bool {
        let is_recent = |it: &Self| now_ms.saturating_sub(it.at_ms) < MISMATCH_REPORTED_MS;
        one.map(|it| &it.backup) != other.map(|it| &it.backup)
            && (one.is_some_and(is_recent) || other.is_some_and(is_recent))
    }
}

impl std::fmt::Display for Restoration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.backup, self.at_ms)
    }
}

/// The table of contents of a backup. All its shards were copied at the same instant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Shards of the queue server.
    pub queue: Vec<BackupShard>,
    /// Shards of the payment server. Empty if the backup covers only the queue server.
    pub app: Vec<BackupShard>,
}

/// A shard in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupShard {
    /// The shard's number.
    pub shard: u32,
    /// The index of the last log entry that is applied in this copy.
    pub index: u64,
    /// SHA-256 over the rows of the shard's database, in hex.
    pub hash: String,
    /// The node from which it was copied. An incremental backup prefers the same node, because its
    /// files differ least.
    pub node: String,
    /// The files of the shard's database.
    pub files: Vec<BackupFile>,
}

/// A file in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFile {
    /// The file's name.
    pub name: String,
    /// The chunks that make up the file, in order.
    pub chunks: Vec<Chunk>,
}

/// A part of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    /// The SHA-256 of the chunk in hex, which is also its file name.
    pub sha256: String,
    /// The length of the chunk.
    pub bytes: u64,
}

/// The content of `manifest.json`.
#[derive(Serialize, Deserialize)]
struct ManifestFile {
    format: String,
    /// SHA-256 of `backup` as compact JSON.
    sha256: String,
    backup: Manifest,
}

/// The part of `manifest.json` that is read first, because the rest depends on the format.
#[derive(Deserialize)]
struct ManifestHeader {
    format: String,
}

/// A backup with a valid manifest.
#[derive(Clone, Debug)]
pub struct Backup {
    folder: PathBuf,
    /// The shards, files and chunks of the backup.
    pub manifest: Manifest,
}

impl Backup {
    /// Opens the backup in `folder`. Errors: there is none, it is incomplete, or its manifest is
    /// damaged.
    pub fn open(folder: &Path) -> Result<Self, BackupError> {
        let path = folder.join(MANIFEST);
        let text = fs::read(&path).map_err(BackupError::io(&path))?;
        let damaged = |reason: String| BackupError::Manifest { path: path.clone(), reason };
        let header: ManifestHeader =
            serde_json::from_slice(&text).map_err(|error| damaged(error.to_string()))?;
        let folder = folder.to_owned();
        let version = header.format.strip_prefix(FORMAT_PREFIX).and_then(|it| it.parse().ok());
        match version {
            Some(FORMAT_VERSION) => {}
            Some(found) => return Err(BackupError::OtherFormatVersion { folder, found }),
            None => return Err(damaged(format!("unknown format {:?}", header.format))),
        }
        let file: ManifestFile =
            serde_json::from_slice(&text).map_err(|error| damaged(error.to_string()))?;
        if checksum(&file.backup).map_err(|error| damaged(error.to_string()))? != file.sha256 {
            return Err(damaged("checksum mismatch".to_owned()));
        }
        let backup = Self { folder, manifest: file.backup };
        let invalid = backup.all().find(|shard| from_hex(&shard.hash).is_none());
        invalid.map_or(Ok(()), |shard| Err(damaged(format!("{:?} is not a hash", shard.hash))))?;
        Ok(backup)
    }

    /// All shards.
    pub fn all(&self) -> impl Iterator<Item = &BackupShard> {
        self.manifest.queue.iter().chain(&self.manifest.app)
    }

    /// The shards of one kind of server. Errors: `NoShards`.
    pub fn shards(&self, kind: NodeKind) -> Result<&[BackupShard], BackupError> {
        let shards =
            if kind == NodeKind::Queue { &self.manifest.queue } else { &self.manifest.app };
        if shards.is_empty() { Err(BackupError::NoShards(kind)) } else { Ok(shards) }
    }

    /// Passes the files of `shard` to `append` piece by piece, each with its name and at least
    /// once, and verifies each chunk.
    pub fn read_files(
        &self,
        shard: &BackupShard,
        mut append: impl FnMut(&str, &[u8]) -> std::io::Result<()>,
    ) -> Result<(), BackupError> {
        for file in &shard.files {
            let name =
                plain_file_name(&file.name).ok_or_else(|| self.invalid_name_error(&file.name))?;
            let mut consume =
                |bytes: &[u8]| append(name, bytes).map_err(BackupError::io(Path::new(name)));
            consume(&[])?;
            file.chunks
                .iter()
                .try_for_each(|chunk| read_chunk(&self.folder, chunk, &mut consume))?;
        }
        Ok(())
    }

    fn invalid_name_error(&self, name: &str) -> BackupError {
        BackupError::Manifest {
            path: self.folder.join(MANIFEST),
            reason: format!("invalid file name {name:?}"),
        }
    }

    /// All chunks by name.
    #[must_use]
    pub fn chunks(&self) -> BTreeMap<&str, &Chunk> {
        let chunks = self.all().flat_map(|shard| &shard.files).flat_map(|file| &file.chunks);
        chunks.map(|chunk| (chunk.sha256.as_str(), chunk)).collect()
    }

    /// Verifies a chunk. Errors: `Io`, `Chunk`.
    pub fn check(&self, chunk: &Chunk) -> Result<(), BackupError> {
        read_chunk(&self.folder, chunk, &mut |_| Ok(()))
    }
}

/// Writes a chunk to a temporary file, and renames it when it is complete.
pub struct ChunkWriter {
    folder: PathBuf,
    chunk: Chunk,
    file: File,
    hash: Sha256,
    bytes: u64,
}

impl ChunkWriter {
    fn temporary_path(folder: &Path) -> PathBuf {
        folder.join(CHUNKS).join("incoming")
    }

    /// Starts a chunk of the backup in `folder`. Only one chunk can be written at a time, because
    /// all writers use the same temporary file. Errors: `Io`.
    pub fn begin(folder: &Path, chunk: Chunk) -> Result<Self, BackupError> {
        let path = Self::temporary_path(folder);
        let file = File::create(&path).map_err(BackupError::io(&path))?;
        Ok(Self { folder: folder.to_owned(), chunk, file, hash: Sha256::new(), bytes: 0 })
    }

    /// Appends bytes. Errors: `Io`.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        self.file.write_all(bytes).map_err(BackupError::io(&Self::temporary_path(&self.folder)))
    }

    /// Verifies the chunk, fsyncs it and gives it its final name. Fails with `Chunk` if the written
    /// bytes do not match its length or SHA-256.
    pub fn finish(self) -> Result<(), BackupError> {
        let Self { folder, chunk, file, hash, bytes } = self;
        let (temporary, path) = (Self::temporary_path(&folder), chunk_path(&folder, &chunk.sha256));
        if bytes != chunk.bytes || to_hex(&hash.finalize()) != chunk.sha256 {
            return Err(BackupError::Chunk { path });
        }
        file.sync_all().and_then(|()| fs::rename(&temporary, &path)).map_err(BackupError::io(&path))
    }
}

/// Writes the manifest of the backup in `folder` after all its chunks. Errors: `Io`.
pub fn write_manifest(folder: &Path, manifest: Manifest) -> Result<(), BackupError> {
    let path = folder.join(MANIFEST);
    let failed = |error: serde_json::Error| BackupError::io(&path)(error.into());
    let file = ManifestFile {
        format: format!("{FORMAT_PREFIX}{FORMAT_VERSION}"),
        sha256: checksum(&manifest).map_err(failed)?,
        backup: manifest,
    };
    let text = serde_json::to_vec_pretty(&file).map_err(failed)?;
    // The chunks must be durable before the manifest declares the backup complete.
    for directory in [folder.join(CHUNKS), folder.to_owned()] {
        File::open(&directory)
            .and_then(|file| file.sync_all())
            .map_err(BackupError::io(&directory))?;
    }
    // The rename publishes the manifest atomically.
    let temporary = folder.join("manifest.new");
    let written = File::create(&temporary).and_then(|mut file| {
        file.write_all(&text)?;
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        File::open(folder)?.sync_all()
    });
    written.map_err(BackupError::io(&path))
}

/// The path of a chunk.
#[must_use]
pub fn chunk_path(folder: &Path, sha256: &str) -> PathBuf {
    folder.join(CHUNKS).join(sha256)
}

/// Encodes bytes in hex.
#[must_use]
pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes hex. Returns `None` unless the text consists of pairs of hex digits.
#[must_use]
pub fn from_hex(hex: &str) -> Option<Vec<u8>> {
    let byte_at = |at: usize| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    let is_valid =
        hex.len().is_multiple_of(2) && hex.bytes().all(|digit| digit.is_ascii_hexdigit());
    if is_valid { (0..hex.len()).step_by(2).map(byte_at).collect() } else { None }
}

fn checksum(manifest: &Manifest) -> Result<String, serde_json::Error> {
    Ok(to_hex(&Sha256::digest(serde_json::to_vec(manifest)?)))
}

/// Returns `name` if it is a file name without a path. This keeps a forged manifest from reaching
/// files outside the directory.
fn plain_file_name(name: &str) -> Option<&str> {
    let is_plain = !name.is_empty() && !name.starts_with('.') && !name.contains(['/', '\\']);
    is_plain.then_some(name)
}

/// Passes the content of a chunk to `consume` piece by piece, and verifies it at the end.
fn read_chunk(
    folder: &Path,
    chunk: &Chunk,
    consume: &mut dyn FnMut(&[u8]) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    let path = chunk_path(folder, &chunk.sha256);
    if plain_file_name(&chunk.sha256).is_none() {
        return Err(BackupError::Chunk { path });
    }
    let mut file = File::open(&path).map_err(BackupError::io(&path))?;
    let (mut hash, mut buffer, mut bytes_read) = (Sha256::new(), vec![0; READ_BYTES], 0);
    loop {
        let count = file.read(&mut buffer).map_err(BackupError::io(&path))?;
        let bytes = buffer.get(..count).unwrap_or_default();
        if bytes.is_empty() {
            break;
        }
        bytes_read += bytes.len() as u64;
        hash.update(bytes);
        consume(bytes)?;
    }
    if bytes_read == chunk.bytes && to_hex(&hash.finalize()) == chunk.sha256 {
        Ok(())
    } else {
        Err(BackupError::Chunk { path })
    }
}

/// Fails, with a text for the caller, if it would record the files under another format version.
pub fn check_request(request: &BackupRequest) -> Result<(), String> {
    let version = request.format_version.max(1);
    if request.hash_only || version == u32::from(FORMAT_VERSION) {
        return Ok(());
    }
    Err(format!(
        "the node has format version {FORMAT_VERSION}, but the caller writes backups of version \
         {version}: use the tercet of the node's build"
    ))
}

/// Fails if `data_dir` is new and the backup in `folder` cannot be opened. Call it before the data
/// directory is created: the build that can read the backup would refuse a directory of this one.
pub fn check_before_restore(folder: &Path, data_dir: &Path) -> Result<(), BackupError> {
    if data_dir.join(IDENTITY_FILE).exists() { Ok(()) } else { Backup::open(folder).map(drop) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backup of one shard with one file of three chunks, two of which are equal.
    fn sample() -> (tempfile::TempDir, Manifest) {
        let folder = tempfile::tempdir().expect("a temporary folder");
        fs::create_dir(folder.path().join(CHUNKS)).expect("create the directory");
        let chunk = |bytes: &[u8]| {
            let chunk = Chunk { sha256: to_hex(&Sha256::digest(bytes)), bytes: bytes.len() as u64 };
            let mut writer =
                ChunkWriter::begin(folder.path(), chunk.clone()).expect("begin the chunk");
            writer.write(bytes).expect("written");
            writer.finish().expect("the hash matches");
            chunk
        };
        let chunks = vec![chunk(b"one"), chunk(b"two"), chunk(b"one")];
        let files = vec![BackupFile { name: "1.sst".to_owned(), chunks }];
        let shard = BackupShard {
            shard: 3,
            index: 9,
            hash: "00ff".to_owned(),
            node: "2".to_owned(),
            files,
        };
        let manifest = Manifest { queue: vec![shard], app: Vec::new() };
        write_manifest(folder.path(), manifest.clone()).expect("written");
        (folder, manifest)
    }

    #[test]
    fn a_backup_is_read_and_its_files_are_reassembled() {
        let (folder, manifest) = sample();
        let backup = Backup::open(folder.path()).expect("it is complete");
        assert_eq!((&backup.manifest, backup.chunks().len()), (&manifest, 2));
        let shards = backup.shards(NodeKind::Queue).expect("it has shards");
        let mut content = Vec::new();
        let append = |name: &str, bytes: &[u8]| {
            assert_eq!(name, "1.sst");
            content.write_all(bytes)
        };
        backup.read_files(&shards[0], append).expect("read");
        assert_eq!(content, b"onetwoone");
        assert!(matches!(backup.shards(NodeKind::App), Err(BackupError::NoShards(_))));
    }

    #[test]
    fn every_changed_byte_is_detected() {
        let (folder, manifest) = sample();
        let path = folder.path().join(MANIFEST);
        let original = fs::read(&path).expect("read");
        // Changes each letter and digit of the manifest in turn.
        for at in (0..original.len()).filter(|at| original[*at].is_ascii_alphanumeric()) {
            let mut damaged = original.clone();
            damaged[at] = if damaged[at] == b'7' { b'6' } else { b'7' };
            fs::write(&path, damaged).expect("written");
            assert!(Backup::open(folder.path()).is_err(), "byte {at}");
        }
        fs::write(&path, &original).expect("written");
        let chunk = &manifest.queue[0].files[0].chunks[1];
        for (bytes, what) in [(&b"twe"[..], "flipped"), (b"tw", "cut off"), (b"twoo", "longer")] {
            fs::write(chunk_path(folder.path(), &chunk.sha256), bytes).expect("written");
            let backup = Backup::open(folder.path()).expect("the manifest is intact");
            assert!(matches!(backup.check(chunk), Err(BackupError::Chunk { .. })), "{what}");
            assert!(backup.read_files(&manifest.queue[0], |_, _| Ok(())).is_err(), "{what}");
        }
        fs::remove_file(chunk_path(folder.path(), &chunk.sha256)).expect("removed");
        assert!(matches!(
            Backup::open(folder.path()).expect("the manifest is intact").check(chunk),
            Err(BackupError::Io { .. })
        ));
        fs::remove_file(path).expect("removed");
        assert!(
            matches!(Backup::open(folder.path()), Err(BackupError::Io { .. })),
            "a backup without a manifest is incomplete"
        );
    }

    #[test]
    fn manifest_with_a_missing_field_is_refused() {
        let (folder, _) = sample();
        let path = folder.path().join(MANIFEST);
        // The fields have default values, so only the parser can detect a missing one.
        let manifest = Manifest { queue: vec![BackupShard::default()], app: Vec::new() };
        write_manifest(folder.path(), manifest).expect("written");
        assert!(Backup::open(folder.path()).is_ok(), "the manifest is complete");
        let original = fs::read_to_string(&path).expect("read");
        for field in ["index", "node", "files"] {
            fs::write(&path, original.replace(field, "other")).expect("written");
            let error = Backup::open(folder.path()).expect_err(field).to_string();
            assert!(error.contains(&format!("missing field `{field}`")), "{error}");
        }
    }

    #[test]
    fn another_format_is_refused() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        for version in [FORMAT_VERSION - 1, FORMAT_VERSION + 1] {
            let text = format!(r#"{{"format": "tercet-backup-{version}"}}"#);
            fs::write(folder.path().join(MANIFEST), text).expect("written");
            let error = Backup::open(folder.path()).expect_err("the backup is refused");
            assert!(
                matches!(error, BackupError::OtherFormatVersion { found, .. } if found == version)
            );
        }
    }

    #[test]
    fn hex_needs_pairs_of_digits() {
        assert_eq!(from_hex("00ff"), Some(vec![0, 255]));
        assert_eq!(from_hex(&to_hex(&[1, 171])), Some(vec![1, 171]));
        for bad in ["0", "0g", "zz", "é", "+1"] {
            assert_eq!(from_hex(bad), None, "{bad}");
        }
    }
}

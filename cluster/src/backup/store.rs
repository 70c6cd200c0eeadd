//! The files of a new backup. Each is linked from an older backup or received from a node, and its
//! bytes match its name, a checksum.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use proto::admin::v1::BackupPart;
use proto::backup::{
    Backup, BackupFile, BackupGroup, Chunk, ChunkWriter, Manifest, ServerKind as BackupKind,
    chunk_path, from_hex, to_hex,
};
use tonic::Streaming;

use crate::error::Error;
use crate::limits::MAX_KNOWN_CHUNKS;
use crate::output::{Progress, note};

/// An older backup, and the names of its undamaged chunks.
pub(super) struct OlderBackup {
    directory: PathBuf,
    backup: Backup,
    valid: BTreeSet<String>,
}

impl OlderBackup {
    /// Reads an older backup. Errors: the directory is not a backup.
    pub(super) fn read(directory: &Path, progress: &mut Progress) -> Result<Self, Error> {
        let backup = Backup::open(directory)?;
        let (mut valid, mut bytes) = (BTreeSet::new(), 0);
        for (name, chunk) in backup.chunks() {
            match backup.check(chunk) {
                Ok(()) => drop(valid.insert(name.to_owned())),
                Err(error) => progress.note(&format!("{error}; it is copied again")),
            }
            bytes += chunk.bytes;
            progress.show(&format!("older backup: {bytes} bytes checked"));
        }
        Ok(Self { directory: directory.to_owned(), backup, valid })
    }

    fn group(&self, kind: BackupKind, group: u32) -> Option<&BackupGroup> {
        let Manifest { queue, app } = &self.backup.manifest;
        let groups = if kind == BackupKind::Queue { queue } else { app };
        groups.iter().find(|entry| entry.group == group)
    }

    /// The node from which a group was copied.
    pub(super) fn node(&self, kind: BackupKind, group: u32) -> Option<&str> {
        self.group(kind, group).map(|entry| entry.node.as_str())
    }

    /// Checksums of the chunks of a group, up to a limit. The others are copied again.
    pub(super) fn known_chunks(&self, kind: BackupKind, group: u32) -> Vec<Bytes> {
        let files = self.group(kind, group).into_iter().flat_map(|entry| &entry.files);
        let names: BTreeSet<&str> =
            files.flat_map(|file| &file.chunks).map(|chunk| chunk.sha256.as_str()).collect();
        let valid = names.into_iter().filter(|name| self.valid.contains(*name));
        valid.filter_map(from_hex).map(Bytes::from).take(MAX_KNOWN_CHUNKS).collect()
    }
}

/// The open backup stream of one group. Its files have not been read yet.
pub(super) struct GroupCopy {
    pub(super) kind: BackupKind,
    pub(super) group: u32,
    /// The node from which the replica is copied.
    pub(super) node: String,
    pub(super) parts: Streaming<BackupPart>,
}

/// The files of a new backup. Dropped before it is finished, it deletes its directory, so that the
/// command can be repeated.
pub(super) struct Store {
    directory: PathBuf,
    older: Option<OlderBackup>,
    is_finished: bool,
    /// Bytes received from nodes.
    pub(super) copied: u64,
    /// Bytes linked from the older backup.
    pub(super) linked: u64,
}

impl Store {
    /// Creates the directory. Errors: it exists.
    pub(super) fn create(directory: &Path, older: Option<OlderBackup>) -> Result<Self, Error> {
        if let Some(parent) = directory.parent() {
            fs::create_dir_all(parent).map_err(Error::on(parent))?;
        }
        fs::create_dir(directory).map_err(Error::on(directory))?;
        let directory = directory.to_owned();
        let store = Self { directory, older, is_finished: false, copied: 0, linked: 0 };
        let chunks = chunk_path(&store.directory, "");
        fs::create_dir(&chunks).map_err(Error::on(&chunks))?;
        Ok(store)
    }

    /// Writes the manifest. From now on the directory is a backup.
    pub(super) fn finish(&mut self, manifest: Manifest) -> Result<(), Error> {
        proto::backup::write_manifest(&self.directory, manifest)?;
        self.is_finished = true;
        Ok(())
    }

    /// Reads a copy to its end, and returns its entry in the manifest.
    pub(super) async fn receive(
        &mut self,
        copy: GroupCopy,
        progress: &mut Progress,
    ) -> Result<BackupGroup, Error> {
        let GroupCopy { kind, group, node, mut parts } = copy;
        let name = format!("{kind} group {group}");
        let (mut files, mut writer): (Vec<BackupFile>, Option<ChunkWriter>) = (Vec::new(), None);
        let (copied, linked) = (self.copied, self.linked);
        loop {
            let part = parts.message().await;
            let part = part.map_err(|status| Error::call::<&str>(&name)(status.message()))?;
            let part = part.ok_or_else(|| {
                Error::Other(format!("{name}: node {node} did not send all files"))
            })?;
            if part.file.is_empty() || !part.chunk.is_empty() {
                writer.take().map_or(Ok(()), ChunkWriter::finish)?;
            }
            if part.file.is_empty() {
                let (copied, linked) = (self.copied - copied, self.linked - linked);
                let index = part.index;
                progress.note(&format!(
                    "{name}: {copied} bytes received, {linked} linked, at index {index} of node \
                     {node}"
                ));
                return Ok(BackupGroup { group, index, hash: to_hex(&part.hash), node, files });
            }
            if !part.chunk.is_empty() {
                let chunk = Chunk { sha256: to_hex(&part.chunk), bytes: part.chunk_bytes };
                if part.data.is_empty() && chunk.bytes > 0 {
                    self.link(&chunk)?;
                } else {
                    writer = Some(ChunkWriter::begin(&self.directory, chunk.clone())?);
                }
                match files.last_mut().filter(|file| file.name == part.file) {
                    Some(file) => file.chunks.push(chunk),
                    None => files.push(BackupFile { name: part.file, chunks: vec![chunk] }),
                }
            }
            if let Some(writer) = &mut writer {
                writer.write(&part.data)?;
                self.copied += part.data.len() as u64;
                progress.show(&format!("{name}: {} bytes", self.copied - copied));
            }
        }
    }

    /// Links a chunk of the older backup, or copies it from another file system.
    fn link(&mut self, chunk: &Chunk) -> Result<(), Error> {
        let target = chunk_path(&self.directory, &chunk.sha256);
        let older = self.older.as_ref().filter(|older| older.valid.contains(&chunk.sha256));
        let older = older.ok_or_else(|| {
            Error::Other(format!("a node did not send the chunk {}", chunk.sha256))
        })?;
        let source = chunk_path(&older.directory, &chunk.sha256);
        if !target.exists() && fs::hard_link(&source, &target).is_err() {
            fs::copy(&source, &target).map_err(Error::on(&target))?;
            fs::File::open(&target).and_then(|file| file.sync_all()).map_err(Error::on(&target))?;
        }
        self.linked += chunk.bytes;
        Ok(())
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        if let Err(error) = fs::remove_dir_all(&self.directory) {
            let directory = self.directory.display();
            note(&format!("cannot delete the incomplete backup in {directory}: {error}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_backup_deletes_its_own_directory_only() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let directory = parent.path().join("monday/first");
        drop(Store::create(&directory, None).expect("a new directory"));
        assert!(!directory.exists());
        let mut store = Store::create(&directory, None).expect("a new directory");
        assert!(Store::create(&directory, None).is_err() && directory.exists());
        store.finish(Manifest::default()).expect("the manifest is written");
        drop(store);
        assert!(Backup::open(&directory).is_ok());
    }
}

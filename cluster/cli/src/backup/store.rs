//! Writes the directory of a new backup. The database files of each shard arrive in chunks,
//! and each chunk is stored under its SHA-256. A chunk that an older backup already has is not sent
//! by the node, and is hard-linked from that backup instead.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tercet_admin::FORMAT_VERSION;
use tercet_admin::backup::{
    Backup, BackupFile, BackupShard, Chunk, ChunkWriter, Manifest, NodeKind, chunk_path, from_hex,
    to_hex,
};
use tercet_proto::admin::v1::BackupPart;
use tonic::Streaming;

use crate::error::Error;
use crate::limits::MAX_KNOWN_CHUNKS;
use crate::output::{Progress, note};

/// An older backup, and the names of its undamaged chunks.
pub(super) struct OlderBackup {
    directory: PathBuf,
    backup: Backup,
    valid_chunks: BTreeSet<String>,
}

impl OlderBackup {
    /// Reads an older backup. Fails if the directory is not a backup.
    pub(super) fn read(directory: &Path, progress: &mut Progress) -> Result<Self, Error> {
        let backup = Backup::open(directory)?;
        let (mut valid_chunks, mut bytes) = (BTreeSet::new(), 0);
        for (name, chunk) in backup.chunks() {
            match backup.check(chunk) {
                Ok(()) => drop(valid_chunks.insert(name.to_owned())),
                Err(error) => progress.note(&format!("{error}; it is copied again")),
            }
            bytes += chunk.bytes;
            progress.show(&format!("older backup: {bytes} bytes checked"));
        }
        Ok(Self { directory: directory.to_owned(), backup, valid_chunks })
    }

    fn shard(&self, kind: NodeKind, shard: u32) -> Option<&BackupShard> {
        let Manifest { queue, app } = &self.backup.manifest;
        let shards = if kind == NodeKind::Queue { queue } else { app };
        shards.iter().find(|entry| entry.shard == shard)
    }

    /// The node from which a shard was copied.
    pub(super) fn node(&self, kind: NodeKind, shard: u32) -> Option<&str> {
        self.shard(kind, shard).map(|entry| entry.node.as_str())
    }

    /// The checksums of the undamaged chunks of a shard, which the node need not send. Chunks
    /// beyond `MAX_KNOWN_CHUNKS` are left out, and so are sent again.
    pub(super) fn known_chunks(&self, kind: NodeKind, shard: u32) -> Vec<Bytes> {
        let files = self.shard(kind, shard).into_iter().flat_map(|entry| &entry.files);
        let names: BTreeSet<&str> =
            files.flat_map(|file| &file.chunks).map(|chunk| chunk.sha256.as_str()).collect();
        let valid_chunks = names.into_iter().filter(|name| self.valid_chunks.contains(*name));
        valid_chunks.filter_map(from_hex).map(Bytes::from).take(MAX_KNOWN_CHUNKS).collect()
    }
}

/// The open backup stream of one shard. Its files have not been read yet.
pub(super) struct ShardCopy {
    pub(super) kind: NodeKind,
    pub(super) shard: u32,
    /// The node from which the replica is copied.
    pub(super) node: String,
    pub(super) parts: Streaming<BackupPart>,
}

/// A backup that is being written. If it is dropped before it is finished, it deletes its
/// directory, so that the command can be repeated.
pub(super) struct Store {
    directory: PathBuf,
    older: Option<OlderBackup>,
    is_finished: bool,
    /// Bytes received from nodes.
    pub(super) received_bytes: u64,
    /// Bytes linked from the older backup.
    pub(super) linked_bytes: u64,
}

impl Store {
    /// Creates the directory. Fails if it already exists.
    pub(super) fn create(directory: &Path, older: Option<OlderBackup>) -> Result<Self, Error> {
        if let Some(parent) = directory.parent() {
            fs::create_dir_all(parent).map_err(Error::on(parent))?;
        }
        fs::create_dir(directory).map_err(Error::on(directory))?;
        let directory = directory.to_owned();
        let store =
            Self { directory, older, is_finished: false, received_bytes: 0, linked_bytes: 0 };
        let chunks = chunk_path(&store.directory, "");
        fs::create_dir(&chunks).map_err(Error::on(&chunks))?;
        Ok(store)
    }

    /// Writes the manifest. From now on the directory is a backup.
    pub(super) fn finish(&mut self, manifest: Manifest) -> Result<(), Error> {
        tercet_admin::backup::write_manifest(&self.directory, manifest)?;
        self.is_finished = true;
        Ok(())
    }

    /// Reads a copy to its end, and returns its entry in the manifest.
    pub(super) async fn receive(
        &mut self,
        copy: ShardCopy,
        progress: &mut Progress,
    ) -> Result<BackupShard, Error> {
        let ShardCopy { kind, shard, node, mut parts } = copy;
        let name = format!("{kind} shard {shard}");
        let (mut files, mut writer): (Vec<BackupFile>, Option<ChunkWriter>) = (Vec::new(), None);
        let (received_before, linked_before) = (self.received_bytes, self.linked_bytes);
        loop {
            let part = parts.message().await;
            let part = part.map_err(|status| Error::call::<&str>(&name)(status.message()))?;
            let part = part.ok_or_else(|| {
                Error::Other(format!("{name}: node {node} did not send all files"))
            })?;
            check_format_version(&node, part.format_version.max(1))?;
            let (is_last_part, starts_chunk) = (part.file.is_empty(), !part.chunk.is_empty());
            if is_last_part || starts_chunk {
                writer.take().map_or(Ok(()), ChunkWriter::finish)?;
            }
            if is_last_part {
                let received = self.received_bytes - received_before;
                let linked = self.linked_bytes - linked_before;
                let index = part.index;
                progress.note(&format!(
                    "{name}: {received} bytes received, {linked} linked, at index {index} of node \
                     {node}"
                ));
                return Ok(BackupShard { shard, index, hash: to_hex(&part.hash), node, files });
            }
            if starts_chunk {
                let chunk = Chunk { sha256: to_hex(&part.chunk), bytes: part.chunk_bytes };
                // The node omits the data of a chunk that the older backup has.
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
                self.received_bytes += part.data.len() as u64;
                progress.show(&format!("{name}: {} bytes", self.received_bytes - received_before));
            }
        }
    }

    /// Hard-links a chunk of the older backup. If that fails, as it does across file systems,
    /// copies the chunk.
    fn link(&mut self, chunk: &Chunk) -> Result<(), Error> {
        let target = chunk_path(&self.directory, &chunk.sha256);
        let older = self.older.as_ref().filter(|older| older.valid_chunks.contains(&chunk.sha256));
        let older = older.ok_or_else(|| {
            Error::Other(format!("a node did not send the chunk {}", chunk.sha256))
        })?;
        let source = chunk_path(&older.directory, &chunk.sha256);
        if !target.exists() && fs::hard_link(&source, &target).is_err() {
            fs::copy(&source, &target).map_err(Error::on(&target))?;
            fs::File::open(&target).and_then(|file| file.sync_all()).map_err(Error::on(&target))?;
        }
        self.linked_bytes += chunk.bytes;
        Ok(())
    }
}

/// The manifest names the format version of this build, so the files of `node` must have that one.
fn check_format_version(node: &str, found: u32) -> Result<(), Error> {
    if found == u32::from(FORMAT_VERSION) {
        return Ok(());
    }
    Err(Error::Other(format!(
        "node {node} has format version {found}, but this build writes backups of version \
         {FORMAT_VERSION}: use the tercet of the node's build"
    )))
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

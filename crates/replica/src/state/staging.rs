//! Builds the database of a shard from the pieces of a backup, and continues after a restart.
//!
//! A file beside the directory records how many pieces are durable. Later ones may be written
//! again: each has a fixed place in its file, or fixed keys in the database.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use tercet_machine::{BodyRef, DenseKeyRange, Layout};

use super::bodies::BODIES_FILE;
use super::file_checksums;
use super::intact_file::read_if_intact;
use super::snapshot::{BodiesSink as _, is_safe_name};
use super::snapshot_bodies::BodyLoader;
use super::tables::RocksBudget;
use crate::data_dir::{remove_dir_if_exists, replace_file};

#[derive(Default)]
struct Progress {
    backup_id: String,
    pieces: u64,
    bytes: u64,
    /// The file of the last piece, and where that piece ended.
    file: String,
    offset: u64,
    /// RocksDB's files are complete and verified. It changes them from now on.
    are_files_verified: bool,
    last_body: Option<BodyRef>,
}

tercet_machine::layout!(struct Progress { backup_id, pieces, bytes, file, offset, are_files_verified, last_body });

impl Progress {
    fn path(dir: &Path) -> PathBuf {
        dir.with_extension("progress")
    }

    /// Returns `None` if the file is missing or damaged.
    fn read(dir: &Path) -> io::Result<Option<Self>> {
        let Some(text) = read_if_intact(&Self::path(dir))? else { return Ok(None) };
        let Ok(bytes) = const_hex::decode(text) else { return Ok(None) };
        Ok(Self::from_bytes(&bytes.into()).ok())
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        replace_file(&Self::path(dir), &const_hex::encode(self.to_bytes()))
    }
}

/// A database that is being built. Its files stay when it is dropped.
pub(crate) struct StagedSnapshot {
    dir: PathBuf,
    bodies: BodyLoader,
    progress: Progress,
    /// An earlier process has verified the files, possibly long ago.
    is_verification_old: bool,
}

impl StagedSnapshot {
    /// Continues in `dir` if that has a part of this backup, and otherwise empties it.
    pub(crate) fn open(
        dir: PathBuf,
        backup_id: &str,
        budget: RocksBudget,
        dense: Option<DenseKeyRange>,
    ) -> io::Result<Self> {
        let progress = match Progress::read(&dir)? {
            Some(progress) if progress.backup_id == backup_id && dir.try_exists()? => progress,
            _ => {
                Self::delete(&dir)?;
                fs::create_dir_all(&dir)?;
                Progress { backup_id: backup_id.to_owned(), ..Progress::default() }
            }
        };

        let bodies = BodyLoader::new(dir.clone(), budget, dense, progress.last_body);
        Ok(Self { dir, bodies, is_verification_old: progress.are_files_verified, progress })
    }

    /// Deletes what was built in `dir`. The progress is deleted first, so that it never lists
    /// missing files.
    pub(crate) fn delete(dir: &Path) -> io::Result<()> {
        let progress = Progress::path(dir);
        if let Some(parent) = dir.parent()
            && progress.try_exists()?
        {
            fs::remove_file(progress)?;
            File::open(parent)?.sync_all()?;
        }
        remove_dir_if_exists(dir)
    }

    /// How many pieces it has.
    pub(crate) const fn pieces(&self) -> u64 {
        self.progress.pieces
    }

    /// The size of those pieces.
    pub(crate) const fn bytes(&self) -> u64 {
        self.progress.bytes
    }

    /// Adds the next piece. After an error the directory is useless.
    pub(crate) fn append(&mut self, name: &str, piece: &[u8]) -> io::Result<()> {
        if name == BODIES_FILE {
            self.verify_files()?;
            self.bodies.write(piece)?;
        } else {
            self.write_to_file(name, piece)?;
        }

        self.progress.pieces += 1;
        self.progress.bytes += piece.len() as u64;
        Ok(())
    }

    fn write_to_file(&mut self, name: &str, piece: &[u8]) -> io::Result<()> {
        if !is_safe_name(name) || self.progress.are_files_verified {
            return Err(io::Error::other(format!("the backup has an unexpected file {name:?}")));
        }
        if self.progress.file != name {
            self.progress.file = name.to_owned();
            self.progress.offset = 0;
        }

        let file =
            File::options().create(true).truncate(false).write(true).open(self.dir.join(name))?;
        file.write_all_at(piece, self.progress.offset)?;
        self.progress.offset += piece.len() as u64;
        file.sync_data()
    }

    fn verify_files(&mut self) -> io::Result<()> {
        if self.progress.are_files_verified {
            return Ok(());
        }

        verify_all(&self.dir)?;
        self.progress.are_files_verified = true;
        self.save()
    }

    /// Makes the pieces so far durable. Does nothing if the last one ends within a body.
    pub(crate) fn save(&mut self) -> io::Result<()> {
        if !self.bodies.is_between_bodies() {
            return Ok(());
        }

        self.progress.last_body = self.bodies.flush().map_err(io::Error::other)?;
        File::open(&self.dir)?.sync_all()?;
        self.progress.write(&self.dir)
    }

    /// Returns the directory of the complete database. Fails if a file is damaged, or a body is
    /// missing.
    pub(crate) fn finish(mut self) -> io::Result<PathBuf> {
        self.verify_files()?;
        self.save()?;
        self.bodies.finish()?;
        drop(self.bodies);

        if self.is_verification_old {
            verify_all(&self.dir)?;
        }
        Ok(self.dir)
    }
}

fn verify_all(dir: &Path) -> io::Result<()> {
    for file in file_checksums::list(dir).map_err(io::Error::other)? {
        file.verify(File::open(dir.join(&file.name))?).map_err(io::Error::other)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tercet_machine::RowSource as _;

    use super::*;
    use crate::state::tests::{DENSE, TestStore};
    use crate::state::{RowEngine as _, SnapshotData};

    #[test]
    fn it_continues_from_its_last_save_wherever_it_is_interrupted() {
        let source = TestStore::new();
        source.add(1..=30);
        source.rows.relocate_bodies(10).expect("relocated");
        let reader = source.rows.checkpoint().expect("a checkpoint").1.open().expect("opened");
        let mut pieces = Vec::new();
        for file in &reader.files {
            let mut offset = 0;
            while offset < file.bytes {
                let piece = reader.read(&file.name, offset, 4000).expect("read");
                offset += piece.len() as u64;
                pieces.push((&file.name, piece));
            }
        }

        let target = TestStore::new();
        let open = |id| {
            let dir = target.dir.path().join("staged");
            StagedSnapshot::open(dir, id, RocksBudget::default(), Some(DENSE)).expect("opened")
        };
        let mut other = open("another backup");
        other.append("000099.sst", b"other").and_then(|()| other.save()).expect("saved");

        // Each run saves one piece, and writes one more.
        for (number, (name, piece)) in pieces.iter().enumerate() {
            let mut staged = open("id");
            assert_eq!(staged.pieces(), number as u64);
            staged.append(name, piece).and_then(|()| staged.save()).expect("saved");
            if let Some((name, piece)) = pieces.get(number + 1) {
                staged.append(name, piece).expect("written");
            }
        }
        open("id").finish().expect("complete");

        let snapshot = open("id").finish().and_then(SnapshotData::of_dir).expect("still complete");
        target.rows.install(&snapshot).expect("installed");
        for body in (1..=30).map(BodyRef) {
            assert_eq!(target.rows.body(body), source.rows.body(body));
        }
    }

    #[test]
    fn unreadable_progress_deletes_nothing() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let dir = scratch.path().join("staged");
        let open = || StagedSnapshot::open(dir.clone(), "backup", RocksBudget::default(), None);
        open().expect("opened").append("000099.sst", b"loaded").expect("written");

        // Unlike a missing permission, a link to itself also stops root.
        let progress = Progress::path(&dir);
        std::os::unix::fs::symlink(&progress, &progress).expect("linked");
        open().map(drop).expect_err("the progress cannot be read");
        assert!(dir.join("000099.sst").exists());
    }
}

//! Verifies the files of a snapshot as they are streamed, without storing them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;

use super::bodies::{BODIES_FILE, decode_bodies};
use super::damage::shows_damage;
use super::file_checksums;
use super::snapshot::is_safe_name;

/// Verifies one snapshot.
pub(crate) struct StreamCheck {
    /// Gets the manifest and RocksDB's other small files, and an empty file for each large one.
    dir: PathBuf,
    digests: BTreeMap<String, crc_fast::Digest>,
    /// The beginning of a body that has not arrived completely.
    partial: Vec<u8>,
}

impl StreamCheck {
    /// `dir` is an empty directory, which the caller deletes afterwards.
    pub(crate) const fn new(dir: PathBuf) -> Self {
        Self { dir, digests: BTreeMap::new(), partial: Vec::new() }
    }

    /// Takes the next bytes of a file. Errors: `InvalidData` for damage.
    pub(crate) fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        if name == BODIES_FILE {
            self.partial.extend_from_slice(bytes);
            let (_, rest) = decode_bodies(&self.partial)?;
            self.partial = rest.to_vec();
            return Ok(());
        }
        if !is_safe_name(name) {
            return Err(damaged("a file has an unsafe name"));
        }

        self.digests
            .entry(name.to_owned())
            .or_insert_with(file_checksums::new_digest)
            .update(bytes);
        let mut file = File::options().create(true).append(true).open(self.dir.join(name))?;
        if !file_checksums::is_immutable(name) {
            file.write_all(bytes)?;
        }
        Ok(())
    }

    /// Errors: `InvalidData` for damage.
    pub(crate) fn finish(self) -> io::Result<()> {
        if !self.partial.is_empty() {
            return Err(damaged("the last body is incomplete"));
        }

        let files = match file_checksums::list(&self.dir) {
            Ok(files) => files,
            Err(failure) if shows_damage(&failure) => return Err(damaged(failure)),
            Err(failure) => return Err(io::Error::other(failure)),
        };
        files.iter().try_for_each(|file| file.check(&self.digests[&file.name])).map_err(damaged)
    }
}

fn damaged(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

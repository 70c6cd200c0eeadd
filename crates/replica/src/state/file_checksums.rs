//! Verifies RocksDB's table and blob files against the checksums that it made when it wrote them.
//!
//! Invariant: a file is verified before its first byte leaves the node, and again where it arrives.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crc_fast::{CrcAlgorithm, Digest};
use tercet_machine::StoreFailure;

use super::damage::corruption;
use super::manifest;
use super::tables::failed;

/// A table or blob file. Such a file never changes.
#[derive(Clone, Debug)]
pub(super) struct StoredFile {
    pub(super) name: String,
    checksum: u32,
}

pub(super) fn is_immutable(name: &str) -> bool {
    name.ends_with(".sst") || name.ends_with(".blob")
}

pub(super) fn new_digest() -> Digest {
    Digest::new(CrcAlgorithm::Crc32Iscsi)
}

/// The table and blob files of the checkpoint in `dir`. Fails if its manifest is damaged.
pub(super) fn list(dir: &Path) -> Result<Vec<StoredFile>, StoreFailure> {
    let current = fs::read_to_string(dir.join("CURRENT")).map_err(failed)?;
    let manifest_name = Path::new(current.trim_end()).file_name();
    let manifest_name = manifest_name.ok_or_else(|| corruption("CURRENT names no manifest"))?;
    let manifest = fs::read(dir.join(manifest_name)).map_err(failed)?;
    let checksums =
        manifest::checksums(&manifest).ok_or_else(|| corruption("the manifest does not decode"))?;

    let mut files = Vec::new();
    for item in fs::read_dir(dir).map_err(failed)? {
        let name = item.map_err(failed)?.file_name().to_string_lossy().into_owned();
        if let Some(&checksum) = checksums.get(&name) {
            files.push(StoredFile { name, checksum });
        } else if is_immutable(&name) {
            return Err(corruption(format!("the manifest does not list {name}")));
        }
    }
    Ok(files)
}

impl StoredFile {
    /// Fails unless `digest` is that of the bytes that were written.
    pub(super) fn check(&self, digest: &Digest) -> Result<(), StoreFailure> {
        if digest.finalize() != u64::from(self.checksum) {
            return Err(corruption(format!("the checksum of {} is wrong", self.name)));
        }
        Ok(())
    }

    /// Reads the whole file from the disk, and returns its size.
    pub(super) fn verify(&self, mut file: File) -> Result<u64, StoreFailure> {
        // The page cache may have bytes that the disk has lost, so they are evicted. macOS has no
        // such call.
        #[cfg(not(target_vendor = "apple"))]
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);

        let mut digest = new_digest();
        let bytes = io::copy(&mut file, &mut digest)
            .map_err(|error| corruption(format!("{} cannot be read: {error}", self.name)))?;
        self.check(&digest)?;
        Ok(bytes)
    }
}

//! The point from which the next audit continues. Each node keeps its own in a file, because it
//! audits its own replicas, and because read-only shards cannot store one.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use bytes::Bytes;
use redpacket_ledger::AuditCheckpoint;
use sha2::{Digest as _, Sha256};
use tercet_machine::{Layout, Tagged};

/// What has passed an audit. The default is the empty checkpoint, from which an audit is full.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct Checkpoint {
    #[bilrost(1)]
    pub(crate) ledger: AuditCheckpoint,
    /// The number of settled packets. `ledger` includes all their journal entries.
    #[bilrost(2)]
    pub(crate) settled: Option<u64>,
}

impl Tagged for Checkpoint {}

impl Checkpoint {
    /// Reads the file. If it is missing or damaged, the checkpoint is empty.
    pub(super) fn load(file: &Path) -> Self {
        let content = match fs::read(file) {
            Ok(content) => content,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Self::default(),
            Err(error) => {
                tracing::warn!(%error, "cannot read the checkpoint of the audit; the next audit is full");
                return Self::default();
            }
        };

        Self::from_file_content(&content).unwrap_or_else(|| {
            tracing::warn!("cannot read the checkpoint of the audit; the next audit is full");
            Self::default()
        })
    }

    /// Returns `None` if the content is damaged.
    fn from_file_content(content: &[u8]) -> Option<Self> {
        let (hash, body) = content.split_first_chunk::<32>()?;
        if *hash != <[u8; 32]>::from(Sha256::digest(body)) {
            return None;
        }
        Self::from_bytes(&Bytes::copy_from_slice(body)).ok()
    }

    /// Replaces the file atomically. It has the SHA-256 of the checkpoint, and then the checkpoint.
    pub(super) fn save(&self, file: &Path) -> io::Result<()> {
        let body = self.to_bytes();
        let temporary = file.with_extension("new");

        let mut out = File::create(&temporary)?;
        out.write_all(&Sha256::digest(&body))?;
        out.write_all(&body)?;
        out.sync_all()?;

        fs::rename(temporary, file)?;
        if let Some(directory) = file.parent() {
            File::open(directory)?.sync_all()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_or_damaged_file_is_the_empty_checkpoint() {
        let directory = tempfile::tempdir().expect("a folder can be made");
        let file = directory.path().join("checkpoint");
        assert_eq!(Checkpoint::load(&file), Checkpoint::default());
        let saved = Checkpoint { settled: Some(7), ..Checkpoint::default() };
        saved.save(&file).expect("the file is written");
        assert_eq!(Checkpoint::load(&file), saved);
        let content = fs::read(&file).expect("the file is read");
        for position in 0..content.len() {
            let mut damaged = content.clone();
            damaged[position] ^= 1;
            fs::write(&file, damaged).expect("the file is written");
            assert_eq!(Checkpoint::load(&file), Checkpoint::default(), "byte {position}");
        }
    }
}

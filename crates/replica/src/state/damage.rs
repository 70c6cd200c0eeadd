//! Whether the rows of a replica are damaged. Such a replica halts, and gets a snapshot from
//! another one (see `shard::halt`).
//!
//! Damage is *latent* while only a checkpoint or the checksum of a whole file shows it. Each read
//! has a checksum of its own, so such a replica can still serve, and does so if no other one is
//! intact (see `shard::repair`).

use std::collections::BTreeMap;
use std::path::PathBuf;

use parking_lot::Mutex;
use tercet_machine::{StoreFailure, StoreFailureKind};

/// RocksDB's errors about damaged files begin with this word.
const CORRUPTION: &str = "Corruption";
/// How RocksDB and the standard library mark an error of the operating system in their texts.
const SYSTEM_ERROR_MARKS: [&str; 2] = ["IO error", "(os error "];
/// The errors of the operating system that mean that a file has lost data: `ENOENT`, `EIO` (musl
/// has its own text), and the two with which file systems report a wrong checksum.
const DATA_LOSS_ERRORS: [&str; 5] =
    ["No such file", "Input/output error", "I/O error", "Bad message", "Structure needs cleaning"];
/// RocksDB's errors for a database that is still open, in this process or in another one.
const LOCK_ERRORS: [&str; 2] = ["lock hold by current process", "While lock file"];

/// The kind of the error with this text. RocksDB's status reaches Rust only as text: even
/// `rocksdb::Error::kind` reads the first word.
pub(super) fn kind_of(text: &str) -> StoreFailureKind {
    if text.starts_with(CORRUPTION) {
        return StoreFailureKind::Corruption;
    }
    StoreFailureKind::Other
}

/// The error for damage that RocksDB has not reported as such. Operators read the same word for
/// both.
pub(super) fn corruption(what: impl std::fmt::Display) -> StoreFailure {
    StoreFailure { kind: StoreFailureKind::Corruption, message: format!("Corruption: {what}") }
}

/// Whether an error means that a file is missing. RocksDB passes the system's error on only as
/// text.
pub(super) fn is_file_missing(text: &str) -> bool {
    text.contains("No such file")
}

/// Whether a file is damaged.
pub(super) fn is_corruption(failure: &StoreFailure) -> bool {
    failure.kind == StoreFailureKind::Corruption
}

/// Whether a failed read shows damage, such as a wrong checksum, a bad sector or a missing file.
/// Other errors of the operating system, such as a missing permission, a held lock or too many open
/// files, say nothing about the content of a file.
pub(crate) fn shows_damage(error: &dyn std::fmt::Display) -> bool {
    let text = error.to_string();
    let is_system_error = SYSTEM_ERROR_MARKS.iter().any(|mark| text.contains(mark));

    !is_system_error || DATA_LOSS_ERRORS.iter().any(|loss| text.contains(loss))
}

/// Whether an error means that the database is still open elsewhere.
pub(crate) fn is_locked(error: &dyn std::fmt::Display) -> bool {
    let text = error.to_string();
    LOCK_ERRORS.iter().any(|lock| text.contains(lock))
}

/// The first damage that was found in a database.
#[derive(Default)]
pub(super) struct Damage {
    /// The error that has halted the replica, or is about to.
    halting: Mutex<Option<String>>,
    /// The error of each damaged file, or of its database.
    latent: Mutex<BTreeMap<PathBuf, String>>,
}

impl Damage {
    pub(super) fn get(&self) -> Option<String> {
        self.halting.lock().clone()
    }

    /// Describes the first damaged file that still exists. Damage ends when its file is deleted.
    pub(super) fn latent(&self) -> Option<String> {
        let mut latent = self.latent.lock();
        latent.retain(|path, _| path.exists());
        latent.values().next().cloned()
    }

    pub(super) fn report_latent(&self, path: PathBuf, failure: &StoreFailure) {
        if shows_damage(failure) {
            self.latent.lock().insert(path, failure.message.clone());
        }
    }

    pub(super) fn report_read(&self, failure: &StoreFailure) {
        // In a memory-only read, an error means only that the disk is needed.
        if !crate::memory_only::is_on() && shows_damage(failure) {
            self.halting.lock().get_or_insert_with(|| failure.message.clone());
        }
    }

    /// Records a failed write as damage if it reports corruption. RocksDB refuses all writes once a
    /// compaction has found a damaged file. Other failures, such as a full disk, would not be cured
    /// by a new copy.
    pub(super) fn report_write(&self, failure: &StoreFailure) {
        if is_corruption(failure) {
            self.report_read(failure);
        }
    }

    pub(super) fn clear(&self) {
        *self.halting.lock() = None;
        self.latent.lock().clear();
    }
}

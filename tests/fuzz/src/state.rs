//! The decoders of stored state: positions, the body index, and the bodies of a snapshot.

#[path = "../../../crates/replica/src/state/bodies.rs"]
mod bodies;
#[path = "../../../crates/replica/src/state/damage.rs"]
mod damage;
#[path = "../../../crates/replica/src/state/engine.rs"]
mod engine;
#[path = "../../../crates/replica/src/state/file_checksums.rs"]
mod file_checksums;
#[path = "../../../crates/replica/src/state/manifest.rs"]
mod manifest;
#[path = "../../../crates/replica/src/state/snapshot.rs"]
mod snapshot;

/// Stands in for the module that needs RocksDB.
mod tables {
    use tercet_machine::StoreFailure;

    pub(super) fn failed(error: impl std::fmt::Display) -> StoreFailure {
        StoreFailure::new(error.to_string())
    }
}

use bytes::Bytes;
pub(crate) use snapshot::SnapshotFile;

pub(crate) fn fuzz(bytes: Bytes) {
    let _ = engine::read_position(bytes.to_vec());
    let _ = bodies::decode_index_entry(&bytes);
    if let Ok((bodies, rest)) = bodies::decode_bodies(&bytes) {
        let decoded_bytes: usize = bodies.iter().map(|(_, body)| body.len()).sum();
        assert!(
            decoded_bytes + rest.len() <= bytes.len(),
            "the decoded bodies are no larger than the input"
        );
    }
}

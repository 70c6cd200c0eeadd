//! The decoders of stored state: positions, the body index, and the bodies of a snapshot.

#[path = "../../../crates/replica/src/state/bodies.rs"]
mod bodies;
#[path = "../../../crates/replica/src/state/engine.rs"]
mod engine;
#[path = "../../../crates/replica/src/state/snapshot.rs"]
mod snapshot;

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

//! The decoders of stored state: positions, the body index, and the bodies of a snapshot.

#[path = "../../replica/src/state/bodies.rs"]
mod bodies;
#[path = "../../replica/src/state/engine.rs"]
mod engine;
#[path = "../../replica/src/state/snapshot.rs"]
mod snapshot;

use bytes::Bytes;
pub(crate) use snapshot::SnapshotFile;

pub(crate) fn fuzz(bytes: Bytes) {
    let _ = engine::read_position(bytes.to_vec());
    let _ = bodies::decode_index_entry(&bytes);
    let mut decoded_bytes = 0;
    let result = bodies::decode_bodies(&bytes[..], bytes.len() as u64, &mut |_, body| {
        decoded_bytes += body.len();
        Ok(())
    });
    assert!(
        result.is_err() || decoded_bytes <= bytes.len(),
        "the decoded bodies are no larger than the input"
    );
}

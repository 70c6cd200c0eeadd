//! The decoders of the replication protocol's requests and responses.

#[path = "../../../crates/replica/src/net/log_id_checks.rs"]
mod log_id_checks;
#[path = "../../../crates/replica/src/net/message.rs"]
mod message;
#[path = "../../../crates/replica/src/net/vectored.rs"]
mod vectored;

use bytes::Bytes;
use message::{Hello, ProposeResponse, Request};
use tercet_machine::Layout as _;

/// The number of files comes from the sender's own snapshot, not from the response.
const SNAPSHOT_FILES: usize = 2;

pub(crate) fn fuzz(bytes: Bytes) {
    if let Ok((shard, request)) = Request::decode(bytes.clone()) {
        let encoded = request.encode(shard);
        assert!(
            Request::decode(encoded).is_ok_and(|(decoded_shard, _)| decoded_shard == shard),
            "the request survives a round trip"
        );
    }
    let _ = (Hello::from_bytes(&bytes), ProposeResponse::from_bytes(&bytes));
    let _ =
        (message::read_vote_response(bytes.clone()), message::read_append_result(bytes.clone()));
    let _ = message::read_snapshot_progress(bytes.clone(), SNAPSHOT_FILES);
    let _ = message::read_install_response(bytes.clone());
    let _ = message::read_response(bytes);
}

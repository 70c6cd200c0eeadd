//! The decoders of the replication protocol's requests and responses.

#[path = "../../replica/src/net/message.rs"]
mod message;
#[path = "../../replica/src/net/vectored.rs"]
mod vectored;

use bytes::Bytes;
use machine::Layout as _;
use message::{Hello, ProposeResponse, Request};

pub(crate) fn fuzz(bytes: Bytes) {
    if let Ok((group, request)) = Request::decode(bytes.clone()) {
        let encoded = request.encode(group);
        assert!(
            Request::decode(encoded).is_ok_and(|(decoded_group, _)| decoded_group == group),
            "the request survives a round trip"
        );
    }
    let _ = (Hello::from_bytes(&bytes), ProposeResponse::from_bytes(&bytes));
    let _ =
        (message::read_vote_response(bytes.clone()), message::read_append_result(bytes.clone()));
    let _ = message::read_response(bytes);
}

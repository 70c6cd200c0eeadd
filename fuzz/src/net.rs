//! The decoders of the replication protocol: requests and answers of peers.
//!
//! Must never: answer one.

#[path = "../../replica/src/net/message.rs"]
mod message;
#[path = "../../replica/src/net/vectored.rs"]
mod vectored;

use bytes::Bytes;
use machine::Layout as _;
use message::{Hello, ProposeResponse, Request};

/// One message of a peer.
pub(crate) fn play(bytes: Bytes) {
    if let Ok((group, request)) = Request::decode(bytes.clone()) {
        let again = request.encode(group);
        assert!(
            Request::decode(again).is_ok_and(|(same, _)| same == group),
            "a request reads back"
        );
    }
    let _ = (Hello::from_bytes(&bytes), ProposeResponse::from_bytes(&bytes));
    let _ =
        (message::read_vote_response(bytes.clone()), message::read_append_result(bytes.clone()));
    let _ = message::read_response(bytes);
}

//! A TCP frame: the length limits of its header, and a round trip of its envelope.

#[path = "../../../queue-server/src/api/cmq_tcp/frame.rs"]
mod frame;

/// The generated messages.
mod wire {
    include!(concat!(env!("OUT_DIR"), "/cmq.rs"));
}

use bytes::Bytes;
use frame::{ENVELOPE_BYTES_MAX, HEAD_BYTES, LOGIN_BYTES_MAX};

pub(crate) fn fuzz(bytes: Bytes) {
    let Some(head) = bytes.first_chunk::<HEAD_BYTES>() else { return };
    let before_login = frame::body_bytes(*head, LOGIN_BYTES_MAX);
    if let Ok(length) = frame::body_bytes(*head, ENVELOPE_BYTES_MAX) {
        assert!(
            length <= ENVELOPE_BYTES_MAX && (before_login.is_ok() == (length <= LOGIN_BYTES_MAX))
        );
    }
    // Ignore the length in the header: the fuzzer would need long to find the matching one.
    if let Ok(envelope) = frame::envelope(bytes.slice(HEAD_BYTES..)) {
        let encoded = frame::write(&envelope).expect("a decoded envelope can be encoded");
        assert!(
            frame::envelope(encoded.slice(HEAD_BYTES..)).is_ok_and(|decoded| decoded == envelope),
            "the envelope survives a round trip"
        );
    }
}

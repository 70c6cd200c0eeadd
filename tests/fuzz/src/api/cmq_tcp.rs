//! Fuzzes the frames of CMQ over TCP: checks the length limits of the header, and that a decoded
//! envelope survives a round trip.

#[path = "../../../../queue-server/src/api/cmq_tcp/frame.rs"]
mod frame;

/// The generated messages.
mod wire {
    include!(concat!(env!("OUT_DIR"), "/cmq.rs"));
}

use bytes::Bytes;
use frame::{HEAD_BYTES, MAX_ENVELOPE_BYTES, MAX_LOGIN_BYTES};

pub(crate) fn fuzz(bytes: Bytes) {
    let Some(head) = bytes.first_chunk::<HEAD_BYTES>() else { return };
    let before_login = frame::body_bytes(*head, MAX_LOGIN_BYTES);
    if let Ok(length) = frame::body_bytes(*head, MAX_ENVELOPE_BYTES) {
        assert!(
            length <= MAX_ENVELOPE_BYTES && (before_login.is_ok() == (length <= MAX_LOGIN_BYTES))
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

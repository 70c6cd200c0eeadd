//! A client identifies a request by a session and a sequence number, so that a retry is applied
//! only once. The server adds an owner (the caller) and a digest of the request to this request id.
//!
//! The shard checks both. The owner ensures that only the caller that opened a session can use
//! it. The digest ensures that a retry under the same id equals the first attempt. The digest
//! leaves out what may differ between two attempts of one call: the request id itself, how long the
//! call waits, and its trace.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use tercet_machine::key_hash;
use tercet_proto::Message;
use tercet_proto::queue::v1::{NewMessage, NewPublication, RequestId};
use tercet_proto::traces::TRACEPARENT;
use tercet_queue_core::limits::MAX_DEDUP_ID_BYTES;

use super::operations::ServiceOperation;
use crate::service::Caller;
use crate::service::error::ServiceResult;

/// Adds the owner and the digest to the request id, if the request has one.
///
/// The digest is stored unencrypted, and a short body could be guessed from a plain hash. So
/// `conceal` turns it into a keyed hash.
pub(super) fn bind_request_id<O: ServiceOperation>(
    request: &mut O,
    owner: u64,
    conceal: impl FnOnce(u64) -> ServiceResult<u64>,
) -> ServiceResult<()> {
    let id = request.request_id();
    request.set_request_id(None);
    let Some(id) = id else { return Ok(()) };

    let mut input = request.digest_input();
    input.extend_from_slice(O::NAME.as_bytes());
    let digest = conceal(key_hash(&input))?;

    request.set_request_id(Some(RequestId { owner, digest, ..id }));
    Ok(())
}

/// Whether a call has a valid idempotency key.
pub(super) fn is_key(idempotency_key: &str) -> bool {
    (1..=MAX_DEDUP_ID_BYTES).contains(&idempotency_key.len())
}

/// Makes an idempotency key belong to the caller's key pair or role. Two callers that choose the
/// same key then make two calls. An invalid key stays, so that the leader refuses it.
pub(super) fn bind_idempotency_key(key: &mut String, caller: &Caller) {
    if !is_key(key) {
        return;
    }

    let owner = caller.session_owner().to_be_bytes();
    let digest = Sha256::new_with_prefix(owner).chain_update(&key).finalize();
    key.clear();
    BASE64_STANDARD_NO_PAD.encode_string(&digest[..16], key);
}

/// A message to a queue or a topic.
pub(super) trait WithBody: Message {
    fn body_and_headers(&mut self) -> (&mut Bytes, &mut BTreeMap<String, String>);
}

impl WithBody for NewMessage {
    fn body_and_headers(&mut self) -> (&mut Bytes, &mut BTreeMap<String, String>) {
        (&mut self.body, &mut self.headers)
    }
}

impl WithBody for NewPublication {
    fn body_and_headers(&mut self) -> (&mut Bytes, &mut BTreeMap<String, String>) {
        (&mut self.body, &mut self.headers)
    }
}

/// The digest's input for messages to the queue or topic `name`. Their bodies are hashed in place,
/// not copied.
pub(super) fn digest_input_of_messages(name: &str, messages: &mut [impl WithBody]) -> Vec<u8> {
    let mut input = name.as_bytes().to_vec();
    for message in messages {
        // The body and the trace are taken out while the rest is encoded, and then put back.
        let (body, headers) = message.body_and_headers();
        let taken_body = std::mem::take(body);
        let taken_trace = headers.remove_entry(TRACEPARENT);

        input.extend_from_slice(&key_hash(&taken_body).to_le_bytes());
        input.append(&mut message.encode_length_delimited_to_vec());

        let (body, headers) = message.body_and_headers();
        *body = taken_body;
        headers.extend(taken_trace);
    }
    input
}

#[cfg(test)]
mod tests {
    use tercet_proto::queue::v1::*;

    use super::*;

    const ID: RequestId = RequestId { session: 5, sequence: 6, shard: 1, owner: 1, digest: 1 };

    /// Returns the digest that the server computes, and checks that it changes only the request id.
    fn digest<O: ServiceOperation + PartialEq + std::fmt::Debug>(mut request: O) -> u64 {
        request.set_request_id(Some(ID));
        let before = request.clone();
        bind_request_id(&mut request, 9, Ok).expect("nothing is concealed");
        let id = request.request_id().expect("the request keeps its id");
        assert_eq!(id, RequestId { owner: 9, digest: id.digest, ..ID });
        request.set_request_id(Some(ID));
        assert_eq!(request, before, "nothing else changes");
        id.digest
    }

    #[test]
    fn retries_have_the_same_digest_and_different_requests_do_not() {
        let queue = || "q".to_owned();
        let message = |body: &'static [u8], trace: &str| NewMessage {
            body: body.into(),
            headers: [(TRACEPARENT.to_owned(), trace.to_owned())].into(),
            ..NewMessage::default()
        };
        let send = |queue: &str, messages| SendRequest {
            queue: queue.to_owned(),
            messages,
            ..SendRequest::default()
        };
        let receive = |max_messages, wait_ms| ReceiveRequest {
            queue: queue(),
            max_messages,
            wait_ms,
            ..ReceiveRequest::default()
        };
        let ack = AckRequest { queue: queue(), receipts: vec!["1".to_owned()], request: None };
        let extend = ExtendRequest {
            queue: queue(),
            receipts: vec!["1".to_owned()],
            ..ExtendRequest::default()
        };
        let first = digest(send("q", vec![message(b"a", "1")]));
        assert_eq!(digest(send("q", vec![message(b"a", "2")])), first);
        assert_eq!(digest(receive(1, Some(5))), digest(receive(1, None)));
        let mut digests = [
            first,
            digest(send("r", vec![message(b"a", "1")])),
            digest(send("q", vec![message(b"b", "1")])),
            digest(send("q", vec![message(b"a", "1"), message(b"a", "1")])),
            digest(receive(1, None)),
            digest(receive(2, None)),
            digest(ack),
            digest(extend),
            digest(PurgeQueueRequest { queue: queue(), request: None }),
            digest(DeleteQueueRequest { queue: queue(), request: None }),
        ];
        digests.sort_unstable();
        assert!(digests.windows(2).all(|pair| pair[0] != pair[1]), "{digests:?}");
    }
}

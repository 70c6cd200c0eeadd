//! A client identifies a request by a session and a sequence number, so that a retry is applied
//! only once. The server adds an owner (the caller) and a digest of the request to this request id.
//!
//! The shard checks both. The owner ensures that only the caller that opened a session can use
//! it. The digest ensures that a retry under the same id equals the first attempt. The digest
//! leaves out what may differ between two attempts of one call: the request id itself, how long the
//! call waits, and its trace.

/// Adds the owner and the digest to the request id, if the request has one.
macro_rules! set_owner {
    ($request:ident: $name:ident, $digest:ident, $owner:ident) => {
        if let Some(id) = $request.request.take().filter(|id| id.session != 0) {
            let mut contents = contents!($request $digest);
            contents.extend_from_slice(stringify!($name).as_bytes());
            let digest = tercet_machine::key_hash(&contents);
            $request.request = Some(RequestId { owner: $owner, digest, ..id });
        }
    };
}

/// The bytes that are hashed for the digest. The second argument selects them, and comes from the
/// table of calls.
macro_rules! contents {
    ($request:ident all) => {
        $request.encode_to_vec()
    };
    ($request:ident all_but_wait) => {{
        let wait_ms = std::mem::take(&mut $request.wait_ms);
        let bytes = $request.encode_to_vec();
        $request.wait_ms = wait_ms;
        bytes
    }};
    // Bodies are hashed in place, not copied.
    ($request:ident messages) => {{
        let mut bytes = $request.permission().name().as_bytes().to_vec();
        for message in &mut $request.messages {
            let body = std::mem::take(&mut message.body);
            let trace = message.headers.remove_entry(TRACEPARENT);
            bytes.extend_from_slice(&tercet_machine::key_hash(&body).to_le_bytes());
            bytes.append(&mut message.encode_length_delimited_to_vec());
            message.body = body;
            message.headers.extend(trace);
        }
        bytes
    }};
}

pub(in crate::service) use {contents, set_owner};

#[cfg(test)]
mod tests {
    use tercet_proto::queue::v1::*;
    use tercet_proto::traces::TRACEPARENT;

    use crate::service::access::permissions::ServiceRequest as _;

    const ID: RequestId = RequestId { session: 5, sequence: 6, shard: 1, owner: 1, digest: 1 };

    /// Returns the digest that the server computes, and checks that it changes only the request id.
    macro_rules! digest {
        ($request:expr) => {{
            let mut request = $request;
            request.request = Some(ID);
            let before = request.clone();
            request.set_request_owner(9);
            let id = request.request.expect("the request keeps its id");
            assert_eq!(id, RequestId { owner: 9, digest: id.digest, ..ID });
            request.request = Some(ID);
            assert_eq!(request, before, "nothing else changes");
            id.digest
        }};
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
        let ack = AckRequest { queue: queue(), receipts: vec![1], request: None };
        let extend =
            ExtendRequest { queue: queue(), receipts: vec![1], ..ExtendRequest::default() };
        let first = digest!(send("q", vec![message(b"a", "1")]));
        assert_eq!(digest!(send("q", vec![message(b"a", "2")])), first);
        assert_eq!(digest!(receive(1, Some(5))), digest!(receive(1, None)));
        let mut digests = [
            first,
            digest!(send("r", vec![message(b"a", "1")])),
            digest!(send("q", vec![message(b"b", "1")])),
            digest!(send("q", vec![message(b"a", "1"), message(b"a", "1")])),
            digest!(receive(1, None)),
            digest!(receive(2, None)),
            digest!(ack),
            digest!(extend),
            digest!(PurgeQueueRequest { queue: queue(), request: None }),
            digest!(DeleteQueueRequest { queue: queue(), request: None }),
        ];
        digests.sort_unstable();
        assert!(digests.windows(2).all(|pair| pair[0] != pair[1]), "{digests:?}");
    }
}

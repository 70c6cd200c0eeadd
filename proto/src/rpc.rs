//! The gRPC methods as types, for code that treats all of them alike.
//!
//! tonic's generated clients and servers compile its whole call path once for each method. Code
//! that encodes a request first, and then passes bytes, is compiled only once.

use prost::Message;
use prost::bytes::Bytes;
use tonic::client::Grpc;
use tonic::codegen::BoxFuture;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Status, Streaming};

use crate::codec::BytesCodec;
use crate::credentials::Authorized;
use crate::limits::MAX_WIRE_BYTES;
use crate::queue::v1::RequestId;

/// A message that has exactly one reply.
pub trait RequestMessage: Message + Default + Clone + 'static {
    /// The message that answers it.
    type Reply: Message + Default + 'static;

    /// The name of the message, such as `SendRequest`.
    const NAME: &'static str;
    /// Whether the message has a field for a request id.
    const HAS_REQUEST_ID: bool = false;

    /// The request id. An id without a session counts as none.
    fn request_id(&self) -> Option<RequestId> {
        None
    }

    /// Replaces the request id. Does nothing if the message has no such field.
    fn set_request_id(&mut self, _id: Option<RequestId>) {}
}

/// The request of a unary gRPC method. `build.rs` implements this for all of them.
pub trait Rpc: RequestMessage {
    /// The method's HTTP path, such as `/tercet.queue.v1.Queue/Send`.
    const PATH: &'static str;
}

include!(concat!(env!("OUT_DIR"), "/rpcs.rs"));

/// Calls a method once, without retries.
///
/// Errors: the status of the call. [`crate::outcome::outcome_of`] tells whether it may have been
/// applied.
pub async fn call<R: Rpc>(channel: &Authorized, request: &R) -> Result<R::Reply, Status> {
    let request = Request::new(request.encode_to_vec().into());
    let reply = call_encoded(channel.clone(), R::PATH, request).await?;
    decode(reply)
}

/// As [`call`], for a request and a reply that are encoded.
pub async fn call_encoded(
    channel: Authorized,
    path: &'static str,
    request: Request<Bytes>,
) -> Result<Bytes, Status> {
    start_call(channel, path, request).await?.read().await
}

/// The first half of [`call_encoded`]: sends the request, and waits until the reply begins.
pub fn start_call(
    channel: Authorized,
    path: &'static str,
    request: Request<Bytes>,
) -> BoxFuture<IncomingReply, Status> {
    // Without the box, each crate that awaits the future would compile it again.
    Box::pin(async move {
        let mut client = Grpc::new(channel)
            .max_decoding_message_size(MAX_WIRE_BYTES)
            .max_encoding_message_size(MAX_WIRE_BYTES);
        let readiness = client.ready().await;
        readiness.map_err(|error| Status::unknown(format!("the channel is not ready: {error}")))?;

        // On the wire this is the same as `unary`, but it returns when the headers arrive.
        let path = PathAndQuery::from_static(path);
        let response = client.server_streaming(request, path, BytesCodec).await?;
        Ok(IncomingReply(response.into_inner()))
    })
}

/// The reply to a unary call, of which the headers have arrived.
#[derive(Debug)]
pub struct IncomingReply(Streaming<Bytes>);

impl IncomingReply {
    /// Waits for the encoded message. Errors: as for [`call`].
    pub fn read(mut self) -> BoxFuture<Bytes, Status> {
        Box::pin(async move {
            let message = self.0.message().await?;
            self.0.trailers().await?;
            message.ok_or_else(|| Status::internal("the reply has no message"))
        })
    }
}

/// Decodes a request or a reply. Its fields of type `bytes` share the memory of `encoded`.
///
/// Errors: `INTERNAL`, as gRPC specifies for a message that cannot be parsed.
pub fn decode<M: Message + Default>(encoded: Bytes) -> Result<M, Status> {
    M::decode(encoded).map_err(|error| Status::internal(error.to_string()))
}

//! A gRPC client that sends arbitrary bytes to any method and never retries.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use tercet_client::Credentials;
use tercet_net::Connector;
use tercet_proto::outcome::{Outcome, outcome_of};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

/// The timeout of each call.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// A connection to one node.
#[derive(Clone, Debug)]
pub struct RawClient {
    grpc: Grpc<Channel>,
    authorization: Option<String>,
}

impl RawClient {
    /// Connects to `address`. Calls carry `credentials` if given.
    pub async fn connect(address: &str, credentials: Option<&Credentials>) -> Self {
        Self::connect_with(&Connector::default(), address, credentials).await
    }

    /// Like [`Self::connect`], through a connector that may use TLS.
    pub async fn connect_with(
        connector: &Connector,
        address: &str,
        credentials: Option<&Credentials>,
    ) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("valid address");
        let channel = connector.connected(&endpoint.timeout(CALL_TIMEOUT)).await.expect("connect");
        let grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
        Self { grpc, authorization: credentials.map(Credentials::header) }
    }

    /// Calls a method, such as `/tercet.queue.v1.Queue/Send`, with one message. Returns the first
    /// message of the response, if any.
    pub async fn call(&mut self, rpc: &str, message: Bytes) -> Result<Option<Bytes>, Status> {
        self.grpc
            .ready()
            .await
            .map_err(|error| Status::new(Code::Unavailable, error.to_string()))?;
        let mut request = Request::new(tokio_stream::once(message));
        if let Some(authorization) = &self.authorization {
            let header = authorization.parse().expect("valid header");
            request.metadata_mut().insert("authorization", header);
        }
        let replies =
            self.grpc.streaming(request, rpc.parse().expect("valid path"), BytesCodec).await?;
        replies.into_inner().message().await
    }
}

/// The error number of a call that the server refused with a numbered error. Returns 0 if the call
/// succeeded or failed in another way.
#[must_use]
pub fn error_number<T>(result: &Result<T, Status>) -> u16 {
    match result.as_ref().map_err(outcome_of) {
        Err(Outcome::Refused { number }) => number,
        Ok(_) | Err(_) => 0,
    }
}

/// Passes messages through without encoding or decoding.
#[derive(Clone, Copy, Debug, Default)]
struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        let length = buffer.remaining();
        Ok(Some(buffer.copy_to_bytes(length)))
    }
}

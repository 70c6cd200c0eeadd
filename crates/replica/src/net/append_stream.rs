//! The client side of the gRPC call `Append`, written by hand so that entries are not copied.
//!
//! tonic's codec would copy each message into a buffer first. This file produces the same bytes on
//! the wire as the generated code does for the protobuf message `Frame`:
//!
//! ```text
//!  gRPC header          compression flag 0 | length u32
//!  field `data`         key 0x0a | varint length | the parts of the message
//!  the other fields     the sender's identity, only in the first frame of a stream
//! ```

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::StreamExt as _;
use futures::stream::{BoxStream, Fuse};
use http::{Method, Request, Version};
use http_body::{Body, Frame as BodyFrame};
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::client::GrpcService as _;
use tonic::codec::Codec as _;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::vectored::VectoredMessage;
use super::wire::Frame;
use crate::limits::{MAX_MESSAGE_BYTES, MAX_STREAM_FRAME_BYTES};

const PATH: &str = "/tercet.replica.v1.Replication/Append";
/// The protobuf field number of `Frame::data`.
const DATA_FIELD: u32 = 1;
/// The gRPC header of a message has a compression flag and a length.
const GRPC_HEADER_BYTES: usize = 1 + 4;
const NOT_COMPRESSED: u8 = 0;
/// The key of the field `data` takes one byte, and its length up to ten.
const MAX_FIELD_HEADER_BYTES: usize = 1 + 10;

/// The body of the call.
struct AppendBody {
    /// Fused, because it may be polled after its end.
    requests: Fuse<BoxStream<'static, VectoredMessage>>,
    /// The rest of the current message.
    parts: VecDeque<Bytes>,
    /// The fields of `Frame` that identify this node. They are sent with the first message, and are
    /// empty afterwards.
    sender: Frame,
}

impl Body for AppendBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<BodyFrame<Bytes>, Infallible>>> {
        if self.parts.is_empty() {
            let Some(vectored) = ready!(self.requests.poll_next_unpin(context)) else {
                return Poll::Ready(None);
            };
            self.parts = encode_frame(vectored, &std::mem::take(&mut self.sender));
        }

        let data = match self.parts.front_mut() {
            Some(part) if part.len() > MAX_STREAM_FRAME_BYTES => {
                Some(part.split_to(MAX_STREAM_FRAME_BYTES))
            }
            _ => self.parts.pop_front(),
        };
        Poll::Ready(data.map(|data| Ok(BodyFrame::data(data))))
    }
}

/// Encodes a message as a gRPC frame, in several buffers. The first part of the message is small,
/// so it is copied into one buffer with the headers.
fn encode_frame(vectored: VectoredMessage, sender: &Frame) -> VecDeque<Bytes> {
    let data_bytes = vectored.len() as u64;
    let mut parts: VecDeque<Bytes> = vectored.parts().collect();
    let first_part = parts.pop_front().unwrap_or_default();

    let sender_fields = prost::Message::encode_to_vec(sender);
    let mut field_header = BytesMut::with_capacity(MAX_FIELD_HEADER_BYTES);
    encode_key(DATA_FIELD, WireType::LengthDelimited, &mut field_header);
    encode_varint(data_bytes, &mut field_header);
    let length = (field_header.len() + sender_fields.len()) as u64 + data_bytes;

    let mut out =
        BytesMut::with_capacity(GRPC_HEADER_BYTES + field_header.len() + first_part.len());
    out.put_u8(NOT_COMPRESSED);
    out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    out.extend_from_slice(&field_header);
    out.extend_from_slice(&first_part);

    parts.push_front(out.freeze());
    if !sender_fields.is_empty() {
        parts.push_back(sender_fields.into());
    }
    parts
}

/// Opens a stream of append requests. `sender` is a frame without data that identifies this node.
pub(super) async fn append(
    mut channel: Channel,
    requests: BoxStream<'static, VectoredMessage>,
    sender: Frame,
) -> Result<Streaming<Frame>, Status> {
    std::future::poll_fn(|context| channel.poll_ready(context))
        .await
        .map_err(|error| Status::from_error(error.into()))?;

    let body = tonic::body::Body::new(AppendBody {
        requests: requests.fuse(),
        parts: VecDeque::new(),
        sender,
    });
    let request = Request::builder().method(Method::POST).version(Version::HTTP_2).uri(PATH);
    let request =
        request.header("te", "trailers").header("content-type", "application/grpc").body(body);
    let request = request.map_err(|error| Status::internal(error.to_string()))?;

    let response = channel.call(request).await.map_err(|error| Status::from_error(error.into()))?;
    if let Some(status) = Status::from_header_map(response.headers())
        && status.code() != tonic::Code::Ok
    {
        return Err(status);
    }

    let code = response.status();
    let decoder = ProstCodec::<Frame, Frame>::default().decoder();
    Ok(Streaming::new_response(decoder, response.into_body(), code, None, Some(MAX_MESSAGE_BYTES)))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::super::vectored::VectoredWriter;
    use super::super::wire::StoreIdentity;
    use super::*;

    #[test]
    fn frames_equal_those_of_the_generated_code() {
        let store =
            |node| StoreIdentity { node, store_id: u64::MAX, starts: 300, format_version: 2 };
        for (payload, cluster_id) in
            [(0, 0), (1, 1), (100, 0), (5_000, 0), (5_000, u64::MAX), (300_000, 300)]
        {
            let (from, to) = ((payload > 1).then(|| store(1)), (payload > 100).then(|| store(2)));
            let payload = Bytes::from(vec![9; payload]);
            let mut writer = VectoredWriter::default();
            writer.out.raw(b"head");
            writer.add(&payload);
            writer.out.raw(b"tail");
            let vectored = writer.finish();
            let message =
                Frame { data: vectored.clone().join(), cluster_id, from, to }.encode_to_vec();
            let length = u32::try_from(message.len()).expect("it is short").to_be_bytes();
            let expected = [&[0][..], &length, &message].concat();
            let sender = Frame { cluster_id, from, to, ..Frame::default() };
            assert_eq!(
                encode_frame(vectored, &sender).into_iter().flatten().collect::<Vec<u8>>(),
                expected
            );
        }
    }
}

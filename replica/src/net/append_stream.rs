//! The gRPC call `Append` with its own request body, which sends entries without copying them.
//!
//! ```text
//!  0 | length u32 | 0x0a | varint length | the message's parts | first frame only: the sender
//! ```
//! tonic's codec would copy each message into a buffer first. The bytes on the wire are the same.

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
use crate::limits::MAX_MESSAGE_BYTES;

const PATH: &str = "/tercet.replica.v1.Replication/Append";
/// The protobuf field number of `Frame::data`.
const DATA: u32 = 1;

/// The body of the call.
struct AppendBody {
    /// Fused, because it may be polled after its end.
    requests: Fuse<BoxStream<'static, VectoredMessage>>,
    /// The rest of the current message.
    parts: VecDeque<Bytes>,
    /// The other fields of the first frame.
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
            self.parts = framed(vectored, &std::mem::take(&mut self.sender));
        }
        Poll::Ready(self.parts.pop_front().map(|part| Ok(BodyFrame::data(part))))
    }
}

/// Frames a message. Its first part is small, and is joined with the header.
fn framed(vectored: VectoredMessage, sender: &Frame) -> VecDeque<Bytes> {
    let bytes = vectored.len() as u64;
    let mut parts: VecDeque<Bytes> = vectored.parts().collect();
    let first = parts.pop_front().unwrap_or_default();
    let (mut head, tail) = (BytesMut::with_capacity(11), prost::Message::encode_to_vec(sender));
    encode_key(DATA, WireType::LengthDelimited, &mut head);
    encode_varint(bytes, &mut head);
    let length = (head.len() + tail.len()) as u64 + bytes;
    let mut out = BytesMut::with_capacity(5 + head.len() + first.len());
    out.put_u8(0);
    out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    out.extend_from_slice(&head);
    out.extend_from_slice(&first);
    parts.push_front(out.freeze());
    if !tail.is_empty() {
        parts.push_back(tail.into());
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
        .filter(|status| status.code() != tonic::Code::Ok)
    {
        return Err(status);
    }
    let (code, decoder) = (response.status(), ProstCodec::<Frame, Frame>::default().decoder());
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
        let store = |node| StoreIdentity { node, store_id: u64::MAX, starts: 300 };
        for (payload, cluster_epoch) in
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
                Frame { data: vectored.clone().join(), cluster_epoch, from, to }.encode_to_vec();
            let length = u32::try_from(message.len()).expect("it is short").to_be_bytes();
            let expected = [&[0][..], &length, &message].concat();
            let sender = Frame { cluster_epoch, from, to, ..Frame::default() };
            assert_eq!(
                framed(vectored, &sender).into_iter().flatten().collect::<Vec<u8>>(),
                expected
            );
        }
    }
}

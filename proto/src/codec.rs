//! A protobuf codec that allocates buffers of the exact size and limits the memory of decoded
//! calls.
//!
//! tonic's default codec starts with a small buffer and doubles it, which copies large replies
//! twice and leaves unused memory.

use std::any::TypeId;
use std::marker::PhantomData;

use prost::Message;
use prost::bytes::Buf as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic_prost::{ProstCodec, ProstDecoder};

use crate::queue::v1::{ExchangeRequest, PublishRequest, SendRequest};

/// Maximum number of protobuf fields in a request that carries messages. A full batch of 128
/// messages has about 3,000 fields.
pub const MAX_FIELDS: usize = 16 * 1024;

/// The codec of all generated services. It encodes messages of type `T` and decodes those of type
/// `U`.
#[derive(Debug)]
pub struct ExactCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for ExactCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for ExactCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ExactEncoder<T>;
    type Decoder = BoundedDecoder<U>;

    fn encoder(&mut self) -> ExactEncoder<T> {
        ExactEncoder(PhantomData)
    }

    fn decoder(&mut self) -> BoundedDecoder<U> {
        BoundedDecoder(ProstCodec::<T, U>::default().decoder())
    }
}

/// A decoder that rejects requests with too many fields before it decodes them. An empty queue
/// message takes 2 bytes on the wire and 150 in memory, so a small request could otherwise take a
/// lot of memory.
#[derive(Debug)]
pub struct BoundedDecoder<U>(ProstDecoder<U>);

impl<U: Message + Default + 'static> Decoder for BoundedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // The requests that carry queue messages, and how deeply the messages are nested in each.
        let message_depths = [
            (TypeId::of::<SendRequest>(), 1),
            (TypeId::of::<PublishRequest>(), 1),
            (TypeId::of::<ExchangeRequest>(), 2),
        ];
        let depth = message_depths
            .into_iter()
            .find(|(type_id, _)| *type_id == TypeId::of::<U>())
            .map(|(_, depth)| depth);
        if depth.is_some_and(|depth| count_fields(buffer.chunk(), depth) > MAX_FIELDS) {
            return Err(Status::invalid_argument("the call holds too many messages"));
        }
        self.0.decode(buffer)
    }
}

/// Counts the fields of a message and of nested ones, up to `depth` levels.
fn count_fields(mut bytes: &[u8], depth: u32) -> usize {
    let mut count = 0;
    while let Ok((tag, wire_type)) = decode_key(&mut bytes) {
        count += 1;
        if depth == 0 || wire_type != WireType::LengthDelimited {
            if skip_field(wire_type, tag, &mut bytes, DecodeContext::default()).is_err() {
                break;
            }
            continue;
        }
        let length = decode_varint(&mut bytes).ok().and_then(|length| usize::try_from(length).ok());
        let Some((inner, rest)) = length.and_then(|length| bytes.split_at_checked(length)) else {
            break;
        };
        count += count_fields(inner, depth - 1);
        bytes = rest;
    }
    count
}

/// Reserves the exact size before encoding.
#[derive(Debug)]
pub struct ExactEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for ExactEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(message.encoded_len());
        message
            .encode(buffer)
            .map_err(|error| Status::internal(format!("cannot encode the message: {error}")))
    }
}

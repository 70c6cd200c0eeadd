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
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Code, Status};
use tonic_prost::{ProstCodec, ProstDecoder};

use crate::outcome;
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
        check_field_count::<U>(buffer.chunk())?;
        self.0.decode(buffer)
    }
}

/// Fails if `bytes` encode a request of type `U` that has more than [`MAX_FIELDS`] fields.
fn check_field_count<U: 'static>(bytes: &[u8]) -> Result<(), Status> {
    const TEXT: &str = "the call holds too many messages, headers or attributes";
    let type_id = TypeId::of::<U>();
    if type_id == TypeId::of::<SendRequest>() || type_id == TypeId::of::<PublishRequest>() {
        if count_fields(bytes, 1) > MAX_FIELDS {
            return Err(outcome::refused(Code::InvalidArgument, outcome::CALL_TOO_LARGE, TEXT));
        }
    } else if type_id == TypeId::of::<ExchangeRequest>() && count_fields(bytes, 2) > MAX_FIELDS {
        // Not a refusal: the error ends a stream on which other calls may have been applied.
        return Err(Status::invalid_argument(TEXT));
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::v1::NewPublication;

    #[test]
    fn a_publish_with_too_many_fields_is_refused() {
        let check = |count| {
            let messages = vec![NewPublication::default(); count];
            let request = PublishRequest { messages, ..PublishRequest::default() };
            check_field_count::<PublishRequest>(&request.encode_to_vec())
                .map_err(|status| outcome::outcome_of(&status))
        };
        assert_eq!(check(MAX_FIELDS), Ok(()));
        let refused = outcome::Outcome::Refused { number: outcome::CALL_TOO_LARGE };
        assert_eq!(check(MAX_FIELDS + 1), Err(refused));
    }
}

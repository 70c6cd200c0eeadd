//! The format that can grow: commands, replies, outbox records and most rows are [bilrost]
//! messages.
//!
//! Each field states its tag, as in `#[bilrost(3)]`, and a field with the value zero, `None` or
//! empty is left out. So equal values have equal bytes, and a type gains a field like this:
//!
//! 1. Give it the next tag, and let zero mean the old behaviour. Never change or reuse a tag. An
//!    enum with data has no zero, so a new field that contains one must be an `Option`.
//! 2. Give it another value only at a new feature level (see [`crate::Machine::required_level`]).
//!    Until then old and new releases write the same bytes.
//!
//! A build that meets an unknown field or variant fails to decode it. Its replica then halts, and
//! does not diverge.

use bilrost::encoding::{ForOverwrite, General, GeneralPacked, PlainBytes, Proxiable};
use bilrost::{DecodeErrorKind, OwnedMessage};
use bytes::Bytes;

use crate::layout::{DecodeError, Layout, Reader, Writer};
use crate::limited_input::LimitedInput;

/// A message that is stored or sent by itself. Its [`Layout`] consumes the rest of the input.
pub trait Tagged: OwnedMessage + Sized {
    /// Whether fields of a newer release are dropped. That is safe only if no state depends on
    /// them.
    const IGNORES_UNKNOWN_FIELDS: bool = false;

    /// Whether the value may be used. Checked after decoding.
    fn is_valid(&self) -> bool {
        true
    }
}

impl<T: Tagged> Layout for T {
    fn encode(&self, out: &mut Writer) {
        // Fails only if the buffer cannot grow.
        let encoded = bilrost::Message::encode(self, out.buffer());
        assert!(encoded.is_ok(), "a message fits into memory");
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let bytes = input.raw(input.left())?;
        let value: T =
            if T::IGNORES_UNKNOWN_FIELDS { decode_known(bytes)? } else { decode_exactly(bytes)? };

        if !value.is_valid() {
            return Err(DecodeError::Invalid("length of a list"));
        }
        Ok(value)
    }

    fn size_hint(&self) -> usize {
        self.encoded_len()
    }
}

/// Decodes a message. Fails if it has a field that this build does not know.
pub fn decode_exactly<T: OwnedMessage>(bytes: Bytes) -> Result<T, DecodeError> {
    let length = bytes.len();
    let value: T = decode_known(bytes)?;

    // Skipped fields make the value shorter than its input.
    if value.encoded_len() != length {
        return Err(DecodeError::UnknownField);
    }
    Ok(value)
}

/// Decodes a message, and skips the fields that this build does not know.
fn decode_known<T: OwnedMessage>(bytes: Bytes) -> Result<T, DecodeError> {
    let mut input = LimitedInput::new(bytes);
    let decoded = T::decode(&mut input);
    if input.is_exceeded() {
        return Err(DecodeError::Invalid("number of values"));
    }

    decoded.map_err(|error| match error.kind() {
        DecodeErrorKind::Truncated => DecodeError::Short,
        DecodeErrorKind::UnknownField | DecodeErrorKind::OutOfDomainValue => {
            DecodeError::UnknownField
        }
        _ => DecodeError::Invalid("field"),
    })
}

/// A value for the decoder to overwrite.
#[doc(hidden)]
#[must_use]
pub fn blank<T>() -> T
where
    (): ForOverwrite<GeneralPacked, T>,
{
    <() as ForOverwrite<GeneralPacked, T>>::for_overwrite()
}

/// Makes an enum that derives `bilrost::Oneof` a message with exactly one field. bilrost's own
/// derive would need a variant for "no value", which every `match` would have to handle.
///
/// The argument is any variant with its fields. The decoder starts from it; the format does not
/// depend on the choice.
#[macro_export]
macro_rules! tagged_enum {
    ($name:ident::$variant:ident $({ $($field:ident),+ })? $(($element:ident))?) => {
        const _: () = {
            use ::bilrost::encoding::{
                Capped, DecodeContext, EmptyState, ForOverwrite, NonEmptyOneof,
                NonEmptyOneofDecoder, RawMessage, RawMessageBorrowDecoder, RawMessageDecoder, RuntimeTagMeasurer,
                TagRevWriter, TagWriter, WireType,
            };

            impl RawMessage for $name {
                const __ASSERTIONS: () = ();

                fn empty() -> Self {
                    $($(let $field = $crate::blank();)+)? $(let $element = $crate::blank();)?
                    Self::$variant $({ $($field),+ })? $(($element))?
                }

                fn is_empty(&self) -> bool {
                    false
                }

                fn clear(&mut self) {
                    *self = RawMessage::empty();
                }

                fn raw_encode<B: ::bilrost::bytes::BufMut + ?Sized>(&self, out: &mut B) {
                    self.oneof_encode(out, &mut TagWriter::new());
                }

                fn raw_prepend<B: ::bilrost::buf::ReverseBuf + ?Sized>(&self, out: &mut B) {
                    let mut tags = TagRevWriter::new();
                    self.oneof_prepend(out, &mut tags);
                    tags.finalize(out);
                }

                fn raw_encoded_len(&self) -> usize {
                    self.oneof_encoded_len(&mut RuntimeTagMeasurer::new())
                }
            }

            impl ForOverwrite<(), $name> for () {
                fn for_overwrite() -> $name {
                    RawMessage::empty()
                }
            }

            impl EmptyState<(), $name> for () {
                fn is_empty(_: &$name) -> bool {
                    false
                }

                fn clear(value: &mut $name) {
                    RawMessage::clear(value);
                }
            }

            impl RawMessageDecoder for $name {
                fn raw_decode_field<B: ::bilrost::bytes::Buf + ?Sized>(
                    &mut self,
                    tag: u32,
                    wire_type: WireType,
                    _is_repeated: bool,
                    input: Capped<B>,
                    context: DecodeContext,
                ) -> Result<(), ::bilrost::DecodeError> {
                    if !Self::FIELD_TAGS.contains(&tag) {
                        return Err(::bilrost::DecodeErrorKind::UnknownField.into());
                    }
                    *self = Self::oneof_decode_field(tag, wire_type, input, context)?;
                    Ok(())
                }
            }

            // The derived code of an enum that contains itself needs this.
            impl<'a> RawMessageBorrowDecoder<'a> for $name {
                fn raw_borrow_decode_field(
                    &mut self,
                    tag: u32,
                    wire_type: WireType,
                    is_repeated: bool,
                    input: Capped<&'a [u8]>,
                    context: DecodeContext,
                ) -> Result<(), ::bilrost::DecodeError> {
                    self.raw_decode_field(tag, wire_type, is_repeated, input, context)
                }
            }
        };
    };
}

/// Lets a type be a field of a message, in the form of a `$proxy` with the given encoding. `$to`
/// and `$from` convert the value.
#[macro_export]
macro_rules! proxied {
    ($name:ty as $proxy:ty, $encoding:ident, $to:expr, $from:expr) => {
        impl ::bilrost::encoding::Proxiable for $name {
            type Proxy = $proxy;

            #[inline]
            fn encode_proxy(&self) -> $proxy {
                let to: fn(&Self) -> $proxy = $to;
                to(self)
            }

            #[inline]
            fn decode_proxy(&mut self, proxy: $proxy) -> Result<(), ::bilrost::DecodeErrorKind> {
                let from: fn($proxy) -> Option<Self> = $from;
                *self = from(proxy).ok_or(::bilrost::DecodeErrorKind::InvalidValue)?;
                Ok(())
            }
        }
        ::bilrost::empty_state_via_default!($name);
        ::bilrost::delegate_proxied_encoding!(
            use encoding (::bilrost::encoding::$encoding) to encode proxied type ($name)
            with general encodings
        );
    };
}

/// Encodes a wrapper of an integer or a byte array as its content, in keys and in messages.
#[macro_export]
macro_rules! newtype {
    ($name:ident(u128)) => {
        $crate::layout!(struct $name(value));
        $crate::proxied!($name as [u8; 16], PlainBytes, |id| id.0.to_be_bytes(), |bytes| {
            Some(Self(u128::from_be_bytes(bytes)))
        });
    };
    ($name:ident([u8; $length:literal])) => {
        $crate::layout!(struct $name(value));
        $crate::proxied!($name as [u8; $length], PlainBytes, |id| id.0, |bytes| Some(Self(bytes)));
    };
    ($name:ident($integer:ty)) => {
        $crate::layout!(struct $name(value));
        $crate::proxied!($name as $integer, Varint, |id| id.0, |value| Some(Self(value)));
    };
}

/// The encoding of fields with 128-bit integers, which bilrost lacks.
pub struct Wide;

bilrost::encoding_implemented_via_value_encoding!(Wide);
bilrost::implement_core_empty_state_rules!(Wide);

macro_rules! wide_integers {
    ($($integer:ty)*) => {$(
        impl Proxiable<Wide> for $integer {
            type Proxy = [u8; 16];

            fn encode_proxy(&self) -> [u8; 16] {
                self.to_be_bytes()
            }

            fn decode_proxy(&mut self, bytes: [u8; 16]) -> Result<(), DecodeErrorKind> {
                *self = Self::from_be_bytes(bytes);
                Ok(())
            }
        }

        impl ForOverwrite<Wide, $integer> for () {
            fn for_overwrite() -> $integer {
                0
            }
        }

        impl bilrost::encoding::EmptyState<Wide, $integer> for () {
            fn is_empty(value: &$integer) -> bool {
                *value == 0
            }

            fn clear(value: &mut $integer) {
                *value = 0;
            }
        }

        bilrost::delegate_proxied_encoding!(
            use encoding (PlainBytes) to encode proxied type ($integer) using proxy tag (Wide)
            with encoding (Wide)
        );
    )*};
}

wide_integers!(u128 i128);

/// The encoding of an `Option` or a `Result` inside a list, a map, a variant or another `Option`.
pub struct Nested;

bilrost::implement_core_empty_state_rules!(Nested);

impl<T: Clone> Proxiable<Nested> for Option<T> {
    type Proxy = (Self,);

    fn encode_proxy(&self) -> (Self,) {
        (self.clone(),)
    }

    fn decode_proxy(&mut self, (value,): (Self,)) -> Result<(), DecodeErrorKind> {
        *self = value;
        Ok(())
    }
}

impl<T: Copy, E: Copy> Proxiable<Nested> for Result<T, E> {
    type Proxy = (Option<T>, Option<E>);

    fn encode_proxy(&self) -> Self::Proxy {
        (self.ok(), self.err())
    }

    fn decode_proxy(&mut self, (value, error): Self::Proxy) -> Result<(), DecodeErrorKind> {
        *self = value.map(Ok).or(error.map(Err)).ok_or(DecodeErrorKind::InvalidValue)?;
        Ok(())
    }
}

impl<T, E> ForOverwrite<Nested, Result<T, E>> for ()
where
    (): ForOverwrite<GeneralPacked, E>,
{
    fn for_overwrite() -> Result<T, E> {
        Err(blank())
    }
}

bilrost::delegate_proxied_encoding!(
    use encoding (General) to encode proxied type (Option<T>) using proxy tag (Nested)
    with encoding (Nested) with generics (T)
);
bilrost::delegate_proxied_encoding!(
    use encoding (General) to encode proxied type (Result<T, E>) using proxy tag (Nested)
    with encoding (Nested) with generics (T, E)
);

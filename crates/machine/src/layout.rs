//! Encoding and decoding, and the fixed format of keys, framing and packed rows. Everything else
//! has a format that can grow, see [`crate::Tagged`].
//!
//! In the fixed format, integers are big-endian, so keys sort like their numbers. Byte strings and
//! lists begin with a u32 length. Golden tests check the bytes of both formats.
//!
//! Invariant: decoding never panics, and its allocations are bounded by the size of the input.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::count::Count as _;

/// The most elements that are preallocated when a list is decoded.
const MAX_PREALLOCATED: usize = 4096;

/// Why bytes do not decode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The bytes end before the value.
    Short,
    /// A tag or a version is unknown to this build.
    Unknown {
        /// What was decoded.
        what: &'static str,
        /// The unknown tag.
        tag: u8,
    },
    /// A message has a field or a variant that this build does not know.
    UnknownField,
    /// The named value is invalid.
    Invalid(&'static str),
    /// The bytes continue after the value.
    Trailing,
    /// The value needs a higher feature level (format version) than that of this build.
    Newer {
        /// What was decoded.
        what: &'static str,
        /// The level that it needs.
        level: u32,
        /// The level of this build.
        supported: u32,
    },
}

impl core::fmt::Display for DecodeError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Short => f.write_str("the bytes end before the value"),
            Self::Unknown { what, tag } => write!(f, "unknown {what} {tag}"),
            Self::UnknownField => f.write_str("an unknown field or variant"),
            Self::Invalid(what) => write!(f, "invalid {what}"),
            Self::Trailing => f.write_str("the bytes continue after the value"),
            Self::Newer { what, level, supported } => {
                write!(
                    f,
                    "{what} needs feature level {level}, this build supports up to {supported}"
                )
            }
        }
    }
}

impl core::error::Error for DecodeError {}

/// A value with a binary format.
pub trait Layout: Sized {
    /// Appends the value.
    fn encode(&self, out: &mut Writer);

    /// Decodes one value. Fails if the bytes end before it, are invalid, or need a newer build.
    fn decode(input: &mut Reader) -> Result<Self, DecodeError>;

    /// The approximate encoded size in bytes, to allocate a buffer. Worth implementing for large
    /// values, because a buffer that grows copies its content.
    fn size_hint(&self) -> usize {
        64
    }

    /// Encodes the value into a new buffer.
    fn to_bytes(&self) -> Bytes {
        let mut out = Writer::with_capacity(self.size_hint());
        self.encode(&mut out);
        out.finish()
    }

    /// Decodes a value that must take all of `bytes`. Fails as `decode` does, and with `Trailing`
    /// if bytes are left over.
    fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes.clone());
        let value = Self::decode(&mut input)?;
        input.end()?;
        Ok(value)
    }
}

/// Implements the fixed format of a struct or an enum. The fields are encoded in the order in which
/// they are listed here, and a variant begins with its tag.
///
/// `field with module` uses `module::encode` and `module::decode`. `version` adds a first byte, and
/// `check` validates a decoded value.
///
/// ```
/// enum Shape { Point, Line { from: u32, to: u32 } }
/// tercet_machine::layout!(enum Shape { 1 => Point, 2 => Line { from, to } });
/// ```
#[macro_export]
macro_rules! layout {
    (
        struct $name:ident $({ $($field:ident),+ })? $(($element:ident))?
        $(, version = $version:literal)? $(, check = $check:path)?
    ) => {
        impl $crate::Layout for $name {
            #[inline]
            fn encode(&self, out: &mut $crate::Writer) {
                $(out.u8($version);)?
                let Self $({ $($field),+ })? $(($element))? = self;
                $($($crate::Layout::encode($field, out);)+)?
                $($crate::Layout::encode($element, out);)?
            }

            #[inline]
            fn decode(input: &mut $crate::Reader) -> Result<Self, $crate::DecodeError> {
                $(match input.u8()? {
                    $version => {}
                    tag => return Err($crate::DecodeError::Unknown { what: "version", tag }),
                })?
                $($(let $field = $crate::Layout::decode(input)?;)+)?
                $(let $element = $crate::Layout::decode(input)?;)?
                let value = Self $({ $($field),+ })? $(($element))?;
                $($check(&value)?;)?
                Ok(value)
            }
        }
    };
    (enum $name:ident { $(
        $tag:tt => $variant:ident
        $({ $($field:ident $(with $field_codec:ident)?),+ })?
        $(($($element:ident $(with $element_codec:ident)?),+))?
    ),+ $(,)? }) => {
        impl $crate::Layout for $name {
            #[inline]
            fn encode(&self, out: &mut $crate::Writer) {
                match self {$(
                    Self::$variant $({ $($field),+ })? $(($($element),+))? => {
                        out.u8($tag);
                        $($($crate::layout!(@encode $($field_codec)?)($field, out);)+)?
                        $($($crate::layout!(@encode $($element_codec)?)($element, out);)+)?
                    }
                )+}
            }

            #[inline]
            fn decode(input: &mut $crate::Reader) -> Result<Self, $crate::DecodeError> {
                match input.u8()? {
                    $($tag => {
                        $($(let $field = $crate::layout!(@decode $($field_codec)?)(input)?;)+)?
                        $($(let $element = $crate::layout!(@decode $($element_codec)?)(input)?;)+)?
                        Ok(Self::$variant $({ $($field),+ })? $(($($element),+))?)
                    })+
                    tag => Err($crate::DecodeError::Unknown { what: stringify!($name), tag }),
                }
            }
        }
    };
    (@$method:ident) => { $crate::Layout::$method };
    (@$method:ident $codec:ident) => { $codec::$method };
}

/// Integers and `bool` are encoded by the writer method with the same name.
macro_rules! primitive_layouts {
    ($($primitive:ident)*) => {$(
        impl Layout for $primitive {
            #[inline]
            fn encode(&self, out: &mut Writer) {
                out.$primitive(*self);
            }

            #[inline]
            fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
                input.$primitive()
            }
        }
    )*};
}

primitive_layouts!(u8 u16 u32 u64 u128 i64 bool);

impl<const N: usize> Layout for [u8; N] {
    fn encode(&self, out: &mut Writer) {
        out.raw(self);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        input.array()
    }
}

impl Layout for Bytes {
    fn encode(&self, out: &mut Writer) {
        out.bytes(self);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        input.bytes()
    }
}

impl Layout for String {
    fn encode(&self, out: &mut Writer) {
        out.str(self);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        input.str()
    }
}

impl<T: Layout> Layout for Option<T> {
    fn encode(&self, out: &mut Writer) {
        out.option(self.as_ref());
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        input.option()
    }
}

impl<T: Layout> Layout for Vec<T> {
    fn encode(&self, out: &mut Writer) {
        out.list(self);
    }

    /// The number of elements is limited only by the size of the input.
    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        input.list(usize::MAX)
    }
}

impl Layout for () {
    fn encode(&self, _: &mut Writer) {}

    fn decode(_: &mut Reader) -> Result<Self, DecodeError> {
        Ok(())
    }
}

impl<A: Layout, B: Layout> Layout for (A, B) {
    fn encode(&self, out: &mut Writer) {
        self.0.encode(out);
        self.1.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok((A::decode(input)?, B::decode(input)?))
    }
}

/// Appends values to a growing buffer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Writer(BytesMut);

impl Writer {
    /// An empty writer with a capacity of `bytes`.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self(BytesMut::with_capacity(bytes))
    }

    /// A writer that continues `bytes`. It copies them only if they are shared.
    pub(crate) fn continuing(bytes: Bytes) -> Self {
        Self(bytes.into())
    }

    /// Reserves capacity for `bytes` more.
    pub fn reserve(&mut self, bytes: usize) {
        self.0.reserve(bytes);
    }

    /// Appends one byte.
    #[inline]
    pub fn u8(&mut self, value: u8) {
        self.0.put_u8(value);
    }

    /// Appends a bool as 0 or 1.
    #[inline]
    pub fn bool(&mut self, value: bool) {
        self.0.put_u8(u8::from(value));
    }

    /// Appends the value in big-endian order.
    #[inline]
    pub fn u16(&mut self, value: u16) {
        self.0.put_u16(value);
    }

    /// Appends the value in big-endian order.
    #[inline]
    pub fn u32(&mut self, value: u32) {
        self.0.put_u32(value);
    }

    /// Appends the value in big-endian order.
    #[inline]
    pub fn u64(&mut self, value: u64) {
        self.0.put_u64(value);
    }

    /// Appends the value in big-endian order.
    #[inline]
    pub fn u128(&mut self, value: u128) {
        self.0.put_u128(value);
    }

    /// Appends the value as big-endian two's complement.
    #[inline]
    pub fn i64(&mut self, value: i64) {
        self.0.put_i64(value);
    }

    /// Appends the bytes without a length.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        self.0.put_slice(bytes);
    }

    /// Appends a u32 length and the bytes.
    #[inline]
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.len(bytes.len());
        self.0.put_slice(bytes);
    }

    /// Appends a u32 length and the UTF-8 bytes.
    pub fn str(&mut self, text: &str) {
        self.bytes(text.as_bytes());
    }

    /// Appends a count as u32. Panics if it does not fit; all limits are far lower.
    pub fn len(&mut self, count: usize) {
        self.0.put_u32(u32::try_from(count).expect("a length has at most 32 bits"));
    }

    /// Appends the byte 0 for `None`, or the byte 1 and the value.
    pub fn option<T: Layout>(&mut self, value: Option<&T>) {
        self.bool(value.is_some());
        if let Some(value) = value {
            value.encode(self);
        }
    }

    /// Appends a count and the values.
    pub fn list<T: Layout>(&mut self, values: &[T]) {
        self.len(values.len());
        for value in values {
            value.encode(self);
        }
    }

    /// The number of bytes written so far.
    #[must_use]
    pub fn written(&self) -> usize {
        self.0.len()
    }

    /// The bytes written so far.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }

    pub(crate) const fn buffer(&mut self) -> &mut BytesMut {
        &mut self.0
    }

    /// Bytes that fit before the buffer must grow.
    pub(crate) fn spare_capacity(&self) -> usize {
        self.0.capacity().minus(self.0.len())
    }

    /// Discards the bytes written so far.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Removes and returns the bytes written so far. Later bytes go into the rest of the same
    /// buffer.
    pub(crate) fn split(&mut self) -> Bytes {
        self.0.split().freeze()
    }

    /// The buffer as immutable bytes.
    #[must_use]
    pub fn finish(self) -> Bytes {
        self.0.freeze()
    }
}

/// Decodes values from shared bytes. Byte strings are slices of them, not copies.
///
/// Each method fails with [`DecodeError::Short`] if the bytes end before the value.
#[derive(Debug)]
pub struct Reader(Bytes);

impl Reader {
    /// Reads from the start of `bytes`.
    #[must_use]
    pub const fn new(bytes: Bytes) -> Self {
        Self(bytes)
    }

    /// The next `count` bytes.
    #[inline]
    pub fn raw(&mut self, count: usize) -> Result<Bytes, DecodeError> {
        if count > self.0.len() {
            return Err(DecodeError::Short);
        }
        Ok(self.0.split_to(count))
    }

    /// Copies the next bytes into `buffer`. After an error nothing was read.
    #[inline]
    pub fn fill(&mut self, buffer: &mut [u8]) -> Result<(), DecodeError> {
        buffer.copy_from_slice(self.0.get(..buffer.len()).ok_or(DecodeError::Short)?);
        self.0.advance(buffer.len());
        Ok(())
    }

    /// The next `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        // Copies the bytes. Slicing the shared buffer would update its reference count for every
        // integer that is decoded.
        let array = *self.0.first_chunk::<N>().ok_or(DecodeError::Short)?;
        self.0.advance(N);
        Ok(array)
    }

    /// One byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(u8::from_be_bytes(self.array()?))
    }

    /// A bool. Fails with `Invalid` for a byte other than 0 and 1.
    #[inline]
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Invalid("bool")),
        }
    }

    /// Reads a big-endian integer.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        Ok(u16::from_be_bytes(self.array()?))
    }

    /// Reads a big-endian integer.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_be_bytes(self.array()?))
    }

    /// Reads a big-endian integer.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_be_bytes(self.array()?))
    }

    /// Reads a big-endian integer.
    #[inline]
    pub fn u128(&mut self) -> Result<u128, DecodeError> {
        Ok(u128::from_be_bytes(self.array()?))
    }

    /// Reads a big-endian integer in two's complement.
    #[inline]
    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        Ok(i64::from_be_bytes(self.array()?))
    }

    /// A byte string with a u32 length.
    #[inline]
    pub fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let count = usize::try_from(self.u32()?).map_err(|_| DecodeError::Short)?;
        self.raw(count)
    }

    /// A UTF-8 string with a u32 length. Fails with `Invalid` if the bytes are not UTF-8.
    pub fn str(&mut self) -> Result<String, DecodeError> {
        let count = usize::try_from(self.u32()?).map_err(|_| DecodeError::Short)?;

        // Borrows the bytes instead of slicing the shared buffer. That is cheaper, and most strings
        // in a message are empty.
        let raw = self.0.get(..count).ok_or(DecodeError::Short)?;
        let text =
            core::str::from_utf8(raw).map(str::to_owned).map_err(|_| DecodeError::Invalid("UTF-8"));
        self.0.advance(count);
        text
    }

    /// Reads what [`Writer::option`] wrote. Fails if the first byte is neither 0 nor 1, or if the
    /// value does not decode.
    pub fn option<T: Layout>(&mut self) -> Result<Option<T>, DecodeError> {
        if self.bool()? { T::decode(self).map(Some) } else { Ok(None) }
    }

    /// Reads a count and that many values. Fails if the count exceeds `max`.
    pub fn list<T: Layout>(&mut self, max: usize) -> Result<Vec<T>, DecodeError> {
        let count = self.count(max)?;
        let mut values = Vec::with_capacity(count.min(self.0.len()).min(MAX_PREALLOCATED));
        for _ in 0..count {
            values.push(T::decode(self)?);
        }
        Ok(values)
    }

    /// Reads a u32 count. Fails if it exceeds `max`.
    pub fn count(&mut self, max: usize) -> Result<usize, DecodeError> {
        let count = usize::try_from(self.u32()?).map_err(|_| DecodeError::Short)?;
        if count > max { Err(DecodeError::Invalid("count")) } else { Ok(count) }
    }

    /// Number of bytes that are not read yet.
    #[must_use]
    pub const fn left(&self) -> usize {
        self.0.len()
    }

    /// Fails with [`DecodeError::Trailing`] if there are more bytes.
    pub const fn end(&self) -> Result<(), DecodeError> {
        if self.0.is_empty() { Ok(()) } else { Err(DecodeError::Trailing) }
    }
}

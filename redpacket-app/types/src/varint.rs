//! Variable-length integers, as in protobuf: seven bits per byte, least significant first. Most
//! amounts and counts are small, so the rows of a transfer take half the space.
//!
//! Not for keys: the bytes do not sort as the numbers do.

use tercet_machine::{Count as _, DecodeError, Reader, TimestampMs, Writer};

/// Maximum length of an encoded integer.
pub const MAX_VARINT_BYTES: usize = 10;

/// A type that is stored as a variable-length integer.
pub trait Varint: Copy {
    /// The integer to store.
    fn to_u64(self) -> u64;

    /// Returns `None` if `value` is too large for the type.
    fn from_u64(value: u64) -> Option<Self>;
}

impl Varint for u64 {
    fn to_u64(self) -> u64 {
        self
    }

    fn from_u64(value: u64) -> Option<Self> {
        Some(value)
    }
}

impl Varint for u32 {
    fn to_u64(self) -> u64 {
        self.into()
    }

    fn from_u64(value: u64) -> Option<Self> {
        value.try_into().ok()
    }
}

impl Varint for TimestampMs {
    fn to_u64(self) -> u64 {
        self.0
    }

    fn from_u64(value: u64) -> Option<Self> {
        Some(Self(value))
    }
}

/// Encodes an integer into a buffer, and returns the buffer and the encoded length.
#[inline]
#[must_use]
pub fn encode_to_array(mut value: u64) -> ([u8; MAX_VARINT_BYTES], usize) {
    let mut bytes = [0; MAX_VARINT_BYTES];
    let mut length: usize = 0;

    for byte in &mut bytes {
        let [low, ..] = value.to_le_bytes();
        value >>= 7;
        length.increase(1);

        *byte = low & 0x7f;
        if value == 0 {
            break;
        }
        *byte |= 0x80;
    }
    (bytes, length)
}

/// Writes an integer.
pub fn encode<T: Varint>(value: &T, out: &mut Writer) {
    let value = value.to_u64();
    if let Ok(small @ 0..0x80) = u8::try_from(value) {
        return out.u8(small);
    }

    let (bytes, length) = encode_to_array(value);
    out.raw(bytes.get(..length).unwrap_or_default());
}

/// Reads an integer. Errors: the input ends early, or the integer is too large for `T`.
pub fn decode<T: Varint>(input: &mut Reader) -> Result<T, DecodeError> {
    let value = read(|| input.u8())?;
    T::from_u64(value).ok_or(DecodeError::Invalid("variable-length integer"))
}

/// Reads an integer from the bytes that `next_byte` returns. Errors: those of `next_byte`, or the
/// integer has more than 64 bits.
pub fn read(mut next_byte: impl FnMut() -> Result<u8, DecodeError>) -> Result<u64, DecodeError> {
    let mut value = 0_u64;
    let mut shift = 0_u32;

    loop {
        let byte = next_byte()?;
        let bits = u64::from(byte & 0x7f);

        // The integer is invalid if the shift would lose bits.
        let shifted =
            bits.checked_shl(shift).filter(|shifted| shifted.checked_shr(shift) == Some(bits));
        value |= shifted.ok_or(DecodeError::Invalid("variable-length integer"))?;

        if byte & 0x80 == 0 {
            return Ok(value);
        }
        shift.increase(7);
    }
}

#[cfg(test)]
mod tests {
    use tercet_machine::Layout;

    use super::*;
    use crate::Fen;

    #[test]
    fn integers_round_trip_and_truncated_or_overlong_ones_are_errors() {
        for bits in 0..64_u32 {
            for value in [1_u64 << bits, (1_u64 << bits).wrapping_sub(1), u64::MAX >> bits] {
                let mut out = Writer::default();
                encode(&value, &mut out);
                Fen(value.cast_signed()).encode(&mut out);
                let bytes = out.finish();
                let mut input = Reader::new(bytes.clone());
                assert_eq!(decode(&mut input), Ok(value));
                assert_eq!(Fen::decode(&mut input), Ok(Fen(value.cast_signed())));
                assert_eq!(input.end(), Ok(()));
                let end = encode_to_array(value).1.saturating_sub(1);
                assert!(decode::<u64>(&mut Reader::new(bytes.slice(..end))).is_err());
            }
        }
        for overlong in [vec![0xff; 10], vec![0x80; 20]] {
            assert!(decode::<u64>(&mut Reader::new(overlong.into())).is_err());
        }
    }
}

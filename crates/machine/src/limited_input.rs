//! Limits the memory that a hostile message can take when it is decoded.
//!
//! bilrost has no limit for the length of a list. But it advances its input once for each tag,
//! length and number, and so at least once for each element. The input counts these steps.

use bytes::{Buf, Bytes};

use crate::limits::MAX_DECODED_VALUES;

/// The input of a decoder, which fails it after [`MAX_DECODED_VALUES`] values.
pub(crate) struct LimitedInput {
    unread: Bytes,
    values: usize,
}

impl LimitedInput {
    pub(crate) const fn new(bytes: Bytes) -> Self {
        Self { unread: bytes, values: 0 }
    }

    /// Whether the limit was exceeded. Whatever the decoder has returned must then be dropped.
    pub(crate) const fn is_exceeded(&self) -> bool {
        self.values > MAX_DECODED_VALUES
    }

    /// A `Buf` can neither fail nor end early. So the unread bytes are replaced by as many that
    /// begin no valid number, and the decoder stops at the next tag or length.
    #[cold]
    fn invalidate(&mut self) {
        self.unread = vec![u8::MAX; self.unread.len()].into();
    }
}

impl Buf for LimitedInput {
    #[inline]
    fn remaining(&self) -> usize {
        self.unread.len()
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        &self.unread
    }

    #[inline]
    fn advance(&mut self, count: usize) {
        self.unread.advance(count);
        if self.values == MAX_DECODED_VALUES {
            self.invalidate();
        }
        self.values = self.values.saturating_add(1);
    }

    /// Shares the buffer, so that a body is not copied.
    #[inline]
    fn copy_to_bytes(&mut self, length: usize) -> Bytes {
        self.unread.copy_to_bytes(length)
    }
}

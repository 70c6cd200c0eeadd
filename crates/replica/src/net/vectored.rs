//! A message in several buffers, so that large payloads are not copied.
//!
//! ```text
//!  headers (copied) | payload | headers | payload | …
//! ```

use bytes::{Bytes, BytesMut};
use tercet_machine::Writer;

/// A payload below this size is copied into the current part, because each part costs an HTTP/2
/// frame.
const MIN_PART_BYTES: usize = 4 * 1024;

/// One message in several buffers.
#[derive(Clone, Debug, Default)]
pub struct VectoredMessage(Vec<Bytes>);

impl VectoredMessage {
    /// Bytes of all parts.
    pub(super) fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// The parts, in order.
    pub(super) fn parts(self) -> impl Iterator<Item = Bytes> {
        self.0.into_iter()
    }

    /// The message in one buffer.
    pub(crate) fn join(mut self) -> Bytes {
        if self.0.len() == 1 {
            return self.0.pop().unwrap_or_default();
        }

        let mut joined = BytesMut::with_capacity(self.len());
        for part in &self.0 {
            joined.extend_from_slice(part);
        }
        joined.freeze()
    }
}

/// Builds a [`VectoredMessage`].
#[derive(Debug, Default)]
pub(super) struct VectoredWriter {
    parts: Vec<Bytes>,
    /// The current part, for small fields.
    pub out: Writer,
}

impl VectoredWriter {
    /// A writer with capacity for `bytes` of small fields.
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Self { parts: Vec::new(), out: Writer::with_capacity(bytes) }
    }

    /// How many bytes [`Self::add`] copies of a payload of this size.
    pub(super) const fn copied(bytes: usize) -> usize {
        if bytes < MIN_PART_BYTES { bytes } else { 0 }
    }

    /// Appends a payload, without its length.
    pub(super) fn add(&mut self, bytes: &Bytes) {
        if bytes.len() < MIN_PART_BYTES {
            self.out.raw(bytes);
        } else {
            self.parts.push(std::mem::take(&mut self.out).finish());
            self.parts.push(bytes.clone());
        }
    }

    pub(super) fn finish(mut self) -> VectoredMessage {
        let last = self.out.finish();
        if !last.is_empty() {
            self.parts.push(last);
        }
        VectoredMessage(self.parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_parts_are_not_copied_and_stay_in_order() {
        let (small, large) = (Bytes::from_static(b"small"), Bytes::from(vec![7; MIN_PART_BYTES]));
        let mut writer = VectoredWriter::default();
        writer.out.u8(1);
        writer.add(&small);
        writer.add(&large);
        writer.add(&small);
        let vectored = writer.finish();
        let parts: Vec<Bytes> = vectored.clone().parts().collect();
        assert_eq!(parts.len(), 3);
        assert!(parts.iter().any(|part| part.as_ptr() == large.as_ptr()), "it was not copied");
        let expected = [&[1][..], &small, &large, &small].concat();
        assert_eq!((vectored.len(), vectored.join()), (expected.len(), Bytes::from(expected)));
        assert_eq!(VectoredWriter::default().finish().join(), Bytes::new());
    }
}

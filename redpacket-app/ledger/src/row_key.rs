//! Builds the keys of rows without an allocation for each key. [`RowKey`] is a single key on the
//! stack, and [`KeyList`] stores all keys of a batch in one buffer.

use bytes::Bytes;
use tercet_machine::{Count as _, Key};

/// Bytes of the longest key, with some headroom.
const MAX_KEY_BYTES: usize = 48;
/// Bytes of a typical key: two tags and an id.
const TYPICAL_KEY_BYTES: usize = 18;
/// A transfer reads its stored result and two accounts.
const KEYS_PER_TRANSFER: usize = 3;

const _: () = assert!(MAX_KEY_BYTES <= u8::MAX as usize);

/// A key on the stack. Most keys are only used for a lookup, so they never need to be on the heap.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RowKey {
    bytes: [u8; MAX_KEY_BYTES],
    length: usize,
}

impl RowKey {
    pub(crate) const fn new() -> Self {
        Self { bytes: [0; MAX_KEY_BYTES], length: 0 }
    }

    /// A key that begins with the tag of a kind of row.
    pub(crate) fn tagged(tag: u8) -> Self {
        let mut key = Self::new();
        key.u8(tag);
        key
    }

    fn push(&mut self, bytes: &[u8]) {
        let end = self.length.plus(bytes.len());
        let target = self.bytes.get_mut(self.length..end);
        assert!(target.is_some(), "a row key is too long");
        if let Some(target) = target {
            target.copy_from_slice(bytes);
        }
        self.length = end;
    }

    pub(crate) fn u8(&mut self, value: u8) {
        self.push(&[value]);
    }

    pub(crate) fn u16(&mut self, value: u16) {
        self.push(&value.to_be_bytes());
    }

    pub(crate) fn u32(&mut self, value: u32) {
        self.push(&value.to_be_bytes());
    }

    pub(crate) fn u64(&mut self, value: u64) {
        self.push(&value.to_be_bytes());
    }

    pub(crate) fn u128(&mut self, value: u128) {
        self.push(&value.to_be_bytes());
    }

    /// Sets the last six bits to zero, which turns an idempotency key into the key of the row that
    /// stores its result (see `buckets.rs`). Returns the last byte as it was before.
    pub(crate) fn clear_last_bits(&mut self) -> u8 {
        let used = self.bytes.get_mut(..self.length).unwrap_or_default();
        let Some(last) = used.last_mut() else { return 0 };
        std::mem::replace(last, *last & !0x3f)
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        self.bytes.get(..self.length).unwrap_or_default()
    }

    /// A copy on the heap.
    pub(crate) fn to_key(self) -> Key {
        Key::copy_from_slice(self.as_slice())
    }
}

/// Keys that share one buffer.
#[derive(Debug, Default)]
pub(crate) struct KeyList {
    bytes: Vec<u8>,
    lengths: Vec<u8>,
}

impl KeyList {
    /// Preallocates for the keys of `operations` transfers.
    pub(crate) fn for_operations(operations: usize) -> Self {
        let keys = operations.saturating_mul(KEYS_PER_TRANSFER);
        Self {
            bytes: Vec::with_capacity(keys.saturating_mul(TYPICAL_KEY_BYTES)),
            lengths: Vec::with_capacity(keys),
        }
    }

    pub(crate) fn push(&mut self, key: &RowKey) {
        self.bytes.extend_from_slice(key.as_slice());
        self.lengths.push(u8::try_from(key.length).unwrap_or(u8::MAX));
    }

    pub(crate) fn append_to(self, keys: &mut Vec<Key>) {
        let mut bytes = Bytes::from(self.bytes);
        keys.extend(self.lengths.into_iter().map(|length| bytes.split_to(usize::from(length))));
    }
}

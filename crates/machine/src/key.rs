//! Row keys: ordering, ranges and hashing.

use std::borrow::Borrow;

use bytes::Bytes;

/// The key of a row. Keys with a first byte below 0x10 are reserved for [`crate::Host`]; a state
/// machine must not use them.
pub type Key = Bytes;

/// A key with its first 16 bytes as an integer, for fast comparison. The order is that of the keys.
///
/// Most keys differ within these bytes, and are then compared without following a pointer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SortKey {
    head: u128,
    key: Key,
}

impl SortKey {
    /// The key.
    #[must_use]
    pub const fn key(&self) -> &Key {
        &self.key
    }
}

impl From<Key> for SortKey {
    fn from(key: Key) -> Self {
        Self { head: key_head(&key), key }
    }
}

impl Borrow<[u8]> for SortKey {
    fn borrow(&self) -> &[u8] {
        &self.key
    }
}

/// The key range that contains most of a state machine's rows. Its keys are numbered consecutively,
/// so new rows are appended at the end. The store packs several adjacent rows of this range into
/// one stored record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DenseKeyRange {
    /// The first byte of each key.
    pub first_byte: u8,
    /// The length of each key.
    pub key_bytes: usize,
    /// True if rows are only added, and never changed or deleted. False if they can change; they
    /// are then expected to be small and short-lived.
    pub is_append_only: bool,
}

impl DenseKeyRange {
    /// Whether `key` is in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        key.len() == self.key_bytes && key.first() == Some(&self.first_byte)
    }
}

/// The exclusive end of a scan over all keys that begin with `prefix`.
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return end;
        }
    }

    // All bytes were 0xff, so the prefix cannot be incremented. Keys have at most 1 KiB, so this
    // serves as the end of all keys.
    vec![0xff; 1024]
}

/// The first 16 bytes of a key as an integer; shorter keys are padded with zeros. If the integers
/// of two keys differ, they sort like the keys.
#[must_use]
pub(crate) fn key_head(key: &[u8]) -> u128 {
    if let Some(head) = key.first_chunk() {
        return u128::from_be_bytes(*head);
    }

    let mut head = [0; 16];
    for (to, from) in head.iter_mut().zip(key) {
        *to = *from;
    }
    u128::from_be_bytes(head)
}

/// A 64-bit hash. If fewer bits are needed, use the upper ones: they are distributed more evenly.
///
/// It is the same on all nodes and in all releases, because sessions store digests made with it. It
/// is not cryptographic: a caller that chooses the bytes can produce collisions.
#[must_use]
pub fn key_hash(key: &[u8]) -> u64 {
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

    let (words, rest) = key.as_chunks::<8>();
    let mut hash = u64::try_from(key.len()).unwrap_or(0);
    for byte in rest {
        hash = hash.wrapping_shl(8) ^ u64::from(*byte);
    }
    for word in words {
        hash = (hash ^ u64::from_le_bytes(*word)).wrapping_mul(MULTIPLIER).rotate_left(29);
    }
    hash.wrapping_mul(MULTIPLIER)
}

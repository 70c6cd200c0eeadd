//! Packs the stored results of operations into rows. A bucket is one row, which stores the results
//! of all idempotency keys that differ only in the last six bits.
//!
//! ```text
//!  0x11 | kind | id, the last six bits zero  ->  { last byte of the id u8 | StoredResult } ...
//! ```
//!
//! The newest result comes first. If a client uses consecutive ids, up to 64 of its transfers share
//! one row. Without buckets, every transfer would need its own row: a lookup that finds nothing, a
//! write, and work in every later compaction.

use bytes::Bytes;
use tercet_machine::{DecodeError, Layout as _, LoadError, Reader, Rows, Writer};

use crate::idempotency::{IdempotencyKey, StoredResult};
use crate::row_index::RowIndex;
use crate::rows;

/// The position of a result: a bucket of the batch, and the last byte of the id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BucketSlot {
    bucket: usize,
    last_byte: u8,
}

/// A bucket that the batch has read.
#[derive(Debug, PartialEq, Eq)]
struct Bucket {
    row: usize,
    /// A bitmap of the ids that have a result, indexed by their last six bits.
    ids: u64,
    /// The results from before the batch.
    stored: Bytes,
    /// The head of a linked list of the results that the batch added to this bucket: the position
    /// of the newest one in [`Buckets::added`] plus one, or 0 if the list is empty.
    newest: u32,
}

/// A result that the batch added to a bucket.
#[derive(Debug, PartialEq, Eq)]
struct AddedResult {
    last_byte: u8,
    result: StoredResult,
    /// The previous result added to the same bucket, encoded like [`Bucket::newest`].
    previous: u32,
}

/// The buckets that the batch has read.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Buckets {
    index: RowIndex,
    buckets: Vec<Bucket>,
    added: Vec<AddedResult>,
}

/// The bit of an id in [`Bucket::ids`]. `wrapping_shl` uses only the last six bits of the byte.
const fn bit(last_byte: u8) -> u64 {
    1_u64.wrapping_shl(last_byte as u32)
}

impl Buckets {
    /// The slot of an id, if the bucket at `row` was loaded.
    pub(crate) fn find(&self, row: usize, last_byte: u8) -> Option<BucketSlot> {
        self.index.get(row).map(|bucket| BucketSlot { bucket, last_byte })
    }

    /// Loads the bucket at `row` from its `stored` bytes. Errors: the row is damaged.
    pub(crate) fn load(
        &mut self,
        row: usize,
        last_byte: u8,
        stored: Option<&Bytes>,
    ) -> Result<BucketSlot, DecodeError> {
        let stored = stored.cloned().unwrap_or_default();
        let mut ids = 0;
        for decoded in results(&stored) {
            let (last_byte, _) = decoded?;
            ids |= bit(last_byte);
        }

        let bucket = self.buckets.len();
        self.buckets.push(Bucket { row, ids, stored, newest: 0 });
        self.index.set(row, bucket);
        Ok(BucketSlot { bucket, last_byte })
    }

    /// The result in this slot, from this batch or an earlier one.
    pub(crate) fn get(&self, slot: BucketSlot) -> Option<StoredResult> {
        let bucket = self.buckets.get(slot.bucket)?;
        if bucket.ids & bit(slot.last_byte) == 0 {
            return None;
        }

        match self.added_to(bucket).find(|added| added.last_byte == slot.last_byte) {
            Some(added) => Some(added.result),
            // `load` has decoded the whole row, so this cannot fail.
            None => find(&bucket.stored, slot.last_byte).ok()?,
        }
    }

    /// The results that the batch added to a bucket, the newest first.
    fn added_to(&self, bucket: &Bucket) -> impl Iterator<Item = &AddedResult> {
        std::iter::successors(self.follow(bucket.newest), |added| self.follow(added.previous))
    }

    /// The result that a link of the list points to, see [`Bucket::newest`].
    fn follow(&self, link: u32) -> Option<&AddedResult> {
        let position = usize::try_from(link.checked_sub(1)?).ok()?;
        self.added.get(position)
    }

    /// Stores a result, and replaces an older one with the same id.
    pub(crate) fn insert(&mut self, slot: BucketSlot, result: StoredResult) {
        if self.get(slot).is_some() {
            self.remove(slot);
        }

        let Some(bucket) = self.buckets.get_mut(slot.bucket) else { return };
        self.added.push(AddedResult { last_byte: slot.last_byte, result, previous: bucket.newest });
        bucket.newest = u32::try_from(self.added.len()).unwrap_or_default();
        bucket.ids |= bit(slot.last_byte);
    }

    /// Removes a result by rewriting its bucket. This is rare, because a result is replaced only
    /// when a hold is posted (paid).
    fn remove(&mut self, slot: BucketSlot) {
        let Some(bucket) = self.buckets.get(slot.bucket) else { return };
        let added = self.added_to(bucket).map(|added| (added.last_byte, added.result));
        let mut remaining_results = Writer::default();
        for (last_byte, result) in added.chain(results(&bucket.stored).flatten()) {
            if last_byte != slot.last_byte {
                encode_result(last_byte, &result, &mut remaining_results);
            }
        }

        if let Some(bucket) = self.buckets.get_mut(slot.bucket) {
            bucket.stored = remaining_results.finish();
            bucket.newest = 0;
        }
    }

    /// Writes the changed buckets and clears the cache, at the end of a batch.
    pub(crate) fn write(&mut self, rows: &mut Rows) {
        for bucket in self.buckets.iter().filter(|bucket| bucket.newest != 0) {
            rows.write_at(bucket.row, |out| {
                for added in self.added_to(bucket) {
                    encode_result(added.last_byte, &added.result, out);
                }
                out.raw(&bucket.stored);
            });
        }

        self.index.clear();
        self.buckets.clear();
        self.added.clear();
    }
}

fn encode_result(last_byte: u8, result: &StoredResult, out: &mut Writer) {
    out.u8(last_byte);
    result.encode(out);
}

/// The results of a bucket with the last bytes of their ids, up to the first damaged one.
fn results(bucket: &Bytes) -> impl Iterator<Item = Result<(u8, StoredResult), DecodeError>> {
    let mut input = Some(Reader::new(bucket.clone()));
    std::iter::from_fn(move || {
        let reader = input.as_mut().filter(|reader| reader.left() > 0)?;
        let result = <(u8, StoredResult)>::decode(reader);
        if result.is_err() {
            input = None;
        }
        Some(result)
    })
}

/// The result of the id with this last byte. Errors: the row is damaged.
pub(crate) fn find(bucket: &Bytes, last_byte: u8) -> Result<Option<StoredResult>, DecodeError> {
    for decoded in results(bucket) {
        let (byte, result) = decoded?;
        if byte == last_byte {
            return Ok(Some(result));
        }
    }
    Ok(None)
}

/// All results in a row, with their keys. Errors: the row is damaged.
pub(crate) fn decode_row(
    key: &[u8],
    value: &[u8],
) -> Result<Vec<(IdempotencyKey, StoredResult)>, LoadError> {
    let mut row_key = key.to_vec();
    let mut decoded_results = Vec::new();
    for decoded in results(&Bytes::copy_from_slice(value)) {
        let (last_byte, result) = decoded.map_err(|error| LoadError::row(key, error))?;

        // The idempotency key is the key of the row with another last byte.
        if let Some(last) = row_key.last_mut() {
            *last = last_byte;
        }
        decoded_results.push((rows::decode_key(&row_key)?, result));
    }
    Ok(decoded_results)
}

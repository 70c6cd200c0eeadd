//! Rows are the key-value pairs that make up the durable state of a state machine. [`Rows`]
//! collects the changes that a batch of commands makes to them, and to message bodies.
//!
//! ```text
//!  keys(command) ──one multi-get──> loaded ─┐
//!                                           ├─ get: changes first, then loaded rows
//!  put / delete ──────────────────> changes ┘       └─ after the batch: one write batch
//! ```
//! Each command declares the keys that it may read, and these rows are loaded before the batch is
//! applied. So `apply` never reads from the store: it cannot block on I/O or get an I/O error.
//! Reading a row that the command did not declare is a bug, and panics.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;

use crate::count::Count as _;
use crate::declared_keys::DeclaredKeys;
use crate::hash_index::{HashIndex, Lookup, SortedKeys, sort_keys};
use crate::ids::{BodyRef, Destination, ShardId};
use crate::key::{Key, SortKey};
use crate::layout::{Layout, Writer};

/// The store cannot be read or written, because the disk fails or the data is damaged. The replica
/// stops.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreFailure {
    /// What has failed, as far as the store can tell.
    pub kind: StoreFailureKind,
    /// The cause, for an operator.
    pub message: String,
}

/// The kind of a [`StoreFailure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreFailureKind {
    /// A file of the store is damaged.
    Corruption,
    /// Any other failure.
    Other,
}

impl StoreFailure {
    /// A failure of the kind [`StoreFailureKind::Other`].
    #[must_use]
    pub const fn new(message: String) -> Self {
        Self { kind: StoreFailureKind::Other, message }
    }
}

impl core::fmt::Display for StoreFailure {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "the row store failed: {}", self.message)
    }
}

impl core::error::Error for StoreFailure {}

/// The rows with `from <= key < to`, and the order in which a scan visits them.
#[derive(Clone, Copy, Debug)]
pub struct ScanRange<'a> {
    /// The lower bound, inclusive.
    pub from: &'a [u8],
    /// The upper bound, exclusive.
    pub to: &'a [u8],
    /// Whether the scan begins with the highest key.
    pub is_descending: bool,
}

/// Receives the key and the value of each row of a scan, and returns whether the scan continues.
pub type RowVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

/// Committed rows and bodies.
///
/// Each method fails if the disk cannot be read or the data is damaged. A row or a body that does
/// not exist is `None`, and not an error.
pub trait RowSource {
    /// The row under `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure>;

    /// The rows under `keys`, in the same order.
    fn get_many(&self, keys: &[Key]) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        keys.iter().map(|key| self.get(key)).collect()
    }

    /// Visits the rows of a range, until `visit` returns false.
    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure>;

    /// Visits the rows with `from <= key < to` in key order, until `visit` returns false.
    fn scan(&self, from: &[u8], to: &[u8], visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        self.scan_range(ScanRange { from, to, is_descending: false }, visit)
    }

    /// Like [`Self::scan`], in descending key order.
    fn scan_back(&self, from: &[u8], to: &[u8], visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        self.scan_range(ScanRange { from, to, is_descending: true }, visit)
    }

    /// A message body.
    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure>;

    /// Message bodies, in the order of `bodies`. A store can read adjacent bodies with one access.
    fn bodies(&self, bodies: &[BodyRef]) -> Result<Vec<Option<Bytes>>, StoreFailure> {
        bodies.iter().map(|body| self.body(*body)).collect()
    }
}

/// A change to a message body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BodyChange {
    /// Store these bytes. They are a slice of the log entry that contained them.
    Keep(Bytes),
    /// As `Keep`, for one of several equal bodies; see [`Rows::share_body`].
    Share(BodyRef, Bytes),
    /// The body is not needed any more.
    Drop,
}

/// A change to a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowChange {
    /// The row's key.
    pub key: SortKey,
    /// The new value, or `None` if the row is deleted.
    pub value: Option<Bytes>,
    /// True if the row is known not to have existed before the batch. If such a row is deleted
    /// again before it is flushed to disk, it needs no tombstone.
    pub is_new: bool,
}

/// A row that was read for the batch.
#[derive(Debug)]
struct DeclaredRow {
    key: Key,
    loaded: Option<Bytes>,
    /// `None` if the row is unchanged, `Some(None)` if it was deleted, and otherwise its new value.
    change: Option<Option<Bytes>>,
}

impl DeclaredRow {
    const fn new(key: Key, loaded: Option<Bytes>) -> Self {
        Self { key, loaded, change: None }
    }

    /// The change to commit; `Some(None)` is a deletion. Returns `None` if the row is unchanged, or
    /// was both created and deleted in this batch.
    fn change_to_commit(&self) -> Option<Option<&Bytes>> {
        match self.change.as_ref()? {
            None if self.loaded.is_none() => None,
            value => Some(value.as_ref()),
        }
    }
}

/// A row that was written without being read.
#[derive(Debug)]
struct WrittenRow {
    value: Option<Bytes>,
    is_new: bool,
}

impl WrittenRow {
    /// Like [`DeclaredRow::change_to_commit`].
    fn change_to_commit(&self) -> Option<Option<&Bytes>> {
        if self.is_new && self.value.is_none() { None } else { Some(self.value.as_ref()) }
    }
}

/// The rows that were loaded for a batch, and the changes so far.
#[derive(Debug, Default)]
pub struct Rows {
    /// Sorted by key.
    declared: Vec<DeclaredRow>,
    /// Finds the position of a key in `declared`.
    index: HashIndex,
    /// Predicts the next row to be read, which is faster than a look-up in `index`.
    declared_keys: DeclaredKeys,
    /// Rows that were written without being declared. There are usually few.
    written: BTreeMap<SortKey, WrittenRow>,
    /// In the order in which they were made.
    bodies: Vec<(BodyRef, BodyChange)>,
    /// Records for other shards. The host moves them to the outbox after each command.
    posts: Vec<(Destination, Bytes)>,
    /// Records for all streams to a shard. They follow those of `posts`.
    stream_probes: Vec<(ShardId, Bytes)>,
    /// Encoded values share large buffers, which saves thousands of allocations.
    value_buffer: Writer,
    /// A shared buffer for the keys and values of new rows, see [`NEW_ROWS_BUFFER_BYTES`].
    new_row_buffer: Writer,
}

/// Size of a buffer for values. Small batches get a smaller one.
const VALUE_BUFFER_BYTES: usize = 64 * 1024;
const ESTIMATED_VALUE_BYTES: usize = 64;
/// Size of a buffer for new rows. It is small, because one long-lived row keeps its whole buffer
/// allocated.
const NEW_ROWS_BUFFER_BYTES: usize = 512;

impl Rows {
    /// An empty set of changes over rows that are already loaded.
    #[must_use]
    pub fn new(loaded: BTreeMap<Key, Option<Bytes>>) -> Self {
        let declared: Vec<_> =
            loaded.into_iter().map(|(key, loaded)| DeclaredRow::new(key, loaded)).collect();

        let mut index = HashIndex::with_capacity(declared.len());
        for (position, row) in declared.iter().enumerate() {
            if let Lookup::Vacant(slot) = index.find(&row.key, |_| false) {
                index.set(slot, position);
            }
        }
        Self { declared, index, ..Self::default() }
    }

    /// Reads the rows under `keys`, which can have duplicates.
    pub(crate) fn read(keys: Vec<Key>, source: &dyn RowSource) -> Result<Self, StoreFailure> {
        let SortedKeys { keys, index, declared: declared_keys } = sort_keys(keys);
        let values = source.get_many(&keys)?;
        let declared =
            keys.into_iter().zip(values).map(|(key, loaded)| DeclaredRow::new(key, loaded));
        Ok(Self { declared: declared.collect(), index, declared_keys, ..Self::default() })
    }

    /// The index of `key` among the declared rows, for [`Self::get_at`], [`Self::encode_at`] and
    /// [`Self::write_at`]. With the index, a row can be read and written without looking up its key
    /// again.
    #[must_use]
    pub fn index_of(&self, key: &[u8]) -> Option<usize> {
        if self.declared.is_empty() {
            return None;
        }

        let is_at = |position: usize| self.declared.get(position).is_some_and(|row| row.key == key);
        if let Some(position) = self.declared_keys.find_next(is_at) {
            return Some(position);
        }

        match self.index.find(key, is_at) {
            Lookup::Found(position) => Some(position),
            Lookup::Vacant(_) => None,
            Lookup::Unknown => self.declared.binary_search_by(|row| row.key.as_ref().cmp(key)).ok(),
        }
    }

    fn declared_mut(&mut self, key: &[u8]) -> Option<&mut DeclaredRow> {
        self.index_of(key).and_then(|position| self.declared.get_mut(position))
    }

    /// The declared row at an index, with the changes so far.
    #[must_use]
    pub fn get_at(&self, index: usize) -> Option<&Bytes> {
        let row = self.declared.get(index)?;
        row.change.as_ref().unwrap_or(&row.loaded).as_ref()
    }

    /// Writes the declared row at an index.
    pub fn encode_at(&mut self, index: usize, value: &impl Layout) {
        self.write_at(index, |out| value.encode(out));
    }

    /// Like [`Self::encode_at`], but the value is the bytes that `write` appends to the writer.
    pub fn write_at(&mut self, index: usize, write: impl FnOnce(&mut Writer)) {
        let out = self.value_buffer();
        write(out);
        let value = out.split();
        if let Some(row) = self.declared.get_mut(index) {
            row.change = Some(Some(value));
        }
    }

    /// Encodes `value` and writes it under `key`.
    pub fn encode(&mut self, key: &[u8], value: &impl Layout) {
        let out = self.value_buffer();
        value.encode(out);
        let value = out.split();
        self.set(key, value);
    }

    /// Encodes `value` into a temporary buffer and passes the bytes to `read`, for example to
    /// calculate a digest. No row is changed.
    pub fn with_encoded<T>(&mut self, value: &impl Layout, read: impl FnOnce(&[u8]) -> T) -> T {
        let out = self.value_buffer();
        value.encode(out);
        let result = read(out.as_slice());
        out.clear();
        result
    }

    /// An empty buffer for a value.
    fn value_buffer(&mut self) -> &mut Writer {
        if self.value_buffer.spare_capacity() == 0 {
            let wanted = self.declared.len().saturating_mul(ESTIMATED_VALUE_BYTES);
            self.value_buffer =
                Writer::with_capacity(wanted.clamp(ESTIMATED_VALUE_BYTES, VALUE_BUFFER_BYTES));
        }
        &mut self.value_buffer
    }

    /// The row under `key`, with the changes so far.
    ///
    /// Invariant: the command declared `key` in [`crate::Machine::keys`], or the batch has written
    /// it.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&Bytes> {
        if let Some(index) = self.index_of(key) {
            return self.get_at(index);
        }

        let written = self.written.get(key).expect("a command can read only rows that it declared");
        written.value.as_ref()
    }

    /// As [`Self::get`], for a caller that knows that a row which was neither declared nor written
    /// does not exist.
    #[must_use]
    pub fn get_if_known(&self, key: &[u8]) -> Option<&Bytes> {
        match self.index_of(key) {
            Some(index) => self.get_at(index),
            None => self.written.get(key)?.value.as_ref(),
        }
    }

    /// Inserts or replaces a row. [`Self::set`] does the same with a borrowed key.
    pub fn put(&mut self, key: Key, value: Bytes) {
        self.change(key, Some(value));
    }

    /// Has the same effect as [`Self::put`], but borrows the key. The key is copied only if the row
    /// was not declared.
    pub fn set(&mut self, key: &[u8], value: Bytes) {
        match self.declared_mut(key) {
            Some(row) => row.change = Some(Some(value)),
            None => self.write_undeclared(Key::copy_from_slice(key), Some(value)),
        }
    }

    /// Appends what `write` writes to a row, or creates the row. The row is copied once in a batch,
    /// and not for each call.
    ///
    /// Invariant: as for [`Self::get_if_known`].
    pub fn append(&mut self, key: &[u8], write: impl FnOnce(&mut Writer)) {
        if let Some(row) = self.declared_mut(key) {
            let value = row.change.take().unwrap_or_else(|| row.loaded.clone());
            row.change = Some(Some(appended(value, write)));
        } else if let Some(row) = self.written.get_mut(key) {
            row.value = Some(appended(row.value.take(), write));
        } else {
            self.write_undeclared(Key::copy_from_slice(key), Some(appended(None, write)));
        }
    }

    /// Creates a row that does not exist yet. Prefer this to [`Self::put`] for short-lived rows: if
    /// the row is deleted before it reaches the store, nothing is written.
    ///
    /// Invariant: there is no such row. [`crate::MemoryStore`] checks this.
    pub fn add(&mut self, key: Key, value: Bytes) {
        if let Some(row) = self.declared_mut(&key) {
            row.change = Some(Some(value));
            return;
        }

        match self.written.entry(key.into()) {
            // The row was deleted earlier in this batch. `is_new` keeps its value, because the
            // store may still have the old row.
            Entry::Occupied(mut row) => row.get_mut().value = Some(value),
            Entry::Vacant(vacant) => {
                vacant.insert(WrittenRow { value: Some(value), is_new: true });
            }
        }
    }

    /// Like [`Self::add`], but encodes `value`. The key and the value go into a buffer that is
    /// shared with other new rows, which saves allocations.
    pub fn encode_new(&mut self, key: &[u8], value: &impl Layout) {
        let out = self.new_row_buffer(key.len().plus(value.size_hint()));
        out.raw(key);
        let key = out.split();
        value.encode(out);
        let value = out.split();
        self.add(key, value);
    }

    /// The buffer for new rows, with at least `bytes` of spare capacity.
    fn new_row_buffer(&mut self, bytes: usize) -> &mut Writer {
        if self.new_row_buffer.spare_capacity() < bytes {
            let wanted = self.written.len().saturating_mul(ESTIMATED_VALUE_BYTES);
            let wanted = wanted.clamp(ESTIMATED_VALUE_BYTES, NEW_ROWS_BUFFER_BYTES);
            self.new_row_buffer = Writer::with_capacity(wanted.max(bytes));
        }
        &mut self.new_row_buffer
    }

    /// Deletes a row, if it exists. [`Self::remove`] does the same with a borrowed key.
    pub fn delete(&mut self, key: Key) {
        self.change(key, None);
    }

    /// Has the same effect as [`Self::delete`], but borrows the key. The key is copied into a
    /// shared buffer, which usually saves an allocation.
    pub fn remove(&mut self, key: &[u8]) {
        let out = self.new_row_buffer(key.len());
        out.raw(key);
        let key = out.split();
        self.delete(key);
    }

    fn change(&mut self, key: Key, value: Option<Bytes>) {
        match self.declared_mut(&key) {
            Some(row) => row.change = Some(value),
            None => self.write_undeclared(key, value),
        }
    }

    fn write_undeclared(&mut self, key: Key, value: Option<Bytes>) {
        match self.written.entry(key.into()) {
            Entry::Occupied(mut row) => row.get_mut().value = value,
            Entry::Vacant(vacant) => {
                vacant.insert(WrittenRow { value, is_new: false });
            }
        }
    }

    /// Stores a message body. `body` must be a new number, unless a deleted body is stored again.
    pub fn keep_body(&mut self, body: BodyRef, bytes: Bytes) {
        self.bodies.push((body, BodyChange::Keep(bytes)));
    }

    /// As [`Self::keep_body`], but the bytes are stored once for all bodies with the same
    /// `content`. `content` must always name the same bytes, and must not be the number of any
    /// body.
    pub fn share_body(&mut self, body: BodyRef, content: BodyRef, bytes: Bytes) {
        self.bodies.push((body, BodyChange::Share(content, bytes)));
    }

    /// Deletes a body.
    pub fn drop_body(&mut self, body: BodyRef) {
        self.bodies.push((body, BodyChange::Drop));
    }

    /// Sends a record to another shard. It is kept in the outbox until the target has applied it.
    pub fn post(&mut self, target: impl Into<Destination>, record: Bytes) {
        self.posts.push((target.into(), record));
    }

    /// Sends a record on each stream to `shard` that has ever had one. A recovered shard notices
    /// that it has lost records of a stream only when the next one arrives.
    pub fn probe_streams(&mut self, shard: ShardId, record: Bytes) {
        self.stream_probes.push((shard, record));
    }

    pub(crate) fn take_stream_probes(&mut self) -> Vec<(ShardId, Bytes)> {
        std::mem::take(&mut self.stream_probes)
    }

    /// The last posted record, if it is for `target`. The caller can append bytes to it.
    pub fn last_post(&mut self, target: Destination) -> Option<&mut Bytes> {
        let (last_target, record) = self.posts.last_mut()?;
        if *last_target == target { Some(record) } else { None }
    }

    pub(crate) fn take_posts(&mut self) -> Vec<(Destination, Bytes)> {
        std::mem::take(&mut self.posts)
    }

    /// The changed rows in key order. The value is `None` if the row is deleted.
    pub fn changes(&self) -> impl Iterator<Item = (&Key, Option<&Bytes>)> {
        let declared = self.declared.iter();
        let mut declared =
            declared.filter_map(|row| Some((&row.key, row.change_to_commit()?))).peekable();
        let written = self.written.iter();
        let mut written =
            written.filter_map(|(key, row)| Some((key.key(), row.change_to_commit()?))).peekable();

        // Both are sorted, and have no key in common.
        std::iter::from_fn(move || match (declared.peek(), written.peek()) {
            (Some((key, _)), Some((other, _))) if key > other => written.next(),
            (Some(_), _) => declared.next(),
            (None, _) => written.next(),
        })
    }

    /// Keys of rows that were added without being read.
    pub(crate) fn added(&self) -> impl Iterator<Item = &Key> {
        self.written.iter().filter(|(_, row)| row.is_new).map(|(key, _)| key.key())
    }

    /// The changes to bodies, in the order in which they must be applied. A body can have several.
    pub fn bodies(&self) -> impl Iterator<Item = (BodyRef, BodyChange)> {
        self.bodies.iter().cloned()
    }

    /// All changes to rows (in no particular order) and to bodies (as in [`Self::bodies`]).
    pub fn into_changes(
        self,
    ) -> (impl Iterator<Item = RowChange>, impl Iterator<Item = (BodyRef, BodyChange)>) {
        let declared = self.declared.into_iter().filter(|row| row.change_to_commit().is_some());
        let declared = declared.map(|DeclaredRow { key, loaded, change }| RowChange {
            key: key.into(),
            value: change.flatten(),
            is_new: loaded.is_none(),
        });

        let written = self.written.into_iter().filter(|(_, row)| row.change_to_commit().is_some());
        let written =
            written.map(|(key, WrittenRow { value, is_new })| RowChange { key, value, is_new });

        (declared.chain(written), self.bodies.into_iter())
    }
}

/// `value`, followed by what `write` writes.
fn appended(value: Option<Bytes>, write: impl FnOnce(&mut Writer)) -> Bytes {
    let mut out = Writer::continuing(value.unwrap_or_default());
    write(&mut out);
    out.finish()
}

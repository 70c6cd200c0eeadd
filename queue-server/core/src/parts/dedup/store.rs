//! Where a queue keeps the keys that it remembers for deduplication (see the parent module).
//!
//! ```text
//!  pack row     queue, end, number ──> hash | entry | hash | entry | …   scanned by ticks
//!  index        hash ────────────────> pack                   in memory, for a short window
//!  lookup row   queue, key ──────────> pack, entry            on disk, for any other key
//! ```
//!
//! Keys are random, so a row for each would be rewritten by every compaction. Instead, keys whose
//! windows end at about the same time share a *pack*, which is appended and later deleted whole. An
//! index in memory finds them, with about ten bytes for each key.
//!
//! That memory is limited only by the rate of requests, so the index takes only windows of up to
//! five minutes. Any other key has a lookup row, and a pack of its own with the hash 0.
//!
//! Invariant: a hash other than 0 is in one pack only, and the index has that pack. If two keys
//! have the same hash of 64 bits, the earlier one is forgotten; no key is ever mistaken for
//! another.

use bytes::Bytes;
use tercet_machine::{
    Count as _, DecodeError, Key, Layout, LoadError, Reader, RowSource, Rows, StoreFailure, Tagged,
    TimestampMs, Writer, prefix_end,
};

use crate::collections::packed_map::PackedMap;
use crate::limits::{DEDUP_EXPIRY_INTERVAL_MS, DEDUP_PACK_BYTES, MAX_INDEXED_WINDOW_S};
use crate::model::ids::QueueId;
use crate::model::work_outcome::WorkOutcome;
use crate::parts::dedup::{DedupEntry, DedupKey, FirstResult};
use crate::storage::keys::{self, DedupPack};
use crate::storage::scan::{row_error, scan_rows};

/// The hash in the pack of a key that has a lookup row.
const NOT_INDEXED: u64 = 0;
/// The hash and the length of an entry.
const RECORD_HEADER_BYTES: usize = size_of::<u64>() + size_of::<u32>();
const DECODES: &str = "the rows of remembered keys can be decoded";

/// The packs of a queue's keys, by their hashes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct DedupIndex(PackedMap<1, 2>);

impl DedupIndex {
    fn get(&self, hash: u64) -> Option<DedupPack> {
        let [interval, number] = self.0.get([hash])?;
        Some((TimestampMs(interval.saturating_mul(DEDUP_EXPIRY_INTERVAL_MS)), number))
    }

    fn insert(&mut self, hash: u64, pack: DedupPack) {
        let (end, number) = pack;
        self.0.insert([hash], [end.0 / DEDUP_EXPIRY_INTERVAL_MS, number]);
    }

    fn remove(&mut self, hash: u64) {
        self.0.remove([hash]);
    }

    /// Adds the keys of a stored pack.
    fn load_pack(&mut self, row_key: &[u8], row: &[u8]) -> Result<(), DecodeError> {
        let pack = keys::read_dedup_pack(row_key)?;
        for (hash, _) in records(&Bytes::copy_from_slice(row))? {
            if hash != NOT_INDEXED {
                self.insert(hash, pack);
            }
        }
        Ok(())
    }
}

/// The row under a key that is not in the index.
#[derive(Debug, PartialEq, Eq, bilrost::Message)]
struct LookupRow {
    #[bilrost(1)]
    pack: DedupPack,
    #[bilrost(2)]
    entry: DedupEntry,
}

impl Tagged for LookupRow {}

/// The hash and the encoded entry of each key in a pack.
fn records(pack: &Bytes) -> Result<Vec<(u64, Bytes)>, DecodeError> {
    let mut input = Reader::new(pack.clone());
    let mut records = Vec::new();
    while input.left() > 0 {
        records.push((input.u64()?, input.bytes()?));
    }
    Ok(records)
}

/// The keys in a pack.
pub(crate) fn entries(pack: &Bytes) -> Vec<DedupEntry> {
    let records = records(pack).expect(DECODES).into_iter();
    records.map(|(_, entry)| DedupEntry::from_bytes(&entry).expect(DECODES)).collect()
}

fn find_in_pack(pack: &Bytes, key: &DedupKey) -> Result<Option<DedupEntry>, DecodeError> {
    let hash = key.hash();
    let Some((_, encoded)) = records(pack)?.into_iter().find(|(other, _)| *other == hash) else {
        return Ok(None);
    };

    // Another key may have the same hash.
    let entry = DedupEntry::from_bytes(&encoded)?;
    if entry.key == *key { Ok(Some(entry)) } else { Ok(None) }
}

fn decode_lookup_row(row: &Bytes) -> LookupRow {
    LookupRow::from_bytes(row).expect(DECODES)
}

/// Summary of the deduplication ids and idempotency keys that a queue remembers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct DedupSummary {
    /// The number of packs.
    #[bilrost(1)]
    packs: u64,
    /// When a tick has to look for expired keys next. A key that was stored while the last tick
    /// was being proposed may expire earlier. Its rows then stay until this time, or the next key.
    #[bilrost(2)]
    next_expiry: TimestampMs,
    /// Keys are numbered in the order in which they are stored. This is the next number.
    #[bilrost(3)]
    next_number: u64,
    /// Deduplication ids with a lower number were purged.
    #[bilrost(4)]
    purged_below: u64,
    #[bilrost(5)]
    lookup_rows: u64,
    /// The number of the newest pack.
    #[bilrost(6)]
    last_pack: u64,
    /// The pack to which indexed keys are appended, if their windows end when it does.
    #[bilrost(7)]
    open_pack: Option<(TimestampMs, u64)>,
    /// No key of the index is in a pack that ends later.
    #[bilrost(8)]
    last_indexed_end: TimestampMs,
}

/// The keys that one queue remembers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Dedup {
    queue: QueueId,
    summary: DedupSummary,
    index: DedupIndex,
}

impl Dedup {
    pub(crate) fn new(queue: QueueId, summary: DedupSummary) -> Self {
        Self { queue, summary, index: DedupIndex::default() }
    }

    pub(crate) const fn summary(&self) -> DedupSummary {
        self.summary
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.summary.packs == 0
    }

    /// Ignores the deduplication ids that are stored so far. Idempotency keys stay.
    pub(crate) const fn purge(&mut self) {
        self.summary.purged_below = self.summary.next_number;
    }

    /// Continues the numbers of a queue that was migrated here.
    pub(crate) const fn continue_numbers(&mut self, source: DedupSummary) {
        self.summary.next_number = source.next_number;
        self.summary.purged_below = source.purged_below;
    }

    /// The result that is remembered for a key. Invariant: the key was prefetched.
    pub(crate) fn first_result(
        &self,
        key: &DedupKey,
        now: TimestampMs,
        rows: &Rows,
    ) -> Option<FirstResult> {
        let DedupEntry { until, number, result, .. } = self.find_entry(key, rows)?;
        let is_purged =
            matches!(key, DedupKey::Message { .. }) && number < self.summary.purged_below;
        if now >= until || is_purged {
            return None;
        }
        Some(result)
    }

    /// An entry for [`Self::put_entry`] with the next number, whose window begins at `now`.
    pub(crate) fn new_entry(
        &mut self,
        key: DedupKey,
        result: FirstResult,
        now: TimestampMs,
        window_s: u32,
    ) -> DedupEntry {
        let number = self.summary.next_number;
        // A migration continues the numbers of another shard, which may be anything.
        self.summary.next_number = number.saturating_add(1);

        let until = now.plus(u64::from(window_s).saturating_mul(1_000));
        DedupEntry { key, result, until, number, is_indexed: window_s <= MAX_INDEXED_WINDOW_S }
    }

    /// The packs from `from` on, each with the number of its keys, for as long as `visit` returns
    /// true. Errors: the store failed, or a row is damaged.
    pub(crate) fn scan_packs(
        &self,
        rows: &dyn RowSource,
        from: DedupPack,
        mut visit: impl FnMut(DedupPack, usize) -> bool,
    ) -> Result<(), StoreFailure> {
        let end = prefix_end(&keys::dedup_packs(self.queue));
        scan_rows(rows, &keys::dedup_pack(self.queue, from), &end, |key, value| {
            let count = records(&Bytes::copy_from_slice(value))?.len();
            Ok(visit(keys::read_dedup_pack(key)?, count.max(1)))
        })
    }

    /// Adds the keys of the rows that are read to find and to store `key`.
    pub(crate) fn prefetch_entry(&self, key: &DedupKey, prefetch: &mut Vec<Key>) {
        if !key.is_valid() {
            return;
        }

        // All commands of a batch need the open pack, so it is not listed twice in a row.
        let open_pack = self.summary.open_pack.map(|pack| keys::dedup_pack_array(self.queue, pack));
        if let Some(open_pack) = open_pack
            && prefetch.last().is_none_or(|last| *last != open_pack[..])
        {
            prefetch.push(Key::copy_from_slice(&open_pack));
        }

        prefetch.extend(self.indexed_pack_key(key));
        prefetch.extend(self.lookup_row_key(key));
    }

    fn indexed_pack_key(&self, key: &DedupKey) -> Option<Key> {
        self.index.get(key.hash()).map(|pack| keys::dedup_pack(self.queue, pack))
    }

    /// Returns `None` if `key` cannot have a lookup row.
    fn lookup_row_key(&self, key: &DedupKey) -> Option<Key> {
        let has_rows = self.summary.lookup_rows > 0;
        let may_have_row = matches!(key, DedupKey::Message { .. });
        if has_rows && may_have_row { key.row_key(self.queue) } else { None }
    }

    /// The lookup row of `key`. If it was not prefetched, the queue had no lookup rows before this
    /// batch.
    fn lookup_row(&self, key: &DedupKey, rows: &Rows) -> Option<LookupRow> {
        rows.get_if_known(&self.lookup_row_key(key)?).map(decode_lookup_row)
    }

    /// The newest entry of a key, even if its window has ended. Invariant: it was prefetched.
    fn find_entry(&self, key: &DedupKey, rows: &Rows) -> Option<DedupEntry> {
        let indexed = self.find_indexed_entry(key, rows);
        let looked_up = self.lookup_row(key, rows).map(|row| row.entry);
        indexed.into_iter().chain(looked_up).max_by_key(|entry| entry.number)
    }

    fn find_indexed_entry(&self, key: &DedupKey, rows: &Rows) -> Option<DedupEntry> {
        if !key.is_valid() {
            return None;
        }
        let pack = rows.get(&self.indexed_pack_key(key)?)?;
        find_in_pack(pack, key).expect(DECODES)
    }

    /// As [`Self::find_entry`], for a read of an idempotency key.
    pub(crate) fn read_entry(
        &self,
        key: &DedupKey,
        rows: &dyn RowSource,
    ) -> Result<Option<DedupEntry>, StoreFailure> {
        let Some(row_key) = self.indexed_pack_key(key) else { return Ok(None) };
        let Some(pack) = rows.get(&row_key)? else { return Ok(None) };
        find_in_pack(&pack, key).map_err(|error| row_error(&row_key, error))
    }

    /// Stores an entry in place of an earlier one with the same key. Invariant: the key was
    /// prefetched.
    pub(crate) fn put_entry(&mut self, entry: DedupEntry, rows: &mut Rows) {
        if !entry.key.is_valid() {
            return;
        }

        let rounded = entry.until.0.checked_next_multiple_of(DEDUP_EXPIRY_INTERVAL_MS);
        let end = TimestampMs(rounded.expect("the time is far from its limit"));
        if entry.is_indexed {
            return self.put_indexed(end, &entry, rows);
        }

        if let Some(previous) = self.lookup_row(&entry.key, rows) {
            rows.delete(keys::dedup_pack(self.queue, previous.pack));
            self.summary.packs.decrease(1);
            self.summary.lookup_rows.decrease(1);
        }

        let pack = self.new_pack(end);
        self.append_record(pack, NOT_INDEXED, &entry, rows);
        if let Some(key) = entry.key.row_key(self.queue) {
            rows.put(key, LookupRow { pack, entry }.to_bytes());
        }
        self.summary.lookup_rows.increase(1);
    }

    fn put_indexed(&mut self, end: TimestampMs, entry: &DedupEntry, rows: &mut Rows) {
        let hash = entry.key.hash();
        self.remove_record(hash, rows);

        let pack = match self.summary.open_pack {
            Some(open) if self.can_append(open, end, rows) => open,
            _ => self.new_pack(end),
        };
        self.append_record(pack, hash, entry, rows);
        self.index.insert(hash, pack);

        self.summary.open_pack = Some(pack);
        self.summary.last_indexed_end = self.summary.last_indexed_end.max(end);
    }

    /// Whether `pack` ends at `end`, and is not full.
    fn can_append(&self, pack: DedupPack, end: TimestampMs, rows: &Rows) -> bool {
        let (pack_end, _) = pack;
        if pack_end != end {
            return false;
        }
        let row = rows.get(&keys::dedup_pack_array(self.queue, pack));
        row.is_some_and(|row| row.len() < DEDUP_PACK_BYTES)
    }

    /// If a pack contains `hash`, rewrites it without that record.
    fn remove_record(&self, hash: u64, rows: &mut Rows) {
        let Some(pack) = self.index.get(hash) else { return };
        let key = keys::dedup_pack(self.queue, pack);

        let mut others = Writer::default();
        if let Some(row) = rows.get(&key) {
            for (other_hash, entry) in records(row).expect(DECODES) {
                if other_hash != hash {
                    others.u64(other_hash);
                    others.bytes(&entry);
                }
            }
        }
        rows.put(key, others.finish());
    }

    fn append_record(&self, pack: DedupPack, hash: u64, entry: &DedupEntry, rows: &mut Rows) {
        rows.append(&keys::dedup_pack_array(self.queue, pack), |out| {
            let entry_bytes = bilrost::Message::encoded_len(entry);
            out.reserve(RECORD_HEADER_BYTES.plus(entry_bytes));
            out.u64(hash);
            out.len(entry_bytes);
            entry.encode(out);
        });
    }

    fn new_pack(&mut self, end: TimestampMs) -> DedupPack {
        let summary = &mut self.summary;
        summary.next_expiry = if summary.packs == 0 { end } else { summary.next_expiry.min(end) };
        summary.packs.increase(1);
        summary.last_pack.increase(1);
        (end, summary.last_pack)
    }

    /// Builds the index from the packs.
    pub(crate) fn load_index(&mut self, rows: &dyn RowSource) -> Result<(), LoadError> {
        let summary = self.summary;
        if summary.packs == summary.lookup_rows {
            return Ok(());
        }

        let from = keys::dedup_packs(self.queue);
        let to = keys::dedup_pack(self.queue, (summary.last_indexed_end, u64::MAX));
        let mut loaded = Ok(());
        rows.scan(&from, &to, &mut |key, value| {
            loaded = self.index.load_pack(key, value).map_err(|error| LoadError::row(key, error));
            loaded.is_ok()
        })?;
        loaded
    }

    /// When a tick deletes ended packs next.
    pub(crate) fn next_pack_end(&self) -> Option<TimestampMs> {
        if self.is_empty() { None } else { Some(self.summary.next_expiry) }
    }

    /// Deletes a pack that has ended by `now`. Otherwise stores its end as the time at which a tick
    /// looks at the packs again.
    pub(crate) fn end_pack(
        &mut self,
        pack: DedupPack,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> WorkOutcome {
        let (end, _) = pack;
        let key = keys::dedup_pack(self.queue, pack);
        let Some(Ok(records)) = rows.get(&key).map(records) else { return WorkOutcome::NotDue };

        let has_ended = end <= now;
        let summary = &mut self.summary;
        if !has_ended && summary.next_expiry == end {
            return WorkOutcome::NotDue;
        }
        summary.next_expiry = end;
        if !has_ended {
            return WorkOutcome::Done;
        }

        rows.delete(key);
        summary.packs.decrease(1);
        summary.open_pack.take_if(|open| *open == pack);

        for (hash, encoded) in records {
            if hash != NOT_INDEXED {
                self.index.remove(hash);
                continue;
            }
            let entry = DedupEntry::from_bytes(&encoded).expect(DECODES);
            if let Some(lookup_key) = entry.key.row_key(self.queue) {
                rows.delete(lookup_key);
                summary.lookup_rows.decrease(1);
            }
        }
        WorkOutcome::Done
    }
}

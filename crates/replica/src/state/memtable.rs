//! Memtables: the newest changes of a shard, before they are written to RocksDB.
//!
//! ```text
//!  commit ──> active ──full──> frozen ──one write batch──> RocksDB        (see `flush`)
//!  read:      active,  then    frozen,  then               RocksDB
//! ```
//! Most rows are short-lived: a message that is consumed at once creates and deletes half a dozen
//! rows on each replica. They never reach RocksDB, where they would cost ten times as much. Rows
//! that change often, such as counters and balances, reach it once for each memtable.
//!
//! Invariant: a memtable has whole commits, so rows, bodies and position in RocksDB always agree.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::iter::Peekable;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RecursiveRwLock, RecursiveRwLockReadGuard};
use tercet_machine::{
    BodyRef, Key, RowChange, RowVisitor, ScanRange, SortKey, StoreFailure, key_hash,
};

use super::bloom::BloomFilter;
use super::bodies::BodyIndexEntry;
use super::engine::Position;
use super::gaps::{self, Gaps};
use super::live_bytes::{LiveBytes, LivePart};
use super::packed_rows::{StoredChange, StoredRow};
use crate::limits::MIN_MEMTABLE_BYTES;

/// Memory for each row besides its key and value: the map's node, and two allocations.
const ROW_OVERHEAD_BYTES: usize = 128;
/// The most that a row needs in a write batch besides its key and value.
const BATCH_OVERHEAD_BYTES: usize = 40;

struct RowEntry {
    value: Option<Bytes>,
    /// Whether the frozen memtable or RocksDB may have an older version of this row. If so, a
    /// deletion must reach RocksDB.
    has_older: bool,
}

impl RowEntry {
    fn bytes(&self, key: &Key) -> usize {
        key.len() + self.value.as_ref().map_or(0, Bytes::len) + ROW_OVERHEAD_BYTES
    }
}

/// The newest state of a body.
#[derive(Clone)]
pub(super) enum BodyState {
    /// The body is in the Raft log.
    InLog(BodyIndexEntry),
    /// The body is stored with the rows.
    Stored(Bytes),
    /// The body has the bytes of this content (see `body_links`).
    Link(BodyRef),
    Dropped,
}

impl BodyState {
    fn bytes(&self) -> usize {
        match self {
            Self::Stored(bytes) => ROW_OVERHEAD_BYTES + bytes.len(),
            Self::InLog(_) | Self::Link(_) | Self::Dropped => ROW_OVERHEAD_BYTES,
        }
    }

    fn log_bytes(&self) -> u64 {
        if let Self::InLog(entry) = self { entry.location.bytes.into() } else { 0 }
    }
}

struct BodyEntry {
    state: BodyState,
    /// As [`RowEntry::has_older`]. A body that is added has no older version, unless it was dropped
    /// earlier in this memtable. That happens when a dead letter is moved back to its queue.
    has_older: bool,
}

/// A body that a memtable has changed.
pub(super) struct ChangedBody<'a> {
    pub body: BodyRef,
    pub state: &'a BodyState,
    /// Whether an older version may exist. That is always true for a dropped body.
    pub has_older: bool,
}

/// The changes of consecutive commits.
#[derive(Default)]
pub(super) struct Memtable {
    rows: BTreeMap<SortKey, RowEntry>,
    /// Contains all keys of `rows`.
    filter: BloomFilter,
    bodies: BTreeMap<BodyRef, BodyEntry>,
    /// The number of links to each content. Invariant: `bodies` has these contents.
    links: BTreeMap<BodyRef, usize>,
    /// The size of those of `bodies` that are in the log.
    log_bytes: u64,
    /// Whether a body was dropped that this memtable did not have.
    has_dropped_older: bool,
    /// The position of the last commit.
    position: Option<Position>,
    bytes: usize,
}

impl Memtable {
    /// The changed rows, in key order.
    pub(super) fn rows(&self) -> impl Iterator<Item = StoredChange<&Key, &Bytes>> {
        self.rows.iter().map(|(key, row)| StoredChange {
            key: key.key(),
            value: row.value.as_ref(),
            has_older: row.has_older,
        })
    }

    /// The changed bodies, in order.
    pub(super) fn bodies(&self) -> impl Iterator<Item = ChangedBody<'_>> {
        self.bodies.iter().map(|(body, entry)| ChangedBody {
            body: *body,
            state: &entry.state,
            has_older: entry.has_older,
        })
    }

    /// An upper bound for the size of a write batch with all changes.
    pub(super) fn batch_bytes(&self) -> usize {
        let entries = self.rows.len() + self.bodies.len();
        self.bytes - entries * (ROW_OVERHEAD_BYTES - BATCH_OVERHEAD_BYTES)
    }

    pub(super) const fn position(&self) -> Option<&Position> {
        self.position.as_ref()
    }

    fn change(&mut self, RowChange { key, value, is_new }: RowChange) {
        let row = RowEntry { value, has_older: !is_new };
        let new_hash = match self.rows.entry(key) {
            Entry::Vacant(vacant) => {
                let hash = key_hash(vacant.key().key());
                self.bytes += row.bytes(vacant.key().key());
                vacant.insert(row);
                Some(hash)
            }
            Entry::Occupied(mut existing) => {
                self.bytes -= existing.get().bytes(existing.key().key());
                if row.value.is_none() && !existing.get().has_older {
                    existing.remove();
                } else {
                    existing.get_mut().value = row.value;
                    self.bytes += existing.get().bytes(existing.key().key());
                }
                None
            }
        };

        // A full filter is replaced by a larger one.
        if let Some(hash) = new_hash
            && !self.filter.insert(hash)
        {
            let hashes = self.rows.keys().map(|key| key_hash(key.key()));
            self.filter = BloomFilter::from_hashes(self.rows.len(), hashes);
        }
    }

    fn change_body(&mut self, body: BodyRef, state: BodyState) {
        if let BodyState::Link(content) = state {
            *self.links.entry(content).or_default() += 1;
        }
        self.bytes += state.bytes();
        self.log_bytes += state.log_bytes();

        let is_dropped = matches!(state, BodyState::Dropped);
        let replaced = match self.bodies.entry(body) {
            Entry::Vacant(vacant) => {
                self.has_dropped_older |= is_dropped;
                vacant.insert(BodyEntry { state, has_older: is_dropped });
                return;
            }
            Entry::Occupied(existing) if is_dropped && !existing.get().has_older => {
                self.bytes -= state.bytes();
                existing.remove().state
            }
            Entry::Occupied(mut existing) => {
                std::mem::replace(&mut existing.get_mut().state, state)
            }
        };

        self.bytes -= replaced.bytes();
        self.log_bytes -= replaced.log_bytes();
        if let BodyState::Link(content) = replaced {
            self.remove_link(content);
        }
    }

    /// Removes a link. The last one removes the content from this memtable, but not from an older
    /// one.
    fn remove_link(&mut self, content: BodyRef) {
        let links = self.links.get_mut(&content).expect("each link is counted");
        *links -= 1;
        if *links == 0 {
            self.links.remove(&content);
            self.change_body(content, BodyState::Dropped);
        }
    }

    /// The version of a row in this memtable. `None` means that there is none, and `Some(None)`
    /// that the row is deleted.
    pub(super) fn row(&self, key: &[u8]) -> Option<Option<Bytes>> {
        if !self.filter.may_contain(key_hash(key)) {
            return None;
        }
        let key = SortKey::from(Key::copy_from_slice(key));
        self.rows.get(&key).map(|row| row.value.clone())
    }

    pub(super) fn scan<'a>(
        &'a self,
        range: &ScanRange<'_>,
    ) -> Box<dyn Iterator<Item = MemtableRow> + 'a> {
        let bounds = (Bound::Included(range.from), Bound::Excluded(range.to));
        let rows = self.rows.range::<[u8], _>(bounds);
        let rows = rows.map(|(key, row)| (key.key().clone(), row.value.clone()));
        if range.is_descending { Box::new(rows.rev()) } else { Box::new(rows) }
    }
}

/// A key and its value. The value is `None` if the row is deleted.
pub(super) type MemtableRow = (Key, Option<Bytes>);

/// Merges two sorted sequences of rows. Of two versions of a row it returns the newer one.
struct MergedRows<N: Iterator<Item = MemtableRow>, O: Iterator<Item = MemtableRow>> {
    newer: Peekable<N>,
    older: Peekable<O>,
    is_descending: bool,
}

impl<N: Iterator<Item = MemtableRow>, O: Iterator<Item = MemtableRow>> Iterator
    for MergedRows<N, O>
{
    type Item = MemtableRow;

    fn next(&mut self) -> Option<MemtableRow> {
        if let (Some((newer, _)), Some((older, _))) = (self.newer.peek(), self.older.peek()) {
            let order = if self.is_descending { older.cmp(newer) } else { newer.cmp(older) };
            if order.is_gt() {
                return self.older.next();
            }
            if order.is_eq() {
                self.older.next();
            }
        }
        self.newer.next().or_else(|| self.older.next())
    }
}

/// Visits rows of memtables and of RocksDB in one order, until `visit` returns false. Fails with
/// the first error of `stored`.
pub(super) fn visit_merged(
    newer: impl Iterator<Item = MemtableRow>,
    stored: impl Iterator<Item = Result<StoredRow, StoreFailure>>,
    is_descending: bool,
    visit: RowVisitor<'_>,
) -> Result<(), StoreFailure> {
    let failure = OnceCell::new();
    let stored = stored.map_while(|row| match row {
        Ok((key, value)) => Some((Key::from(key), Some(Bytes::from(value)))),
        Err(error) => {
            // Nothing is read after the first error.
            let _ = failure.set(error);
            None
        }
    });

    let rows = MergedRows { newer: newer.peekable(), older: stored.peekable(), is_descending };
    for (key, value) in rows {
        // After an error the scan must stop. It would otherwise continue with only the rows of the
        // memtables, and silently miss those of RocksDB.
        if failure.get().is_some() {
            break;
        }
        if let Some(value) = value
            && !visit(&key, &value)
        {
            break;
        }
    }

    match failure.into_inner() {
        Some(failure) => Err(failure),
        None => Ok(()),
    }
}

/// The memory of all memtables of a process.
#[derive(Clone, Debug)]
pub(super) struct MemtableBudget {
    used: Arc<AtomicUsize>,
    pub(super) live_bytes: LiveBytes,
    /// A shard's memtable is flushed at this size.
    memtable_bytes: usize,
}

impl MemtableBudget {
    pub(super) fn new(memtable_bytes: usize) -> Self {
        Self { used: Arc::default(), live_bytes: LiveBytes::default(), memtable_bytes }
    }
}

#[derive(Default)]
struct Tables {
    active: Memtable,
    frozen: Option<Arc<Memtable>>,
    /// Ranges in which neither the memtables nor RocksDB have a row.
    gaps: Mutex<Gaps>,
    live_bytes: LivePart,
}

impl Tables {
    fn new(budget: &MemtableBudget) -> Self {
        Self { live_bytes: budget.live_bytes.new_part(), ..Self::default() }
    }

    fn publish_live_bytes(&mut self) {
        let frozen_bytes = self.frozen.as_ref().map_or(0, |frozen| frozen.log_bytes);
        self.live_bytes.set(self.active.log_bytes + frozen_bytes);
    }

    fn body(&self, body: BodyRef) -> Option<BodyState> {
        let entry = match self.active.bodies.get(&body) {
            Some(entry) => entry,
            None => self.frozen.as_ref()?.bodies.get(&body)?,
        };
        Some(entry.state.clone())
    }

    /// The newest version of a row. `to_sort_key` is called only if a memtable may have the row.
    fn row(&self, key: &[u8], to_sort_key: impl FnOnce() -> SortKey) -> Option<Option<Bytes>> {
        let hash = key_hash(key);
        let tables = [Some(&self.active), self.frozen.as_deref()].into_iter().flatten();
        let mut tables = tables.filter(|table| table.filter.may_contain(hash)).peekable();

        tables.peek()?;
        let key = to_sort_key();
        tables.find_map(|table| table.rows.get(&key)).map(|row| row.value.clone())
    }
}

/// The active and the frozen memtable of a shard.
///
/// Invariant: changes stay visible here until RocksDB has them. Readers look here first.
pub(super) struct Memtables {
    // Readers lock recursively, because a scan may look up other rows.
    tables: RecursiveRwLock<Tables>,
    budget: MemtableBudget,
    /// Rows and tombstones of the memtables that scans have read.
    pub(super) scanned_rows: AtomicU64,
}

/// The memtables, locked for a scan. No commit is made, the frozen memtable stays, and the database
/// is not replaced.
pub(super) struct LockedMemtables<'a> {
    tables: RecursiveRwLockReadGuard<'a, Tables>,
    scanned_rows: &'a AtomicU64,
}

impl LockedMemtables<'_> {
    /// Visits the newest versions of all rows in a range. `stored` returns the rows that RocksDB
    /// has in a part of the range.
    pub(super) fn visit<S: Iterator<Item = Result<StoredRow, StoreFailure>>>(
        &self,
        range: ScanRange<'_>,
        stored: impl Fn(ScanRange<'_>) -> S,
        visit: RowVisitor<'_>,
    ) -> Result<(), StoreFailure> {
        let Tables { active, frozen, gaps, .. } = &*self.tables;
        let newer = |part: ScanRange<'_>| {
            let frozen = frozen.as_ref().map(|frozen| frozen.scan(&part));
            let rows = MergedRows {
                newer: active.scan(&part).peekable(),
                older: frozen.into_iter().flatten().peekable(),
                is_descending: part.is_descending,
            };
            rows.inspect(|_| {
                self.scanned_rows.fetch_add(1, Ordering::Relaxed);
            })
        };

        gaps::scan(gaps, range, newer, stored, visit)
    }
}

impl Memtables {
    pub(super) fn new(budget: MemtableBudget) -> Self {
        Self {
            tables: RecursiveRwLock::new(Tables::new(&budget)),
            budget,
            scanned_rows: AtomicU64::new(0),
        }
    }

    /// Adds a commit. Returns whether the active memtable should be flushed.
    pub(super) fn commit(
        &self,
        rows: impl Iterator<Item = RowChange>,
        bodies: impl Iterator<Item = (BodyRef, BodyState)>,
        position: Position,
    ) -> bool {
        let mut tables = self.tables.write();
        let Tables { active, gaps, .. } = &mut *tables;
        let bytes_before = active.bytes;

        for change in rows {
            if change.value.is_some() {
                gaps.get_mut().split(&change.key);
            }
            active.change(change);
        }
        for (body, state) in bodies {
            active.change_body(body, state);
        }
        active.position = Some(position);
        tables.publish_live_bytes();

        let active = &tables.active;
        let MemtableBudget { used, memtable_bytes, .. } = &self.budget;
        used.fetch_add(active.bytes, Ordering::Relaxed);
        let used = used.fetch_sub(bytes_before, Ordering::Relaxed) - bytes_before;
        // All shards together may use as much as two full memtables.
        let is_over_budget = used > 2 * memtable_bytes;
        active.bytes > *memtable_bytes || (active.bytes > MIN_MEMTABLE_BYTES && is_over_budget)
    }

    /// The newest version of a row. `Some(None)` means that the row is deleted. `None` means that
    /// no memtable has it, so the caller must look in RocksDB.
    pub(super) fn row(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.tables.read().row(key, || Key::copy_from_slice(key).into())
    }

    /// As [`Self::row`], for many rows.
    pub(super) fn rows(&self, keys: &[Key]) -> Vec<Option<Option<Bytes>>> {
        let tables = self.tables.read();
        keys.iter().map(|key| tables.row(key, || key.clone().into())).collect()
    }

    /// The newest state of a body. `None` means that the caller must look in RocksDB.
    pub(super) fn body(&self, body: BodyRef) -> Option<BodyState> {
        self.tables.read().body(body)
    }

    /// As [`Self::body`], for many bodies.
    pub(super) fn bodies(&self, bodies: &[BodyRef]) -> Vec<Option<BodyState>> {
        let tables = self.tables.read();
        bodies.iter().map(|body| tables.body(*body)).collect()
    }

    /// Whether a flush may free the space of bodies.
    pub(super) fn has_dropped_older(&self) -> bool {
        self.tables.read().active.has_dropped_older
    }

    /// The position of the last commit. `None` means that the caller must look in RocksDB.
    pub(super) fn position(&self) -> Option<Position> {
        let tables = self.tables.read();
        match &tables.active.position {
            Some(position) => Some(position.clone()),
            None => tables.frozen.as_ref()?.position.clone(),
        }
    }

    /// Locks the memtables for a scan. The scan must get the database after this call.
    pub(super) fn lock(&self) -> LockedMemtables<'_> {
        LockedMemtables { tables: self.tables.read(), scanned_rows: &self.scanned_rows }
    }

    /// Forgets all gaps, and calls `replace_db` before the next scan can begin.
    pub(super) fn forget_gaps<T>(&self, replace_db: impl FnOnce() -> T) -> T {
        let mut tables = self.tables.write();
        tables.gaps = Mutex::default();
        replace_db()
    }

    /// Freezes the active memtable and returns it. Returns `None` if it has no commit.
    ///
    /// Invariant: the previously frozen memtable is already in RocksDB.
    pub(super) fn freeze(&self) -> Option<Arc<Memtable>> {
        let mut tables = self.tables.write();
        assert!(tables.frozen.is_none(), "memtables are flushed one after the other");
        tables.active.position.as_ref()?;

        // The next memtable usually gets about as many rows.
        let filter = BloomFilter::with_capacity(tables.active.rows.len());
        let next = Memtable { filter, ..Memtable::default() };
        let frozen = Arc::new(std::mem::replace(&mut tables.active, next));
        tables.frozen = Some(Arc::clone(&frozen));
        Some(frozen)
    }

    /// Removes the frozen memtable, which is in RocksDB now.
    pub(super) fn drop_frozen(&self) {
        let mut tables = self.tables.write();
        let frozen = tables.frozen.take();
        tables.publish_live_bytes();
        drop(tables);

        self.budget.used.fetch_sub(frozen.map_or(0, |table| table.bytes), Ordering::Relaxed);
    }

    /// Discards all changes, because other rows replace the whole store.
    pub(super) fn clear(&self) {
        let tables = std::mem::replace(&mut *self.tables.write(), Tables::new(&self.budget));
        let frozen_bytes = tables.frozen.map_or(0, |table| table.bytes);
        self.budget.used.fetch_sub(tables.active.bytes + frozen_bytes, Ordering::Relaxed);
    }
}

impl Drop for Memtables {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::tests::id;

    fn position(index: u8) -> Position {
        Position { applied: Some(id(u64::from(index))), ..Position::default() }
    }

    /// Commits two rows and a body, all named by `index`.
    fn commit(memtables: &Memtables, index: u8) {
        let rows = [0, 1].map(|row| RowChange {
            key: Key::copy_from_slice(&[index, row]).into(),
            value: Some(Bytes::new()),
            is_new: true,
        });
        let body = (BodyRef(u64::from(index)), BodyState::Stored(Bytes::new()));
        memtables.commit(rows.into_iter(), std::iter::once(body), position(index));
    }

    #[test]
    fn frozen_memtable_has_whole_commits_and_is_read_until_it_is_dropped() {
        // The first row already fills the memtable.
        let memtables = Memtables::new(MemtableBudget::new(1));
        let has_first_commit =
            || (memtables.row(&[1, 1]).is_some(), memtables.body(BodyRef(1)).is_some());
        commit(&memtables, 1);
        let frozen = memtables.freeze().expect("there is a commit");
        assert_eq!(memtables.position(), Some(position(1)));
        commit(&memtables, 2);
        assert_eq!((frozen.rows().count(), frozen.bodies().count()), (2, 1));
        assert_eq!(frozen.position(), Some(&position(1)));
        assert_eq!(has_first_commit(), (true, true));
        memtables.drop_frozen();
        assert_eq!(has_first_commit(), (false, false));
    }

    #[test]
    #[should_panic(expected = "one after the other")]
    fn memtable_is_not_frozen_before_the_previous_one_is_flushed() {
        let memtables = Memtables::new(MemtableBudget::new(1));
        for index in [1, 2] {
            commit(&memtables, index);
            assert!(memtables.freeze().is_some());
        }
    }
}

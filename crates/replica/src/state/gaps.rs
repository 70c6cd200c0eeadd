//! Gaps: key ranges that are known to have no row. Scans jump over them.
//!
//! A deleted row leaves a tombstone, first in a memtable and then in RocksDB, until a compaction
//! removes it. An index that is consumed from its start, such as a list of timers, has all its
//! tombstones before its first row. Without gaps, each scan would pass all of them again.
//!
//! ```text
//!  rows and tombstones   x x x x x x x A x B x x x x x x
//!  after a scan          [─── gap ───) A x B [── gap ──)
//!  after a put of C      [gap) C [gap) A x B [── gap ──)
//! ```
//! Gaps are a cache of one replica. They change the cost of a scan, and never its result.
//!
//! Invariant: no row is in a gap. A scan adds a gap only over keys that it has read, and holds the
//! lock of the memtables meanwhile. A commit splits a gap at each key that it writes into it.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use parking_lot::Mutex;
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use tercet_machine::{Key, RowVisitor, ScanRange, SortKey, StoreFailure};

use super::memtable::MemtableRow;
use super::packed_rows::StoredRow;
use crate::limits::{MAX_GAPS, MIN_GAP_TOMBSTONES};

struct Gap {
    /// Exclusive.
    end: Key,
    /// An estimate of the tombstones in the gap.
    tombstones: u64,
}

/// The gaps of one shard, by their first key. They do not overlap.
#[derive(Default)]
pub(super) struct Gaps {
    by_start: BTreeMap<SortKey, Gap>,
}

impl Gaps {
    /// Splits the gap that contains the key of a new row, if there is one.
    ///
    /// Each part gets half of the estimated tombstones. The part before the key always stays,
    /// because timers are deleted from the front. The other stays only if it has any left: rows
    /// that are appended to an index would otherwise leave a useless gap each.
    pub(super) fn split(&mut self, key: &SortKey) {
        let Some((start, gap)) = self.by_start.range_mut::<SortKey, _>(..=key).next_back() else {
            return;
        };
        if gap.end <= *key.key() {
            return;
        }

        // A copy, because the key of a row may share a large buffer.
        let end = std::mem::replace(&mut gap.end, Key::copy_from_slice(key.key()));
        let tombstones = gap.tombstones / 2;
        gap.tombstones -= tombstones;
        if start == key {
            self.by_start.remove(key);
        }

        let after = successor(key.key());
        if tombstones > 0 && end > after && self.by_start.len() < MAX_GAPS {
            self.by_start.insert(after.into(), Gap { end, tombstones });
        }
    }

    /// Adds a range without rows, and joins it with the gaps that it touches.
    fn add(&mut self, mut start: Key, mut gap: Gap) {
        while let Some((other_start, other)) = self.last_before(Included(&gap.end))
            && other.end >= start
        {
            start = start.min(other_start.key().clone());
            gap.end = gap.end.max(other.end.clone());
            gap.tombstones = gap.tombstones.saturating_add(other.tombstones);
            let other_start = other_start.clone();
            self.by_start.remove(&other_start);
        }

        if self.by_start.len() >= MAX_GAPS {
            // Most of them are no longer scanned. Scans find the others again.
            self.by_start.clear();
        }

        // Halving ignores the width of a part, so the estimate may be far too low. With this floor,
        // eight puts between two scans lose no part of a gap.
        gap.tombstones = gap.tombstones.max(MIN_GAP_TOMBSTONES * MIN_GAP_TOMBSTONES);
        self.by_start.insert(start.into(), gap);
    }

    fn last_before(&self, bound: Bound<&[u8]>) -> Option<(&SortKey, &Gap)> {
        self.by_start.range::<[u8], _>((Unbounded, bound)).next_back()
    }

    /// The first gap that a scan of `range` meets, as its start and end.
    fn first_in(&self, range: ScanRange<'_>) -> Option<(Key, Key)> {
        let ScanRange { from, to, is_descending } = range;
        let bound = if is_descending { Excluded(to) } else { Included(from) };
        let (start, gap) = match self.last_before(bound) {
            Some((start, gap)) if *gap.end > *from => (start, gap),
            _ => self.by_start.range::<[u8], _>((Included(from), Excluded(to))).next()?,
        };
        Some((start.key().clone(), gap.end.clone()))
    }
}

/// The lowest key after `key`.
fn successor(key: &[u8]) -> Key {
    [key, &[0]].concat().into()
}

/// Visits the rows of a range, until `visit` returns false. Jumps over gaps, and adds new ones.
///
/// `newer` and `stored` return the contents of the memtables and of RocksDB for a part of the
/// range. Neither may change meanwhile. `stored` must read a row only when it is asked for it.
pub(super) fn scan<N, S>(
    gaps: &Mutex<Gaps>,
    range: ScanRange<'_>,
    newer: impl Fn(ScanRange<'_>) -> N,
    stored: impl Fn(ScanRange<'_>) -> S,
    visit: RowVisitor<'_>,
) -> Result<(), StoreFailure>
where
    N: Iterator<Item = MemtableRow>,
    S: Iterator<Item = Result<StoredRow, StoreFailure>>,
{
    let ScanRange { from, to, is_descending } = range;
    let mut scan = Scan {
        gaps,
        is_descending,
        visit,
        is_stopped: false,
        edge: if is_descending { to } else { from }.to_vec(),
        has_jumped: false,
        tombstones: 0,
        tombstones_ahead: 0,
    };

    let mut rest_from = Key::copy_from_slice(from);
    let mut rest_to = Key::copy_from_slice(to);
    while rest_from < rest_to {
        let rest = ScanRange { from: &rest_from, to: &rest_to, is_descending };
        // The lock is not held during the visit, which may scan too.
        let gap = gaps.lock().first_in(rest);
        let part = match &gap {
            Some((_, end)) if is_descending => ScanRange { from: end, ..rest },
            Some((start, _)) => ScanRange { to: start, ..rest },
            None => rest,
        };

        if part.from < part.to && !scan.read(newer(part), stored(part))? {
            return Ok(());
        }

        let Some((start, end)) = gap else { break };
        scan.has_jumped = true;
        if is_descending {
            rest_to = start;
        } else {
            rest_from = end;
        }
    }

    scan.add_gap(|| Key::copy_from_slice(if is_descending { from } else { to }));
    Ok(())
}

/// The state of a scan. A *run* is the range without rows since the last row.
struct Scan<'a> {
    gaps: &'a Mutex<Gaps>,
    is_descending: bool,
    visit: RowVisitor<'a>,
    /// Whether `visit` has returned false.
    is_stopped: bool,
    /// Where the run began: its first key, or its exclusive end in a descending scan.
    edge: Vec<u8>,
    /// Whether the run contains a gap.
    has_jumped: bool,
    /// Tombstones in the run.
    tombstones: u64,
    /// Tombstones that RocksDB has passed on the way to its next row. Their keys are not known, so
    /// each run up to that row may have them, and is charged with enough of them for a gap.
    tombstones_ahead: u64,
}

/// The tombstones that this thread has passed in RocksDB.
fn skipped_tombstones(counters: &PerfContext) -> u64 {
    counters.metric(PerfMetric::InternalDeleteSkippedCount)
}

/// Whether a scan meets `key` before the next row of RocksDB, `stored`.
fn comes_before(key: &[u8], stored: Option<&StoredRow>, is_descending: bool) -> bool {
    match stored {
        Some((stored_key, _)) if is_descending => *key > **stored_key,
        Some((stored_key, _)) => *key < **stored_key,
        None => true,
    }
}

impl Scan<'_> {
    /// Merges the rows of a part without gaps. Returns whether the scan continues.
    fn read(
        &mut self,
        newer: impl Iterator<Item = MemtableRow>,
        mut stored: impl Iterator<Item = Result<StoredRow, StoreFailure>>,
    ) -> Result<bool, StoreFailure> {
        let mut newer = newer.peekable();
        let is_descending = self.is_descending;
        let counters = PerfContext::default();

        loop {
            // Each time, because the visit may have read a row, which turns the counters off.
            set_perf_stats(PerfStatsLevel::EnableCount);
            let skipped_before = skipped_tombstones(&counters);
            let older = stored.next().transpose()?;
            self.tombstones += self.tombstones_ahead;
            self.tombstones_ahead = skipped_tombstones(&counters) - skipped_before;

            // The rows of the memtables that come before the next row of RocksDB.
            while let Some((key, value)) =
                newer.next_if(|(key, _)| comes_before(key, older.as_ref(), is_descending))
            {
                self.pass(&key, value.as_deref());
                // A stopped scan continues up to where the tombstones may be, so that the next scan
                // can jump over them.
                if self.is_stopped && self.tombstones_ahead < MIN_GAP_TOMBSTONES {
                    return Ok(false);
                }
            }

            let Some((key, value)) = older else {
                return Ok(true);
            };
            let newest = newer.next_if(|(newer, _)| **newer == *key);
            let value = match &newest {
                Some((_, newest_value)) => newest_value.as_deref(),
                None => Some(&*value),
            };
            if self.is_stopped {
                self.end_run(&key);
                return Ok(false);
            }

            self.pass(&key, value);
            if value.is_some() {
                self.tombstones_ahead = 0;
            }
            if self.is_stopped {
                return Ok(false);
            }
        }
    }

    /// Passes a row, or a tombstone if `value` is `None`.
    fn pass(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Some(value) = value else {
            self.tombstones += 1;
            return;
        };
        self.end_run(key);
        if !self.is_stopped {
            self.is_stopped = !(self.visit)(key, value);
        }
    }

    /// Ends the run before `key`, and begins the next one after it.
    fn end_run(&mut self, key: &[u8]) {
        let is_descending = self.is_descending;
        self.add_gap(|| if is_descending { successor(key) } else { Key::copy_from_slice(key) });

        self.edge.clear();
        self.edge.extend_from_slice(key);
        if !is_descending {
            // The successor of the key.
            self.edge.push(0);
        }
        self.has_jumped = false;
        self.tombstones = 0;
        self.tombstones_ahead = self.tombstones_ahead.saturating_sub(MIN_GAP_TOMBSTONES);
    }

    /// Makes a gap of the run, if it has many tombstones or extends a gap.
    fn add_gap(&self, far_edge: impl FnOnce() -> Key) {
        let tombstones = self.tombstones + self.tombstones_ahead;
        if tombstones < MIN_GAP_TOMBSTONES && !self.has_jumped {
            return;
        }

        let edge = Key::copy_from_slice(&self.edge);
        let far_edge = far_edge();
        let (start, end) = if self.is_descending { (far_edge, edge) } else { (edge, far_edge) };
        if start < end {
            self.gaps.lock().add(start, Gap { end, tombstones });
        }
    }
}

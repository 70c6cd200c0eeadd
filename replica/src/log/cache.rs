//! A cache of a group's newest entries, for replication to followers that keep up, and for
//! applying.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::codec::payload_bytes;
use crate::limits::{MIN_TAIL_CACHE_SHARE_BYTES, TAIL_CACHE_BYTES};
use crate::raft_types::Entry;

/// The memory of the caches of all groups of a process.
#[derive(Debug, Default)]
pub(crate) struct TailBudget(AtomicUsize);

impl TailBudget {
    fn is_exceeded(&self) -> bool {
        self.0.load(Ordering::Relaxed) > TAIL_CACHE_BYTES
    }
}

/// Consecutive entries up to the newest one.
///
/// Invariant: entries that are not synced yet are in the cache.
#[derive(Debug, Default)]
pub(super) struct TailCache {
    entries: VecDeque<Entry>,
    bytes: usize,
    synced: Option<u64>,
    budget: Arc<TailBudget>,
    /// An entry was added since the last call of [`Self::release_if_idle`].
    is_used: bool,
}

impl Drop for TailCache {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl TailCache {
    pub(super) fn new(budget: Arc<TailBudget>) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, synced: None, budget, is_used: false }
    }

    pub(super) fn push(&mut self, entry: Entry) {
        let bytes = cost(&entry);
        self.bytes += bytes;
        self.budget.0.fetch_add(bytes, Ordering::Relaxed);
        self.entries.push_back(entry);
        self.is_used = true;
        self.shrink();
    }

    /// Drops most entries if none was added since the last call, so that busy groups can use the
    /// memory.
    pub(super) fn release_if_idle(&mut self) {
        if !std::mem::take(&mut self.is_used) {
            while self.bytes > MIN_TAIL_CACHE_SHARE_BYTES && self.may_drop_first() {
                self.pop_front();
            }
            self.entries.shrink_to_fit();
        }
    }

    fn pop_front(&mut self) {
        let removed = self.entries.pop_front();
        self.subtract(removed.as_ref());
    }

    fn subtract(&mut self, removed: Option<&Entry>) {
        let bytes = removed.map_or(0, cost);
        self.bytes -= bytes;
        self.budget.0.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Whether the oldest entry is synced, and not the only one.
    fn may_drop_first(&self) -> bool {
        let is_synced =
            |entry: &Entry| self.synced.is_some_and(|synced| entry.log_id.index <= synced);
        self.entries.len() > 1 && self.entries.front().is_some_and(is_synced)
    }

    /// All entries up to `index` are synced.
    pub(super) fn set_synced(&mut self, index: u64) {
        self.synced = Some(self.synced.map_or(index, |synced| synced.max(index)));
        self.shrink();
    }

    pub(super) fn truncate_after(&mut self, index: Option<u64>) {
        while self
            .entries
            .back()
            .is_some_and(|entry| index.is_none_or(|index| entry.log_id.index > index))
        {
            let removed = self.entries.pop_back();
            self.subtract(removed.as_ref());
        }
        self.synced = self.synced.zip(index).map(|(synced, index)| synced.min(index));
    }

    pub(super) fn purge(&mut self, upto: u64) {
        while self.entries.front().is_some_and(|entry| entry.log_id.index <= upto) {
            self.pop_front();
        }
    }

    /// The index of the first entry.
    pub(super) fn first(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.log_id.index)
    }

    /// Entries `from..to`, at most about `max_bytes` bytes, but at least one. `None`: `from` is not
    /// in the cache.
    pub(super) fn read(&self, from: u64, to: u64, max_bytes: usize) -> Option<Vec<Entry>> {
        let first = self.first()?;
        let skip = usize::try_from(from.checked_sub(first)?).ok()?;
        let mut bytes = 0;
        let mut out = Vec::new();
        for entry in self.entries.iter().skip(skip).take_while(|entry| entry.log_id.index < to) {
            bytes += cost(entry);
            if bytes > max_bytes && !out.is_empty() {
                break;
            }
            out.push(entry.clone());
        }
        Some(out)
    }

    /// Entry `index`, if it is in the cache.
    pub(super) fn get(&self, index: u64) -> Option<&Entry> {
        let at = usize::try_from(index.checked_sub(self.first()?)?).ok()?;
        self.entries.get(at)
    }

    fn shrink(&mut self) {
        while self.bytes > MIN_TAIL_CACHE_SHARE_BYTES
            && self.budget.is_exceeded()
            && self.may_drop_first()
        {
            self.pop_front();
        }
    }
}

/// The approximate memory of an entry.
fn cost(entry: &Entry) -> usize {
    payload_bytes(entry) + 64
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use openraft::EntryPayload;
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;
    use crate::raft_types::{LogId, Payload};

    const ENTRY_BYTES: usize = 64 * 1024;

    fn entry(index: u64) -> Entry {
        let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, index);
        Entry {
            log_id,
            payload: EntryPayload::Normal(Payload::new(Bytes::from(vec![0; ENTRY_BYTES]))),
        }
    }

    fn fill(cache: &mut TailCache, bytes: usize) {
        let next = cache.entries.back().map_or(1, |last| last.log_id.index + 1);
        for index in next..next + (bytes / ENTRY_BYTES) as u64 {
            cache.push(entry(index));
            cache.set_synced(index);
        }
    }

    #[test]
    fn caches_stay_within_the_budget_and_idle_ones_are_released() {
        let budget = Arc::new(TailBudget::default());
        let mut caches = [0; 3].map(|_| TailCache::new(Arc::clone(&budget)));
        for cache in &mut caches {
            fill(cache, 2 * TAIL_CACHE_BYTES);
        }
        let used = |caches: &[TailCache]| caches.iter().map(|cache| cache.bytes).sum::<usize>();
        let slack = 2 * ENTRY_BYTES + 3 * MIN_TAIL_CACHE_SHARE_BYTES;
        assert!(used(&caches) <= TAIL_CACHE_BYTES + slack, "{} bytes", used(&caches));
        assert_eq!(
            budget.0.load(Ordering::Relaxed),
            used(&caches),
            "the budget is the sum of the caches"
        );
        for call in [1, 2] {
            caches.iter_mut().for_each(TailCache::release_if_idle);
            assert_eq!(
                used(&caches) <= slack,
                call == 2,
                "a group is idle from the second call on"
            );
        }
        drop(caches);
        assert_eq!(budget.0.load(Ordering::Relaxed), 0, "the memory is returned");
    }

    #[test]
    fn unsynced_entries_stay_in_the_cache() {
        let mut cache = TailCache::default();
        for index in 1..=2 + (TAIL_CACHE_BYTES / ENTRY_BYTES) as u64 {
            cache.push(entry(index));
        }
        assert_eq!(cache.first(), Some(1));
    }
}

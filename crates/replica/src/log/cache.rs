//! A cache of the tail of a shard's log, that is, of its newest entries. The apply loop and the
//! replication to followers that keep up read from it, and so need no disk.
//!
//! The caches of all shards share one memory budget. When the budget is exceeded, a cache evicts
//! its oldest entries, except for those that are not synced yet.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Semaphore;

use crate::codec::payload_bytes;
use crate::limits::{MAX_SHARED_READ_BLOCKS, MIN_TAIL_CACHE_SHARE_BYTES, TAIL_CACHE_BYTES};
use crate::raft_types::Entry;

/// The estimated memory of a cached entry besides its payload.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// What the caches of all shards of a process use together.
#[derive(Debug)]
pub(crate) struct CacheBudget {
    tail_bytes: AtomicUsize,
    /// One permit for each block of a read buffer, beyond the few that each shard may have.
    pub(super) read_blocks: Arc<Semaphore>,
}

impl Default for CacheBudget {
    fn default() -> Self {
        let read_blocks = Arc::new(Semaphore::new(MAX_SHARED_READ_BLOCKS));
        Self { tail_bytes: AtomicUsize::default(), read_blocks }
    }
}

impl CacheBudget {
    fn is_exceeded(&self) -> bool {
        self.tail_bytes.load(Ordering::Relaxed) > TAIL_CACHE_BYTES
    }
}

/// Consecutive entries up to the newest one.
///
/// Invariant: entries that are not synced yet are in the cache.
#[derive(Debug, Default)]
pub(super) struct TailCache {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The index of the last entry that is synced to the disk.
    synced_index: Option<u64>,
    budget: Arc<CacheBudget>,
    /// Whether an entry was added since the last call of [`Self::free_if_idle`].
    is_used: bool,
}

impl Drop for TailCache {
    fn drop(&mut self) {
        self.budget.tail_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl TailCache {
    pub(super) fn new(budget: Arc<CacheBudget>) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, synced_index: None, budget, is_used: false }
    }

    pub(super) fn push(&mut self, entry: Entry) {
        let bytes = memory_bytes(&entry);
        self.bytes += bytes;
        self.budget.tail_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.entries.push_back(entry);
        self.is_used = true;
        self.evict_over_budget();
    }

    /// Drops most entries if none was added since the last call, so that busy shards can use the
    /// memory.
    pub(super) fn free_if_idle(&mut self) {
        let was_used = std::mem::take(&mut self.is_used);
        if was_used {
            return;
        }

        while self.bytes > MIN_TAIL_CACHE_SHARE_BYTES && self.can_evict_oldest() {
            self.pop_front();
        }
        self.entries.shrink_to_fit();
    }

    fn pop_front(&mut self) {
        let removed = self.entries.pop_front();
        self.free_memory_of(removed.as_ref());
    }

    fn free_memory_of(&mut self, removed: Option<&Entry>) {
        let bytes = removed.map_or(0, memory_bytes);
        self.bytes -= bytes;
        self.budget.tail_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Whether the oldest entry is synced, and not the only one.
    fn can_evict_oldest(&self) -> bool {
        let (Some(oldest), Some(synced_index)) = (self.entries.front(), self.synced_index) else {
            return false;
        };
        self.entries.len() > 1 && oldest.log_id.index <= synced_index
    }

    /// Records that all entries up to `index` are synced.
    pub(super) fn set_synced(&mut self, index: u64) {
        self.synced_index = self.synced_index.max(Some(index));
        self.evict_over_budget();
    }

    /// Removes the entries after `index`, or all entries if it is `None`.
    pub(super) fn truncate_after(&mut self, index: Option<u64>) {
        while self.entries.back().is_some_and(|entry| Some(entry.log_id.index) > index) {
            let removed = self.entries.pop_back();
            self.free_memory_of(removed.as_ref());
        }

        self.synced_index = self.synced_index.min(index);
    }

    pub(super) fn purge(&mut self, upto: u64) {
        while self.entries.front().is_some_and(|entry| entry.log_id.index <= upto) {
            self.pop_front();
        }
    }

    pub(super) fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.log_id.index)
    }

    /// Entries `from..to`, at most about `max_bytes` bytes, but at least one. Returns `None` if the
    /// cache is empty or begins after `from`.
    pub(super) fn read(&self, from: u64, to: u64, max_bytes: usize) -> Option<Vec<Entry>> {
        let first_index = self.first_index()?;
        let position = usize::try_from(from.checked_sub(first_index)?).ok()?;

        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in self.entries.iter().skip(position).take_while(|entry| entry.log_id.index < to)
        {
            bytes += memory_bytes(entry);
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Some(entries)
    }

    /// Entry `index`, if it is in the cache.
    pub(super) fn get(&self, index: u64) -> Option<&Entry> {
        let position = usize::try_from(index.checked_sub(self.first_index()?)?).ok()?;
        self.entries.get(position)
    }

    fn evict_over_budget(&mut self) {
        while self.bytes > MIN_TAIL_CACHE_SHARE_BYTES
            && self.budget.is_exceeded()
            && self.can_evict_oldest()
        {
            self.pop_front();
        }
    }
}

/// The approximate memory of an entry.
fn memory_bytes(entry: &Entry) -> usize {
    payload_bytes(entry) + ENTRY_OVERHEAD_BYTES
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
    fn caches_stay_within_the_budget_and_idle_ones_are_freed() {
        let budget = Arc::new(CacheBudget::default());
        let mut caches = [0; 3].map(|_| TailCache::new(Arc::clone(&budget)));
        for cache in &mut caches {
            fill(cache, 2 * TAIL_CACHE_BYTES);
        }
        let used = |caches: &[TailCache]| caches.iter().map(|cache| cache.bytes).sum::<usize>();
        let slack = 2 * ENTRY_BYTES + 3 * MIN_TAIL_CACHE_SHARE_BYTES;
        assert!(used(&caches) <= TAIL_CACHE_BYTES + slack, "{} bytes", used(&caches));
        assert_eq!(
            budget.tail_bytes.load(Ordering::Relaxed),
            used(&caches),
            "the budget is the sum of the caches"
        );
        for call in [1, 2] {
            caches.iter_mut().for_each(TailCache::free_if_idle);
            assert_eq!(
                used(&caches) <= slack,
                call == 2,
                "a shard is idle from the second call on"
            );
        }
        drop(caches);
        assert_eq!(budget.tail_bytes.load(Ordering::Relaxed), 0, "the memory is returned");
    }

    #[test]
    fn unsynced_entries_stay_in_the_cache() {
        let mut cache = TailCache::default();
        for index in 1..=2 + (TAIL_CACHE_BYTES / ENTRY_BYTES) as u64 {
            cache.push(entry(index));
        }
        assert_eq!(cache.first_index(), Some(1));
    }
}

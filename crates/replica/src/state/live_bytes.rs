//! Counts the live bytes of the Raft log, for each shard and in total. These are the bytes of the
//! message bodies in the log that are still needed.
//!
//! While at least half of the log is live, old segments are kept, and no body is copied out of
//! them. The numbers are estimates, and only decide how long the log gets. Whether a purge is safe
//! is decided by the exact body index.
//!
//! ```text
//!  commit                 + bodies that it adds to the log, − deleted bodies (at average size)
//!  relocation, restart    all entries of the body index are counted
//! ```

use std::sync::Arc;

use parking_lot::Mutex;

/// A number of bodies in the log, and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct BodyTotals {
    pub count: u64,
    pub bytes: u64,
}

impl BodyTotals {
    pub(super) fn add(&mut self, bytes: u64) {
        self.count += 1;
        self.bytes += bytes;
    }

    /// Removes `count` bodies of average size.
    fn without(self, count: u64) -> Self {
        let left = self.count.saturating_sub(count);
        let bytes = (u128::from(self.bytes) * u128::from(left))
            .checked_div(u128::from(self.count))
            .unwrap_or(0);
        Self { count: left, bytes: u64::try_from(bytes).unwrap_or(u64::MAX) }
    }

    /// Adds the difference between `before` and `now`.
    fn plus_change(self, before: Self, now: Self) -> Self {
        let change = |total: u64, before: u64, now: u64| (total + now).saturating_sub(before);
        Self {
            count: change(self.count, before.count, now.count),
            bytes: change(self.bytes, before.bytes, now.bytes),
        }
    }
}

/// The live bytes of all shards of a process.
#[derive(Clone, Default)]
pub(super) struct LiveBytes(Arc<Mutex<Total>>);

#[derive(Default)]
struct Total {
    bytes: u64,
    /// Shards that have not counted their bodies since the start.
    uncounted_shards: usize,
}

impl LiveBytes {
    /// The total, or `None` if some shards are not counted yet.
    pub(super) fn bytes(&self) -> Option<u64> {
        let total = self.0.lock();
        (total.uncounted_shards == 0).then_some(total.bytes)
    }
}

/// The live bytes of one shard, which are removed from the total when this is dropped.
pub(super) struct ShardLiveBytes {
    total: LiveBytes,
    shard_totals: Mutex<ShardTotals>,
}

#[derive(Default)]
struct ShardTotals {
    bodies: BodyTotals,
    is_counted: bool,
    is_being_counted: bool,
}

impl ShardLiveBytes {
    /// `is_empty` means that the shard has no body in the log. Otherwise the total is unknown until
    /// the shard's bodies are counted.
    pub(super) fn new(total: LiveBytes, is_empty: bool) -> Self {
        total.0.lock().uncounted_shards += usize::from(!is_empty);
        let shard_totals = ShardTotals { is_counted: is_empty, ..ShardTotals::default() };
        Self { total, shard_totals: Mutex::new(shard_totals) }
    }

    /// Changes the shard's numbers and the total. Shards that are not counted are not in the total.
    fn update(&self, change: impl FnOnce(&mut ShardTotals)) {
        let mut shard_totals = self.shard_totals.lock();
        let (before, was_counted) = (shard_totals.bodies.bytes, shard_totals.is_counted);
        change(&mut shard_totals);
        let mut total = self.total.0.lock();
        total.bytes -= if was_counted { before } else { 0 };
        total.bytes += if shard_totals.is_counted { shard_totals.bodies.bytes } else { 0 };
        total.uncounted_shards -= usize::from(shard_totals.is_counted && !was_counted);
    }

    /// Records a commit that added bodies to the log, and deleted `dropped` bodies.
    pub(super) fn commit(&self, added: BodyTotals, dropped: u64) {
        if added == BodyTotals::default() && dropped == 0 {
            return;
        }
        self.update(|shard_totals| {
            let BodyTotals { count, bytes } = shard_totals.bodies;
            let bodies = BodyTotals { count: count + added.count, bytes: bytes + added.bytes };
            shard_totals.bodies = bodies.without(dropped);
        });
    }

    /// Returns true if the caller should count the bodies, because no count has succeeded or is
    /// running. The count is then marked as running.
    pub(super) fn start_count(&self) -> bool {
        let mut shard_totals = self.shard_totals.lock();
        !shard_totals.is_counted && !std::mem::replace(&mut shard_totals.is_being_counted, true)
    }

    /// Replaces the numbers by the result of `count`, plus the changes of commits meanwhile.
    pub(super) fn recount<E>(
        &self,
        count: impl FnOnce() -> Result<BodyTotals, E>,
    ) -> Result<(), E> {
        let before = self.shard_totals.lock().bodies;
        let counted = count();
        self.update(|shard_totals| {
            shard_totals.is_being_counted = false;
            if let Ok(counted) = &counted {
                shard_totals.bodies = counted.plus_change(before, shard_totals.bodies);
                shard_totals.is_counted = true;
            }
        });
        counted.map(|_| ())
    }

    /// The shard has no body in the log any more.
    pub(super) fn clear(&self) {
        self.update(|shard_totals| {
            *shard_totals = ShardTotals { is_counted: true, ..ShardTotals::default() };
        });
    }
}

impl Drop for ShardLiveBytes {
    fn drop(&mut self) {
        let shard_totals = self.shard_totals.get_mut();
        let mut total = self.total.0.lock();
        if shard_totals.is_counted {
            total.bytes -= shard_totals.bodies.bytes;
        } else {
            total.uncounted_shards -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bodies(count: u64, bytes: u64) -> BodyTotals {
        BodyTotals { count, bytes }
    }

    #[test]
    fn total_is_known_when_every_shard_is_counted() {
        let total = LiveBytes::default();
        let (new, old) =
            (ShardLiveBytes::new(total.clone(), true), ShardLiveBytes::new(total.clone(), false));
        new.commit(bodies(10, 1000), 0);
        old.commit(bodies(1, 7), 0);
        assert_eq!(total.bytes(), None, "one shard is not counted");
        assert!(old.start_count() && !old.start_count(), "only one thread counts");
        assert_eq!(old.recount(|| Err("the disk")), Err("the disk"));
        assert!(old.start_count(), "a failed count can be repeated");
        let counted = old.recount(|| {
            old.commit(bodies(1, 50), 0);
            Ok::<_, &str>(bodies(3, 300))
        });
        assert_eq!(counted, Ok(()));
        assert!(!old.start_count());
        assert_eq!(total.bytes(), Some(1350), "commits during the count are included");
        new.clear();
        assert_eq!(total.bytes(), Some(350));
        new.commit(bodies(10, 1000), 0);
        drop(old);
        assert_eq!(total.bytes(), Some(1000));
        drop(ShardLiveBytes::new(total.clone(), false));
        assert_eq!(total.bytes(), Some(1000), "a dropped uncounted shard has no effect");
    }

    #[test]
    fn dropped_body_counts_with_the_average_size() {
        let total = LiveBytes::default();
        let shard = ShardLiveBytes::new(total.clone(), true);
        shard.commit(bodies(10, 1000), 4);
        assert_eq!(total.bytes(), Some(600));
        shard.commit(BodyTotals::default(), 100);
        assert_eq!(total.bytes(), Some(0));
        shard.commit(bodies(2, 50), 1);
        assert_eq!(total.bytes(), Some(25));
    }
}

//! Durations of the log's fsyncs, for status and metrics. For traces, the most recent fsyncs can
//! also be recorded with the entries that they made durable.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_machine::ShardId;

const BUCKETS: usize = 32;
/// A trace looks up its fsync soon after the write, so a short history is enough.
const MAX_RECENT_FSYNCS: usize = 256;

/// An fsync of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fsync {
    /// When the write that it syncs began.
    pub began: Instant,
    /// When the fsync returned.
    pub ended: Instant,
}

#[derive(Debug)]
struct RecentFsync {
    fsync: Fsync,
    /// For each shard, the index of the last entry that this fsync made durable.
    last_entries: Vec<(ShardId, u64)>,
}

/// The durations of all fsyncs since the process started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FsyncDurations {
    /// The upper bound of each bucket, and the number of fsyncs between the previous bound and this
    /// one. The last bucket also counts all longer fsyncs.
    pub buckets: Vec<(Duration, u64)>,
    /// The sum of all durations.
    pub total: Duration,
}

/// A histogram of durations. Bucket i counts those below 2^i microseconds.
#[derive(Debug, Default)]
pub(crate) struct FsyncHistogram {
    buckets: [AtomicU64; BUCKETS],
    total_us: AtomicU64,
    /// The most recent fsyncs, oldest first. Unset until [`Self::enable_history`] is called.
    recent: OnceLock<Mutex<VecDeque<RecentFsync>>>,
}

impl FsyncHistogram {
    pub(crate) fn record(&self, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).max(1);
        let bucket = ((u64::BITS - micros.leading_zeros()) as usize).min(BUCKETS - 1);

        if let Some(counter) = self.buckets.get(bucket) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        self.total_us.fetch_add(micros, Ordering::Relaxed);
    }

    pub(crate) fn durations(&self) -> FsyncDurations {
        let buckets = self.buckets.iter().enumerate().map(|(bucket, count)| {
            (Duration::from_micros(1 << bucket), count.load(Ordering::Relaxed))
        });

        FsyncDurations {
            buckets: buckets.collect(),
            total: Duration::from_micros(self.total_us.load(Ordering::Relaxed)),
        }
    }

    /// Starts to record the last fsyncs with their entries.
    pub(crate) fn enable_history(&self) {
        let _ = self.recent.get_or_init(Mutex::default);
    }

    /// Records an fsync with its entries, if [`Self::enable_history`] was called.
    pub(crate) fn record_entries(
        &self,
        fsync: Fsync,
        entries: impl Iterator<Item = (ShardId, u64)>,
    ) {
        let Some(recent) = self.recent.get() else { return };

        let mut last_entries: Vec<(ShardId, u64)> = Vec::new();
        for (shard, index) in entries {
            match last_entries.iter_mut().find(|(other, _)| *other == shard) {
                Some((_, last)) => *last = index,
                None => last_entries.push((shard, index)),
            }
        }

        let mut recent = recent.lock();
        if recent.len() == MAX_RECENT_FSYNCS {
            recent.pop_front();
        }
        recent.push_back(RecentFsync { fsync, last_entries });
    }

    /// The fsync that made an entry durable on this node, if it is among the last ones.
    pub(crate) fn find(&self, shard: ShardId, index: u64) -> Option<Fsync> {
        let recent = self.recent.get()?.lock();
        let position = recent.iter().position(|recent| {
            recent.last_entries.iter().any(|(other, last)| *other == shard && *last >= index)
        })?;

        // If the list is full and its oldest fsync matches, an even older fsync that is no longer
        // listed may have made the entry durable.
        if position == 0 && recent.len() >= MAX_RECENT_FSYNCS {
            return None;
        }
        Some(recent[position].fsync)
    }

    /// The upper bound, in microseconds, of the bucket that contains `quantile` (0.0 to 1.0).
    /// Returns 0 if there was no fsync.
    pub(crate) fn quantile_us(&self, quantile: f64) -> u64 {
        let counts: Vec<u64> =
            self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).collect();
        let total: u64 = counts.iter().sum();
        #[expect(
            clippy::cast_precision_loss,
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a rank within a number of fsyncs needs no more than 52 bits"
        )]
        let rank = (total as f64 * quantile).ceil() as u64;

        let mut sum = 0;
        for (bucket, count) in counts.iter().enumerate() {
            sum += count;
            if *count > 0 && sum >= rank {
                return 1 << bucket;
            }
        }
        0
    }

    /// The number of fsyncs.
    pub(crate) fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantile_is_the_upper_bound_of_its_bucket() {
        let histogram = FsyncHistogram::default();
        for _ in 0..99 {
            histogram.record(Duration::from_micros(200));
        }
        histogram.record(Duration::from_millis(5));
        let quantiles = (histogram.quantile_us(0.5), histogram.quantile_us(0.999));
        assert_eq!((quantiles, histogram.count()), ((256, 8192), 100));
        let FsyncDurations { mut buckets, total } = histogram.durations();
        buckets.retain(|(_, count)| *count > 0);
        let micros = Duration::from_micros;
        assert_eq!((buckets, total), (vec![(micros(256), 99), (micros(8192), 1)], micros(24_800)));
    }

    #[test]
    fn entry_is_durable_with_the_first_fsync_that_includes_it() {
        let (histogram, start) = (FsyncHistogram::default(), Instant::now());
        let at = |ms| Fsync {
            began: start + Duration::from_millis(ms),
            ended: start + Duration::from_millis(ms + 1),
        };
        histogram.record_entries(at(0), [(ShardId(1), 9)].into_iter());
        assert_eq!(histogram.find(ShardId(1), 1), None, "not recorded before `enable_history`");
        histogram.enable_history();
        let entries = [(ShardId(1), 3), (ShardId(1), 4), (ShardId(2), 7)];
        histogram.record_entries(at(10), entries.into_iter());
        histogram.record_entries(at(20), [(ShardId(1), 5)].into_iter());
        for (shard, index, expected) in [
            (1, 4, Some(at(10))),
            (1, 5, Some(at(20))),
            (2, 7, Some(at(10))),
            (2, 8, None),
            (3, 1, None),
        ] {
            assert_eq!(histogram.find(ShardId(shard), index), expected, "{shard} {index}");
        }
        (0..1000).for_each(|ms| histogram.record_entries(at(ms), std::iter::empty()));
        assert_eq!(histogram.find(ShardId(1), 5), None, "only the last fsyncs are kept");
    }
}

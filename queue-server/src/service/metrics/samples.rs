//! The last 24 hours of each queue, for graphs that need no Prometheus, and for the list of
//! problems.
//!
//! Every replica samples its own queues, so a new leader has them too. A point is stored only if
//! something has changed, and older points are thinned out: a busy queue takes about 25 KiB. They
//! are saved to a file in the data directory, which can be deleted at any time.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use tercet_machine::TimestampMs;
use tercet_proto::queue::v1::QueueSample;
use tercet_queue_core::{QueueId, QueueMachine, QueueStatus};
use tercet_replica::{RaftGroup, ShardStatus};
use tercet_runtime::run_blocking;
use tokio::time::sleep;

use crate::node::Node;

/// The file's name in the data directory.
const FILE: &str = "queue-samples";
/// In seconds: the points are `FINE_STEP` apart in the last `FINE_SPAN`, and `COARSE_STEP` in the
/// rest of `SPAN`.
const FINE_STEP: u64 = 10;
const FINE_SPAN: u64 = 15 * 60;
const COARSE_STEP: u64 = 5 * 60;
const SPAN: u64 = 24 * 3_600;
/// In seconds. A backlog counts as growing once it has risen in two such steps, and its oldest
/// message is at least one step old.
const GROWTH_STEP: u64 = 30;

/// The state of a queue from the time `at_s` on. The last three counts are totals.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Point {
    #[prost(uint64, tag = "1")]
    at_s: u64,
    #[prost(uint32, tag = "2")]
    visible: u32,
    #[prost(uint32, tag = "3")]
    in_flight: u32,
    #[prost(uint32, tag = "4")]
    delayed: u32,
    /// When the oldest message was enqueued, or 0.
    #[prost(uint64, tag = "5")]
    oldest_s: u64,
    #[prost(uint64, tag = "6")]
    sent: u64,
    #[prost(uint64, tag = "7")]
    deleted: u64,
    #[prost(uint64, tag = "8")]
    dead_lettered: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Series {
    /// Tells a queue from an earlier one with its name.
    #[prost(uint64, tag = "1")]
    created_ms: u64,
    #[prost(message, repeated, tag = "2")]
    points: Vec<Point>,
    #[prost(uint64, tag = "3")]
    sampled_s: u64,
    /// Since when this process has watched the queue in a working shard. Earlier points may have
    /// gaps.
    #[prost(uint64, optional, tag = "4")]
    watched_from_s: Option<u64>,
    /// The number of deliveries, if the queue was unserved at the last sample: a receive would have
    /// returned a message, and none was in flight.
    #[prost(uint64, optional, tag = "5")]
    unserved_at: Option<u64>,
    /// For how long it has been so without a delivery. Only the time in which the shard works
    /// counts.
    #[prost(uint64, tag = "6")]
    unserved_s: u64,
}

/// What has happened to a queue in the last minutes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Trend {
    /// For how long messages have been ready that nobody has received.
    pub(crate) unserved_s: u64,
    /// By how many messages the backlog has grown in five minutes, or 0 unless it is growing.
    pub(crate) growth: u64,
    /// The time that the next two cover.
    pub(crate) span_s: u64,
    /// The messages that were deleted, or have become dead letters.
    pub(crate) consumed: u64,
    /// By how much the number of visible messages has fallen.
    pub(crate) shrunk: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct AllSeries {
    #[prost(btree_map = "string, message", tag = "1")]
    by_queue: BTreeMap<String, Series>,
}

impl Point {
    fn new(at_s: u64, status: &QueueStatus, oldest: Option<TimestampMs>) -> Self {
        Self {
            at_s,
            visible: u32::try_from(status.counts.visible).unwrap_or(u32::MAX),
            in_flight: u32::try_from(status.counts.leased).unwrap_or(u32::MAX),
            delayed: u32::try_from(status.counts.delayed).unwrap_or(u32::MAX),
            oldest_s: oldest.map_or(0, |oldest| oldest.0 / 1_000),
            sent: status.totals.sent + status.totals.arrived,
            deleted: status.totals.acked,
            dead_lettered: status.totals.dead_lettered,
        }
    }

    /// This point for a graph, with the rates since the point `before`.
    #[expect(clippy::cast_precision_loss, reason = "the rates are for graphs")]
    fn to_sample(self, before: &Self) -> QueueSample {
        let seconds = (self.at_s - before.at_s).max(1) as f64;
        let oldest_s = if self.oldest_s == 0 { 0 } else { self.at_s.saturating_sub(self.oldest_s) };

        QueueSample {
            at_ms: self.at_s * 1_000,
            visible: self.visible.into(),
            in_flight: self.in_flight.into(),
            delayed: self.delayed.into(),
            oldest_s,
            sent_per_s: self.sent.saturating_sub(before.sent) as f64 / seconds,
            deleted_per_s: self.deleted.saturating_sub(before.deleted) as f64 / seconds,
            dead_lettered_per_s: self.dead_lettered.saturating_sub(before.dead_lettered) as f64
                / seconds,
        }
    }
}

impl Series {
    fn add(&mut self, point: Point) {
        let now_s = point.at_s;
        self.sampled_s = now_s;

        // The clock may have been set back.
        self.points.retain(|earlier| earlier.at_s < now_s);
        if self.points.last().is_none_or(|last| Point { at_s: now_s, ..*last } != point) {
            self.points.push(point);
        }

        // Of the old points in one coarse step, and of all those before the span, only the last one
        // stays.
        let span_start_s = now_s.saturating_sub(SPAN);
        self.points.dedup_by(|later, earlier| {
            let later_step = later.at_s.max(span_start_s).div_ceil(COARSE_STEP);
            let earlier_step = earlier.at_s.max(span_start_s).div_ceil(COARSE_STEP);
            let is_merged = later.at_s + FINE_SPAN < now_s && later_step == earlier_step;
            if is_merged {
                *earlier = *later;
            }
            is_merged
        });
    }

    /// Updates for how long the queue has been unserved. Call it before [`Self::add`]. An outage of
    /// the shard pauses that time and does not reset it, because it says nothing about the
    /// consumers.
    fn watch(&mut self, at_s: u64, unserved_at: Option<u64>, is_shard_working: bool) {
        if unserved_at.is_none() || unserved_at != self.unserved_at {
            self.unserved_s = 0;
        } else if is_shard_working && self.watched_from_s.is_some() {
            self.unserved_s += at_s.saturating_sub(self.sampled_s);
        }

        self.unserved_at = unserved_at;
        if is_shard_working && self.watched_from_s.is_none() {
            self.watched_from_s = Some(at_s);
        }
    }

    fn trend(&self, status: &QueueStatus, backlog_age_s: u64) -> Option<Trend> {
        let watched_s = self.watched_from_s.map_or(0, |from| self.sampled_s.saturating_sub(from));
        // Before the backlog began, the consumers may have had nothing to do.
        let span_s = COARSE_STEP.min(watched_s).min(backlog_age_s);
        let now = self.points.last()?;
        let before = self.at(self.sampled_s - span_s)?;

        let is_unserved = self.unserved_at == Some(status.totals.received);
        Some(Trend {
            unserved_s: if is_unserved && status.counts.visible > 0 { self.unserved_s } else { 0 },
            growth: self.growth().unwrap_or(0),
            span_s,
            consumed: (now.deleted + now.dead_lettered)
                .saturating_sub(before.deleted + before.dead_lettered),
            shrunk: before.visible.saturating_sub(now.visible).into(),
        })
    }

    /// The point that is in effect at this time.
    fn at(&self, time_s: u64) -> Option<&Point> {
        let earlier_points = self.points.partition_point(|point| point.at_s <= time_s);
        self.points[..earlier_points].last()
    }

    fn ago(&self, seconds: u64) -> Option<&Point> {
        self.at(self.sampled_s.saturating_sub(seconds))
    }

    fn samples(&self) -> Vec<QueueSample> {
        let fine_from = self.sampled_s.saturating_sub(FINE_SPAN).next_multiple_of(COARSE_STEP);
        let from = fine_from.saturating_sub(SPAN - FINE_SPAN);
        let coarse_times = (from..fine_from).filter(|time_s| time_s % COARSE_STEP == 0);
        let fine_times = (fine_from..=self.sampled_s).filter(|time_s| time_s % FINE_STEP == 0);

        let mut samples = Vec::new();
        let mut previous = None;
        for at_s in coarse_times.chain(fine_times) {
            let Some(point) = self.at(at_s) else { continue };
            let point = Point { at_s, ..*point };
            samples.push(point.to_sample(&previous.unwrap_or(point)));
            previous = Some(point);
        }
        samples
    }

    /// See [`Trend::growth`]. Returns `None` if the backlog is not growing.
    fn growth(&self) -> Option<u64> {
        let now = self.ago(0)?;
        let before = self.ago(GROWTH_STEP)?;
        let earlier = self.ago(2 * GROWTH_STEP)?;
        let is_growing = earlier.visible < before.visible
            && before.visible < now.visible
            && now.oldest_s + GROWTH_STEP <= self.sampled_s;
        if !is_growing {
            return None;
        }

        let start = self.ago(COARSE_STEP).or_else(|| self.points.first())?;
        Some((now.visible - start.visible.min(earlier.visible)).into())
    }
}

/// The samples of this node's queues, by their stored names.
#[derive(Default)]
pub(crate) struct QueueSamples(Mutex<AllSeries>);

impl QueueSamples {
    /// Oldest first. All queues have their samples at the same times.
    pub(crate) fn of(&self, queue: &str) -> Vec<QueueSample> {
        let series = self.0.lock().by_queue.get(queue).cloned();
        series.as_ref().map(Series::samples).unwrap_or_default()
    }

    /// The trend of a queue whose oldest visible message has this age.
    pub(crate) fn trend(&self, status: &QueueStatus, backlog_age_s: u64) -> Trend {
        let all = self.0.lock();
        match all.by_queue.get(&status.name) {
            Some(series) if series.created_ms == status.created.0 => {
                series.trend(status, backlog_age_s).unwrap_or_default()
            }
            _ => Trend::default(),
        }
    }

    /// Each queue is read by itself, so that the shard can apply entries in between.
    fn sample(&self, shard: &RaftGroup<QueueMachine>, at_s: u64) {
        let ids = shard.with_machine(|machine| machine.queue_names().map(|(id, _)| id).collect());
        let ids: Vec<QueueId> = ids.unwrap_or_default();
        let is_shard_working = is_working(&shard.status());

        for id in ids {
            let read = shard.read_stale(|view| {
                let status = view.machine.status(id)?;
                let oldest = view.machine.oldest_unconsumed(view.rows, id).ok()?;
                Some((status, oldest, view.machine.has_ready(id)))
            });
            let Ok(Some((status, oldest, has_ready))) = read else { continue };

            let is_unserved = has_ready && status.counts.leased == 0;
            let unserved_at = if is_unserved { Some(status.totals.received) } else { None };
            let point = Point::new(at_s, &status, oldest);
            let created_ms = status.created.0;

            let mut all = self.0.lock();
            let series = all.by_queue.entry(status.name).or_default();
            if series.created_ms != created_ms {
                *series = Series { created_ms, ..Series::default() };
            }
            series.watch(at_s, unserved_at, is_shard_working);
            series.add(point);
        }
    }
}

/// Whether consumers can receive from the shard, as far as this replica knows.
const fn is_working(replica: &ShardStatus) -> bool {
    replica.leader.is_some()
        && replica.halted.is_none()
        && !replica.health.is_cut_off
        && !replica.health.is_stalled
}

/// Samples all queues of a node at its present time, but not before `earliest_s`. This blocks the
/// thread.
pub(crate) fn sample_now(node: &Node, earliest_s: u64) {
    let at_s = earliest_s.max(node.replica().clock().now_ms() / 1_000);
    node.shards().iter().for_each(|shard| node.samples.sample(shard, at_s));
}

/// Samples the queues of a node, and keeps the samples in its data directory. It never ends.
pub(crate) async fn sample_queues(node: Arc<Node>, data: PathBuf) {
    let path = data.join(FILE);
    *node.samples.0.lock() = load(&path);

    loop {
        let now_ms = node.replica().clock().now_ms();
        let at_s = (now_ms / 1_000 + 1).next_multiple_of(FINE_STEP);
        sleep(Duration::from_millis(at_s * 1_000 - now_ms)).await;

        let node = Arc::clone(&node);
        let path = path.clone();
        let sampled = run_blocking(move || {
            sample_now(&node, at_s);
            if at_s.is_multiple_of(COARSE_STEP) { save(&node.samples, &path, at_s) } else { Ok(()) }
        });
        if let Ok(Err(error)) = sampled.await {
            tracing::warn!(%error, "the graphs of the queues cannot be saved");
        }
    }
}

/// A file that is missing or damaged counts as empty.
fn load(path: &Path) -> AllSeries {
    let bytes = tercet_runtime::run_in_place(|| std::fs::read(path)).unwrap_or_default();
    let mut stored = AllSeries::decode(bytes.as_slice()).unwrap_or_default();

    for series in stored.by_queue.values_mut() {
        series.watched_from_s = None;
    }
    stored
}

/// Evicts the queues that are no longer sampled, and replaces the file.
fn save(samples: &QueueSamples, path: &Path, now_s: u64) -> std::io::Result<()> {
    let bytes = {
        let mut all = samples.0.lock();
        all.by_queue.retain(|_, series| now_s < series.sampled_s + COARSE_STEP);
        all.encode_to_vec()
    };

    let new = path.with_extension("new");
    std::fs::write(&new, bytes)?;
    std::fs::rename(&new, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 6_000 * COARSE_STEP;

    fn series(seconds: u64, point: impl Fn(u64) -> Point) -> Series {
        let mut series = Series::default();
        for step in 0..=seconds / FINE_STEP {
            series.add(Point { at_s: START + step * FINE_STEP, ..point(step * FINE_STEP) });
        }
        series
    }

    #[test]
    fn a_busy_queue_keeps_one_day_in_bounded_memory_and_an_idle_one_a_single_point() {
        let busy = series(2 * SPAN, |second| Point { sent: 7 * second, ..Point::default() });
        assert!(busy.points.len() <= 400, "{}", busy.points.len());
        let samples = busy.samples();
        assert_eq!(samples[0].at_ms, (START + SPAN) * 1_000);
        assert!(samples[1..].iter().all(|sample| (sample.sent_per_s - 7.0).abs() < 1e-9));
        let idle = series(2 * SPAN, |_| Point { visible: 3, oldest_s: START, ..Point::default() });
        assert_eq!((idle.points.len(), idle.samples().len()), (1, samples.len()));
        assert_eq!(idle.samples().last().map(|last| last.oldest_s), Some(2 * SPAN));
    }

    #[test]
    fn only_a_backlog_that_rises_and_ages_is_growing() {
        let rising = |second: u64| Point {
            visible: second.try_into().unwrap_or(0),
            oldest_s: START,
            ..Point::default()
        };
        assert_eq!(series(600, rising).growth(), Some(300));
        assert_eq!(series(600, |it| rising(it.min(500))).growth(), None);
        assert_eq!(series(600, |it| Point { oldest_s: START + it, ..rising(it) }).growth(), None);
    }
}

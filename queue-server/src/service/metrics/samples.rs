//! The last 24 hours of each queue, for graphs that need no Prometheus, and for the list of problems.
//!
//! Every replica samples its own queues, so a new leader has them too. A point is stored only if
//! something has changed, and older points are thinned out: a busy queue takes about 25 KiB. They are
//! saved to a file in the data directory, which can be deleted at any time.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message as _;
use tercet_machine::TimestampMs;
use tercet_proto::queue::v1::QueueSample;
use tercet_queue_core::{QueueId, QueueMachine, QueueStatus};
use tercet_replica::{RaftGroup, ShardStatus, View};
use tercet_runtime::run_blocking;
use tokio::time::sleep;

use crate::node::Node;

/// The file's name in the data directory.
const FILE: &str = "queue-samples";
/// Units of all five: seconds.
const FINE_STEP: u64 = 10;
const FINE_SPAN: u64 = 15 * 60;
const COARSE_STEP: u64 = 5 * 60;
const SPAN: u64 = 24 * 3_600;
/// A backlog counts as growing once it has risen in two such steps, and its oldest message is that
/// much older.
const GROWTH_STEP: u64 = 30;

/// A queue from the time `at_s` on. The last three counts are totals.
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
    /// Since when this process has watched the queue in a working shard. Earlier points may have gaps.
    #[prost(uint64, optional, tag = "4")]
    watched_from_s: Option<u64>,
    /// The number of deliveries, if the queue was unserved at the last sample: a receive would have
    /// returned a message, and none was in flight.
    #[prost(uint64, optional, tag = "5")]
    unserved_at: Option<u64>,
    /// For how long it has been so without a delivery. Only the time in which the shard works counts.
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
        let narrow = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        Self {
            at_s,
            visible: narrow(status.counts.visible),
            in_flight: narrow(status.counts.leased),
            delayed: narrow(status.counts.delayed),
            oldest_s: oldest.map_or(0, |oldest| oldest.0 / 1_000),
            sent: status.totals.sent + status.totals.arrived,
            deleted: status.totals.acked,
            dead_lettered: status.totals.dead_lettered,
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
        // Of the old points in one step, and of those before the span, the last one stays.
        let step = |point: &Point| point.at_s.max(now_s.saturating_sub(SPAN)).div_ceil(COARSE_STEP);
        self.points.dedup_by(|later, earlier| {
            let is_merged = later.at_s + FINE_SPAN < now_s && step(later) == step(earlier);
            if is_merged {
                *earlier = *later;
            }
            is_merged
        });
    }

    /// Call it before [`Self::add`]. An outage of the shard stops the count and does not reset it,
    /// so it neither blames the consumers nor clears them.
    fn watch(&mut self, at_s: u64, unserved_at: Option<u64>, is_shard_working: bool) {
        if unserved_at.is_none() || unserved_at != self.unserved_at {
            self.unserved_s = 0;
        } else if is_shard_working && self.watched_from_s.is_some() {
            self.unserved_s += at_s.saturating_sub(self.sampled_s);
        }
        self.unserved_at = unserved_at;
        self.watched_from_s = self.watched_from_s.or_else(|| is_shard_working.then_some(at_s));
    }

    fn trend(&self, status: &QueueStatus, backlog_age_s: u64) -> Option<Trend> {
        let watched_s = self.watched_from_s.map_or(0, |from| self.sampled_s.saturating_sub(from));
        // Before the backlog began, the consumers may have had nothing to do.
        let span_s = COARSE_STEP.min(watched_s).min(backlog_age_s);
        let (now, before) = (self.points.last()?, self.at(self.sampled_s - span_s)?);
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

    fn at(&self, time_s: u64) -> Option<&Point> {
        self.points.get(self.points.partition_point(|point| point.at_s <= time_s).checked_sub(1)?)
    }

    #[expect(clippy::cast_precision_loss, reason = "the rates are for graphs")]
    fn samples(&self) -> Vec<QueueSample> {
        let fine_from = self.sampled_s.saturating_sub(FINE_SPAN).next_multiple_of(COARSE_STEP);
        let from = fine_from.saturating_sub(SPAN - FINE_SPAN);
        let steps =
            |span: std::ops::Range<u64>, step| span.filter(move |time_s| time_s % step == 0);
        let times = steps(from..fine_from, COARSE_STEP)
            .chain(steps(fine_from..self.sampled_s + 1, FINE_STEP));
        let mut previous: Option<Point> = None;
        let sample = |at_s: u64| {
            let point = Point { at_s, ..*self.at(at_s)? };
            let before = previous.replace(point).unwrap_or(point);
            let seconds = (at_s - before.at_s).max(1) as f64;
            let rate = |total: fn(&Point) -> u64| {
                total(&point).saturating_sub(total(&before)) as f64 / seconds
            };
            Some(QueueSample {
                at_ms: at_s * 1_000,
                visible: point.visible.into(),
                in_flight: point.in_flight.into(),
                delayed: point.delayed.into(),
                oldest_s: if point.oldest_s == 0 { 0 } else { at_s.saturating_sub(point.oldest_s) },
                sent_per_s: rate(|point| point.sent),
                deleted_per_s: rate(|point| point.deleted),
                dead_lettered_per_s: rate(|point| point.dead_lettered),
            })
        };
        times.filter_map(sample).collect()
    }

    fn growth(&self) -> Option<u64> {
        let ago = |seconds: u64| self.at(self.sampled_s.saturating_sub(seconds));
        let (now, before, earlier) = (ago(0)?, ago(GROWTH_STEP)?, ago(2 * GROWTH_STEP)?);
        let is_growing = earlier.visible < before.visible
            && before.visible < now.visible
            && now.oldest_s + GROWTH_STEP <= self.sampled_s;
        let start = ago(COARSE_STEP).or_else(|| self.points.first())?.visible.min(earlier.visible);
        is_growing.then(|| (now.visible - start).into())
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
        let series = all.by_queue.get(&status.name).filter(|it| it.created_ms == status.created.0);
        series.and_then(|series| series.trend(status, backlog_age_s)).unwrap_or_default()
    }

    /// Each queue is read by itself, so that the shard can apply entries in between.
    fn sample(&self, shard: &RaftGroup<QueueMachine>, at_s: u64) {
        let ids = |machine: &QueueMachine| machine.queue_names().map(|(id, _)| id).collect();
        let ids: Vec<QueueId> = shard.with_machine(ids).unwrap_or_default();
        let is_shard_working = is_working(&shard.status());
        for id in ids {
            let read = |view: &View<'_, QueueMachine>| {
                Some((
                    view.machine.status(id)?,
                    view.machine.oldest_unconsumed(view.rows, id).ok()?,
                    view.machine.has_ready(id),
                ))
            };
            let Ok(Some((status, oldest, has_ready))) = shard.read_stale(read) else { continue };
            let unserved_at =
                (has_ready && status.counts.leased == 0).then_some(status.totals.received);
            let (point, created_ms) = (Point::new(at_s, &status, oldest), status.created.0);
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

/// Samples all queues of a node at its present time, but not before `earliest_s`. This blocks the thread.
pub(crate) fn sample_now(node: &Node, earliest_s: u64) {
    let at_s = earliest_s.max(node.replica().clock().now_ms() / 1_000);
    node.shards().iter().for_each(|shard| node.samples.sample(shard, at_s));
}

/// Samples the queues of a node, and keeps the samples in its data directory. It never ends.
pub(crate) async fn sample_queues(node: Arc<Node>, data: PathBuf) {
    let path = data.join(FILE);
    let bytes = tercet_runtime::run_in_place(|| std::fs::read(&path));
    let stored = bytes.ok().and_then(|bytes| AllSeries::decode(bytes.as_slice()).ok());
    let mut stored = stored.unwrap_or_default();
    stored.by_queue.values_mut().for_each(|series| series.watched_from_s = None);
    *node.samples.0.lock() = stored;
    loop {
        let now_ms = node.replica().clock().now_ms();
        let at_s = (now_ms / 1_000 + 1).next_multiple_of(FINE_STEP);
        sleep(Duration::from_millis(at_s * 1_000 - now_ms)).await;
        let (node, path) = (Arc::clone(&node), path.clone());
        let sampled = run_blocking(move || {
            sample_now(&node, at_s);
            if !at_s.is_multiple_of(COARSE_STEP) {
                return Ok(());
            }
            let mut all = node.samples.0.lock();
            all.by_queue.retain(|_, series| at_s < series.sampled_s + COARSE_STEP);
            let (bytes, new) = (all.encode_to_vec(), path.with_extension("new"));
            drop(all);
            std::fs::write(&new, bytes).and_then(|()| std::fs::rename(&new, &path))
        });
        if let Ok(Err(error)) = sampled.await {
            tracing::warn!(%error, "the graphs of the queues cannot be saved");
        }
    }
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

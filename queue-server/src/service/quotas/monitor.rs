//! Keeps a node's view of the quotas and of their use up to date. Without a quota it only follows
//! the directory.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tercet_machine::ShardId;
use tercet_queue_core::QueueMachine;
use tercet_replica::RaftGroup;
use tokio::time::{Instant, sleep, timeout};

use crate::service::QueueService;
use crate::service::error::ServiceResult;
use crate::service::quotas::stored_bytes::StoredBytes;

/// How often the use is measured, and exchanged between the nodes.
const INTERVAL: Duration = Duration::from_millis(400);
/// The pause between two looks at a directory that keeps changing.
const DIRECTORY_PAUSE: Duration = Duration::from_millis(20);
/// Pages of 128 rows that are read in one interval, for each shard that this node leads.
const MEASURING_STEPS: usize = 32;
/// The rate of sends that operators see is an average over at least this time.
const RATE_PERIOD: Duration = Duration::from_secs(1);

/// Asks the leader of a shard for the use of the quotas. Only nodes send it.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::service) struct QuotaUsageRequest {}

/// The use of the quotas, by their patterns.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::service) struct QuotaUsageReply {
    #[prost(uint64, tag = "1")]
    node: u64,
    /// In the shard.
    #[prost(btree_map = "string, uint64", tag = "2")]
    stored_bytes: BTreeMap<String, u64>,
    /// The messages that the node has admitted, in all its shards.
    #[prost(btree_map = "string, uint64", tag = "3")]
    sends: BTreeMap<String, u64>,
}

impl QueueService {
    /// Runs until the directory is closed.
    pub(crate) async fn monitor_quotas(self) {
        let directory = loop {
            match self.node().directory() {
                Some(directory) => break directory,
                None => sleep(DIRECTORY_PAUSE).await,
            }
        };
        let (mut applied, has_quotas) = (directory.applied_index(), tokio::sync::Notify::new());
        let follow_directory = async {
            loop {
                if self.load_quotas() {
                    has_quotas.notify_one();
                }
                sleep(DIRECTORY_PAUSE).await;
                if applied.changed().await.is_err() {
                    return;
                }
            }
        };
        let follow_use = async {
            let mut measured = BTreeMap::new();
            loop {
                if self.node().quotas.meters.lock().is_empty() {
                    measured.clear();
                    has_quotas.notified().await;
                }
                self.measure_led_shards(&mut measured);
                tokio::join!(self.collect_reports(), sleep(INTERVAL));
            }
        };
        tokio::select! {
            () = follow_directory => {}
            () = follow_use => {}
            () = directory.wait_closed() => {}
        }
    }

    /// Takes the teams and quotas from this node's directory. Returns whether there is a quota.
    pub(super) fn load_quotas(&self) -> bool {
        let load = |directory: &tercet_queue_core::DirectoryMachine| {
            self.node().quotas.replace(directory.teams(), directory.quotas().cloned().collect());
            directory.quotas().next().is_some()
        };
        self.node().directory().is_some_and(|directory| directory.with_machine(load) == Ok(true))
    }

    fn measure_led_shards(&self, measured: &mut BTreeMap<ShardId, StoredBytes>) {
        let meters = &self.node().quotas.meters;
        let admitted =
            |(pattern, meter): (&String, &super::Meter)| (pattern.clone(), meter.admitted_bytes);
        let (patterns, admitted): (Vec<_>, Vec<_>) = meters.lock().iter().map(admitted).unzip();
        let led: Vec<_> = self.node().shards().into_iter().filter(RaftGroup::is_leader).collect();
        measured.retain(|id, _| led.iter().any(|shard| shard.id() == *id));
        let measure = |shard: &RaftGroup<QueueMachine>| {
            let stored = measured.entry(shard.id()).or_default();
            Some((shard.id(), stored.update(shard, &patterns, MEASURING_STEPS)?))
        };
        let results: Vec<_> =
            tokio::task::block_in_place(|| led.iter().filter_map(measure).collect());
        let mut meters = meters.lock();
        for (pattern, admitted) in patterns.iter().zip(admitted) {
            let Some(meter) = meters.get_mut(pattern) else { continue };
            meter.admitted_bytes = meter.admitted_bytes.saturating_sub(admitted);
            let in_shards =
                results.iter().filter_map(|(shard, bytes)| Some((*shard, *bytes.get(pattern)?)));
            meter.stored_bytes.extend(in_shards);
        }
    }

    /// Asks the leaders of the other shards. The last report of one that does not answer stays.
    async fn collect_reports(&self) {
        let others = self
            .node()
            .shard_ids()
            .into_iter()
            .filter(|id| self.router().shard(*id).led().is_none());
        let reports = join_all(others.map(async |shard| {
            let report = timeout(INTERVAL, self.at_leader_of(shard, &QuotaUsageRequest {})).await;
            Some((shard, report.ok()?.ok()?))
        }));
        let (reports, own_node) = (reports.await, self.node().replica().node());
        for (pattern, meter) in self.node().quotas.meters.lock().iter_mut() {
            meter.refill();
            let mut sends = BTreeMap::<u64, u64>::new();
            for (shard, report) in
                reports.iter().flatten().filter(|(_, report)| report.node != own_node)
            {
                meter
                    .stored_bytes
                    .extend(report.stored_bytes.get(pattern).map(|bytes| (*shard, *bytes)));
                let latest = sends.entry(report.node).or_default();
                *latest = report.sends.get(pattern).copied().unwrap_or(0).max(*latest);
            }
            let new =
                |(node, now): (&u64, &u64)| Some(now.saturating_sub(*meter.other_sends.get(node)?));
            let new_sends = sends.iter().filter_map(new).sum();
            meter.count_sends(new_sends);
            meter.other_sends = sends;
            let period = meter.rate_since.elapsed();
            if period >= RATE_PERIOD {
                let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
                meter.sends_per_s = std::mem::take(&mut meter.recent_sends) * 1_000 / period_ms;
                meter.rate_since = Instant::now();
            }
        }
    }

    pub(in crate::service) async fn quota_usage_in(
        &self,
        shard: &RaftGroup<QueueMachine>,
        _: QuotaUsageRequest,
    ) -> ServiceResult<QuotaUsageReply> {
        let mut reply =
            QuotaUsageReply { node: self.node().replica().node(), ..Default::default() };
        for (pattern, meter) in self.node().quotas.meters.lock().iter() {
            let bytes = meter.stored_bytes.get(&shard.id());
            reply.stored_bytes.extend(bytes.map(|bytes| (pattern.clone(), *bytes)));
            reply.sends.insert(pattern.clone(), meter.own_sends);
        }
        Ok(reply)
    }
}

//! Keeps a node's view of the quotas and of their use up to date. Without a quota it measures only
//! the copies that wait in subscriptions, and only while there are publishes.
//!
//! Each node reports its part of the use to the leader of the directory, and gets the cluster's
//! total back. So the number of calls does not depend on the number of shards.

use std::collections::BTreeMap;
use std::time::Duration;

use tercet_machine::ShardId;
use tercet_queue_core::QueueMachine;
use tercet_replica::RaftGroup;
use tokio::time::{Instant, sleep};

use crate::node::Node;
use crate::service::parts::peer_calls::call_node;
use crate::service::parts::quotas::Quotas;
use crate::service::parts::quotas::stored_bytes::StoredBytes;
use std::sync::Arc;

/// How often the use is measured, and exchanged between the nodes.
const INTERVAL: Duration = Duration::from_millis(400);
/// The pause between two looks at a directory that keeps changing.
const DIRECTORY_PAUSE: Duration = Duration::from_millis(20);
/// Pages of 128 rows that are read in one interval, for each shard that this node leads.
const MEASURING_STEPS: usize = 32;
/// The rate of sends that operators see is an average over at least this time.
const RATE_PERIOD: Duration = Duration::from_secs(1);

/// The name of the forwarded call with a [`UsageReport`].
pub(in crate::service) const QUOTA_USAGE: &str = "UsageReport";

/// A node's use of the quotas, or that of the cluster, by their patterns.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::service) struct UsageReport {
    #[prost(btree_map = "string, message", tag = "1")]
    quotas: BTreeMap<String, Usage>,
}

/// The use of one quota.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Usage {
    /// By shard. A reply has one sum instead, for the shards that the report lacks.
    #[prost(btree_map = "uint32, uint64", tag = "1")]
    stored_bytes: BTreeMap<u32, u64>,
    /// A report has the messages since the node's last one. A reply has the sum of all reports.
    #[prost(uint64, tag = "2")]
    sends: u64,
}

/// Keeps the quotas of a node up to date.
pub(crate) struct QuotaMonitor {
    node: Arc<Node>,
}

impl QuotaMonitor {
    pub(crate) const fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    /// Runs until the directory is closed.
    pub(crate) async fn run(self) {
        let directory = loop {
            match self.node.directory() {
                Some(directory) => break directory,
                None => sleep(DIRECTORY_PAUSE).await,
            }
        };
        let mut applied = directory.applied_index();
        let quotas = &self.node.quotas;
        let follow_directory = async {
            loop {
                if load_quotas(&self.node) {
                    quotas.has_work.notify_one();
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
                if quotas.meters.lock().is_empty() && quotas.overflowing.lock().is_empty() {
                    quotas.has_work.notified().await;
                }
                self.measure_led_shards(&mut measured);
                tokio::join!(self.exchange_usage(), sleep(INTERVAL));
            }
        };
        tokio::select! {
            () = follow_directory => {}
            () = follow_use => {}
            () = directory.wait_closed() => {}
        }
    }

    fn measure_led_shards(&self, measured: &mut BTreeMap<ShardId, StoredBytes>) {
        let meters = &self.node.quotas.meters;
        let admitted =
            |(pattern, meter): (&String, &super::Meter)| (pattern.clone(), meter.admitted_bytes);
        let (patterns, admitted): (Vec<_>, Vec<_>) = meters.lock().iter().map(admitted).unzip();
        let led: Vec<_> = self.node.shards().into_iter().filter(RaftGroup::is_leader).collect();
        measured.retain(|id, _| led.iter().any(|shard| shard.id() == *id));
        let measure = |shard: &RaftGroup<QueueMachine>| {
            let stored = measured.entry(shard.id()).or_default();
            Some((shard.id(), stored.update(shard, &patterns, MEASURING_STEPS)?))
        };
        let results: Vec<_> =
            tercet_runtime::run_in_place(|| led.iter().filter_map(measure).collect());

        let usable_bytes = led.first().map_or(u64::MAX, RaftGroup::usable_disk_bytes);
        let overflowing = measured.values().flat_map(|shard| shard.overflowing(usable_bytes));
        *self.node.quotas.overflowing.lock() = overflowing.collect();

        let mut meters = meters.lock();
        for (pattern, admitted) in patterns.iter().zip(admitted) {
            let Some(meter) = meters.get_mut(pattern) else { continue };
            meter.admitted_bytes = meter.admitted_bytes.saturating_sub(admitted);
            let in_shards =
                results.iter().filter_map(|(shard, bytes)| Some((*shard, *bytes.get(pattern)?)));
            meter.stored_bytes.extend(in_shards);
        }
    }

    /// Exchanges the use with the leader of the directory. Without an answer the last total stays.
    async fn exchange_usage(&self) {
        if self.node.quotas.meters.lock().is_empty() {
            return;
        }

        let led = self.node.shards().into_iter().filter(RaftGroup::is_leader);
        let led: Vec<ShardId> = led.map(|shard| shard.id()).collect();
        let usage = |(pattern, meter): (&String, &mut super::Meter)| {
            let own = meter.stored_bytes.iter().filter(|(shard, _)| led.contains(shard));
            let stored_bytes = own.map(|(shard, bytes)| (shard.0, *bytes)).collect();
            (pattern.clone(), Usage { stored_bytes, sends: std::mem::take(&mut meter.own_sends) })
        };
        let quotas = self.node.quotas.meters.lock().iter_mut().map(usage).collect();
        let report = UsageReport { quotas };
        let answer = async {
            let leader = self.node.directory()?.leader()?;
            let total: UsageReport = match leader.node == self.node.replica().node() {
                true => self.node.quotas.add_usage(report.clone()),
                false => call_node(self.node.replica(), &leader, QUOTA_USAGE, &report, INTERVAL)
                    .await
                    .ok()?,
            };
            Some((leader.node, total))
        };
        let (leader, total) = answer.await.unwrap_or_default();
        for (pattern, meter) in self.node.quotas.meters.lock().iter_mut() {
            meter.refill();
            let total = total.quotas.get(pattern);
            let last =
                std::mem::replace(&mut meter.last_total, total.map(|total| (leader, total.sends)));
            // The first answer of a leader may lack the reports of other nodes.
            if let Some((total, own)) = total.zip(report.quotas.get(pattern))
                && let Some((_, last_sends)) = last.filter(|(node, _)| *node == leader)
            {
                meter.stored_bytes.retain(|shard, _| own.stored_bytes.contains_key(&shard.0));
                meter.other_bytes = total.stored_bytes.values().sum();
                meter.count_sends(total.sends.saturating_sub(last_sends + own.sends));
            }
            let period = meter.rate_since.elapsed();
            if period >= RATE_PERIOD {
                let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
                meter.sends_per_s = std::mem::take(&mut meter.recent_sends) * 1_000 / period_ms;
                meter.rate_since = Instant::now();
            }
        }
    }
}

/// Takes the teams and quotas from this node's directory. Returns whether there is a quota.
pub(in crate::service) fn load_quotas(node: &Node) -> bool {
    let load = |directory: &tercet_queue_directory::DirectoryMachine| {
        node.quotas.replace(directory.teams(), directory.quotas().cloned().collect());
        directory.quotas().next().is_some()
    };
    node.directory().is_some_and(|directory| directory.with_machine(load) == Ok(true))
}

impl Quotas {
    /// Adds a node's report to the use of the cluster, and returns that. The last report of a shard
    /// stays until there is a newer one.
    pub(in crate::service) fn add_usage(&self, mut report: UsageReport) -> UsageReport {
        let mut meters = self.meters.lock();
        report.quotas.retain(|pattern, usage| {
            let Some(total) = meters.get_mut(pattern).map(|meter| &mut meter.reported) else {
                return false;
            };
            total.sends += usage.sends;
            total.stored_bytes.retain(|shard, _| !usage.stored_bytes.contains_key(shard));
            let other_bytes = total.stored_bytes.values().sum();
            total.stored_bytes.append(&mut usage.stored_bytes);
            *usage = Usage { stored_bytes: [(0, other_bytes)].into(), sends: total.sends };
            true
        });
        report
    }
}

//! Keeps a node's view of the quotas and of their use up to date. Without a quota it measures only
//! the copies that wait in subscriptions, and only while there are publishes.
//!
//! Each node reports its part of the use to the leader of the directory, and gets the cluster's
//! total back. So the number of calls does not depend on the number of shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tercet_machine::ShardId;
use tercet_replica::RaftGroup;
use tokio::time::{Instant, sleep};

use crate::node::Node;
use crate::service::parts::peer_calls::call_node;
use crate::service::parts::quotas::stored_bytes::StoredBytes;
use crate::service::parts::quotas::{Meter, Quotas, TotalSends};

/// How often the use is measured, and exchanged between the nodes.
const INTERVAL: Duration = Duration::from_millis(400);
/// The pause between two reads of a directory that keeps changing.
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

    /// Measures the stored bytes in the shards that this node leads.
    fn measure_led_shards(&self, measured: &mut BTreeMap<ShardId, StoredBytes>) {
        // The measurement includes what has been admitted so far, so that is subtracted afterwards.
        let meters = &self.node.quotas.meters;
        let (patterns, admitted): (Vec<_>, Vec<_>) = meters
            .lock()
            .iter()
            .map(|(pattern, meter)| (pattern.clone(), meter.admitted_bytes))
            .unzip();

        let led: Vec<_> = self.node.shards().into_iter().filter(RaftGroup::is_leader).collect();
        measured.retain(|id, _| led.iter().any(|shard| shard.id() == *id));

        let mut results = Vec::new();
        tercet_runtime::run_in_place(|| {
            for shard in &led {
                let stored = measured.entry(shard.id()).or_default();
                if let Some(bytes) = stored.update(shard, &patterns, MEASURING_STEPS) {
                    results.push((shard.id(), bytes));
                }
            }
        });

        let usable_bytes = led.first().map_or(u64::MAX, RaftGroup::usable_disk_bytes);
        let overflowing = measured.values().flat_map(|shard| shard.overflowing(usable_bytes));
        *self.node.quotas.overflowing.lock() = overflowing.collect();

        let mut meters = meters.lock();
        for (pattern, admitted) in patterns.iter().zip(admitted) {
            let Some(meter) = meters.get_mut(pattern) else { continue };
            // The quota may have been deleted and set again meanwhile, which resets its meter.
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

        let report = self.take_report();
        let (leader, total) = self.send_report(&report).await.unwrap_or_default();

        for (pattern, meter) in self.node.quotas.meters.lock().iter_mut() {
            meter.refill();
            meter.apply_total(leader, total.quotas.get(pattern), report.quotas.get(pattern));
            meter.update_rate();
        }
    }

    /// The bytes in the shards that this node leads, and its sends since the last report.
    fn take_report(&self) -> UsageReport {
        let led = self.node.shards().into_iter().filter(RaftGroup::is_leader);
        let led: Vec<ShardId> = led.map(|shard| shard.id()).collect();

        let mut quotas = BTreeMap::new();
        for (pattern, meter) in self.node.quotas.meters.lock().iter_mut() {
            let own = meter.stored_bytes.iter().filter(|(shard, _)| led.contains(shard));
            let stored_bytes = own.map(|(shard, bytes)| (shard.0, *bytes)).collect();
            let sends = std::mem::take(&mut meter.own_sends);
            quotas.insert(pattern.clone(), Usage { stored_bytes, sends });
        }
        UsageReport { quotas }
    }

    /// Returns the node that leads the directory, and the cluster's use according to it.
    async fn send_report(&self, report: &UsageReport) -> Option<(u64, UsageReport)> {
        let leader = self.node.directory()?.leader()?;
        let total = if leader.node == self.node.replica().node() {
            self.node.quotas.add_usage(report.clone())
        } else {
            call_node(self.node.replica(), &leader, QUOTA_USAGE, report, INTERVAL).await.ok()?
        };
        Some((leader.node, total))
    }
}

impl Meter {
    /// Takes the use of the other nodes from `total`, which `leader` has sent in reply to `own`.
    fn apply_total(&mut self, leader: u64, total: Option<&Usage>, own: Option<&Usage>) {
        let newest = total.map(|total| TotalSends { leader, sends: total.sends });
        let last = std::mem::replace(&mut self.last_total, newest);

        // The first answer of a leader may lack the reports of other nodes.
        let (Some(total), Some(own), Some(last)) = (total, own, last) else { return };
        if last.leader != leader {
            return;
        }

        self.stored_bytes.retain(|shard, _| own.stored_bytes.contains_key(&shard.0));
        self.other_bytes = total.stored_bytes.values().sum();
        // The leader's sum falls back to zero if it restarts.
        self.count_sends(total.sends.saturating_sub(last.sends + own.sends));
    }

    /// Updates the rate of sends that operators see, once in each [`RATE_PERIOD`].
    fn update_rate(&mut self) {
        let period = self.rate_since.elapsed();
        if period < RATE_PERIOD {
            return;
        }

        let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
        self.sends_per_s = std::mem::take(&mut self.recent_sends) * 1_000 / period_ms;
        self.rate_since = Instant::now();
    }
}

/// Takes the teams and quotas from this node's directory. Returns whether there is a quota.
pub(in crate::service) fn load_quotas(node: &Node) -> bool {
    let Some(directory) = node.directory() else { return false };

    let has_quotas = directory.with_machine(|machine| {
        node.quotas.replace(machine.teams(), machine.quotas().cloned().collect());
        machine.quotas().next().is_some()
    });
    has_quotas == Ok(true)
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

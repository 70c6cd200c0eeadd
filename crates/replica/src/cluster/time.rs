//! An operator's decision that the system clocks are right; see [`crate::cluster_clock`].

use futures::future::join_all;
use tercet_machine::ShardId;

use crate::cluster_clock::{ClockReport, are_far_apart};
use crate::node::RaftNode;
use crate::shard::exchange_clocks;

/// No majority of the nodes agrees on the time. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "only {agreeing} of the {nodes} nodes answer and have the same time on their system clocks; \
     start the others, or correct their clocks"
)]
pub struct ClocksDisagree {
    /// The number of nodes whose clocks are near the median.
    pub agreeing: usize,
    /// The number of nodes in the cluster.
    pub nodes: usize,
}

/// The result of [`RaftNode::accept_time`]. Both are milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcceptedTime {
    /// The cluster time before.
    pub former_ms: u64,
    /// The cluster time now.
    pub time_ms: u64,
}

impl RaftNode {
    /// Makes the time of a majority of the system clocks the cluster time, even if it is earlier.
    /// Each shard follows within seconds, and resumes expiry if that was suspended. A node that is
    /// down follows when it returns.
    ///
    /// Fails, and changes nothing, unless a majority of the nodes answers and agrees on the time.
    pub async fn accept_time(&self) -> Result<AcceptedTime, ClocksDisagree> {
        let mut reports = self.exchange_clocks().await;
        let own = self.clock().report();
        reports.push(own);
        reports.sort_by_key(|report| report.system_ms);
        let time_ms = reports[reports.len() / 2].system_ms;

        let agreeing = reports.iter().filter(|it| !are_far_apart(it.system_ms, time_ms)).count();
        let nodes = self.nodes().len();
        if agreeing <= nodes / 2 {
            return Err(ClocksDisagree { agreeing, nodes });
        }

        self.clock().accept(time_ms, own.epoch);
        tracing::warn!(former_ms = own.time_ms, time_ms, "an operator has accepted the time");
        self.exchange_clocks().await;
        Ok(AcceptedTime { former_ms: own.time_ms, time_ms })
    }

    /// Returns the reports of the other nodes that answer.
    async fn exchange_clocks(&self) -> Vec<ClockReport> {
        let mut peers = self.nodes();
        peers.remove(&self.node());
        let transport = &*self.shards.transport;
        let exchanges = peers.iter().map(|(node, address)| {
            transport.register_peer(*node, address);
            exchange_clocks(transport, ShardId::DIRECTORY, address, self.clock())
        });
        join_all(exchanges).await.into_iter().flatten().collect()
    }
}

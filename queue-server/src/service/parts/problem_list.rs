//! The last list of problems that this node has made.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tercet_admin::health::HealthReport;
use tercet_machine::ShardId;
use tercet_proto::admin::v1::Problem;
use tokio::time::Instant;

use crate::service::error::ServiceResult;

/// An older report says too little about the present.
pub(in crate::service) const MAX_REPORT_AGE: Duration = Duration::from_secs(5 * 60);

/// What a replica reports about the queues and topics of its shard.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::service) struct ShardProblems {
    /// A shard cannot know which of its queues take the dead letters of other shards. So these
    /// problems assume that none does.
    #[prost(message, repeated, tag = "1")]
    pub(in crate::service) problems: Vec<Problem>,
    /// The number of visible messages, for each queue that has any and may have got dead letters.
    #[prost(btree_map = "string, uint64", tag = "2")]
    pub(in crate::service) visible: BTreeMap<String, u64>,
    #[prost(message, repeated, tag = "3")]
    pub(in crate::service) dead_letter_routes: Vec<DeadLetterRoute>,
    /// The queues with messages that should have consumers, even if they take dead letters too.
    #[prost(string, repeated, tag = "4")]
    pub(in crate::service) work_queues: Vec<String>,
}

/// The dead letters of the queue or topic `source` go to the queue `target`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(in crate::service) struct DeadLetterRoute {
    #[prost(string, tag = "1")]
    pub(in crate::service) source: String,
    #[prost(string, tag = "2")]
    pub(in crate::service) target: String,
}

/// What the nodes and the shards have reported.
#[derive(Default)]
pub(in crate::service) struct ProblemList {
    pub(in crate::service) made_at: Option<Instant>,
    pub(in crate::service) health: HealthReport,
    pub(in crate::service) of_cluster: Vec<Problem>,
    /// A shard that does not answer keeps its last report.
    pub(in crate::service) shards: BTreeMap<ShardId, ShardProblems>,
    pub(in crate::service) reported_at: BTreeMap<ShardId, Instant>,
}

impl ProblemList {
    /// Whether the list was made at least `age` ago, or never.
    pub(in crate::service) fn is_older_than(&self, age: Duration) -> bool {
        self.made_at.is_none_or(|made_at| made_at.elapsed() >= age)
    }
}

/// A scan of one replica, which several callers can await.
#[derive(Clone)]
struct Scan {
    began: Instant,
    report: Shared<BoxFuture<'static, ServiceResult<ShardProblems>>>,
}

/// The scans of this node's replicas whose results nobody has taken yet.
#[derive(Default)]
pub(in crate::service) struct ShardScans(Mutex<BTreeMap<ShardId, Scan>>);

impl ShardScans {
    /// Runs `scan`, unless the shard has one already. So slow scans do not pile up, and a result
    /// that is too late for its caller serves the next one.
    pub(in crate::service) async fn run(
        &self,
        shard: ShardId,
        scan: BoxFuture<'static, ServiceResult<ShardProblems>>,
    ) -> ServiceResult<ShardProblems> {
        let Scan { began, report } = {
            let mut scans = self.0.lock();
            scans.retain(|_, known| known.began.elapsed() < MAX_REPORT_AGE);
            scans
                .entry(shard)
                .or_insert_with(|| Scan { began: Instant::now(), report: scan.shared() })
                .clone()
        };
        let report = report.await;

        // Another caller may have begun a newer scan meanwhile, which must stay.
        self.0.lock().retain(|id, known| *id != shard || known.began != began);
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_scan_that_is_too_slow_for_its_caller_serves_the_next_one() {
        let scans = ShardScans::default();
        let late = ShardProblems { work_queues: vec!["late".to_owned()], ..Default::default() };
        let (finish, finished) = tokio::sync::oneshot::channel();
        let slow = finished.map(|report| report.expect("the scan ends")).boxed();
        assert_eq!(scans.run(ShardId(1), slow).now_or_never(), None);
        assert!(finish.send(Ok(late.clone())).is_ok());
        for expected in [late, ShardProblems::default()] {
            let next = async { Ok(ShardProblems::default()) }.boxed();
            assert_eq!(scans.run(ShardId(1), next).await, Ok(expected));
        }
    }
}

//! The list of what needs an operator's attention. It is the single source for the console, for
//! `tercet cluster status` and for the metrics, and through them for the alerts. Any node can make
//! it, from the status of all nodes and a report of each shard.
//!
//! Invariant: no rule reads what only the leader knows. So all replicas of a shard report the same,
//! and a failover neither raises a problem nor ends one.

mod expiring;
mod flows;
mod queues;
mod texts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use tercet_admin::health::HealthReport;
use tercet_admin::problem_list::{self, ProblemKind};
use tercet_machine::ShardId;
use tercet_monitoring::{PROBLEM_LOG_INTERVAL, ProblemLog};
use tercet_proto::admin::v1::{ListProblemsReply, ListProblemsRequest, Problem};
use tercet_proto::limits::HEALTH_STATUS_TIMEOUT;
use tercet_queue_core::QueueMachine;
use tercet_queue_directory::Permission;
use tercet_replica::RaftGroup;
use tokio::time::{Instant, sleep, timeout};

use crate::service::Caller;
use crate::service::access::permissions::ALL;
use crate::service::cluster::nodes::statuses;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::leader::forwarding::at_leader_of;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::parts::problem_list::{MAX_REPORT_AGE, ProblemList, ShardProblems};
use crate::service::state::QueueService;

/// The most problems in a reply.
const MAX_LISTED: usize = 1_000;
/// Any key pair may ask for the list, so the reports of the shards are reused for this long.
const REUSE_FOR: Duration = Duration::from_millis(500);
/// After so long without a list, a problem may have ended and begun again unnoticed.
const MAX_GAP: Duration = Duration::from_secs(10 * 60);

/// Asks for the problems of one shard. Only nodes send it.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(in crate::service) struct ShardProblemsRequest {}

/// The problems that the caller may read.
pub(in crate::service) async fn list_problems(
    service: &QueueService,
    caller: &Caller,
    request: ListProblemsRequest,
) -> ServiceResult<ListProblemsReply> {
    let mut list = service.problem_list().lock().await;
    if list.is_older_than(REUSE_FOR) {
        renew(service, &mut list).await;
    }

    let mut problems = visible_problems(&list, &|permission, name| caller.may(permission, name));
    if !request.ungrouped {
        problems = problem_list::group(&problems);
    }

    let total = problems.len() as u64;
    problems.truncate(MAX_LISTED);
    Ok(ListProblemsReply { problems, total })
}

/// The present health and all problems, for the metrics.
pub(crate) async fn health_and_problems(service: &QueueService) -> (HealthReport, Vec<Problem>) {
    let mut list = service.problem_list().lock().await;
    renew(service, &mut list).await;
    (list.health.clone(), visible_problems(&list, &|_, _| true))
}

/// Logs the problems until the node stops.
pub(crate) async fn log_problems(service: QueueService) {
    let mut log = ProblemLog::default();
    let mut pause = PROBLEM_LOG_INTERVAL;
    loop {
        sleep(pause).await;
        if service.node().shutdown().is_announced() {
            return;
        }

        let mut list = service.problem_list().lock().await;
        // The list of the last scrape could show an election as if it were still going on.
        renew(&service, &mut list).await;
        pause = log.update(&visible_problems(&list, &|_, _| true));
    }
}

pub(in crate::service) async fn shard_problems_in(
    leader: ShardLeader<'_>,
) -> ServiceResult<ShardProblems> {
    read_replica(leader.service, leader.shard.clone()).await
}

/// Asks all nodes and shards again, and replaces the list.
async fn renew(service: &QueueService, list: &mut ProblemList) {
    let shards = service.node().shard_ids();
    let reports = join_all(shards.iter().map(|shard| ask_shard(service, *shard)));
    let (health, reports) = join(cluster_health(service), reports).await;
    for (shard, report) in shards.iter().zip(reports) {
        if let Some(report) = report {
            list.shards.insert(*shard, report);
            list.reported_at.insert(*shard, Instant::now());
        }
    }

    let is_recent = !list.is_older_than(MAX_GAP);
    let now_ms = service.node().replica().clock().now_ms();
    let mut of_cluster = problem_list::of_cluster(&health);
    of_cluster.extend(expiring::key_pairs(service.node()));
    // A shard that does not serve is listed already.
    if !health.is_unavailable {
        of_cluster.extend(shards.iter().filter_map(|shard| missing_report(list, *shard)));
    }

    // A problem that was in the last list keeps the time at which it began.
    for problem in &mut of_cluster {
        let known = list.of_cluster.iter().find(|it| is_recent && it.reason == problem.reason);
        problem.since_ms = known.map_or(now_ms, |known| known.since_ms);
    }

    list.of_cluster = of_cluster;
    list.health = health;
    list.made_at = Some(Instant::now());
}

fn missing_report(list: &ProblemList, shard: ShardId) -> Option<Problem> {
    if list.reported_at.get(&shard).is_some_and(|at| at.elapsed() <= MAX_REPORT_AGE) {
        return None;
    }

    Some(Problem {
        reason: format!("shard {} has not reported the problems of its queues in time", shard.0),
        advice: "It is still checking them, so ask again.".to_owned(),
        ..ProblemKind::ClusterWarning.problem()
    })
}

async fn cluster_health(service: &QueueService) -> HealthReport {
    let statuses = statuses(service, HEALTH_STATUS_TIMEOUT).await.into_iter();
    let nodes: Vec<_> = statuses.map(|(peer, status)| (peer.node.to_string(), status)).collect();
    let states: Vec<_> = nodes.iter().map(|(node, status)| (node.as_str(), status)).collect();

    let mut report = HealthReport::default();
    report.add_nodes("queue ", &states);
    report
}

/// The report of a shard's leader, or else that of this node's replica.
async fn ask_shard(service: &QueueService, shard: ShardId) -> Option<ShardProblems> {
    let of_leader = at_leader_of(service, shard, &ShardProblemsRequest {});
    if let Ok(Ok(report)) = timeout(HEALTH_STATUS_TIMEOUT, of_leader).await {
        return Some(report);
    }

    let of_replica = read_replica(service, service.node().shard(shard)?);
    timeout(HEALTH_STATUS_TIMEOUT, of_replica).await.ok()?.ok()
}

async fn read_replica(
    service: &QueueService,
    shard: RaftGroup<QueueMachine>,
) -> ServiceResult<ShardProblems> {
    let node = Arc::clone(service.node());
    let id = shard.id();
    // It reads rows of each queue, which would delay other calls on this thread.
    let report = tercet_runtime::run_blocking(move || {
        let mut report = ShardProblems::default();
        queues::add_to_report(&node, &shard, &mut report)?;
        let overrides = shard.read_stale(|view| expiring::overrides(view.machine, view.now))?;
        report.problems.extend(overrides);
        flows::add_to_report(&shard, &mut report)?;
        ServiceResult::Ok(report)
    });

    let scan = async { report.await.map_err(ServiceError::not_applied)? };
    service.shard_scans().run(id, Box::pin(scan)).await
}

/// Combines the reports for a caller who has the permissions for which `may` is true.
fn visible_problems(list: &ProblemList, may: &dyn Fn(Permission, &str) -> bool) -> Vec<Problem> {
    let mut problems = problems_of_shards(list, may);

    for problem in &mut problems {
        // Only an inspection shows whose messages a queue has.
        if ProblemKind::TenantFlood.matches(problem) && !may(Permission::Operate, &problem.queue) {
            queues::hide_tenant(problem);
        }
        if list.health.is_unavailable {
            problem
                .details
                .push_str(" This may be out of date, because the cluster is unavailable.");
        }
    }

    if may(Permission::Read, ALL) {
        problems.extend(list.of_cluster.iter().cloned());
    } else {
        problems.extend(problem_list::of_cluster_without_reasons(&list.health));
    }
    problem_list::sort(&mut problems);
    problems
}

/// The problems of the queues and topics that the caller may read.
fn problems_of_shards(list: &ProblemList, may: &dyn Fn(Permission, &str) -> bool) -> Vec<Problem> {
    // Each dead-letter queue, with those of its sources that the caller may read.
    let mut sources: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for route in list.shards.values().flat_map(|shard| &shard.dead_letter_routes) {
        let readable = sources.entry(&route.target).or_default();
        if may(Permission::Read, &route.source) {
            readable.insert(&route.source);
        }
    }

    let backlogs = list.shards.values().flat_map(|shard| &shard.visible);
    let dead_letters = backlogs.filter_map(|(queue, visible)| {
        Some(queues::dead_letters(queue, *visible, sources.get(queue.as_str())?))
    });

    // A queue that only takes dead letters needs no consumers.
    let mut without_consumers: BTreeSet<&str> = sources.keys().copied().collect();
    for queue in list.shards.values().flat_map(|shard| &shard.work_queues) {
        without_consumers.remove(queue.as_str());
    }
    let reported = list.shards.values().flat_map(|shard| &shard.problems);
    let reported = reported.filter(|it| {
        !without_consumers.contains(it.queue.as_str()) || !queues::blames_consumers(it)
    });

    // While a queue migrates, two shards report it.
    let mut seen = BTreeSet::new();
    dead_letters
        .chain(reported.cloned())
        .filter(|it| may(Permission::Read, problem_list::subject_of(it)))
        .filter(|it| seen.insert(it.reason.clone()))
        .collect()
}

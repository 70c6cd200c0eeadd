//! Clients that retry each refusal at once do not make a node refuse faster than its budget allows.
//!
//! Simulated work takes no time, so slow disks stand in for full processors.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use tercet_replica::simulation::DiskFault;
use tokio::time::{sleep, timeout};

use super::sdk::Sdk;
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::Fault;
use crate::harness::plan::ClusterPlan;
use crate::harness::server::Server;
use crate::harness::world::{Report, Summary, run_world};

const WAITING_CALLS: usize = 100;
const RETRYING_CLIENTS: usize = 40;
const MAX_RETRIES: usize = 20;
/// By then the waiting calls are late.
const BEFORE_RETRIES: Duration = Duration::from_millis(250);
const RETRY_TIME: Duration = Duration::from_millis(500);
/// While nothing finishes, the pace is 250 a second, after a burst of half as many.
const EXPECTED_REFUSALS: std::ops::RangeInclusive<usize> = 125..=260;

async fn count_refusals(cluster: &Cluster) -> usize {
    let sdk = Sdk::of_node(1);
    sdk.sqs("CreateQueue", "orders", json!({})).await.result.expect("a queue");
    for node in 1..=3 {
        cluster.inject(Fault::Disk { node, fault: DiskFault::Slow(Duration::from_millis(900)) });
    }
    let send = async || sdk.sqs("SendMessage", "orders", json!({"MessageBody": "x"})).await;
    let refusals = Cell::new(0);
    let retry = async || {
        for _ in 0..MAX_RETRIES {
            let is_refused = send().await.result.is_err_and(|error| error.contains("Throttled"));
            refusals.set(refusals.get() + usize::from(is_refused));
        }
    };
    let retries = async {
        sleep(BEFORE_RETRIES).await;
        let _ = timeout(RETRY_TIME, join_all((0..RETRYING_CLIENTS).map(|_| retry()))).await;
    };
    tokio::join!(join_all((0..WAITING_CALLS).map(|_| send())), retries);
    refusals.get()
}

fn run() -> Report {
    run_world(1, String::new(), async move |world| {
        let cluster = Cluster::start(&world, ClusterPlan::quiet(Server::Queue, 1, Duration::ZERO));
        cluster.wait_until_healthy().await.expect("the cluster starts");
        let refusals = count_refusals(&cluster).await;
        if !EXPECTED_REFUSALS.contains(&refusals) {
            world.report(format!("pace: {refusals} refusals in {RETRY_TIME:?}"));
        }
        Summary::default()
    })
}

#[test]
fn refusals_keep_their_pace() {
    let report = run();
    assert!(report.violations.is_empty(), "{report}");
}

//! Faults while a new cluster forms. Random seeds begin theirs when it is healthy.

use std::time::Duration;

use tercet_admin::placement::DIRECTORY;
use tercet_proto::admin::v1::DrainRequest;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::nemesis::Fault;
use super::plan::ClusterPlan;
use super::seeds::assert_holds;
use super::server::Server;
use super::world::{Report, Summary, pause, run_world};

/// Node 1 loses its majority before it has listed the first shards, and regains it in the same
/// term.
fn cut_off_the_first_leader(seed: u64) -> Report {
    let plan = ClusterPlan::quiet(Server::Queue, 1, Duration::ZERO);
    run_world(seed, format!("{plan:?}"), async move |world| {
        let cluster = Cluster::start(&world, plan);
        wait_for_first_election(&cluster).await;

        // The shards are listed only when all nodes answer.
        cluster.inject(Fault::Paused { node: 3 });
        pause(500..1_000).await;

        // A drained node starts no election.
        cluster.call(2, &DrainRequest { drained: true }).await.expect("node 2 is drained");
        cluster.inject(Fault::Paused { node: 2 });
        pause(5_000..6_000).await;

        // Node 2 returns first.
        cluster.heal_all();
        cluster.inject(Fault::Paused { node: 3 });
        pause(3_000..4_000).await;

        cluster.heal_all();
        cluster.call(2, &DrainRequest { drained: false }).await.expect("node 2 is undrained");
        cluster.check_recovery().await;
        Summary::default()
    })
}

/// Polls often, because the shards are listed a few milliseconds after this election.
async fn wait_for_first_election(cluster: &Cluster) {
    for _ in 0..5_000 {
        if cluster.status().await.replicas(DIRECTORY).any(|(_, replica)| replica.term > 0) {
            return;
        }
        sleep(Duration::from_millis(1)).await;
    }
    panic!("the directory starts no election");
}

#[test]
fn a_new_cluster_forms_although_its_first_leader_was_cut_off() {
    assert_holds(3, cut_off_the_first_leader);
}

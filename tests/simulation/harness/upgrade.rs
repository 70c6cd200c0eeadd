//! A rolling upgrade that is under way while the faults happen. Most nodes have the new release
//! from the beginning, and each other one gets it with its next start.
//!
//! No shard may use the new feature level while any node has the old release ("early upgrade"), and
//! afterwards all must ("progress"). Then no node with the old release may join ("outdated node").

use std::rc::Rc;
use std::time::Duration;

use tercet_admin::placement::{DIRECTORY, MembershipChange};
use tercet_machine::FeatureLevel;

use super::cluster::Cluster;
use super::nemesis::Fault;
use super::node::{Node, Stop};
use super::operator::{change_members, outcome};
use super::plan::{Change, ClusterPlan};
use super::seeds::assert_holds;
use super::server::Server;
use super::world::{Phase, Report, Summary, pause, run_world};

const OLD: FeatureLevel = FeatureLevel::LATEST;
const NEW: FeatureLevel = FeatureLevel(OLD.0 + 1);

/// The feature level of the release with which a node starts now.
pub(super) fn next_release(plan: &ClusterPlan, node: &Node) -> FeatureLevel {
    if plan.has(Change::OutdatedNode) && plan.joining_node() != Some(node.id) {
        return NEW;
    }
    if !plan.has(Change::Upgrade) {
        return OLD;
    }
    // Node 1 is in the directory from the beginning, so the level does not rise before all have
    // joined.
    let begins_old = node.id == 1 || (node.id <= plan.replicas && rand::random_bool(0.3));
    if begins_old && node.release.get().is_none() { OLD } else { NEW }
}

/// Watches the levels, and finishes the upgrade when the faults are healed.
pub(super) async fn run(cluster: Rc<Cluster>) {
    while cluster.world.phase() != Phase::Healed {
        check_levels(&cluster).await;
        pause(1_000..3_000).await;
    }
    while let Some(node) = old_node(&cluster) {
        check_levels(&cluster).await;
        cluster.world.log(format!("upgrade node {}", node.id));
        node.stop(Stop::Terminate);
        pause(2_000..4_000).await;
    }
    let is_upgraded = async || shards_at(&cluster, OLD).await.is_empty().then_some(());
    if cluster.world.wait_for(is_upgraded).await.is_none() {
        let shards = shards_at(&cluster, OLD).await;
        cluster.world.report(format!("progress: the shards {shards:?} keep the old feature level"));
    }
}

/// Tries to add a node with the old release to an upgraded cluster, while it is down and while it
/// runs.
fn add_outdated_node(seed: u64) -> Report {
    const NODE: u64 = 4;
    let changes = vec![Change::NodeAddition, Change::OutdatedNode];
    let plan = ClusterPlan {
        nodes: NODE,
        changes,
        ..ClusterPlan::quiet(Server::Queue, 1, Duration::ZERO)
    };
    run_world(seed, format!("{plan:?}"), async move |world| {
        let cluster = Cluster::start(&world, plan);
        cluster.inject(Fault::Down { nodes: vec![NODE], stop: Stop::Kill });
        let is_upgraded =
            async || shards_at(&cluster, NEW).await.contains(&DIRECTORY).then_some(());
        world.wait_for(is_upgraded).await.expect("the level rises");
        for state in ["is down", "runs"] {
            pause(4_000..6_000).await;
            let (leader, _) = cluster.status().await.leader(DIRECTORY).expect("a leader");
            let addition = MembershipChange::Add(&NODE.to_string());
            let result = change_members(&cluster, leader, DIRECTORY, addition).await;
            if !outcome(&result).contains("release") {
                world.report(format!(
                    "outdated node: add it while it {state}: {}",
                    outcome(&result)
                ));
                break;
            }
            cluster.heal_all();
        }
        Summary::default()
    })
}

fn old_node(cluster: &Cluster) -> Option<&Node> {
    let mut nodes = cluster.members().into_iter().map(|node| cluster.node(node));
    nodes.find(|node| node.release.get() == Some(OLD))
}

async fn check_levels(cluster: &Cluster) {
    let upgraded = shards_at(cluster, NEW).await;
    if let Some(Node { id, .. }) = old_node(cluster).filter(|_| !upgraded.is_empty()) {
        cluster
            .world
            .report(format!("early upgrade: of the shards {upgraded:?}, before node {id}"));
    }
}

/// The shards that have a replica at this level.
async fn shards_at(cluster: &Cluster, level: FeatureLevel) -> Vec<u32> {
    let status = cluster.status().await;
    let shards = cluster.plan.shards();
    shards
        .filter(|shard| status.replicas(*shard).any(|(_, it)| it.feature_level == level.0))
        .collect()
}

#[test]
fn a_node_with_the_old_release_cannot_join_after_the_upgrade() {
    assert_holds(1, add_outdated_node);
}

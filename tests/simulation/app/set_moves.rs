//! Moves a set to three other nodes with the steps of `redpacket-app set move`, and rests after
//! each step, as if the command were interrupted. A phone writes to both shards of the set all the
//! time.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use redpacket_packets::SetId;
use tercet_admin::placement::{Placement, ReplicaMove};
use tokio::time::{Instant, sleep};

use super::packet_workload::{phone_client, register};
use super::plan::Plan;
use super::run::run_plan;
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::Fault;
use crate::harness::operator::change_members;
use crate::harness::server::node_id;
use crate::harness::world::Report;

const SET: SetId = SetId(0);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// Longer than [`MAX_PAUSE`], so that a set that serves only after the next step is noticed.
const INTERRUPTION: Duration = Duration::from_millis(2_500);
const MAX_STEPS: usize = 24;
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// Changes the order of a plan.
type Reordering = fn(&mut [ReplicaMove]);

async fn placement(cluster: &Cluster) -> Placement {
    Placement::from_statuses(cluster.status().await.responding())
}

/// Plans anew before each step, as a repeated command does, and rests after it. Returns whether the
/// move has ended.
async fn move_set(cluster: &Cluster, reorder: Reordering, rest: Duration) -> bool {
    let old = placement(cluster).await.shards[&SET.ledger_shard().0].voters.clone();
    let names = cluster.plan.node_ids().map(|node| cluster.plan.server.name(node));
    let new: BTreeSet<String> = names.filter(|name| !old.contains(name)).collect();
    for _ in 0..MAX_STEPS {
        let placement = placement(cluster).await;
        let mut moves = placement.move_unit(SET.0.into(), &new);
        reorder(&mut moves);
        let Some(next) = moves.first() else { return true };
        let members = &placement.shards[&next.shard];
        let change = next.next_change(members).expect("a planned move has a step");
        cluster.world.log(format!("shard {}: {change:?}", next.shard));
        // A step that fails is planned again.
        let _ = change_members(cluster, node_id(&members.leader), next.shard, change).await;
        sleep(rest).await;
        check_health(cluster).await;
    }
    false
}

/// Reports what health and the load balancer's check say.
async fn check_health(cluster: &Cluster) {
    let checks = join_all(cluster.plan.node_ids().map(|node| cluster.check_ready(node))).await;
    let mut reasons = cluster.status().await.health().reason_lines();
    reasons.extend(checks.into_iter().filter_map(Result::err));
    for reason in reasons {
        cluster.world.report(format!("health: {reason}"));
    }
}

/// Reports each long pause between two writes. It never ends.
async fn watch_pauses(cluster: &Cluster) {
    let client = phone_client(cluster.members()).with_timeout(MAX_PAUSE);
    let user = redpacket_packets::UserId(SET.id(0x77_0000));
    let session = register(&client, user).await.expect("a registration without faults");
    let mut last_write = Instant::now();
    for node in 0..usize::MAX {
        let client = client.starting_at(node);
        let id = SET.id(u128::from(cluster.world.next_number()) << 8).to_be_bytes();
        let writes = async {
            client.set_pay_password(&session, "739154", "739154").await?;
            client.create_chat(&session, id, "moving").await?;
            client.leave_chat(&session, id).await
        };
        let written = writes.await;
        let pause = last_write.elapsed();
        if pause > MAX_PAUSE {
            cluster.world.log(format!("the pause ends at node {node}: {written:?}"));
            cluster.world.report(format!("pause: the set has not served for {pause:?}"));
        }
        if written.is_ok() || pause > MAX_PAUSE {
            last_write = Instant::now();
        }
        sleep(WRITE_INTERVAL).await;
    }
}

fn run_on_six_nodes(nemesis: impl AsyncFnOnce(&Cluster) + Send + 'static) -> Report {
    let mut plan = Plan::quiet(1);
    plan.app.nodes = 6;
    run_plan(plan, || (), nemesis)
}

#[test]
fn a_set_serves_wherever_its_move_is_interrupted() {
    let report = run_on_six_nodes(async |cluster| {
        tokio::select! {
            biased;
            has_ended = move_set(cluster, |_| (), INTERRUPTION) => assert!(has_ended),
            () = watch_pauses(cluster) => {}
        }
    });
    assert!(report.violations.is_empty(), "{report}");
}

/// The planted bug: the whole ledger moves first. The last node with both shards does not hand
/// over. When it dies, both shards have a majority, and still nobody serves the set.
#[test]
fn health_names_a_set_that_nobody_serves() {
    let report = run_on_six_nodes(async |cluster| {
        let ledger_first: Reordering = |moves| moves.sort_by_key(|it| it.shard);
        assert!(!move_set(cluster, ledger_first, Duration::from_millis(500)).await);
        let (last, _) = cluster.status().await.leader(SET.ledger_shard().0).expect("a leader");
        cluster.inject(Fault::Unplugged { nodes: vec![last] });
        sleep(Duration::from_secs(4)).await;
        check_health(cluster).await;
        cluster.heal_all();
    });
    let is_named =
        report.violations.iter().any(|it| it.starts_with("health: set 0: no running node"));
    assert!(is_named, "{report}");
}

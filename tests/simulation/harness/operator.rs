//! An operator who changes a cluster while it has faults.

use std::rc::Rc;
use std::time::Duration;

use futures::future::join;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{random, random_range};
use tercet_admin::placement::{DIRECTORY, MembershipChange, ReplicaMove, ShardMembers};
use tercet_proto::admin::v1::{
    AcceptTimeRequest, AddMemberRequest, DrainRequest, PromoteMemberRequest, RemoveMemberRequest,
    StatusRequest, TransferLeaderRequest,
};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tonic::Status;

use super::cluster::{Cluster, Joining};
use super::plan::Change;
use super::server::node_id;
use super::upgrade;
use super::world::{Phase, pause};

const STEP_INTERVAL: Duration = Duration::from_millis(200);
const SLOW_COPY_TIME: Duration = Duration::from_secs(2);

/// Starts the changes of the cluster's plan. Returns the tasks that end when they are made.
pub(crate) fn start(cluster: &Rc<Cluster>) -> Vec<JoinHandle<()>> {
    let clients = &cluster.world.clients;
    clients.run(accept_time(Rc::clone(cluster)));
    let addition =
        cluster.plan.joining_node().map(|it| clients.run(add_node(Rc::clone(cluster), it)));
    let upgrade =
        cluster.plan.has(Change::Upgrade).then(|| clients.run(upgrade::run(Rc::clone(cluster))));
    addition
        .into_iter()
        .chain(upgrade)
        .chain([clients.run(change_shards(Rc::clone(cluster)))])
        .collect()
}

/// The result of a call, for the report.
pub(crate) fn outcome<T>(result: &Result<T, Status>) -> &str {
    result.as_ref().map_or_else(Status::message, |_| "done")
}

/// Makes changes until the faults are frozen.
async fn change_shards(cluster: Rc<Cluster>) {
    let changes = [Change::ReplicaMoves, Change::LeaderTransfers];
    loop {
        pause(300..3_000).await;
        let change =
            changes.into_iter().filter(|it| cluster.plan.has(*it)).choose(&mut rand::rng());
        match change.filter(|_| cluster.world.phase() == Phase::Faults) {
            Some(Change::ReplicaMoves) => move_unit(&cluster).await,
            Some(_) if rand::random_ratio(1, 3) => drain(&cluster).await,
            Some(_) => transfer_leader(&cluster).await,
            None => return,
        };
    }
}

/// Accepts the time whenever health asks for it, once the clocks are right again. Health must not
/// ask unless a node has started with a wrong one.
async fn accept_time(cluster: Rc<Cluster>) {
    cluster.world.reach(Phase::Healed).await;
    while cluster.may_have_time_jumps() {
        let reasons = cluster.status().await.health().reason_lines();
        if reasons.iter().any(|reason| reason.contains("accept-time")) {
            let result = cluster.call(cluster.random_member(), &AcceptTimeRequest {}).await;
            cluster.world.log(format!("accept the time: {}", outcome(&result)));
        }
        sleep(Duration::from_secs(3)).await;
    }
}

/// Adds a node to the directory, as `tercet node add` does once the node tells its status, and
/// waits until it is ready.
pub(super) async fn add_node(cluster: Rc<Cluster>, node: u64) {
    let name = cluster.plan.server.name(node);
    pause(0..3_000).await;
    while cluster.call(node, &StatusRequest {}).await.is_err() {
        sleep(STEP_INTERVAL).await;
    }
    cluster.world.log(format!("add node {name}"));
    cluster.joining.set(Joining::Requested);
    loop {
        if let Some((leader, _)) = cluster.status().await.leader(DIRECTORY)
            && change_members(&cluster, leader, DIRECTORY, MembershipChange::Add(&name))
                .await
                .is_ok()
        {
            break;
        }
        sleep(STEP_INTERVAL).await;
    }
    while cluster.check_ready(node).await.is_err() {
        sleep(STEP_INTERVAL).await;
    }
    cluster.world.log(format!("node {name} has joined"));
    cluster.joining.set(Joining::Done);
}

/// This and the other changes return `None` if they are not possible now.
async fn transfer_leader(cluster: &Cluster) -> Option<()> {
    let shard = random_range(cluster.plan.shards());
    let (leader, _) = cluster.status().await.leader(shard)?;
    // A node that is named may lag, or be down.
    let to =
        if random() { cluster.plan.server.name(cluster.random_member()) } else { String::new() };
    let result = cluster.call(leader, &TransferLeaderRequest { shard, to }).await;
    cluster.world.log(format!("transfer shard {shard} away from {leader}: {}", outcome(&result)));
    Some(())
}

/// Drains node 2, or ends that. It is always the same node, because the command refuses to drain a
/// majority.
async fn drain(cluster: &Cluster) -> Option<()> {
    let drained = !cluster.call(2, &StatusRequest {}).await.ok()?.drained;
    let result = cluster.call(2, &DrainRequest { drained }).await;
    cluster.world.log(format!("set node 2 to drained = {drained}: {}", outcome(&result)));
    Some(())
}

/// Moves a replica of each shard of a unit. A slow target is the most interesting one.
async fn move_unit(cluster: &Cluster) -> Option<()> {
    let shards = cluster.plan.shards_of(random_range(1..=cluster.plan.units));
    let status = cluster.status().await;
    let (_, leader) = status.leader(*shards.start())?;
    let voters = ShardMembers::from_status(leader).voters;
    let voters: Vec<u64> = voters.iter().map(|name| node_id(name)).collect();
    let mut others = cluster.members();
    others.retain(|node| !voters.contains(node));
    let to = *others.choose(&mut rand::rng())?;
    let from = *voters.choose(&mut rand::rng())?;
    let moves = async {
        for shard in shards {
            move_replica(cluster, shard, from, to).await;
        }
    };
    if random() && cluster.world.phase() == Phase::Faults {
        join(cluster.throttle(to, SLOW_COPY_TIME), moves).await;
    } else {
        moves.await;
    }
    Some(())
}

/// Moves a replica with the steps of `tercet shard move`. It rests while the faults are frozen.
///
/// Invariant: the old replica goes only when the new one has all that was committed at the start.
async fn move_replica(cluster: &Cluster, shard: u32, from: u64, to: u64) {
    let world = &cluster.world;
    let server = cluster.plan.server;
    let steps = ReplicaMove { shard, add: Some(server.name(to)), remove: Some(server.name(from)) };
    world.log(format!("move shard {shard} from node {from} to node {to}"));
    let mut committed_at_start = None;
    loop {
        if world.phase() == Phase::Frozen {
            world.reach(Phase::Healed).await;
        }
        let status = cluster.status().await;
        if let Some((node, leader)) = status.leader(shard) {
            let committed = *committed_at_start.get_or_insert(leader.committed_index);
            let members = ShardMembers::from_status(leader);
            let has_both = [from, to].iter().all(|it| members.voters.contains(&server.name(*it)));
            if has_both && members.voters.len() as u64 <= cluster.plan.replicas {
                return world.log(format!("a replacement has overtaken the move of shard {shard}"));
            }
            let Some(change) = steps.next_change(&members) else {
                let new = status.replicas(shard).find(|(node, _)| *node == to);
                if let Some((_, new)) = new.filter(|(_, new)| new.last_index < committed) {
                    world.report(format!(
                        "promotion: shard {shard} has moved to node {to}, which has {} of \
                         {committed} entries",
                        new.last_index
                    ));
                }
                return world.log(format!("shard {shard} has moved"));
            };
            // A step that fails is tried again.
            let _ = change_members(cluster, node, shard, change).await;
        }
        sleep(STEP_INTERVAL).await;
    }
}

pub(crate) async fn change_members(
    cluster: &Cluster,
    leader: u64,
    shard: u32,
    change: MembershipChange<'_>,
) -> Result<(), Status> {
    match change {
        MembershipChange::Add(node) => {
            let grpc = cluster.plan.server.grpc_address(node_id(node)).to_string();
            cluster.call(leader, &AddMemberRequest { shard, node: node.to_owned(), grpc }).await?;
        }
        MembershipChange::Promote(node) => {
            cluster.call(leader, &PromoteMemberRequest { shard, node: node.to_owned() }).await?;
        }
        MembershipChange::TransferLeader => {
            cluster.call(leader, &TransferLeaderRequest { shard, to: String::new() }).await?;
        }
        MembershipChange::Remove(node) => {
            let request =
                RemoveMemberRequest { shard, node: node.to_owned(), ..Default::default() };
            cluster.call(leader, &request).await?;
        }
    }
    Ok(())
}

//! An operator who changes the cluster while it has faults.

use std::rc::Rc;
use std::time::Duration;

use rand::random_range;
use rand::seq::IteratorRandom as _;
use tercet_admin::placement::{MembershipChange, ReplicaMove, ShardMembers};
use tercet_proto::admin::v1::{
    AcceptTimeRequest, AddMemberRequest, PromoteMemberRequest, RemoveMemberRequest,
    TransferLeaderRequest,
};
use tercet_proto::queue::v1::MigrateQueueRequest;
use tokio::time::sleep;
use tonic::Status;

use super::admin::{ClusterStatus, call};
use super::cluster::grpc_address;
use super::plan::Feature;
use super::queues::Queue;
use super::run::{Phase, Run};

const STEP_INTERVAL: Duration = Duration::from_millis(200);

/// Makes changes until the faults are frozen.
pub(crate) async fn operate(run: Rc<Run>) {
    let changes = [Feature::Migrations, Feature::ReplicaMoves, Feature::LeaderTransfers];
    loop {
        sleep(Duration::from_millis(random_range(300..3_000))).await;
        let change = changes.into_iter().filter(|it| run.plan.has(*it)).choose(&mut rand::rng());
        match change.filter(|_| run.phase() == Phase::Faults) {
            Some(Feature::Migrations) => migrate_queue(&run).await,
            Some(Feature::ReplicaMoves) => move_replica(&run).await,
            Some(_) => transfer_leader(&run).await,
            None => return,
        };
    }
}

/// Accepts the time whenever health asks for it, once the clocks are right again. Health must not ask
/// unless a node has started with a wrong one.
pub(crate) async fn accept_time(run: Rc<Run>) {
    while run.history.borrow().may_have_time_jumps {
        let reasons = ClusterStatus::read(&run.plan).await.health().reasons;
        if reasons.iter().any(|reason| reason.contains("accept-time")) {
            let result = call(random_range(1..=run.plan.nodes), &AcceptTimeRequest {}).await;
            run.log(format!("accept the time: {}", outcome(&result)));
        }
        sleep(Duration::from_secs(3)).await;
    }
}

fn outcome<T>(result: &Result<T, Status>) -> &str {
    result.as_ref().map_or_else(Status::message, |_| "done")
}

/// This and the other changes return `None` if they are not possible now.
async fn migrate_queue(run: &Run) -> Option<()> {
    let queue = Queue::of(&run.plan).choose(&mut rand::rng())?.name();
    let shard = random_range(1..=run.plan.shards);
    let request = MigrateQueueRequest { request: None, queue: queue.to_owned(), shard };
    let result = call(random_range(1..=run.plan.nodes), &request).await;
    run.log(format!("migrate {queue} to shard {shard}: {}", outcome(&result)));
    Some(())
}

async fn transfer_leader(run: &Run) -> Option<()> {
    let shard = random_range(0..=run.plan.shards);
    let (leader, _) = ClusterStatus::read(&run.plan).await.leader(shard)?;
    let result = call(leader, &TransferLeaderRequest { shard, to: String::new() }).await;
    run.log(format!("transfer shard {shard} away from node {leader}: {}", outcome(&result)));
    Some(())
}

/// Moves a replica with the steps of `tercet shard move`.
///
/// Invariant: the old replica goes only when the new one has all that was committed at the start.
async fn move_replica(run: &Run) -> Option<()> {
    let shard = random_range(1..=run.plan.shards);
    let status = ClusterStatus::read(&run.plan).await;
    let (_, leader) = status.leader(shard)?;
    let committed = leader.committed_index;
    let voters = ShardMembers::from_status(leader).voters;
    let others = run.plan.node_ids().filter(|node| !voters.contains(&node.to_string()));
    let to = others.choose(&mut rand::rng())?;
    let from = voters.into_iter().choose(&mut rand::rng())?;
    run.log(format!("move shard {shard} from node {from} to node {to}"));
    let replica_move = ReplicaMove { shard, add: Some(to.to_string()), remove: Some(from) };
    while run.phase() == Phase::Faults {
        let status = ClusterStatus::read(&run.plan).await;
        if let Some((node, leader)) = status.leader(shard) {
            let Some(change) = replica_move.next_change(&ShardMembers::from_status(leader)) else {
                let (_, new) = status.replicas(shard).find(|(node, _)| *node == to)?;
                if new.last_index < committed {
                    run.report(format!(
                        "promotion: shard {shard} has moved to node {to}, which has {} of \
                         {committed} entries",
                        new.last_index
                    ));
                }
                run.log(format!("shard {shard} has moved"));
                return Some(());
            };
            // A step that fails is tried again.
            let _ = change_members(node, shard, change).await;
        }
        sleep(STEP_INTERVAL).await;
    }
    None
}

async fn change_members(
    leader: u64,
    shard: u32,
    change: MembershipChange<'_>,
) -> Result<(), Status> {
    match change {
        MembershipChange::Add(node) => {
            let grpc = grpc_address(node.parse().expect("a node id")).to_string();
            call(leader, &AddMemberRequest { shard, node: node.to_owned(), grpc }).await?;
        }
        MembershipChange::Promote(node) => {
            call(leader, &PromoteMemberRequest { shard, node: node.to_owned() }).await?;
        }
        MembershipChange::TransferLeader => {
            call(leader, &TransferLeaderRequest { shard, to: String::new() }).await?;
        }
        MembershipChange::Remove(node) => {
            let node = node.to_owned();
            call(leader, &RemoveMemberRequest { shard, node, keep_as_learner: false }).await?;
        }
    }
    Ok(())
}

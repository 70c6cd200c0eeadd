//! Recovery from the loss of a majority: a shard continues from one running replica, accepts new
//! members, and never exchanges entries with the lost nodes.

use std::collections::BTreeSet;

use tercet_machine::{BodyRef, RequestId, ShardId};
use tercet_replica::{EmptyShard, MemberChange, MemberError, ProposeError, RaftGroup, StartError};
use tercet_wait::Wait;

use crate::loopback::{DEADLINE, LoopbackCluster, body, wait_for, write};
use crate::register::{
    Command, RESUMED_KEY, Register, decode_number, delivery_count_key, write_count_key,
};

const FIRST: ShardId = ShardId(1);
const SECOND: ShardId = ShardId(2);
const SURVIVOR: u64 = 3;
const WRITES: u64 = 40;

/// Three nodes with data, of which only the survivor runs.
async fn cluster_after_majority_loss() -> LoopbackCluster {
    let mut cluster = LoopbackCluster::start(2).await;
    for number in 1..=WRITES {
        let command = Command::Write { client: 1, number, body: body(number) };
        cluster.propose(FIRST, &command).await.expect("the proposal is applied");
        if number == WRITES / 2 {
            // Half of the writes are in flushed rows, the rest only in the log.
            cluster.nodes[&SURVIVOR].replica.flush(FIRST, 5).await.expect("rows are flushed");
        }
    }
    cluster.propose(SECOND, &write(2, 1)).await.expect("the proposal is applied");
    for id in [FIRST, SECOND] {
        cluster.converge(id).await;
    }
    for node in [1, 2] {
        cluster.stop(node).await;
    }
    cluster
}

/// Recovers a shard, which is then read-only.
async fn recover(cluster: &LoopbackCluster, id: ShardId) -> RaftGroup<Register> {
    let recovered =
        cluster.nodes[&SURVIVOR].replica.recover_shard(id, [1, 2].into(), EmptyShard::Refuse);
    recovered.await.expect("the shard is recovered");
    leading(cluster, id).await
}

async fn leading(cluster: &LoopbackCluster, id: ShardId) -> RaftGroup<Register> {
    let shard = cluster.shard(SURVIVOR, id).clone();
    wait_for("the node is the leader", || shard.is_leader().then_some(())).await;
    shard
}

async fn unlock(cluster: &LoopbackCluster, id: ShardId) {
    cluster.nodes[&SURVIVOR].replica.unlock(id).await.expect("the shard is unlocked");
}

async fn propose(shard: &RaftGroup<Register>, command: &Command) -> Result<(), ProposeError> {
    shard.propose_via_leader(RequestId::NONE, command, DEADLINE).await.map(|_| ())
}

fn number_at(shard: &RaftGroup<Register>, key: &[u8]) -> u64 {
    let number = shard.read_stale(|view| view.rows.get(key).map(|row| decode_number(row.as_ref())));
    number.expect("the replica is readable").expect("the row is readable")
}

/// How often the write `number` of `client` was applied on this replica.
fn apply_count(shard: &RaftGroup<Register>, client: u32, number: u64) -> u64 {
    number_at(shard, &write_count_key(client, number))
}

async fn change_members(cluster: &LoopbackCluster, id: ShardId, change: MemberChange) {
    let wait = Wait::up_to(DEADLINE);
    while let Err(error) = cluster.nodes[&SURVIVOR].replica.change_member(id, change.clone()).await
    {
        wait.sleep(format!("{change:?}: {error}")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shard_with_a_majority_is_not_recovered() {
    let cluster = LoopbackCluster::start(1).await;
    cluster.propose(FIRST, &write(1, 1)).await.expect("the proposal is applied");
    cluster.converge(FIRST).await;
    let replica = &cluster.nodes[&SURVIVOR].replica;
    for lost in [BTreeSet::new(), [SURVIVOR, 1].into()] {
        let refused = replica.recover_shard(FIRST, lost, EmptyShard::Refuse).await;
        assert!(matches!(refused, Err(MemberError::Invalid(_))), "{refused:?}");
    }
    cluster.propose(FIRST, &write(1, 2)).await.expect("the shard still works");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_recovery_gives_up_no_node() {
    let cluster = LoopbackCluster::start(1).await;
    cluster.propose(FIRST, &write(1, 1)).await.expect("the proposal is applied");
    cluster.converge(FIRST).await;

    let replica = &cluster.nodes[&SURVIVOR].replica;
    let refused = replica.recover_shard(FIRST, [1].into(), EmptyShard::Refuse).await;
    assert!(matches!(refused, Err(MemberError::Invalid(_))), "{refused:?}");
    assert_eq!(replica.given_up_nodes(), BTreeSet::new());
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovered_shard_keeps_its_data_and_accepts_new_members() {
    let mut cluster = cluster_after_majority_loss().await;
    let (first, second) = (recover(&cluster, FIRST).await, recover(&cluster, SECOND).await);
    unlock(&cluster, FIRST).await;
    assert_eq!(first.status().members.len(), 1);
    assert!(number_at(&first, &RESUMED_KEY) > WRITES, "the machine has learnt of the recovery");
    for number in 1..=WRITES {
        assert_eq!(apply_count(&first, 1, number), 1, "write {number}");
        let stored = first.read_stale(|view| view.rows.body(BodyRef(number)));
        assert_eq!(stored, Ok(Ok(Some(body(number)))), "body {number}");
    }
    propose(&first, &Command::Post { target: SECOND, number: 7 }).await.expect("it is posted");

    let refused = propose(&second, &write(2, 2)).await.expect_err("the shard is read-only");
    assert!(
        matches!(&refused, ProposeError::NotApplied(reason) if reason.contains("read-only")),
        "{refused}"
    );
    drop((first, second));
    cluster.stop(SURVIVOR).await;
    cluster.restart(SURVIVOR).await.expect("the node restarts");
    let (first, second) = (leading(&cluster, FIRST).await, leading(&cluster, SECOND).await);
    assert_eq!(second.read(|_| ()).await, Ok(()), "reads still work");
    assert!(second.status().recovery.is_read_only, "read-only mode survives a restart");
    assert_eq!(apply_count(&second, 2, 2), 0);
    unlock(&cluster, SECOND).await;
    propose(&second, &write(2, 2)).await.expect("the shard accepts writes again");
    let is_delivered = || (number_at(&second, &delivery_count_key(FIRST, 7)) == 1).then_some(());
    wait_for("the record is delivered", is_delivered).await;

    cluster.start_spare(4).await;
    for shard in [&first, &second] {
        let add = MemberChange::Add { node: 4, address: cluster.address(4) };
        change_members(&cluster, shard.id(), add).await;
        change_members(&cluster, shard.id(), MemberChange::Promote { node: 4 }).await;
        cluster.converge(shard.id()).await;
        assert_eq!(shard.status().voters, [SURVIVOR, 4]);
    }
    drop((first, second));
    for node in [4, SURVIVOR] {
        cluster.stop(node).await;
        cluster.restart(node).await.expect("the node restarts");
    }
    for id in [FIRST, SECOND] {
        // Of two voters each is needed, so the leader had no majority during the restart.
        let read = cluster.shard(SURVIVOR, id).read_via_leader(DEADLINE, |_| ()).await;
        read.expect("the leader has a majority again");
        cluster.propose(id, &write(5, 1)).await.expect("the shard stays writable");
        cluster.converge(id).await;
    }
    cluster.stop_all().await;
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_lost_members_are_rejected_and_change_nothing() {
    let mut cluster = cluster_after_majority_loss().await;
    drop(recover(&cluster, FIRST).await);
    unlock(&cluster, FIRST).await;
    let refused = cluster.restart(1).await.expect_err("the node was given up");
    assert!(matches!(refused, StartError::GivenUp { .. }), "{refused}");
    cluster.stop(SURVIVOR).await;

    // While the recovered node is down, the lost nodes form a majority of their own.
    for node in [1, 2] {
        cluster.restart(node).await.expect("no running node rejects it");
    }
    let old_shard = cluster.shard(1, FIRST).clone();
    for number in 1..=WRITES {
        propose(&old_shard, &write(4, number)).await.expect("two of three are a majority");
    }
    cluster.restart(SURVIVOR).await.expect("the recovered node ignores the lost ones");
    let shard = leading(&cluster, FIRST).await;
    for number in 1..=WRITES {
        propose(&shard, &write(3, number)).await.expect("the shard accepts writes");
    }
    assert_eq!((apply_count(&shard, 3, WRITES), apply_count(&shard, 4, 1)), (1, 0));
    assert!(shard.is_leader() && shard.status().members.len() == 1, "{:?}", shard.status());
    drop((shard, old_shard));
    cluster.stop_all().await;
}

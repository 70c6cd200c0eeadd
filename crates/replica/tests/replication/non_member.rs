//! In a cluster with a directory, a node has nothing of a shard of which it is not a member. It
//! reaches the leader on demand, and can join, leave and rejoin.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tercet_machine::{RequestId, ShardId};
use tercet_replica::{
    EmptyShard, ErrorClass, Leader, LeaderMessage, LeaderRequest, MemberChange, MemberError,
    NoResponse, RaftGroup, RaftNode, Retries,
};
use tercet_wait::{Wait, lazy};
use tokio::time::sleep;

use crate::loopback::{CALLS, DEADLINE, LoopbackCluster, wait_for, write};
use crate::register::{Command, Register, decode_number, delivery_count_key};

const SHARD: ShardId = ShardId(1);

fn replica(cluster: &LoopbackCluster, node: u64, id: ShardId) -> Option<RaftGroup<Register>> {
    cluster.nodes.get(&node)?.hosted.as_ref()?.borrow().get(&id).cloned()
}

async fn leader(cluster: &LoopbackCluster, id: ShardId) -> u64 {
    let leads = |node: &u64| replica(cluster, *node, id).is_some_and(|shard| shard.is_leader());
    wait_for("the shard has a leader", || cluster.nodes.keys().copied().find(leads)).await
}

/// The nodes that have files of a shard.
fn holders(cluster: &LoopbackCluster, id: ShardId) -> BTreeSet<u64> {
    let has_files = |node: &u64| cluster.data_dir(*node).join(format!("shard-{}", id.0)).exists();
    cluster.nodes.keys().copied().filter(has_files).collect()
}

/// Proposes at `node`, and returns the number of commands that the shard has applied.
async fn propose(cluster: &LoopbackCluster, node: u64, id: ShardId, command: &Command) -> u64 {
    let replica = &cluster.nodes[&node].replica;
    let reply = replica.propose_in::<Register>(id, RequestId::NONE, command, DEADLINE).await;
    reply.expect("the leader applies it").total
}

/// A request that changes nothing, and does not time out during a test.
struct Probe;

impl LeaderRequest for Probe {
    type Reply = ();
    type Error = NoResponse;

    fn message(&self, _: Duration) -> LeaderMessage {
        let level = tercet_machine::FeatureLevel::FIRST;
        LeaderMessage::forwarded_call(level, Bytes::new(), 10 * DEADLINE, Duration::ZERO)
    }

    fn decode_response(&self, _: &Leader, _: Bytes) -> Result<(), NoResponse> {
        Ok(())
    }

    fn error_for(&self, reason: NoResponse) -> NoResponse {
        reason
    }

    fn classify(_: &NoResponse) -> ErrorClass {
        ErrorClass::Final
    }

    fn is_repeatable(&self) -> bool {
        false
    }
}

/// Makes one attempt at the leader that `caller` remembers.
async fn probe(caller: &RaftNode) -> Result<(), NoResponse> {
    caller.ask_leader(SHARD, &mut Probe, &mut Retries::none()).await
}

/// Retries the change on the current leader until it succeeds.
async fn change_members(cluster: &LoopbackCluster, change: MemberChange) {
    let wait = Wait::up_to(DEADLINE);
    loop {
        let node = &cluster.nodes[&leader(cluster, SHARD).await];
        let Err(error) = node.replica.change_member(SHARD, change.clone()).await else { return };
        if matches!(error, MemberError::IsLeader { .. }) {
            // This fails if the transfer of the last round has just ended.
            let _ = node.replica.transfer_leader(SHARD, None).await;
        }
        wait.sleep(format!("{change:?}: {error}")).await;
    }
}

async fn move_replica(cluster: &LoopbackCluster, from: u64, to: u64) {
    change_members(cluster, MemberChange::Add { node: to, address: cluster.address(to) }).await;
    change_members(cluster, MemberChange::Promote { node: to }).await;
    change_members(cluster, MemberChange::Remove { node: from }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_is_not_abandoned_while_a_survivor_is_silent() {
    let mut cluster = LoopbackCluster::start_with_directory(4, 1).await;
    let has_members = || Some(holders(&cluster, SHARD)).filter(|nodes| nodes.len() == 3);
    let mut lost = wait_for("the shard has its members", has_members).await;
    let outsider = (1..=4).find(|node| !lost.contains(node)).expect("a non-member");
    propose(&cluster, outsider, SHARD, &write(1, 1)).await;
    for node in &lost {
        cluster.stop(*node).await;
    }
    let survivor = lost.pop_first().expect("a member");

    let node = &cluster.nodes[&outsider].replica;
    let abandoned = node.recover_shard(SHARD, lost, EmptyShard::Abandon).await;
    let error = abandoned.expect_err("the silent node has the data").to_string();
    assert!(error.contains(&format!("node {survivor} does not answer")), "{error}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn units_are_placed_in_zones_and_reach_each_other() {
    let cluster = LoopbackCluster::start_with_directory(6, 2).await;
    let directory = cluster.shard(6, ShardId::DIRECTORY).status();
    assert_eq!((directory.members.len(), directory.voters.len()), (6, 5));
    let [first, second] = [1, 3].map(|id| holders(&cluster, ShardId(id)));
    assert!(first.is_disjoint(&second), "{first:?} {second:?}");
    for (id, members) in [(2, &first), (4, &second)] {
        assert_eq!(holders(&cluster, ShardId(id)), *members);
        assert_eq!(members.iter().map(|node| node.div_ceil(2)).collect::<Vec<_>>(), [1, 2, 3]);
    }

    // Any node adds a unit, and only once.
    for (node, shard, members, is_accepted) in [
        (6, 5, &[6, 1, 3][..], true),
        (2, 5, &[6, 1, 3], true),
        (2, 5, &[6, 2, 3], false),
        (2, 6, &[6, 1, 3], false),
        (2, 7, &[6, 1, 9], false),
        (2, 7, &[6, 1, 1], false),
        (2, 9, &[6, 1, 3], false),
    ] {
        let added = cluster.nodes[&node].replica.add_shards(ShardId(shard), members).await;
        assert_eq!(added.is_ok(), is_accepted, "shard {shard} on {members:?}: {added:?}");
    }
    for node in 1..=6 {
        assert_eq!(propose(&cluster, node, ShardId(6), &write(1, node)).await, node);
    }
    assert_eq!(holders(&cluster, ShardId(6)), [1, 3, 6].into());
    assert_eq!(cluster.nodes[&2].replica.shard_count(), 6);
    assert_eq!(cluster.nodes[&2].replica.topology().zones.len(), 6);

    let target = ShardId(3);
    propose(&cluster, 1, SHARD, &Command::Post { target, number: 7 }).await;
    let target = replica(&cluster, leader(&cluster, target).await, target).expect("it is open");
    let key = delivery_count_key(SHARD, 7);
    wait_for("the record has arrived", || {
        let row = target.read_stale(|view| view.rows.get(&key).ok().flatten()).ok()?;
        (decode_number(row.as_ref()) == 1).then_some(())
    })
    .await;
    drop(target);
    cluster.stop_all().await;
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_shard_starts_without_its_first_leader_which_joins_later() {
    let (mut cluster, added) = (LoopbackCluster::start_with_directory(4, 1).await, ShardId(3));
    cluster.stop(4).await;
    let wait = Wait::up_to(DEADLINE);
    while let Err(error) = cluster.nodes[&1].replica.add_shards(added, &[4, 1, 2]).await {
        wait.check(error);
    }
    assert_eq!(propose(&cluster, leader(&cluster, added).await, added, &write(1, 1)).await, 1);
    cluster.restart_when_free(4).await;
    let total = || replica(&cluster, 4, added)?.with_machine(Register::total).ok();
    wait_for("the replica has caught up", || (total() == Some(1)).then_some(())).await;
    cluster.stop_all().await;
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_moves_away_from_all_its_first_members_and_back() {
    let mut cluster = LoopbackCluster::start_with_directory(6, 1).await;
    let first = holders(&cluster, SHARD);
    let others: BTreeSet<u64> = (1..=6).filter(|node| !first.contains(node)).collect();
    let (old, new) = (*first.first().expect("a member"), *others.first().expect("a non-member"));
    assert_eq!(propose(&cluster, new, SHARD, &write(1, 1)).await, 1);
    for (from, to) in first.iter().zip(&others) {
        move_replica(&cluster, *from, *to).await;
    }
    wait_for("the files are gone", || (holders(&cluster, SHARD) == others).then_some(())).await;

    // The first members do not initialize the shard again, and find it on other nodes.
    for node in &first {
        cluster.stop(*node).await;
        cluster.restart_when_free(*node).await;
    }
    assert_eq!(propose(&cluster, old, SHARD, &write(1, 2)).await, 2);
    assert_eq!(holders(&cluster, SHARD), others);

    // A call does not wait for a leader that hangs.
    let hung = leader(&cluster, SHARD).await;
    let pause = cluster.pause(hung);
    let failure = tokio::time::timeout(DEADLINE, probe(&cluster.nodes[&old].replica)).await;
    assert!(matches!(failure, Ok(Err(NoResponse::LeaderChanged))), "{failure:?}");
    assert_eq!(propose(&cluster, old, SHARD, &write(1, 3)).await, 3);
    drop(pause);

    move_replica(&cluster, new, old).await;
    cluster.stop(old).await;
    cluster.restart_when_free(old).await;
    assert_eq!(propose(&cluster, new, SHARD, &write(1, 4)).await, 4);
    let total = || replica(&cluster, old, SHARD)?.with_machine(Register::total).ok();
    wait_for("the replica has caught up", || (total() == Some(4)).then_some(())).await;
    cluster.stop_all().await;
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_members_make_no_calls_while_idle_and_share_their_lookups() {
    const NODES: u64 = 9;
    const SHARDS: u64 = 6;
    let mut cluster = LoopbackCluster::start_with_directory(NODES, 3).await;
    let calls = || CALLS.load(Ordering::Relaxed);
    // Heartbeats use streams, which two calls renew every few seconds. One poll of the members by
    // each non-member would be 108 calls.
    let followers = NODES - 1 + 2 * SHARDS;
    let wait = Wait::up_to(DEADLINE);
    loop {
        let before = calls();
        sleep(Duration::from_millis(2_500)).await;
        if calls() - before <= followers {
            break;
        }
        wait.check(lazy(|| format!("{} calls in an idle cluster", calls() - before)));
    }

    let members = holders(&cluster, SHARD);
    let caller = (1..=NODES).rfind(|node| !members.contains(node)).expect("a non-member");
    for is_up in [true, false] {
        let replica = std::sync::Arc::clone(&cluster.nodes[&caller].replica);
        let before = calls();
        let found = join_all((0..1_000).map(|_| replica.find_leader(SHARD))).await;
        assert!(found.iter().all(|leader| leader.is_ok() == is_up));
        assert!(calls() - before < 500, "{} calls for 1,000 lookups", calls() - before);
        if is_up {
            members.iter().for_each(|node| cluster.kill(*node));
            sleep(Duration::from_millis(200)).await;
            probe(&replica).await.expect_err("the leader is gone");
        }
    }
    assert!(!cluster.nodes[&caller].replica.may_have_leader(SHARD));
}

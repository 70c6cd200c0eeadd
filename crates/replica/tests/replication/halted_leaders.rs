//! The choice of a successor while a replica is halted. The tests run in simulated time.

use tercet_replica::ShardError;
use tercet_replica::simulation::SimulatedCluster;

use crate::fixed_releases::{propose, settle, start, start_halted};
use crate::loopback::write;
use crate::register::{APPLIES_LEFT, Command, Register};

/// The followers of `leader`. If they are equally good, a halted leader chooses the second.
const fn followers(leader: u64) -> [u64; 2] {
    match leader {
        1 => [2, 3],
        2 => [1, 3],
        _ => [1, 2],
    }
}

/// Halts the leader at an entry that both followers apply.
async fn halt_leader(cluster: &SimulatedCluster<Register>) {
    APPLIES_LEFT.set(0);
    assert_eq!(propose(cluster, &Command::PanicsAfterLimit).await, None);

    // The followers learn of the commit only after the delay of the network.
    APPLIES_LEFT.set(2);
}

#[tokio::test(start_paused = true)]
async fn halted_leader_prefers_a_member_that_does_not_decline() {
    let (cluster, leader) = start().await;
    let [willing, declining] = followers(leader);
    cluster.shard(declining).expect("the node runs").decline_leadership(true);

    halt_leader(&cluster).await;
    assert_eq!(settle(&cluster).await, willing);
    assert_eq!(propose(&cluster, &write(1, 1)).await, Some(2));
}

/// As in an upgrade that fixes a panic: another shard has halted on all nodes but the drained one,
/// and the server needs that shard to serve this one.
#[tokio::test(start_paused = true)]
async fn drained_member_succeeds_only_a_leader_that_the_server_cannot_use() {
    let (cluster, leader) = start().await;
    let [drained, declining] = followers(leader);
    cluster.drain(drained);
    cluster.shard(declining).expect("the node runs").decline_leadership(true);

    let transferred = cluster.transfer_leader(leader).await;
    assert!(matches!(transferred, Err(ShardError::NoSuccessor)), "{transferred:?}");

    let old_leader = cluster.shard(leader).expect("the node runs");
    old_leader.decline_leadership(true);
    cluster.transfer_leader(leader).await.expect("there is a successor");
    assert_eq!(settle(&cluster).await, drained);
    assert_eq!(propose(&cluster, &write(1, 1)).await, Some(1));

    old_leader.decline_leadership(false);
    assert_eq!(settle(&cluster).await, leader);
}

#[tokio::test(start_paused = true)]
async fn halted_member_is_no_default_successor() {
    let (cluster, leader) = start_halted().await;

    let transferred = cluster.transfer_leader(leader).await;
    assert!(matches!(transferred, Err(ShardError::NoSuccessor)), "{transferred:?}");
}

#[tokio::test(start_paused = true)]
async fn halted_leader_skips_a_member_with_a_sick_disk() {
    let (cluster, leader) = start().await;
    let [healthy, sick] = followers(leader);
    cluster.fill_disk(sick);
    assert_eq!(settle(&cluster).await, leader);

    halt_leader(&cluster).await;
    assert_eq!(settle(&cluster).await, healthy);
    assert_eq!(propose(&cluster, &write(1, 1)).await, Some(2));
}

//! Failover time. Followers notice a killed leader at once by its closed connections, but an
//! unresponsive leader only by a timeout.
//!
//! Tests with real nodes print their measurements and have wide bounds, because the machine may be
//! busy. Tests with simulated nodes have tight bounds.

use std::time::Duration;

use tercet_machine::{RequestId, ShardId};
use tercet_replica::ProposeError;
use tercet_replica::simulation::SimulatedCluster;
use tokio::time::{Instant, sleep};

use crate::loopback::{DEADLINE, LoopbackCluster, write};
use crate::register::Register;

const SHARD: ShardId = ShardId(1);
const TRIALS: usize = 5;

/// Proposes through `node` until it succeeds, and returns the elapsed time.
async fn time_to_serve(cluster: &LoopbackCluster, node: u64, number: u64) -> Duration {
    let started = Instant::now();
    let shard = cluster.shard(node, SHARD);
    loop {
        let remaining = DEADLINE.saturating_sub(started.elapsed());
        match shard
            .propose_via_leader(
                RequestId::NONE,
                &write(1, number),
                Duration::from_secs(5).min(remaining),
            )
            .await
        {
            Ok(_) => return started.elapsed(),
            Err(error) => assert!(started.elapsed() < DEADLINE, "no leader serves: {error}"),
        }
    }
}

fn report_median(what: &str, mut gaps: Vec<Duration>) -> Duration {
    gaps.sort_unstable();
    let median = gaps[gaps.len() / 2];
    let texts: Vec<String> = gaps.iter().map(|gap| gap.as_millis().to_string()).collect();
    eprintln!("{what}: median {} ms of [{}] ms", median.as_millis(), texts.join(", "));
    median
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn real_killed_leader_is_replaced_without_a_timeout() {
    let mut cluster = LoopbackCluster::start(1).await;
    let mut gaps = Vec::new();
    for trial in 0..TRIALS {
        let (leader, follower) = (cluster.leader(SHARD).await, cluster.follower(SHARD).await);
        cluster.propose(SHARD, &write(0, trial as u64)).await.expect("the proposal is applied");
        cluster.kill(leader);
        gaps.push(time_to_serve(&cluster, follower, trial as u64).await);
        cluster.restart_when_free(leader).await;
        cluster.converge(SHARD).await;
    }
    let median = report_median("from the kill of the leader to the next applied proposal", gaps);
    assert!(median < Duration::from_millis(400), "failover waited for a timeout");
    cluster.stop_all().await;
}

#[cfg(feature = "slow")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn real_paused_leader_is_replaced_after_the_election_timeout() {
    let cluster = LoopbackCluster::start(1).await;
    let mut gaps = Vec::new();
    for trial in 0..TRIALS {
        let (leader, follower) = (cluster.leader(SHARD).await, cluster.follower(SHARD).await);
        cluster.propose(SHARD, &write(0, trial as u64)).await.expect("the proposal is applied");
        let paused = cluster.pause(leader);
        gaps.push(time_to_serve(&cluster, follower, trial as u64).await);
        drop(paused);
        cluster.converge(SHARD).await;
    }
    let median = report_median("from the pause of the leader to the next applied proposal", gaps);
    assert!(median < Duration::from_millis(1300), "failover took too long");
    cluster.stop_all().await;
}

type Cluster = SimulatedCluster<Register>;

const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a simulated cluster, its leader, and a follower.
async fn start_simulated() -> (Cluster, u64, u64) {
    let cluster = Cluster::start(7, 3).await.expect("the cluster starts");
    // After one acknowledged write the leader is established.
    cluster
        .propose(1, RequestId::NONE, &write(0, 0), CALL_TIMEOUT)
        .await
        .expect("the proposal is applied");
    let leader = cluster.leader().expect("a leader is elected");
    (cluster, leader, leader % 3 + 1)
}

async fn stop_all(cluster: Cluster) {
    for node in cluster.running() {
        cluster.kill(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn failover_waits_for_a_timeout_only_if_the_host_is_down() {
    for (is_host_down, min_ms, max_ms) in [(false, 0, 100), (true, 700, 950)] {
        let (cluster, leader, follower) = start_simulated().await;
        let started = Instant::now();
        if is_host_down {
            cluster.kill_host(leader).await;
        } else {
            cluster.kill(leader).await;
        }
        cluster
            .propose(follower, RequestId::NONE, &write(1, 1), CALL_TIMEOUT)
            .await
            .expect("the proposal is applied");
        let gap_ms = u64::try_from(started.elapsed().as_millis()).expect("the duration fits u64");
        assert!((min_ms..max_ms).contains(&gap_ms), "host down: {is_host_down}, took {gap_ms} ms");
        stop_all(cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn partitioned_leader_steps_down_and_is_replaced() {
    let (cluster, leader, follower) = start_simulated().await;
    for other in (1..=3).filter(|other| *other != leader) {
        cluster.network().block(leader, other);
        cluster.network().block(other, leader);
    }
    let started = Instant::now();
    let at_old_leader = cluster.propose(leader, RequestId::NONE, &write(1, 1), CALL_TIMEOUT).await;
    assert!(matches!(at_old_leader, Err(ProposeError::Unknown(_))), "{at_old_leader:?}");

    // A write that still goes to the old leader has an unknown outcome too.
    let replica = cluster.shard(follower).expect("the node is running");
    crate::loopback::wait_for("a new leader", || replica.leader().filter(|it| it.node != leader))
        .await;
    cluster
        .propose(follower, RequestId::NONE, &write(1, 2), CALL_TIMEOUT)
        .await
        .expect("the proposal is applied");
    assert!(started.elapsed() < Duration::from_secs(1), "took {:?}", started.elapsed());
    let refused = cluster
        .shard(leader)
        .expect("the node is running")
        .propose(RequestId::NONE, &write(1, 3))
        .await;
    assert!(
        matches!(refused, Err(ProposeError::NotLeader { leader: None })),
        "the old leader has stepped down: {refused:?}"
    );
    stop_all(cluster).await;
}

#[tokio::test(start_paused = true)]
async fn machine_time_advances_without_entries_and_across_failover() {
    let (cluster, leader, follower) = start_simulated().await;
    let (before, started) =
        (cluster.read(leader, |view| view.now).await.expect("the read succeeds"), Instant::now());
    // Too short for the leader to compare its clock with those of the followers.
    sleep(Duration::from_secs(4)).await;
    cluster.kill(leader).await;
    cluster
        .propose(follower, RequestId::NONE, &write(1, 1), CALL_TIMEOUT)
        .await
        .expect("the proposal is applied");
    let leader = cluster.leader().expect("a leader is elected");
    let now = cluster.read(leader, |view| view.now).await.expect("the read succeeds");
    let elapsed_ms = u64::try_from(started.elapsed().as_millis()).expect("the duration fits u64");
    assert!(
        now.0.abs_diff(before.0 + elapsed_ms) < 200,
        "{elapsed_ms} ms have passed, and machine time went from {before:?} to {now:?}"
    );
    stop_all(cluster).await;
}

#[tokio::test(start_paused = true)]
async fn delayed_acks_do_not_allow_a_stale_read_on_the_old_leader() {
    let (cluster, old_leader, _) = start_simulated().await;
    let others: Vec<u64> = (1..=3).filter(|other| *other != old_leader).collect();
    // Two entries reach the followers, but the network holds their acknowledgements back. Then it
    // holds back the leader's messages too, so that the followers elect a new leader.
    others.iter().for_each(|other| cluster.network().clog(*other, old_leader));
    for number in 1..=2 {
        let shard = cluster.shard(old_leader).expect("the node is running");
        tokio::spawn(async move { shard.propose(RequestId::NONE, &write(1, number)).await });
        sleep(Duration::from_millis(30)).await;
    }
    others.iter().for_each(|other| cluster.network().clog(old_leader, *other));
    let new_leader = loop {
        match cluster.leader() {
            Some(new_leader) if new_leader != old_leader => break new_leader,
            _ => sleep(Duration::from_millis(10)).await,
        }
    };
    let acknowledged_total = cluster
        .propose(new_leader, RequestId::NONE, &write(1, 3), CALL_TIMEOUT)
        .await
        .expect("the proposal is applied")
        .reply
        .total;
    // Wait until the vote requests to the old leader have timed out.
    sleep(Duration::from_secs(1)).await;
    let deliver_late_acks = async {
        sleep(Duration::from_millis(5)).await;
        others
            .iter()
            .filter(|other| **other != new_leader)
            .for_each(|other| cluster.network().unclog(*other, old_leader));
    };
    let (read, ()) =
        tokio::join!(cluster.read(old_leader, |view| view.machine.total()), deliver_late_acks);
    assert!(
        !matches!(read, Ok(total) if total < acknowledged_total),
        "stale read after {acknowledged_total} acknowledged writes: {read:?}"
    );
    cluster.network().heal();
    stop_all(cluster).await;
}

#[tokio::test(start_paused = true)]
async fn follower_partitioned_from_the_leader_causes_no_election() {
    let (cluster, leader, follower) = start_simulated().await;
    let term = cluster.shard(leader).expect("the node is running").status().term;
    // The follower gets no heartbeats. The third node still does, and rejects its pre-vote.
    cluster.network().block(leader, follower);
    cluster.network().block(follower, leader);
    for number in 1..=200 {
        cluster
            .propose(leader, RequestId::NONE, &write(1, number), CALL_TIMEOUT)
            .await
            .expect("the proposal is applied");
        sleep(Duration::from_millis(50)).await;
    }
    let status = cluster.shard(leader).expect("the node is running").status();
    assert_eq!((cluster.leader(), status.term), (Some(leader), term), "no election");
    stop_all(cluster).await;
}

#[tokio::test(start_paused = true)]
async fn slow_disks_cause_no_election_and_no_rejection() {
    let (cluster, leader, _) = start_simulated().await;
    let term = cluster.shard(leader).expect("the node is running").status().term;
    cluster.network().set_fsync_latency(300_000..300_001);
    let deadline = Instant::now() + Duration::from_secs(30);
    let write_until_deadline = async |client: u32| {
        let mut number = 0;
        while Instant::now() < deadline {
            number += 1;
            let shard = cluster.shard(leader).expect("the node is running");
            shard
                .propose(RequestId::NONE, &write(client, number))
                .await
                .expect("the leader applies it despite slow disks");
        }
        number
    };
    let written: u64 =
        futures::future::join_all((1..=20).map(write_until_deadline)).await.into_iter().sum();
    let status = cluster.shard(leader).expect("the node is running").status();
    assert_eq!((cluster.leader(), status.term), (Some(leader), term), "no election");
    assert!(written > 20 * 30, "too few writes: {written}");
    cluster.network().set_fsync_latency(100..3_000);
    stop_all(cluster).await;
}

#[tokio::test(start_paused = true)]
async fn forwarded_command_is_not_sent_again_if_its_reply_is_lost() {
    let (cluster, leader, follower) = start_simulated().await;
    let before = cluster
        .propose(follower, RequestId::NONE, &write(1, 1), CALL_TIMEOUT)
        .await
        .expect("the proposal is applied")
        .reply
        .total;
    cluster.network().block(leader, follower);
    // Without a request id, the leader applies every copy of the command that it receives.
    let command = write(1, 2);
    let heal = async {
        sleep(Duration::from_millis(100)).await;
        cluster.network().heal();
    };
    let (result, ()) =
        tokio::join!(cluster.propose(follower, RequestId::NONE, &command, CALL_TIMEOUT), heal);
    assert!(matches!(result, Err(ProposeError::Unknown(_))), "{result:?}");
    let shard = cluster.shard(leader).expect("the node is running");
    assert_eq!(shard.read_stale(|view| view.machine.total()), Ok(before + 1));
    stop_all(cluster).await;
}
